//! The store of a cluster in `PostgreSQL`.

mod registry;
mod statements;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use tokio_postgres::Config;

use self::registry::RegistryTable;
use self::statements::StoreStatements;
use super::pool::{Pool, TIMEOUT, check_cluster};
use crate::node::cluster::{Changes, Registry, SessionId, Store, StoreError};
use crate::reservation::ConnectError;
use crate::reservation::remote::postgres::PostgresServers;

/// The store of one cluster in `PostgreSQL`. All clusters of a schema share five tables.
///
/// It connects at its first call, and starts no thread. So it can be made and dropped inside an
/// async runtime. (The lookup of a host name takes a thread while it lasts.)
///
/// # Costs
///
/// A member has two connections, however many shards there are. At rest it reads, and updates its
/// one row with each keep-alive. `PostgreSQL` reuses that space without a vacuum, unless a
/// transaction in the database stays open for long.
///
/// A journal takes a third connection. Each record is a row, so autovacuum has to run.
///
/// Behind a pooler there are no notifications, and a member looks for new entries every 50 ms. It
/// prepares no statement there, so an append to its journal takes longer.
///
/// Each request is one message of the simple protocol, so a client that goes silent leaves no row
/// locked. That protocol has no parameters: values take twice their length on the wire, and appear
/// in the statements that the server logs.
///
/// While a synchronous standby is down, each write that has timed out keeps a backend busy.
///
/// # Requirements
///
/// - **An answered commit is kept.** Each write sets `synchronous_commit` to `on`, unless it is
///   `remote_apply`, and a read returns new entries only when the synchronous standbys have them.
///   Fail over only to those: another standby may have forgotten the last epochs. A server
///   with `fsync` off is [refused](crate::resources::postgres#servers-without-fsync).
/// - **The server's clock doesn't jump forward.** That ends sessions early. Then two members may
///   grant for the rest of a term, and only the tokens protect a resource. A failover to a server
///   whose clock is ahead by more than the cluster's margin does the same.
///
/// A restart of the server gives all sessions a full term again. The promotion of a standby does
/// not.
///
/// ```
/// use tenure::node::cluster::Postgres;
///
/// let config = "host=10.0.0.1,10.0.0.2 user=app password=secret".parse()?;
/// let store = Postgres::new(config, "orders")?;
/// assert!(!format!("{store:?}").contains("secret"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Postgres {
    servers: PostgresServers,
    cluster: String,
    timeout: Duration,
    pool: Box<Pool<StoreStatements>>,
}

impl Postgres {
    /// Creates the tables. The store runs it if they are missing; for a role without `CREATE`, run
    /// it by hand.
    ///
    /// That role needs `SELECT`, `INSERT`, `UPDATE` and `DELETE` on them. They are found by the
    /// `search_path`. Never delete their rows: the epochs, and so the tokens, would begin anew.
    ///
    /// It leaves tables alone that are there. Run it again to add `tenure_cluster_records`, which
    /// only journals need.
    pub const CREATE_TABLES: &str = statements::CREATE_TABLES;

    /// The store of that cluster, in the servers of that configuration.
    ///
    /// Name the primary and its standbys, in any order. Each connection goes to the first that can
    /// be written to, whatever `target_session_attrs` says.
    ///
    /// The `application_name` is `tenure`, unless the configuration has another.
    ///
    /// # Errors
    ///
    /// [`ConnectError::Name`] if there is no host, or one that is no name or address; or unless the
    /// cluster's name has 1 to 512 bytes without slashes and control characters.
    pub fn new(config: Config, cluster: &str) -> Result<Self, ConnectError> {
        check_cluster(cluster)?;
        let servers = PostgresServers::new(config).checked()?;
        Ok(Self::of(servers, cluster.to_owned(), TIMEOUT))
    }

    /// Takes the password from a file, in place of the configuration's.
    ///
    /// The file is read at each login. It may have several passwords, one on each line, and the
    /// first that works is used. So a password can be replaced without an outage: add the new one,
    /// change it in the server, and remove the old one. While the file is missing or incomplete,
    /// its former content stays in use.
    #[must_use]
    pub fn password_file(mut self, file: impl AsRef<Path>) -> Self {
        self.servers.use_password_file(file.as_ref());
        Self::of(self.servers, self.cluster, self.timeout)
    }

    /// Connects over TLS only, whatever the configuration's `sslmode` is.
    #[cfg(feature = "postgres-tls")]
    #[must_use]
    pub fn tls(mut self, tls: &crate::reservation::Tls) -> Self {
        self.servers.require_tls(tls);
        Self::of(self.servers, self.cluster, self.timeout)
    }

    /// How long a call may take with its retries: 5 s unless set. A keep-alive takes a quarter of
    /// the term at most. The first lookup of the servers' names does not count.
    ///
    /// It is the server's `statement_timeout` too.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self::of(self.servers, self.cluster, timeout)
    }

    /// Named values in the same servers, over a connection of their own.
    ///
    /// They are the rows of `tenure_cluster (name text PRIMARY KEY, value bytea NOT NULL)`, which
    /// it creates if it is missing.
    #[must_use]
    #[doc(hidden)]
    pub fn registry(&self) -> Registry {
        Registry::new(self.timeout, |timeout| {
            RegistryTable::new(self.servers.clone(), timeout)
        })
    }

    fn of(servers: PostgresServers, cluster: String, timeout: Duration) -> Self {
        let connection = |timeout| StoreStatements::new(servers.clone(), &cluster, timeout);
        Self {
            pool: Box::new(Pool::new(timeout, connection)),
            servers,
            cluster,
            timeout,
        }
    }
}

impl Store for Postgres {
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.pool.open(
            async |connection| connection.last().await.map(drop),
            async |connection| connection.open(session, term).await,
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

/// Without the configuration, which may hold a password.
impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres")
            .field("cluster", &self.cluster)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}
