//! Authority over a shard and its tokens from `PostgreSQL`.

mod statements;
mod store_client;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{Config, Socket};

use self::statements::ReservationSql;
use self::store_client::{PostgresAnswers, PostgresCandidate};
use super::remote::postgres::{ConnectionPurpose, PostgresConnection, PostgresServers, quoted};
use super::remote::{CandidateOptions, backend, open};
use super::{ConnectError, Reservation, ReservationError};

const SHORTEST_TERM: Duration = Duration::from_millis(100);
const MILLISECOND: Duration = Duration::from_millis(1);

/// The table, unless another is named.
const TABLE: &str = "tenure_reservations";

/// Authority over one shard, and its tokens, from one row in `PostgreSQL`.
///
/// It is for one manager with one shard. For many shards in one process, use a
/// [`Cluster`](crate::node::cluster::Cluster).
///
/// The row has the name of the shard's holder, the end of its authority by the server's clock, and
/// the highest token that was handed out. Every change is one conditional `UPDATE` of its own. So
/// the database never holds a lock while it waits for a client, and blocks rise even if processes
/// and connections fail.
///
/// The table is format 1, which all later versions use.
///
/// # Costs
///
/// One round trip and one commit for each call, and a round trip more after a second without one.
/// One connection for each shard, and one thread for all connections of the process. While a
/// candidate waits for another holder, it listens on the channel `tenure`, and also reads the row
/// every second. Behind a pooler it only reads.
///
/// # Requirements
///
/// - **An answered commit is kept.** Each statement sets `synchronous_commit` to `on`, unless it is
///   `remote_apply`. A commit whose wait for a synchronous standby is cancelled counts as
///   unanswered. A server with `fsync` off is
///   [refused](crate::resources::postgres#servers-without-fsync). A failover to a standby that was
///   not synchronous may forget the last blocks, and so may a backup that is restored: *then tokens
///   are handed out twice.* A manager that has seen a higher high-water mark answers
///   [`Corrupt`](ReservationError::Corrupt); any other can't notice. Raise the high-water mark by
///   hand before the shard is used again.
/// - **The server's clock doesn't jump.** If it is set forward, a holder's time is over early, and
///   for the rest of it two managers may grant: still no token twice, and the later holder's are
///   higher, so resources that check reject the earlier one. If it is set back, a dead holder keeps
///   its shard for that much longer; one that is alive corrects it with its next keep-alive.
///   High-water marks only rise, even if the clock jumps.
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
/// use tenure::reservation::{Postgres, Reservation};
///
/// let config = "host=10.0.0.1,10.0.0.2 user=app dbname=app";
/// let mut shard = Postgres::options(config.parse()?, "orders")
///     .term(Duration::from_secs(10))
///     .name("node 7")
///     .connect()?;
/// shard.campaign(Duration::from_secs(30))?;
/// let block = shard.reserve(NonZeroU64::new(1_000_000).unwrap())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Postgres {
    client: PostgresCandidate,
}

impl Postgres {
    /// Creates the table, if it is run by hand rather than by
    /// [`connect`](PostgresOptions::connect).
    ///
    /// A role that uses it needs `SELECT`, `INSERT` and `UPDATE`. Never delete a row: its
    /// high-water mark begins anew.
    ///
    /// ```
    /// assert!(tenure::reservation::Postgres::CREATE_TABLE.contains("mark bigint NOT NULL"));
    /// ```
    pub const CREATE_TABLE: &str = concat!(
        "CREATE TABLE IF NOT EXISTS tenure_reservations (",
        include_str!("postgres/columns.sql"),
        ")"
    );

    /// The options for one shard, kept by the server or servers of that configuration.
    ///
    /// Name the primary and its standbys, in any order: the one that can be written to is looked
    /// for at every connection, as with `target_session_attrs=read-write`. After a failover that is
    /// the new primary. While there is none, a standby will do for opening the shard, and campaigns
    /// fail until there is one. `any` means the same, since the client does not distinguish it from
    /// the default.
    ///
    /// A shard is a name of 1 to 512 bytes without control characters.
    pub fn options(config: Config, shard: impl Into<String>) -> PostgresOptions {
        PostgresOptions {
            servers: PostgresServers::new(config),
            candidate: CandidateOptions::new(shard),
            table: TABLE.to_owned(),
        }
    }
}

