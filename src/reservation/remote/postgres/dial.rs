//! Finds the server to connect to, over TLS or not.
//!
//! The client would try the hosts in turn, and wait forever for one that accepts the connection and
//! then says nothing. So each host is dialed by itself, in the order given. The next one is dialed
//! when one fails or takes long, and the first that accepts wins.

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout_at};
use tokio_postgres::config::{Host, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Error, NoTls, Socket};

use super::commit::drive;
use crate::address::{is_host, lookup};
use crate::redact::redact;
use crate::reservation::ConnectError;
use crate::reservation::remote::LOOKUP_PATIENCE;
use crate::reservation::remote::password::StorePassword;
use crate::reservation::remote::rest::TCP_KEEPALIVE;
use crate::reservation::remote::retry::Fault;

const DEFAULT_PORT: u16 = 5432;

/// A connection, and the task that reads from it.
pub(super) struct PostgresLink {
    pub(super) client: Arc<Client>,
    /// Notified with each notification on the topic, and when the connection ends.
    pub(super) notify: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Drop for PostgresLink {
    fn drop(&mut self) {
        // It would end by itself, but for a server that neither answers nor goes away.
        self.task.abort();
    }
}

/// The address of a server, and why there is no connection to it.
pub(super) type DialFailure = (String, Cause);

pub(super) enum Cause {
    Silent,
    Client(Error),
    /// The lookup of its name has failed, or the file of the password can't be used.
    Own(Fault),
}

type Linking = Pin<Box<dyn Future<Output = Result<PostgresLink, Error>> + Send>>;

/// Connects with a configuration, for a topic. It hides the type of the TLS.
type Connector = Arc<dyn Fn(Config, String) -> Linking + Send + Sync>;

/// A primary and its standbys, and how to log in to them.
#[derive(Clone)]
pub(crate) struct PostgresServers {
    config: Config,
    /// In place of that of the configuration.
    password: Option<StorePassword>,
    connector: Connector,
}

impl PostgresServers {
    pub(crate) fn new(mut config: Config) -> Self {
        if config.get_application_name().is_none() {
            config.application_name("tenure");
        }
        if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
            config.keepalives_idle(TCP_KEEPALIVE);
        }
        Self {
            config,
            password: None,
            connector: connector(|| NoTls),
        }
    }

    /// Refuses a configuration whose hosts could only be looked up in vain.
    pub(crate) fn checked(self) -> Result<Self, ConnectError> {
        let unusable = |name: &str, reason: &str| ConnectError::Name {
            what: "server",
            name: redact(name),
            reason: reason.to_owned(),
        };
        if self.config.get_hosts().is_empty() && self.config.get_hostaddrs().is_empty() {
            return Err(unusable("", "give at least one host"));
        }
        for host in self.config.get_hosts() {
            match host {
                // The rest of the password would be sent to the name server.
                Host::Tcp(name) if name.contains('@') => {
                    return Err(unusable(
                        name,
                        "write an @ in the user or the password as %40",
                    ));
                }
                Host::Tcp(name) if !name.is_empty() && !is_host(name) => {
                    let forms =
                        "write `host=HOST port=PORT`, or postgres://USER@HOST:PORT/DATABASE";
                    return Err(unusable(name, forms));
                }
                _ => {}
            }
        }
        Ok(self)
    }

    pub(crate) fn use_password_file(&mut self, path: &Path) {
        self.password = Some(StorePassword::file(path));
    }

    /// The hosts that are looked up, or are IP addresses.
    pub(super) fn hosts(&self) -> Vec<String> {
        let configs = by_host(&self.config);
        let hosts = configs.iter().filter_map(host_to_look_up);
        hosts.map(str::to_owned).collect()
    }

    pub(super) fn application_name(&self) -> &str {
        self.config.get_application_name().unwrap_or_default()
    }

    /// With `sslmode=prefer`, the default, a server could decline TLS and then ask for the
    /// password.
    #[cfg(feature = "postgres-tls")]
    pub(crate) fn require_tls(&mut self, tls: &crate::reservation::Tls) {
        self.config
            .ssl_mode(tokio_postgres::config::SslMode::Require);
        let tls = tls.clone();
        self.connector = connector(move || tls.for_postgres());
    }

