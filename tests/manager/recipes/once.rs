//! Operations that run once for each key.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Barrier, mpsc};
use std::thread;
use std::time::Duration;

use rusqlite::Connection;
use tenure::LockManager;
use tenure::recipes::{Once, OnceError, once};
use tenure_test_support::setup::manual;
use tenure_test_support::task::Task;
use tenure_test_support::timeout::eventually;

use crate::recipes::work;

const TTL: Duration = Duration::from_secs(10);

type Outcome<T> = Result<T, OnceError<&'static str>>;

#[test]
fn callers_that_come_at_the_same_time_get_one_outcome() {
    let locks = LockManager::new();
    let once = Once::new(&locks, "pay", TTL);
    let (runs, start) = (AtomicU32::new(0), Barrier::new(8));
    thread::scope(|scope| {
        let call = |caller: u32| {
            let (once, runs, start) = (once.clone(), &runs, &start);
            scope.spawn(move || -> Outcome<u32> {
                start.wait();
                once.run("order", |_| {
                    runs.fetch_add(1, Ordering::Relaxed);
                    thread::sleep(Duration::from_millis(10));
                    Ok(caller)
                })
            })
        };
        let callers: Vec<_> = (0..8).map(call).collect();
        let mut outcomes = callers
            .into_iter()
            .map(|caller| caller.join().unwrap().unwrap());
        let first = outcomes.next().unwrap();
        assert!(outcomes.all(|outcome| outcome == first));
    });
    assert_eq!(runs.into_inner(), 1);
    assert!(locks.is_empty());
}

#[test]
fn tasks_get_one_outcome_too() {
    let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
    let once = Once::new(&LockManager::new(), "pay", TTL);
    let call = |caller: u32| {
        let once = once.clone();
        runtime.spawn(async move {
            let run = once.run_async("order", async |lease| {
                tokio::task::yield_now().await;
                assert!(lease.is_live());
                Ok::<_, &str>(caller)
            });
            run.await
        })
    };
    let callers: Vec<_> = (0..8).map(call).collect();
    let outcomes = callers
        .into_iter()
        .map(|caller| runtime.block_on(caller).unwrap());
    let outcomes: Vec<Outcome<u32>> = outcomes.collect();
    assert!(outcomes[0].is_ok());
    assert!(outcomes.iter().all(|outcome| *outcome == outcomes[0]));
}

#[test]
fn a_failure_or_a_panic_lets_the_next_caller_run_with_a_higher_token() {
    let locks = LockManager::new();
    let once = Once::<u32>::new(&locks, "pay", TTL);
    let mut tokens = vec![];
    let failed: Outcome<u32> = once.run("order", |lease| {
        tokens.push(lease.token());
        Err("declined")
    });
    assert_eq!(failed, Err(OnceError::Failed("declined")));
    assert_eq!(once.outcome("order"), None);
    let panics = thread::scope(|scope| {
        let call = || once.run("order", |_| -> Result<u32, ()> { panic!("a fault") });
        scope.spawn(call).join()
    });
    assert!(panics.is_err());
    let done: Outcome<u32> = once.run("order", |lease| {
        tokens.push(lease.token());
        Ok(7)
    });
    assert_eq!((done, once.outcome("order")), (Ok(7), Some(7)));
    assert!(tokens[0] < tokens[1]);
}

/// The first operation takes longer than its lease. The second one begins meanwhile, so its outcome
/// counts for both.
#[test]
fn an_operation_that_is_overtaken_gets_the_outcome_of_the_later_one() {
    for succeeds in [true, false] {
        let (locks, clock) = manual();
        let once = Once::new(&locks, "pay", TTL);
        let (begun, has_begun) = mpsc::channel();
        let (go_on, goes_on) = mpsc::channel();
        thread::scope(|scope| {
            let first = once.clone();
            let first = scope.spawn(move || -> Outcome<u32> {
                first.run("order", |lease| {
                    begun.send(lease.token()).unwrap();
                    goes_on.recv().unwrap();
                    Ok(1)
                })
            });
            let token = has_begun.recv().unwrap();
            clock.advance(TTL);
            locks.advance();
            let second: Outcome<u32> = once.run("order", |lease| {
                assert!(lease.token() > token);
                go_on.send(()).unwrap();
                // The first one has to wait for this one now.
                eventually("the waiters", || locks.waiting() > 0);
                if succeeds { Ok(2) } else { Err("declined") }
            });
            let expected = if succeeds {
                assert_eq!(second, Ok(2));
                Ok(2)
            } else {
                Err(OnceError::Overtaken { token })
            };
            assert_eq!(first.join().unwrap(), expected);
        });
    }
}

