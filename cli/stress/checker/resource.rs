//! The resource that a key protects: a number that every write sets to one more than was read.
//!
//! It is in memory, or in a row of an SQLite database. Each worker that uses the database has a
//! connection of its own at the time, so the workers compete for it as processes would.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::{Connection, Error, OptionalExtension, params};
use tenure::resources::{ResourceError, sqlite};
use tenure::{Fenced, FencingToken};

/// The time that a connection waits for the others: longer than any run needs.
const BUSY: Duration = Duration::from_secs(60);

const PLAIN_READ: &str = "SELECT value FROM fenced_values WHERE key = ?1";
const PLAIN_WRITE: &str = "\
INSERT INTO fenced_values (key, value, fence) VALUES (?1, ?2, 0)
ON CONFLICT (key) DO UPDATE SET value = excluded.value";

/// The error of a resource.
pub(super) type Refusal = ResourceError<Error>;

/// One number.
#[derive(Debug)]
pub(in crate::stress) enum Resource {
    Fenced(Fenced<u64>),
    Unfenced(Mutex<u64>),
    Row {
        database: Arc<Database>,
        key: String,
        fenced: bool,
    },
}

/// A database file, and the connections that are not in use.
#[derive(Debug)]
pub(in crate::stress) struct Database {
    idle: Mutex<Vec<Connection>>,
    path: PathBuf,
}

/// So many new numbers in memory, all 0.
pub(in crate::stress) fn in_memory(fenced: bool, numbers: u32) -> Vec<Resource> {
    let number = |_| {
        if fenced {
            Resource::Fenced(Fenced::new(0))
        } else {
            Resource::Unfenced(Mutex::new(0))
        }
    };
    (0..numbers).map(number).collect()
}

/// The same in a new database in that directory.
///
/// # Errors
///
/// The errors of creating the database.
pub(in crate::stress) fn in_sqlite(
    fenced: bool,
    numbers: u32,
    directory: &Path,
) -> io::Result<Vec<Resource>> {
    let database = Arc::new(Database::create(directory)?);
    let row = |number| Resource::Row {
        database: Arc::clone(&database),
        key: format!("key/{number}"),
        fenced,
    };
    Ok((0..numbers).map(row).collect())
}

impl Resource {
    /// Reads the number under a token.
    ///
    /// With a fence, the read raises it, as every use of a token must. Otherwise a stale holder
    /// could write after this read, be accepted, and be overwritten by the write that is computed
    /// from the read.
    pub(super) fn read(&self, token: FencingToken) -> Result<u64, Refusal> {
        match self {
            Self::Fenced(value) => Ok(value.write(token, |value| *value)?),
            Self::Row {
                database,
                key,
                fenced: true,
            } => database.with(|connection| {
                let number: Option<i64> = sqlite::read(connection, key, token)?;
                Ok(number.unwrap_or(0).cast_unsigned())
            }),
            Self::Unfenced(_) | Self::Row { .. } => self.value(),
        }
    }

    /// Sets the number to a value that was computed from an earlier read.
    pub(super) fn write(&self, token: FencingToken, new: u64) -> Result<(), Refusal> {
        match self {
            Self::Fenced(value) => Ok(value.write(token, |value| *value = new)?),
            Self::Unfenced(value) => {
                *value.lock() = new;
                Ok(())
            }
            Self::Row {
                database,
                key,
                fenced,
            } => database.with(|connection| {
                let new = new.cast_signed();
                if *fenced {
                    return sqlite::write(connection, key, token, &new);
                }
                connection
                    .prepare_cached(PLAIN_WRITE)
                    .and_then(|mut statement| statement.execute(params![key, new]))
                    .map(drop)
                    .map_err(ResourceError::Failed)
            }),
        }
    }

    /// The number of writes that the resource still knows of; needs no token.
    pub(super) fn value(&self) -> Result<u64, Refusal> {
        match self {
            Self::Fenced(value) => Ok(value.read(|value| *value)),
            Self::Unfenced(value) => Ok(*value.lock()),
            Self::Row { database, key, .. } => database.with(|connection| {
                let number: Option<Option<i64>> = connection
                    .prepare_cached(PLAIN_READ)
                    .and_then(|mut read| read.query_row([key], |row| row.get(0)).optional())
                    .map_err(ResourceError::Failed)?;
                Ok(number.flatten().unwrap_or(0).cast_unsigned())
            }),
        }
    }
}

impl Database {
    fn create(directory: &Path) -> io::Result<Self> {
        let database = Self {
            idle: Mutex::default(),
            path: directory.join("resource.sqlite"),
        };
        let first = database.connect().and_then(|first| {
            first.pragma_update(None, "journal_mode", "WAL")?;
            first.execute_batch(sqlite::CREATE_TABLE)?;
            Ok(first)
        });
        database.idle.lock().push(first.map_err(io::Error::other)?);
        Ok(database)
    }

    fn connect(&self) -> Result<Connection, Error> {
        let connection = Connection::open(&self.path)?;
        connection.busy_timeout(BUSY)?;
        // The data need not survive a crash of the machine, only one of the process.
        connection.pragma_update(None, "synchronous", "OFF")?;
        Ok(connection)
    }

    /// Lends a connection out for one piece of work.
    fn with<T>(&self, work: impl FnOnce(&Connection) -> Result<T, Refusal>) -> Result<T, Refusal> {
        // In a statement of its own, so that the lock is not held during the work.
        let idle = self.idle.lock().pop();
        let connection = match idle {
            Some(connection) => connection,
            None => self.connect().map_err(ResourceError::Failed)?,
        };
        let done = work(&connection);
        self.idle.lock().push(connection);
        done
    }
}
