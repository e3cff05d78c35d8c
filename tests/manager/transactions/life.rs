//! A transaction has an identity and a life of its own.

use std::thread;

use tenure::Transaction;
use tenure_test_support::setup::limited;

use super::*;

#[test]
fn locks_last_through_a_wait_that_is_longer_than_their_ttl() {
    let (locks, clock) = manual();
    let (row, index) = (
        locks.try_acquire("row", 9, HOUR).unwrap(),
        locks.space("index"),
    );
    let mut work = locks.transaction(1, SHORT);
    work.try_lock("table", IntentionExclusive).unwrap();
    work.try_lock_range(&index, 0..10, Shared).unwrap();
    let mut waits = Task::pending(work.lock("row", Exclusive));
    for _ in 0..300 {
        pass(&locks, &clock, 1);
        let mut other = locks.transaction(2, SHORT);
        assert!(other.try_lock("table", Exclusive).is_err(), "I1");
        assert!(other.try_lock_at(&index, 5, Exclusive).is_err(), "I1");
    }
    drop(row);
    waits.granted();
    drop(waits);
    assert_eq!(work.commit(), Ok(()));
    assert_idle(&locks);
}

#[test]
fn locks_end_a_ttl_after_the_wait() {
    let (locks, clock) = manual();
    let row = locks.try_acquire("row", 9, HOUR).unwrap();
    let mut work = locks.transaction(1, SHORT);
    work.try_lock("table", IntentionExclusive).unwrap();
    let mut waits = Task::pending(work.lock("row", Exclusive));
    pass(&locks, &clock, 100);
    drop(row);
    // Its task hangs.
    pass(&locks, &clock, 32);
    assert_idle(&locks);
    assert!(matches!(
        waits.poll(),
        Some(Err(AcquireError::Lapsed { .. }))
    ));
}

#[test]
fn a_wait_fails_when_another_lock_is_lost_meanwhile() {
    let (locks, clock) = manual();
    let _row = locks.try_acquire("row", 9, HOUR).unwrap();
    let mut work = locks.transaction(1, SHORT);
    let token = work.try_lock("table", IntentionExclusive).unwrap();
    let mut waits = Task::pending(work.lock("row", Exclusive));
    locks.revoke("table").unwrap();
    pass(&locks, &clock, 11);
    assert_eq!(waits.wakes(), 1);
    assert_eq!(waits.poll(), Some(Err(AcquireError::Lapsed { token })));
}

/// One key is free, one is shared, one is its own already, and one is named twice.
#[test]
fn several_locks_have_their_tokens_in_the_order_of_the_request() {
    let (locks, _) = manual();
    let _sharer = locks.acquire(2_u64, 9, HOUR).shared().try_now().unwrap();
    let asked = [4_u64, 1, 3, 2, 4].into_iter();
    let asked: Vec<_> = (asked.zip([Shared, Exclusive, Exclusive, Shared, Exclusive])).collect();
    for count in 0..=asked.len() {
        let mut work = locks.transaction(1, HOUR);
        if count > 2 {
            work.try_lock(3_u64, Shared).unwrap();
        }
        let asked = &asked[..count];
        let tokens = work.lock_all(asked.iter().copied()).wait().unwrap();
        assert_eq!((tokens.len(), work.len()), (count, count.min(4)));
        for (&(key, mode), token) in asked.iter().zip(tokens) {
            assert_eq!(work.token(key), Some(token));
            let held = locks.validate(key, token).unwrap().mode;
            assert_eq!(
                held,
                if (key, count) == (4, 5) {
                    Exclusive
                } else {
                    mode
                }
            );
        }
        work.commit().unwrap();
    }
}

#[test]
fn several_locks_that_fail_leave_only_the_earlier_ones() {
    let (locks, _) = manual();
    let _held = locks.try_acquire(3_u64, 9, HOUR).unwrap();
    let mut work = locks.transaction(1, HOUR);
    work.try_lock(7_u64, Exclusive).unwrap();
    let all = [1_u64, 2, 3].map(|key| (key, Exclusive));
    let refused = work.lock_all(all).try_now();
    assert!(matches!(refused, Err(AcquireError::Held { .. })));
    assert_eq!((work.len(), locks.len()), (1, 2));
    drop(Task::pending(work.lock_all(all)));
    assert_eq!((work.len(), locks.len()), (1, 2));
}

