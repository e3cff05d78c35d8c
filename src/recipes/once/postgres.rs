//! Outcomes in PostgreSQL, in the transaction of the operation itself.
//!
//! The table is format 1, which all later versions use. A row is written as the first step of the
//! operation's transaction. A process with another lock manager, or with none, that begins the same
//! operation waits for that row, and finds the outcome in it.
//!
//! A row means that the operation is done, also if its outcome is `NULL`. Only calls with a
//! [fingerprint](super::Once::with_fingerprint) use the column `fingerprint`. [`ADD_FINGERPRINT`]
//! adds it to a table that lacks it.
//!
//! A row may be visible although its commit was never answered, and a synchronous standby lacks it.
//! So an outcome is read with `FOR KEY SHARE`, which makes the reader's commit wait for the standby
//! too. Only a primary can do that.
//!
//! To forget outcomes, delete rows:
//! `DELETE FROM once_outcomes WHERE at < now() - interval '30 days'`.

#[cfg(feature = "postgres")]
use tokio_postgres::types::{FromSqlOwned, ToSql, Type};
#[cfg(feature = "postgres")]
use tokio_postgres::{Client, Error, IsolationLevel, Row, Transaction};

#[cfg(feature = "postgres")]
use super::{NEW_TURNS, Once, OnceError};
#[cfg(feature = "postgres")]
use crate::Lease;
#[cfg(feature = "postgres")]
use crate::manager::remote::WaitForAnswer;
#[cfg(feature = "postgres")]
use crate::reservation::remote::postgres::borrowed::{PROBED, probed};
#[cfg(feature = "postgres")]
use crate::reservation::remote::postgres::commit::{DURABLE, confirmed};
#[cfg(feature = "postgres")]
use crate::resources::postgres::durable_table;

/// The table. Give the column `outcome` the type that your outcomes have.
pub const CREATE_TABLE: &str = "\
CREATE TABLE IF NOT EXISTS once_outcomes (
    name    text        NOT NULL,
    key     text        NOT NULL,
    token   bigint      NOT NULL,
    outcome text,
    at      timestamptz NOT NULL DEFAULT now(),
    fingerprint bytea,
    PRIMARY KEY (name, key)
)";

/// Adds the column `fingerprint`, unless the table has it. Its rows stay, and match every
/// fingerprint.
pub const ADD_FINGERPRINT: &str =
    "ALTER TABLE once_outcomes ADD COLUMN IF NOT EXISTS fingerprint bytea";

/// Begins an operation: `$1` the name of the `Once`, `$2` the key, `$3` the fencing token. Changes
/// no row if it was done.
pub const BEGIN: &str = "\
INSERT INTO once_outcomes (name, key, token) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";

/// The outcome of an operation that is done: `$1` the name, `$2` the key.
pub const FIND: &str = "SELECT outcome FROM once_outcomes WHERE name = $1 AND key = $2";

/// Keeps the outcome, at the end of the transaction: `$1` the name, `$2` the key, `$3` the fencing
/// token, `$4` the outcome.
pub const FINISH: &str = "\
INSERT INTO once_outcomes (name, key, token, outcome) VALUES ($1, $2, $3, $4)
ON CONFLICT (name, key) DO UPDATE SET outcome = EXCLUDED.outcome";

#[cfg(feature = "postgres")]
const BEGIN_WITH_FINGERPRINT: &str = "\
INSERT INTO once_outcomes (name, key, token, fingerprint) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";

#[cfg(feature = "postgres")]
const FIND_WITH_FINGERPRINT: &str =
    "SELECT outcome, fingerprint FROM once_outcomes WHERE name = $1 AND key = $2";

/// Like [`FINISH`], but changes no row if a rollback has removed the row of [`BEGIN`].
#[cfg(feature = "postgres")]
const FINISH_IF_BEGUN: &str = "\
UPDATE once_outcomes SET outcome = $4 WHERE name = $1 AND key = $2 AND token = $3";

