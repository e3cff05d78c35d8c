//! The statements to `PostgreSQL`. Each call is one request, so no lock is held while a client is
//! waited for.
//!
//! - **A session** lives while its row is there. A read deletes the rows whose term has passed by
//!   the server's clock. The row's lock decides a race with a keep-alive: the read sees the new
//!   time, or the keep-alive finds no row.
//! - **An append** first raises the cluster's `last_index` by one. That row's lock orders appends,
//!   and an append that arrives late or twice finds another index.
//! - **A read** that finds new entries locks the cluster's row, so its commit waits until the
//!   standby has them. Their append may never have been answered.
//!
//! No index has the column that a keep-alive changes, so its updates stay within their page.

mod streams;

use std::time::Duration;

use tokio::time::sleep;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use crate::node::cluster::store::{Changes, SessionId};
use crate::node::cluster::stores::pool::{PooledConnection, Removed, foreign};
use crate::reservation::remote::postgres::commit::DURABLE;
use crate::reservation::remote::postgres::literal::LiteralParameter;
use crate::reservation::remote::postgres::request::{Column, TextRow};
use crate::reservation::remote::postgres::{
    CHANNEL, ConnectionPurpose, PostgresConnection, PostgresServers, text,
};
use crate::reservation::remote::retry::{Fault, Reconnect, Retrying};

pub(super) const CREATE_TABLES: &str = include_str!("tables.sql");

/// How often a member behind a pooler reads the last index.
const POOLED_POLL: Duration = Duration::from_millis(50);

// In each statement, `$1` is the cluster, and `DURABLE` stands for that constant.

const LAST: &str = "SELECT last_index FROM tenure_clusters WHERE cluster = $1";

const OPEN: &str = "
    INSERT INTO tenure_cluster_sessions (cluster, session, renewed, term)
    VALUES ($1, $2, clock_timestamp(), make_interval(secs => $3)) RETURNING DURABLE";

const KEEP_ALIVE: &str = "
    UPDATE tenure_cluster_sessions SET renewed = clock_timestamp()
    WHERE cluster = $1 AND session = $2 RETURNING DURABLE";

const CLOSE: &str =
    "DELETE FROM tenure_cluster_sessions WHERE cluster = $1 AND session = $2 RETURNING DURABLE";

/// Returns the last index with each entry, and then the sessions. The entries may be long, so they
/// are sent before any row is locked.
///
/// No member could renew its session while the server was down, so a term counts from the server's
/// start at the earliest. After the server's clock has stepped back, that start and the last
/// renewals lie in the future. The start is then ignored, and the renewals count as made now.
const READ: &str = "
    SELECT coalesce(last_index, 0), index, entry FROM (SELECT) AS one
    LEFT JOIN tenure_clusters AS head ON head.cluster = $1
    LEFT JOIN tenure_cluster_log AS log ON log.cluster = $1 AND index > $2 ORDER BY index;
    WITH rewound AS (
        UPDATE tenure_cluster_sessions SET renewed = clock_timestamp() WHERE cluster = $1 AND session = ANY (ARRAY(
            SELECT session FROM tenure_cluster_sessions WHERE cluster = $1 AND renewed > clock_timestamp()
            FOR NO KEY UPDATE SKIP LOCKED))),
    ended AS (
        DELETE FROM tenure_cluster_sessions WHERE cluster = $1 AND session = ANY (ARRAY(
            SELECT session FROM tenure_cluster_sessions
            WHERE cluster = $1 AND renewed + term < clock_timestamp()
                AND clock_timestamp() NOT BETWEEN pg_postmaster_start_time() AND pg_postmaster_start_time() + term
            FOR UPDATE SKIP LOCKED))
        RETURNING session, DURABLE),
    confirmed AS (SELECT DURABLE FROM tenure_clusters WHERE cluster = $1 AND last_index > $2 FOR KEY SHARE)
    SELECT live.session, (TABLE confirmed) FROM (SELECT) AS one LEFT JOIN (
        SELECT session FROM tenure_cluster_sessions WHERE cluster = $1 EXCEPT SELECT session FROM ended) AS live ON true";

