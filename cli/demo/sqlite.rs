//! The account in an SQLite file.

use std::time::Duration;

use rusqlite::{Connection, params};
use tempfile::TempDir;
use tenure::FencingToken;
use tenure::resources::sqlite;

use super::account::{Access, Account, Answer, Failure, KEY, OPENING_BALANCE, convert, failed};

const OPEN: &str = "INSERT INTO fenced_values (key, value, fence) VALUES (?1, ?2, 0)";
const PLAIN_READ: &str = "SELECT value FROM fenced_values WHERE key = ?1";
const PLAIN_WRITE: &str = "UPDATE fenced_values SET value = ?2 WHERE key = ?1";

/// A database file in a temporary directory, which is removed at the end.
pub(super) struct Database {
    fenced: bool,
    directory: TempDir,
}

impl Database {
    pub(super) fn create(fenced: bool) -> Result<Self, Failure> {
        let directory = tempfile::Builder::new().prefix("tenure-demo-").tempdir()?;
        let database = Self { fenced, directory };
        let connection = database.connect()?;
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.execute_batch(sqlite::CREATE_TABLE)?;
        connection.execute(OPEN, params![KEY, OPENING_BALANCE.cast_signed()])?;
        Ok(database)
    }

    fn connect(&self) -> Result<Connection, Failure> {
        let connection = Connection::open(self.directory.path().join("account.sqlite"))?;
        connection.busy_timeout(Duration::from_secs(5))?;
        Ok(connection)
    }
}

impl Account for Database {
    fn statement(&self) -> Option<&'static str> {
        Some(if self.fenced {
            sqlite::WRITE
        } else {
            PLAIN_WRITE
        })
    }

    fn access(&self) -> Result<Box<dyn Access>, Failure> {
        Ok(Box::new(Row {
            fenced: self.fenced,
            connection: self.connect()?,
        }))
    }

    fn balance(&self) -> Result<u64, Failure> {
        plain_read(&self.connect()?)
    }
}

/// The row of the account, reached by a connection of its own.
struct Row {
    fenced: bool,
    connection: Connection,
}

impl Access for Row {
    fn read(&mut self, token: FencingToken) -> Answer<u64> {
        if !self.fenced {
            return plain_read(&self.connection).map_err(failed);
        }
        let balance: Option<i64> = sqlite::read(&self.connection, KEY, token)
            .map_err(|error| convert(error, Failure::from))?;
        let balance = balance.ok_or("the account is gone").map_err(failed)?;
        Ok(balance.cast_unsigned())
    }

    fn write(&mut self, token: FencingToken, new: u64) -> Answer<()> {
        let new = new.cast_signed();
        if self.fenced {
            return sqlite::write(&self.connection, KEY, token, &new)
                .map_err(|error| convert(error, Failure::from));
        }
        self.connection
            .execute(PLAIN_WRITE, params![KEY, new])
            .map(drop)
            .map_err(failed)
    }
}

fn plain_read(connection: &Connection) -> Result<u64, Failure> {
    let balance: i64 = connection.query_row(PLAIN_READ, [KEY], |row| row.get(0))?;
    Ok(balance.cast_unsigned())
}