/// # With outcomes in PostgreSQL
#[cfg(feature = "postgres")]
impl<T: FromSqlOwned + ToSql + Sync> Once<T> {
    /// Runs the operation in a transaction that also keeps its outcome, in the table
    /// [`CREATE_TABLE`]. Needs the feature `postgres`.
    ///
    /// The operation's changes in that transaction are made once, also if the process crashes or
    /// the lease expires. For its effects elsewhere, pass the token of the lease along. It must not
    /// send `COMMIT` or `ROLLBACK`.
    ///
    /// Callers of this manager wait without a transaction. The transaction is at the level
    /// `READ COMMITTED`. Costs two round trips and a commit if the operation is done, and six more
    /// than the operation if not. It leaves nothing in the database session, so it works behind a
    /// pooler.
    ///
    /// Other processes wait for the transaction. So the server probes the connection with TCP, and
    /// rolls the transaction back after 10 s without an answer from this machine.
    ///
    /// An outcome is returned when it is on the disk and on the synchronous standbys, whatever
    /// `synchronous_commit` is. The call fails with [`NotDurable`](OnceError::NotDurable) if the
    /// server has `fsync` off, or has such standbys and
    /// [`drive`](crate::resources::postgres::drive) does not run the client's connection.
    ///
    /// # Errors
    ///
    /// [`Failed`](OnceError::Failed) with the error of the operation or the database. If it is that
    /// of the `COMMIT`, the operation may be done; the next call finds out. See [`OnceError`] for
    /// the others.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use std::error::Error;
    /// # async fn pay(client: &mut tokio_postgres::Client) -> Result<(), Box<dyn Error>> {
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::{Once, once};
    ///
    /// client.batch_execute(once::postgres::CREATE_TABLE).await?;
    /// let payments = Once::new(&LockManager::new(), "payments", Duration::from_secs(30));
    /// let receipt: String = payments
    ///     .run_in_postgres(client, "order 42", async |transaction, _lease| {
    ///         let pay = "UPDATE accounts SET balance = balance - 100 WHERE owner = 'alice'";
    ///         transaction.execute(pay, &[]).await?;
    ///         Ok::<_, tokio_postgres::Error>("receipt 1".to_owned())
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run_in_postgres<E: From<Error>>(
        &self,
        client: &mut Client,
        key: &str,
        operation: impl AsyncFnOnce(&Transaction<'_>, &Lease<'_>) -> Result<T, E>,
    ) -> Result<T, OnceError<E>> {
        let failed = |error: Error| OnceError::Failed(E::from(error));
        let table = durable_table(client, "once_outcomes", ["name", "key"], "outcome").await;
        let table = table.map_err(failed)?.map_err(OnceError::NotDurable)?;
        let ([name_type, key_type], outcome_type) = (table.keys, table.value);
        let name = &*self.name;
        let id: [(&(dyn ToSql + Sync), _); 2] = [(&name, name_type), (&key, key_type)];
        let find = confirmed(&format!("{} AND {PROBED}", self.find_statement()));
        let found = client.query_typed_opt(&find, &id).await;
        if let Some(row) = found.map_err(failed)? {
            return self.outcome_of(&row);
        }
        let mut new_turns = 0..NEW_TURNS;
        loop {
            let lease = self
                .turn(self.key(key).key, WaitForAnswer::Yield)
                .await
                .map_err(OnceError::Acquire)?;
            // At a higher level, the outcome of another process could not be read in the same
            // transaction.
            let transaction = client
                .build_transaction()
                .isolation_level(IsolationLevel::ReadCommitted);
            let transaction = transaction.start().await.map_err(failed)?;
            let token = lease.token().as_i64();
            let mut statement = BEGIN;
            let mut parameters = id.to_vec();
            parameters.push((&token, Type::INT8));
            let fingerprint = self.fingerprint.as_deref();
            if let Some(own) = &fingerprint {
                statement = BEGIN_WITH_FINGERPRINT;
                parameters.push((own, Type::BYTEA));
            }
            let begun = transaction
                .execute_typed(&probed(statement, "$3"), &parameters)
                .await;
            if begun.map_err(failed)? == 0 {
                // If the row was deleted just now, this fails: the operation must not run without a
                // row of its own.
                let row = transaction.query_typed_one(&find, &id).await;
                let row = row.map_err(failed)?;
                // A rollback would not wait for the standby.
                transaction.commit().await.map_err(failed)?;
                return self.outcome_of(&row);
            }
            let is_renewed = lease.renew_async(self.ttl).await.is_ok();
            if !is_renewed && !lease.is_live() && new_turns.next().is_some() {
                continue;
            }
            let outcome = operation(&transaction, &lease).await;
            let outcome = outcome.map_err(OnceError::Failed)?;
            let finish = format!("{FINISH_IF_BEGUN} AND {DURABLE}");
            let parameters = [&parameters[..3], &[(&outcome, outcome_type)]].concat();
            let kept = transaction.execute_typed(&finish, &parameters).await;
            if kept.map_err(failed)? == 0 {
                return Err(OnceError::RolledBack);
            }
            transaction.commit().await.map_err(failed)?;
            return Ok(outcome);
        }
    }

    fn find_statement(&self) -> &'static str {
        if self.fingerprint.is_some() {
            FIND_WITH_FINGERPRINT
        } else {
            FIND
        }
    }

    fn outcome_of<E: From<Error>>(&self, row: &Row) -> Result<T, OnceError<E>> {
        let failed = |error: Error| OnceError::Failed(E::from(error));
        if self.fingerprint.is_some() {
            self.check(row.try_get(1).map_err(failed)?)?;
        }
        row.try_get(0)
            .map_err(|error| OnceError::Unreadable(E::from(error)))
    }
}
