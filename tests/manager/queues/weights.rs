//! Leases with several permits, and limits that change while permits are held.

use tenure::{AcquireError, LimitError, LockManager, Mode, OwnerId, RenewError};
use tenure_test_support::setup::{HOUR, assert_idle, manual, ms, pass};
use tenure_test_support::task::Task;

/// The permits of each lease of the key, in the order of their tokens.
fn held(manager: &LockManager) -> Vec<u32> {
    let holders = manager.holders("k").expect("answered");
    holders.iter().map(|holder| holder.permits).collect()
}

fn is_held<T>(result: &Result<T, AcquireError>) -> bool {
    matches!(result, Err(AcquireError::Held { .. }))
}

/// I1, with single permits in the table, in the queue, and in both.
#[test]
fn several_permits_count_together_with_single_ones() {
    for of in [5, 16, 63, 64, 1_000] {
        for singles_first in [false, true] {
            let (manager, _) = manual();
            let ask = |count| manager.acquire("k", 1, HOUR).permits(count, of).try_now();
            let mut counts = [of - 3, 1, 1];
            if singles_first {
                counts.reverse();
            }
            let mut leases: Vec<_> = counts.map(|count| ask(count).expect("left")).into();
            assert_eq!(held(&manager), counts);
            assert!(is_held(&ask(2)), "{of}: one is left");
            leases.push(ask(1).expect("the last one"));
            assert!(is_held(&ask(1)), "{of}: none is left");
            drop(leases);
            drop(ask(of).expect("all are free"));
            assert_idle(&manager);
        }
    }
}

#[test]
fn two_jobs_that_want_two_of_three_permits_take_turns() {
    let (manager, _) = manual();
    let ask = |owner| manager.acquire("k", owner, HOUR).permits(2, 3);
    let first = ask(1).try_now().expect("free");
    let mut second = Task::pending(ask(2));
    assert_eq!(held(&manager), [2], "a waiter has none");
    drop(first);
    drop(second.granted());
    assert_idle(&manager);
}

/// I7.
#[test]
fn small_requests_do_not_starve_a_large_one() {
    let (manager, _) = manual();
    let ask = |owner, count| manager.acquire("k", owner, HOUR).permits(count, 4);
    let mut small: Vec<_> = (0..3).flat_map(|owner| ask(owner, 1).try_now()).collect();
    let mut large = Task::pending(ask(10, 4));
    assert!(is_held(&ask(11, 1).try_now()), "though one is free");
    let mut later = [2, 2, 2].map(|count| Task::pending(ask(12, count)));
    while let Some(lease) = small.pop() {
        assert!(large.poll().is_none());
        drop(lease);
    }
    let large = large.granted();
    assert!(later[0].poll().is_none());
    drop(large);
    let both = (later[0].granted(), later[1].granted());
    assert!(later[2].poll().is_none());
    drop(both);
    drop(later[2].granted());
    assert_idle(&manager);
}

#[test]
fn those_behind_a_cancelled_large_request_go_on() {
    let (manager, _) = manual();
    let ask = |owner, count| manager.acquire("k", owner, HOUR).permits(count, 4);
    let _held = ask(1, 2).try_now().expect("free");
    let large = Task::pending(ask(2, 3));
    let mut small = Task::pending(ask(3, 2));
    drop(large);
    drop(small.granted());
}

#[test]
fn a_request_that_can_never_be_granted_fails_at_once() {
    let (manager, _) = manual();
    let ask = |count| manager.acquire("k", 1, HOUR).permits(count, 4);
    let mut leases = vec![];
    for _ in 0..2 {
        for count in [0, 5, u32::MAX] {
            let error = AcquireError::PermitCount { count, of: 4 };
            assert_eq!(ask(count).try_now().map(drop), Err(error.clone()));
            assert_eq!(ask(count).wait().map(drop), Err(error.clone()));
            let polled = Task::new(ask(count).value("v")).poll();
            assert_eq!(polled.map(|own| own.map(drop)), Some(Err(error)));
        }
        leases.extend(ask(4).try_now());
    }
    assert_eq!(manager.waiting(), 0);
}

#[test]
fn a_later_mode_replaces_the_permits() {
    let (manager, _) = manual();
    let ask = || manager.acquire("k", 1, HOUR).permits(9, 4);
    drop(ask().shared().try_now().expect("shared"));
    let _one = ask().permit(4).try_now().expect("one permit");
    assert_eq!(held(&manager), [1]);
}

#[test]
fn a_refusal_names_the_lease_whose_end_frees_enough() {
    let (manager, _) = manual();
    let ask = |owner, count| {
        let request = manager.acquire("k", owner, ms(100 * owner));
        request.permits(count, 10).try_now()
    };
    let _held = [(1, 1), (2, 5), (3, 3)].map(|(owner, count)| ask(owner, count).expect("left"));
    for (count, expected) in [(2, 1), (3, 2), (7, 2), (8, 3), (10, 3)] {
        let refused = ask(9, count).map(drop);
        assert!(
            matches!(refused, Err(AcquireError::Held { owner, .. }) if owner == OwnerId(expected)),
            "{count}: {refused:?}"
        );
    }
}

