//! Locks on positions and ranges of a space.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use tenure::{AcquireError, LockManager, ManualClock, Mode, SpaceLock, Transaction};
use tenure_test_support::patience::give_way;

const TTL: Duration = Duration::from_secs(600);

fn manual() -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    let builder = LockManager::builder().clock(clock.clone()).driver(false);
    (builder.build().expect("in order"), clock)
}

fn poll(lock: &mut SpaceLock<'_>) -> Poll<bool> {
    let mut context = Context::from_waker(Waker::noop());
    Pin::new(lock)
        .poll(&mut context)
        .map(|locked| locked.is_ok())
}

/// A lock on the first to the last position.
#[derive(Clone, Copy, Debug)]
struct Held {
    owner: usize,
    first: u64,
    last: u64,
    mode: Mode,
    is_range: bool,
}

fn excludes(one: Mode, other: Mode) -> bool {
    one == Mode::Exclusive || other == Mode::Exclusive
}

/// Random locks of several transactions beside a list of what is held.
#[test]
fn positions_and_ranges_exclude_each_other_where_they_overlap() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (locks, _) = manual();
        let space = locks.space("rows");
        let mut open: Vec<Transaction<'_>> =
            (0..4).map(|owner| locks.transaction(owner, TTL)).collect();
        let mut held: Vec<Held> = vec![];
        let mut last_range = None;
        for _ in 0..150 {
            let owner = random.usize(0..open.len());
            if random.u8(0..8) == 0 {
                open[owner] = locks.transaction(owner as u64, TTL);
                held.retain(|it| it.owner != owner);
                continue;
            }
            let mode = [Mode::Shared, Mode::Exclusive][random.usize(0..2)];
            let first = random.u64(0..20);
            let is_range = random.bool();
            let last = if is_range {
                first + random.u64(0..6)
            } else {
                first
            };
            let new = Held {
                owner,
                first,
                last,
                mode,
                is_range,
            };
            let own = held.iter().filter(|it| it.owner == owner && !it.is_range);
            let mut own = own.filter(|it| !is_range && it.first == first);
            let covered = own.any(|it| it.mode == Mode::Exclusive || it.mode == mode);
            let free = held.iter().all(|it| {
                it.owner == owner || it.last < first || last < it.first || !excludes(it.mode, mode)
            });
            let locked = if is_range {
                open[owner].try_lock_range(&space, first..=last, mode)
            } else {
                open[owner].try_lock_at(&space, first, mode)
            };
            assert_eq!(
                locked.is_ok(),
                free || covered,
                "{seed}: {new:?} beside {held:?}"
            );
            if let Ok(token) = locked {
                held.push(new);
                if is_range {
                    assert!(Some(token) > last_range, "I2");
                    last_range = Some(token);
                }
            }
        }
        drop(open);
        assert!(locks.is_empty() && locks.waiting() == 0);
    }
}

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

/// A transaction goes on past ranges that wait for it, and they see what it has locked by then.
#[test]
fn a_range_sees_what_has_passed_it() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let [mut reader, mut sharer, mut writer] = [1, 2, 3].map(|owner| locks.transaction(owner, TTL));
    sharer.try_lock_at(&space, 1, Mode::Shared).expect("free");
    writer
        .try_lock_at(&space, 2, Mode::Exclusive)
        .expect("free");
    let mut waits = reader.lock_range(&space, 0..10, Mode::Shared);
    assert_eq!(poll(&mut waits), Poll::Pending);
    // The range does not wait for the sharer, so this one does for the range. The writer goes on.
    assert!(sharer.try_lock_at(&space, 1, Mode::Exclusive).is_err());
    writer
        .try_lock_at(&space, 3, Mode::Exclusive)
        .expect("free");
    assert_eq!(writer.commit(), Ok(()));
    assert_eq!(poll(&mut waits), Poll::Ready(true));
    drop(waits);
    assert!(sharer.try_lock_at(&space, 1, Mode::Exclusive).is_err());
    assert_eq!(reader.commit(), Ok(()));
    sharer
        .try_lock_at(&space, 1, Mode::Exclusive)
        .expect("alone");
    assert_eq!(sharer.commit(), Ok(()));
    assert!(locks.is_empty());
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
fn a_range_over_positions_that_it_shares_waits_for_the_others() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let [mut one, mut two] = [1, 2].map(|owner| locks.transaction(owner, TTL));
    for shares in [&mut one, &mut two] {
        shares.try_lock_at(&space, 5, Mode::Shared).expect("shared");
    }
    let mut waits = one.lock_range(&space, 0..10, Mode::Exclusive);
    assert_eq!(poll(&mut waits), Poll::Pending);
    assert_eq!(two.commit(), Ok(()));
    assert_eq!(poll(&mut waits), Poll::Ready(true));
}

