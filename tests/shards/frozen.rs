//! A frozen shard, and a move that is called off.

use tenure::{LiftError, RevokeError, ValidateError};

use super::*;

#[test]
fn a_frozen_shard_refuses_every_change_and_thaws_as_it_was() {
    let (node, _) = two_shards();
    let shard = node.shard(0);
    let mut reader = shard.acquire("s", 1, TTL).shared().try_now().unwrap();
    let mut lease = shard.try_acquire("a", 1, TTL).unwrap();
    drop(shard.acquire("kept", 1, TTL).min_hold(TTL).try_now());
    let (token, before) = (lease.token(), node.checkpoint());
    node.freeze(0).unwrap();

    let (state, epoch) = (ShardState::Frozen, 1);
    let unrenewed = Err(RenewError::NotServed { state, epoch });
    assert_eq!(lease.renew(2 * TTL).map(drop), unrenewed);
    assert_eq!(lease.downgrade(), unrenewed);
    assert_eq!(shard.renew("a", token, 2 * TTL).map(drop), unrenewed);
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
    assert_eq!(shard.holder("a").map_err(|it| it.state), Err(state));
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

#[test]
fn an_entry_is_not_upgraded_by_another_one_and_batches_report_the_freeze() {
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
fn waiters_and_upgrades_are_answered_by_the_freeze() {
    let (node, _) = two_shards();
    let share = |owner: u64| {
        node.shard(0)
            .acquire("a", owner, TTL)
            .shared()
            .try_now()
            .unwrap()
    };
    let (mut one, _two) = (share(1), share(2));
    let mut upgrade = Task::pending(one.upgrade(TTL));
    let mut waiter = Task::pending(node.shard(0).acquire("a", 3, TTL));
    let _held = node.shard(1).try_acquire("a", 1, TTL).unwrap();
    let mut elsewhere = Task::pending(node.shard(1).acquire("a", 3, TTL));
    node.freeze(0).unwrap();
    let refused = Some(Err(not_served(ShardState::Frozen, 1)));
    assert_eq!(
        (upgrade.wakes(), waiter.wakes(), elsewhere.wakes()),
        (1, 1, 0)
    );
    assert_eq!(upgrade.poll(), refused);
    assert_eq!(waiter.poll().map(|it| it.map(drop)), refused);
    assert!(elsewhere.poll().is_none());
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

/// I5: the holder must not be told a later deadline than the export has.
#[test]
fn nothing_prolongs_a_lease_of_a_frozen_shard() {
    let (node, clock) = two_shards();
    let renewed = node
        .shard(0)
        .acquire("a", 1, TTL)
        .auto_renew(100 * TTL)
        .try_now()
        .unwrap();
    let session = node.shard(0).session(1, TTL).unwrap();
    let in_session = session.try_acquire("b").unwrap();
    let beside = session.try_acquire(node.shard(1).key("b")).unwrap();
    node.freeze(0).unwrap();
    for _ in 0..30 {
        assert!(renewed.is_live() && in_session.is_live());
        clock.advance(SECOND);
        node.advance();
        assert!(session.keep_alive().is_err());
    }
    assert!(!renewed.is_live() && !in_session.is_live() && beside.is_live());
    node.thaw(0, 1).unwrap();
    assert!(session.keep_alive().is_err(), "it has lost a lease");
    assert_eq!(
        session.take_moved(),
        [(in_session.key(), in_session.token())]
    );
}

#[test]
fn sessions_and_automatic_renewals_go_on_after_a_thaw() {
    let (node, clock) = two_shards();
    let renewed = node
        .shard(0)
        .acquire("a", 1, TTL)
        .auto_renew(100 * TTL)
        .try_now()
        .unwrap();
    let session = node.shard(0).session(1, TTL).unwrap();
    let in_session = session.try_acquire("b").unwrap();
    node.freeze(0).unwrap();
    for second in 0..100 {
        clock.advance(SECOND);
        node.advance();
        if second == 15 {
            node.thaw(0, 1).unwrap();
        }
        assert_eq!(session.keep_alive().is_ok(), second >= 15);
    }
    assert!(renewed.is_live() && in_session.is_live());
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
    let lease = waiter.poll().unwrap().unwrap();
    assert_eq!(to.shard(0).release("a", lease.token()), Ok(()));
}

/// I1: after an export the new node may grant the key to another owner, also before the old one has closed the shard.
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
