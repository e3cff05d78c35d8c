//! A connection to one server of an etcd cluster at a time.
//!
//! The client would spread its requests over all servers at random, those that never answer
//! included. So it is given one, and the next one after each failure. Each new connection logs in
//! anew.

mod channel;
mod endpoints;
mod history;
pub(crate) mod version;

use std::fmt;
use std::time::Duration;

use etcd_client::{
    Client, ConnectOptions, Error, KvClient, LeaseKeepAliveStream, LeaseKeeper, WatchStream,
};
use tokio::time::Instant;

use self::channel::WithOwnLookup;
pub(crate) use self::history::Compactor;
use super::password::StorePassword;
use super::rest::{TCP_KEEPALIVE, has_rested, replacement};
use super::retry::{Fault, Reconnect, unavailable, with_causes};
use crate::redact::redact;
use crate::reservation::{ConnectError, ReservationError};

// gRPC's status codes, of which the client names none.
const INVALID_ARGUMENT: i32 = 3;
const NOT_FOUND: i32 = 5;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
const UNIMPLEMENTED: i32 = 12;

/// The servers of a cluster, and how to log in to them.
#[derive(Clone)]
pub(crate) struct EtcdServers {
    pub(crate) endpoints: Vec<String>,
    /// The caller's own, in place of the defaults. The fields below are added to either.
    pub(crate) options: Option<ConnectOptions>,
    /// A name and a password.
    pub(crate) user: Option<(String, StorePassword)>,
    #[cfg(feature = "etcd-tls")]
    pub(crate) tls: Option<super::Tls>,
}

impl EtcdServers {
    pub(crate) fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            options: None,
            user: None,
            #[cfg(feature = "etcd-tls")]
            tls: None,
        }
    }

    /// Gives each server one endpoint, in the client's form.
    pub(crate) fn checked(mut self) -> Result<Self, ConnectError> {
        self.endpoints = endpoints::parse(&self.endpoints)?;
        Ok(self)
    }

    pub(crate) async fn connect(&self, endpoint: &str) -> Result<Client, Fault> {
        let mut options = self.options.clone().unwrap_or_else(|| {
            // A server that is cut off from its cluster then says so at once, and ends its watches.
            let options = ConnectOptions::new().with_require_leader(true);
            // etcd closes an idle connection that sends the pings of HTTP/2.
            options.with_tcp_keepalive(TCP_KEEPALIVE)
        });
        #[cfg(feature = "etcd-tls")]
        if let Some(tls) = &self.tls {
            options = options.with_tls(tls.for_etcd());
        }
        let connect =
            |options| Client::connect_with_balanced_channel([endpoint], options, WithOwnLookup);
        let Some((name, password)) = &self.user else {
            return Ok(connect(Some(options)).await?);
        };
        options = options.with_auto_token_refresh(true);
        let mut refusal = String::new();
        for candidate in password.candidates()? {
            match connect(Some(options.clone().with_user(name, &candidate))).await {
                Err(Error::GRpcStatus(status)) if status.message().contains(WRONG_PASSWORD) => {
                    refusal = format!("etcd: {}", status.message());
                }
                connected => return Ok(connected.inspect(|_| password.prefer(&candidate))?),
            }
        }
        Err(Fault::Final(unavailable(refusal)))
    }
}

/// The endpoints, without passwords.
impl fmt::Debug for EtcdServers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints = self.endpoints.iter().map(|endpoint| redact(endpoint));
        f.debug_list().entries(endpoints).finish()
    }
}

pub(crate) struct EtcdConnection {
    pub(crate) servers: EtcdServers,
    pub(crate) timeout: Duration,
    /// A watch of the owner, which ends with the connection.
    pub(crate) watch: Option<WatchStream>,
    pub(crate) history: Compactor,
    /// The index of the server that is asked.
    server: usize,
    client: Option<Client>,
    last_used: Instant,
    /// The open stream of keep-alives: every answer that was asked for has been read from it.
    stream: Option<(LeaseKeeper, LeaseKeepAliveStream)>,
}

impl EtcdConnection {
    /// Connects to nothing yet. The servers have passed [`EtcdServers::checked`].
    pub(crate) fn new(servers: EtcdServers, timeout: Duration) -> Self {
        Self {
            servers,
            timeout,
            watch: None,
            history: Compactor::default(),
            server: 0,
            client: None,
            last_used: Instant::now(),
            stream: None,
        }
    }

    /// Connects unless there is a connection that works.
    pub(crate) async fn client(&mut self) -> Result<Client, Fault> {
        let client = match &self.client {
            Some(client) if !has_rested(self.last_used) => client.clone(),
            // That future is large, and seldom needed.
            _ => Box::pin(self.client_slow()).await?,
        };
        self.last_used = Instant::now();
        Ok(client)
    }

    async fn client_slow(&mut self) -> Result<Client, Fault> {
        let servers = &self.servers;
        let endpoint = &self.servers.endpoints[self.server];
        let Some(old) = self.client.clone() else {
            let new = servers.connect(endpoint).await?;
            return Ok(self.client.insert(new).clone());
        };
        let connect = async {
            // A client connects at its first request. After a failure, the caller's own request
            // gets the error.
            let new = servers.connect(endpoint).await?;
            ping(new.clone()).await;
            Ok(new)
        };
        let Some(new) = Box::pin(replacement(ping(old.clone()), connect)).await? else {
            return Ok(old);
        };
        self.watch = None;
        self.stream = None;
        Ok(self.client.insert(new).clone())
    }

    pub(crate) async fn kv(&mut self) -> Result<KvClient, Fault> {
        Ok(kv(&self.client().await?))
    }

