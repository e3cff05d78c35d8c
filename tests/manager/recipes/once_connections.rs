//! The effects of `Once` on a connection to SQLite.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;

use rusqlite::{Connection, Error};
use tenure::recipes::{Once, OnceError, once};
use tenure_test_support::setup::{manual, ms};

const PAY: &str = "INSERT INTO paid VALUES (1)";

fn shop() -> (Once<i64>, Connection) {
    let database = Connection::open_in_memory().unwrap();
    database.execute_batch(once::sqlite::CREATE_TABLE).unwrap();
    database
        .execute_batch("CREATE TABLE paid (amount)")
        .unwrap();
    (Once::new(&manual().0, "pay", ms(10)), database)
}

fn count(database: &Connection, table: &str) -> Result<i64, Error> {
    database.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| {
        row.get(0)
    })
}

#[test]
fn a_call_adds_nothing_to_the_schema() {
    let (once, mut database) = shop();
    let added = once.run_in_sqlite(&mut database, "order", |transaction, _| {
        count(transaction, "sqlite_temp_schema")
    });
    assert_eq!(added, Ok(0));
}

#[test]
fn the_connection_commits_again_after_a_failure_or_a_panic() {
    let ends: [fn() -> Result<i64, Error>; 2] = [|| Err(Error::InvalidQuery), || panic!("a fault")];
    for end in ends {
        let (once, mut database) = shop();
        let (note, rollbacks) = mpsc::channel();
        database
            .rollback_hook(Some(move || note.send(()).unwrap()))
            .unwrap();
        let _ = catch_unwind(AssertUnwindSafe(|| {
            once.run_in_sqlite(&mut database, "order", |transaction, _| {
                transaction.execute_batch(PAY)?;
                end()
            })
        }));
        database.execute_batch(PAY).unwrap();
        assert_eq!(count(&database, "paid"), Ok(1));
        assert_eq!(rollbacks.try_iter().count(), 1, "the rollback hook stays");
    }
}

#[test]
fn the_commit_hook_stays_and_rollbacks_are_still_detected() {
    let (once, mut database) = shop();
    let once = once.with_fingerprint("100");
    let (note, commits) = mpsc::channel();
    database
        .commit_hook(Some(move || note.send(()).is_err()))
        .unwrap();
    let mut run = |steps| {
        once.run_in_sqlite(&mut database, "order", |transaction, _| {
            transaction.execute_batch(steps).map(|()| 7)
        })
    };
    assert_eq!(run("ROLLBACK"), Err(OnceError::RolledBack));
    assert_eq!(run("ROLLBACK; BEGIN"), Err(OnceError::RolledBack));
    assert_eq!(run(PAY), Ok(7));
    database.execute_batch(PAY).unwrap();
    assert_eq!(commits.try_iter().count(), 2);
}

#[test]
fn writes_after_a_rollback_are_undone_however_the_operation_ends() {
    type End = fn(&Connection) -> Result<i64, Error>;
    let ends: [End; 4] = [
        |_| Ok(7),
        |_| Err(Error::InvalidQuery),
        |_| panic!("a fault"),
        |database| {
            database.get_interrupt_handle().interrupt();
            Ok(7)
        },
    ];
    for end in ends {
        let (once, mut database) = shop();
        let ended = catch_unwind(AssertUnwindSafe(|| {
            once.run_in_sqlite(&mut database, "order", |transaction, _| {
                let mut pay = transaction.prepare(PAY)?;
                transaction.execute_batch("ROLLBACK")?;
                pay.execute([])?;
                end(transaction)
            })
        }));
        assert!(!matches!(ended, Ok(Ok(_))));
        assert!(database.is_autocommit());
        assert_eq!(count(&database, "paid"), Ok(0));
    }
}

#[test]
fn an_operation_can_not_commit_and_has_savepoints_on_request() {
    let (once, mut database) = shop();
    let mut run = |once: &Once<i64>, steps: &str| {
        once.run_in_sqlite(&mut database, "order", |transaction, _| {
            transaction.execute_batch(PAY)?;
            transaction.execute_batch(steps).map(|()| 7)
        })
    };
    let partly = format!("SAVEPOINT s; {PAY}; ROLLBACK TO s");
    assert!(matches!(run(&once, "COMMIT"), Err(OnceError::Failed(_))));
    assert!(matches!(run(&once, &partly), Err(OnceError::Failed(_))));
    let once = once.allow_savepoints();
    assert_eq!(run(&once, "ROLLBACK; BEGIN"), Err(OnceError::RolledBack));
    assert_eq!(run(&once, &partly), Ok(7));
    assert_eq!(count(&database, "paid"), Ok(1));
}

/// SQLite stores a NaN as `NULL`.
#[test]
fn an_outcome_that_can_not_be_read_is_no_failure_of_the_operation() {
    let mut database = rusqlite::Connection::open_in_memory().unwrap();
    database.execute_batch(once::sqlite::CREATE_TABLE).unwrap();
    let once = Once::<f64>::new(&manual().0, "pay", ms(10));
    let mut call = |outcome| {
        once.run_in_sqlite(&mut database, "order", |_, _| {
            Ok::<_, rusqlite::Error>(outcome)
        })
    };
    assert!(call(f64::NAN).unwrap().is_nan());
    assert!(matches!(call(1.0), Err(OnceError::Unreadable(_))));
}
