//! The limit on the leases of each shard.

use super::*;

const FULL: Result<(), AcquireError> = Err(AcquireError::ShardFull { limit: 3 });

fn limited(clock: &ManualClock) -> Node {
    builder(BY_CALLER, clock)
        .max_leases_per_shard(3)
        .build()
        .unwrap()
}

/// How many more leases the shard of that slot takes.
fn capacity_left(node: &Node, slot: u32) -> usize {
    let asks = (1_000..1_010).map(|key| node.shard(slot).try_acquire(key, 1, TTL));
    asks.flatten().collect::<Vec<_>>().len()
}

#[test]
fn a_full_shard_refuses_new_leases_and_other_shards_do_not() {
    let node = limited(&ManualClock::new());
    node.open(0, 1).unwrap();
    node.open(1, 1).unwrap();
    let shard = node.shard(0);
    let [first, _second, _third] = [1, 2, 3].map(|key| shard.try_acquire(key, 1, TTL).unwrap());
    assert_eq!(shard.try_acquire(4, 1, TTL).map(drop), FULL);
    assert_eq!(
        shard.acquire(4, 1, TTL).lock_delay(TTL).wait().map(drop),
        FULL
    );
    assert_eq!(
        shard.session(1, TTL).unwrap().try_acquire(4).map(drop),
        FULL
    );
    assert!(matches!(
        shard.try_acquire(1, 2, TTL),
        Err(AcquireError::Held { .. })
    ));
    assert_eq!(capacity_left(&node, 1), 3);
    let mut waiter = Task::pending(shard.acquire(1, 2, TTL));
    drop(first);
    assert!(matches!(waiter.poll(), Some(Ok(_))));
}

#[test]
fn every_end_of_a_lease_frees_capacity() {
    let clock = ManualClock::new();
    let node = limited(&clock);
    node.open(0, 1).unwrap();
    let shard = node.shard(0);
    let ask = |key: u64| shard.acquire(key, 1, SECOND);
    for observed in [false, true] {
        let _events = observed.then(|| node.events(8));
        ask(1).wait().unwrap().release().unwrap();
        shard.release(2, ask(2).wait().unwrap().detach()).unwrap();
        ask(3).wait().unwrap().detach();
        shard.revoke(3).unwrap();
        drop([ask(4).reentrant().wait(), ask(4).reentrant().wait()]);
        // The first of them is not in front of its bucket.
        drop([ask(5).shared().wait(), ask(5).shared().wait()]);
        ask(6).shared().wait().unwrap().upgrade(TTL).wait().unwrap();
        shard
            .session(1, TTL)
            .unwrap()
            .try_acquire(7)
            .unwrap()
            .detach();
        assert_eq!(capacity_left(&node, 0), 3);
        ask(8).wait().unwrap().detach();
        ask(9).min_hold(SECOND).wait().unwrap().detach();
        assert_eq!(capacity_left(&node, 0), 1);
        clock.advance(2 * SECOND);
        assert_eq!(capacity_left(&node, 0), 3);
    }
}

#[test]
fn counts_follow_leases_through_splits_merges_and_moves() {
    let clock = ManualClock::new();
    let (from, to) = (limited(&clock), limited(&clock));
    from.open(0..2, 1).unwrap();
    let take = |slot: u32, key: u64| from.shard(slot).try_acquire(key, 1, TTL).unwrap().detach();
    let tokens = [take(0, 0), take(0, 1)];
    take(1, 0);
    from.split(0, 1, 2).unwrap();
    assert_eq!((capacity_left(&from, 0), capacity_left(&from, 1)), (1, 2));
    take(1, 1);
    from.merge(0, 1, 3).unwrap();
    move_shard(&from, &to, 0..2, 4);
    assert_eq!(to.shard(0).replace(0, 2, TTL).map(drop), FULL);
    assert_eq!((to.len(), capacity_left(&to, 0)), (4, 0));
    for (key, token) in tokens.into_iter().enumerate() {
        to.shard(0).release(key, token).unwrap();
    }
    assert_eq!(capacity_left(&to, 0), 1);
    from.open(0..2, 5).unwrap();
    assert_eq!(capacity_left(&from, 0), 3);
}

#[test]
fn the_slots_of_a_shard_share_its_limit() {
    let node = limited(&ManualClock::new());
    node.open(0..8, 1).unwrap();
    let take = |slot: u32| node.shard(slot).try_acquire(0, 1, TTL).unwrap();
    for slot in 0..8 {
        assert_eq!(capacity_left(&node, slot), 3);
    }
    let held = [take(0), take(3)];
    assert_eq!([0, 3, 7].map(|slot| capacity_left(&node, slot)), [1; 3]);
    node.split(0..2, 2..8, 2).unwrap();
    assert_eq!([1, 7].map(|slot| capacity_left(&node, slot)), [2; 2]);
    drop(held);
    assert_eq!([1, 7].map(|slot| capacity_left(&node, slot)), [3; 2]);
}

#[test]
fn a_shard_above_its_limit_grants_nothing_until_it_is_below() {
    let node = limited(&ManualClock::new());
    node.open(0, 1).unwrap();
    node.open(1, 1).unwrap();
    let take = |key: u32| node.shard(key % 2).try_acquire(key, 1, TTL).unwrap();
    let mut held: Vec<_> = (0..5).map(take).collect();
    node.merge(0, 1, 2).unwrap();
    for expected in [0, 0, 1, 2, 3] {
        drop(held.pop());
        assert_eq!([0, 1].map(|slot| capacity_left(&node, slot)), [expected; 2]);
    }
}

#[test]
fn a_split_of_a_range_divides_its_count() {
    let node = builder(Routing::Ranges, &ManualClock::new()).max_leases_per_shard(3);
    let (node, all) = (node.build().unwrap(), Span::keys("", ""));
    let capacity_left = |side: &str| {
        let asks = (0..500).map(|row| node.try_acquire(format!("{side}{LONG_NAME}{row}"), 1, TTL));
        asks.flatten().collect::<Vec<_>>().len()
    };
    node.open(&all, 1).unwrap();
    let held = (
        node.try_acquire(7, 1, TTL).unwrap(),
        node.try_acquire(LONG_NAME, 1, TTL).unwrap(),
        node.try_acquire("z", 1, TTL).unwrap(),
    );
    assert_eq!(capacity_left("a"), 0);
    let (left, right) = all.split_at_key("m").unwrap();
    node.split(&left, &right, 2).unwrap();
    assert_eq!((capacity_left("a"), capacity_left("x")), (1, 2));
    drop(held);
    assert_eq!((capacity_left("a"), capacity_left("x")), (3, 3));
}

#[test]
fn imported_leases_count_towards_max_keys() {
    let (from, clock) = two_shards();
    let locks = LockManager::builder().clock(clock).max_keys(8);
    let to = Node::builder("test", BY_CALLER)
        .locks(locks)
        .build()
        .unwrap();
    to.open(1, 1).unwrap();
    drop(to.shard(1).try_acquire(0, 1, TTL).unwrap());
    for key in 0..8 {
        from.shard(0).try_acquire(key, 1, TTL).unwrap().detach();
    }
    move_shard(&from, &to, 0, 2);
    assert_eq!(capacity_left(&to, 1), 0);
}
