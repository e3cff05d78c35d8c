//! Cycles of transactions with `acquire_all`. Both keep their locks alive, so no TTL ends these.

use std::thread;

use tenure::{Builder, Prevention};

use super::*;

/// With sets that wait in a session and without, and with detection that is too shallow for the
/// cycles.
fn builders() -> [Builder; 4] {
    [
        LockManager::builder(),
        LockManager::builder().max_keys(100),
        LockManager::builder().deadlock_prevention(Prevention::WoundWait),
        LockManager::builder().deadlock_detection(1),
    ]
}

#[test]
fn a_transaction_that_closes_a_cycle_with_sets_fails() {
    for builder in builders() {
        let (locks, _) = manual_with(builder);
        let mut work = locks.transaction(1, HOUR);
        work.try_lock(3_u64, Exclusive).unwrap();
        let mut near = Task::pending(locks.acquire_all([2_u64, 3], 2, HOUR));
        let mut far = Task::pending(locks.acquire_all([1_u64, 2], 3, HOUR));
        assert!(is_deadlock(&Task::new(work.lock(1_u64, Shared)).poll()));
        work.restart();
        drop(near.granted());
        drop(far.granted());
    }
}

#[test]
fn a_set_that_closes_a_cycle_fails_the_transaction() {
    // The transaction waits for the set that closes the cycle, or for one that waits for it.
    for wanted in [2_u64, 1] {
        for (number, builder) in builders().into_iter().enumerate() {
            let (locks, _) = manual_with(builder);
            let mut work = locks.transaction(1, HOUR);
            work.try_lock(4_u64, Exclusive).unwrap();
            let between = locks.try_acquire(3_u64, 9, HOUR).unwrap();
            let mut near = Task::pending(locks.acquire_all([2_u64, 3, 4], 2, HOUR));
            let _far = Task::pending(locks.acquire_all([1_u64, 2], 3, HOUR));
            let mut waits = Task::pending(work.lock(wanted, Exclusive));
            drop(between);
            let has_set_failed = matches!(near.poll(), Some(Err(AcquireError::Deadlock { .. })));
            assert_eq!(has_set_failed, number == 3, "only with detection");
            assert_eq!(is_deadlock(&waits.poll()), !has_set_failed);
        }
    }
}

#[test]
fn a_transaction_waits_for_a_set_that_can_finish() {
    let (locks, _) = manual();
    let mut work = locks.transaction(1, HOUR);
    work.try_lock(4_u64, Exclusive).unwrap();
    let other = locks.try_acquire(2_u64, 9, HOUR).unwrap();
    // The two sets have one owner, but are different tasks.
    let _behind = Task::pending(locks.acquire_all([3_u64, 4], 2, HOUR));
    let mut before = Task::pending(locks.acquire_all([1_u64, 2], 2, HOUR));
    let mut waits = Task::pending(work.lock(1_u64, Exclusive));
    drop(other);
    drop(before.granted());
    waits.granted();
}

#[test]
fn a_cycle_through_a_set_and_a_permit_is_found_within_a_third_of_the_ttl() {
    let (locks, clock) = manual();
    let permit = Mode::Permit { of: 1 };
    let [mut one, mut two] = [1, 2].map(|owner| locks.transaction(owner, SHORT));
    one.try_lock("pool", permit).unwrap();
    two.try_lock(2_u64, Exclusive).unwrap();
    let _set = Task::pending(locks.acquire_all([1_u64, 2], 3, HOUR));
    let mut second = Task::pending(two.lock("pool", permit));
    let mut first = Task::new(one.lock(1_u64, Exclusive));
    let at_once = first.poll();
    pass(&locks, &clock, 11);
    assert_ne!(
        is_deadlock(&second.poll()),
        is_deadlock(&at_once.or_else(|| first.poll()))
    );
}

#[test]
fn a_set_with_a_key_does_not_wait_for_ever_behind_a_waiter_for_capacity() {
    let (locks, clock) = manual_with(LockManager::builder().max_keys(3));
    let mut work = locks.transaction(1, HOUR);
    work.try_lock(9_u64, Exclusive).unwrap();
    let writer = locks.try_acquire(2_u64, 7, HOUR).unwrap();
    let _readers = [4, 5].map(|owner| Task::pending(locks.acquire(2_u64, owner, HOUR).shared()));
    let mut set = Task::pending(locks.acquire_all([1_u64, 2], 2, SHORT));
    let mut waits = Task::pending(work.lock(1_u64, Exclusive));
    drop(writer);
    pass(&locks, &clock, 11);
    assert!(matches!(
        set.poll(),
        Some(Err(AcquireError::CapacityExceeded { .. }))
    ));
    waits.granted();
}

#[test]
fn sets_and_transactions_on_threads_all_get_through() {
    let (locks, _) = manual();
    thread::scope(|scope| {
        for owner in 0..6 {
            let locks = &locks;
            scope.spawn(move || take_random_keys(locks, owner));
        }
    });
    assert_idle(&locks);
}

/// Even owners use sets, and odd ones transactions.
fn take_random_keys(locks: &LockManager, owner: u64) {
    let timeout = Duration::from_secs(60);
    let mut random = fastrand::Rng::with_seed(owner);
    for _ in 0..300 {
        let keys = [(); 3].map(|()| random.u64(..5));
        if owner.is_multiple_of(2) {
            let all = locks.acquire_all(keys, owner, HOUR).wait_timeout(timeout);
            all.unwrap().release().unwrap();
            continue;
        }
        let mut work = locks.transaction(owner, HOUR);
        for key in keys {
            match work.lock(key, Exclusive).wait_timeout(timeout) {
                Ok(_) => thread::yield_now(),
                Err(AcquireError::Deadlock { .. }) => work.restart(),
                Err(error) => panic!("{error}"),
            }
        }
    }
}
