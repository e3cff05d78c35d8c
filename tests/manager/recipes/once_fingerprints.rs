//! An idempotency key that is used for two different requests.

use rusqlite::{Connection, Error};
use tenure::recipes::{Once, OnceError, once};
use tenure_test_support::setup::{manual, ms};
use tenure_test_support::task::Task;

use crate::recipes::work;

#[test]
fn a_key_is_refused_for_another_request() {
    let once = Once::new(&manual().0, "pay", ms(10));
    let [small, large] = ["100", "900"].map(|request| once.with_fingerprint(request));
    assert_eq!(large.run("order", |_| Err(())), Err(OnceError::Failed(())));
    let run = |once: &Once<u32>, outcome| once.run("order", |_| Ok::<_, ()>(outcome));
    assert_eq!(run(&small, 1), Ok(1), "a failure binds no key");
    assert_eq!(run(&large, 2), Err(OnceError::KeyReused));
    assert_eq!((run(&small, 3), run(&once, 4)), (Ok(1), Ok(1)));
    assert_eq!(
        (small.outcome("order"), large.outcome("order")),
        (Some(1), None)
    );
}

#[test]
fn another_request_does_not_overtake_a_slow_one() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", ms(10));
    let [small, large] = ["100", "900"].map(|request| once.with_fingerprint(request));
    let mut slow = Task::pending(small.run_async("order", async |_| {
        work(&locks, ms(20)).await;
        Ok::<_, ()>(1)
    }));
    clock.advance(ms(20));
    assert_eq!(
        large.run("order", |_| Ok::<_, ()>(2)),
        Err(OnceError::KeyReused)
    );
    assert_eq!(slow.poll(), Some(Ok(1)));
}

#[test]
fn a_table_without_fingerprints_works_and_can_be_given_them() {
    const WITHOUT: &str =
        "CREATE TABLE once_outcomes (name TEXT NOT NULL, key TEXT NOT NULL, token INTEGER NOT NULL,
        outcome, at INTEGER NOT NULL DEFAULT (unixepoch()), PRIMARY KEY (name, key))";
    let once = Once::new(&manual().0, "pay", ms(10));
    let [small, large] = ["100", "900"].map(|request| once.with_fingerprint(request));
    let run = |once: &Once<i64>, database: &mut Connection, key, outcome: Option<i64>| {
        once.run_in_sqlite(database, key, |_, _| {
            Ok::<_, Error>(outcome.expect("it does not run"))
        })
    };
    for table in [WITHOUT, once::sqlite::CREATE_TABLE] {
        let database = &mut Connection::open_in_memory().unwrap();
        assert!(once::sqlite::add_fingerprint(database).is_err());
        database.execute_batch(table).unwrap();
        assert_eq!(run(&once, database, "old", Some(1)), Ok(1));
        if table == WITHOUT {
            let refused = run(&small, database, "new", None).unwrap_err();
            assert!(refused.to_string().contains("fingerprint"), "{refused}");
            once::sqlite::add_fingerprint(database).unwrap();
        }
        assert_eq!(run(&small, database, "old", None), Ok(1));
        assert_eq!(run(&small, database, "new", Some(2)), Ok(2));
        once::sqlite::add_fingerprint(database).unwrap();
        assert_eq!(
            run(&large, database, "new", None),
            Err(OnceError::KeyReused)
        );
        assert_eq!(run(&small, database, "new", None), Ok(2));
        assert_eq!(run(&once, database, "new", None), Ok(2));
    }
}
