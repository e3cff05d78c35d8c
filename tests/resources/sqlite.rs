//! SQLite: the statements and the triggers, with a database file.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use rusqlite::{Connection, params};
use tempfile::TempDir;
use tenure::resources::ResourceError;
use tenure::resources::sqlite::{
    CREATE_TABLE, CREATE_TRIGGERS, HIGHEST, READ, UPDATE, WRITE, is_stale, read, update, write,
};
use tenure::{FencingToken, StaleToken};

use crate::scenarios::{Access, Number, number, resource_tests, stale};
use crate::token;

const KEY: &str = "account/7";

struct Writer {
    database: Connection,
    /// Keeps the file until the last writer is dropped.
    _directory: Arc<TempDir>,
}

fn open(directory: &Path) -> Connection {
    let database = Connection::open(directory.join("database")).unwrap();
    database.busy_timeout(Duration::from_secs(30)).unwrap();
    database.pragma_update(None, "journal_mode", "WAL").unwrap();
    database
        .pragma_update(None, "synchronous", "NORMAL")
        .unwrap();
    database
}

/// A new database for each run; with the triggers or without.
fn begin(triggers: bool) -> impl Fn() -> Writer {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    let database = open(directory.path());
    database.execute_batch(CREATE_TABLE).unwrap();
    if triggers {
        database.execute_batch(CREATE_TRIGGERS).unwrap();
    }
    move || Writer {
        database: open(directory.path()),
        _directory: Arc::clone(&directory),
    }
}

impl Number for Writer {
    fn read(&mut self, access: Access, token: FencingToken) -> Result<u64, StaleToken> {
        match access {
            Access::Fenced => stale(read::<String>(&self.database, KEY, token)).map(number),
            Access::Unfenced => {
                let plain = "SELECT max(value) FROM fenced_values WHERE key = ?1";
                let value = self.database.query_row(plain, [KEY], |row| row.get(0));
                let value: Option<String> = value.unwrap();
                Ok(number(value))
            }
        }
    }

    fn write(&mut self, access: Access, token: FencingToken, new: u64) -> Result<(), StaleToken> {
        match access {
            Access::Fenced => stale(write(&self.database, KEY, token, &new.to_string())),
            Access::Unfenced => {
                let plain = "INSERT INTO fenced_values (key, value, fence) VALUES (?1, ?2, ?3)
                     ON CONFLICT (key) DO UPDATE SET value = excluded.value";
                let row = params![KEY, new.to_string(), token.as_i64()];
                self.database.execute(plain, row).unwrap();
                Ok(())
            }
        }
    }
}

resource_tests!(with_the_condition, |_| begin(false));

/// A writer without the condition, which presents its token to the triggers.
struct Presenting(Writer);

impl Presenting {
    fn refusal(&self, error: &rusqlite::Error, presented: FencingToken) -> StaleToken {
        assert!(is_stale(error), "{error}");
        // Only the crate can construct a `StaleToken`.
        stale(write(&self.0.database, KEY, presented, &0)).unwrap_err()
    }
}

impl Number for Presenting {
    fn read(&mut self, access: Access, token: FencingToken) -> Result<u64, StaleToken> {
        if access == Access::Unfenced {
            return self.0.read(access, token);
        }
        let raise = "INSERT INTO fenced_values (key, fence) VALUES (?1, ?2)
            ON CONFLICT (key) DO UPDATE SET fence = excluded.fence RETURNING value";
        let value = self
            .0
            .database
            .query_row(raise, params![KEY, token.as_i64()], |row| row.get(0));
        value
            .map(|value: Option<String>| number(value))
            .map_err(|error| self.refusal(&error, token))
    }

    fn write(&mut self, access: Access, token: FencingToken, new: u64) -> Result<(), StaleToken> {
        if access == Access::Unfenced {
            return self.0.write(access, token, new);
        }
        let plain = "INSERT INTO fenced_values (key, value, fence) VALUES (?1, ?2, ?3)
             ON CONFLICT (key) DO UPDATE SET value = excluded.value, fence = excluded.fence";
        let written = self
            .0
            .database
            .execute(plain, params![KEY, new.to_string(), token.as_i64()]);
        written
            .map(drop)
            .map_err(|error| self.refusal(&error, token))
    }
}

fn begin_presenting(access: Access) -> impl Fn() -> Presenting {
    let connect = begin(access == Access::Fenced);
    move || Presenting(connect())
}

resource_tests!(with_the_triggers, begin_presenting);

#[test]
fn the_condition_compares_tokens_beside_the_triggers_too() {
    crate::scenarios::tokens_are_compared(|_| begin(true));
}

