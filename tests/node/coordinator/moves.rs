//! The record of a holder moves with its shard: its age, its losses, its grants and its end.

use std::sync::Arc;

use tenure::Mode::{Exclusive, Shared};
use tenure::node::{Node, Routing};
use tenure::{AcquireError, ManualClock, Prevention, TransactionError};
use tenure_test_support::setup::on;
use tenure_test_support::task::Task;

use crate::coordinator::world::{Message, TTL, World, span};

fn wounding() -> Arc<World> {
    let world = World::with(false, |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    world.network().is_instant = true;
    world
}

/// Runs a call while no log commits. Returns its messages too.
fn record<F: Future>(world: &Arc<World>, call: F) -> (F::Output, Vec<Message>) {
    let (mut task, mut sent) = (Task::new(call), vec![]);
    loop {
        if let Some(output) = task.poll() {
            return (output, sent);
        }
        let messages = world.take();
        assert!(!messages.is_empty(), "it hangs");
        for message in messages {
            world.deliver(&message);
            sent.push(message);
        }
    }
}

/// Delivers a late copy of each message to that node.
fn replay(world: &Arc<World>, messages: &[Message], to: usize) {
    for message in messages {
        world.deliver(&Message {
            to,
            ..message.clone()
        });
    }
}

#[test]
fn a_late_request_revives_nothing_on_any_later_node() {
    for end in ["commit", "abort", "close"] {
        let world = World::new(false);
        let client = world.client();
        let (mut transaction, session) = (client.transaction(1, TTL), client.session(1, TTL));
        let session = session.unwrap();
        let ((), late) = record(&world, async {
            if end == "close" {
                let lease = session.acquire("x").await.unwrap();
                lease.release_async().await.unwrap();
            } else {
                transaction.lock("x", Exclusive).await.unwrap();
                let space = client.space("names");
                let range = transaction.lock_byte_range(&space, "s".."u", Shared);
                range.await.unwrap();
            }
        });
        match end {
            "commit" => world.run(transaction.commit_async()).unwrap(),
            "abort" => drop(transaction),
            _ => world.run(session.close_async()).unwrap(),
        }
        world.settle();
        for to in [2, 0, 1] {
            world.relocate(2, to);
            for message in late.chunks(1) {
                replay(&world, message, to);
                assert_eq!(world.locks(), 0, "{end}");
            }
        }
    }
}

#[test]
fn the_age_and_the_prepared_state_move() {
    for is_prepared in [false, true] {
        let world = wounding();
        let mut younger = world.client().transaction(1, TTL).with_age(9);
        younger.try_lock("x", Exclusive).unwrap();
        if is_prepared {
            younger.prepare().unwrap();
        }
        world.relocate(2, 1);
        let mut older = world.client().transaction(2, TTL).with_age(1);
        let mut wait = Task::new(older.lock("x", Exclusive));
        assert_eq!(wait.poll().is_none(), is_prepared);
        let wounded = Err(TransactionError::Aborted { by: Some(2.into()) });
        assert_eq!(younger.commit(), if is_prepared { Ok(()) } else { wounded });
    }
}

/// I1.
#[test]
fn a_heartbeat_reports_a_wound_whose_shard_has_left() {
    let world = wounding();
    let mut younger = world.client().transaction(1, TTL).with_age(9);
    younger.try_lock("x", Exclusive).unwrap();
    let mut older = world.client().transaction(2, TTL).with_age(1);
    older.lock("x", Exclusive).wait().unwrap();
    world.relocate(2, 1);
    let by = Some(2.into());
    assert_eq!(younger.keep_alive(), Err(TransactionError::Aborted { by }));
}

/// I1.
#[test]
fn a_loss_moves_with_its_shard_until_it_is_rolled_back() {
    for others in [0, 100] {
        let world = World::instant();
        let mut transaction = world.client().transaction(1, TTL);
        for row in 0..others {
            transaction.try_lock(format!("y{row}"), Shared).unwrap();
        }
        let savepoint = transaction.savepoint();
        let token = transaction.try_lock("x", Shared).unwrap();
        world.nodes[2].revoke("x").unwrap();
        world.relocate(2, 0);
        world.relocate(2, 1);
        let upgrade = transaction.try_lock("x", Exclusive);
        assert_eq!(upgrade, Err(AcquireError::Lapsed { token }));
        transaction.rollback_to(savepoint);
        assert_eq!(transaction.commit(), Ok(()));
    }
}

#[test]
fn a_request_does_not_wait_for_its_own_grant_on_the_next_node() {
    for (is_range, is_upgrade) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::new(false);
        let space = world.client().space("names");
        let [mut own, mut other] = [1, 2].map(|owner| world.client().transaction(owner, TTL));
        let lock = async |transaction: &mut tenure::Transaction<'_>, mode| {
            if is_range {
                transaction.lock_byte_range(&space, "s".."u", mode).await
            } else {
                transaction.lock("x", mode).await
            }
        };
        world.run(lock(&mut other, Shared)).unwrap();
        if is_upgrade {
            world.run(lock(&mut own, Shared)).unwrap();
        }
        let mut wait = Box::pin(lock(&mut own, Exclusive));
        assert!(world.run_for(TTL / 10, wait.as_mut()).is_none());

        // The answer with the grant is lost.
        drop(other);
        for message in world.take() {
            world.deliver(&message);
        }
        world.take();
        world.relocate(2, 1);
        let granted = world.nodes[1].iter().next().unwrap();
        assert_eq!((granted.owner, granted.mode), (1.into(), Exclusive));
        assert_eq!(world.run(wait), Ok(granted.token));
        world.run(own.commit_async()).unwrap();
        assert_eq!(world.locks(), 0);
    }
}

