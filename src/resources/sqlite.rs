//! SQLite: a conditional statement, or triggers that hold every writer to it.
//!
//! The constants name a table `fenced_values`; put your own names in. Their parameters are always
//! in the same order: `?1` the key, `?2` the token, `?3` the new value.
//!
//! The table and its triggers are format 1, which all later versions use.
//!
//! # Why it is safe
//!
//! A database has one writer at a time, and a statement that writes is one from its first
//! comparison on. So is a transaction that was begun with `BEGIN IMMEDIATE`. One that was begun
//! with a plain `BEGIN` and reads first may get `SQLITE_BUSY` when it comes to write: nothing is
//! lost then, but it has to begin again.
//!
//! Set a busy timeout, or a statement that finds another one writing fails at once:
//! `PRAGMA busy_timeout = 5000`. With `PRAGMA journal_mode = WAL` readers don't disturb writers.
//!
//! # The statement or the triggers
//!
//! The statements protect against paused holders, as long as all writers use them. The triggers
//! ([`CREATE_TRIGGERS`]) also check writers that don't. They refuse every statement that does not
//! set the fence, or sets it lower, and every `DELETE`, which would forget it. Then any statement
//! will do that says `SET …, fence = <my token>`. Both can be used at once.
//!
//! A trigger of your own that runs `RAISE(IGNORE)` drops writes. The functions here then return
//! [`WriteIgnored`](super::ResourceError::WriteIgnored).

#[cfg(feature = "sqlite")]
use rusqlite::types::FromSql;
#[cfg(feature = "sqlite")]
use rusqlite::{Connection, Error, OptionalExtension, ToSql, params};

#[cfg(feature = "sqlite")]
use super::{ATTEMPTS, ResourceError, Unchanged, judge};
#[cfg(feature = "sqlite")]
use crate::FencingToken;

/// A table of values of any type with their fence; a value that is `NULL` has not been written, or
/// is deleted.
///
/// To a table that is there already, add the column:
/// `ALTER TABLE … ADD COLUMN fence INTEGER NOT NULL DEFAULT 0`.
pub const CREATE_TABLE: &str = "\
CREATE TABLE IF NOT EXISTS fenced_values (
    key   TEXT    NOT NULL PRIMARY KEY,
    value,
    fence INTEGER NOT NULL
)";

/// Reads a value and raises its fence, in one step: `?1` the key, `?2` the token. Needs SQLite
/// 3.35.
///
/// No row comes back if the token is stale, and only then: a key that was not there is, after this.
pub const READ: &str = "\
INSERT INTO fenced_values (key, fence) VALUES (?1, ?2)
ON CONFLICT (key) DO UPDATE SET fence = excluded.fence
    WHERE fenced_values.fence <= excluded.fence
RETURNING value";

/// Inserts or updates a value: `?1` the key, `?2` the token, `?3` the value. Needs SQLite 3.24.
///
/// No row is changed if the token is stale, and only then.
pub const WRITE: &str = "\
INSERT INTO fenced_values (key, fence, value) VALUES (?1, ?2, ?3)
ON CONFLICT (key) DO UPDATE SET fence = excluded.fence, value = excluded.value
    WHERE fenced_values.fence <= excluded.fence";

/// Updates a value: `?1` the key, `?2` the token, `?3` the value.
///
/// No row is changed if the token is stale, or if there is no such key: [`HIGHEST`] shows which.
pub const UPDATE: &str = "\
UPDATE fenced_values SET fence = ?2, value = ?3
WHERE key = ?1 AND fence <= ?2";

/// The highest token that a key has seen: `?1` the key.
///
/// Asked after a statement that changed no row. The fence only rises, so a token that is below it
/// now was stale then, or has become so since; it is over in any case.
pub const HIGHEST: &str = "SELECT fence FROM fenced_values WHERE key = ?1";

/// Reads a value that has the token as its fence already: `?1` the key, `?2` the token.
#[cfg(feature = "sqlite")]
const READ_SAME: &str = "SELECT value FROM fenced_values WHERE key = ?1 AND fence = ?2";

/// Finds a value that is stored under the token already: `?1` the key, `?2` the token, `?3` the
/// value.
#[cfg(feature = "sqlite")]
const FIND_SAME: &str = "SELECT 1 FROM fenced_values WHERE key = ?1 AND fence = ?2 AND value IS ?3";

