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
fn room(node: &Node, slot: u32) -> usize {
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
    assert_eq!(room(&node, 1), 3);
    let mut waiter = Task::pending(shard.acquire(1, 2, TTL));
    drop(first);
    assert!(matches!(waiter.poll(), Some(Ok(_))));
}

#[test]
fn every_end_of_a_lease_makes_room() {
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
        assert_eq!(room(&node, 0), 3);
        ask(8).wait().unwrap().detach();
        ask(9).min_hold(SECOND).wait().unwrap().detach();
        assert_eq!(room(&node, 0), 1);
        clock.advance(2 * SECOND);
        assert_eq!(room(&node, 0), 3);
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
    assert_eq!((room(&from, 0), room(&from, 1)), (1, 2));
    take(1, 1);
    from.merge(0, 1, 3).unwrap();
    move_shard(&from, &to, 0..2, 4);
    assert_eq!(to.shard(0).replace(0, 2, TTL).map(drop), FULL);
    assert_eq!((to.len(), room(&to, 0)), (4, 0));
    for (key, token) in tokens.into_iter().enumerate() {
        to.shard(0).release(key, token).unwrap();
    }
    assert_eq!(room(&to, 0), 1);
    from.open(0..2, 5).unwrap();
    assert_eq!(room(&from, 0), 3);
}