#[test]
fn an_update_needs_a_row_and_a_token_that_is_not_stale() {
    for triggers in [false, true] {
        let database = begin(triggers)().database;
        assert!(!update(&database, KEY, token(33), &1).unwrap());
        assert_eq!(read::<i64>(&database, KEY, token(34)).unwrap(), None);
        let late = update(&database, KEY, token(33), &1);
        assert_eq!(stale(late).unwrap_err().highest, token(34));
        assert_eq!(read::<i64>(&database, KEY, token(34)).unwrap(), None);
        assert!(update(&database, KEY, token(34), &1).unwrap());
    }
}

#[test]
fn the_statements_say_by_their_rows_what_their_documentation_says() {
    let database = begin(false)().database;
    let run = |statement, token| {
        database
            .execute(statement, params![KEY, token, "x"])
            .unwrap()
    };
    assert_eq!(run(UPDATE, 34), 0);
    assert_eq!(run(WRITE, 34), 1);
    assert_eq!(run(UPDATE, 34), 1);
    assert_eq!((run(UPDATE, 33), run(WRITE, 33)), (0, 0));
    let mut statement = database.prepare(READ).unwrap();
    assert!(!statement.exists(params![KEY, 33]).unwrap());
    assert!(statement.exists(params![KEY, 34]).unwrap());
    let highest = database.query_row(HIGHEST, [KEY], |row| row.get::<_, i64>(0));
    assert_eq!(highest, Ok(34));
}

#[test]
fn the_triggers_refuse_every_writer_that_presents_no_token() {
    let database = begin(true)().database;
    write(&database, KEY, token(34), &1).unwrap();
    for (statement, message) in [
        ("UPDATE fenced_values SET value = 2", "no fencing token"),
        ("UPDATE fenced_values SET value = 2, fence = 33", "stale"),
        (
            "UPDATE fenced_values SET value = 2, fence = 0",
            "no fencing",
        ),
        ("UPDATE fenced_values SET fence = NULL", "no fencing token"),
        ("DELETE FROM fenced_values", "would forget"),
        (
            "INSERT INTO fenced_values VALUES ('new', 1, 0)",
            "no fencing token",
        ),
        (
            "INSERT OR REPLACE INTO fenced_values VALUES ('account/7', 2, 33)",
            "stale",
        ),
        (
            "INSERT INTO fenced_values VALUES ('account/7', 2, 34)
             ON CONFLICT (key) DO UPDATE SET value = excluded.value",
            "no fencing token",
        ),
    ] {
        let error = database.execute(statement, []).unwrap_err();
        assert!(error.to_string().contains(message), "{statement}: {error}");
        assert_eq!(is_stale(&error), message == "stale", "{statement}: {error}");
        assert_eq!(read(&database, KEY, token(34)).unwrap(), Some(1));
    }
    // A skipped row keeps the record of the token that was presented to it. That record blocks no
    // writer, and admits none with another token.
    write(&database, "taken", token(1), &1).unwrap();
    let passed_over = "UPDATE OR IGNORE fenced_values SET key = 'taken', fence = 35
        WHERE key = 'account/7'";
    assert_eq!(database.execute(passed_over, []), Ok(0));
    let without = "UPDATE fenced_values SET value = 2 WHERE key = 'account/7'";
    let error = database.execute(without, []).unwrap_err();
    assert!(error.to_string().contains("no fencing token"), "{error}");
    write(&database, KEY, token(34), &1).unwrap();
    database
        .execute_batch(
            "DROP TRIGGER fenced_values_delete; DELETE FROM fenced_values WHERE key = 'taken'",
        )
        .unwrap();
    // A writer that presents a token may write as before, and the earlier records are gone.
    for statement in [
        "UPDATE fenced_values SET value = 2, fence = 34",
        "UPDATE fenced_values SET value = 3, fence = 35",
        "INSERT OR REPLACE INTO fenced_values VALUES ('account/7', 4, 35)",
    ] {
        assert_eq!(database.execute(statement, []), Ok(1), "{statement}");
    }
    let noted = "SELECT count(*) FROM fenced_values_presented";
    let noted = database.query_row(noted, [], |row| row.get::<_, i64>(0));
    assert_eq!(noted, Ok(0));
}

#[test]
fn other_errors_are_distinct_from_stale_tokens() {
    let database = Connection::open_in_memory().unwrap();
    let error = write(&database, KEY, token(34), &1).unwrap_err();
    assert_eq!(error.stale(), None);
    assert!(error.to_string().contains("no such table"), "{error}");
}