/// The triggers; several statements, for `sqlite3_exec` or `Connection::execute_batch`.
///
/// A table notes which rows the running statement presents a token to: there is no other way to
/// distinguish a writer that sets the fence to what it is from one that does not know of it. It is
/// empty between statements, but for rows that an `UPDATE OR IGNORE` presented a token to and left
/// as they were: don't use that, for one statement after it that sets no fence is accepted, as long
/// as the row's fence is that token.
///
/// A statement that changes a row's key takes its fence with it: don't.
///
/// # Tables with a `UNIQUE` column
///
/// `OR REPLACE` and `ON CONFLICT REPLACE` delete every row that is in the way. If it is in the way
/// by its key, its fence is compared, and a lower token is refused. If it is in the way by another
/// column, SQLite asks the triggers only with `PRAGMA recursive_triggers = ON`. So if the table or
/// one of its indexes says `UNIQUE`, the triggers refuse all writes of a connection without that
/// setting.
///
/// With it, they refuse all statements that replace a row, those with a valid token too: write
/// `INSERT … ON CONFLICT (key) DO UPDATE` instead, as [`WRITE`] does.
///
/// # Upgrading
///
/// The statements replace triggers of the same names. Execute them in a transaction if others write
/// meanwhile.
pub const CREATE_TRIGGERS: &str = "\
CREATE TABLE IF NOT EXISTS fenced_values_presented (
    key   TEXT    NOT NULL PRIMARY KEY,
    fence INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS fenced_values_probe (depth INTEGER NOT NULL);
DROP TRIGGER IF EXISTS fenced_values_recursive;
CREATE TRIGGER fenced_values_recursive AFTER INSERT ON fenced_values_probe BEGIN
    -- The table ends up empty only if this trigger fires itself.
    INSERT INTO fenced_values_probe SELECT 2 WHERE NEW.depth = 1;
    DELETE FROM fenced_values_probe WHERE NEW.depth = 2;
    SELECT RAISE(ABORT, 'tenure: a table with a UNIQUE column needs PRAGMA recursive_triggers = ON')
        FROM fenced_values_probe;
END;
DROP VIEW IF EXISTS fenced_values_unique;
CREATE VIEW fenced_values_unique AS SELECT 1 FROM sqlite_master
    WHERE tbl_name = 'fenced_values' COLLATE NOCASE AND type IN ('table', 'index')
        AND instr(upper(sql), 'UNIQUE') LIMIT 1;
DROP TRIGGER IF EXISTS fenced_values_insert;
CREATE TRIGGER fenced_values_insert BEFORE INSERT ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: no fencing token') WHERE NEW.fence IS NULL OR NEW.fence <= 0;
    SELECT RAISE(ABORT, 'tenure: stale fencing token') FROM fenced_values
        WHERE key = NEW.key AND fence > NEW.fence;
    INSERT INTO fenced_values_probe SELECT 1 FROM fenced_values_unique;
END;
DROP TRIGGER IF EXISTS fenced_values_presents;
CREATE TRIGGER fenced_values_presents BEFORE UPDATE OF fence ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: no fencing token') WHERE NEW.fence IS NULL OR NEW.fence <= 0;
    SELECT RAISE(ABORT, 'tenure: stale fencing token') WHERE NEW.fence < OLD.fence;
    SELECT RAISE(ABORT, 'tenure: stale fencing token') FROM fenced_values
        WHERE key = NEW.key AND fence > NEW.fence;
    INSERT INTO fenced_values_probe SELECT 1 FROM fenced_values_unique;
    DELETE FROM fenced_values_presented WHERE key = OLD.key;
    INSERT INTO fenced_values_presented VALUES (OLD.key, NEW.fence);
END;
DROP TRIGGER IF EXISTS fenced_values_update;
CREATE TRIGGER fenced_values_update AFTER UPDATE ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: no fencing token')
        WHERE NOT EXISTS (
            SELECT 1 FROM fenced_values_presented WHERE key = OLD.key AND fence = NEW.fence);
    DELETE FROM fenced_values_presented WHERE key = OLD.key;
END;
DROP TRIGGER IF EXISTS fenced_values_delete;
CREATE TRIGGER fenced_values_delete BEFORE DELETE ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: a DELETE or OR REPLACE would forget the fence; set the value to NULL, or use ON CONFLICT DO UPDATE');
END";

