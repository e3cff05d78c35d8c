//! Managers without a driver thread: a thread that waits turns the wheel itself. In real time,
//! unless said otherwise.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tenure::recipes::Election;
use tenure::{
    AcquireError, Clock, EventKind, Lease, LockManager, Loss, ManualClock, SystemClock, Timestamp,
};
use tenure_test_support::setup::{HOUR, SECOND, hold, manual, ms, share};
use tenure_test_support::timeout::{eventually, with_enough_time};

/// Long enough for a loaded machine, and much shorter than an hour.
const TIMEOUT: Duration = Duration::from_secs(5);

fn driverless() -> LockManager {
    let builder = LockManager::builder().driver(false);
    builder.build().expect("these options are in order")
}

#[test]
fn a_thread_that_waits_is_granted_the_key_when_its_lease_expires() {
    let (locks, _) = counted(SystemClock::new());
    let start = Instant::now();
    hold(&locks, "a", 1, ms(50));
    let answer = locks.acquire("a", 2, HOUR).wait_timeout(SECOND);
    let waited = start.elapsed();
    let granted = answer.map(|lease| lease.is_live());
    assert_eq!(granted, Ok(true), "I8, after {waited:?}");
    assert!(waited >= ms(50), "I3: after {waited:?}");
}

/// All that blocks goes the same way.
#[test]
fn every_call_that_blocks_turns_the_wheel() {
    let locks = driverless();
    let soon = ms(40);
    let lease = |key: &str| locks.try_acquire(key, 1, soon).expect("it is free");

    hold(&locks, "b", 1, soon);
    let all = locks.acquire_all(["a", "b"], 2, HOUR);
    assert_eq!(all.wait_timeout(TIMEOUT).map(drop), Ok(()), "many keys");

    let mut shared = share(&locks, "c", 2, HOUR);
    let other = locks.acquire("c", 3, soon).shared().try_now();
    other.expect("it is shared").detach();
    let upgraded = shared.upgrade(HOUR).wait_timeout(TIMEOUT);
    assert_eq!(upgraded, Ok(()), "an upgrade");

    let held = lease("d");
    let loss = held.lost().wait_timeout(TIMEOUT);
    assert_eq!(loss, Some(Loss::Expired), "the loss of a lease");
    let held = lease("e");
    let loss = locks.lost("e", held.token()).wait_timeout(TIMEOUT);
    assert_eq!(loss, Some(Loss::Expired), "the same by its token");

    let session = locks.session(1, soon).expect("opens");
    let loss = session.lost().wait_timeout(TIMEOUT);
    assert_eq!(loss, Some(Loss::SessionOver), "the loss of a session");

    let election = Election::new(&locks, "indexer");
    let leader = election.campaign(1, HOUR).try_now().expect("none leads");
    let mut observer = election.observe();
    observer.wait().expect("within capacity").expect("owner 1");
    let shortened = locks.set_ttl(election.key(), leader.token(), soon);
    shortened.expect("it leads");
    let next = observer
        .wait_timeout(TIMEOUT)
        .map(|leader| leader.is_some());
    assert_eq!(next, Ok(false), "an election that is observed");
    let next = election.campaign(2, soon).wait().expect("none leads");
    let won = election.campaign(3, HOUR).wait_timeout(TIMEOUT);
    assert_eq!(
        won.map(|leader| leader.is_leader()),
        Ok(true),
        "an election"
    );
    drop((leader, next));

    let mut events = locks.events(100);
    hold(&locks, "f", 1, soon);
    let mut kinds = std::iter::from_fn(|| events.wait_timeout(TIMEOUT));
    let expired = kinds.any(|event| event.is_ok_and(|event| event.kind == EventKind::Expired));
    assert!(expired, "events");
}

/// Counts the readings that a turn of the wheel begins with.
#[derive(Clone, Debug)]
struct Counting<C>(C, Arc<AtomicUsize>);

impl<C: Clock + Clone> Clock for Counting<C> {
    fn now(&self) -> Timestamp {
        self.0.now()
    }

    fn precise_now(&self) -> Timestamp {
        self.1.fetch_add(1, Ordering::SeqCst);
        self.0.precise_now()
    }

    fn is_real_time(&self) -> bool {
        self.0.is_real_time()
    }
}

fn counted<C: Clock + Clone>(clock: C) -> (LockManager, Arc<AtomicUsize>) {
    let turns = Arc::<AtomicUsize>::default();
    let clock = Counting(clock, Arc::clone(&turns));
    let locks = LockManager::builder().clock(clock).driver(false).build();
    (locks.expect("these options are in order"), turns)
}

