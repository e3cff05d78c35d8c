//! Outcomes in SQLite, in the transaction of the operation itself.
//!
//! The table is format 1, which all later versions use. SQLite has one writer at a time, so no
//! other process runs the same operation meanwhile. Set a busy timeout, or it fails at once:
//! `PRAGMA busy_timeout = 5000`.
//!
//! Only calls with a [fingerprint](super::Once::with_fingerprint) use the column `fingerprint`. The
//! function `add_fingerprint` adds it to a table that lacks it.
//!
//! To forget outcomes, delete rows:
//! `DELETE FROM once_outcomes WHERE at < unixepoch() - 30 * 86400`.

#[cfg(feature = "sqlite")]
use rusqlite::types::FromSql;
#[cfg(feature = "sqlite")]
use rusqlite::{
    Connection, Error, ErrorCode, Rows, ToSql, Transaction, TransactionBehavior, params,
};

#[cfg(feature = "sqlite")]
use super::{NEW_TURNS, Once, OnceError};
#[cfg(feature = "sqlite")]
use crate::Lease;
#[cfg(feature = "sqlite")]
use crate::manager::remote::{WaitForAnswer, blocking};

/// The table.
pub const CREATE_TABLE: &str = "\
CREATE TABLE IF NOT EXISTS once_outcomes (
    name    TEXT    NOT NULL,
    key     TEXT    NOT NULL,
    token   INTEGER NOT NULL,
    outcome,
    at      INTEGER NOT NULL DEFAULT (unixepoch()),
    fingerprint BLOB,
    PRIMARY KEY (name, key)
)";

/// The outcome of an operation that is done: `?1` the name of the `Once`, `?2` the key.
pub const FIND: &str = "SELECT outcome FROM once_outcomes WHERE name = ?1 AND key = ?2";

/// Keeps the outcome, at the end of the transaction: `?1` the name, `?2` the key, `?3` the fencing
/// token, `?4` the outcome.
pub const FINISH: &str =
    "INSERT INTO once_outcomes (name, key, token, outcome) VALUES (?1, ?2, ?3, ?4)";

#[cfg(feature = "sqlite")]
const FIND_WITH_FINGERPRINT: &str =
    "SELECT outcome, fingerprint FROM once_outcomes WHERE name = ?1 AND key = ?2";

#[cfg(feature = "sqlite")]
const FINISH_WITH_FINGERPRINT: &str = "\
INSERT INTO once_outcomes (name, key, token, outcome, fingerprint) VALUES (?1, ?2, ?3, ?4, ?5)";

/// Adds the column `fingerprint`, unless the table has it. Its rows stay, and match every
/// fingerprint. Needs the feature `sqlite`.
///
/// # Errors
///
/// Those of SQLite, as when there is no table.
#[cfg(feature = "sqlite")]
pub fn add_fingerprint(connection: &Connection) -> Result<(), Error> {
    // SQLite has no `ADD COLUMN IF NOT EXISTS`. A check beforehand would race with other processes.
    match connection.execute_batch("ALTER TABLE once_outcomes ADD COLUMN fingerprint BLOB") {
        Err(_) if connection.prepare(FIND_WITH_FINGERPRINT).is_ok() => Ok(()),
        added => added,
    }
}

