//! Hot keys on servers that take 5 ms a message. Callers arrive at a fixed rate, and hold their
//! locks for 20 ms. A stall or an overload leaves more waiters than the servers can keep up with.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use tenure::AcquireError;
use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};
use tenure_test_support::effort::variants;

const TTL: Duration = Duration::from_secs(10);
const HOLD: Millis = 20;
/// In callers a second. They take less than half of a server's time.
const RATE: u64 = 25;
const NO_TIMEOUT: Millis = 1000 * SECOND;
const PERIOD: Millis = 5 * SECOND;

const fn slow(servers: usize, clients: usize) -> Setting {
    Setting {
        message_time: 5,
        ..Setting::new(servers, clients)
    }
}

/// Starts so many calls in each second from now on. Returns the count of those that succeed.
fn start_callers(
    world: &World,
    rate: u64,
    call: impl AsyncFn(&World, u64) -> bool + Copy + 'static,
) -> Rc<Cell<u64>> {
    let count = Rc::new(Cell::new(0));
    let shared = Rc::clone(&count);
    world.spawn(async move |world| {
        let start = world.now();
        for number in 0..u64::MAX {
            world.sleep_until(start + number * SECOND / rate).await;
            let count = Rc::clone(&shared);
            world.spawn(async move |world| {
                let has_succeeded = call(world, number).await;
                count.set(count.get() + u64::from(has_succeeded));
            });
        }
    });
    count
}

async fn lease_the_hot_key(world: &World, number: u64, timeout: Millis) -> bool {
    let client = world.client(number as usize);
    let request = client.acquire(world.setting.key(0), number, TTL);
    let Some(Ok(_lease)) = world.timeout(timeout, request).await else {
        return false;
    };
    world.sleep(HOLD).await;
    true
}

/// Locks two of 20 keys in a random order. A victim gives up.
async fn transfer(world: &World, number: u64) -> bool {
    let mut rng = Rng::with_seed(number).fork();
    let mut transfer = world.begin(number as usize);
    for _ in 0..2 {
        if transfer.write(rng.usize(..20)).await.is_err() {
            return false;
        }
    }
    world.sleep(HOLD).await;
    transfer.commit().await.is_ok()
}

/// The count in each of so many periods.
async fn counts(world: &World, count: &Cell<u64>, periods: usize) -> Vec<u64> {
    let mut counts = vec![];
    for _ in 0..periods {
        count.set(0);
        world.sleep(PERIOD).await;
        counts.push(count.get());
    }
    let Setting {
        servers, clients, ..
    } = world.setting;
    let traffic = world.cluster().take_traffic();
    println!("{servers} servers, {clients} clients, in each 5 s: {counts:?}, {traffic:?}");
    counts
}

/// After a stall of 4 s, the rate has to be back at 90 % from that period on.
fn recovers(
    setting: Setting,
    call: impl AsyncFn(&World, u64) -> bool + Copy + 'static,
    period: usize,
) {
    setting.run(async move |world| {
        let count = start_callers(world, RATE, call);
        world.sleep(2 * SECOND).await;
        world.cluster().stall(0, 4 * SECOND);
        world.sleep(4 * SECOND).await;
        let counts = counts(world, &count, period + 3).await;
        let former = RATE * PERIOD / SECOND;
        assert!(counts[period..].iter().all(|now| 10 * now >= 9 * former));
    });
}

#[test]
fn a_hot_key_recovers_from_a_stall() {
    for &clients in variants(&[4, 1, 30], 0) {
        let call = async |world: &World, number| lease_the_hot_key(world, number, NO_TIMEOUT).await;
        recovers(slow(1, clients), call, 1);
    }
}

#[test]
fn transfers_without_timeouts_recover_from_a_stall() {
    for &(servers, clients) in variants(&[(3, 4), (3, 1), (1, 4), (1, 1)], 0) {
        // One step of a search is one request, however many bytes it has.
        let setting = Setting {
            free_bytes: usize::MAX,
            ..slow(servers, clients)
        };
        recovers(setting, transfer, 2);
    }
}

#[test]
fn a_hot_key_keeps_changing_hands_under_overload() {
    for &(rate, timeout) in variants(&[(300, SECOND), (60, NO_TIMEOUT)], 0) {
        slow(1, 4).run(async move |world| {
            let call = async move |world: &World, at| lease_the_hot_key(world, at, timeout).await;
            let count = start_callers(world, rate, call);
            let counts = counts(world, &count, 4).await;
            // The key is held for half the time at least.
            assert!(counts[1..].iter().all(|count| 2 * count * HOLD >= PERIOD));
        });
    }
}

/// Gives the first server a queue, so that it calls itself slow. It is idle afterwards.
async fn slow_down(world: &World) {
    let mut callers = vec![];
    for at in 1..500 {
        let key = at * world.setting.shards;
        callers.push(world.spawn(async move |world| world.begin(0).write(key).await));
        world.sleep(2).await;
    }
    Task::join(callers).await;
    world.sleep(SECOND).await;
}

/// Ten callers ask for the held key 0, one after the other. Returns their answers as they come.
async fn start_waiters(world: &World) -> Rc<RefCell<Vec<Result<usize, AcquireError>>>> {
    let answers = Rc::new(RefCell::new(vec![]));
    for place in 0..10 {
        let answers = Rc::clone(&answers);
        world.spawn(async move |world| {
            let answer = world.begin(0).write(0).await;
            answers.borrow_mut().push(answer.map(|()| place));
        });
        world.sleep(50).await;
    }
    let on_server = world.of_all_nodes(|node| node.waits_for().len())[0];
    assert_eq!(on_server, 1, "the others wait on their coordinator");
    answers
}

#[test]
fn waiters_on_a_coordinator_outlast_the_timeout_and_keep_their_order() {
    slow(1, 1).run(async |world| {
        let mut holder = world.begin_with_ttl(0, 60 * SECOND);
        holder.write(0).await.unwrap();
        slow_down(world).await;
        let answers = start_waiters(world).await;
        world.sleep(30 * SECOND).await;
        holder.commit().await.unwrap();
        world.sleep(300).await;
        assert_eq!(answers.take(), (0..10).map(Ok).collect::<Vec<_>>());
    });
}

#[test]
fn waiters_on_a_coordinator_outlast_a_silence_of_their_node() {
    slow(1, 1).run(async |world| {
        let mut holder = world.begin_with_ttl(0, 120 * SECOND);
        holder.write(0).await.unwrap();
        slow_down(world).await;
        let answers = start_waiters(world).await;
        world.cluster().stall(0, 25 * SECOND);
        world.sleep(27 * SECOND).await;
        holder.commit().await.unwrap();
        world.sleep(300).await;
        assert_eq!(answers.take(), (0..10).map(Ok).collect::<Vec<_>>());
    });
}

#[test]
fn waiters_on_a_coordinator_follow_their_shard() {
    slow(3, 1).run(async |world| {
        let mut holder = world.begin(0);
        holder.write(0).await.unwrap();
        slow_down(world).await;
        let answers = start_waiters(world).await;
        world.hand_over(0, 1).await.unwrap();
        world.sleep(SECOND).await;
        holder.commit().await.unwrap();
        world.sleep(SECOND).await;
        assert_eq!(answers.take(), (0..10).map(Ok).collect::<Vec<_>>());
    });
}