/// The triggers' error for a token that is below the row's, with the code
/// `SQLITE_CONSTRAINT_TRIGGER`.
pub const STALE_TOKEN: &str = "tenure: stale fencing token";
/// The triggers' error for a statement that sets no fence, or none that is a token; with the same
/// code.
pub const NO_TOKEN: &str = "tenure: no fencing token";

/// Reads a value under a token, with [`READ`]: `None` if it was never written.
///
/// From then on lower tokens are refused. Costs a write; the statement is prepared once for each
/// connection.
///
/// # Errors
///
/// [`Stale`](ResourceError::Stale) if a higher token was seen;
/// [`WriteIgnored`](ResourceError::WriteIgnored) if a trigger drops the write that raises the
/// fence; [`Failed`](ResourceError::Failed) for every other error of SQLite.
///
/// ```
/// use tenure::FencingToken;
/// use tenure::resources::sqlite;
///
/// let database = rusqlite::Connection::open_in_memory()?;
/// database.execute_batch(sqlite::CREATE_TABLE)?;
/// let (a, b) = (FencingToken::new(33)?, FencingToken::new(34)?);
///
/// sqlite::write(&database, "account/7", a, &100)?;
/// // A is paused past its lease; B is granted the next one.
/// let balance: Option<i64> = sqlite::read(&database, "account/7", b)?;
/// sqlite::write(&database, "account/7", b, &(balance.unwrap_or(0) + 25))?;
/// // A wakes up.
/// let refused = sqlite::write(&database, "account/7", a, &110).unwrap_err();
/// assert_eq!(refused.stale().unwrap().highest, b);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "sqlite")]
pub fn read<V: FromSql>(
    connection: &Connection,
    key: &str,
    token: FencingToken,
) -> Result<Option<V>, ResourceError<Error>> {
    let raise = || -> Result<Option<Option<V>>, Error> {
        let mut statement = connection.prepare_cached(READ)?;
        let mut rows = statement.query(params![key, token.as_i64()])?;
        let value = rows.next()?.map(|row| row.get(0)).transpose()?;
        // The fence is raised when the statement has ended, and ends as it says that there is no
        // other row.
        while rows.next()?.is_some() {}
        Ok(value)
    };
    // Again, here and below, because of a row that is deleted between the two statements.
    for _ in 0..ATTEMPTS {
        let value = raise().map_err(|error| refused(connection, key, token, error))?;
        if let Some(value) = value {
            return Ok(value);
        }
        // The fence need not be raised, and some triggers drop updates that change nothing.
        if check_fence(connection, key, token)? == Unchanged::Same {
            let same = connection
                .prepare_cached(READ_SAME)
                .and_then(|mut statement| {
                    let parameters = params![key, token.as_i64()];
                    statement.query_row(parameters, |row| row.get(0)).optional()
                })
                .map_err(ResourceError::Failed)?;
            if let Some(value) = same {
                return Ok(value);
            }
        }
    }
    Err(ResourceError::WriteIgnored)
}

/// Writes a value under a token, with [`WRITE`].
///
/// Costs one write; the statement is prepared once for each connection.
///
/// # Errors
///
/// [`Stale`](ResourceError::Stale) if a higher token was seen: nothing was written;
/// [`WriteIgnored`](ResourceError::WriteIgnored) if a trigger drops the write;
/// [`Failed`](ResourceError::Failed) for every other error of SQLite.
///
/// See [`read`] for an example.
#[cfg(feature = "sqlite")]
pub fn write<V: ToSql + ?Sized>(
    connection: &Connection,
    key: &str,
    token: FencingToken,
    value: &V,
) -> Result<(), ResourceError<Error>> {
    for _ in 0..ATTEMPTS {
        if execute(connection, WRITE, key, token, value)? {
            return Ok(());
        }
        if check_fence(connection, key, token)? == Unchanged::Same {
            // Not a second time: a trigger may have written the row in its own way, and would do so
            // again.
            return if is_stored(connection, key, token, value)? {
                Ok(())
            } else {
                Err(ResourceError::WriteIgnored)
            };
        }
    }
    Err(ResourceError::WriteIgnored)
}