    /// For a request that adds a revision, whose values have that many bytes.
    pub(crate) async fn writer(&mut self, bytes: usize) -> Result<KvClient, Fault> {
        let client = self.client().await?;
        self.history.before_write(&client, bytes).await?;
        Ok(kv(&client))
    }

    /// One keep-alive. The lease lives for as long as it says, from when the server got it. `None`
    /// if it has ended.
    pub(crate) async fn extend_lease(&mut self, lease: i64) -> Result<Option<Duration>, Fault> {
        // Taken out while an answer is due: if this call is cancelled before it reads the answer, a
        // later keep-alive must not take it for its own.
        let open = self.stream.take().filter(|open| open.0.id() == lease);
        let (mut keeper, mut stream) = match open {
            Some(open) => open,
            None => match self.client().await?.lease_keep_alive(lease).await {
                Err(Error::LeaseKeepAliveError(text)) if text == "lease not found" => {
                    return Ok(None);
                }
                opened => opened?,
            },
        };
        keeper.keep_alive().await?;
        let answer = stream.message().await?;
        let answer = answer.ok_or_else(|| Fault::Transient("etcd ended the keep-alives".into()))?;
        self.last_used = Instant::now();
        if answer.ttl() <= 0 {
            return Ok(None);
        }
        self.stream = Some((keeper, stream));
        Ok(Some(Duration::from_secs(answer.ttl().unsigned_abs())))
    }

    /// Ends the lease unless it has ended, and etcd deletes its keys with it.
    pub(crate) async fn revoke_lease(&mut self, lease: i64) -> Result<(), Fault> {
        self.stream = None;
        match self.client().await?.lease_revoke(lease).await {
            Err(error) if !is_not_found(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

impl Reconnect for EtcdConnection {
    fn timeout(&self) -> Duration {
        self.timeout
    }

    /// So that a server that answers is reached in time, as long as the silent ones are a minority.
    fn attempt_timeout(&self) -> Duration {
        let majority = self.servers.endpoints.len() / 2 + 1;
        self.timeout / u32::try_from(majority).unwrap_or(u32::MAX)
    }

    fn server(&self) -> Option<String> {
        self.servers
            .endpoints
            .get(self.server)
            .map(|endpoint| redact(endpoint))
    }

    fn hosts_to_dial(&self) -> Option<Vec<String>> {
        let endpoints = self.servers.endpoints.iter();
        let hosts = endpoints.filter_map(|endpoint| endpoints::host(endpoint));
        self.client.is_none().then(|| hosts.collect())
    }

    fn disconnect(&mut self) {
        self.client = None;
        self.watch = None;
        self.stream = None;
        self.server = (self.server + 1) % self.servers.endpoints.len();
    }
}

/// Without the client's limit of 4 MiB for an answer, which a few values can exceed.
pub(crate) fn kv(client: &Client) -> KvClient {
    client.kv_client().max_decoding_message_size(usize::MAX)
}

/// A server lists its members from memory. Version 3.5.28 does so only for root, but its refusal
/// also shows that the connection works.
async fn ping(mut client: Client) -> bool {
    let answer = client.member_list().await;
    answer.err().is_none_or(|error| is_denied(&error))
}

/// Whether etcd itself has refused the call to this user. The code does not tell: a gateway's
/// refusal has it too, and an error that etcd passes on unconverted has another one.
pub(crate) fn is_denied(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message().ends_with("permission denied"))
}

pub(crate) fn missing_header() -> Fault {
    Fault::Transient("etcd's answer has no header".to_owned())
}

/// Whether the lease that a request names has ended.
pub(crate) fn is_not_found(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if i32::from(status.code()) == NOT_FOUND)
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        match error {
            Error::GRpcStatus(status) => {
                let message = with_causes(status.message().to_owned(), &status);
                classify(i32::from(status.code()), &message)
            }
            Error::InvalidArgs(text) if text.starts_with("HTTPS URLs") => {
                Self::Final(unavailable("etcd: https needs the feature `etcd-tls`"))
            }
            Error::InvalidArgs(_) | Error::InvalidUri(_) => {
                Self::Final(unavailable(format!("etcd: {error}")))
            }
            Error::TransportError(error) => {
                Self::Transient(with_causes(format!("etcd: {error}"), &error))
            }
            other => Self::Transient(format!("etcd: {other}")),
        }
    }
}

/// etcd's database has reached its quota. The same code stands for too many concurrent requests, of
/// this client or of all, and for the limits of a proxy: those are transient.
const FULL: &str = "database space exceeded";

/// A user, role or password was changed since the client logged in; the next connection logs in
/// again. The code is that of a wrong password.
const OLD_TOKEN: &str = "revision of auth store is old";

/// It is final at a new connection. An open one renews its token with the password of its start,
/// which may have been replaced since.
const WRONG_PASSWORD: &str = "invalid user ID or password";

/// A user was given, and the server has none.
const NO_USERS: &str = "authentication is not enabled";

/// Classifies an error of the server as transient or final.
fn classify(code: i32, message: &str) -> Fault {
    let reason = format!("etcd: {message}");
    match code {
        RESOURCE_EXHAUSTED if message.contains(FULL) => Fault::Final(ReservationError::Storage {
            reason: format!(
                "{reason} (compact its history and disarm its alarm, or raise its quota)"
            ),
        }),
        INVALID_ARGUMENT if message.contains(OLD_TOKEN) || message.contains(WRONG_PASSWORD) => {
            Fault::Transient(reason)
        }
        _ if message.contains(NO_USERS) => Fault::Final(unavailable(reason)),
        INVALID_ARGUMENT | PERMISSION_DENIED | UNIMPLEMENTED => Fault::Final(unavailable(reason)),
        _ => Fault::Transient(reason),
    }
}

#[cfg(test)]
mod tests;