/// Fails the test if the call loops for ever.
fn with_timeout<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let (answers, answer) = mpsc::channel();
    thread::spawn(move || answers.send(call()));
    answer
        .recv_timeout(Duration::from_secs(30))
        .expect("an answer; the call goes round for ever")
}

#[track_caller]
fn assert_ignored<T>(answer: Result<T, ResourceError<rusqlite::Error>>) {
    let error = answer.map(drop).expect_err("nothing was written");
    assert!(error.to_string().contains("RAISE(IGNORE)"), "{error}");
    assert_eq!(error.stale(), None);
}

#[test]
fn a_write_that_a_trigger_ignores_is_an_error_that_names_it() {
    let connect = begin(false);
    write(&connect().database, KEY, token(33), &1).unwrap();
    let ignoring = "
        CREATE TRIGGER closed_1 BEFORE INSERT ON fenced_values BEGIN SELECT RAISE(IGNORE); END;
        CREATE TRIGGER closed_2 BEFORE UPDATE ON fenced_values BEGIN SELECT RAISE(IGNORE); END";
    connect().database.execute_batch(ignoring).unwrap();
    for key in [KEY, "new"] {
        let database = connect().database;
        assert_ignored(with_timeout(move || write(&database, key, token(34), &2)));
        let database = connect().database;
        assert_ignored(with_timeout(move || read::<i64>(&database, key, token(34))));
    }
    let database = connect().database;
    assert_ignored(with_timeout(move || update(&database, KEY, token(34), &2)));
    // A stale token is still called stale, and a missing row missing.
    let database = connect().database;
    let late = stale(write(&database, KEY, token(32), &2)).unwrap_err();
    assert_eq!(late.highest, token(33));
    assert!(!update(&database, "new", token(34), &2).unwrap());
}

#[test]
fn a_write_that_changes_nothing_is_done_though_a_trigger_ignores_it() {
    let connect = begin(false);
    let ignoring = "CREATE TRIGGER redundant BEFORE UPDATE ON fenced_values
        WHEN NEW.value IS OLD.value AND NEW.fence = OLD.fence BEGIN SELECT RAISE(IGNORE); END";
    connect().database.execute_batch(ignoring).unwrap();
    let database = connect().database;
    with_timeout(move || {
        for value in [Some(1), None] {
            for _ in 0..2 {
                write(&database, KEY, token(34), &value).unwrap();
                assert!(update(&database, KEY, token(34), &value).unwrap());
                assert_eq!(read::<i64>(&database, KEY, token(34)).unwrap(), value);
            }
        }
        let late = write(&database, KEY, token(33), &None::<i64>);
        assert_eq!(stale(late).unwrap_err().highest, token(34));
    });
}

/// SQLite does not count the rows that such a trigger writes.
#[test]
fn an_update_through_a_view_is_done_and_not_called_ignored() {
    let connect = begin(false);
    let view = "
        ALTER TABLE fenced_values RENAME TO stored;
        INSERT INTO stored VALUES ('account/7', 1, 33);
        CREATE VIEW fenced_values AS SELECT * FROM stored;
        CREATE TRIGGER writes INSTEAD OF UPDATE ON fenced_values BEGIN
            UPDATE stored SET value = NEW.value, fence = NEW.fence WHERE key = OLD.key;
        END";
    connect().database.execute_batch(view).unwrap();
    let database = connect().database;
    with_timeout(move || {
        assert!(update(&database, KEY, token(34), &2).unwrap());
        let late = update(&database, KEY, token(33), &3).map(drop);
        assert_eq!(stale(late).unwrap_err().highest, token(34));
        let stored = "SELECT value FROM stored";
        let value = database.query_row(stored, [], |row| row.get::<_, i64>(0));
        assert_eq!(value, Ok(2));
    });
}

/// A table with a second column that no two rows may share, and the triggers.
fn accounts_with_owners(recursive: bool) -> Connection {
    let database = Connection::open_in_memory().unwrap();
    let table = "
        CREATE TABLE accounts (
            key TEXT NOT NULL PRIMARY KEY, value, fence INTEGER NOT NULL, owner TEXT UNIQUE)";
    database.execute_batch(table).unwrap();
    let rows = "INSERT INTO accounts VALUES ('a', 1, 34, 'alice'), ('b', 1, 5, 'bob')";
    database.execute_batch(rows).unwrap();
    let triggers = CREATE_TRIGGERS.replace("fenced_values", "accounts");
    database.execute_batch(&triggers).unwrap();
    if recursive {
        let pragma = "PRAGMA recursive_triggers = ON";
        database.execute_batch(pragma).unwrap();
    }
    database
}

