//! Nodes that do not answer.

use std::time::Duration;

use tenure::Mode;
use tenure::node::inspect::Query;
use tenure::node::{Routing, Span};

use crate::world::{CALL_TIMEOUT, HASHED, TTL, WITH_NAMES, World, account, names, shards, worlds};

#[test]
fn a_silent_node_costs_one_timeout_and_hides_no_other() {
    for silent in 0..3 {
        for world in worlds() {
            let client = world.client("worker");
            let mut transfer = client.transaction(1, TTL);
            let wanted = (0..96).map(|number| (account(number), Mode::Shared));
            world.run(transfer.lock_all(wanted)).unwrap();
            let mut expected = world.all();
            let id = expected[0].holder.unwrap();
            expected.retain(|lock| lock.node != ["a", "b", "c"][silent]);
            let mut missing = shards(client.routing());
            missing.retain(|(_, server)| *server == silent);
            let missing: Vec<_> = missing.into_iter().map(|(span, _)| span).collect();

            world.silent.set(Some(silent));
            let start = world.now();
            let page = world.run(world.inspect().locks(Query::new()));
            assert_eq!(names(&page.items), names(&expected));
            assert_eq!(page.unanswered, missing);
            let elapsed = world.now().saturating_duration_since(start);
            assert_eq!(elapsed.as_secs(), CALL_TIMEOUT.as_secs());

            // Later pages need not wait.
            let rest = world.run(world.inspect().except(page.unanswered).locks(Query::new()));
            assert_eq!(
                (rest.is_complete(), rest.items.len()),
                (true, expected.len())
            );

            let ended = world.run(world.inspect().force_end(id));
            assert_eq!(
                (ended.locks, ended.unconfirmed),
                (expected.len() as u64, missing)
            );
            world.silent.set(None);
            if world.logs.is_empty() {
                let ended = world.run(world.inspect().end(id));
                assert_eq!(ended.locks, 96 - expected.len() as u64);
                assert_eq!(world.all(), []);
            }
        }
    }
}

#[test]
fn one_slot_among_a_thousand_silent_ones_is_found() {
    let table = vec![
        ((0..617).into(), 0),
        (617.into(), 1),
        ((618..1024).into(), 0),
    ];
    let world = World::with(Routing::Caller { slots: 1024 }, table, WITH_NAMES);
    let _lease = world.servers[1]
        .shard(617)
        .try_acquire("row", 1, TTL)
        .unwrap();
    world.silent.set(Some(0));
    let page = world.run(world.inspect().locks(Query::new()));
    assert_eq!(page.unanswered, [(0..617).into(), (618..1024).into()]);
    assert_eq!(page.items.len(), 1);
}

#[test]
fn a_narrow_range_among_silent_ones_is_found_if_the_caller_names_it() {
    let narrow = Span::keys("users/41", "users/42");
    let (before, behind) = (Span::keys("", "users/41"), Span::keys("users/42", ""));
    let table = vec![
        (before.clone(), 0),
        (narrow.clone(), 1),
        (behind.clone(), 0),
    ];
    let world = World::with(Routing::Ranges, table, WITH_NAMES);
    world.silent.set(Some(0));
    let page = world.run(world.inspect().with_shards([narrow]).locks(Query::new()));
    assert_eq!(page.unanswered, [before, behind]);
}

#[test]
fn a_blocked_thread_gives_up_on_a_clock_that_stands_still() {
    let world = World::new(HASHED);
    let inspector = world.inspect().timeout(Duration::from_millis(10));
    assert_eq!(
        inspector.waits(Query::new()).wait().unanswered,
        [(0..48).into()]
    );
}

#[test]
fn a_healthy_cluster_takes_a_few_messages_and_no_time() {
    let world = World::new(HASHED);
    let start = world.now();
    assert_eq!(world.all(), []);
    assert_eq!(world.now(), start);
    assert!(world.messages.get() <= 12, "{}", world.messages.get());
}
