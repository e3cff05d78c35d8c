//! A frozen shard, and a move that is called off.

use tenure::{LiftError, RevokeError, ValidateError};
use tenure_test_support::observed::kinds;

use super::*;

#[test]
fn a_frozen_shard_refuses_grants_and_calls_by_token_and_thaws_as_it_was() {
    let (node, _) = two_shards();
    let shard = node.shard(0);
    let mut reader = shard.acquire("s", 1, TTL).shared().try_now().unwrap();
    let lease = shard.try_acquire("a", 1, TTL).unwrap();
    drop(shard.acquire("kept", 1, TTL).min_hold(TTL).try_now());
    let (token, before) = (lease.token(), node.checkpoint());
    node.freeze(0).unwrap();

    let (state, epoch) = (ShardState::Frozen, 1);
    let unrenewed = Err(RenewError::NotServed { state, epoch });
    assert_eq!(shard.renew("a", token, TTL).map(drop), unrenewed);
    assert_eq!(shard.set_ttl("a", token, SECOND).map(drop), unrenewed);
    assert_eq!(shard.transfer("a", token, 2), unrenewed);
    assert_eq!(
        shard.release("a", token),
        Err(ReleaseError::NotServed { state, epoch })
    );
    assert_eq!(
        shard.validate("a", token),
        Err(ValidateError::NotServed { state, epoch })
    );
    assert_eq!(
        shard.revoke("a"),
        Err(RevokeError::NotServed { state, epoch })
    );
    assert_eq!(
        shard.lift_delay("kept"),
        Err(LiftError::NotServed { state, epoch })
    );
    assert_eq!(
        shard.holder("a"),
        Err(ValidateError::NotServed { state, epoch })
    );
    let refused = Err(not_served(state, epoch));
    assert_eq!(reader.upgrade(TTL).wait(), refused);
    assert_eq!(shard.replace("a", 2, TTL).map(drop), refused);
    assert_eq!(
        shard.acquire("a", 1, TTL).reentrant().wait().map(drop),
        refused
    );

    node.thaw(0, 1).unwrap();
    assert_eq!(node.checkpoint(), before);
    lease.renew(2 * TTL).unwrap();
    lease.release().unwrap();
    reader.upgrade(TTL).wait().unwrap();
}

/// After its export, a lease may be released on the next node. So its copy must refuse no caller.
#[test]
fn a_frozen_shard_names_no_holder_and_other_shards_still_do() {
    let locks = LockManager::builder;
    let by_hash = (Routing::Hashed { slots: 4 }, Span::from(0..4));
    for (routing, span) in [by_hash, (Routing::Ranges, Span::keys("", ""))] {
        for locks in [
            locks(),
            locks().introspection(true),
            locks().max_keys(1_000),
        ] {
            let node = Node::builder("test", routing).locks(locks).build().unwrap();
            node.open(span.clone(), 1).unwrap();
            // So many that some share a bucket; short names, and long ones.
            let keys: Vec<_> = (0..200)
                .map(|n| format!("{n:0>0$}", 3 + n % 2 * 30))
                .collect();
            for (number, key) in keys.iter().enumerate() {
                let acquire = node.acquire(key, 1, TTL);
                match number % 5 {
                    0 => _ = acquire.shared().try_now().unwrap().detach(),
                    1 => _ = acquire.reentrant().try_now().unwrap().detach(),
                    2 => drop(acquire.min_hold(TTL).try_now().unwrap()),
                    _ => _ = acquire.try_now().unwrap().detach(),
                }
            }
            node.freeze(span.clone()).unwrap();
            let refused = Err(not_served(ShardState::Frozen, 1));
            for key in &keys {
                let ask = || node.acquire(key, 2, TTL);
                assert_eq!(node.try_acquire(key, 2, TTL).map(drop), refused, "{key}");
                assert_eq!(ask().try_now().map(drop), refused, "{key}");
                assert_eq!(ask().shared().try_now().map(drop), refused, "{key}");
                assert_eq!(ask().lock_delay(TTL).try_now().map(drop), refused, "{key}");
                assert_eq!(ask().wait().map(drop), refused, "{key}");
                assert_eq!(
                    node.acquire_all([key], 2, TTL).wait().map(drop),
                    refused,
                    "{key}"
                );
                let mut transaction = node.transaction(2, TTL);
                assert_eq!(
                    transaction.try_lock(key, Mode::Exclusive).map(drop),
                    refused,
                    "{key}"
                );
            }
        }
    }
    let (node, _) = two_shards();
    let _lease = node.shard(1).try_acquire("a", 1, TTL).unwrap();
    node.freeze(0).unwrap();
    let refusal = node.shard(1).try_acquire("a", 2, TTL).unwrap_err();
    assert!(matches!(refusal, AcquireError::Held { .. }), "{refusal}");
}