    pub(crate) fn use_connector<T>(&mut self, tls: T)
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send + 'static,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        self.connector = connector(move || tls.clone());
    }

    /// Connects to a server that can be written to: a standby answers too, and may be the first to
    /// do so.
    ///
    /// If `allows_standby`, any server will do while there is none, as in the middle of a failover.
    /// Writes there fail, and connect again.
    pub(super) async fn dial(
        &self,
        topic: &str,
        allows_standby: bool,
        limit: Duration,
    ) -> Result<PostgresLink, Vec<DialFailure>> {
        let wanted = self.config.get_target_session_attrs();
        if allows_standby && wanted != TargetSessionAttrs::Any {
            return self.first_of(wanted, topic, limit).await;
        }
        match self
            .first_of(TargetSessionAttrs::ReadWrite, topic, limit)
            .await
        {
            Err(failures) if allows_standby && !failures.iter().any(is_refused_login) => {
                self.first_of(TargetSessionAttrs::Any, topic, limit).await
            }
            linked => linked,
        }
    }

    async fn first_of(
        &self,
        kind: TargetSessionAttrs,
        topic: &str,
        limit: Duration,
    ) -> Result<PostgresLink, Vec<DialFailure>> {
        let hosts = by_host(&self.config);
        // Silent hosts leave a third of the limit for a second round, which dials all hosts within
        // a quarter.
        let head_start = limit / 4 / u32::try_from(hosts.len()).unwrap_or(u32::MAX);
        let until = Instant::now()
            + if hosts.len() > 1 {
                limit * 2 / 3
            } else {
                limit
            };
        let mut failures: Vec<DialFailure> = hosts
            .iter()
            .map(|host| (address(host), Cause::Silent))
            .collect();
        let mut hosts = hosts.into_iter().enumerate();
        let mut dialing = JoinSet::new();
        loop {
            let mut turn = until;
            if let Some((index, mut config)) = hosts.next() {
                config.target_session_attrs(kind);
                let linking = self.clone().link(config, topic.to_owned());
                dialing.spawn(async move { (index, linking.await) });
                turn = until.min(Instant::now() + head_start);
            }
            match timeout_at(turn, dialing.join_next()).await {
                Ok(Some(Ok((_, Ok(link))))) => return Ok(link),
                Ok(Some(Ok((index, Err(cause))))) => failures[index].1 = cause,
                Ok(None) => return Err(failures),
                Err(_) if turn == until => return Err(failures),
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }

    /// Connects to one host, with the first password that it accepts.
    async fn link(self, config: Config, topic: String) -> Result<PostgresLink, Cause> {
        let mut config = resolved(config).await?;
        let Some(password) = &self.password else {
            return (self.connector)(config, topic).await.map_err(Cause::Client);
        };
        let mut refusal = Cause::Silent;
        for candidate in password.candidates().map_err(Cause::Own)? {
            config.password(&candidate);
            match (self.connector)(config.clone(), topic.clone()).await {
                Ok(link) => {
                    password.prefer(&candidate);
                    return Ok(link);
                }
                Err(error) if is_wrong_password(&error) => refusal = Cause::Client(error),
                Err(error) => return Err(Cause::Client(error)),
            }
        }
        Err(refusal)
    }
}

/// `PgBouncer` has one code for all its errors.
fn is_wrong_password(error: &Error) -> bool {
    error.as_db_error().is_some_and(|error| {
        *error.code() == SqlState::INVALID_PASSWORD
            || error.message().contains("authentication failed")
    })
}

/// A wrong password is not tried twice.
fn is_refused_login((_, cause): &DialFailure) -> bool {
    matches!(cause, Cause::Client(error)
        if error.code().is_some_and(|code| code.code().starts_with("28")))
}

/// Of a configuration from [`by_host`].
fn host_to_look_up(config: &Config) -> Option<&str> {
    match (
        config.get_hosts(),
        config.get_hostaddrs(),
        config.get_ports(),
    ) {
        ([Host::Tcp(host)], [], [] | [_]) => Some(host),
        _ => None,
    }
}

/// Adds the addresses of the host, since the client would wait for the name server each time. TLS
/// still checks the name.
async fn resolved(config: Config) -> Result<Config, Cause> {
    let Some(host) = host_to_look_up(&config) else {
        return Ok(config);
    };
    let addresses = lookup::resolve(host, 0, LOOKUP_PATIENCE).await;
    let addresses = addresses.map_err(|error| Cause::Own(Fault::Transient(error.to_string())))?;
    let mut resolved = config.clone();
    for (index, address) in addresses.iter().enumerate() {
        // The client needs a host for each address.
        if index > 0 {
            resolved.host(host);
        }
        resolved.hostaddr(address.ip());
    }
    Ok(resolved)
}

/// One configuration for each host. An inconsistent one stays whole, so that the client reports its
/// fault.
fn by_host(all: &Config) -> Vec<Config> {
    let hosts = all.get_hosts();
    let addresses = all.get_hostaddrs();
    let ports = all.get_ports();
    let count = hosts.len().max(addresses.len());
    let fits = |given: usize| given == 0 || given == count;
    if count < 2
        || !fits(hosts.len())
        || !fits(addresses.len())
        || (ports.len() > 1 && !fits(ports.len()))
    {
        return vec![all.clone()];
    }
    let one = |index: usize| {
        let mut config = without_hosts(all);
        match hosts.get(index) {
            Some(Host::Tcp(name)) => config.host(name),
            #[cfg(unix)]
            Some(Host::Unix(path)) => config.host_path(path),
            None => &mut config,
        };
        if let Some(address) = addresses.get(index) {
            config.hostaddr(*address);
        }
        if let Some(port) = ports.get(index).or(ports.first()) {
            config.port(*port);
        }
        config
    };
    (0..count).map(one).collect()
}

/// A configuration can't forget its hosts, so all else is copied.
fn without_hosts(all: &Config) -> Config {
    let mut config = Config::new();
    config
        .ssl_mode(all.get_ssl_mode())
        .ssl_negotiation(all.get_ssl_negotiation())
        .channel_binding(all.get_channel_binding())
        .keepalives(all.get_keepalives())
        .keepalives_idle(all.get_keepalives_idle())
        .load_balance_hosts(all.get_load_balance_hosts());
    macro_rules! copy {
        ($($set:ident($value:expr);)*) => {$(
            if let Some(value) = $value {
                config.$set(value);
            }
        )*};
    }
    copy! {
        user(all.get_user());
        password(all.get_password());
        dbname(all.get_dbname());
        options(all.get_options());
        application_name(all.get_application_name());
        connect_timeout(all.get_connect_timeout().copied());
        tcp_user_timeout(all.get_tcp_user_timeout().copied());
        keepalives_interval(all.get_keepalives_interval());
        keepalives_retries(all.get_keepalives_retries());
    }
    config
}

/// The first host and its port, for errors. In a URL with an unescaped `@`, the host has a part of
/// the password.
fn address(config: &Config) -> String {
    let host = match (config.get_hosts().first(), config.get_hostaddrs().first()) {
        (Some(Host::Tcp(name)), _) => redact(name),
        #[cfg(unix)]
        (Some(Host::Unix(path)), _) => path.display().to_string(),
        (None, Some(address)) => address.to_string(),
        (None, None) => return "no host".to_owned(),
    };
    format!(
        "{host}:{}",
        config.get_ports().first().unwrap_or(&DEFAULT_PORT)
    )
}

/// Each connection calls `tls`, so that it gets the current certificates.
fn connector<T>(tls: impl Fn() -> T + Send + Sync + 'static) -> Connector
where
    T: MakeTlsConnect<Socket> + Send + 'static,
    T::Stream: Send + 'static,
    T::TlsConnect: Send,
    <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
{
    Arc::new(move |config, topic| {
        let tls = tls();
        Box::pin(async move {
            let (client, connection) = config.connect(tls).await?;
            let notify = Arc::new(Notify::new());
            let task = tokio::spawn(read(connection, Arc::clone(&notify), topic));
            Ok(PostgresLink {
                client: Arc::new(client),
                notify,
                task,
            })
        })
    })
}

async fn read<S>(connection: Connection<Socket, S>, notify: Arc<Notify>, topic: String)
where
    S: TlsStream + Unpin,
{
    let driven = drive(connection, |message| {
        if let AsyncMessage::Notification(notification) = message
            && notification.payload() == topic
        {
            notify.notify_one();
        }
    });
    // The calls that are under way fail, and are tried again.
    let _ = driven.await;
    notify.notify_one();
}

#[cfg(test)]
mod tests;
