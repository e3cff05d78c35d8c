//! A summary stands for a holder's locks again after they have changed, and hides no loss.

use std::pin::pin;
use std::sync::Arc;

use tenure::Mode::{Exclusive, Shared};
use tenure::node::Span;
use tenure::{Transaction, TransactionError};

use crate::coordinator::world::{TTL, World, poll};

/// The sizes of the requests of a heartbeat.
fn heartbeat(world: &Arc<World>, transaction: &mut Transaction<'_>) -> Vec<usize> {
    world.settle();
    let mut call = pin!(transaction.keep_alive_async());
    assert!(poll(call.as_mut()).is_pending());
    let sizes = world
        .network()
        .messages
        .iter()
        .map(|it| it.bytes.len())
        .collect();
    let requests = world.network().requests;
    world.run(call).unwrap();
    assert_eq!(world.network().requests, requests, "it asks again");
    sizes
}

/// The transaction has keys and a range in the second shard. One heartbeat may name them.
fn assert_small_again(has_journals: bool, event: impl Fn(&Arc<World>, &mut Transaction<'_>)) {
    let world = World::new(has_journals);
    let space = world.client().space("names");
    let mut transaction = world.client().transaction(1, TTL);
    let keys = (0..50).map(|at| (format!("k{at}"), Shared));
    world.run(transaction.lock_all(keys)).unwrap();
    world
        .run(transaction.lock_byte_range(&space, "j".."p", Shared))
        .unwrap();
    let before = heartbeat(&world, &mut transaction);
    assert!(matches!(before[..], [..128]), "{before:?}");

    event(&world, &mut transaction);
    world.run(transaction.keep_alive_async()).unwrap();
    for _ in 0..2 {
        assert_eq!(heartbeat(&world, &mut transaction), before);
    }
    world.run(transaction.commit_async()).unwrap();
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_heartbeat_is_small_again_after_a_move() {
    // On the first node, the shard merges too.
    for to in [0, 2] {
        assert_small_again(false, |world, _| world.relocate(1, to));
    }
}

#[test]
fn a_heartbeat_is_small_again_after_a_failover() {
    for to in [1, 2] {
        assert_small_again(true, |world, _| world.relocate(1, to));
    }
}

#[test]
fn a_heartbeat_is_small_again_after_the_rollback_of_an_upgrade() {
    for (has_journals, to) in [
        (false, None),
        (false, Some(2)),
        (true, None),
        (true, Some(2)),
    ] {
        assert_small_again(has_journals, |world, transaction| {
            let space = world.client().space("names");
            let savepoint = transaction.savepoint();
            world.run(transaction.lock("k7", Exclusive)).unwrap();
            world
                .run(transaction.lock_byte_range(&space, "j".."p", Exclusive))
                .unwrap();
            transaction.rollback_to(savepoint);
            if let Some(to) = to {
                world.relocate(1, to);
            }
        });
    }
}

#[test]
fn a_heartbeat_is_small_again_after_a_split_of_a_held_range() {
    assert_small_again(false, |world, _| {
        for (start, border, epoch) in [("i", "k3", 2), ("k3", "m", 3)] {
            let halves = (Span::keys(start, border), Span::keys(border, "r"));
            world.nodes[1].split(halves.0, halves.1, epoch).unwrap();
        }
    });
}

/// I1.
#[test]
fn a_range_whose_middle_piece_is_lost_fails_prepare_and_commit() {
    for (successor, prepares) in [(0, false), (0, true), (1, false), (1, true)] {
        let world = World::new(true);
        world.relocate(1, 0);
        world.relocate(2, 0);
        world.settle();
        let space = world.client().space("names");
        let mut scan = world.client().transaction(1, TTL);
        world
            .run_without_commits(scan.lock_byte_range(&space, "b".."y", Exclusive))
            .unwrap();
        world.relocate(1, successor);
        world.settle();

        let mut rival = world.client().transaction(2, TTL);
        let is_free = ["c", "k", "x"].map(|at| {
            world
                .run(rival.lock_bytes(&space, at, Shared).try_async())
                .is_ok()
        });
        assert_eq!(is_free, [false, true, false]);
        world.run(rival.commit_async()).unwrap();

        let is_lost = |result| matches!(result, Err(TransactionError::Lost { .. }));
        assert!(!prepares || is_lost(world.run(scan.prepare_async())));
        assert!(is_lost(world.run(scan.commit_async())));
        world.pass(TTL / 10);
        assert_eq!(world.locks(), 0);
    }
}