#[test]
fn transactions_of_one_owner_exclude_each_other_in_a_space() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let [mut one, mut two] = [1, 1].map(|owner| locks.transaction(owner, TTL));
    one.try_lock_range(&space, 0..10, Mode::Exclusive)
        .expect("free");
    assert!(two.try_lock_at(&space, 5, Mode::Shared).is_err());
    assert!(two.try_lock_range(&space, 9.., Mode::Shared).is_err());
    one.try_lock_at(&space, 5, Mode::Exclusive)
        .expect("its own");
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

#[test]
fn a_range_that_waits_for_longer_than_its_ttl_keeps_its_place() {
    let (locks, clock) = manual();
    let space = locks.space("rows");
    let mut writer = locks.transaction(1, TTL);
    let mut reader = locks.transaction(2, Duration::from_millis(10));
    let mut late = locks.transaction(3, TTL);
    writer
        .try_lock_at(&space, 5, Mode::Exclusive)
        .expect("free");
    let mut waits = reader.lock_range(&space, 0..10, Mode::Shared);
    assert_eq!(poll(&mut waits), Poll::Pending);
    clock.advance(Duration::from_millis(11));
    assert!(late.try_lock_at(&space, 6, Mode::Exclusive).is_err());
    assert_eq!(late.commit(), Ok(()));
    assert_eq!(writer.commit(), Ok(()));
    assert_eq!(poll(&mut waits), Poll::Ready(true));
}

#[test]
fn later_ranges_do_not_pass_a_position_that_waits() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let [mut one, mut two, mut writer] = [1, 2, 3].map(|owner| locks.transaction(owner, TTL));
    one.try_lock_range(&space, 0..10, Mode::Shared)
        .expect("free");
    let mut waits = writer.lock_at(&space, 5, Mode::Exclusive);
    assert_eq!(poll(&mut waits), Poll::Pending);
    assert!(two.try_lock_range(&space, 0..10, Mode::Shared).is_err());
    // It does not stand in the position's queue, where it would keep out the holder of the range.
    one.try_lock_at(&space, 5, Mode::Shared).expect("its own");
    assert_eq!(one.commit(), Ok(()));
    assert_eq!(poll(&mut waits), Poll::Ready(true));
}

/// Writers add and remove rows; readers count a range twice, and see no phantom.
#[test]
fn a_range_that_is_locked_has_no_phantoms() {
    const ROWS: u64 = 40;
    let locks = LockManager::new();
    let space = locks.space("rows");
    let rows = Mutex::new(BTreeSet::new());
    let (changes, counts, broken) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let write = |me: u64, random: &mut fastrand::Rng| -> Result<(), AcquireError> {
        let mut work = locks.transaction(me, TTL);
        let toggled: Vec<u64> = (0..random.usize(1..4))
            .map(|_| random.u64(0..ROWS))
            .collect();
        for &row in &toggled {
            work.lock_at(&space, row, Mode::Exclusive).wait()?;
        }
        for row in toggled {
            let mut rows = rows.lock().expect("no panic");
            if !rows.remove(&row) {
                rows.insert(row);
            }
            drop(rows);
            give_way();
        }
        work.commit().expect("in force");
        changes.fetch_add(1, SeqCst);
        Ok(())
    };
    let count = |me: u64, random: &mut fastrand::Rng| -> Result<(), AcquireError> {
        let mut work = locks.transaction(me, TTL);
        let first = random.u64(0..ROWS);
        let range = first..first + random.u64(1..10);
        work.lock_range(&space, range.clone(), Mode::Shared)
            .wait()?;
        let look = || -> Vec<u64> {
            let rows = rows.lock().expect("no panic");
            rows.range(range.clone()).copied().collect()
        };
        let seen = look();
        for _ in 0..5 {
            give_way();
            assert_eq!(look(), seen, "a phantom");
        }
        work.commit().expect("in force");
        counts.fetch_add(1, SeqCst);
        Ok(())
    };
    thread::scope(|scope| {
        for me in 0..4_u64 {
            let (write, count, broken) = (&write, &count, &broken);
            scope.spawn(move || {
                let mut random = fastrand::Rng::with_seed(me);
                for _ in 0..400 {
                    let done = if random.bool() {
                        write(me, &mut random)
                    } else {
                        count(me, &mut random)
                    };
                    match done {
                        Ok(()) => {}
                        Err(AcquireError::Deadlock { .. }) => _ = broken.fetch_add(1, SeqCst),
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
    });
    let [changes, counts, broken] = [changes, counts, broken].map(AtomicU64::into_inner);
    assert_eq!(changes + counts + broken, 1_600);
    assert!(changes > 300 && counts > 300, "{changes} {counts} {broken}");
    assert!(locks.is_empty() && locks.waiting() == 0);
}
