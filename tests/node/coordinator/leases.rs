//! Leases, sets of leases and sessions on other nodes.

use std::pin::{Pin, pin};
use std::task::Poll;

use tenure::{
    AcquireError, DurableError, FencingToken, Lease, Loss, Mode, ReleaseError, RenewError,
};
use tenure_test_support::setup::less_drift;

use crate::coordinator::world::{CLIENT, STEP, TTL, World, poll};

#[test]
fn a_lease_has_all_its_calls_across_moves() {
    for at in [CLIENT, 0] {
        let world = World::instant();
        let (node, key) = (
            &world.nodes[at],
            "a key whose name is too long for its identity",
        );
        let mut lease = node.try_acquire(key, 1, TTL).unwrap();
        let (first, lost) = (lease.token(), lease.lost());
        assert!(
            matches!(node.try_acquire(key, 2, TTL), Err(AcquireError::Held { token, .. }) if token == first)
        );
        lease.renew(10 * TTL).unwrap();
        world.pass(4 * TTL);
        world.relocate(0, 1);
        assert!(lease.is_live() && lease.remaining() > 5 * TTL);
        assert_eq!(lease.durable().wait(), Err(DurableError::NoJournal));

        lease.downgrade().unwrap();
        let reader = node.acquire(key, 2, TTL).shared().try_now().unwrap();
        assert_eq!(
            lease.upgrade(TTL).wait_timeout(std::time::Duration::ZERO),
            Err(AcquireError::TimedOut)
        );
        assert_eq!(lease.mode(), Mode::Shared);
        let mut upgrade = lease.upgrade(TTL);
        assert!(poll(Pin::new(&mut upgrade)).is_pending());
        world.relocate(0, 2);
        drop(reader);
        world.run(upgrade).unwrap();
        assert!(lease.token() > first && lost.now().is_none());
        assert_eq!(
            node.validate(key, lease.token()).unwrap().mode,
            Mode::Exclusive
        );
        lease.release().unwrap();
        assert_eq!((world.locks(), lost.now()), (0, Some(Loss::Released)));
    }
}

#[test]
fn a_grant_and_a_renewal_survive_a_failover() {
    let world = World::new(true);
    let lease = world
        .run(world.client().acquire("k", 1, TTL).try_async())
        .unwrap();
    world.relocate(1, 2);
    let until = world.run(lease.renew_async(10 * TTL)).unwrap();
    world.pass(5 * TTL);
    world.relocate(1, 0);
    assert!(world.run(lease.durable()).unwrap() >= until);
    world.run(lease.release_async()).unwrap();
    world.relocate(1, 1);
    world.settle();
    assert_eq!(world.nodes[1].local_holder("k"), Ok(None));
}

#[test]
fn the_options_of_a_lease_reach_its_shard_and_move_with_it() {
    for has_journals in [false, true] {
        let world = World::new(has_journals);
        let acquire = |key| world.client().acquire(key, 1, TTL);
        let expired = world.run(acquire("j").lock_delay(3 * TTL)).unwrap();
        let released = world.run(acquire("k").lock_delay(3 * TTL)).unwrap();
        world
            .run(
                world
                    .run(acquire("l").min_hold(3 * TTL))
                    .unwrap()
                    .release_async(),
            )
            .unwrap();
        let _permits = [(); 2].map(|()| world.run(acquire("m").permit(2)).unwrap());
        world.relocate(1, 2);
        assert!(matches!(
            world.run(acquire("m").permit(2).try_async()),
            Err(AcquireError::Held { .. })
        ));
        drop(released);
        world.pass(2 * TTL);
        drop(expired);
        for (key, is_delayed) in [("j", true), ("k", false), ("l", true)] {
            let answer = world.run(acquire(key).try_async());
            assert_eq!(
                matches!(answer, Err(AcquireError::Delayed { .. })),
                is_delayed,
                "{key} {has_journals}"
            );
        }
        let high = acquire("n").at_least(FencingToken::new(1 << 60).unwrap());
        assert!(matches!(
            world.run(high.try_async()),
            Err(AcquireError::EpochExhausted { .. })
        ));
        assert!(matches!(
            world.run(acquire("n").permit(0)),
            Err(AcquireError::Permits { of: 0 })
        ));
    }
}

