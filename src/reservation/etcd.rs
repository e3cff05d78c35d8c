//! Authority over a shard and its tokens from etcd.

mod store_client;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use etcd_client::ConnectOptions;

use self::store_client::{EtcdAnswers, EtcdCandidate};
use super::remote::etcd::{EtcdConnection, EtcdServers, version};
use super::remote::password::StorePassword;
use super::remote::retry::Retrying;
use super::remote::{CandidateOptions, backend, block_on, check_name, open};
use super::{ConnectError, Reservation, ReservationError};

/// etcd's leases have whole seconds, and its servers raise shorter ones to two with their default
/// timing.
const SHORTEST_TERM: Duration = Duration::from_secs(2);
const SECOND: Duration = Duration::from_secs(1);

/// Authority over one shard by an election in etcd, and its tokens by compare-and-swap under that
/// authority.
///
/// It is for one manager with one shard. For many shards in one process, use a
/// [`Cluster`](crate::node::cluster::Cluster).
///
/// The holder has the key `<prefix>/<shard>/leader` under an etcd lease; `<prefix>/<shard>/mark` is
/// the *high-water mark*: the highest token that was handed out, in decimal digits. A transaction
/// raises the high-water mark only if both keys are as its sender has read them. So blocks rise
/// even if processes, connections and single servers fail.
///
/// These keys are format 1, which all later versions use.
///
/// # Costs
///
/// On an idle loopback server, a block is one round trip and one write to etcd's disk, a keep-alive
/// two round trips, a campaign for a free shard three. All backends of a process share one thread
/// for their connections. While it waits for another holder, a candidate has one watch open, and
/// asks once a term.
///
/// Each block is a revision. A holder compacts etcd's old history before the quota is near, as the
/// [store of a cluster](crate::node::cluster::Etcd#history) does.
///
/// # Requirements
///
/// - **A user** needs to read and write the keys under the prefix.
/// - **etcd 3.4.31, 3.5.13 or later.** [`connect`](EtcdOptions::connect) refuses earlier versions,
///   which may end a lease although it was renewed.
/// - **etcd answers by majority.** A cluster that is restored from a backup, or started with
///   `--force-new-cluster`, may have forgotten the last blocks. A manager that has seen a higher
///   high-water mark answers [`Corrupt`](ReservationError::Corrupt); any other can't notice. Raise
///   the high-water mark by hand before the shard is used again.
/// - **The servers' clocks and the holder's run at nearly the same rate** for the length of a term;
///   the manager's safety margin covers the difference. Their time of day doesn't matter. If the
///   rates differ by more, two managers may grant at once, and still no token twice: the later
///   holder's are higher.
///
/// A new leader of the etcd cluster, or a server that restarts, gives all leases a full term again.
/// Then it takes longer until a dead holder is replaced.
///
/// When several candidates wait, any of them may be next.
///
/// # From inside a runtime
///
/// The calls block, like those of every [`Reservation`]. They may be made from a thread of an
/// asynchronous runtime, which then can't do anything else meanwhile.
///
/// ```no_run
/// use std::num::NonZeroU64;
/// use std::time::Duration;
/// use tenure::reservation::{Etcd, Reservation};
///
/// let mut shard = Etcd::options(["http://10.0.0.1:2379", "http://10.0.0.2:2379"], "orders")
///     .term(Duration::from_secs(10))
///     .name("node 7")
///     .connect()?;
/// shard.campaign(Duration::from_secs(30))?;
/// let block = shard.reserve(NonZeroU64::new(1_000_000).unwrap())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Etcd {
    /// Boxed, since an etcd client takes some kilobytes.
    client: Box<EtcdCandidate>,
}

impl Etcd {
    /// The options for one shard, kept by the servers with those addresses, like
    /// `http://10.0.0.1:2379`.
    ///
    /// Give every server of the cluster: any of them will do, and another is asked if one is
    /// silent. An address may have any form that
    /// [`cluster::Etcd::new`](crate::node::cluster::Etcd::new) takes.
    ///
    /// A shard is a name of 1 to 512 bytes without control characters.
    pub fn options<E: Into<String>>(
        endpoints: impl IntoIterator<Item = E>,
        shard: impl Into<String>,
    ) -> EtcdOptions {
        EtcdOptions {
            servers: EtcdServers::new(endpoints),
            candidate: CandidateOptions::new(shard),
            prefix: "tenure".to_owned(),
            refuse_old_servers: true,
        }
    }

    /// Asks every server that was named for its version, concurrently.
    ///
    /// Blocks for up to the timeout of a call. Servers that don't answer are skipped. One that
    /// tells its version only to root passes, since the old ones tell any user.
    ///
    /// # Errors
    ///
    /// [`OldServer`](ConnectError::OldServer) for the first that may end a renewed lease early, and
    /// [`Reservation`](ConnectError::Reservation) if none answers.
    ///
    /// ```no_run
    /// use tenure::reservation::Etcd;
    ///
    /// let shard = Etcd::options(["http://10.0.0.1:2379"], "orders").connect()?;
    /// if let Err(error) = shard.check_servers() {
    ///     eprintln!("{error}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn check_servers(&self) -> Result<(), ConnectError> {
        let servers = self.client.connection.servers.clone();
        let asked = version::ask(servers, self.client.candidate.timeout());
        let answers = block_on(|| async { Ok(asked.await) })?;
        // One old server is enough to fail, and else one good answer to succeed.
        let weight = |answer: &Result<(), ConnectError>| match answer {
            Err(ConnectError::OldServer { .. }) => 0,
            Ok(()) => 1,
            Err(_) => 2,
        };
        answers.into_iter().min_by_key(weight).unwrap_or(Ok(()))
    }
}

