//! The statements for streams.
//!
//! **An append locks its session's row** `FOR KEY SHARE` until it has committed. That blocks no
//! keep-alive. If the append has the lock first, a read skips the row and lists the session, and a
//! close waits. If the row is deleted first, the append finds none. So a read misses a session only
//! after its last record has committed.
//!
//! An append takes no lock once the term has passed, since appends in a row could keep every read
//! from ending the session. A keep-alive may still renew that session, so the answer is not that it
//! has ended.
//!
//! A record is added only if the stream has the one before it, so an append leaves no hole.
//!
//! Most appends are one prepared `INSERT` with these two conditions. If that adds no row, or if old
//! records have to go, a longer statement does the whole work, and tells the causes apart.
//!
//! A retry and a read lock a row too, so their commits wait until the standby has the records.

use std::sync::LazyLock;

use tokio_postgres::types::Type;

use super::{
    CREATE_TABLES, LiteralParameter, StoreStatements, TextRow, column, foreign_row, int,
    session_id, signed, unsigned,
};
use crate::node::cluster::store::{SessionId, StoreError};
use crate::node::cluster::stores::pool::Removed;
use crate::reservation::remote::postgres::commit::DURABLE;
use crate::reservation::remote::postgres::text;
use crate::reservation::remote::retry::Fault;

const TABLE: &str = "tenure_cluster_records";

// In each statement, `$1` is the cluster and `$2` the session.

/// `$3` the number, `$4` the record. Returns a row if it has added the record. A stream has no
/// holes, so a record is new if the one before it is there and it is not.
const APPEND_NEXT: &str = "
    INSERT INTO tenure_cluster_records (cluster, session, number, record)
    SELECT $1, $2, $3, $4 FROM tenure_cluster_sessions
    WHERE cluster = $1 AND session = $2 AND greatest(renewed, pg_postmaster_start_time()) + term >= statement_timestamp()
        AND EXISTS (SELECT FROM tenure_cluster_records WHERE cluster = $1 AND session = $2 AND number = $3 - 1)
        AND DURABLE
    FOR KEY SHARE
    ON CONFLICT DO NOTHING RETURNING true";

/// `$3` the number, `$4` the record, `$5` the first number to keep. Says whether the session lives,
/// whether its term has passed, and whether the record is stored. Each use of `$4` would send it.
const APPEND: &str = "
    WITH given AS (SELECT $4 AS record),
    live AS (
        SELECT FROM tenure_cluster_sessions
        WHERE cluster = $1 AND session = $2 AND greatest(renewed, pg_postmaster_start_time()) + term >= statement_timestamp()
        FOR KEY SHARE),
    fits AS (
        SELECT FROM live WHERE coalesce(
            (SELECT record = (TABLE given) FROM tenure_cluster_records WHERE cluster = $1 AND session = $2 AND number = $3),
            $3 <= 1 OR EXISTS (SELECT FROM tenure_cluster_records WHERE cluster = $1 AND session = $2 AND number >= $3 - 1))),
    added AS (
        INSERT INTO tenure_cluster_records (cluster, session, number, record) SELECT $1, $2, $3, (TABLE given) FROM fits
        WHERE NOT EXISTS (SELECT FROM tenure_cluster_records WHERE cluster = $1 AND session = $2 AND number > $3)
        ON CONFLICT DO NOTHING),
    removed AS (
        DELETE FROM tenure_cluster_records WHERE cluster = $1 AND session = $2 AND number < $5 AND EXISTS (TABLE fits))
    SELECT
        EXISTS (TABLE live),
        EXISTS (
            SELECT FROM tenure_cluster_sessions
            WHERE cluster = $1 AND session = $2 AND greatest(renewed, pg_postmaster_start_time()) + term < statement_timestamp()),
        EXISTS (TABLE fits),
        DURABLE";

/// The records above `$3`, until they have 4 MiB. They are sent before any row is locked.
const RECORDS: &str = "
    SELECT number, record FROM (
        SELECT number, record, sum(length(record)) OVER (ORDER BY number) - length(record) AS earlier
        FROM tenure_cluster_records WHERE cluster = $1 AND session = $2 AND number > $3 ORDER BY number LIMIT 4096) AS page
    WHERE earlier < 4194304 ORDER BY number;
    SELECT DURABLE FROM tenure_cluster_records WHERE cluster = $1 AND session = $2
    ORDER BY number DESC LIMIT 1 FOR KEY SHARE";

