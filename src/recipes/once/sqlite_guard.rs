//! Keeps an operation from writing after SQLite has rolled its transaction back.
//!
//! After such a rollback the connection is in autocommit mode. Each further statement of the operation would be
//! committed without an outcome, and again at each retry. A commit hook could refuse that, but would replace the user's
//! own.
//!
//! So temporary triggers refuse all writes while a temporary table has a row. The row is inserted before the
//! transaction and deleted in it: a rollback brings it back. Other connections see none of this.

use rusqlite::{Connection, Error, Transaction, TransactionBehavior};

/// `WITHOUT ROWID` leaves `last_insert_rowid` alone.
const CREATE_FLAG: &str =
    "CREATE TEMP TABLE IF NOT EXISTS tenure_rolled_back (flag PRIMARY KEY) WITHOUT ROWID";
const SET_FLAG: &str = "REPLACE INTO temp.tenure_rolled_back VALUES (1)";
const CLEAR_FLAG: &str = "DELETE FROM temp.tenure_rolled_back";
const IS_SET: &str = "SELECT EXISTS (SELECT 1 FROM temp.tenure_rolled_back)";

/// Returns the statements that create the triggers.
const CREATE_TRIGGERS: &str = r#"
SELECT printf(
    'CREATE TEMP TRIGGER IF NOT EXISTS "tenure_rolled_back %s %w.%w" BEFORE %s ON "%w"."%w"
     WHEN EXISTS (SELECT 1 FROM tenure_rolled_back)
     BEGIN SELECT RAISE(ABORT, ''the transaction of the operation was rolled back''); END',
    column1, schema, name, column1, schema, name)
FROM pragma_table_list, (VALUES ('INSERT'), ('UPDATE'), ('DELETE'))
WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name <> 'tenure_rolled_back'"#;

/// Returns the statements that drop them.
const DROP_TRIGGERS: &str = r#"
SELECT printf('DROP TRIGGER temp."%w"', name) FROM sqlite_temp_schema
WHERE type = 'trigger' AND name GLOB 'tenure_rolled_back *'"#;

/// Has the triggers in place until it is dropped.
pub(super) struct RollbackGuard<'c>(&'c Connection);

impl<'c> RollbackGuard<'c> {
    pub(super) fn new(connection: &'c mut Connection) -> Result<Self, Error> {
        let setup = connection.transaction_with_behavior(TransactionBehavior::Deferred)?;
        setup.execute_batch(CREATE_FLAG)?;
        execute_each(&setup, CREATE_TRIGGERS)?;
        setup.execute_batch(SET_FLAG)?;
        setup.commit()?;
        Ok(Self(connection))
    }

    /// Begins the operation's transaction.
    pub(super) fn begin(&self) -> Result<Transaction<'_>, Error> {
        // It writes at the end in any case, and must not have read what another process changes until then.
        let transaction = Transaction::new_unchecked(self.0, TransactionBehavior::Immediate)?;
        transaction.execute_batch(CLEAR_FLAG)?;
        Ok(transaction)
    }

    pub(super) fn was_rolled_back(&self) -> Result<bool, Error> {
        self.0.query_row(IS_SET, [], |row| row.get(0))
    }

    fn remove(&self) -> Result<(), Error> {
        // First, and by itself: triggers that can't be dropped then refuse nothing.
        self.0.execute_batch(CLEAR_FLAG)?;
        let removal = Transaction::new_unchecked(self.0, TransactionBehavior::Deferred)?;
        execute_each(&removal, DROP_TRIGGERS)?;
        removal.execute_batch("DROP TABLE temp.tenure_rolled_back")?;
        removal.commit()
    }
}

impl Drop for RollbackGuard<'_> {
    fn drop(&mut self) {
        // The next guard of the connection removes what is left.
        let _ = self.remove();
    }
}

/// Executes the statements that the query returns.
fn execute_each(connection: &Connection, query: &str) -> Result<(), Error> {
    let mut query = connection.prepare(query)?;
    let statements: Vec<String> = query
        .query_map([], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    statements
        .iter()
        .try_for_each(|statement| connection.execute_batch(statement))
}