/// `$2` the index, `$3` the entry, `$4` the first index to keep, `$5` the channel. Returns a row if
/// it has appended.
const APPEND: &str = "
    WITH begun AS (
        INSERT INTO tenure_clusters (cluster, last_index) SELECT $1, 1 WHERE $2 = 1
        ON CONFLICT DO NOTHING RETURNING cluster),
    raised AS (
        UPDATE tenure_clusters SET last_index = $2 WHERE cluster = $1 AND last_index = $2 - 1 RETURNING cluster),
    added AS (
        INSERT INTO tenure_cluster_log (cluster, index, entry)
        SELECT cluster, $2, $3 FROM (TABLE begun UNION ALL TABLE raised) AS won RETURNING cluster),
    removed AS (
        DELETE FROM tenure_cluster_log WHERE cluster = $1 AND index < $4 AND EXISTS (TABLE raised))
    SELECT pg_notify($5, cluster) FROM added WHERE DURABLE";

const PUT_BLOB: &str = "
    INSERT INTO tenure_cluster_blobs (cluster, session, number, blob) VALUES ($1, $2, $3, $4)
    ON CONFLICT DO NOTHING RETURNING DURABLE";

const BLOB: &str =
    "SELECT blob FROM tenure_cluster_blobs WHERE cluster = $1 AND session = $2 AND number = $3";

const REMOVE_BLOBS: &str =
    "DELETE FROM tenure_cluster_blobs WHERE cluster = $1 AND session = $2 AND number <= $3";

pub(super) struct StoreStatements {
    connection: PostgresConnection,
    /// Tables that go missing later are an error, and are not made again.
    has_tables: bool,
    /// Whether the table of records was found or made; it is not made again either. A schema may
    /// lack it until a journal needs it.
    has_records: bool,
    removed: Removed,
    /// The last index, if it was read since the connection listens and no notification has been
    /// taken since.
    watched: Option<u64>,
}

impl Retrying for StoreStatements {
    fn connection(&mut self) -> &mut impl Reconnect {
        &mut self.connection
    }
}

impl PooledConnection for StoreStatements {
    fn set_timeout(&mut self, timeout: Duration) {
        self.connection.timeout = timeout;
    }

    async fn watch(&mut self, after: u64) -> Result<(), Fault> {
        loop {
            if !self.connection.listens() {
                self.watched = None;
                self.connection.listen().await?;
            }
            match self.watched {
                None => self.watched = Some(self.last().await?),
                Some(last) if last > after => return Ok(()),
                Some(_) if self.connection.is_behind_pooler() => {
                    sleep(POOLED_POLL).await;
                    self.watched = None;
                }
                Some(_) => {
                    self.connection.notified().await;
                    self.watched = None;
                }
            }
        }
    }
}

impl StoreStatements {
    pub(super) fn new(servers: PostgresServers, cluster: &str, timeout: Duration) -> Self {
        let purpose = ConnectionPurpose {
            table: "tenure_cluster*".to_owned(),
            advice: "have the owner run `Postgres::CREATE_TABLES`, and grant SELECT, INSERT, UPDATE and DELETE",
            topic: cluster.to_owned(),
            allows_standby: false,
        };
        Self {
            connection: PostgresConnection::new(servers, purpose, timeout),
            has_tables: false,
            has_records: false,
            removed: Removed::default(),
            watched: None,
        }
    }

    pub(super) async fn last(&mut self) -> Result<u64, Fault> {
        let rows = self.query(LAST, &[]).await?;
        rows.first().map_or(Ok(0), |row| unsigned(column(row, 0)?))
    }

    pub(super) async fn open(&mut self, session: SessionId, term: Duration) -> Result<(), Fault> {
        let session = signed(session.get());
        let seconds = term.as_secs_f64();
        self.query(OPEN, &[int(&session), (&seconds, Type::FLOAT8)])
            .await
            .map(drop)
    }

    /// Whether the session lives.
    pub(super) async fn keep_alive(&mut self, session: SessionId) -> Result<bool, Fault> {
        let rows = self
            .query(KEEP_ALIVE, &[int(&signed(session.get()))])
            .await?;
        Ok(!rows.is_empty())
    }

    pub(super) async fn close(&mut self, session: SessionId) -> Result<(), Fault> {
        self.query(CLOSE, &[int(&signed(session.get()))])
            .await
            .map(drop)
    }