/// A coordinator would not know of the loss yet.
#[test]
fn a_transaction_that_has_lost_a_lock_gets_no_free_keys_from_a_manager() {
    let locks = LockManager::new();
    let mut work = locks.transaction(1, HOUR);
    work.try_lock(7_u64, Exclusive).unwrap();
    locks.revoke(7_u64).unwrap();
    let free = work.lock_all([1_u64, 2].map(|key| (key, Exclusive))).wait();
    assert!(matches!(free, Err(AcquireError::Lapsed { .. })));
    assert_eq!((work.len(), locks.len()), (1, 0));
}

/// I7. The end of a slice gives up the first key, for which further rivals wait by then.
#[test]
fn a_wait_for_several_keys_in_slices_keeps_its_place_in_each_queue() {
    let (locks, _) = manual();
    let all = [1_u64, 2].map(|key| (key, Exclusive));
    let mut holders = all.map(|(key, _)| locks.try_acquire(key, 9, HOUR).ok());
    let mut work = locks.transaction(1, HOUR);
    drop(Task::pending(work.lock_all(all)));
    let rival = |key, owner: u64| Task::pending(locks.acquire(key, owner, HOUR));
    let mut next = all.map(|(key, _)| rival(key, 10));
    let last = all.map(|(key, _)| rival(key, 11));

    let mut slice = Task::pending(work.lock_all(all));
    let waits = locks.waits_for();
    let own = waits.iter().find(|wait| wait.waiter == 1.into()).unwrap();
    let first = usize::from(own.key == holders[1].as_ref().unwrap().key());
    holders[first] = None;
    assert_eq!(slice.poll(), None);
    drop(slice);
    holders[first] = Some(next[first].granted());

    let mut slice = Task::pending(work.lock_all(all));
    holders[first] = None;
    assert_eq!(slice.poll(), None);
    drop(holders);
    slice.granted();
    assert!(last.iter().all(|rival| rival.wakes() == 0));
}

/// I7. A rival arrives during each slice.
#[test]
fn a_wait_in_slices_keeps_its_place() {
    for in_space in [false, true] {
        let (locks, _) = manual();
        let (locks, space) = (&locks, &locks.space("rows"));
        let lock = async |work: &mut Transaction<'_>| {
            if in_space {
                work.lock_at(space, 5, Exclusive).await
            } else {
                work.lock(5, Exclusive).await
            }
        };
        let mut holder = locks.transaction(9, HOUR);
        Task::new(lock(&mut holder)).granted();
        let (mut work, mut rivals) = (locks.transaction(1, HOUR), vec![]);
        for rival in 10..310 {
            let slice = Task::pending(lock(&mut work));
            let rival = async move { lock(&mut locks.transaction(rival, HOUR)).await };
            rivals.push(Task::pending(rival));
            drop(slice);
            work.keep_alive().unwrap();
        }
        let mut slice = Task::pending(lock(&mut work));
        drop(holder);
        slice.granted();
        assert!(rivals.iter().all(|rival| rival.wakes() == 0));
    }
}

#[test]
fn a_lock_that_was_polled_goes_on_as_a_blocking_wait() {
    let (locks, _) = manual();
    let held = locks.try_acquire("row", 9, HOUR).unwrap();
    let mut work = locks.transaction(1, HOUR);
    let mut lock = work.lock("row", Exclusive);
    drop(Task::pending(&mut lock));
    drop(held);
    lock.wait_timeout(Duration::ZERO).unwrap();
    assert_eq!(work.commit(), Ok(()));
    assert_idle(&locks);
}

