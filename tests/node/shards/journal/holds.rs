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
            group.take_over(next);
            let _waiter = has_waiter
                .then(|| Task::pending(group[next].acquire(LONG_NAME, 2, TTL).into_future()));
            let before = group[next].local_holder(LONG_NAME).unwrap();
            call(inner);
            assert_eq!(group[next].local_holder(LONG_NAME).unwrap(), before);
            group[next].release(LONG_NAME, outer.detach()).unwrap();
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
        group.take_over(next);
        assert!(inner.upgrade(TTL).wait().is_err());
        drop(inner);
        let holder = group[next].validate("a", outer.token()).unwrap();
        assert_eq!(holder.mode, Mode::Shared);
    }
}

#[test]
fn a_wait_for_a_hold_that_has_not_survived_fails() {
    for (next, remedy) in [(0, Remedy::Over), (1, Remedy::Elsewhere)] {
        let group = Group::new(HASHED, ALL);
        let _outer = enter(&group[0], TTL);
        group.commit(0);
        let inner = enter(&group[0], TTL);
        group.take_over(next);
        let error = group.run(inner.durable()).unwrap_err();
        assert_eq!(error.remedy(), remedy, "I1");
    }
}

/// I1. Neither of the deposed leaders has committed its hold.
#[test]
fn no_leader_gives_a_hold_the_number_of_one_that_was_lost() {
    for (was_entered_before, last) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let group = Group::new(HASHED, ALL);
        let _outer = enter(&group[0], TTL);
        drop(was_entered_before.then(|| enter(&group[0], TTL)));
        group.commit(0);
        let lost = [0, 1].map(|leader| {
            let hold = enter(&group[leader], TTL);
            group.take_over(leader + 1);
            hold
        });
        group.take_over(last);
        let long = enter(&group[last], 100 * TTL);
        drop(lost);
        assert!(long.remaining() > 99 * TTL);
        long.release().unwrap();
    }
}

#[test]
fn a_session_enters_its_lease_again_on_the_next_leader() {
    for (group, is_closed) in Group::of_each_routing().into_iter().zip([false, true]) {
        let session = group.client.session(1, TTL).unwrap();
        let enter = || group.run(session.acquire(LONG_NAME).reentrant()).unwrap();
        let first = enter();
        let token = first.token();
        group.take_over(1);
        let further = [enter(), enter()];
        assert_eq!(further.each_ref().map(Lease::token), [token; 2]);
        group.take_over(2);
        let last = enter();
        assert_eq!(last.token(), token);
        for _ in 0..3 {
            group.pass(20, || ());
            group.run(session.keep_alive_async()).unwrap();
        }
        group.run(last.release_async()).unwrap();
        assert!(group[2].validate(LONG_NAME, token).is_ok());
        if is_closed {
            group.run(session.close_async()).unwrap();
        } else {
            group.route(Route::Nowhere);
            group.pass(31, || ());
        }
        assert_eq!(group[2].local_holder(LONG_NAME), Ok(None));
    }
}

#[test]
fn a_lease_is_entered_again_under_any_number_of_leaders() {
    let group = Group::new(HASHED, ALL);
    let outer = enter(&group[0], TTL);
    for lead in 0..600 {
        drop(enter(&group[lead % 3], TTL));
        group.commit(lead % 3);
        group.take_over((lead + 1) % 3);
    }
    assert_eq!(outer.release(), Ok(()));
    assert_eq!(group.lens(), [0; 3]);
}

/// I1.
#[test]
fn no_count_of_holds_or_epochs_gives_a_lost_hold_the_number_of_a_new_one() {
    for (holds, leads) in [(70_000, 1), (1, 70)] {
        let group = Group::new(HASHED, ALL);
        let _outer = enter(&group[0], TTL);
        group.commit(0);
        let lost: Vec<_> = (0..holds).map(|_| enter(&group[0], TTL)).collect();
        (0..leads).for_each(|_| group.usurp(0));
        let long = enter(&group[0], 100 * TTL);
        drop(lost);
        assert!(long.remaining() > 99 * TTL);
    }
}