#[test]
fn a_reentrant_lease_ends_with_its_last_hold() {
    let world = World::instant();
    let enter = |mode| {
        world
            .client()
            .acquire("k", 1, TTL)
            .mode(mode)
            .reentrant()
            .wait()
    };
    let (outer, inner) = (
        enter(Mode::Exclusive).unwrap(),
        enter(Mode::Shared).unwrap(),
    );
    assert_eq!(outer.token(), inner.token());
    outer.release().unwrap();
    assert_eq!(
        world.nodes[1].validate("k", inner.token()).unwrap().mode,
        Mode::Shared
    );
    assert!(matches!(
        enter(Mode::Exclusive),
        Err(AcquireError::Deadlock { .. })
    ));
    drop(inner);
    assert_eq!(world.locks(), 0);
}

#[test]
fn lost_says_how_a_lease_has_ended() {
    let world = World::instant();
    let acquire = |key| world.client().acquire(key, 1, TTL);
    let leases = [acquire("a"), acquire("k"), acquire("x").auto_renew(3 * TTL)]
        .map(|acquire| acquire.wait().unwrap());
    let lost = leases.each_ref().map(Lease::lost);
    world.nodes[1].revoke("k").unwrap();
    world.pass(TTL + STEP);
    assert_eq!(
        lost.each_ref().map(tenure::Lost::now),
        [Some(Loss::Expired), Some(Loss::Revoked), None]
    );
    world.pass(2 * TTL);
    assert_eq!((lost[2].now(), world.locks()), (Some(Loss::MaxHold), 0));
    assert!(
        Lease::release_many(leases)
            .iter()
            .all(|answer| matches!(answer, Err(ReleaseError::Expired { .. })))
    );
}

#[test]
fn a_lease_that_was_reported_over_stays_over() {
    let world = World::instant();
    let lease = world.client().try_acquire("k", 1, TTL).unwrap();
    let (lost, token) = (lease.lost(), lease.token());
    world.network().cut_off = Some(CLIENT);
    world.nodes[1].renew("k", token, 10 * TTL).unwrap();
    assert_eq!(world.run(lost), Loss::Expired);
    world.network().cut_off = None;
    assert!(!lease.is_live());
    assert_eq!(lease.renew(TTL), Err(RenewError::Expired { token }));
    drop(lease);
    assert_eq!(world.locks(), 0);
}

#[test]
fn calls_by_token_work_from_any_node() {
    let world = World::instant();
    let token = world.client().try_acquire("k", 7, TTL).unwrap().detach();
    world.nodes[0].renew("k", token, 3 * TTL).unwrap();
    world.pass(2 * TTL);
    assert_eq!(world.nodes[2].validate("k", token).unwrap().owner, 7.into());
    world.client().release("k", token).unwrap();
    assert_eq!(
        world.client().release("k", token),
        Err(ReleaseError::Expired { token })
    );
}

