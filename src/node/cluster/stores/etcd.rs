//! The store of a cluster in etcd.

mod registry;
mod requests;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use self::requests::EtcdRequests;
use super::pool::{Pool, TIMEOUT, check_cluster};
use crate::node::cluster::{Changes, Registry, SessionId, Store, StoreError};
use crate::reservation::ConnectError;
use crate::reservation::remote::etcd::{EtcdConnection, EtcdServers};
use crate::reservation::remote::password::StorePassword;

/// The store of one cluster in etcd, under the keys `tenure-cluster/<cluster>/`.
///
/// It connects at its first call, and starts no thread. So it can be made and dropped inside an
/// async runtime. (The lookup of a host name takes a thread while it lasts.)
///
/// # Costs
///
/// A member has two connections, one lease and one watch, however many shards there are. At rest it
/// only reads and renews its lease, which makes no revision. A journal takes a third connection.
///
/// A takeover reads a dead member's journal in many small requests, since etcd can't limit an
/// answer by its size. So it takes longer with a distant etcd.
///
/// # History
///
/// Each record of a journal is a revision, and stays in etcd's history after its removal. So do the
/// leases of moving shards. Unless something else compacts that history, the store does so when
/// half of etcd's quota is in use. It then leaves the latest revisions, which fill about a quarter
/// of the quota, or less if live data needs the space. A compaction applies to all users of that
/// etcd.
///
/// With authentication, etcd may let only root compact. A store without that right refuses its own
/// writes while nine tenths of the quota are in use, so that other users can go on. Servers before
/// 3.6 don't report their quota: the store assumes the default of 2 GiB, and refuses no write.
///
/// # Requirements
///
/// - **etcd 3.4.31, 3.5.13 or later.** Earlier versions may end a lease although it was renewed, so
///   that two members grant. The store opens no session if a server reports such a version.
/// - **`--max-request-bytes`** is 1.5 MiB, its default, or above.
/// - **A user** needs to read and write the keys above.
/// - **Terms** are rounded up to whole seconds, and to etcd's minimum: 2 s with its default timing.
///   A restart of etcd, or a new leader, gives all sessions a full term again.
///
/// ```
/// use tenure::node::cluster::Etcd;
///
/// let endpoints = ["http://10.0.0.1:2379", "http://10.0.0.2:2379"];
/// let store = Etcd::new(endpoints, "orders")?.user("app", "secret");
/// assert!(!format!("{store:?}").contains("secret"));
/// # Ok::<(), tenure::reservation::ConnectError>(())
/// ```
pub struct Etcd {
    servers: EtcdServers,
    cluster: String,
    timeout: Duration,
    pool: Box<Pool<EtcdRequests>>,
}

impl Etcd {
    /// The store of that cluster, in the servers with those addresses, like `http://10.0.0.1:2379`.
    ///
    /// Give every server: after a failure or a timeout, the next one is asked.
    ///
    /// An address is `http://HOST:PORT`, `https://HOST:PORT` or `HOST:PORT`. The lock server's forms
    /// work too: `etcd://HOST:PORT,HOST:PORT`, and `etcds://` for TLS.
    ///
    /// # Errors
    ///
    /// [`ConnectError::Name`] if there is no address, or one of another form; or unless the
    /// cluster's name has 1 to 512 bytes without slashes and control characters.
    pub fn new<E: Into<String>>(
        endpoints: impl IntoIterator<Item = E>,
        cluster: &str,
    ) -> Result<Self, ConnectError> {
        check_cluster(cluster)?;
        let servers = EtcdServers::new(endpoints).checked()?;
        Ok(Self::of(servers, cluster.to_owned(), TIMEOUT))
    }

    /// Logs in as that user, and again when the server's token has expired. Errors and `Debug`
    /// never show the password.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.servers.user = Some((name.into(), StorePassword::fixed(password.into())));
        Self::of(self.servers, self.cluster, self.timeout)
    }

    /// Like [`user`](Self::user), with the password in a file.
    ///
    /// The file is read at each login. It may have several passwords, one on each line, and the
    /// first that works is used. So a password can be replaced without an outage: add the new one,
    /// change it in the server, and remove the old one. While the file is missing or incomplete,
    /// its former content stays in use.
    #[must_use]
    pub fn user_with_password_file(
        mut self,
        name: impl Into<String>,
        file: impl AsRef<Path>,
    ) -> Self {
        self.servers.user = Some((name.into(), StorePassword::file(file.as_ref())));
        Self::of(self.servers, self.cluster, self.timeout)
    }

    /// Connects over TLS. Endpoints are then `https://HOST:PORT` or `HOST:PORT`.
    #[cfg(feature = "etcd-tls")]
    #[must_use]
    pub fn tls(mut self, tls: &crate::reservation::Tls) -> Self {
        self.servers.tls = Some(tls.clone());
        Self::of(self.servers, self.cluster, self.timeout)
    }

    /// How long a call may take with its retries: 5 s unless set. A keep-alive takes a quarter of
    /// the term at most. The first lookup of the servers' names does not count.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self::of(self.servers, self.cluster, timeout)
    }

    /// Named values in the same servers, over a connection of their own. A name is a whole key.
    #[must_use]
    #[doc(hidden)]
    pub fn registry(&self) -> Registry {
        Registry::new(self.timeout, |timeout| {
            EtcdConnection::new(self.servers.clone(), timeout)
        })
    }

    fn of(servers: EtcdServers, cluster: String, timeout: Duration) -> Self {
        let connection = |timeout| EtcdRequests::new(servers.clone(), &cluster, timeout);
        Self {
            pool: Box::new(Pool::new(timeout, connection)),
            servers,
            cluster,
            timeout,
        }
    }
}

impl Store for Etcd {
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.pool.open(
            async |connection| Box::pin(connection.grant(session, term)).await,
            async |connection| connection.publish(session).await,
        )
    }

    fn keep_alive(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.pool.keep_alive(term, async |connection| {
            connection.keep_alive(session).await
        })
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.pool
            .call(async |connection| connection.close(session).await)
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        self.pool
            .call(async |connection| connection.read(after).await)
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        let appended = self
            .pool
            .call(async |connection| connection.append(index, entry, keep_from).await)?;
        appended.then_some(()).ok_or(StoreError::Conflict)
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        let stored = self
            .pool
            .call(async |connection| connection.put_blob(session, number, blob).await)?;
        stored.then_some(()).ok_or(StoreError::SessionEnded)
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.pool
            .call(async |connection| connection.blob(session, number).await)
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        self.pool
            .call(async |connection| connection.remove_blobs(session, below).await)
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        self.pool.wait(after, timeout)
    }

    fn keeps_journals(&self) -> bool {
        true
    }

    fn checks_records(&self) -> bool {
        true
    }

    fn append_record(
        &self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<(), StoreError> {
        self.pool.call_for_journal(async |connection| {
            connection
                .append_record(session, number, record, keep_from)
                .await
        })?
    }

    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        self.pool
            .call(async |connection| connection.records(session, after).await)
    }

    fn stream_ends(&self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, StoreError> {
        self.pool
            .call(async |connection| connection.stream_ends(streams).await)
    }

    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        self.pool
            .call(async |connection| connection.streams().await)
    }

    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        self.pool
            .call(async |connection| connection.remove_stream(session).await)
    }
}

/// Without the password.
impl fmt::Debug for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd")
            .field("endpoints", &self.servers)
            .field("cluster", &self.cluster)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}
