//! Leases that are entered again, around a takeover.

use tenure::Lease;

use super::*;

fn enter(node: &Node, ttl: Duration) -> Lease<'_> {
    let request = node.acquire(LONG_NAME, 1, ttl).reentrant();
    request.try_now().unwrap()
}

/// I1. The next leader is another node, or the same one.
#[test]
fn the_guard_of_a_hold_that_has_not_committed_changes_no_other() {
    type Call = fn(Lease<'_>);
    let calls: [Call; 5] = [
        |inner| drop(inner),
        |inner| assert!(inner.release().is_err()),
        |inner| assert!(!inner.is_live()),
        |inner| assert!(inner.renew(2 * TTL).is_err()),
        |mut inner| assert!(inner.downgrade().is_err()),
    ];
    for (call, next, has_waiter) in calls
        .into_iter()
        .flat_map(|call| [0, 1].map(|next| (call, next)))
        .flat_map(|(call, next)| [false, true].map(|has_waiter| (call, next, has_waiter)))
    {
        for group in Group::of_each_routing() {
            let outer = enter(&group[0], TTL);
            group.commit(0);
            let inner = enter(&group[0], TTL);
            group.journals[0].resign();
            group.take_over(next, 2);
            let _waiter = has_waiter
                .then(|| Task::pending(group[next].acquire(LONG_NAME, 2, TTL).into_future()));
            let before = group[next].holder(LONG_NAME).unwrap();
            call(inner);
            assert_eq!(group[next].holder(LONG_NAME).unwrap(), before);
            outer.release().unwrap();
        }
    }
}

/// I1.
#[test]
fn the_guard_of_a_hold_that_has_not_committed_upgrades_nothing() {
    for next in [0, 1] {
        let group = Group::new(HASHED, ALL);
        let share = || {
            let request = group[0].acquire("a", 1, TTL).shared().reentrant();
            request.try_now().unwrap()
        };
        let outer = share();
        group.commit(0);
        let mut inner = share();
        group.journals[0].resign();
        group.take_over(next, 2);
        assert!(inner.upgrade(TTL).wait().is_err());
        drop(inner);
        let holder = group[next].validate("a", outer.token()).unwrap();
        assert_eq!(holder.mode, Mode::Shared);
    }
}

/// I1.
#[test]
fn a_wait_for_a_hold_that_has_not_survived_fails() {
    for next in [0, 1] {
        let group = Group::new(HASHED, ALL);
        let _outer = enter(&group[0], TTL);
        group.commit(0);
        let inner = enter(&group[0], TTL);
        group.journals[0].resign();
        group.take_over(next, 2);
        let wait = inner.durable();
        group.commit(next);
        assert!(matches!(wait.now(), Some(Err(DurableError::Lost { .. }))));
    }
}

/// I1. Neither of the deposed leaders has committed its hold.
#[test]
fn no_leader_gives_a_hold_the_number_of_one_that_was_lost() {
    for was_entered_before in [false, true] {
        let group = Group::new(HASHED, ALL);
        let _outer = enter(&group[0], TTL);
        drop(was_entered_before.then(|| enter(&group[0], TTL)));
        group.commit(0);
        let lost = [0, 1].map(|leader| {
            let hold = enter(&group[leader], TTL);
            group.journals[leader].resign();
            group.take_over(leader + 1, leader as u64 + 2);
            hold
        });
        let long = enter(&group[2], 100 * TTL);
        drop(lost);
        assert!(long.remaining() > 99 * TTL);
        long.release().unwrap();
    }
}

#[test]
fn a_session_enters_its_lease_again_on_the_next_leader() {
    for (group, is_closed) in Group::of_each_routing().into_iter().zip([false, true]) {
        let session = |at: usize| group[at].session_by_id(HolderId::new(1, 1), TTL).unwrap();
        let enter = |at| {
            let session = session(at);
            let lease = session.acquire(LONG_NAME).reentrant().try_now();
            lease.unwrap().detach()
        };
        let token = enter(0);
        group.commit(0);
        group.take_over(1, 2);
        assert_eq!([enter(1), enter(1)], [token; 2]);
        group.commit(1);
        group.take_over(2, 3);
        assert_eq!(enter(2), token);
        for _ in 0..3 {
            group.net.pass(20, || ());
            session(2).keep_alive().unwrap();
        }
        group[2].release(LONG_NAME, token).unwrap();
        assert!(group[2].validate(LONG_NAME, token).is_ok());
        if is_closed {
            session(2).close().unwrap();
        } else {
            group.net.pass(31, || ());
        }
        assert_eq!(group[2].holder(LONG_NAME), Ok(None));
    }
}

#[test]
fn a_lease_is_entered_again_under_any_number_of_leaders() {
    let group = Group::new(HASHED, ALL);
    let outer = enter(&group[0], TTL);
    for epoch in 2..600 {
        let (last, next) = ((epoch - 2) % 3, (epoch - 1) % 3);
        drop(enter(&group[last], TTL));
        group.commit(last);
        group.take_over(next, epoch as u64);
    }
    assert_eq!(outer.release(), Ok(()));
    assert_eq!(group.net.lens(), [0; 3]);
}

/// I1.
#[test]
fn no_count_of_holds_or_epochs_gives_a_lost_hold_the_number_of_a_new_one() {
    for (holds, epoch) in [(70_000, 2), (1, 4_094), (1, 1_000_000)] {
        let group = Group::new(HASHED, ALL);
        let _outer = enter(&group[0], TTL);
        group.commit(0);
        let lost: Vec<_> = (0..holds).map(|_| enter(&group[0], TTL)).collect();
        group.journals[0].resign();
        group.take_over(0, epoch);
        let long = enter(&group[0], 100 * TTL);
        drop(lost);
        assert!(long.remaining() > 99 * TTL);
    }
}