#[test]
fn acquire_all_waits_for_keys_on_several_nodes() {
    let world = World::instant();
    world
        .client()
        .try_acquire("k", 2, 3 * TTL)
        .unwrap()
        .detach();
    let all = world
        .run(world.client().acquire_all(["x", "k", "a"], 1, TTL))
        .unwrap();
    assert!(all.deadline() > world.client().now().saturating_add(TTL * 9 / 10));
    all.renew(3 * TTL).unwrap();
    world.pass(2 * TTL);
    assert!(all.is_live() && world.locks() == 3);
    world.nodes[2].revoke("x").unwrap();
    assert_eq!(world.run(all.lost()), Loss::Revoked);
    assert!(matches!(all.release(), Err(ReleaseError::Expired { .. })));
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_heartbeat_of_a_session_takes_one_request_to_each_node() {
    let world = World::instant();
    let session = world.client().session(1, TTL).unwrap();
    let leases = ["a", "b", "k", "l", "x", "y"].map(|key| session.try_acquire(key).unwrap());
    assert!(matches!(
        leases[0].renew(TTL),
        Err(RenewError::InSession { .. })
    ));
    world.network().requests = [0; 4];
    for _ in 0..5 {
        world.pass(TTL / 2);
        session.keep_alive().unwrap();
    }
    assert_eq!(world.network().requests, [5, 5, 5, 0]);
    world.nodes[1].revoke("k").unwrap();
    session.keep_alive().unwrap();
    assert!(session.len() == 5 && !leases[2].is_live() && leases[3].is_live());
    session.close().unwrap();
    assert!(world.locks() == 0 && !leases[3].is_live());
}

#[test]
fn the_end_of_a_session_ends_its_leases_and_its_waits() {
    for expires in [false, true] {
        let world = World::instant();
        let _held = world.nodes[1].try_acquire("k", 2, 10 * TTL).unwrap();
        let session = world.client().session(1, TTL).unwrap();
        world.pass(TTL / 2);
        let lease = session.try_acquire("a").unwrap();
        let (lost, mut waiting) = (lease.lost(), pin!(session.acquire("k")));
        assert!(poll(waiting.as_mut()).is_pending());
        if expires {
            world.pass(TTL / 2 + STEP);
            assert!(lost.now().is_some() && world.nodes[1].waits_for().is_empty());
            // The shard keeps the lease for a TTL from its grant.
            world.pass(TTL / 2);
        } else {
            drop(session);
        }
        assert!(world.locks() == 1 && world.nodes[1].waits_for().is_empty());
        assert!(matches!(
            poll(waiting),
            Poll::Ready(Err(AcquireError::SessionOver))
        ));
        assert_eq!(lost.now(), Some(Loss::SessionOver));
    }
}

#[test]
fn guards_may_outlive_their_node() {
    let world = World::instant();
    let lease = world
        .client()
        .try_acquire("k", 1, TTL)
        .unwrap()
        .into_owned();
    let (lost, mut waiting) = (
        lease.lost(),
        pin!(world.client().acquire("k", 2, TTL).into_owned()),
    );
    assert!(poll(waiting.as_mut()).is_pending());
    drop(world);
    assert!(matches!(
        poll(waiting),
        Poll::Ready(Err(AcquireError::Closed))
    ));
    assert_eq!(
        (lost.now(), lease.release()),
        (Some(Loss::Closed), Err(ReleaseError::Closed))
    );
}

#[test]
fn a_failover_during_a_downgrade_leaves_the_lease_in_force() {
    let world = World::new(true);
    let mut lease = world.run(world.client().acquire("k", 1, TTL)).unwrap();
    world.network().is_instant = true;
    assert!(poll(pin!(lease.downgrade_async())).is_pending());
    world.relocate(1, 1);
    world.pass(TTL / 2);
    assert_eq!(
        world.nodes[1].validate("k", lease.token()).unwrap().mode,
        Mode::Shared
    );
}

#[test]
fn the_options_of_a_hold_are_its_own() {
    let world = World::instant();
    let enter = || world.client().acquire("k", 1, TTL).reentrant();
    let (outer, inner) = (
        enter().wait().unwrap(),
        enter().auto_renew(10 * TTL).wait().unwrap(),
    );
    enter().lock_delay(TTL).wait().unwrap().release().unwrap();
    world.pass(2 * TTL);
    inner.release().unwrap();
    world.pass(TTL + STEP);
    assert!(!outer.is_live());
}

#[test]
fn a_check_finds_that_a_lease_was_shortened() {
    let world = World::instant();
    let lease = world.client().try_acquire("k", 1, 10 * TTL).unwrap();
    world.nodes[1].set_ttl("k", lease.token(), TTL).unwrap();
    assert_eq!(lease.remaining(), less_drift(TTL));
}

#[test]
fn no_call_stays_with_a_leader_that_is_cut_off_from_its_log() {
    for case in 0..18 {
        let world = World::new(true);
        world.network().follows_leaders = true;
        world.network().polls = case % 2 == 0;
        world.network().reaches_clients = true;
        let lease = world
            .run(world.client().acquire("k", 1, 100 * TTL))
            .unwrap();
        // The transport's turn differs.
        for _ in 0..case / 6 {
            world.run(lease.durable()).unwrap();
        }
        world.network().cut_off = Some(1);
        world.relocate(1, 2);
        world.settle();
        let next = world.client().acquire("k", 2, TTL);
        if case % 3 == 0 {
            world.run(lease.release_async()).unwrap();
            continue;
        }
        world.run(world.nodes[2].revoke_async("k")).unwrap();
        let granted = if case % 3 == 1 {
            world.run(next)
        } else {
            world.run(next.try_async())
        };
        assert!(granted.is_ok(), "case {case}: {granted:?}");
    }
}

#[test]
fn a_session_that_is_cut_off_expires_with_its_leases() {
    let world = World::new(true);
    let session = world.client().session(1, TTL).unwrap();
    let (lost, _lease) = (session.lost(), world.run(session.acquire("k")).unwrap());
    world.network().cut_off = Some(CLIENT);
    while session.is_live() {
        assert_eq!(world.locks(), 1);
        world.run(session.keep_alive_async()).unwrap_err();
    }
    assert_eq!(lost.now(), Some(Loss::SessionOver));
}

#[test]
fn a_release_whose_shard_has_forgotten_it_reports_no_loss() {
    let world = World::new(false);
    world.connect(10 * TTL);
    let lease = world.run(world.client().acquire("k", 1, TTL)).unwrap();
    let mut release = pin!(lease.release_async());
    assert!(poll(release.as_mut()).is_pending());
    world.deliver(&world.take()[0]);
    world.network().cut_off = Some(CLIENT);
    world.pass(3 * TTL);
    world.network().cut_off = None;
    assert_eq!(world.run(release), Err(ReleaseError::Unanswered));
}

#[test]
fn a_late_copy_of_its_request_does_not_undo_a_downgrade() {
    let world = World::new(false);
    let mut request = pin!(world.client().acquire("k", 1, TTL));
    assert!(poll(request.as_mut()).is_pending());
    let copies = world.take();
    let mut lease = world.run(request).unwrap();
    world.run(lease.downgrade_async()).unwrap();
    for copy in &copies {
        world.deliver(copy);
    }
    let held = world.nodes[1].validate("k", lease.token()).unwrap();
    assert_eq!((held.mode, held.token), (Mode::Shared, lease.token()));
}

#[test]
fn a_guard_does_not_count_on_the_mode_of_an_upgrade_that_it_has_given_up() {
    let world = World::new(false);
    let request = world.client().acquire("k", 1, TTL).shared();
    let mut lease = world.run(request).unwrap();
    assert!(poll(pin!(lease.upgrade(TTL))).is_pending());
    let upgrade_and_weakening = world.take();
    world.deliver(&upgrade_and_weakening[0]);
    // The renewal overtakes the weakening.
    {
        let mut renewal = pin!(lease.renew_async(TTL));
        assert!(poll(renewal.as_mut()).is_pending());
        world.settle();
        assert!(matches!(poll(renewal), Poll::Ready(Ok(_))));
    }
    let share = || world.nodes[1].acquire("k", 2, TTL).shared().try_now();
    assert!(share().is_err());
    world.deliver(&upgrade_and_weakening[1]);
    let _other = share().unwrap();
    assert_eq!(lease.mode(), Mode::Shared);
}

#[test]
fn a_guard_counts_on_the_mode_of_another_hold_only_while_that_has_a_guard() {
    let world = World::instant();
    let enter = |mode| {
        let request = world.client().acquire("k", 1, TTL).mode(mode);
        request.reentrant().try_now().unwrap()
    };
    let near = enter(Mode::Exclusive);
    let token = enter(Mode::Exclusive).detach();
    let reader = enter(Mode::Shared);
    assert_eq!(reader.mode(), Mode::Exclusive);
    drop(near);
    reader.renew(TTL).unwrap();
    world.nodes[0].release("k", token).unwrap();
    let request = world.client().acquire("k", 2, TTL);
    let _other = request.shared().try_now().unwrap();
    assert_eq!(reader.mode(), Mode::Shared);
}

#[test]
fn the_guards_of_a_lease_count_on_each_others_upgrades() {
    let world = World::instant();
    let enter = || {
        let request = world.client().acquire("k", 1, TTL).shared();
        request.reentrant().try_now().unwrap()
    };
    let first = world.client().acquire("k", 1, TTL).shared();
    let first = first.try_now().unwrap();
    // Each upgrade gives the lease another token, and the first guard keeps its own.
    for _ in 0..2 {
        let mut writer = enter();
        world.run(writer.upgrade(TTL)).unwrap();
        let later = enter();
        assert!(writer.token() > first.token());
        assert_eq!([first.mode(), later.mode()], [Mode::Exclusive; 2]);
        drop(writer);
        assert_eq!([first.mode(), later.mode()], [Mode::Shared; 2]);
    }
    // A later lease of the owner is another one.
    world.client().revoke("k").unwrap();
    let mut other = enter();
    world.run(other.upgrade(TTL)).unwrap();
    assert_eq!(first.mode(), Mode::Shared);
}

#[test]
fn a_session_counts_and_ends_a_lease_whose_guards_have_two_tokens() {
    let world = World::new(true);
    let session = world.client().session(1, TTL).unwrap();
    let enter = || world.run(session.acquire("k").shared().reentrant());
    let _first = enter().unwrap().into_owned();
    let mut second = enter().unwrap().into_owned();
    world.run(second.upgrade(TTL)).unwrap();
    assert_eq!(session.len(), 1);
    assert_eq!(world.run(session.close_async()), Ok(()));
    assert_eq!(world.locks(), 0);
}

#[test]
fn an_upgrade_whose_reply_is_taken_after_its_deadline_fails() {
    let world = World::instant();
    let share = |owner| world.client().acquire("k", owner, TTL).shared().try_now();
    let (mut lease, other) = (share(1).unwrap(), share(2).unwrap());
    let token = lease.token();
    let mut upgrade = pin!(lease.upgrade(TTL));
    assert!(poll(upgrade.as_mut()).is_pending());
    other.release().unwrap();
    world.pass(2 * TTL);
    let next = world.client().try_acquire("k", 3, TTL).unwrap();
    assert_eq!(world.run(upgrade), Err(AcquireError::Lapsed { token }));
    assert!(next.is_live());
}

#[test]
fn a_set_keeps_its_first_key_while_it_waits_for_the_next() {
    let world = World::instant();
    let client = world.client();
    let mut keys = ["a", "x"];
    keys.sort_by_key(|key| client.key(*key));
    let last = client.try_acquire(keys[1], 9, 10 * TTL).unwrap();
    let mut set = pin!(client.acquire_all(keys, 2, TTL));
    assert!(world.run_for(3 * TTL, set.as_mut()).is_none());
    let refusal = client.try_acquire(keys[0], 3, TTL).unwrap_err();
    assert!(matches!(refusal, AcquireError::Held { .. }), "{refusal:?}");
    last.release().unwrap();
    assert!(world.run(set).unwrap().is_live());
}

#[test]
fn in_a_cycle_across_nodes_the_transaction_fails_and_not_the_set() {
    let world = World::instant();
    let client = world.client();
    let order = |key: &&str| client.key(*key);
    let mut keys = ["a", "x"];
    keys.sort_by_key(order);
    let mut work = client.transaction(1, TTL);
    work.try_lock(keys[1], Mode::Exclusive).unwrap();
    // The set is the younger one, and closes the cycle when it gets its first key.
    let first = client.try_acquire(keys[0], 9, TTL).unwrap();
    let mut set = pin!(client.acquire_all(keys, 2, TTL));
    assert!(poll(set.as_mut()).is_pending());
    let mut waits = Box::pin(work.lock(keys[0], Mode::Exclusive));
    assert!(poll(waits.as_mut()).is_pending());
    world.pass(TTL / 10);
    first.release().unwrap();
    let failure = world.run(std::future::poll_fn(|context| {
        assert!(set.as_mut().poll(context).is_pending(), "the set waits on");
        waits.as_mut().poll(context)
    }));
    assert!(matches!(failure, Err(AcquireError::Deadlock { .. })));
    drop(waits);
    drop(work);
    assert!(world.run(set).unwrap().is_live());
}
