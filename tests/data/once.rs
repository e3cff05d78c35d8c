//! The tables of `Once`, as e1a60a7 left them. No test runs `CREATE_TABLE`: users may have run it
//! once, as a migration.

use std::time::Duration;

use rusqlite::Connection;
use rusqlite::types::Value;
use tenure::LockManager;
use tenure::recipes::Once;

use crate::copies;

fn payments<T>() -> Once<T> {
    Once::new(&LockManager::new(), "payments", Duration::from_secs(600))
}

#[test]
fn old_outcomes_in_sqlite_are_returned_and_new_ones_are_stored() {
    let directory = copies(&["e1a60a7/once.sqlite"]);
    let mut database = Connection::open(directory.path().join("once.sqlite")).unwrap();
    let mut pay = |key, receipt| {
        let outcome = Ok::<_, rusqlite::Error>(Value::Integer(receipt));
        payments()
            .run_in_sqlite(&mut database, key, |_, _| outcome)
            .unwrap()
    };
    assert_eq!(pay("text", 2), Value::Text("receipt 1".into()));
    assert_eq!(pay("number", 2), Value::Integer(125));
    assert_eq!(pay("bytes", 2), Value::Blob(vec![0, 255]));
    assert_eq!(pay("none", 2), Value::Null);
    assert_eq!(pay("new", 2), Value::Integer(2));
    assert_eq!(pay("new", 3), Value::Integer(2));
}

#[cfg(feature = "postgres")]
#[test]
fn old_outcomes_in_postgresql_are_returned_and_new_ones_are_stored() {
    use crate::postgres::{connect, with_the_dump};

    with_the_dump("e1a60a7/once.sql", |runtime, config| {
        let mut client = runtime.block_on(connect(config));
        let mut pay = |key, receipt: &str| {
            let outcome = Ok::<_, tokio_postgres::Error>(Some(receipt.to_owned()));
            let payments = payments();
            let paid = payments.run_in_postgres(&mut client, key, async |_, _| outcome);
            runtime.block_on(paid).unwrap()
        };
        assert_eq!(pay("text", "receipt 2").unwrap(), "receipt 1");
        assert_eq!(pay("none", "receipt 2"), None, "a row means done");
        assert_eq!(pay("new", "receipt 2").unwrap(), "receipt 2");
        assert_eq!(pay("new", "receipt 3").unwrap(), "receipt 2");
    });
}
