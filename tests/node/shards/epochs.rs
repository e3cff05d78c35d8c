//! Opening, closing, splitting and merging; tokens rise with epochs.

use tenure::{FencingToken, Loss};
use tenure_test_support::task::{on_wake, waiting};

use super::*;

#[test]
fn a_call_for_a_shard_that_is_not_served_says_its_state_and_epoch() {
    let (node, _) = two_shards();
    let ask = |slot: u32| node.shard(slot).try_acquire("a", 1, TTL).map(drop);
    assert_eq!(ask(2), Err(not_served(ShardState::Closed, 0)));
    assert_eq!(ask(64), Err(not_served(ShardState::Unrouted, 0)));
    assert_eq!(ask(u32::MAX), Err(not_served(ShardState::Unrouted, 0)));
    node.freeze(0).unwrap();
    assert_eq!(ask(0), Err(not_served(ShardState::Frozen, 1)));
    node.close(0).unwrap();
    assert_eq!(ask(0), Err(not_served(ShardState::Closed, 1)));
    assert_eq!(ask(1), Ok(()));
}

#[test]
fn no_way_to_a_lease_passes_a_closed_gate() {
    let node = node(Routing::Hashed { slots: 8 }, &ManualClock::new());
    let closed = Err(not_served(ShardState::Closed, 0));
    let locks: &LockManager = &node;
    let session = locks.session(1, TTL).unwrap();
    let mut events = None;
    // The second round has the thread's state at hand, and the third a subscriber.
    for round in 0..3 {
        assert_eq!(node.try_acquire(1, 1, TTL).map(drop), closed);
        assert_eq!(locks.try_acquire(1, 1, TTL).map(drop), closed);
        assert_eq!(
            locks.acquire(1, 1, TTL).shared().try_now().map(drop),
            closed
        );
        assert_eq!(locks.acquire(1, 1, TTL).wait().map(drop), closed);
        assert_eq!(
            locks.acquire(1, 1, TTL).min_hold(TTL).wait().map(drop),
            closed
        );
        assert_eq!(locks.acquire_all([1, 2], 1, TTL).wait().map(drop), closed);
        assert_eq!(
            locks.try_acquire_many([1], 1, TTL).remove(0).map(drop),
            closed
        );
        assert_eq!(locks.replace(1, 1, TTL).map(drop), closed);
        assert_eq!(session.try_acquire(1).map(drop), closed);
        let mut transaction = locks.transaction(1, TTL);
        assert_eq!(transaction.try_lock(1, Mode::Shared).map(drop), closed);
        events = events.or((round == 1).then(|| locks.events(8)));
    }
    assert!(locks.is_empty());
}

#[test]
fn an_epoch_that_is_not_above_all_earlier_ones_of_a_span_is_refused() {
    let node = node(BY_CALLER, &ManualClock::new());
    node.open(0..16, 5).unwrap();
    assert!(matches!(
        node.open(8..24, 6),
        Err(ShardError::Overlaps { epoch: 5, .. })
    ));
    node.close(0..16).unwrap();
    node.open(4..8, 9).unwrap();
    for (span, known) in [(0..4, 5), (8..24, 5), (0..16, 9)] {
        let stale = ShardError::StaleEpoch { epoch: 5, known };
        assert_eq!(node.open(span, 5), Err(stale));
    }
    assert_eq!(node.open(16..24, 1), Ok(()));
    for epoch in [0, node.max_epoch() + 1, u64::MAX] {
        assert!(matches!(
            node.open(30, epoch),
            Err(ShardError::BadEpoch { .. })
        ));
    }
    for span in [
        Span::slots(40..40),
        Span::slots(60..65),
        Span::keys("a", "b"),
    ] {
        assert!(matches!(
            node.open(span, 1),
            Err(ShardError::BadSpan { .. })
        ));
    }
    assert_eq!(node.shards().len(), 2);
}

/// I2. The first node has not learned that it has lost shard 0.
#[test]
fn tokens_rise_with_the_epoch_whatever_the_epochs_of_other_shards() {
    let (zombie, clock) = two_shards();
    zombie.raise_epoch(1, zombie.max_epoch()).unwrap();
    let successor = node(BY_CALLER, &clock);
    successor.open(0, 2).unwrap();
    let token = |node: &Node, slot: u32| node.shard(slot).try_acquire("a", 1, TTL).unwrap().token();
    let first = token(&successor, 0);
    for _ in 0..5_000 {
        assert!(token(&zombie, 1) > first && token(&zombie, 0) < first);
    }
}

