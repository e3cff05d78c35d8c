//! What a coordinator holds back, and what it must not: bursts, long paths, and calls beside a dead
//! node.

use std::time::Duration;

use tenure::{AcquireError, Mode};
use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};

use crate::overload::hold_leases;

const TTL: Duration = Duration::from_secs(60);
const SHORT_TTL: Duration = Duration::from_secs(3);

/// The answer that a caller has got, and the time that this took.
type Answer = (Result<(), AcquireError>, Millis);

/// Each server takes 200 messages a second.
const fn slow(servers: usize, clients: usize) -> Setting {
    Setting {
        message_time: 5,
        has_logs: false,
        ..Setting::new(servers, clients)
    }
}

/// A caller without a timeout, which drops its lease at once.
fn call(world: &World, key: usize) -> Task<Answer> {
    world.spawn(async move |world| {
        let asked = world.now();
        let request = world
            .client(key)
            .acquire(world.setting.key(key), key as u64, TTL);
        (request.await.map(drop), world.now() - asked)
    })
}

/// Starts so many callers in each second, and waits for their answers.
async fn stream(world: &World, rate: u64, keys: impl Iterator<Item = usize>) -> Vec<Answer> {
    let start = world.now();
    let mut callers = vec![];
    for (number, key) in (0..).zip(keys) {
        world.sleep_until(start + number * SECOND / rate).await;
        callers.push(call(world, key));
    }
    Task::join(callers).await
}

fn grants(answers: &[Answer]) -> usize {
    answers.iter().filter(|answer| answer.0.is_ok()).count()
}

fn longest(answers: &[Answer]) -> Millis {
    answers.iter().map(|answer| answer.1).max().unwrap()
}

#[test]
fn bursts_are_neither_refused_nor_retried() {
    let setting = Setting {
        message_time: 1,
        queue: 1 << 20,
        timeout: 20 * SECOND,
        ..slow(1, 1)
    };
    setting.run(async |world| {
        // The second one meets a limited window.
        for keys in [0..10_000, 10_000..20_000] {
            let callers: Vec<_> = keys.map(|key| call(world, key)).collect();
            let answers = Task::join(callers).await;
            let traffic = world.cluster().take_traffic();
            println!("a burst: {} ms, {traffic:?}", longest(&answers));
            assert_eq!(grants(&answers), 10_000);
            assert!(longest(&answers) < 12 * SECOND && traffic.requests < 12_000);
        }
    });
}

#[test]
fn a_burst_that_overflows_the_queue_is_served() {
    let setting = Setting {
        message_time: 1,
        timeout: 10 * SECOND,
        ..slow(1, 1)
    };
    setting.run(async |world| {
        let callers: Vec<_> = (0..4000).map(|key| call(world, key)).collect();
        let answers = Task::join(callers).await;
        let traffic = world.cluster().take_traffic();
        println!("an overflow: {} ms, {traffic:?}", longest(&answers));
        assert_eq!(grants(&answers), 4000);
        assert!(traffic.requests < 8000);
    });
}

fn refuses_callers_with_long_timeouts(clients: usize, ttl: Duration) {
    slow(1, clients).run(async move |world| {
        let holders = hold_leases(world, 10, ttl).await;
        let answers = stream(world, 300, 0..6000).await;
        let last = &answers[3000..];
        let quick = last.iter().filter(|answer| answer.1 < SECOND).count();
        let traffic = world.cluster().take_traffic();
        println!(
            "{clients} clients: {} grants, {quick} quick answers, {traffic:?}",
            grants(last)
        );
        assert!(!holders.iter().any(Task::is_finished));
        assert!(grants(last) >= 800 && quick >= 2700);
        assert!(
            last.iter()
                .all(|answer| matches!(answer.0, Ok(()) | Err(AcquireError::Overloaded)))
        );
        let calm = stream(world, 50, 6000..6400).await;
        assert_eq!(grants(&calm[300..]), 100);
    });
}

#[test]
fn one_client_refuses_callers_without_timeouts_while_an_overload_lasts() {
    refuses_callers_with_long_timeouts(1, SHORT_TTL);
}

#[test]
fn many_clients_refuse_callers_without_timeouts_while_an_overload_lasts() {
    refuses_callers_with_long_timeouts(30, SHORT_TTL);
    // Each of these has few replies to learn from, so the queue first grows to over 2 s.
    refuses_callers_with_long_timeouts(100, Duration::from_secs(5));
}

#[test]
fn a_refused_request_sends_nothing() {
    slow(1, 1).run(async |world| {
        world.spawn(async |world| stream(world, 600, 0..3600).await);
        world.sleep(5 * SECOND).await;
        let client = world.client(0);
        let mut transaction = client.transaction(1, TTL);
        // A rollback would name this key, whose bytes stand out from all other traffic.
        let key = world.setting.key(9000) + &"x".repeat(60_000);
        world.cluster().take_traffic();
        let refused = transaction.lock(key, Mode::Exclusive).await;
        assert_eq!(refused, Err(AcquireError::Overloaded));
        drop(transaction);
        world.sleep(300).await;
        assert!(world.cluster().take_traffic().bytes < 60_000);
    });
}

