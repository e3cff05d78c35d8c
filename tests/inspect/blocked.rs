//! The keys that a minimum hold or a lock-delay blocks.

use std::time::Duration;

use tenure::node::inspect::Query;

use crate::world::{HASHED, TTL, World, account, names, seconds, worlds};

const SECOND: Duration = Duration::from_secs(1);

/// The names of the blocked keys with their seconds, sorted.
fn blocked(world: &World, query: Query) -> Vec<(String, u64)> {
    let page = world.run(world.inspect().locks(query));
    assert!(page.is_complete());
    let keys = page.blocked.iter();
    let mut keys: Vec<_> = keys
        .map(|own| (own.key.to_string(), seconds(own.remaining)))
        .collect();
    keys.sort();
    keys
}

#[test]
fn a_blocked_key_is_listed_with_its_name_and_time_also_after_a_move_or_failover() {
    for world in worlds() {
        let client = world.client("cron");
        let job = client.acquire(account(1), 1, TTL).min_hold(40 * SECOND);
        let job = world.run(job).unwrap();
        let lapsing = client
            .acquire(account(50), 1, 5 * SECOND)
            .lock_delay(20 * SECOND);
        world.run(lapsing).unwrap().detach();
        assert_eq!(blocked(&world, Query::new()), []);
        drop(job);

        let by_prefix = || Query::new().prefix("accounts/");
        world.pass(10 * SECOND);
        assert_eq!(world.all(), []);
        let both = [(account(1), 30), (account(50), 15)];
        assert_eq!(blocked(&world, by_prefix()), both);
        assert_eq!(
            blocked(&world, Query::new().prefix("accounts/5")),
            both[1..]
        );
        assert_eq!(blocked(&world, Query::new().owner(1)), []);
        for leader in [1, 2] {
            world.reassign(leader);
            assert_eq!(blocked(&world, by_prefix()), both);
        }
        world.pass(20 * SECOND);
        assert_eq!(blocked(&world, by_prefix()), [(account(1), 10)]);
        world.run(client.lift_delay_async(account(1))).unwrap();
        assert_eq!(blocked(&world, by_prefix()), []);
    }
}

#[test]
fn a_waiter_says_for_how_long_its_key_is_blocked() {
    for world in worlds() {
        let client = world.client("cron");
        drop(world.run(client.acquire(account(1), 1, TTL).min_hold(40 * SECOND)));
        let _held = world.run(client.acquire(account(2), 1, TTL)).unwrap();
        let _waiters = [1, 2].map(|at| world.start(client.acquire(account(at), 2, TTL)));
        let page = world.run(world.inspect().waits(Query::new()));
        assert_eq!(page.items.len(), 2);
        for wait in &page.items {
            let is_blocked = wait.waiter.key.to_string() == account(1);
            assert_eq!(wait.blocked_for.map(seconds), is_blocked.then_some(40));
            assert_eq!(wait.blockers.len(), usize::from(!is_blocked));
        }
    }
}

#[test]
fn locks_and_blocked_keys_share_their_pages() {
    let world = World::new(HASHED);
    let client = world.client("cron");
    for at in 0..20 {
        let lease = world.run(client.acquire(account(at), 1, TTL).min_hold(TTL));
        if at < 10 {
            lease.unwrap().detach();
        }
    }
    world.pass(SECOND);
    let (mut locks, mut keys) = (vec![], vec![]);
    let mut query = Some(Query::new().limit(3));
    while let Some(asked) = query {
        let page = world.run(world.inspect().locks(asked.clone()));
        assert!(page.items.len() + page.blocked.len() <= 3);
        locks.extend(page.items);
        keys.extend(page.blocked.iter().map(|own| own.key.to_string()));
        query = page.next.map(|next| asked.after(next));
    }
    keys.sort();
    assert_eq!(names(&locks), (0..10).map(account).collect::<Vec<_>>());
    assert_eq!(keys, (10..20).map(account).collect::<Vec<_>>());
}