#[test]
fn a_hold_is_not_upgraded_by_another_one_and_batches_report_the_export() {
    let (node, _) = two_shards();
    let enter = |mode| {
        node.shard(0)
            .acquire("a", 1, TTL)
            .mode(mode)
            .reentrant()
            .try_now()
            .unwrap()
    };
    let (outer, mut inner) = (enter(Mode::Exclusive), enter(Mode::Shared));
    node.freeze(0).unwrap();
    node.export(0, 2).unwrap();
    assert_eq!(
        inner.upgrade(TTL).wait(),
        Err(not_served(ShardState::Frozen, 1))
    );
    let released = tenure::Lease::release_many([outer, inner]);
    assert!(matches!(
        released[..],
        [
            Err(ReleaseError::NotServed { .. }),
            Err(ReleaseError::NotServed { .. })
        ]
    ));
}

#[test]
fn waiters_and_upgrades_keep_their_places_until_the_shard_thaws_or_closes() {
    for (thaws, is_exported) in [(true, false), (true, true), (false, false), (false, true)] {
        let (node, _) = two_shards();
        let ask = |owner: u64| node.shard(0).acquire("a", owner, TTL);
        let [mut one, two] = [1, 2].map(|owner| ask(owner).shared().try_now().unwrap());
        let mut upgrade = Task::pending(one.upgrade(TTL));
        let [mut first, mut second] = [3, 4].map(|owner| Task::pending(ask(owner)));
        node.freeze(0).unwrap();
        drop(two);
        if is_exported {
            node.export(0, 2).unwrap();
        }
        assert_eq!((upgrade.wakes(), first.wakes(), node.waiting()), (0, 0, 3));
        if thaws {
            node.thaw(0, 3).unwrap();
            assert!(matches!(upgrade.poll(), Some(Ok(()))));
            drop(upgrade);
            drop(one);
            assert!(second.poll().is_none());
            assert!(matches!(first.poll(), Some(Ok(_))));
            assert!(matches!(second.poll(), Some(Ok(_))));
        } else {
            node.close(0).unwrap();
            let refused = Some(Err(not_served(ShardState::Closed, 1)));
            assert!(matches!(upgrade.poll(), Some(Err(_))));
            assert_eq!(first.poll().map(|answer| answer.map(drop)), refused);
        }
    }
}

#[test]
fn a_guard_that_releases_in_a_frozen_shard_is_told_that_the_export_may_have_it() {
    let (node, _) = two_shards();
    let lease = node.shard(0).try_acquire("a", 1, TTL).unwrap();
    node.freeze(0).unwrap();
    assert_eq!(node.export(0, 2).unwrap().len(), 1);
    assert!(matches!(
        lease.release(),
        Err(ReleaseError::NotServed { .. })
    ));
    node.thaw(0, 3).unwrap();
    assert_eq!(node.shard(0).holder("a"), Ok(None));
}

/// I3. I5: after the export, no holder is told a later deadline than that has.
#[test]
fn locks_that_are_renewed_come_out_of_any_freeze_alive() {
    for is_exported in [false, true] {
        let (node, clock) = two_shards();
        let (shard, long) = (node.shard(0), 100 * TTL);
        let automatic = shard
            .acquire("a", 1, TTL)
            .auto_renew(long)
            .try_now()
            .unwrap();
        let (by_guard, lasting) = (
            shard.try_acquire("b", 1, TTL).unwrap(),
            shard.try_acquire("c", 1, long).unwrap(),
        );
        let by_token = shard.try_acquire("d", 1, TTL).unwrap().detach();
        let session = shard.session(1, TTL).unwrap();
        let in_session = session.try_acquire("e").unwrap();
        let (mut renewed, mut beating) = (
            shard.transaction(2, TTL).auto_renew(long),
            shard.transaction(3, TTL),
        );
        renewed.try_lock("f", Mode::Exclusive).unwrap();
        renewed
            .try_lock_range(&shard.space("index"), 1..9, Mode::Shared)
            .unwrap();
        beating.try_lock("g", Mode::Exclusive).unwrap();
        let left_alone = shard.try_acquire("h", 1, TTL).unwrap();
        node.freeze(0).unwrap();
        if is_exported {
            node.export(0, 2).unwrap();
        }
        for _ in 0..200 {
            clock.advance(SECOND);
            node.advance();
            let confirmed = [
                by_guard.renew(TTL).is_ok(),
                session.keep_alive().is_ok(),
                beating.keep_alive().is_ok(),
                automatic.is_live(),
            ];
            assert_eq!(confirmed, [!is_exported; 4]);
            assert!(shard.renew("d", by_token, TTL).is_err());
        }
        node.thaw(0, 3).unwrap();
        assert!(
            [automatic, by_guard, lasting, in_session]
                .iter()
                .all(tenure::Lease::is_live)
        );
        assert!(shard.validate("d", by_token).is_ok() && !left_alone.is_live());
        assert!(session.keep_alive().is_ok());
        assert_eq!((renewed.commit(), beating.commit()), (Ok(()), Ok(())));
    }
}