#[test]
fn outcomes_are_forgotten_in_time() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", TTL).keep_for(TTL);
    let run = |value| -> Outcome<u32> { once.run("order", |_| Ok(value)) };
    assert_eq!(run(1), Ok(1));
    clock.advance(TTL / 2);
    assert_eq!(run(2), Ok(1));
    clock.advance(TTL / 2);
    assert_eq!(run(3), Ok(3));
    clock.advance(TTL / 2);
    assert_eq!(run(4), Ok(3), "it has a time of its own");
}

/// Two processes: each has a lock manager and a connection of its own.
#[test]
fn a_database_keeps_outcome_and_changes_together() {
    let directory = tempfile::tempdir().unwrap();
    let open = || {
        let database = Connection::open(directory.path().join("shop")).unwrap();
        database.busy_timeout(Duration::from_secs(20)).unwrap();
        database
    };
    open().execute_batch(once::sqlite::CREATE_TABLE).unwrap();
    open().execute_batch("CREATE TABLE paid (amount)").unwrap();
    let process = |number: i64| {
        let once = Once::<i64>::new(&LockManager::new(), "pay", TTL);
        let mut database = open();
        let mut outcomes = vec![];
        for order in 0..20 {
            let paid = once.run_in_sqlite(&mut database, &format!("{order}"), |transaction, _| {
                transaction.execute("INSERT INTO paid VALUES (?1)", [number])?;
                if number == 1 && order % 3 == 0 {
                    return Err(rusqlite::Error::InvalidQuery);
                }
                Ok(number)
            });
            outcomes.push(paid);
        }
        outcomes
    };
    let (first, second) = thread::scope(|scope| {
        let first = scope.spawn(|| process(1));
        (process(2), first.join().unwrap())
    });
    for (order, outcomes) in first.iter().zip(&second).enumerate() {
        match outcomes {
            (Ok(one), Ok(other)) => assert_eq!(one, other, "order {order}"),
            (done, failed) => assert!(done.is_ok() && failed.is_err(), "order {order}"),
        }
    }
    let paid: i64 = open()
        .query_row("SELECT count(*) FROM paid", [], |row| row.get(0))
        .unwrap();
    assert_eq!(paid, 20, "a failure leaves nothing behind");
}

#[test]
fn no_run_begins_after_a_success_that_took_longer_than_the_ttl() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", TTL);
    let runs = AtomicU32::new(0);
    let call = |_| {
        Task::pending(once.run_async("order", async |_| {
            let run = runs.fetch_add(1, Ordering::Relaxed);
            work(&locks, TTL + TTL / 10).await;
            Ok::<_, ()>(run)
        }))
    };
    let mut callers: Vec<_> = (0..20).map(call).collect();
    let mut outcomes = vec![];
    while !callers.is_empty() {
        clock.advance(TTL / 20);
        locks.advance();
        callers.retain_mut(|caller| {
            caller
                .poll()
                .map(|outcome| outcomes.push(outcome))
                .is_none()
        });
    }
    assert_eq!(
        runs.load(Ordering::Relaxed),
        2,
        "the second began before the first was done"
    );
    assert_eq!(outcomes, vec![Ok(1); 20], "it has the higher token");
}

#[test]
fn a_late_success_is_kept_if_the_later_run_fails() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", TTL);
    let late: Outcome<u32> = once.run("order", |_| {
        clock.advance(2 * TTL);
        assert!(once.run("order", |_| Err("declined")).is_err());
        Ok(1)
    });
    assert!(matches!(late, Err(OnceError::Overtaken { .. })));
    assert_eq!(once.run("order", |_| Ok::<_, ()>(3)), Ok(1));
}

#[test]
fn a_caller_that_is_polled_late_has_the_whole_ttl() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", TTL);
    let hangs = std::future::pending::<Result<Duration, ()>>;
    let first = Task::pending(once.run_async("order", async |_| hangs().await));
    let mut second =
        Task::pending(once.run_async("order", async |lease| Ok::<_, ()>(lease.remaining())));
    drop(first);
    clock.advance(TTL / 2);
    assert!(second.granted() >= TTL);
}