/// I1.
#[test]
fn a_request_above_the_limit_of_a_holder_waits_for_its_end() {
    let (manager, _) = manual();
    let holder = manager.acquire("k", 1, HOUR).permit(2).try_now();
    let ask = || manager.acquire("k", 2, HOUR).permits(3, 4);
    assert!(is_held(&ask().try_now()));
    let mut waiter = Task::pending(ask());
    drop(holder);
    drop(waiter.granted());
}

#[test]
fn all_permits_of_a_lease_come_back_when_it_expires() {
    let (manager, clock) = manual();
    let ask = |owner| manager.acquire("k", owner, ms(20)).permits(3, 4);
    ask(1).try_now().expect("free").detach();
    let mut next = Task::pending(ask(2));
    pass(&manager, &clock, 20);
    drop(next.granted());
    assert_idle(&manager);
}

#[test]
fn permits_that_are_given_back_go_to_the_waiters() {
    let (manager, _) = manual();
    let ask = |owner, count| manager.acquire("k", owner, HOUR).permits(count, 10);
    let lease = ask(1, 10).try_now().expect("free");
    let mut waiters = [3, 4].map(|count| Task::pending(ask(2, count)));
    lease.keep_permits(8).expect("live");
    assert!(waiters[0].poll().is_none());
    for _ in 0..2 {
        lease.keep_permits(7).expect("it may be repeated");
    }
    let _first = waiters[0].granted();
    for count in [0, 8, u32::MAX] {
        let error = RenewError::PermitCount { count, held: 7 };
        assert_eq!(lease.keep_permits(count), Err(error));
    }
    assert!(waiters[1].poll().is_none());
    let token = lease.detach();
    manager.keep_permits("k", token, 1).expect("live");
    let _second = waiters[1].granted();
    assert_eq!(held(&manager), [1, 3, 4]);
    manager.release("k", token).expect("live");
    let over = manager.keep_permits("k", token, 1);
    assert_eq!(over, Err(RenewError::Expired { token }));
}

#[test]
fn a_lease_in_another_mode_has_no_permits_to_keep() {
    let (manager, _) = manual();
    let lease = manager.try_acquire("k", 1, HOUR).expect("free");
    let error = RenewError::PermitCount { count: 1, held: 0 };
    assert_eq!(lease.keep_permits(1), Err(error));
    assert_eq!(held(&manager), [0]);
}

#[test]
fn permits_go_with_each_option_and_with_a_session() {
    let (manager, clock) = manual();
    let session = manager.session(1, HOUR).expect("valid");
    let ask = || manager.acquire("k", 2, ms(30)).permits(2, 7);
    let in_session = session.acquire("k").permits(3, 7).try_now().expect("free");
    let renewed = ask().auto_renew(HOUR).try_now().expect("left");
    ask().lock_delay(ms(5)).try_now().expect("left").detach();
    assert!(is_held(&ask().try_now()));
    for _ in 0..20 {
        pass(&manager, &clock, 5);
    }
    assert_eq!(held(&manager), [3, 2]);
    in_session.keep_permits(1).expect("live");
    assert_eq!(held(&manager), [1, 2]);
    drop((renewed, in_session));
    session.close().expect("live");
    assert_idle(&manager);
}

#[test]
fn a_reentrant_request_enters_only_a_lease_with_enough_permits() {
    let (manager, _) = manual();
    let ask = |count| manager.acquire("k", 1, HOUR).permits(count, 6).reentrant();
    let outer = ask(3).try_now().expect("free");
    let inner = ask(2).try_now().expect("entered");
    assert_eq!((inner.token(), held(&manager)), (outer.token(), vec![3]));
    let refused = Task::new(ask(4)).poll().map(|own| own.map(drop));
    assert!(
        matches!(refused, Some(Err(AcquireError::Deadlock { .. }))),
        "{refused:?}"
    );
}

/// I1.
#[test]
fn an_exclusive_lease_leaves_the_permits_of_its_inner_hold() {
    let (manager, _) = manual();
    let ask = |owner| manager.acquire("k", owner, HOUR).reentrant();
    let outer = ask(1).try_now().expect("free");
    let _inner = ask(1).permits(3, 4).try_now().expect("entered");
    outer.release().expect("live");
    assert_eq!(held(&manager), [3]);
    assert!(is_held(&ask(2).permits(2, 4).try_now()));
}

#[test]
fn a_transaction_counts_the_permits_of_leases() {
    let (manager, _) = manual();
    let lease = manager.acquire("k", 1, HOUR).permits(2, 2).try_now();
    let lease = lease.expect("free");
    let mut transaction = manager.transaction(2, HOUR);
    assert!(is_held(&transaction.try_lock("k", Mode::Permit { of: 2 })));
    lease.keep_permits(1).expect("live");
    let token = transaction.try_lock("k", Mode::Permit { of: 2 });
    manager.set_limit("k", 5).expect("valid");
    assert_eq!(transaction.try_lock("k", Mode::Permit { of: 2 }), token);
    transaction.commit().expect("live");
}