#[test]
fn renewals_beyond_the_capacity_share_messages() {
    slow(1, 1).run(async |world| {
        let holders = hold_leases(world, 600, SHORT_TTL).await;
        world.sleep(15 * SECOND).await;
        println!(
            "600 renewals a second: {:?}",
            world.cluster().take_traffic()
        );
        assert!(!holders.iter().any(Task::is_finished));
    });
}

#[test]
fn a_longer_path_is_no_overload() {
    let setting = Setting {
        message_time: 0,
        ..slow(1, 1)
    };
    setting.run(async |world| {
        stream(world, 100, 0..100).await;
        world.cluster().setting.latency = 150;
        let answers = stream(world, 100, 100..1600).await;
        println!(
            "a longer path: {} grants, {} ms",
            grants(&answers),
            longest(&answers)
        );
        assert_eq!(grants(&answers), 1500);
        assert!(longest(&answers[1200..]) < 400);
    });
}

#[test]
fn a_much_longer_path_is_accepted_after_some_round_trips() {
    let setting = Setting {
        message_time: 0,
        ..slow(1, 1)
    };
    setting.run(async |world| {
        stream(world, 100, 0..100).await;
        world.cluster().setting.latency = 400;
        let answers = stream(world, 100, 100..1600).await;
        println!(
            "a much longer path: {} grants, {} ms",
            grants(&answers),
            longest(&answers)
        );
        assert!(grants(&answers[1000..]) == 500 && longest(&answers[1000..]) < 900);
    });
}

#[test]
fn jitter_and_loss_are_no_overload() {
    for clients in [1, 2, 4, 8, 16, 30] {
        bears_jitter(clients);
    }
}

fn bears_jitter(clients: usize) {
    let setting = Setting {
        message_time: 0,
        ..slow(1, clients)
    };
    setting.run(async |world| {
        stream(world, 100, 0..100).await;
        world.cluster().jitter = 200;
        world.cluster().loss = 5;
        let answers = stream(world, 100, 100..1600).await;
        println!(
            "jitter: {} grants, {} ms",
            grants(&answers),
            longest(&answers)
        );
        assert_eq!(grants(&answers), 1500);
    });
}

#[test]
fn slow_commits_neither_hold_calls_back_nor_retry_them() {
    Setting::new(1, 1).run(async |world| {
        stream(world, 100, 0..100).await;
        world.cluster().setting.commit_time = 400;
        let answers = stream(world, 100, 100..400).await;
        assert!(grants(&answers) == 300 && longest(&answers) < 900);
        world.cluster().take_traffic();
        stream(world, 100, 400..700).await;
        let traffic = world.cluster().take_traffic();
        assert!(traffic.requests < 660, "{traffic:?}");
    });
}

#[test]
fn a_dead_node_gets_few_retries_and_slows_no_other() {
    let setting = Setting {
        has_directory: true,
        ..slow(2, 1)
    };
    setting.run(async |world| {
        stream(world, 10, 0..2).await;
        world.cluster().stall(0, 100 * SECOND);
        let dead = world.spawn(async |world| {
            let mut callers = vec![];
            for key in (2..1002).step_by(2) {
                callers.push(world.spawn(async move |world| {
                    let request = world.client(0).acquire(world.setting.key(key), 1, TTL);
                    request.try_async().await.map(drop)
                }));
                world.sleep(10).await;
            }
            Task::join(callers).await
        });
        let alive = stream(world, 50, (3..1003).step_by(2)).await;
        assert!(grants(&alive) == 500 && longest(&alive) < 20);
        assert!(
            dead.await
                .iter()
                .all(|answer| *answer == Err(AcquireError::Unanswered))
        );
        // Two for each grant. The other calls and their clean-ups share their frames.
        let traffic = world.cluster().take_traffic();
        assert!(traffic.requests < 1200, "{traffic:?}");
    });
}

#[test]
fn a_failover_refuses_no_caller() {
    let setting = Setting {
        message_time: 1,
        ..Setting::new(3, 1)
    };
    setting.run(async |world| {
        let callers = world.spawn(async |world| stream(world, 300, 0..1800).await);
        world.sleep(SECOND).await;
        world.cluster().stall(0, 100 * SECOND);
        world.sleep(3 * SECOND).await;
        world.cluster().elect(0, 1);
        let answers = callers.await;
        println!("a failover of 3 s: {} ms", longest(&answers));
        assert_eq!(grants(&answers), 1800);
    });
}

#[test]
fn late_answers_keep_a_session_and_a_lease() {
    for polls in [false, true] {
        Setting {
            polls,
            ..Setting::new(3, 1)
        }
        .run(async |world| {
            let holders = hold_leases(world, 1, SHORT_TTL).await;
            let session = world.client(0).session(1, SHORT_TTL).unwrap();
            let lease = session.acquire(world.setting.key(0)).await.unwrap();
            world.cluster().setting.commit_time = if world.setting.polls { 450 } else { 300 };
            world.cluster().setting.latency = if world.setting.polls { 300 } else { 400 };
            let mut unanswered = 0;
            for _ in 0..15 {
                unanswered += usize::from(session.keep_alive_async().await.is_err());
            }
            assert!(unanswered > 10, "{unanswered}");
            assert!(lease.deadline() > world.client(0).now());
            assert!(!holders[0].is_finished());
        });
    }
}