/// The options of [`Etcd`], to be set before it connects.
///
/// ```
/// use std::time::Duration;
/// use tenure::reservation::{ConnectError, Etcd};
///
/// let term = Duration::from_millis(2500);
/// let options = Etcd::options(["http://127.0.0.1:2379"], "orders").term(term);
/// assert!(matches!(options.connect(), Err(ConnectError::Term { .. })));
/// ```
#[derive(Clone)]
#[must_use = "options do nothing until they connect"]
pub struct EtcdOptions {
    servers: EtcdServers,
    candidate: CandidateOptions,
    prefix: String,
    refuse_old_servers: bool,
}

// The TLS configuration hides that the options never change through a shared reference.
impl std::panic::UnwindSafe for EtcdOptions {}
impl std::panic::RefUnwindSafe for EtcdOptions {}

impl EtcdOptions {
    /// The beginning of the keys; `tenure` unless set. All candidates of a shard must use the same.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Logs in as that user, and again when the server's token has expired. Errors and `Debug`
    /// never show the password.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.servers.user = Some((name.into(), StorePassword::fixed(password.into())));
        self
    }

    /// Like [`user`](Self::user), with the password in a file.
    ///
    /// The file is read at each login. It may have several passwords, one on each line, and the
    /// first that works is used.
    pub fn user_with_password_file(
        mut self,
        name: impl Into<String>,
        file: impl AsRef<Path>,
    ) -> Self {
        self.servers.user = Some((name.into(), StorePassword::file(file.as_ref())));
        self
    }

    /// Connects over TLS. Endpoints are then `https://HOST:PORT` or `HOST:PORT`.
    #[cfg(feature = "etcd-tls")]
    pub fn tls(mut self, tls: &super::Tls) -> Self {
        self.servers.tls = Some(tls.clone());
        self
    }

    /// TCP keep-alives and other options, as the `etcd-client` crate has them.
    ///
    /// They replace the default, which only asks for servers that have a leader.
    /// [`user`](Self::user) and `tls` are added.
    pub fn connect_options(mut self, options: ConnectOptions) -> Self {
        self.servers.options = Some(options);
        self
    }

    /// Whether servers are refused that may end a lease early although it was renewed: those before
    /// 3.4.31, and from 3.5.0 to 3.5.12. Unless set, they are refused.
    ///
    /// With such a server, two managers may grant at once for the rest of a term. Their tokens
    /// still differ. Pass `false` only for a build that has the fix under an older number.
    ///
    /// All that were named are asked when the shard is opened. One that doesn't answer then is
    /// skipped, and none is asked again later: call [`Etcd::check_servers`] for that.
    ///
    /// ```
    /// let options = tenure::reservation::Etcd::options(["http://127.0.0.1:2379"], "orders");
    /// let options = options.refuse_old_servers(false);
    /// ```
    pub fn refuse_old_servers(mut self, refuse: bool) -> Self {
        self.refuse_old_servers = refuse;
        self
    }

    /// Connects, and reads the shard's keys. Campaigns for nothing yet, and changes nothing.
    ///
    /// Blocks for up to the timeout of a call, once for the keys and once for the versions.
    ///
    /// # Errors
    ///
    /// [`Term`](ConnectError::Term), [`Timeout`](ConnectError::Timeout) and
    /// [`Name`](ConnectError::Name) if an option is unusable;
    /// [`Reservation`](ConnectError::Reservation) if no server answers, or if its stored content is
    /// no reservation; [`OldServer`](ConnectError::OldServer) if such are refused and there is one.
    pub fn connect(self) -> Result<Etcd, ConnectError> {
        let refuse_old_servers = self.refuse_old_servers;
        let mut client = Box::new(open(self.client()?)?);
        if refuse_old_servers {
            let ask = async |client: &mut EtcdCandidate| client.connection.old_server().await;
            if let Some(error) = block_on(|| client.retry(ask))? {
                return Err(error);
            }
        }
        Ok(Etcd { client })
    }

    fn client(self) -> Result<EtcdCandidate, ConnectError> {
        let candidate = self.candidate;
        candidate.check(SHORTEST_TERM, SECOND)?;
        check_name("prefix", &self.prefix)?;
        Ok(EtcdCandidate {
            connection: EtcdConnection::new(self.servers.checked()?, candidate.timeout()),
            leader: format!("{}/{}/leader", self.prefix, candidate.shard),
            mark: format!("{}/{}/mark", self.prefix, candidate.shard),
            candidate,
            state: EtcdAnswers::default(),
        })
    }
}

backend!(
    Etcd,
    EtcdOptions {
        /// Whole seconds, from 2 to a day; a server may make it longer, never shorter.
        term,
        timeout,
    }
);

/// Without the connection's options, which may hold a password.
impl fmt::Debug for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd")
            .field("endpoints", &self.client.connection.servers)
            .field("leader", &self.client.leader)
            .field("name", &self.client.candidate.name)
            .finish_non_exhaustive()
    }
}

/// Without the connection's options, which may hold a password.
impl fmt::Debug for EtcdOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdOptions")
            .field("endpoints", &self.servers)
            .field("prefix", &self.prefix)
            .field("candidate", &self.candidate)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
