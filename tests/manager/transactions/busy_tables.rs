//! Intention locks on a key that many transactions share. Most are then held in lanes, which must
//! not show.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tenure::Transaction;
use tenure_test_support::threads::on_threads;

use super::*;

const TABLE: &str = "a table with a long name";

/// So many transactions with a lock on the table. Their owners count from 100.
fn crowd(locks: &LockManager, count: u64, mode: Mode, ttl: Duration) -> Vec<Transaction<'_>> {
    let begin = |owner| {
        let mut transaction = locks.transaction(100 + owner, ttl);
        transaction.try_lock(TABLE, mode).unwrap();
        transaction
    };
    (0..count).map(begin).collect()
}

fn tokens(crowd: &[Transaction<'_>]) -> Vec<FencingToken> {
    crowd
        .iter()
        .map(|work| work.token(TABLE).unwrap())
        .collect()
}

/// I2.
#[test]
fn each_lock_has_a_token_of_its_own_and_needs_no_cell() {
    for mode in [IntentionExclusive, IntentionShared, Shared] {
        let (locks, _) = manual();
        let crowd = crowd(&locks, 5_000, mode, HOUR);
        assert!(locks.stats().cells < 100);
        let tokens = tokens(&crowd);
        assert!(tokens.is_sorted_by(|one, next| one < next));
        let held: Vec<_> = locks
            .holders(TABLE)
            .unwrap()
            .iter()
            .map(|holder| holder.token)
            .collect();
        assert_eq!(held, tokens);
        assert!(crowd.into_iter().all(|work| work.commit().is_ok()));
        let writer = locks.try_acquire(TABLE, 1, HOUR).unwrap();
        assert!(Some(&writer.token()) > tokens.last());
    }
}

/// I1, I7.
#[test]
fn a_stronger_lock_waits_for_all_and_comes_before_later_ones() {
    for strong in [Shared, Mode::SharedIntentionExclusive, Exclusive] {
        let (locks, _) = manual();
        let mut crowd = crowd(&locks, 30, IntentionExclusive, HOUR);
        let (mut first, mut late) = (locks.transaction(1, HOUR), locks.transaction(2, HOUR));
        let mut waits = Task::pending(first.lock(TABLE, strong));
        let mut follows = Task::pending(late.lock(TABLE, IntentionExclusive));
        while let Some(transaction) = crowd.pop() {
            assert_eq!(waits.poll(), None);
            transaction.commit().unwrap();
        }
        let token = waits.granted();
        assert_eq!(follows.poll(), None);
        drop(waits);
        first.commit().unwrap();
        assert!(follows.granted() > token);
    }
}

/// I1: readers of the whole table and writers of its rows take turns beside the same
/// `IntentionShared`.
#[test]
fn a_table_that_is_busy_with_one_mode_refuses_the_other() {
    let (locks, _) = manual();
    let _scans = crowd(&locks, 30, IntentionShared, HOUR);
    for (mode, other) in [(IntentionExclusive, Shared), (Shared, IntentionExclusive)] {
        let _crowd = crowd(&locks, 30, mode, HOUR);
        let refusal = locks.transaction(1, HOUR).try_lock(TABLE, other);
        assert!(matches!(refusal, Err(AcquireError::Held { .. })));
    }
}

#[test]
fn a_cycle_through_a_busy_table_is_found() {
    let (locks, _) = manual();
    let mut crowd = crowd(&locks, 30, IntentionExclusive, HOUR);
    let mut scan = locks.transaction(1, HOUR);
    scan.try_lock("row", Exclusive).unwrap();
    let _waits = Task::pending(crowd[29].lock("row", Exclusive));
    assert!(is_deadlock(&Task::new(scan.lock(TABLE, Shared)).poll()));
}

/// I3, I8.
#[test]
fn each_lock_expires_at_its_own_deadline() {
    let (locks, clock) = manual();
    let long = crowd(&locks, 20, IntentionExclusive, HOUR);
    let mut short = crowd(&locks, 20, IntentionShared, SHORT);
    pass(&locks, &clock, 29);
    assert_eq!(locks.len(), 40);
    assert_eq!(short.pop().unwrap().commit(), Ok(()));
    pass(&locks, &clock, 1);
    assert_eq!((locks.len(), locks.stats().expired), (20, 19));
    let is_lost =
        |work: Transaction<'_>| matches!(work.commit(), Err(TransactionError::Lost { .. }));
    assert!(short.into_iter().all(is_lost));
    assert!(long.into_iter().all(|work| work.commit().is_ok()));
    assert_idle(&locks);
}

/// I4: no driver has ended it.
#[test]
fn a_commit_after_the_deadline_fails() {
    let (locks, clock) = manual();
    let mut crowd = crowd(&locks, 20, IntentionExclusive, SHORT);
    clock.advance(SHORT);
    let late = crowd.pop().unwrap().commit();
    assert!(matches!(late, Err(TransactionError::Lost { .. })));
}

#[test]
fn a_lock_is_renewed_upgraded_and_released_by_its_token() {
    let (locks, clock) = manual();
    let mut crowd = crowd(&locks, 20, IntentionShared, SHORT);
    let [mut kept, released] = [(); 2].map(|()| crowd.pop().unwrap());
    let token = released.token(TABLE).unwrap();
    assert_eq!(locks.release(TABLE, token), Ok(()));
    assert!(released.commit().is_err());
    pass(&locks, &clock, 20);
    kept.keep_alive().unwrap();
    pass(&locks, &clock, 20);
    assert!(kept.try_lock(TABLE, Exclusive).unwrap() > token);
    assert_eq!(kept.commit(), Ok(()));
}

#[test]
fn a_guard_knows_its_mode_and_its_deadline() {
    let (locks, _) = manual();
    let _crowd = crowd(&locks, 20, IntentionExclusive, HOUR);
    let acquire = |mode| locks.acquire(TABLE, 1, SHORT).mode(mode).wait().unwrap();
    for mode in [IntentionExclusive, IntentionShared] {
        let lease = acquire(mode);
        assert_eq!((lease.mode(), lease.remaining()), (mode, SHORT));
        assert_eq!(lease.release(), Ok(()));
    }
    assert_eq!(locks.len(), 20);
}

/// I9.
#[test]
fn a_table_that_is_no_longer_busy_keeps_no_cell() {
    let (locks, clock) = manual();
    for table in 0..5_000_u32 {
        let lock = |owner| {
            let mut transaction = locks.transaction(owner, HOUR);
            transaction.try_lock(table, IntentionShared).unwrap();
            transaction
        };
        drop((0..10_u64).map(lock).collect::<Vec<_>>());
        pass(&locks, &clock, 10);
    }
    assert!(locks.stats().cells < 500, "{}", locks.stats().cells);
}

/// I1, I2, with real threads and time.
#[test]
fn writers_of_rows_never_meet_the_writer_of_the_table() {
    const WRITER: u64 = 1 << 32;
    let (locks, inside, newest) = (LockManager::new(), AtomicU64::new(0), AtomicU64::new(0));
    let work = |owner: u64, mode: Mode, weight: u64| {
        let mut transaction = locks.transaction(owner, HOUR);
        let token = transaction.lock(TABLE, mode).wait().unwrap().get();
        let others = inside.fetch_add(weight, SeqCst);
        assert!(others < WRITER && (others == 0 || mode != Exclusive));
        assert!(token > newest.load(SeqCst));
        if mode == Exclusive {
            newest.store(token, SeqCst);
        }
        inside.fetch_sub(weight, SeqCst);
        transaction
    };
    on_threads(0..4, |thread| {
        for _ in 0..30 {
            let first = work(thread, IntentionExclusive, 1);
            // Beside its own lock, so that the table is busy on one core too.
            for _ in 0..50 {
                let _ = locks
                    .transaction(9, HOUR)
                    .try_lock(TABLE, IntentionExclusive);
            }
            first.commit().unwrap();
            work(thread, Exclusive, WRITER).commit().unwrap();
        }
    });
    assert_idle(&locks);
}