/// Updates a value that is there, with [`UPDATE`]; `false` if the key is not.
///
/// Costs as much as [`write()`].
///
/// # Errors
///
/// [`Stale`](ResourceError::Stale) if a higher token was seen: nothing was written;
/// [`WriteIgnored`](ResourceError::WriteIgnored) if a trigger drops the write;
/// [`Failed`](ResourceError::Failed) for every other error of SQLite.
///
/// ```
/// use tenure::FencingToken;
/// use tenure::resources::sqlite;
///
/// let database = rusqlite::Connection::open_in_memory()?;
/// database.execute_batch(sqlite::CREATE_TABLE)?;
/// assert!(!sqlite::update(&database, "account/7", FencingToken::MIN, &100)?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "sqlite")]
pub fn update<V: ToSql + ?Sized>(
    connection: &Connection,
    key: &str,
    token: FencingToken,
    value: &V,
) -> Result<bool, ResourceError<Error>> {
    for _ in 0..ATTEMPTS {
        if execute(connection, UPDATE, key, token, value)? {
            return Ok(true);
        }
        match check_fence(connection, key, token)? {
            Unchanged::Missing => return Ok(false),
            Unchanged::Same if is_stored(connection, key, token, value)? => return Ok(true),
            Unchanged::Same | Unchanged::Lower => {}
        }
    }
    Err(ResourceError::WriteIgnored)
}

/// Whether an error of any statement is the triggers' refusal of a stale token.
///
/// SQLite's triggers can't say which token they have seen: ask with [`HIGHEST`].
///
/// ```
/// use tenure::resources::sqlite;
///
/// let database = rusqlite::Connection::open_in_memory()?;
/// database.execute_batch(sqlite::CREATE_TABLE)?;
/// database.execute_batch(sqlite::CREATE_TRIGGERS)?;
/// database.execute("INSERT INTO fenced_values VALUES ('account/7', 125, 34)", [])?;
/// let late = database.execute("UPDATE fenced_values SET value = 110, fence = 33", []);
/// assert!(sqlite::is_stale(&late.unwrap_err()));
/// # Ok::<(), rusqlite::Error>(())
/// ```
#[cfg(feature = "sqlite")]
#[must_use]
pub fn is_stale(error: &Error) -> bool {
    matches!(error, Error::SqliteFailure(code, Some(message))
        if code.extended_code.get() == rusqlite::ffi::SQLITE_CONSTRAINT_TRIGGER
            && message.contains(STALE_TOKEN))
}

#[cfg(feature = "sqlite")]
fn execute<V: ToSql + ?Sized>(
    connection: &Connection,
    statement: &str,
    key: &str,
    token: FencingToken,
    value: &V,
) -> Result<bool, ResourceError<Error>> {
    connection
        .prepare_cached(statement)
        .and_then(|mut statement| statement.execute(params![key, token.as_i64(), value]))
        .map(|changed| changed > 0)
        .map_err(|error| refused(connection, key, token, error))
}

#[cfg(feature = "sqlite")]
fn refused(
    connection: &Connection,
    key: &str,
    token: FencingToken,
    error: Error,
) -> ResourceError<Error> {
    if is_stale(&error)
        && let Err(stale) = check_fence(connection, key, token)
    {
        return stale;
    }
    ResourceError::Failed(error)
}

/// Whether a value is there that a statement did not write: one that changes nothing is dropped by
/// some triggers.
#[cfg(feature = "sqlite")]
fn is_stored<V: ToSql + ?Sized>(
    connection: &Connection,
    key: &str,
    token: FencingToken,
    value: &V,
) -> Result<bool, ResourceError<Error>> {
    connection
        .prepare_cached(FIND_SAME)
        .and_then(|mut statement| statement.exists(params![key, token.as_i64(), value]))
        .map_err(ResourceError::Failed)
}

/// Why a statement changed no row: an error if it was for the token.
#[cfg(feature = "sqlite")]
fn check_fence(
    connection: &Connection,
    key: &str,
    token: FencingToken,
) -> Result<Unchanged, ResourceError<Error>> {
    let fence: Option<i64> = connection
        .prepare_cached(HIGHEST)
        .and_then(|mut statement| statement.query_row([key], |row| row.get(0)).optional())
        .map_err(ResourceError::Failed)?;
    judge(fence, token)
}
