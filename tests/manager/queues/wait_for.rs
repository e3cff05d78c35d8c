//! Waiting in parts, and learning what it is for.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use tenure::{AcquireError, Mode};
use tenure_test_support::setup::{HOUR, SECOND, limited, manual};
use tenure_test_support::task::Task;

const SOON: Duration = Duration::from_millis(10);

#[test]
fn a_wait_that_runs_out_tells_who_holds_the_key_and_keeps_its_place() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut first = locks.acquire("a", 2, HOUR);
    assert_eq!(
        first.holder().unwrap().map(|holder| holder.owner),
        Some(held.owner())
    );
    let start = Instant::now();
    assert_eq!(first.wait_for(SOON).map(drop), Err(AcquireError::TimedOut));
    assert!(start.elapsed() >= SOON);
    assert_eq!(locks.waiting(), 1, "it has a place in the queue");
    clock.advance(SECOND);
    let holder = first.holder().unwrap().expect("owner 1");
    assert_eq!((holder.owner, holder.token), (held.owner(), held.token()));
    assert_eq!(holder.remaining, 3_599 * SECOND);
    assert_eq!((holder.key, holder.mode), (locks.key("a"), Mode::Exclusive));

    let mut second = Task::pending(locks.acquire("a", 3, HOUR));
    held.release().expect("it is live");
    assert_eq!(first.holder().unwrap(), None, "it has the key itself");
    assert!(second.poll().is_none(), "I7");
    let lease = first.wait_for(Duration::ZERO).expect("it is its turn");
    assert!(lease.is_live());
    let ended = first.wait_for(HOUR).map(drop);
    assert_eq!(ended, Err(AcquireError::TimedOut), "at once");
    lease.release().expect("nothing has touched it");
    assert!(second.poll().is_some());
}

/// The lease waits for the next call, but not past its deadline.
#[test]
fn a_lease_that_is_over_between_two_waits_is_waited_for_again() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut waiting = locks.acquire("a", 2, SECOND);
    waiting.wait_for(SOON).expect_err("it is held");
    drop(held);
    clock.advance(2 * SECOND);
    let other = locks.try_acquire("a", 3, HOUR).expect("it is free again");
    let late = waiting.wait_for(SOON).map(drop);
    assert_eq!(late, Err(AcquireError::TimedOut), "I1");
    assert_eq!(
        waiting.holder().unwrap().map(|holder| holder.owner),
        Some(other.owner())
    );
    drop(waiting);
    assert_eq!(locks.waiting(), 0, "dropped, it has left the queue");
}

#[test]
fn a_wait_for_several_keys_tells_which_is_missing() {
    let (locks, _clock) = manual();
    let mut keys = [locks.key("a"), locks.key("b"), locks.key("c")];
    keys.sort_unstable();
    let held = locks.try_acquire(keys[1], 1, HOUR).expect("it is free");
    let mut all = locks.acquire_all(keys, 2, HOUR);
    assert_eq!(all.holder().unwrap(), None, "it has asked for nothing yet");
    assert_eq!(all.wait_for(SOON).map(drop), Err(AcquireError::TimedOut));
    let holder = all.holder().unwrap().expect("owner 1");
    assert_eq!((holder.key, holder.token), (keys[1], held.token()));
    let first = locks
        .holder(keys[0])
        .unwrap()
        .expect("kept from call to call");
    held.release().expect("it is live");
    let all = all.wait_for(SOON).expect("all are free");
    assert_eq!(all.token(keys[0]), Some(first.token));
    let late = locks.acquire_all(keys, 3, HOUR).wait_timeout(SOON);
    assert_eq!(late.map(drop), Err(AcquireError::TimedOut));
    assert_eq!(locks.waiting(), 0, "`wait_timeout` gives its place up");
}

/// Real time: the thread is woken from its second wait.
#[test]
fn a_thread_can_wait_on() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let first_wait_over = Barrier::new(2);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let mut waiting = locks.acquire("a", 2, HOUR);
            let first = waiting.wait_for(SOON);
            first_wait_over.wait();
            first.expect_err("it is held");
            waiting.wait_for(60 * SECOND).map(|lease| lease.is_live())
        });
        first_wait_over.wait();
        thread::sleep(3 * SOON);
        held.release().expect("it is live");
        assert_eq!(waiting.join().expect("no panic"), Ok(true));
    });
}

/// To ask once says nothing of how the next call waits.
#[test]
fn a_wait_for_no_time_does_not_keep_a_later_one_from_waiting_for_a_slot() {
    let (locks, clock) = limited(1);
    let held = locks.try_acquire("a", 1, HOUR).expect("free");
    let mut waits = locks.acquire("a", 2, SOON);
    assert_eq!(
        waits.wait_for(Duration::ZERO).map(drop),
        Err(AcquireError::TimedOut)
    );
    held.release().expect("live");
    // It has been granted the key, and has lost it.
    clock.advance(SECOND);
    locks.advance();
    let _other = locks.try_acquire("b", 3, HOUR).expect("within capacity");
    assert_eq!(waits.wait_for(SOON).map(drop), Err(AcquireError::TimedOut));
}
