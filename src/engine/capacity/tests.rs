use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::*;
use crate::error::AcquireError;
use crate::reservation::{Block, Memory};
use crate::types::Timestamp;
use crate::{LockManager, ManualClock};

fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
    let mut context = Context::from_waker(Waker::noop());
    future.as_mut().poll(&mut context)
}

/// A queue whose first waiter has just been given a slot, before the others of the same key are
/// served.
#[test]
fn a_stale_entry_in_the_capacity_queue_does_not_lift_the_limit() {
    let (capacity, key) = (
        LeaseCapacity::new(Some(2), usize::MAX),
        crate::Key::from_raw(1),
    );
    let wanted = WantedKey { key, hash: 1 };
    for (number, expected) in [(1, Some(true)), (2, Some(true)), (3, None)] {
        let mut slot_ticket = Some(0);
        let taken = capacity.take_turn(number, wanted, false, &mut slot_ticket);
        assert_eq!(taken, expected);
        assert_eq!(slot_ticket, expected.is_none().then_some(number));
    }
    assert!(capacity.is_full() && capacity.is_awaited());
    capacity.leave(3);
    assert!(capacity.is_full() && !capacity.is_awaited());
    assert_eq!(capacity.used.load(Ordering::Relaxed), 2);
}

/// I7: the authority is lost and won again, and a new acquisition comes before the capacity queue
/// has been served.
#[test]
fn the_capacity_queue_keeps_its_order_while_the_authority_is_lost() {
    let builder = LockManager::builder().clock(ManualClock::new());
    let locks = builder.reservation(Memory::new()).max_keys(2).build();
    let locks = locks.expect("in order");
    let engine = locks.engine();
    let hour = Duration::from_secs(3_600);
    let held = [1_u64, 2].map(|key| locks.try_acquire(key, 1, hour).expect("a slot"));
    // One waits for a slot, and comes too late for one; another waits for a key.
    let mut waiters = [3_u64, 1].map(|key| Box::pin(locks.acquire(key, 2, hour)));
    assert!(waiters.iter_mut().all(|waiter| poll(waiter).is_pending()));
    engine.authority().close_to_grants();
    drop(held);
    // This acquisition arrives meanwhile.
    let mut late = Box::pin(locks.acquire(4_u64, 2, hour));
    assert!(poll(&mut late).is_pending());
    let block = Block::after(1_000, std::num::NonZeroU64::new(1_000).expect("some"));
    let block = block.expect("in range");
    assert!(engine.authority().open_to_grants(block, Timestamp::MAX));
    let new = locks.try_acquire(5_u64, 3, hour).map(drop);
    assert_eq!(new, Err(AcquireError::CapacityExceeded { capacity: 2 }));
    let granted = waiters.each_mut().map(poll);
    assert!(granted.iter().all(Poll::is_ready), "I7");
    assert!(poll(&mut late).is_pending());
    drop(granted);
    assert!(poll(&mut late).is_ready());
}

/// I9: a key that was waited for and never held leaves neither a queue nor its name.
#[test]
fn a_waiter_that_leaves_the_capacity_queue_leaves_nothing_behind() {
    let builder = LockManager::builder().clock(ManualClock::new());
    let builder = builder.driver(false).introspection(true).max_keys(1);
    let locks = builder.build().expect("in order");
    let hour = Duration::from_secs(3_600);
    let held = locks.try_acquire("held", 1, hour).expect("a slot");
    let cells = locks.engine().cells();
    for key in 0..2_000 {
        let key = format!("key {key}");
        let mut waits = Box::pin(locks.acquire(&*key, 2, hour).shared());
        assert!(poll(&mut waits).is_pending());
        assert_eq!(locks.stats().names, 2);
    }
    assert_eq!((locks.stats().names, locks.waiting()), (1, 0));
    assert!(locks.engine().cells() < cells + 500, "marks are given back");
    drop(held);
    assert_eq!(locks.stats().names, 0);
}