#[test]
fn a_lock_beyond_max_keys_fails_at_once() {
    let (locks, _) = limited(4);
    let (mut work, space) = (locks.transaction(1, HOUR), locks.space("rows"));
    for key in 0..3 {
        work.try_lock(key, Exclusive).unwrap();
    }
    work.try_lock_range(&space, 0..10, Shared).unwrap();
    let full = Some(Err(AcquireError::CapacityExceeded { capacity: 4 }));
    assert_eq!(Task::new(work.lock(4, Exclusive)).poll(), full);
    assert_eq!(Task::new(work.lock_at(&space, 20, Exclusive)).poll(), full);
    assert_eq!(work.unlock(space.key(0..10)), Ok(true));
    Task::new(work.lock(4, Exclusive)).granted();
    assert_eq!(work.commit(), Ok(()));
}

#[test]
fn an_owned_transaction_goes_to_another_thread_and_outlives_its_manager() {
    let locks = LockManager::new();
    let mut work = locks.transaction(1, HOUR);
    work.try_lock("a", Exclusive).unwrap();
    let mut work: Transaction<'static> = work.into_owned();
    let elsewhere = thread::spawn(move || work.lock("b", Exclusive).wait().map(|_| work));
    let mut work = elsewhere.join().unwrap().unwrap();
    assert_eq!(locks.len(), 2);
    let handle = work.handle();
    drop(locks);
    assert_eq!(work.try_lock("c", Shared), Err(AcquireError::Closed));
    assert_eq!(handle.keep_alive(), Err(TransactionError::Closed));
    assert_eq!(work.commit(), Err(TransactionError::Closed));
}

#[test]
fn a_handle_keeps_earlier_later_and_upgraded_locks_alive() {
    let (locks, clock) = manual();
    let mut work = locks.transaction(1, SHORT);
    work.try_lock("before", Shared).unwrap();
    let handle = work.handle();
    work.try_lock("before", Exclusive).unwrap();
    work.try_lock("after", Exclusive).unwrap();
    work.try_lock_range(&locks.space("rows"), .., Shared)
        .unwrap();
    for _ in 0..10 {
        pass(&locks, &clock, 20);
        assert_eq!(handle.keep_alive(), Ok(work.deadline()));
    }
    assert_eq!(work.commit(), Ok(()));
    assert_eq!(handle.keep_alive(), Err(TransactionError::Ended));
    assert!(!handle.abort());
    assert_idle(&locks);
}

#[test]
fn automatic_renewal_ends_at_the_maximum_hold() {
    let (locks, clock) = manual();
    let mut work = locks.transaction(1, SHORT).auto_renew(ms(200));
    work.try_lock("early", Exclusive).unwrap();
    pass(&locks, &clock, 95);
    work.try_lock_at(&locks.space("rows"), 5, Exclusive)
        .unwrap();
    pass(&locks, &clock, 104);
    assert_eq!(locks.len(), 2);
    pass(&locks, &clock, 4);
    assert_idle(&locks);
    assert!(matches!(work.commit(), Err(TransactionError::Lost { .. })));
}

#[test]
fn an_abort_releases_the_locks_and_fails_the_wait() {
    let (locks, _) = manual();
    let held = locks.try_acquire("row", 9, HOUR).unwrap();
    let mut work = locks.transaction(1, HOUR);
    let handle = work.handle();
    work.try_lock("table", Shared).unwrap();
    work.try_lock_range(&locks.space("rows"), .., Shared)
        .unwrap();
    let mut waits = Task::pending(work.lock("row", Exclusive));
    assert!(handle.abort() && !handle.abort());
    assert_eq!((locks.len(), locks.waiting(), waits.wakes()), (1, 0, 1));
    let aborted = AcquireError::Aborted { by: None };
    assert_eq!(waits.poll(), Some(Err(aborted.clone())));
    drop((waits, held));
    assert_eq!(work.try_lock("other", Shared), Err(aborted));
    assert_idle(&locks);

    work.restart();
    work.try_lock("row", Exclusive).unwrap();
    assert!(handle.abort());
    assert_idle(&locks);
    assert_eq!(work.commit(), Err(TransactionError::Aborted { by: None }));
}

#[test]
fn an_abort_releases_a_lock_that_its_task_has_not_seen_yet() {
    let (locks, _) = manual();
    let held = locks.try_acquire("row", 9, HOUR).unwrap();
    let mut work = locks.transaction(1, HOUR);
    let handle = work.handle();
    let mut waits = Task::pending(work.lock("row", Exclusive));
    drop(held);
    assert!(handle.abort());
    assert_idle(&locks);
    assert_eq!(waits.poll(), Some(Err(AcquireError::Aborted { by: None })));
}