#[test]
fn tokens_are_not_raised_on_request() {
    let (node, _) = two_shards();
    let (key, high) = (node.shard(0).key("a"), FencingToken::new(5 << 43).unwrap());
    let refused = node.acquire(key, 1, TTL).at_least(high).try_now().map(drop);
    assert_eq!(refused, Err(AcquireError::EpochExhausted { epoch: 1 }));
    let lease = node.try_acquire(key, 1, TTL).unwrap();
    let raised = node.renew_at_least(key, lease.token(), TTL, high);
    assert!(matches!(raised, Err(RenewError::RaiseTooFar { .. })));
    assert!(node.shard(1).try_acquire("a", 1, TTL).unwrap().token() < high);
    assert!(node.shards()[0].tokens_left > 1 << 42);
}

#[test]
fn guards_and_waiters_go_on_through_a_split_and_a_merge() {
    let node = node(Routing::Hashed { slots: 64 }, &ManualClock::new());
    node.open(0..64, 1).unwrap();
    let held: Vec<_> = (0..100)
        .map(|key| node.try_acquire(key, 1, TTL).unwrap())
        .collect();
    let mut waiter = Task::pending(node.acquire(0, 2, TTL));
    node.split(0..20, 20..64, 2).unwrap();
    let stats = node.shard_stats();
    let left = (0..100).filter(|key| node.slot_of(key) < Some(20)).count();
    assert_eq!((stats[0].1.leases, stats[1].1.leases), (left, 100 - left));
    assert_eq!(stats[0].1.waiters + stats[1].1.waiters, 1);
    assert!(matches!(
        node.merge(0..20, 20..64, 2),
        Err(ShardError::StaleEpoch { .. })
    ));
    assert!(matches!(
        node.merge(0..20, 21..64, 3),
        Err(ShardError::BadSpan { .. })
    ));
    node.merge(0..20, 20..64, 3).unwrap();
    for lease in held {
        lease.renew(TTL).unwrap();
        lease.release().unwrap();
    }
    assert_eq!(waiter.granted().token().get() >> 43, 3);
}

#[test]
fn a_shard_that_closes_answers_its_waiters_and_leaves_nothing() {
    let (node, _) = two_shards();
    let (shard, other) = (
        node.shard(0),
        node.shard(1).try_acquire("a", 9, TTL).unwrap(),
    );
    let plain = shard.try_acquire("a", 1, TTL).unwrap();
    let delayed = shard
        .acquire("b", 1, TTL)
        .lock_delay(TTL)
        .try_now()
        .unwrap();
    let quiet = shard.try_acquire("c", 1, TTL).unwrap();
    let mut waiter = Task::pending(shard.acquire("a", 2, TTL));
    let mut lost = Task::pending(plain.lost());
    node.close(0).unwrap();
    assert_eq!((waiter.wakes(), lost.poll()), (1, Some(Loss::Revoked)));
    assert!(matches!(
        waiter.poll(),
        Some(Err(AcquireError::NotServed { epoch: 1, .. }))
    ));
    assert!(!delayed.is_live() && !quiet.is_live() && other.is_live());
    assert!(matches!(quiet.renew(TTL), Err(RenewError::Expired { .. })));
    assert_eq!((node.len(), node.waiting()), (1, 0));
    node.open(0, 2).unwrap();
    assert!(shard.try_acquire("b", 2, TTL).unwrap().token() > delayed.token());
}

#[test]
fn a_waker_may_change_shards() {
    let (node, _) = two_shards();
    let _held = node.shard(0).try_acquire("a", 1, TTL).unwrap();
    let theirs = node.clone();
    let waker = on_wake(move || theirs.open(0, 2).unwrap());
    let _waiter = waiting(node.shard(0).acquire("a", 2, TTL), &waker);
    node.close(0).unwrap();
    assert_eq!(node.shard(0).info().unwrap().state, ShardState::Open, "I10");
}
