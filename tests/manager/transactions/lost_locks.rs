//! A transaction that has lost one of its locks gets no further one.

use tenure::{AcquireError, Fenced, FencingToken, LockManager, Mode, TransactionError};
use tenure_test_support::clock::ProbedClock;
use tenure_test_support::setup::{HOUR, assert_idle, hold, manual, ms, pass};
use tenure_test_support::task::Task;

/// The ways in which another caller takes the lock on "a" from its transaction, within 10 ms.
const LOSSES: [fn(&LockManager, FencingToken); 5] = [
    |locks, _| _ = locks.revoke("a").expect("held"),
    |locks, _| drop(locks.replace("a", 9, HOUR).expect("in range")),
    |locks, token| locks.release("a", token).expect("live"),
    |locks, token| _ = locks.set_ttl("a", token, ms(5)).expect("live"),
    |locks, token| locks.transfer("a", token, 9).expect("live"),
];

#[test]
fn a_position_in_an_expired_range_gets_no_newer_token() {
    let (locks, clock) = manual();
    let (space, row) = (locks.space("rows"), Fenced::new(0));
    let mut paused = locks.transaction(1, ms(10));
    let range = paused.try_lock_range(&space, 0..10, Mode::Exclusive);
    range.expect("free");
    clock.advance(ms(10));
    let mut other = locks.transaction(2, HOUR);
    let token = other.try_lock_at(&space, 5, Mode::Exclusive).expect("free");
    row.write(token, |row| *row += 1).expect("the newest");
    other.commit().expect("live");
    for answer in [
        paused.try_lock_at(&space, 5, Mode::Exclusive),
        paused.lock_at(&space, 5, Mode::Exclusive).wait(),
        paused.try_lock_range(&space, 0..10, Mode::Exclusive),
        paused.lock_range(&space, 0..10, Mode::Exclusive).wait(),
    ] {
        assert!(
            matches!(answer, Err(AcquireError::Lapsed { .. })),
            "{answer:?}"
        );
    }
    assert!(paused.commit().is_err());
    assert_idle(&locks);
}

#[test]
fn no_lock_is_granted_after_another_caller_has_taken_one() {
    for (way, lose) in LOSSES.into_iter().enumerate() {
        for mode in [Mode::Exclusive, Mode::Shared, Mode::Permit { of: 100 }] {
            let (locks, clock) = manual();
            let _held = locks.try_acquire("held", 2, HOUR).expect("free");
            let mut work = locks.transaction(1, HOUR);
            let token = work.try_lock("a", mode).expect("free");
            let shared = work.try_lock("b", Mode::Shared).expect("free");
            let savepoint = work.savepoint();
            lose(&locks, token);
            clock.advance(ms(10));
            work.rollback_to(savepoint);
            let lapsed = Err(AcquireError::Lapsed { token });
            for key in ["free", "held", "b", "a"] {
                assert_eq!(work.try_lock(key, Mode::Exclusive), lapsed, "{way} {key}");
                let waited = work.lock(key, Mode::Exclusive).wait_timeout(ms(0));
                assert_eq!(waited, lapsed, "{way} {key}");
            }
            assert_eq!((work.len(), work.token("b")), (2, Some(shared)));
            let key = locks.key("a");
            let lost = TransactionError::Lost { key, token };
            assert_eq!(work.keep_alive(), Err(lost), "{way}");
            assert_eq!(work.commit(), Err(lost), "{way}");
        }
    }
}

#[test]
fn a_lock_that_is_lost_during_a_wait_fails_the_wait() {
    for upgrades in [false, true] {
        for (way, lose) in LOSSES.into_iter().enumerate() {
            let (locks, clock) = manual();
            let held = locks.acquire("b", 2, HOUR).shared().try_now();
            let mut work = locks.transaction(1, HOUR);
            let token = work.try_lock("a", Mode::Exclusive).expect("free");
            if upgrades {
                work.try_lock("b", Mode::Shared).expect("shared");
            }
            let mut waits = Task::pending(work.lock("b", Mode::Exclusive));
            lose(&locks, token);
            clock.advance(ms(10));
            drop(held);
            assert_eq!(
                waits.poll(),
                Some(Err(AcquireError::Lapsed { token })),
                "{way}"
            );
            assert_eq!(locks.holder("b").unwrap().is_some(), upgrades);
        }
    }
}

#[test]
fn a_transaction_goes_on_from_a_savepoint_before_its_lost_lock() {
    let (locks, _) = manual();
    let mut work = locks.transaction(1, HOUR);
    work.try_lock("kept", Mode::Exclusive).expect("free");
    let before = work.savepoint();
    let token = work.try_lock("a", Mode::Exclusive).expect("free");
    locks.revoke("a").expect("held");
    assert_eq!(
        work.try_lock("b", Mode::Shared),
        Err(AcquireError::Lapsed { token })
    );
    work.rollback_to(before);
    work.try_lock("a", Mode::Exclusive).expect("free");
    assert_eq!(work.commit(), Ok(()));
}

#[test]
fn a_lock_that_lasts_by_another_hold_is_lost_with_that_hold() {
    let (locks, clock) = manual();
    let mut work = locks.transaction(1, ms(10));
    let token = work.try_lock("a", Mode::Exclusive).expect("free");
    let entry = locks.acquire("a", 1, HOUR).reentrant().try_now();
    pass(&locks, &clock, 10);
    work.try_lock("b", Mode::Exclusive).expect("free");
    drop(entry);
    assert_eq!(
        work.try_lock("c", Mode::Shared),
        Err(AcquireError::Lapsed { token })
    );
}

#[test]
fn a_large_transaction_does_not_look_at_all_locks_for_each_new_one() {
    const LOCKS: u64 = 2_000;
    let clock = ProbedClock::default();
    let locks = LockManager::builder()
        .clock(clock.clone())
        .build()
        .expect("in order");
    let mut work = locks.transaction(1, HOUR);
    for key in 0..LOCKS {
        work.try_lock(key, Mode::Exclusive).expect("free");
        hold(&locks, "other", 1 + key % 2 * key, HOUR);
        locks.revoke("other").expect("held");
    }
    let readings = clock.readings() as u64;
    assert!(readings < 20 * LOCKS, "{readings}");
}

#[test]
fn a_large_transaction_notices_a_loss_among_other_releases_of_its_owner() {
    for (lose, position) in LOSSES.into_iter().flat_map(|lose| [(lose, 0), (lose, 299)]) {
        let (locks, clock) = manual();
        let mut work = locks.transaction(1, HOUR);
        for key in 0..300 {
            if key == position {
                work.try_lock("a", Mode::Exclusive).expect("free");
            }
            let other = hold(&locks, "other", 1, HOUR);
            locks.release("other", other).expect("live");
            work.try_lock(key, Mode::Exclusive).expect("free");
        }
        let token = work.token("a").expect("locked");
        lose(&locks, token);
        pass(&locks, &clock, 10);
        assert_eq!(
            work.try_lock("b", Mode::Shared),
            Err(AcquireError::Lapsed { token })
        );
    }
}