/// The options of [`Postgres`], to be set before it connects.
///
/// ```
/// use std::time::Duration;
/// use tenure::reservation::{ConnectError, Postgres};
///
/// let options = Postgres::options("host=127.0.0.1 user=app".parse()?, "orders")
///     .term(Duration::from_secs(3))
///     .timeout(Duration::from_secs(9));
/// assert!(matches!(options.connect(), Err(ConnectError::Timeout { .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use = "options do nothing until they connect"]
pub struct PostgresOptions {
    servers: PostgresServers,
    candidate: CandidateOptions,
    table: String,
}

// A TLS connector hides that the options never change through a shared reference.
impl std::panic::UnwindSafe for PostgresOptions {}
impl std::panic::RefUnwindSafe for PostgresOptions {}

impl PostgresOptions {
    /// The table, or `schema.table`; `tenure_reservations` unless set. All candidates must use the
    /// same.
    ///
    /// The name is case-sensitive.
    pub fn table(mut self, table: impl Into<String>) -> Self {
        self.table = table.into();
        self
    }

    /// Takes the password from a file, in place of the configuration's.
    ///
    /// The file is read at each login. It may have several passwords, one on each line, and the
    /// first that works is used.
    pub fn password_file(mut self, file: impl AsRef<Path>) -> Self {
        self.servers.use_password_file(file.as_ref());
        self
    }

    /// Connects over TLS only, whatever the configuration's `sslmode` is.
    #[cfg(feature = "postgres-tls")]
    pub fn tls(mut self, tls: &super::Tls) -> Self {
        self.servers.require_tls(tls);
        self
    }

    /// Connects, creates the table unless there is one, and reads the shard's row.
    ///
    /// Campaigns for nothing yet. Blocks for up to the timeout of a call.
    ///
    /// # Errors
    ///
    /// [`Term`](ConnectError::Term), [`Timeout`](ConnectError::Timeout) and
    /// [`Name`](ConnectError::Name) if an option is unusable;
    /// [`Reservation`](ConnectError::Reservation) if the server can't be asked, or if its stored
    /// content is no reservation.
    pub fn connect(self) -> Result<Postgres, ConnectError> {
        let client = open(self.client()?)?;
        Ok(Postgres { client })
    }

    /// Connects as [`connect`](Self::connect) does, with TLS from a crate like
    /// `postgres-native-tls` or `tokio-postgres-rustls`.
    ///
    /// With the feature `postgres-tls`, prefer `tls` and [`connect`](Self::connect).
    ///
    /// The configuration's `sslmode` says whether TLS is demanded.
    ///
    /// # Errors
    ///
    /// As for [`connect`](Self::connect).
    ///
    /// ```no_run
    /// use tenure::reservation::Postgres;
    /// use tokio_postgres::NoTls; // or a connector of one of those crates
    ///
    /// let config = "host=10.0.0.1 user=app sslmode=require".parse()?;
    /// let shard = Postgres::options(config, "orders").connect_with(NoTls)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn connect_with<T>(mut self, tls: T) -> Result<Postgres, ConnectError>
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send + 'static,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        self.servers.use_connector(tls);
        self.connect()
    }

    fn client(self) -> Result<PostgresCandidate, ConnectError> {
        self.candidate.check(SHORTEST_TERM, MILLISECOND)?;
        let table = quoted(&self.table)?;
        let statements = ReservationSql::of(&table);
        let purpose = ConnectionPurpose {
            table,
            advice: "have the table created by its owner, and grant SELECT, INSERT and UPDATE",
            topic: self.candidate.shard.clone(),
            allows_standby: true,
        };
        Ok(PostgresCandidate {
            connection: PostgresConnection::new(
                self.servers.checked()?,
                purpose,
                self.candidate.timeout(),
            ),
            statements,
            candidate: self.candidate,
            state: PostgresAnswers::default(),
        })
    }
}

backend!(
    Postgres,
    PostgresOptions {
        /// Whole milliseconds, from 100 to a day.
        term,
        /// It is the server's `statement_timeout` too.
        timeout,
    }
);

/// Without the configuration, which may hold a password.
impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres")
            .field("table", &self.client.connection.purpose.table)
            .field("candidate", &self.client.candidate)
            .finish_non_exhaustive()
    }
}

/// Without the configuration, which may hold a password.
impl fmt::Debug for PostgresOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresOptions")
            .field("table", &self.table)
            .field("candidate", &self.candidate)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
