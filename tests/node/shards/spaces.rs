//! A move looks at the spaces of its shard only, and finds all of them.

use tenure::Transaction;
use tenure_test_support::clock::ProbedClock;

use super::*;

/// The positions from `first` hundred on, and below `end` hundred.
fn hundreds(first: u64, end: u64) -> Span {
    Span::keys((100 * first).to_be_bytes(), (100 * end).to_be_bytes())
}

fn lock<'n>(node: &'n Node, space: impl tenure::ToKey, positions: &[u64]) -> Transaction<'n> {
    let (mut transaction, space) = (node.transaction(1, TTL), node.space(space));
    for &at in positions {
        let locked = transaction.try_lock_at(&space, at, Mode::Exclusive);
        locked.unwrap();
    }
    transaction
}

/// Checks that ten times the shards take about ten times the readings of the clock to hand over.
/// `fill` gives a node so many shards with locks.
fn assert_linear(routing: Routing, fill: impl Fn(&Node, u64) -> Vec<(Span, Transaction<'_>)>) {
    let readings = |shards| {
        let clock = ProbedClock::default();
        let [from, to] = [(); 2].map(|()| {
            let locks = LockManager::builder().clock(clock.clone());
            Node::builder("test", routing).locks(locks).build().unwrap()
        });
        let held = fill(&from, shards);
        let (locks, before) = (from.len(), clock.readings());
        for (span, _) in &held {
            move_shard(&from, &to, span, 1_000);
        }
        let readings = clock.readings() - before;
        assert_eq!((from.len(), to.len()), (0, locks));
        readings
    };
    let [few, many] = [20, 200].map(readings);
    assert!(many <= 12 * few, "{few}, then {many}");
}

#[test]
fn handing_over_slots_with_a_space_each_is_linear() {
    assert_linear(Routing::Caller { slots: 200 }, |node, shards| {
        let fill = |slot| {
            node.open(slot, 1).unwrap();
            let space = node.shard(slot).key("index");
            (Span::from(slot), lock(node, space, &[7]))
        };
        (0..shards as u32).map(fill).collect()
    });
}

#[test]
fn handing_over_ranges_is_linear_if_each_space_has_locks_far_apart() {
    assert_linear(Routing::Ranges, |node, shards| {
        (0..shards).for_each(|at| node.open(hundreds(at, at + 1), 1).unwrap());
        let fill = |at| {
            let positions = [100 * at, 100 * (shards - at) - 1];
            (hundreds(at, at + 1), lock(node, at, &positions))
        };
        (0..shards).map(fill).collect()
    });
}

#[test]
fn handing_over_ranges_is_linear_if_the_locks_are_older_than_the_splits() {
    assert_linear(Routing::Ranges, |node, shards| {
        node.open(hundreds(0, shards), 1).unwrap();
        let fill = |at| (hundreds(at, at + 1), lock(node, at, &[100 * at]));
        let held = (0..shards).map(fill).collect();
        for at in 1..shards {
            let split = node.split(hundreds(at - 1, at), hundreds(at, shards), at + 1);
            split.unwrap();
        }
        held
    });
}

#[test]
fn a_space_that_has_been_in_many_shards_keeps_its_locks_and_waiters() {
    let clock = ManualClock::new();
    let [from, to] = [(); 2].map(|()| node(Routing::Ranges, &clock));
    (1..50).for_each(|at| from.open(hundreds(2 * at, 2 * at + 2), 1).unwrap());
    let (_holder, space) = (lock(&from, "index", &[250]), from.space("index"));
    let mut other = from.transaction(2, TTL);
    let mut waiter = Task::pending(other.lock_range(&space, 250..350, Mode::Shared));
    from.split(hundreds(2, 3), hundreds(3, 4), 2).unwrap();
    (4..100).for_each(|at| drop(lock(&from, "index", &[100 * at])));

    // This half has a part of the waiter, and no lock.
    from.close(hundreds(3, 4)).unwrap();
    assert!(matches!(
        waiter.poll(),
        Some(Err(AcquireError::NotServed { .. }))
    ));
    move_shard(&from, &to, hundreds(2, 3), 3);
    assert_eq!(to.shard(hundreds(2, 3)).stats().leases, 1);
}

#[test]
fn a_range_is_listed_until_all_of_it_is_exported() {
    let node = node(Routing::Ranges, &ManualClock::new());
    node.open(hundreds(0, 2), 1).unwrap();
    let (mut transaction, space) = (node.transaction(1, TTL), node.space("index"));
    transaction
        .try_lock_range(&space, 50..150, Mode::Exclusive)
        .unwrap();
    node.split(hundreds(0, 1), hundreds(1, 2), 2).unwrap();
    for (half, listed) in [(hundreds(0, 1), 1), (hundreds(1, 2), 0)] {
        node.freeze(&half).unwrap();
        node.export(&half, 3).unwrap();
        assert_eq!(node.iter().count(), listed);
    }
}

#[test]
fn a_node_calls_no_range_or_position_free_that_another_node_may_have() {
    let node = node(Routing::Ranges, &ManualClock::new());
    node.open(hundreds(0, 1), 1).unwrap();
    let space = node.space("index");
    let state = |key| node.local_holder(key).map_err(|refusal| refusal.state);
    assert_eq!(state(space.key(50..=50)), Ok(None));
    assert_eq!(state(space.key(150..=150)), Err(ShardState::Closed));
    assert_eq!(state(space.key(150..160)), Err(ShardState::Unrouted));
}