/// Here `$2` has the sessions, and `$3` a known number for each. Only a later record is locked, so
/// nothing is written at rest.
const ENDS: &str = "
    SELECT coalesce(last.number, 0), (
        SELECT DURABLE FROM tenure_cluster_records
        WHERE cluster = $1 AND session = known.session AND number = last.number AND last.number > known.number
        FOR KEY SHARE)
    FROM unnest($2, $3) WITH ORDINALITY AS known (session, number, place), LATERAL (
        SELECT max(number) AS number FROM tenure_cluster_records WHERE cluster = $1 AND session = known.session) AS last
    ORDER BY place";

const STREAMS: &str = "SELECT DISTINCT session FROM tenure_cluster_records WHERE cluster = $1";

const REMOVE: &str =
    "DELETE FROM tenure_cluster_records WHERE cluster = $1 AND session = $2 AND DURABLE";

impl StoreStatements {
    /// The inner error is an answer, which needs no other attempt.
    pub(in super::super) async fn append_record(
        &mut self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<Result<(), StoreError>, Fault> {
        if !self.has_records {
            self.connection.create_table(TABLE, CREATE_TABLES).await?;
            self.has_records = true;
        }
        let keep_from = keep_from.min(number);
        let numbers = [session.get(), number, keep_from].map(signed);
        let cluster = self.connection.purpose.topic.clone();
        let parameters = [
            text(&cluster),
            int(&numbers[0]),
            int(&numbers[1]),
            (&record, Type::BYTEA),
            int(&numbers[2]),
        ];
        if number > 1 && keep_from <= self.removed.below(session).unwrap_or(1) {
            static NEXT: LazyLock<String> =
                LazyLock::new(|| APPEND_NEXT.replace("DURABLE", DURABLE));
            let connection = &mut self.connection;
            let added = connection.query_prepared("tenure_append_record", &NEXT, &parameters[..4]);
            if !added.await?.is_empty() {
                return Ok(Ok(()));
            }
        }
        let rows = self.query(APPEND, &parameters[1..]).await?;
        let row = rows.first().ok_or_else(foreign_row)?;
        Ok(match (column(row, 0)?, column(row, 1)?) {
            (true, _) if column(row, 2)? => {
                self.removed = Removed::new(session, keep_from);
                Ok(())
            }
            (true, _) => Err(StoreError::RolledBack),
            (false, true) => Err(StoreError::unavailable(
                "the session's term has passed: keep it alive first",
            )),
            (false, false) => Err(StoreError::SessionEnded),
        })
    }

    pub(in super::super) async fn records(
        &mut self,
        session: SessionId,
        after: u64,
    ) -> Result<Vec<(u64, Vec<u8>)>, Fault> {
        let session = signed(session.get());
        let after = signed(after);
        let rows = self
            .query_records(RECORDS, &[int(&session), int(&after)])
            .await?;
        let record = |row| Ok((unsigned(column(row, 0)?)?, column(row, 1)?));
        rows.iter().map(record).collect()
    }

    pub(in super::super) async fn stream_ends(
        &mut self,
        streams: &[(SessionId, u64)],
    ) -> Result<Vec<u64>, Fault> {
        let (sessions, known): (Vec<_>, Vec<_>) = (streams.iter())
            .map(|(session, known)| (signed(session.get()), signed(*known)))
            .unzip();
        let parameters: [LiteralParameter<'_>; 2] =
            [(&sessions, Type::INT8_ARRAY), (&known, Type::INT8_ARRAY)];
        let rows = self.query_records(ENDS, &parameters).await?;
        // There are no rows if there is no table.
        let end_of = |place| {
            rows.get(place)
                .map_or(Ok(0), |row| unsigned(column(row, 0)?))
        };
        (0..streams.len()).map(end_of).collect()
    }

    pub(in super::super) async fn streams(&mut self) -> Result<Vec<SessionId>, Fault> {
        let rows = self.query_records(STREAMS, &[]).await?;
        rows.iter().map(|row| session_id(column(row, 0)?)).collect()
    }

    pub(in super::super) async fn remove_stream(
        &mut self,
        session: SessionId,
    ) -> Result<(), Fault> {
        let session = signed(session.get());
        self.query_records(REMOVE, &[int(&session)]).await.map(drop)
    }

    /// Only an append creates the table, so that a role without `CREATE` can continue without a
    /// journal.
    async fn query_records(
        &mut self,
        statement: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Vec<TextRow>, Fault> {
        self.has_records = self.has_records || self.connection.has_table(TABLE).await?;
        if !self.has_records {
            return Ok(Vec::new());
        }
        self.query(statement, parameters).await
    }
}