#[test]
fn of_many_threads_that_wait_one_turns_the_wheel() {
    const THREADS: usize = 32;
    let (locks, turns) = counted(SystemClock::new());
    let token = hold(&locks, "a", 1, HOUR);
    thread::scope(|scope| {
        for owner in 0..THREADS as u64 {
            let locks = &locks;
            scope.spawn(move || {
                let waiting = locks.acquire("a", owner + 10, HOUR);
                drop(waiting.wait_timeout(12 * TIMEOUT).expect("its turn comes"));
            });
        }
        eventually("the waiters", || locks.waiting() >= THREADS);
        let before = turns.load(Ordering::SeqCst);
        thread::sleep(ms(100));
        let while_waiting = turns.load(Ordering::SeqCst) - before;
        locks.set_ttl("a", token, ms(20)).expect("it is live");
        assert!(while_waiting <= 20, "{while_waiting} looks in 100 ms");
    });
    let turns = turns.load(Ordering::SeqCst);
    assert!(turns <= 20 * THREADS, "{turns} looks for {THREADS} threads");
}

/// The thread that turns the wheel sleeps for the first lease, when one comes that ends earlier.
#[test]
fn a_lease_that_ends_earlier_is_noticed() {
    let locks = driverless();
    hold(&locks, "late", 1, HOUR);
    thread::scope(|scope| {
        let turning = scope.spawn(|| locks.acquire("late", 2, HOUR).wait().map(drop));
        eventually("the waiters", || locks.waiting() >= 1);
        thread::sleep(ms(20));
        hold(&locks, "soon", 1, ms(50));
        let granted = locks.acquire("soon", 3, HOUR).wait_timeout(TIMEOUT);
        let granted = granted.map(|lease| lease.is_live());
        locks.revoke("late").expect("it is held");
        assert_eq!(turning.join().expect("no panic"), Ok(()));
        assert_eq!(granted, Ok(true), "I8");
    });
}

/// The thread that turns the wheel is granted its key, and another has to go on.
#[test]
fn a_thread_that_has_its_lease_leaves_the_wheel_to_another() {
    let locks = driverless();
    for _ in 0..10 {
        let first = locks.try_acquire("first", 1, HOUR).expect("it is free");
        let wait = |key: &'static str| {
            let lease = locks.acquire(key, 2, HOUR).wait_timeout(TIMEOUT);
            lease.map(Lease::release)
        };
        thread::scope(|scope| {
            let turning = scope.spawn(move || wait("first"));
            eventually("the waiters", || locks.waiting() >= 1);
            hold(&locks, "second", 1, ms(30));
            let second = scope.spawn(move || wait("second"));
            while locks.waiting() < 2 && locks.holder("second").unwrap().is_some() {
                thread::yield_now();
            }
            first.release().expect("it is live");
            assert_eq!(turning.join().expect("no panic"), Ok(Ok(())));
            assert_eq!(second.join().expect("no panic"), Ok(Ok(())), "I8");
        });
    }
}

/// There is no real time to sleep until: the thread that moves the clock turns the wheel.
#[test]
fn on_a_manual_clock_a_thread_sleeps_until_the_wheel_is_turned() {
    let clock = ManualClock::new();
    let (locks, turns) = counted(clock.clone());
    hold(&locks, "a", 1, SECOND);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let lease = locks.acquire("a", 2, HOUR).wait_timeout(12 * TIMEOUT);
            lease.map(|lease| lease.is_live())
        });
        eventually("the waiters", || locks.waiting() >= 1);
        thread::sleep(ms(50));
        let so_far = turns.load(Ordering::SeqCst);
        assert!(so_far <= 3, "{so_far} looks while nothing happened");
        clock.advance(SECOND);
        locks.advance();
        assert_eq!(waiting.join().expect("no panic"), Ok(true), "I8");
    });
}

/// The clock was moved, and the wheel was not turned since.
#[test]
fn a_thread_that_runs_out_of_time_looks_once_more() {
    with_enough_time(ms(200), |timeout| {
        let (locks, clock) = manual();
        hold(&locks, "a", 1, SECOND);
        let start = Instant::now();
        thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                let lease = locks.acquire("a", 2, HOUR).wait_timeout(timeout);
                lease.map(|lease| lease.is_live())
            });
            eventually("the waiter", || {
                locks.waiting() == 1 || waiting.is_finished()
            });
            clock.advance(SECOND);
            if start.elapsed() >= timeout {
                return Err("the clock was moved after the timeout".to_owned());
            }
            assert_eq!(waiting.join().expect("no panic"), Ok(true), "I4");
            Ok(())
        })
    });
    let (locks, _) = manual();
    hold(&locks, "b", 1, HOUR);
    let late = locks.acquire("b", 2, HOUR).wait_timeout(ms(10));
    assert_eq!(late.map(drop), Err(AcquireError::TimedOut));
}