/// A scan under read committed: the transaction stays small.
#[test]
fn locks_are_released_one_by_one() {
    let (locks, _) = manual();
    let mut scan = locks.transaction(1, HOUR);
    let table = scan.try_lock("table", IntentionShared).unwrap();
    let before = scan.savepoint();
    for row in 0..10_000 {
        scan.try_lock(row, Shared).unwrap();
        if row % 1_000 != 0 {
            assert_eq!(scan.unlock(row), Ok(true));
            assert_eq!(scan.unlock(row), Ok(false));
        }
    }
    assert_eq!((scan.len(), locks.len()), (11, 11));
    scan.rollback_to(before);
    assert_eq!(
        scan.tokens().collect::<Vec<_>>(),
        [(locks.key("table"), table)]
    );
    assert_eq!(scan.commit(), Ok(()));
    assert_idle(&locks);
}

#[test]
fn the_early_release_of_a_lost_lock_does_not_hide_the_loss() {
    let (locks, _) = manual();
    let mut work = locks.transaction(1, HOUR);
    let (key, token) = (locks.key("row"), work.try_lock("row", Shared).unwrap());
    locks.revoke("row").unwrap();
    assert_eq!(
        work.unlock("row"),
        Err(TransactionError::Lost { key, token })
    );
    assert_eq!(
        work.try_lock("next", Shared),
        Err(AcquireError::Lapsed { token })
    );
    assert_eq!(work.commit(), Err(TransactionError::Lost { key, token }));
}

#[test]
fn a_prepared_transaction_takes_no_further_lock() {
    let (locks, _) = manual();
    let mut work = locks.transaction(1, HOUR);
    let token = work.try_lock("a", Shared).unwrap();
    work.prepare().unwrap();
    assert_eq!(work.try_lock("a", Shared), Ok(token));
    assert_eq!(work.try_lock("a", Exclusive), Err(AcquireError::Prepared));
    assert_eq!(work.lock("b", Shared).wait(), Err(AcquireError::Prepared));
    work.restart();
    assert!(locks.is_empty() && work.try_lock("b", Shared).is_ok());
}

/// All slots may be those of transactions that wait.
#[test]
fn a_transaction_with_a_lock_does_not_wait_behind_one_that_wants_a_slot() {
    let full = Some(Err(AcquireError::CapacityExceeded { capacity: 2 }));
    for mode in [Shared, Exclusive] {
        let (locks, clock) = limited(2);
        let [mut holder, mut next, mut last, mut work] =
            [1, 2, 3, 4].map(|owner| locks.transaction(owner, SHORT));
        holder.try_lock("b", mode).unwrap();
        work.try_lock("a", Exclusive).unwrap();
        let _ahead = [&mut next, &mut last].map(|work| Task::pending(work.lock("b", Shared)));
        let mut waits = Task::new(work.lock("b", Shared));
        if mode == Exclusive {
            assert!(waits.poll().is_none());
            // Its slot is enough for one of the sharers.
            drop(holder);
            pass(&locks, &clock, 11);
        }
        assert_eq!(waits.poll(), full);
    }
}

#[test]
fn a_grant_is_renewed_automatically_before_its_task_has_seen_it() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("row", 9, HOUR).unwrap();
    let mut work = locks.transaction(1, SHORT).auto_renew(HOUR);
    work.try_lock("table", IntentionExclusive).unwrap();
    let mut waits = Task::pending(work.lock("row", Exclusive));
    drop(held);
    pass(&locks, &clock, 100);
    waits.granted();
}

#[test]
fn a_full_manager_still_names_the_holder_of_a_key() {
    let (locks, _) = limited(1);
    let _held = locks
        .acquire("row", 9, SHORT)
        .auto_renew(HOUR)
        .wait()
        .unwrap();
    let refused = locks.transaction(1, HOUR).try_lock("row", Exclusive);
    assert!(
        matches!(refused, Err(AcquireError::Held { .. })),
        "{refused:?}"
    );
}
