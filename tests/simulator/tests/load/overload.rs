//! One server that takes 5 ms a message, behind a queue of 1,024. Callers arrive at a fixed rate.
//! Each takes a lease on a key of its own, with a timeout of 1 s, and releases it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tenure::AcquireError;
use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};
use tenure_test_support::effort::{sample, variants};

const TTL: Duration = Duration::from_secs(10);
/// In callers a second, at two messages for each.
const CAPACITY: u64 = 100;

const fn slow_server(clients: usize) -> Setting {
    Setting {
        message_time: 5,
        ..Setting::new(1, clients)
    }
}

#[derive(Debug, Default)]
struct Answers {
    grants: u64,
    timeouts: u64,
    refusals: u64,
    slowest_refusal: Millis,
}

/// The answers that the callers have had.
#[derive(Clone, Default)]
struct Callers(Rc<RefCell<Answers>>);

impl Callers {
    /// So many arrive in each second from now on.
    fn start(world: &World, rate: u64) -> Self {
        let callers = Self::default();
        let shared = callers.clone();
        world.spawn(async move |world| {
            let start = world.now();
            for number in 0..u64::MAX {
                world.sleep_until(start + number * SECOND / rate).await;
                let callers = shared.clone();
                world.spawn(async move |world| callers.call(world, number).await);
            }
        });
        callers
    }

    async fn call(&self, world: &World, number: u64) {
        let asked = world.now();
        let key = world.setting.key(number as usize);
        let request = world.client(number as usize).acquire(key, number, TTL);
        match world.timeout(SECOND, request).await {
            Some(Ok(lease)) => {
                self.0.borrow_mut().grants += 1;
                _ = lease.release_async().await;
            }
            Some(Err(error)) => {
                assert_eq!(error, AcquireError::Overloaded);
                let mut answers = self.0.borrow_mut();
                answers.refusals += 1;
                answers.slowest_refusal = answers.slowest_refusal.max(world.now() - asked);
            }
            None => self.0.borrow_mut().timeouts += 1,
        }
    }

    async fn answers_within(&self, world: &World, time: Millis) -> Answers {
        self.0.take();
        world.sleep(time).await;
        self.0.take()
    }
}

/// Takes leases with automatic renewal. Each task ends when its lease is lost.
pub(crate) async fn hold_leases(world: &World, count: usize, ttl: Duration) -> Vec<Task<()>> {
    let mut holders = vec![];
    for number in 0..count {
        let key = world.setting.key(900_000 + number);
        let request = world.client(number).acquire(key, number as u64, ttl);
        let request = request.auto_renew(Duration::from_secs(3600));
        let lease = request.await.unwrap().into_owned();
        holders.push(world.spawn(async move |world| {
            // `lost` would add requests of its own.
            while lease.deadline() > world.client(number).now() {
                world.sleep(10).await;
            }
        }));
    }
    holders
}

fn recovers(setting: Setting, stall: Millis) {
    setting.run(async move |world| {
        let callers = Callers::start(world, CAPACITY / 2);
        world.sleep(2 * SECOND).await;
        let former = callers.answers_within(world, SECOND).await.grants;
        assert_eq!(former, CAPACITY / 2);
        world.cluster().stall(0, stall);
        world.sleep(stall).await;
        world.cluster().take_traffic();
        let mut rates = vec![];
        for _ in 0..10 + sample(20) {
            rates.push(callers.answers_within(world, SECOND).await.grants);
        }
        let traffic = world.cluster().take_traffic();
        println!("grants in each second after a stall of {stall} ms: {rates:?}, {traffic:?}");
        assert!(rates[9..].iter().all(|rate| 10 * rate >= 9 * former));
    });
}

#[test]
fn one_client_recovers_from_a_stall_of_2_s() {
    recovers(slow_server(1), 2 * SECOND);
}

#[test]
fn one_client_recovers_from_a_stall_of_60_s() {
    recovers(slow_server(1), 60 * SECOND);
}

#[test]
fn many_clients_recover_from_a_stall_of_2_s() {
    recovers(slow_server(50), 2 * SECOND);
}

#[test]
fn many_clients_recover_from_a_stall_of_60_s() {
    recovers(slow_server(50), 60 * SECOND);
}

#[test]
fn a_server_without_a_log_recovers_from_a_stall() {
    let setting = Setting {
        has_logs: false,
        polls: true,
        ..slow_server(4)
    };
    recovers(setting, 2 * SECOND);
    recovers(setting, 60 * SECOND);
}

/// The answers of 20 s at that rate, beside 20 leases that have to be kept.
fn answers_at(setting: Setting, rate: u64) -> Answers {
    setting.run(async move |world| {
        let holders = hold_leases(world, 20, TTL).await;
        let callers = Callers::start(world, rate);
        world.sleep(10 * SECOND).await;
        world.cluster().take_traffic();
        let answers = callers.answers_within(world, 20 * SECOND).await;
        let lost = holders.iter().filter(|it| it.is_finished()).count();
        let traffic = world.cluster().take_traffic();
        println!("{rate} callers a second, 20 s: {answers:?}, {lost} leases lost, {traffic:?}");
        assert_eq!(lost, 0);
        answers
    })
}

fn bears_overload(setting: Setting) {
    let answers = answers_at(setting, 3 * CAPACITY);
    // Releases that share a message can lift the peak above the capacity.
    let peak = variants(&[2 * CAPACITY, 3 * CAPACITY / 2], 0)
        .iter()
        .map(|&rate| answers_at(setting, rate).grants)
        .fold(20 * CAPACITY, u64::max);
    assert!(10 * answers.grants >= 8 * peak);
    // Nine in ten of the others are refused before they give up.
    assert!(answers.refusals >= 9 * answers.timeouts);
}

#[test]
fn one_client_keeps_its_grants_and_leases_at_three_times_the_capacity() {
    bears_overload(slow_server(1));
}

#[test]
fn many_clients_keep_their_grants_and_leases_at_three_times_the_capacity() {
    bears_overload(slow_server(16));
}

#[test]
fn no_caller_is_refused_just_below_the_capacity() {
    let rate = CAPACITY * 9 / 10;
    let answers = answers_at(slow_server(4), rate);
    assert_eq!((answers.refusals, answers.timeouts), (0, 0));
}

#[test]
fn a_lock_on_another_server_does_not_get_a_transaction_past_the_window() {
    let setting = Setting {
        message_time: 5,
        ..Setting::new(9, 1)
    };
    setting.run(async |world| {
        let holders = hold_leases(world, 1, Duration::from_secs(3)).await;
        // The first locks are spread over eight servers. The second ones are beside that lease.
        for number in 0..3_000 {
            world.spawn(async move |world| {
                let mut caller = world.begin(number);
                caller.write(9 * number + 1 + number % 8).await.unwrap();
                if world.timeout(SECOND, caller.write(9 * number)).await == Some(Ok(())) {
                    _ = caller.commit().await;
                }
            });
            world.sleep(3).await;
        }
        let commits = world.history().commits() as u64;
        assert!(10 * commits >= 8 * 9 * CAPACITY, "{commits} in 9 s");
        assert!(!holders[0].is_finished());
    });
}
