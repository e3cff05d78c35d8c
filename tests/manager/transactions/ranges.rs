//! Locks on positions and ranges of a space.

use std::ops::Bound;
use std::task::Poll;
use std::time::Duration;

use tenure::{AcquireError, Mode};
use tenure_test_support::setup::manual;

use crate::transactions::poll;

const TTL: Duration = Duration::from_secs(600);

#[test]
fn bounds_are_those_of_a_range() {
    let (locks, _) = manual();
    let space = locks.space(7);
    let free = |position: u64| {
        let mut other = locks.transaction(2, TTL);
        other.try_lock_at(&space, position, Mode::Shared).is_ok()
    };
    let mut transaction = locks.transaction(1, TTL);
    let before = transaction.savepoint();
    let bounds = [
        (
            (Bound::Included(5), Bound::Excluded(9)),
            [false, true, true],
        ),
        ((Bound::Excluded(5), Bound::Unbounded), [true, false, false]),
        ((Bound::Unbounded, Bound::Included(5)), [false, true, true]),
        ((Bound::Included(6), Bound::Excluded(6)), [true; 3]),
        ((Bound::Excluded(u64::MAX), Bound::Unbounded), [true; 3]),
        ((Bound::Unbounded, Bound::Excluded(0)), [true; 3]),
    ];
    for (range, expected) in bounds {
        let locked = transaction.try_lock_range(&space, range, Mode::Exclusive);
        assert!(locked.is_ok(), "{range:?}");
        assert_eq!([5, 9, u64::MAX].map(free), expected, "{range:?}");
        transaction.rollback_to(before);
        assert!(free(5));
    }
    // Another space has nothing to do with it, nor has a key of that number.
    transaction
        .try_lock_range(&space, .., Mode::Exclusive)
        .expect("free");
    let mut other = locks.transaction(2, TTL);
    assert!(
        other
            .try_lock_at(&locks.space(8), 5, Mode::Exclusive)
            .is_ok()
    );
    assert!(other.try_lock(5, Mode::Exclusive).is_ok());
    assert!(!free(5));
}

#[test]
fn a_range_waits_for_what_is_held_and_new_locks_wait_for_it() {
    let (locks, clock) = manual();
    let space = locks.space("rows");
    let [mut writer, mut reader, mut late] = [1, 2, 3].map(|owner| locks.transaction(owner, TTL));
    writer
        .try_lock_at(&space, 5, Mode::Exclusive)
        .expect("free");
    let mut waits = reader.lock_range(&space, 0..10, Mode::Shared);
    assert_eq!(poll(&mut waits), Poll::Pending);
    // I7: what is new does not pass it.
    assert!(late.try_lock_at(&space, 6, Mode::Exclusive).is_err());
    let mut next = late.lock_at(&space, 6, Mode::Exclusive);
    assert_eq!(poll(&mut next), Poll::Pending);
    // The holder of a position is not kept out of it by a range that waits.
    assert!(writer.try_lock_at(&space, 5, Mode::Exclusive).is_ok());
    assert_eq!(writer.commit(), Ok(()));
    assert_eq!(poll(&mut waits), Poll::Ready(true));
    assert_eq!(poll(&mut next), Poll::Pending);
    drop(waits);
    assert_eq!(reader.commit(), Ok(()));
    assert_eq!(poll(&mut next), Poll::Ready(true));
    drop(next);

    // One that is given up leaves nothing, and one whose holder is gone ends by itself.
    let mut other = locks.transaction(4, Duration::from_millis(10));
    let mut waits = other.lock_range(&space, .., Mode::Exclusive);
    assert_eq!(poll(&mut waits), Poll::Pending);
    drop(waits);
    assert!(late.try_lock_at(&space, 7, Mode::Exclusive).is_ok());
    assert_eq!(late.commit(), Ok(()));
    other
        .try_lock_range(&space, .., Mode::Exclusive)
        .expect("free");
    let mut late = locks.transaction(3, TTL);
    assert!(late.try_lock_at(&space, 7, Mode::Shared).is_err());
    clock.advance(Duration::from_millis(11));
    assert!(late.try_lock_at(&space, 7, Mode::Shared).is_ok());
    assert!(other.commit().is_err());
    assert_eq!(late.commit(), Ok(()));
    assert!(locks.is_empty() && locks.waiting() == 0);
}

/// I7: the upgrade has arrived first.
#[test]
fn an_upgrade_keeps_out_later_ranges_until_it_is_given_up() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let [mut reader, mut sharer, mut other] = [1, 2, 3].map(|owner| locks.transaction(owner, TTL));
    for shares in [&mut sharer, &mut other] {
        shares.try_lock_at(&space, 5, Mode::Shared).expect("shared");
    }
    let mut upgrade = sharer.lock_at(&space, 5, Mode::Exclusive);
    assert_eq!(poll(&mut upgrade), Poll::Pending);
    let mut scan = reader.lock_range(&space, 0..10, Mode::Shared);
    assert_eq!(poll(&mut scan), Poll::Pending);
    drop(upgrade);
    assert_eq!(poll(&mut scan), Poll::Ready(true));
    drop((scan, other));
    assert!(sharer.try_lock_at(&space, 5, Mode::Exclusive).is_err());
    assert_eq!(reader.commit(), Ok(()));
    assert_eq!(sharer.commit(), Ok(()));
    assert!(locks.is_empty());
}

#[test]
fn the_holder_of_a_range_goes_on_in_it_while_others_wait() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let [mut one, mut two] = [1, 2].map(|owner| locks.transaction(owner, TTL));
    one.try_lock_range(&space, 0..10, Mode::Exclusive)
        .expect("free");
    let mut waits = two.lock_range(&space, 0..10, Mode::Exclusive);
    assert_eq!(poll(&mut waits), Poll::Pending);
    let wait = Duration::from_secs(5);
    let position = one.lock_at(&space, 5, Mode::Exclusive).wait_timeout(wait);
    position.expect("its own range");
    let inner = one.lock_range(&space, 4..6, Mode::Exclusive);
    inner.wait_timeout(wait).expect("its own range");
    assert_eq!(poll(&mut waits), Poll::Pending);
    assert_eq!(one.commit(), Ok(()));
    assert_eq!(poll(&mut waits), Poll::Ready(true));
    // It stays pending.
    assert_eq!(poll(&mut waits), Poll::Pending);
}

#[test]
fn a_space_has_one_manager_and_no_permits() {
    let [(locks, _), (other, _)] = [(); 2].map(|()| manual());
    let space = locks.space("rows");
    let mut one = locks.transaction(1, TTL);
    one.try_lock_range(&space, 0..10, Mode::Exclusive)
        .expect("free");
    let mut foreign = other.transaction(2, TTL);
    let refused = Err(AcquireError::NotInSpace);
    assert_eq!(foreign.try_lock_at(&space, 5, Mode::Shared), refused);
    assert_eq!(foreign.lock_range(&space, .., Mode::Shared).wait(), refused);
    let permit = Mode::Permit { of: 2 };
    assert_eq!(one.try_lock_at(&space, 20, permit), refused);
    assert_eq!(one.commit(), Ok(()));
}
