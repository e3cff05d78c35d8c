//! Acquisitions of several keys that are never polled again, and those that wait for long.

use std::thread;
use std::time::{Duration, Instant};

use tenure::{AcquireError, Lease, LockManager};
use tenure_test_support::setup::{HOUR, SECOND, manual, ms, two_keys};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::{eventually, with_enough_time};

/// As long as the second key is held by another, and also if it is granted and the future woken in
/// vain.
#[test]
fn the_keys_of_an_abandoned_acquisition_are_free_after_a_ttl() {
    for granted in [false, true] {
        let (locks, clock) = manual();
        let keys = two_keys(&locks);
        let blocker = locks.try_acquire(keys[1], 9, HOUR).expect("it is free");
        let mut all = Task::pending(locks.acquire_all(keys, 1, SECOND));
        let blocker = (!granted).then_some(blocker);
        clock.advance(ms(999));
        locks.advance();
        let early = locks.try_acquire(keys[0], 2, HOUR).map(drop);
        assert!(matches!(early, Err(AcquireError::Held { .. })), "I3");
        clock.advance(ms(1));
        // Whether the wheel is turned or not (I8).
        let first = locks.try_acquire(keys[0], 2, HOUR);
        let held = first.as_ref().map(Lease::is_live);
        assert_eq!(held, Ok(true), "the second key was granted: {granted}");
        drop(blocker);
        locks.advance();
        let second = locks.try_acquire(keys[1], 2, HOUR).map(drop);
        assert_eq!(second, Ok(()), "the second key was granted: {granted}");
        // It starts anew if it is polled after all.
        assert!(all.wakes() > 0);
        assert!(all.poll().is_none(), "I1: owner 2 holds the first key");
        let token = first.expect("granted").token();
        locks
            .release(keys[0], token)
            .expect_err("its guard has released it");
        let all = all.granted();
        assert!(all.is_live() && all.token(keys[0]) > Some(token), "I2");
        drop(all);
        assert_eq!((locks.len(), locks.waiting()), (0, 0));
    }
}

/// Its time begins with the last grant, not with the last poll.
#[test]
fn a_grant_is_left_for_a_whole_ttl() {
    let (locks, clock) = manual();
    let keys = two_keys(&locks);
    let blocker = locks.try_acquire(keys[1], 9, HOUR).expect("it is free");
    let mut all = Task::pending(locks.acquire_all(keys, 1, SECOND));
    clock.advance(ms(900));
    locks.advance();
    drop(blocker);
    clock.advance(ms(999));
    locks.advance();
    let tokens = keys.map(|key| locks.holder(key).unwrap().expect("it is held").token);
    let all = all.granted();
    assert_eq!(keys.map(|key| all.token(key)), tokens.map(Some));
}

/// A task is polled when it is woken, and only then: it keeps its keys, and its place, for many
/// times the TTL.
#[test]
fn a_task_waits_for_far_longer_than_its_ttl() {
    let (locks, clock) = manual();
    let keys = two_keys(&locks);
    let blocker = locks.try_acquire(keys[1], 9, HOUR).expect("it is free");
    let mut all = Task::pending(locks.acquire_all(keys, 1, SECOND));
    let first = locks.holder(keys[0]).unwrap().expect("it is held").token;
    let mut next = Task::pending(locks.acquire(keys[1], 2, SECOND));
    let mut polls = 0;
    for _ in 0..100_000 {
        clock.advance(ms(1));
        locks.advance();
        if all.wakes() > polls {
            polls = all.wakes();
            assert!(all.poll().is_none(), "I1: owner 9 holds the second key");
        }
    }
    assert!(polls <= 400, "{polls} polls in 100 times the TTL");
    blocker.release().expect("it is live");
    assert!(next.poll().is_none(), "I7: it came later");
    let all = all.granted();
    assert_eq!(all.token(keys[0]), Some(first), "held throughout");
    assert_eq!(all.deadline(), locks.now().saturating_add(SECOND));
    all.release().expect("it is live");
    assert!(next.poll().is_some(), "I7");
}

/// Real time, with and without a driver: a blocked thread answers as a task does.
#[test]
fn a_thread_waits_for_far_longer_than_its_ttl() {
    for driver in [true, false] {
        with_enough_time(ms(200), |ttl| wait_for_five_times(ttl, driver));
    }
}

/// Fails if the thread has lost its first key, as it does when it is descheduled for a TTL.
fn wait_for_five_times(ttl: Duration, driver: bool) -> Result<(), String> {
    let locks = LockManager::builder().driver(driver).build();
    let locks = locks.expect("these options are in order");
    let keys = two_keys(&locks);
    let blocker = locks.try_acquire(keys[1], 9, HOUR).expect("it is free");
    thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let all = locks.acquire_all(keys, 1, ttl).wait()?;
            Ok::<_, AcquireError>(all.token(keys[0]))
        });
        eventually("the waiter", || locks.waiting() == 1);
        let token = || locks.holder(keys[0]).unwrap().map(|holder| holder.token);
        let (first, start) = (token(), Instant::now());
        let mut kept = first.is_some();
        while kept && start.elapsed() < 5 * ttl {
            thread::sleep(ms(5));
            kept = token() == first;
        }
        blocker.release().expect("it is live");
        let granted = waiting.join().expect("no panic").expect("granted");
        let lost = || format!("driver: {driver}, lost after {:?}", start.elapsed());
        (kept && granted == first).then_some(()).ok_or_else(lost)
    })
}
