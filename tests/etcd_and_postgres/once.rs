//! Operations that run once, with their outcomes in PostgreSQL.

use std::time::Duration;

use tenure::LockManager;
use tenure::recipes::{Once, OnceError, once};
use tenure_test_support::servers::{Postgres, unique};
use tokio_postgres::{Client, Error};

use crate::connect;

const ORDERS: i64 = 30;
const TTL: Duration = Duration::from_secs(60);

/// Two processes, each with a lock manager of its own, whose sessions are at the highest level of
/// isolation.
#[test]
fn two_processes_run_each_operation_once() {
    let server = Postgres::shared();
    let (config, name) = (server.config(), unique("payments"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = connect(&config).await;
        client
            .batch_execute(once::postgres::CREATE_TABLE)
            .await
            .unwrap();
        let paid = "CREATE TABLE IF NOT EXISTS paid (name text, number int)";
        client.batch_execute(paid).await.unwrap();
        let process = |number: i32| {
            let (config, name) = (config.clone(), name.clone());
            tokio::spawn(async move {
                let mut client = connect(&config).await;
                let level = "SET default_transaction_isolation = 'serializable'";
                client.batch_execute(level).await.unwrap();
                let locks = LockManager::new();
                let once = Once::<String>::new(&locks, &*name, Duration::from_secs(10));
                let mut outcomes = vec![];
                for order in 0..ORDERS {
                    let key = format!("{order}");
                    let paid = once.run_in_postgres(&mut client, &key, async |transaction, _| {
                        let pay = "INSERT INTO paid VALUES ($1, $2)";
                        transaction.execute(pay, &[&name, &number]).await?;
                        tokio::time::sleep(Duration::from_millis(2)).await;
                        Ok::<_, Error>(format!("paid by {number}"))
                    });
                    outcomes.push(paid.await.unwrap());
                }
                outcomes
            })
        };
        let (first, second) = (process(1), process(2));
        let (first, second) = (first.await.unwrap(), second.await.unwrap());
        assert_eq!(first, second);
        let count = "SELECT count(*) FROM paid WHERE name = $1";
        let count: i64 = client.query_one(count, &[&name]).await.unwrap().get(0);
        assert_eq!(count, ORDERS);
    });
}

/// Runs the test in a schema of its own, which has that table of outcomes. It gets two connections.
fn in_schema(table: &str, test: impl AsyncFnOnce(Client, Client)) {
    let server = Postgres::shared();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let schema = unique("once");
        let enter =
            format!(r#"CREATE SCHEMA IF NOT EXISTS "{schema}"; SET search_path = "{schema}""#);
        let client = connect(&server.config()).await;
        let other = connect(&server.config()).await;
        client.batch_execute(&enter).await.unwrap();
        other.batch_execute(&enter).await.unwrap();
        client.batch_execute(table).await.unwrap();
        test(client, other).await;
    });
}

#[test]
fn an_outcome_that_is_null_counts_as_done() {
    in_schema(once::postgres::CREATE_TABLE, async |mut client, _| {
        let once = Once::<Option<String>>::new(&LockManager::new(), "pay", TTL);
        let mut runs = 0;
        for _ in 0..3 {
            let paid = once.run_in_postgres(&mut client, "order", async |_, _| {
                runs += 1;
                Ok::<_, Error>(None)
            });
            assert_eq!(paid.await.unwrap(), None);
        }
        assert_eq!(runs, 1);
    });
}

#[test]
fn an_operation_whose_transaction_was_rolled_back_has_no_outcome() {
    in_schema(once::postgres::CREATE_TABLE, async |mut client, _| {
        let once = Once::new(&LockManager::new(), "pay", TTL);
        for (step, is_done) in [
            ("SELECT 1 / 0", false),
            ("ROLLBACK", false),
            ("SELECT 1", true),
        ] {
            let paid = once.run_in_postgres(&mut client, "order", async |transaction, _| {
                let _ = transaction.batch_execute(step).await;
                Ok::<_, Error>(step.to_owned())
            });
            assert_eq!(paid.await.ok().as_deref(), is_done.then_some(step));
        }
    });
}

#[test]
fn an_operation_that_waited_for_another_process_has_a_live_lease() {
    in_schema(
        once::postgres::CREATE_TABLE,
        async |mut client, mut other| {
            let clock = tenure::ManualClock::new();
            let locks = LockManager::builder().clock(clock.clone()).build().unwrap();
            let once = Once::new(&locks, "pay", TTL);
            let other = other.transaction().await.unwrap();
            other
                .execute(once::postgres::BEGIN, &[&"pay", &"order", &1_i64])
                .await
                .unwrap();
            let paid = once.run_in_postgres(&mut client, "order", async |_, lease| {
                Ok::<_, Error>(lease.is_live().to_string())
            });
            let fails = async {
                while locks.is_empty() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                clock.advance(2 * TTL);
                other.rollback().await.unwrap();
            };
            assert_eq!(tokio::join!(paid, fails).0.unwrap(), "true");
        },
    );
}

#[test]
fn a_table_without_fingerprints_works_and_can_be_given_them() {
    const WITHOUT: &str =
        "CREATE TABLE once_outcomes (name text NOT NULL, key text NOT NULL, token bigint NOT NULL,
        outcome text, at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (name, key))";
    for table in [WITHOUT, once::postgres::CREATE_TABLE] {
        in_schema(table, async |mut client, other| {
            let once = Once::new(&LockManager::new(), "pay", TTL);
            let [small, large] = ["100", "900"].map(|request| once.with_fingerprint(request));
            let mut run = async |once: &Once<String>, key, outcome: Option<&str>| {
                let done = once.run_in_postgres(&mut client, key, async |_, _| {
                    Ok::<_, Error>(outcome.expect("it does not run").to_owned())
                });
                done.await
            };
            let migrate = || other.batch_execute(once::postgres::ADD_FINGERPRINT);
            assert_eq!(run(&once, "old", Some("1")).await.unwrap(), "1");
            if table == WITHOUT {
                assert!(matches!(
                    run(&small, "new", None).await,
                    Err(OnceError::Failed(_))
                ));
                migrate().await.unwrap();
            }
            assert_eq!(run(&small, "old", None).await.unwrap(), "1");
            assert_eq!(run(&small, "new", Some("2")).await.unwrap(), "2");
            migrate().await.unwrap();
            assert!(matches!(
                run(&large, "new", None).await,
                Err(OnceError::KeyReused)
            ));
            assert_eq!(run(&small, "new", None).await.unwrap(), "2");
            assert_eq!(run(&once, "new", None).await.unwrap(), "2");
        });
    }
}