#[test]
fn a_higher_limit_admits_the_waiters_and_later_requests() {
    for of in [2, 100] {
        let (manager, _) = manual();
        let ask = |count| manager.acquire("k", 1, HOUR).permits(count, of);
        let mut leases: Vec<_> = (0..of).flat_map(|_| ask(1).try_now()).collect();
        let mut waiters = [2, 2].map(|count| Task::pending(ask(count)));
        manager.set_limit("k", of + 3).expect("valid");
        leases.push(waiters[0].granted());
        assert!(waiters[1].poll().is_none());
        drop(waiters);
        leases.push(ask(1).try_now().expect("the last one"));
        assert!(is_held(&ask(1).try_now()));
        drop(leases);
        assert_idle(&manager);
    }
}

/// I1.
#[test]
fn a_lower_limit_takes_nothing_away_and_lasts_until_it_is_cleared() {
    let (manager, _) = manual();
    let ask = || manager.acquire("k", 1, HOUR).permit(5);
    let mut leases: Vec<_> = (0..3).flat_map(|_| ask().try_now()).collect();
    manager.set_limit("k", 1).expect("valid");
    assert!(leases.iter().all(tenure::Lease::is_live));
    for _ in 0..3 {
        let mut next = Task::pending(ask());
        while let Some(lease) = leases.pop() {
            assert!(next.poll().is_none());
            drop(lease);
        }
        leases.push(next.granted());
        assert!(is_held(&ask().try_now()));
    }
    leases.clear();
    assert_eq!(
        [(); 2].map(|()| ask().try_now()).iter().flatten().count(),
        1
    );
    assert_eq!(manager.clear_limit("k"), Ok(()));
    leases.extend((0..6).flat_map(|_| ask().try_now()));
    assert_eq!(leases.len(), 5, "the limit of the requests counts again");
}

#[test]
fn a_limit_outlasts_leases_of_other_modes() {
    let (manager, _) = manual();
    let ask = || manager.acquire("k", 1, HOUR).permits(2, 4);
    let exclusive = manager.try_acquire("k", 2, HOUR).expect("free");
    manager.set_limit("k", 2).expect("valid");
    let mut behind = [(); 2].map(|()| Task::pending(ask()));
    drop(exclusive);
    let first = behind[0].granted();
    assert!(behind[1].poll().is_none());
    drop((behind, first));
    drop(
        manager
            .acquire("k", 2, HOUR)
            .shared()
            .try_now()
            .expect("free"),
    );
    let _first = ask().try_now().expect("free");
    assert!(is_held(&ask().try_now()));
}

#[test]
fn a_request_above_a_set_limit_fails_behind_a_lease_of_any_mode() {
    for is_shared in [false, true] {
        let (manager, _) = manual();
        let other = manager.acquire("k", 2, HOUR);
        let other = if is_shared { other.shared() } else { other };
        let _other = other.try_now().expect("free");
        manager.set_limit("k", 1).expect("valid");
        let ask = || manager.acquire("k", 1, HOUR).permits(2, 4);
        for request in [ask(), ask().value("mine"), ask().lock_delay(HOUR)] {
            assert_eq!(
                Task::new(request).poll().map(|own| own.map(drop)),
                Some(Err(AcquireError::PermitCount { count: 2, of: 1 }))
            );
        }
    }
}

#[test]
fn a_free_key_gets_a_limit_which_stays_while_holders_need_it() {
    let (manager, _) = manual();
    assert_eq!(manager.clear_limit("k"), Ok(()));
    manager.set_limit("k", 3).expect("valid");
    let ask = || manager.acquire("k", 1, HOUR).permit(2).try_now();
    let mut leases: Vec<_> = (0..4).flat_map(|_| ask()).collect();
    assert_eq!(leases.len(), 3);
    assert_eq!(manager.clear_limit("k"), Err(LimitError::InUse));
    leases.pop();
    assert_eq!(manager.clear_limit("k"), Ok(()));
    assert!(is_held(&ask()));
    drop(leases);
    assert_idle(&manager);
    assert!(manager.snapshot().is_empty(), "the key takes no memory");
}

#[test]
fn requests_above_a_lower_limit_fail_and_hold_up_no_other() {
    let (manager, _) = manual();
    let ask = |count| manager.acquire("k", 1, HOUR).permits(count, 10);
    let _held = ask(3).try_now().expect("free");
    let mut large = Task::pending(ask(8));
    let mut small = Task::pending(ask(2));
    let _next = Task::pending(ask(5));
    manager.set_limit("k", 5).expect("valid");
    let error = Some(Err(AcquireError::PermitCount { count: 8, of: 5 }));
    assert_eq!(large.poll().map(|own| own.map(drop)), error);
    let _small = small.granted();
    assert_eq!(Task::new(ask(8)).poll().map(|own| own.map(drop)), error);
    assert_eq!(Some(ask(8).try_now().map(drop)), error);
}

#[test]
fn a_limit_needs_a_number_in_range() {
    let (manager, _) = manual();
    for of in [0, 1 << 30] {
        assert_eq!(manager.set_limit("k", of), Err(LimitError::Permits { of }));
    }
}