#[test]
fn a_rollback_that_the_operation_ignores_leaves_neither_changes_nor_outcome() {
    const PAY: &str = r#"INSERT INTO "pa""id" VALUES (1)"#;
    const CONFLICT: &str = "INSERT INTO seen VALUES (1)";
    for steps in [
        &[PAY, CONFLICT][..],
        &[CONFLICT, PAY],
        &[PAY, CONFLICT, "BEGIN", PAY],
        &[PAY, "ROLLBACK", "BEGIN", PAY, "COMMIT"],
        &[CONFLICT, "INSERT INTO notes VALUES ('paid')"],
        &[CONFLICT, "DROP TABLE seen"],
        &[CONFLICT, "UPDATE seen SET id = 2", "DELETE FROM seen"],
    ] {
        let mut database = Connection::open_in_memory().unwrap();
        database.execute_batch(once::sqlite::CREATE_TABLE).unwrap();
        let shop = r#"CREATE TABLE "pa""id" (amount); CREATE TABLE seen (id UNIQUE ON CONFLICT ROLLBACK);
            CREATE VIEW ids AS SELECT id FROM seen; CREATE VIRTUAL TABLE notes USING fts5(note);
            INSERT INTO seen VALUES (1)"#;
        database.execute_batch(shop).unwrap();
        let once = Once::new(&manual().0, "pay", TTL);
        let mut run = |once: &Once<i32>, steps: &[&str]| {
            let done = once.run_in_sqlite(&mut database, "order", |transaction, _| {
                for step in steps {
                    let _ = transaction.execute(step, []);
                }
                Ok::<_, rusqlite::Error>(7)
            });
            let count = |of: &str| -> i64 {
                let count = format!("SELECT count(*) FROM {of}");
                database.query_row(&count, [], |row| row.get(0)).unwrap()
            };
            assert_eq!(count("seen WHERE id = 1"), 1);
            assert_eq!(count("notes"), 0);
            assert_eq!(
                count("sqlite_temp_schema"),
                0,
                "the connection is as it was"
            );
            (done, count(r#""pa""id""#), count("once_outcomes"))
        };
        assert_eq!(
            run(&once, steps),
            (Err(OnceError::RolledBack), 0, 0),
            "{steps:?}"
        );
        assert_eq!(
            run(
                &once.allow_savepoints(),
                &["SAVEPOINT s", PAY, "ROLLBACK TO s", PAY]
            ),
            (Ok(7), 1, 1)
        );
    }
}

#[test]
fn two_values_of_one_name_on_a_manager_run_an_operation_once() {
    let (locks, clock) = manual();
    let run = |outcome| -> Outcome<u32> {
        let once = Once::new(&locks, "pay", TTL).keep_for(5 * TTL);
        once.run("order", |_| Ok(outcome))
    };
    assert_eq!(run(1), Ok(1));
    clock.advance(4 * TTL);
    assert_eq!(run(2), Err(OnceError::AlreadyDone));
    clock.advance(2 * TTL);
    assert_eq!(run(3), Ok(3));
}

#[test]
fn a_late_success_is_told_that_another_value_has_overtaken_it() {
    let (locks, clock) = tenure_test_support::setup::manual();
    let ttl = Duration::from_secs(1);
    let [slow, next] = [(); 2].map(|()| Once::<u8>::new(&locks, "orders", ttl));
    let late = slow.run("42", |_| {
        clock.advance(2 * ttl);
        locks.advance();
        assert_eq!(next.run("42", |_| Ok::<_, ()>(2)), Ok(2));
        Ok::<_, ()>(1)
    });
    assert!(matches!(late, Err(OnceError::Overtaken { .. })), "{late:?}");
    assert_eq!(slow.outcome("42"), None);
}

#[test]
fn a_caller_with_a_longest_wait_gives_up_and_runs_nothing() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", TTL);
    let timed_out: Outcome<u32> = Err(OnceError::Acquire(tenure::AcquireError::TimedOut));
    let mut first = Task::pending(once.run_async("order", async |_| {
        work(&locks, TTL / 2).await;
        Ok::<_, &str>(1)
    }));
    for limit in [Duration::ZERO, Duration::from_millis(1)] {
        assert_eq!(
            once.clone().max_wait(limit).run("order", |_| Ok(2)),
            timed_out
        );
    }
    let [short, endless] = [TTL / 4, Duration::MAX].map(|limit| once.clone().max_wait(limit));
    let mut gives_up = Task::pending(short.run_async("order", async |_| Ok(3)));
    let mut stays = Task::pending(endless.run_async("order", async |_| Ok::<_, &str>(4)));
    clock.advance(TTL / 4);
    locks.advance();
    assert_eq!((gives_up.wakes(), gives_up.poll()), (1, Some(timed_out)));
    clock.advance(TTL / 4);
    assert_eq!((first.poll(), stays.poll()), (Some(Ok(1)), Some(Ok(1))));
}
