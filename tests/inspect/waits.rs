//! The blockers of waiters, the keys with the most waiters, and the last deadlocks.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tenure::node::Routing;
use tenure::node::inspect::Query;
use tenure::{AcquireError, Mode, OwnerId};

use crate::world::{HASHED, TTL, World, account, poll, seconds, worlds};

#[test]
fn a_waiter_names_the_holders_and_the_waiter_in_its_way() {
    for world in worlds() {
        let (readers, writer) = (world.client("readers"), world.client("writer"));
        let key = account(40);
        let _shared = [1, 2].map(|owner| {
            world
                .run(readers.acquire(&key, owner, TTL).shared())
                .unwrap()
        });
        let mut write = writer.transaction(3, TTL);
        let _write = world.start(write.lock(&key, Mode::Exclusive));
        let _read = world.start(readers.acquire(&key, 4, TTL).shared());
        world.pass(Duration::from_secs(2));

        let page = world.run(world.inspect().waits(Query::new()));
        assert!(page.is_complete());
        let mut edges = vec![];
        for wait in &page.items {
            assert_eq!(wait.waiter.key.to_string(), key);
            assert_eq!(wait.waiter.age.unwrap().as_secs(), 2);
            for blocker in &wait.blockers {
                assert!(blocker.holder.is_some() && blocker.key == wait.waiter.key);
                let client = blocker.client.as_deref().unwrap();
                edges.push((
                    wait.waiter.owner.0,
                    blocker.owner.0,
                    blocker.is_held(),
                    client,
                ));
            }
        }
        edges.sort_unstable();
        assert_eq!(
            edges,
            [
                (3, 1, true, "readers"),
                (3, 2, true, "readers"),
                (4, 3, false, "writer")
            ]
        );
        // The list of all locks has the holders, and then the queue.
        let owners: Vec<_> = world.all().iter().map(|lock| lock.owner.0).collect();
        assert_eq!(owners, [1, 2, 3, 4]);

        let first = world.run(world.inspect().waits(Query::new().limit(1)));
        let second = world.run(
            world
                .inspect()
                .waits(Query::new().after(first.next.unwrap())),
        );
        assert_eq!(
            (second.items[0].waiter.owner, second.next),
            (OwnerId(4), None)
        );
    }
}

#[test]
fn after_a_failover_a_blocker_has_its_holder_its_client_and_the_name_of_its_waiter() {
    let world = World::with_logs(HASHED);
    let (billing, shop) = (world.client("billing"), world.client("shop"));
    let mut stuck = billing.transaction(1, TTL);
    world.run(stuck.lock(account(1), Mode::Exclusive)).unwrap();
    world.run(stuck.keep_alive_async()).unwrap();
    let before = world.all().remove(0);
    let mut request = world.start(shop.acquire(account(1), 2, TTL));
    world.fail_over(usize::from(before.node == "a"));
    world.run(stuck.keep_alive_async()).unwrap();
    for _ in 0..20 {
        assert!(poll(request.as_mut()).is_pending());
        world.pass(Duration::from_millis(100));
    }
    let page = world.run(world.inspect().waits(Query::new()));
    let blocker = &page.items[0].blockers[0];
    assert_ne!(blocker.node, before.node);
    assert_eq!(
        (&blocker.key, blocker.holder, &blocker.client),
        (&before.key, before.holder, &before.client)
    );
}

#[test]
fn a_waiter_behind_many_sharers_says_that_there_are_more() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    for owner in 0..40 {
        world
            .run(client.acquire("table", owner, TTL).shared())
            .unwrap()
            .detach();
    }
    let _write = world.start(client.acquire("table", 99, TTL));
    let wait = &world.run(world.inspect().waits(Query::new())).items[0];
    assert_eq!((wait.blockers.len(), wait.has_more_blockers), (16, true));
}

#[test]
fn a_position_waits_for_the_range_that_has_it() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    let rows = client.space("rows");
    let (mut scan, mut insert) = (client.transaction(1, TTL), client.transaction(2, TTL));
    world
        .run(scan.lock_range(&rows, 10..20, Mode::Shared))
        .unwrap();
    let _insert = world.start(insert.lock_range(&rows, 15..=15, Mode::Exclusive));
    let page = world.run(world.inspect().waits(Query::new()));
    let wait = &page.items[0];
    assert_eq!(wait.waiter.key.to_string(), "rows[15]");
    assert_eq!(wait.blockers[0].key.to_string(), "rows[10..=19]");
    assert_eq!(wait.blockers[0].holder.unwrap().owner(), OwnerId(1));
}

#[test]
fn the_keys_with_the_most_waiters_come_first() {
    for routing in [HASHED, Routing::Ranges] {
        let world = World::new(routing);
        let client = world.client("worker");
        let keys = [0, 1, 2].map(|server| world.key_on(server));
        let mut waiting = vec![];
        for (key, waiters) in keys.iter().zip([2, 1, 3]) {
            world.run(client.acquire(key, 1, TTL)).unwrap().detach();
            waiting
                .extend((0..waiters).map(|owner| world.start(client.acquire(key, 2 + owner, TTL))));
        }
        world.pass(Duration::from_secs(2));
        let hot = world.run(world.inspect().hot_keys(2)).items;
        let counts: Vec<_> = hot
            .iter()
            .map(|hot| (hot.key.to_string(), hot.waiters, &*hot.node))
            .collect();
        assert_eq!(
            counts,
            [(keys[2].clone(), 3, "c"), (keys[0].clone(), 2, "a")]
        );
        assert_eq!(
            (hot[0].longest_wait.as_secs(), hot[0].total_wait.as_secs()),
            (2, 6)
        );
    }
}

#[test]
fn a_deadlock_across_nodes_is_listed_once_with_its_names() {
    let world = World::new(HASHED);
    let (one, other) = (world.client("one"), world.client("other"));
    let keys = [world.key_on(0), world.key_on(1)];
    let (mut first, mut second) = (one.transaction(1, TTL), other.transaction(2, TTL));
    world.run(first.lock(&keys[0], Mode::Exclusive)).unwrap();
    world.run(second.lock(&keys[1], Mode::Exclusive)).unwrap();
    let mut waits = [
        world.start(first.lock(&keys[1], Mode::Exclusive)),
        Box::pin(second.lock(&keys[0], Mode::Exclusive).into_future()),
    ];
    let failure = world.run(poll_fn(|_| {
        let mut polled = waits.iter_mut().map(|wait| poll(wait.as_mut()));
        polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
    }));
    let Err(AcquireError::Deadlock { cycle }) = failure else {
        panic!("{failure:?}");
    };
    world.pass(Duration::from_secs(3));

    let found = world.run(world.inspect().deadlocks()).items;
    assert_eq!(found.len(), 1);
    assert_eq!((found[0].length, seconds(found[0].age)), (2, 3));
    assert_eq!(found[0].waits[0].0, cycle.waits[0].0);
    for (owner, key) in &found[0].waits {
        assert_eq!(key.to_string(), keys[2 - owner.0 as usize]);
    }
}
