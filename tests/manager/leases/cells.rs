//! What a manager says of its memory: cells and buckets.

use std::sync::Arc;
use std::time::Duration;

use tenure::{LockManager, ManualClock};
use tenure_test_support::clock::ProbedClock;
use tenure_test_support::setup::{limited, manual, ms};
use tenure_test_support::task::Task;

#[test]
fn memory_is_that_of_the_cells_and_buckets_that_are_there() {
    let (manager, _) = manual();
    let before = manager.stats();
    let leases: Vec<_> = (0..3_000_u64)
        .map(|key| manager.try_acquire(key, 1, ms(10)).expect("free"))
        .collect();
    let stats = manager.stats();
    assert!(stats.cells >= 3_000 && stats.cells < 3_500, "{stats:?}");
    assert!(before.cells < 500, "{before:?}");
    let least = |stats: &tenure::Stats| 64 * stats.cells + 4 * stats.buckets;
    assert!(stats.memory_bytes > least(&stats), "{stats:?}");
    assert!(stats.memory_bytes > before.memory_bytes, "{stats:?}");
    drop(leases);
}

/// One key after the other, so that what one has left behind is seen to be used again by the next.
fn cells_of_many(each: impl Fn(&LockManager, &ManualClock, u64)) -> usize {
    let (manager, clock) = manual();
    for key in 0..2_000 {
        each(&manager, &clock, key);
    }
    assert!(manager.is_empty());
    manager.stats().cells
}

#[test]
fn a_shared_lease_leaves_no_cell_behind() {
    let cells = cells_of_many(|manager, _, key| {
        let lease = manager.acquire(key, 1, ms(10)).shared().try_now();
        lease.expect("free").release().expect("live");
    });
    assert!(cells < 500, "{cells} cells");
}

#[test]
fn watching_a_lease_that_is_over_leaves_no_cell_behind() {
    let cells = cells_of_many(|manager, _, key| {
        let over = manager.try_acquire(key, 1, ms(10)).expect("free").token();
        let next = manager.try_acquire(key, 2, ms(10)).expect("free");
        assert!(manager.lost(key, over).now().is_some());
        next.release().expect("live");
    });
    assert!(cells < 500, "{cells} cells");
}

/// A call that changes nothing leaves a plain lease plain, whether it is the caller's own or
/// another owner's.
#[test]
fn a_refusal_takes_no_cell() {
    let (manager, _) = manual();
    let leases: Vec<_> = (0..1_000_u64)
        .map(|key| {
            let mut over = manager.try_acquire(key, 3, ms(10)).expect("free");
            manager.release(key, over.token()).expect("live");
            let lease = manager.try_acquire(key, 1, ms(10)).expect("free");
            let again = manager.acquire(key, 1, ms(10));
            assert!(again.try_now().is_err(), "it is not reentrant");
            let other = manager.acquire(key, 2, ms(10));
            assert!(other.reentrant().try_now().is_err(), "somebody else's");
            assert!(over.downgrade().is_err());
            lease
        })
        .collect();
    let stats = manager.stats();
    assert!(stats.cells < 1_500, "{stats:?}");
    drop(leases);
}

/// They have one mark each, and the session one timer for them all.
#[test]
fn a_lease_of_a_session_takes_one_cell() {
    let (manager, _) = manual();
    let session = manager.session(1, ms(10)).expect("in range");
    for key in 0..2_000_u64 {
        session.try_acquire(key).expect("free").detach();
    }
    let stats = manager.stats();
    assert!(stats.cells < 2_500, "{stats:?}");
}

/// Whatever guards have been made of others: when all are gone, so is the manager with its clock.
#[test]
fn guards_that_are_gone_keep_nothing_of_their_manager() {
    let count = Arc::new(());
    let of_clock = Arc::clone(&count);
    let manager = LockManager::builder()
        .clock(ProbedClock::with_hook(move |_| drop(Arc::clone(&of_clock))))
        .driver(false)
        .build()
        .expect("in order");
    let owned = |key: u64| {
        let lease = manager.try_acquire(key, 1, ms(10)).expect("free");
        lease.into_owned()
    };
    owned(1).detach();
    owned(2).release().expect("live");
    let again = owned(3).into_owned();
    let session = manager.session(1, ms(10)).expect("in range").into_owned();
    let waits = Task::pending(manager.acquire(1_u64, 2, ms(10)).into_owned());
    drop(manager);
    assert!(Arc::strong_count(&count) > 1, "guards are there");
    drop((again, session, waits));
    assert_eq!(Arc::strong_count(&count), 1);
}

/// I9: a lock-delay takes the slot of the lease that was there. Waiters that are granted a key in
/// the same turn of the wheel do not get that slot.
#[test]
fn a_lock_delay_takes_its_slot_before_a_waiter_does() {
    for round in 0..50_u64 {
        let (manager, clock) = limited(2);
        let session = manager.session(1, ms(10)).expect("in range");
        let kept = session
            .acquire(round)
            .lock_delay(Duration::from_secs(1))
            .try_now();
        let passes_on = session.try_acquire(1_000 + round).expect("free");
        let _waiters = [2, 3].map(|owner| {
            Task::pending(
                manager
                    .acquire(1_000 + round, owner, Duration::from_secs(1))
                    .shared(),
            )
        });
        clock.advance(ms(10));
        manager.advance();
        let delayed = manager
            .snapshot()
            .iter()
            .filter(|key| key.delayed.is_some())
            .count();
        assert_eq!((manager.len(), delayed), (1, 1));
        drop((kept, passes_on));
    }
}