/// # With outcomes in SQLite
#[cfg(feature = "sqlite")]
impl<T: FromSql + ToSql> Once<T> {
    /// Runs the operation in a transaction that also keeps its outcome, in the table
    /// [`CREATE_TABLE`]. Needs the feature `sqlite`.
    ///
    /// The operation's changes in that transaction are made once, also if the process crashes or
    /// the lease expires. For its effects elsewhere, pass the token of the lease along.
    ///
    /// A power failure can undo an outcome together with its changes: if `PRAGMA synchronous`
    /// allows that, or if its writer died before the sync.
    ///
    /// Callers of this manager wait without a transaction. Blocks the thread.
    ///
    /// Some errors, such as those of `ON CONFLICT ROLLBACK`, end the whole transaction. If the
    /// operation continues after one, its further writes are undone too, and the call fails. To
    /// that end SQLite refuses `COMMIT` during the operation, and with it `SAVEPOINT`, `DROP TABLE`
    /// and `DROP INDEX`: see [`allow_savepoints`](Self::allow_savepoints).
    ///
    /// The hooks and pragmas of the connection stay as they are.
    ///
    /// # Errors
    ///
    /// [`Failed`](OnceError::Failed) with the error of the operation or of SQLite. See
    /// [`OnceError`] for the others.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::{Once, once};
    ///
    /// let mut database = rusqlite::Connection::open_in_memory()?;
    /// database.execute_batch(once::sqlite::CREATE_TABLE)?;
    /// database.execute_batch("CREATE TABLE accounts (owner, balance)")?;
    /// database.execute_batch("INSERT INTO accounts VALUES ('alice', 500)")?;
    /// let payments = Once::new(&LockManager::new(), "payments", Duration::from_secs(30));
    /// for _ in 0..2 {
    ///     let receipt: String =
    ///         payments.run_in_sqlite(&mut database, "order 42", |transaction, _lease| {
    ///             transaction.execute("UPDATE accounts SET balance = balance - 100", [])?;
    ///             Ok::<_, rusqlite::Error>("receipt 1".to_owned())
    ///         })?;
    /// }
    /// let query = "SELECT balance FROM accounts";
    /// let balance: i64 = database.query_row(query, [], |row| row.get(0))?;
    /// assert_eq!(balance, 400);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn run_in_sqlite<E: From<Error>>(
        &self,
        connection: &mut Connection,
        key: &str,
        operation: impl FnOnce(&Transaction<'_>, &Lease<'_>) -> Result<T, E>,
    ) -> Result<T, OnceError<E>> {
        let failed = |error: Error| OnceError::Failed(E::from(error));
        if let Some(outcome) = self.find(connection, key)? {
            return Ok(outcome);
        }
        let mut new_turns = 0..NEW_TURNS;
        loop {
            let lease = blocking(self.turn(self.key(key).key, WaitForAnswer::Block));
            let lease = lease.map_err(OnceError::Acquire)?;
            if let Some(outcome) = self.find(connection, key)? {
                return Ok(outcome);
            }
            // It writes at the end in any case, and must not have read what another process changes
            // until then.
            let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate);
            let transaction = transaction.map_err(failed)?;
            // Another process may have been first.
            if let Some(outcome) = self.find(&transaction, key)? {
                return Ok(outcome);
            }
            self.prolong(&lease);
            if !lease.is_live() && new_turns.next().is_some() {
                continue;
            }
            transaction
                .execute_batch("SAVEPOINT tenure_once")
                .map_err(failed)?;
            let run = || operation(&transaction, &lease);
            let outcome = if self.allows_savepoints {
                run()
            } else {
                without_commits(&transaction, run).map_err(failed)?
            };
            let outcome = outcome.map_err(OnceError::Failed)?;
            match transaction.execute_batch("RELEASE tenure_once") {
                // "No such savepoint": it has ended with its transaction, even if another one has
                // begun.
                Err(error) if error.sqlite_error_code() == Some(ErrorCode::Unknown) => {
                    return Err(OnceError::RolledBack);
                }
                released => released.map_err(failed)?,
            }
            let name = &*self.name;
            let token = lease.token().as_i64();
            let kept = match self.fingerprint.as_deref() {
                Some(own) => transaction.execute(
                    FINISH_WITH_FINGERPRINT,
                    params![name, key, token, outcome, own],
                ),
                None => transaction.execute(FINISH, params![name, key, token, outcome]),
            };
            kept.map_err(failed)?;
            transaction.commit().map_err(failed)?;
            return Ok(outcome);
        }
    }

    fn find<E: From<Error>>(
        &self,
        connection: &Connection,
        key: &str,
    ) -> Result<Option<T>, OnceError<E>> {
        let failed = |error: Error| OnceError::Failed(E::from(error));
        let find = if self.fingerprint.is_some() {
            FIND_WITH_FINGERPRINT
        } else {
            FIND
        };
        let mut statement = connection.prepare_cached(find).map_err(failed)?;
        let mut rows = statement.query(params![&*self.name, key]).map_err(failed)?;
        let Some(row) = rows.next().map_err(failed)? else {
            return Ok(None);
        };
        if self.fingerprint.is_some() {
            let stored: Option<Vec<u8>> = row.get(1).map_err(failed)?;
            self.check(stored.as_deref())?;
        }
        row.get(0)
            .map(Some)
            .map_err(|error| OnceError::Unreadable(E::from(error)))
    }

    /// Lets the operations of [`run_in_sqlite`](Self::run_in_sqlite) use `SAVEPOINT`, `DROP TABLE`
    /// and `DROP INDEX`. Needs the feature `sqlite`.
    ///
    /// A rollback is still detected, and no outcome is kept. But if the operation continues after
    /// it, SQLite commits its further writes, and does so again at each retry. So let the operation
    /// return the errors of its statements.
    #[must_use]
    pub fn allow_savepoints(mut self) -> Self {
        self.allows_savepoints = true;
        self
    }
}

/// Runs the operation, and lets none of its statements commit.
///
/// After a rollback the connection is in autocommit mode, so each further statement would be
/// committed without an outcome. A commit hook could refuse that, but would replace the caller's.
/// Instead this leaves a statement unfinished that SQLite counts as a writer, although it changes
/// nothing. SQLite commits only when no other writer is in progress.
#[cfg(feature = "sqlite")]
fn without_commits<R>(connection: &Connection, operation: impl FnOnce() -> R) -> Result<R, Error> {
    let mut statement = connection.prepare("PRAGMA main.journal_mode")?;
    let mut writer = UnfinishedWriter {
        connection,
        rows: statement.query([])?,
    };
    writer.rows.next()?.ok_or(Error::QueryReturnedNoRows)?;
    Ok(operation())
}

#[cfg(feature = "sqlite")]
struct UnfinishedWriter<'c> {
    connection: &'c Connection,
    rows: Rows<'c>,
}

#[cfg(feature = "sqlite")]
impl Drop for UnfinishedWriter<'_> {
    fn drop(&mut self) {
        // The end of this statement would commit the writes since a rollback. They become part of a
        // new transaction, which the caller rolls back.
        if self.connection.is_autocommit() {
            let _ = self.connection.execute_batch("BEGIN");
        }
        // After an interrupt `BEGIN` fails. So does this step, which then rolls back.
        let _ = self.rows.next();
    }
}