#[test]
fn a_waiter_that_is_polled_after_the_move_gets_the_token_of_its_lease() {
    let (from, clock) = two_shards();
    let (to, held) = (
        node(BY_CALLER, &clock),
        from.shard(0).try_acquire("a", 1, TTL),
    );
    let mut waiter = Task::pending(from.shard(0).acquire("a", 2, TTL));
    drop(held);
    move_shard(&from, &to, 0, 2);
    let lease = waiter.granted();
    assert_eq!(to.shard(0).release("a", lease.token()), Ok(()));
}

/// I1: after an export the new node may grant the key to another owner, also before the old one has
/// closed the shard.
#[test]
fn no_guard_is_live_while_its_shard_is_exported() {
    let slots = (Routing::Hashed { slots: 1 }, Span::from(0));
    for (routing, shard) in [slots, (Routing::Ranges, Span::keys("", ""))] {
        let clock = ManualClock::new();
        let (here, there) = (node(routing, &clock), node(routing, &clock));
        here.open(&shard, 1).unwrap();
        let lease = here.try_acquire("a", 1, TTL).unwrap();
        let session = here.session(1, TTL).unwrap();
        let in_session = session.try_acquire("b").unwrap();
        let all = here.acquire_all(["c", "d"], 1, TTL).wait().unwrap();
        let live = || [lease.is_live(), in_session.is_live(), all.is_live()];
        here.freeze(&shard).unwrap();
        assert_eq!((live(), lease.remaining()), ([true; 3], TTL));

        here.export(&shard, 2).unwrap();
        assert_eq!((live(), lease.remaining()), ([false; 3], Duration::ZERO));
        here.thaw(&shard, 3).unwrap();
        assert_eq!((live(), lease.remaining()), ([true; 3], TTL));

        here.freeze(&shard).unwrap();
        there.import(&here.export(&shard, 4).unwrap(), 4).unwrap();
        there.release("a", lease.token()).unwrap();
        let successor = there.try_acquire("a", 2, TTL).unwrap();
        assert!(successor.is_live() && !lease.is_live());
    }
}

#[test]
fn no_leader_leads_while_its_shard_is_exported() {
    let node = node(Routing::Hashed { slots: 1 }, &ManualClock::new());
    node.open(0, 1).unwrap();
    let election = tenure::recipes::Election::new(&node, "leader");
    let term = election.campaign(1, TTL).try_now().unwrap();
    node.freeze(0).unwrap();
    assert!(term.is_leader());
    node.export(0, 2).unwrap();
    assert!(!term.is_leader() && term.remaining().is_zero());
}

/// The old node does not answer from its copy.
#[test]
fn a_move_is_no_expiry_and_no_revocation() {
    let (from, clock) = two_shards();
    let (to, mut events) = (node(BY_CALLER, &clock), from.events(100));
    let [short, long] = [("a", SECOND), ("b", TTL)]
        .map(|(key, ttl)| from.shard(0).try_acquire(key, 1, ttl).unwrap());
    let mut lost = Task::pending(long.lost());
    from.freeze(0).unwrap();
    to.import(&from.export(0, 2).unwrap(), 2).unwrap();
    assert_eq!((lost.wakes(), lost.poll()), (1, Some(tenure::Loss::Moved)));
    to.shard(0).renew("a", short.token(), TTL).unwrap();
    clock.advance(2 * SECOND);
    assert!(from.take_expired().is_empty());
    assert_eq!(from.iter().count(), 0);
    from.close(0).unwrap();
    let mut ends = kinds(&mut events);
    ends.retain(|&kind| kind != tenure::EventKind::Granted);
    assert_eq!(
        ends,
        [tenure::EventKind::Moved, tenure::EventKind::Reclaimed].repeat(2)
    );
}

#[test]
fn a_waiter_for_a_free_permit_of_a_frozen_shard_is_in_no_deadlock() {
    let (clock, permit) = (ManualClock::new(), Mode::Permit { of: 2 });
    let node = node(BY_CALLER, &clock);
    node.open(0, 1).unwrap();
    let [pool, row] = ["pool", "row"].map(|name| node.shard(0).key(name));
    let [mut first, mut second, mut third] = [1, 2, 3].map(|owner| node.transaction(owner, TTL));
    first.try_lock(pool, permit).unwrap();
    second.try_lock(pool, permit).unwrap();
    third.try_lock(row, Mode::Exclusive).unwrap();
    let mut for_row = Task::pending(second.lock(row, Mode::Exclusive));
    let mut for_permit = Task::pending(third.lock(pool, permit));
    node.freeze(0).unwrap();
    first.commit().unwrap();
    clock.advance(TTL / 2);
    node.advance();
    node.thaw(0, 2).unwrap();
    assert!(matches!(for_permit.poll(), Some(Ok(_))));
    assert!(for_row.poll().is_none());
}
