//! The waiters of a key are served in FIFO order, but a transaction passes those with fewer locks.

use std::pin::Pin;

use tenure::Prevention;

use super::*;

#[derive(Clone, Copy)]
enum Waiter {
    Lease,
    /// A transaction that has so many locks.
    Asks(Mode, u64),
}

const NEW: Waiter = Waiter::Asks(Exclusive, 0);
const HAS_ONE: Waiter = Waiter::Asks(Exclusive, 1);

/// Lets these wait for a held key, the youngest first. Returns their indexes in the order of their
/// grants. Each releases the key at once.
fn served_by(locks: &LockManager, waiters: &[Waiter]) -> Vec<u64> {
    let wait = async |at: u64, waiter| match waiter {
        Waiter::Lease => locks.acquire("key", at, HOUR).await.map(drop),
        Waiter::Asks(mode, count) => {
            let mut work = locks.transaction(at, HOUR).with_age(u64::MAX - at);
            for number in 0..count {
                work.try_lock(format!("{at}/{number}"), Exclusive)?;
            }
            work.lock("key", mode).await.map(drop)
        }
    };
    let held = locks.try_acquire("key", u64::MAX, HOUR).unwrap();
    let mut waits: Vec<(u64, Pin<Box<_>>)> = vec![];
    for (at, &waiter) in (0..).zip(waiters) {
        let mut wait = Box::pin(wait(at, waiter));
        assert!(poll(&mut wait).is_pending());
        waits.push((at, wait));
    }
    drop(held);
    let mut order = vec![];
    while !waits.is_empty() {
        let is_granted = |(_, wait): &mut (_, _)| poll(wait) == Poll::Ready(true);
        let next = waits.iter_mut().position(is_granted).unwrap();
        order.push(waits.remove(next).0);
    }
    order
}

fn served(waiters: &[Waiter]) -> Vec<u64> {
    served_by(&manual().0, waiters)
}

#[test]
fn a_transaction_passes_those_with_fewer_locks() {
    assert_eq!(served(&[NEW, NEW, HAS_ONE, NEW, HAS_ONE]), [2, 4, 0, 1, 3]);
    let has_two = Waiter::Asks(Exclusive, 2);
    assert_eq!(served(&[HAS_ONE, HAS_ONE, has_two]), [2, 0, 1]);
    assert_eq!(served(&[has_two, HAS_ONE, NEW]), [0, 1, 2]);
}

#[test]
fn no_transaction_passes_a_lease() {
    let lease = Waiter::Lease;
    assert_eq!(served(&[NEW, lease, HAS_ONE]), [0, 1, 2]);
    assert_eq!(served(&[NEW, lease, NEW, HAS_ONE, lease]), [0, 1, 3, 2, 4]);
}

#[test]
fn at_most_eight_take_a_place_right_before_a_waiter() {
    let order = served(&[&[NEW; 2][..], &[HAS_ONE; 20]].concat());
    let expected = (2..10).chain([0]).chain(10..18).chain([1]).chain(18..22);
    assert_eq!(order, expected.collect::<Vec<_>>());
}

#[test]
fn a_transaction_passes_a_long_queue() {
    let order = served(&[&[NEW; 100][..], &[HAS_ONE; 2]].concat());
    assert_eq!(order, (100..102).chain(0..100).collect::<Vec<_>>());
}

#[test]
fn a_reader_does_not_pass_the_first_waiter() {
    assert_eq!(served(&[NEW, NEW, Waiter::Asks(Shared, 1)]), [0, 2, 1]);
}

#[test]
fn a_reader_with_a_lock_is_not_passed() {
    let has_two = Waiter::Asks(Exclusive, 2);
    assert_eq!(served(&[Waiter::Asks(Shared, 1), has_two]), [0, 1]);
    assert_eq!(served(&[Waiter::Asks(Shared, 0), has_two]), [1, 0]);
}

#[test]
fn transactions_under_a_rule_of_prevention_keep_their_order() {
    let (locks, _) = manual_with(LockManager::builder().deadlock_prevention(Prevention::WaitDie));
    assert_eq!(served_by(&locks, &[NEW, HAS_ONE]), [0, 1]);
}

#[test]
fn a_waiter_that_has_returned_to_its_position_is_not_passed() {
    let (locks, _) = manual();
    let [mut holder, mut early, mut late] = [1, 2, 3].map(|owner| locks.transaction(owner, HOUR));
    holder.try_lock("key", Exclusive).unwrap();
    late.try_lock("other", Exclusive).unwrap();
    drop(Task::pending(early.lock("key", Exclusive)));
    let mut returned = Task::pending(early.lock("key", Exclusive));
    let mut behind = Task::pending(late.lock("key", Exclusive));
    drop(holder);
    returned.granted();
    assert!(behind.poll().is_none());
}