/// `OR REPLACE` deletes a row that conflicts in a column which the triggers do not check.
#[test]
fn a_row_that_is_replaced_by_another_column_keeps_its_fence() {
    for replaces in [
        "INSERT OR REPLACE INTO accounts VALUES ('c', 2, 6, 'alice')",
        "REPLACE INTO accounts VALUES ('c', 2, 6, 'alice')",
        "UPDATE OR REPLACE accounts SET owner = 'alice', fence = 6 WHERE key = 'b'",
    ] {
        let database = accounts_with_owners(true);
        let error = database.execute(replaces, []).unwrap_err();
        assert!(error.to_string().contains("would forget"), "{error}");
        let late = "INSERT INTO accounts VALUES ('a', 3, 33, 'late')
            ON CONFLICT (key) DO UPDATE SET value = excluded.value, fence = excluded.fence";
        assert!(is_stale(&database.execute(late, []).unwrap_err()));

        let database = accounts_with_owners(false);
        let error = database.execute(replaces, []).unwrap_err();
        assert!(error.to_string().contains("recursive_triggers"), "{error}");
        assert!(is_stale(&database.execute(late, []).unwrap_err()));
        database
            .execute_batch("PRAGMA recursive_triggers = ON")
            .unwrap();
        let valid = "UPDATE accounts SET value = 4, fence = 34 WHERE key = 'a'";
        assert_eq!(database.execute(valid, []), Ok(1));
    }
}

#[test]
fn a_unique_index_that_is_added_later_lets_no_row_be_replaced() {
    let database = begin(true)().database;
    write(&database, KEY, token(34), &1).unwrap();
    let index = "create unique index one_each on fenced_values (value)";
    database.execute_batch(index).unwrap();
    let replaces = "REPLACE INTO fenced_values VALUES ('another', 1, 1)";
    let error = database.execute(replaces, []).unwrap_err();
    assert!(error.to_string().contains("recursive_triggers"), "{error}");
}

/// The conflicting row has the key that is written. The triggers detect that, with or without the
/// setting.
#[test]
fn a_row_that_is_replaced_by_its_key_is_compared() {
    for recursive in [false, true] {
        let database = accounts_with_owners(recursive);
        for replaces in [
            "INSERT OR REPLACE INTO accounts VALUES ('a', 2, 33, 'carol')",
            "UPDATE OR REPLACE accounts SET key = 'a', fence = 33 WHERE key = 'b'",
        ] {
            let error = database.execute(replaces, []).unwrap_err();
            assert!(is_stale(&error), "{replaces}: {error}");
        }
    }
}

/// The first version of the triggers, verbatim: existing databases have it.
const FIRST_TRIGGERS: &str = "\
CREATE TABLE IF NOT EXISTS fenced_values_presented (
    key   TEXT    NOT NULL PRIMARY KEY,
    fence INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TRIGGER fenced_values_insert BEFORE INSERT ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: no fencing token') WHERE NEW.fence IS NULL OR NEW.fence <= 0;
    SELECT RAISE(ABORT, 'tenure: stale fencing token') FROM fenced_values
        WHERE key = NEW.key AND fence > NEW.fence;
END;
CREATE TRIGGER fenced_values_presents BEFORE UPDATE OF fence ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: no fencing token') WHERE NEW.fence IS NULL OR NEW.fence <= 0;
    SELECT RAISE(ABORT, 'tenure: stale fencing token') WHERE NEW.fence < OLD.fence;
    DELETE FROM fenced_values_presented WHERE key = OLD.key;
    INSERT INTO fenced_values_presented VALUES (OLD.key, NEW.fence);
END;
CREATE TRIGGER fenced_values_update AFTER UPDATE ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: no fencing token')
        WHERE NOT EXISTS (
            SELECT 1 FROM fenced_values_presented WHERE key = OLD.key AND fence = NEW.fence);
    DELETE FROM fenced_values_presented WHERE key = OLD.key;
END;
CREATE TRIGGER fenced_values_delete BEFORE DELETE ON fenced_values BEGIN
    SELECT RAISE(ABORT, 'tenure: a DELETE would forget the fence; set the value to NULL');
END";

#[test]
fn the_triggers_can_be_put_over_older_ones_and_over_themselves() {
    let database = Connection::open_in_memory().unwrap();
    database.execute_batch(CREATE_TABLE).unwrap();
    for triggers in [FIRST_TRIGGERS, CREATE_TRIGGERS, CREATE_TRIGGERS] {
        database.execute_batch(triggers).unwrap();
        write(&database, KEY, token(34), &1).unwrap();
        let late = "UPDATE fenced_values SET fence = 33";
        assert!(is_stale(&database.execute(late, []).unwrap_err()));
    }
}