/// The space has to find the locks of the record without a list of them.
#[test]
fn a_transaction_with_many_moved_ranges_passes_a_waiter_that_waits_for_it() {
    let world = World::instant();
    let space = world.client().space("names");
    let [mut scan, mut writer] = [1, 2].map(|owner| world.client().transaction(owner, TTL));
    for at in 0..100 {
        let position = [b'x', 2 * at];
        let locked = scan.try_lock_byte_range(&space, position..=position, Shared);
        locked.unwrap();
    }
    world.relocate(2, 1);
    let (held, free) = ([b'x', 50], [b'x', 51]);
    let _waiter = Task::pending(writer.lock_byte_range(&space, held..=free, Exclusive));
    let passed = scan.try_lock_byte_range(&space, free..=free, Shared);
    passed.unwrap();
}

/// I9.
#[test]
fn moves_do_not_prolong_the_memory_of_what_has_ended() {
    let [used, unused] = [true, false].map(|is_used| {
        let world = World::instant();
        if is_used {
            let mut transaction = world.client().transaction(1, TTL);
            transaction.try_lock("x", Shared).unwrap();
            transaction.commit().unwrap();
            let session = world.client().session(2, TTL).unwrap();
            session.try_acquire("y").unwrap().detach();
            world.client().try_acquire("z", 3, TTL).unwrap().detach();
            session.close().unwrap();
        }
        for round in 0..36 {
            world.pass(TTL / 6);
            world.relocate(2, round % 3);
        }
        world.nodes[2].freeze(span(2)).unwrap();
        let export = world.nodes[2].export(span(2), 1_000).unwrap();
        export.to_bytes().len()
    });
    assert_eq!(used, unused);
}

#[test]
fn a_shard_takes_along_only_its_share_of_what_a_large_transaction_has_released() {
    let clock = ManualClock::new();
    let nodes = [(); 3].map(|()| {
        let node = Node::builder("bank", Routing::Caller { slots: 64 }).locks(on(&clock));
        node.coordinating().build().unwrap()
    });
    nodes[0].open(0..64, 1).unwrap();
    let mut transaction = nodes[0].transaction(1, TTL);
    for row in 0..640_u32 {
        let key = nodes[0].shard(row / 10).key(row);
        transaction.try_lock(key, Shared).unwrap();
        transaction.try_lock(key, Exclusive).unwrap();
    }
    for shard in 0..63 {
        let epoch = u64::from(shard) + 2;
        nodes[0].split(shard, shard + 1..64, epoch).unwrap();
    }
    transaction.commit().unwrap();
    for (from, to, epoch) in [(&nodes[0], &nodes[1], 100), (&nodes[1], &nodes[2], 101)] {
        for shard in 0..64 {
            from.freeze(shard).unwrap();
            let export = from.export(shard, epoch).unwrap();
            let bytes = export.to_bytes().len();
            assert!(bytes < 1_000, "{bytes}");
            to.import(&export, epoch).unwrap();
            from.close(shard).unwrap();
        }
    }
}

/// I1. The range lies in the shards of two logs.
#[test]
fn prepare_finds_the_half_of_a_range_whose_grant_or_upgrade_a_failover_has_lost() {
    for (upgrades, is_retried) in [(false, false), (false, true), (true, false), (true, true)] {
        for lost in [&[0][..], &[1], &[0, 1]] {
            let world = World::new(true);
            world.relocate(1, 0);
            world.settle();
            let space = world.client().space("names");
            let mut scan = world.client().transaction(1, TTL);
            if upgrades {
                let read = scan.lock_byte_range(&space, "c".."m", Shared);
                world.run(read).unwrap();
                world.settle();
            }
            let (granted, late) = record(&world, scan.lock_byte_range(&space, "c".."m", Exclusive));
            granted.unwrap();
            for &shard in lost {
                world.relocate(shard, 2);
            }
            world.settle();
            if is_retried {
                replay(&world, &late, 2);
            }
            let prepared = world.run(scan.prepare_async());
            assert!(
                matches!(prepared, Err(TransactionError::Lost { .. })),
                "{upgrades}, {is_retried}, {lost:?}: {prepared:?}"
            );
        }
    }
}

#[test]
fn the_end_of_a_range_that_a_move_has_divided_passes_a_dead_first_shard() {
    for commits in [true, false] {
        let world = World::instant();
        // The first two shards are one.
        world.relocate(1, 0);
        let space = world.client().space("names");
        let mut transaction = world.client().transaction(1, TTL);
        let range = transaction.lock_byte_range(&space, "b".."k", Exclusive);
        world.run(range).unwrap();
        world.relocate(1, 1);
        assert_eq!(world.nodes[1].len(), 1);
        world.network().cut_off = Some(0);
        let _commit = commits.then(|| Task::pending(transaction.commit_async()));
        world.pass(TTL / 6);
        assert_eq!(world.nodes[1].len(), 0, "commits: {commits}");
    }
}