    pub(super) async fn read(&mut self, after: u64) -> Result<Changes, Fault> {
        let answers = self.send(READ, &[int(&signed(after))]).await?;
        let answers = answers.map_err(|error| self.connection.fault(&error))?;
        let [log, sessions] = &answers[..] else {
            return Err(foreign_row());
        };
        let mut changes = Changes::default();
        for row in log {
            changes.last = unsigned(column(row, 0)?)?;
            if let Some(index) = column(row, 1)? {
                changes.entries.push((unsigned(index)?, column(row, 2)?));
            }
        }
        for row in sessions {
            if let Some(session) = column(row, 0)? {
                changes.sessions.push(session_id(session)?);
            }
        }
        Ok(changes)
    }

    /// Whether the entry was appended.
    pub(super) async fn append(
        &mut self,
        index: u64,
        entry: &[u8],
        keep_from: u64,
    ) -> Result<bool, Fault> {
        let index = signed(index);
        let keep_from = signed(keep_from);
        let parameters = [
            int(&index),
            (&entry, Type::BYTEA),
            int(&keep_from),
            text(&CHANNEL),
        ];
        Ok(!self.query(APPEND, &parameters).await?.is_empty())
    }

    /// Whether the session lives.
    pub(super) async fn put_blob(
        &mut self,
        session: SessionId,
        number: u64,
        blob: &[u8],
    ) -> Result<bool, Fault> {
        let session = signed(session.get());
        let number = signed(number);
        match self
            .send(
                PUT_BLOB,
                &[int(&session), int(&number), (&blob, Type::BYTEA)],
            )
            .await?
        {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Some(&SqlState::FOREIGN_KEY_VIOLATION) => Ok(false),
            Err(error) => Err(self.connection.fault(&error)),
        }
    }

    pub(super) async fn blob(
        &mut self,
        session: SessionId,
        number: u64,
    ) -> Result<Option<Vec<u8>>, Fault> {
        let session = signed(session.get());
        let number = signed(number);
        let rows = self.query(BLOB, &[int(&session), int(&number)]).await?;
        rows.first().map(|row| column(row, 0)).transpose()
    }

    pub(super) async fn remove_blobs(
        &mut self,
        session: SessionId,
        below: u64,
    ) -> Result<(), Fault> {
        // `below` itself may not fit the column.
        let session = signed(session.get());
        let highest = below.checked_sub(1).map_or(-1, signed);
        self.query(REMOVE_BLOBS, &[int(&session), int(&highest)])
            .await
            .map(drop)
    }

    /// Returns the rows of the first statement.
    async fn query(
        &mut self,
        statement: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Vec<TextRow>, Fault> {
        let answers = self.send(statement, parameters).await?;
        let answers = answers.map_err(|error| self.connection.fault(&error))?;
        Ok(answers.into_iter().next().unwrap_or_default())
    }

    /// Returns the rows of each statement. The inner error is that of the request.
    async fn send(
        &mut self,
        statement: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Result<Vec<Vec<TextRow>>, Error>, Fault> {
        if !self.has_tables {
            // The last one that every cluster needs.
            self.connection
                .create_table("tenure_cluster_blobs", CREATE_TABLES)
                .await?;
            self.has_tables = true;
        }
        let sender = self.connection.sender().await?;
        let all = [&[text(&self.connection.purpose.topic)], parameters].concat();
        let statement = statement.replace("DURABLE", DURABLE);
        Ok(sender.query_each(&statement, &all).await)
    }
}

fn int(number: &i64) -> LiteralParameter<'_> {
    (number, Type::INT8)
}

/// No stored number is higher than the highest `i64`.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn unsigned(number: i64) -> Result<u64, Fault> {
    u64::try_from(number).map_err(|_| foreign_row())
}

fn session_id(number: i64) -> Result<SessionId, Fault> {
    SessionId::new(unsigned(number)?).ok_or_else(foreign_row)
}

fn column<T: Column>(row: &TextRow, index: usize) -> Result<T, Fault> {
    row.get(index).ok_or_else(foreign_row)
}

fn foreign_row() -> Fault {
    foreign("PostgreSQL: a row of this cluster")
}
