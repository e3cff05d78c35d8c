//! Transactions across nodes.

use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use tenure::Mode::{Exclusive, Shared};
use tenure::node::{Node, Routing, Span};
use tenure::{AcquireError, LockManager, Mode, Prevention, TransactionError};

use crate::coordinator::world::{CLIENT, STEP, TTL, World, poll, span};

fn rows(count: usize) -> impl Iterator<Item = (String, Mode)> {
    (0..count).map(|row| {
        (
            format!(
                "{}: a row with a long name, {row}",
                ["a", "k", "x"][row % 3]
            ),
            Exclusive,
        )
    })
}

#[test]
fn ten_keys_take_three_requests_to_each_node() {
    for (has_journals, at, expected) in [
        (false, CLIENT, [3, 3, 3, 0]),
        (true, CLIENT, [3, 3, 3, 0]),
        (true, 0, [0, 3, 3, 0]),
    ] {
        let world = World::new(has_journals);
        for _ in 0..2 {
            let mut transaction = world.nodes[at].transaction(1, TTL);
            let tokens = world.run(transaction.lock_all(rows(10))).unwrap();
            for (row, (key, _)) in rows(10).enumerate() {
                assert_eq!(
                    world.nodes[row % 3]
                        .local_holder(key)
                        .unwrap()
                        .unwrap()
                        .token,
                    tokens[row]
                );
            }
            world.run(transaction.prepare_async()).unwrap();
            world.run(transaction.commit_async()).unwrap();
            assert_eq!(world.locks(), 0);
            world.pass(TTL);
            assert_eq!(std::mem::take(&mut world.network().requests), expected);
        }
    }
}

#[test]
fn a_large_transaction_travels_in_bounded_messages() {
    let world = World::new(true);
    let mut transaction = world.client().transaction(1, TTL);
    world.run(transaction.lock_all(rows(10_000))).unwrap();
    world.run(transaction.keep_alive_async()).unwrap();
    world.run(transaction.prepare_async()).unwrap();
    world.run(transaction.commit_async()).unwrap();
    assert_eq!(world.locks(), 0);
    assert!(world.network().longest < 260 << 10);
}

#[test]
fn lock_all_takes_all_keys_or_none() {
    let (world, plain) = (World::instant(), LockManager::new());
    for locks in [world.client(), &plain] {
        let held = locks.try_acquire("k", 2, 100 * TTL).unwrap();
        let mut transaction = locks.transaction(1, 100 * TTL);
        transaction.try_lock("a", Shared).unwrap();
        let wanted = [
            ("x", Shared),
            ("a", Exclusive),
            ("k", Shared),
            ("x", Exclusive),
        ];
        assert!(matches!(
            transaction.lock_all(wanted).try_now(),
            Err(AcquireError::Held { .. })
        ));
        assert!(poll(pin!(transaction.lock_all(wanted))).is_pending());
        assert_eq!(transaction.len(), 1);
        drop(locks.acquire("a", 3, TTL).shared().try_now().unwrap());

        let mut waiting = transaction.lock_all(wanted);
        assert!(poll(Pin::new(&mut waiting)).is_pending());
        // It holds nothing behind the key that it waits for.
        drop(locks.try_acquire("x", 3, TTL).unwrap());
        drop(held);
        let tokens = waiting.wait().unwrap();
        assert_eq!(tokens[0], tokens[3]);
        assert_eq!(locks.validate("x", tokens[0]).unwrap().mode, Exclusive);
        transaction.commit().unwrap();
    }
}

#[test]
fn savepoints_unlocks_and_restarts_reach_all_nodes() {
    let world = World::instant();
    let mut transaction = world.client().transaction(1, TTL);
    let read = transaction.try_lock("a", Shared).unwrap();
    transaction.try_lock("k", Shared).unwrap();
    let before = transaction.savepoint();
    let write = transaction.lock("a", Exclusive).wait().unwrap();
    transaction.try_lock("x", Exclusive).unwrap();
    world.nodes[2].revoke("x").unwrap();
    assert!(matches!(
        transaction.keep_alive(),
        Err(TransactionError::Lost { .. })
    ));
    assert!(matches!(
        transaction.try_lock("b", Shared),
        Err(AcquireError::Lapsed { .. })
    ));

    transaction.rollback_to(before);
    assert!(write > read && transaction.token("a") == Some(write));
    assert_eq!(world.nodes[0].validate("a", write).unwrap().mode, Shared);
    assert_eq!(
        (transaction.unlock("k"), transaction.unlock("k")),
        (Ok(true), Ok(false))
    );
    transaction.prepare().unwrap();
    assert_eq!((world.locks(), transaction.tokens().count()), (1, 1));
    assert_eq!(
        transaction.try_lock("k", Shared),
        Err(AcquireError::Prepared)
    );

    transaction.restart();
    assert!(transaction.try_lock("a", Exclusive).unwrap() > write);
    assert!(transaction.handle().abort());
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_range_across_nodes_has_a_token_on_each() {
    let world = World::instant();
    world.relocate(1, 2);
    let space = world.client().space("names");
    let [mut scan, mut insert] = [1, 2].map(|owner| world.client().transaction(owner, TTL));
    insert.try_lock_bytes(&space, "x", Exclusive).unwrap();
    assert!(matches!(
        scan.try_lock_byte_range(&space, "b".., Shared),
        Err(AcquireError::Held { .. })
    ));
    assert_eq!(world.locks(), 1);
    insert.restart();

    let lowest = scan.try_lock_byte_range(&space, "b".., Shared).unwrap();
    assert!(scan.token_at(&space, "k") > Some(lowest) && scan.token_at(&space, "a").is_none());
    scan.try_lock_byte_range(&space, "b".., Exclusive).unwrap();
    scan.try_lock_range(&space, 5..5, Shared).unwrap();
    scan.try_lock_at(&space, 7, Shared).unwrap();
    for position in ["b", "k", "x"] {
        assert!(matches!(
            insert.try_lock_bytes(&space, position, Shared),
            Err(AcquireError::Held { .. })
        ));
    }
    scan.prepare().unwrap();
    scan.commit().unwrap();
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_range_that_is_divided_later_is_kept_and_freed_on_both_nodes() {
    let world = World::instant();
    world.relocate(1, 0);

    let space = world.client().space("names");
    let mut scan = world.client().transaction(1, TTL).auto_renew(10 * TTL);
    scan.try_lock_byte_range(&space, "b".."m", Shared).unwrap();
    world.relocate(1, 1);
    world.pass(2 * TTL);
    scan.try_lock_byte_range(&space, "b".."m", Exclusive)
        .unwrap();
    scan.prepare().unwrap();
    scan.commit().unwrap();
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_wait_keeps_its_turn_and_the_other_locks() {
    for polls in [false, true] {
        let world = World::new(true);
        world.network().polls = polls;
        let held = world.nodes[1].try_acquire("k", 2, 100 * TTL).unwrap();
        let mut transaction = world.client().transaction(1, TTL);
        world.run(transaction.lock("x", Exclusive)).unwrap();
        let mut waiting = transaction.lock("k", Exclusive);
        assert!(world.run_for(TTL, Pin::new(&mut waiting)).is_none());
        let mut later = pin!(world.nodes[1].acquire("k", 3, TTL));
        assert!(poll(later.as_mut()).is_pending());
        assert!(world.run_for(5 * TTL, Pin::new(&mut waiting)).is_none());
        drop(held);
        world.run(waiting).unwrap();
        assert!(poll(later).is_pending());
        world.run(transaction.commit_async()).unwrap();
    }
}

#[test]
fn waits_are_bounded() {
    let world = World::new(false);
    let _held = world.nodes[1].try_acquire("k", 2, 100 * TTL).unwrap();
    let mut transaction = world.client().transaction(1, TTL);
    assert_eq!(
        world.run(transaction.lock("k", Shared)),
        Err(AcquireError::TimedOut)
    );
    world.settle();
    assert!(world.nodes[1].waits_for().is_empty());
    world.network().cut_off = Some(1);
    assert_eq!(
        world.run(transaction.lock("k", Shared)),
        Err(AcquireError::TimedOut)
    );
}

#[test]
fn a_deadlock_across_nodes_has_one_victim() {
    for (size, in_space) in [(2, false), (3, false), (6, false), (3, true)] {
        let (world, keys) = (World::new(false), ["a", "k", "x", "b", "l", "y"]);
        let mut waits = vec![];
        for at in 0..size {
            let node = &world.nodes[[CLIENT, 0, 2][at % 3]];
            let (mut transaction, space) = (node.transaction(at as u64, TTL), node.space("names"));
            world.run(transaction.lock(keys[at], Exclusive)).unwrap();
            world
                .run(transaction.lock_bytes(&space, keys[at], Exclusive))
                .unwrap();
            waits.push(Box::pin(async move {
                let next = keys[(at + 1) % size];
                if in_space {
                    transaction.lock_bytes(&space, next, Shared).await
                } else {
                    transaction.lock(next, Shared).await
                }
            }));
        }
        let mut errors = vec![];
        for _ in 0..100 {
            waits.retain_mut(|wait| {
                poll(wait.as_mut())
                    .map(|answer| errors.extend(answer.err()))
                    .is_pending()
            });
            world.pass(STEP);
        }
        assert!(
            waits.is_empty() && matches!(errors[..], [AcquireError::Deadlock { .. }]),
            "{errors:?}"
        );
    }
}

#[test]
fn a_silent_node_hides_no_deadlock_between_the_others() {
    let (world, long) = (World::new(false), 100 * TTL);
    world.connect(long);
    let mut waits = [(1, "a", "k"), (2, "k", "a")].map(|(owner, own, next)| {
        let mut transaction = world.client().transaction(owner, long);
        world
            .run(transaction.lock_all([(own, Exclusive), ("x", Shared)]))
            .unwrap();
        Box::pin(async move { transaction.lock(next, Exclusive).await })
    });
    world.network().cut_off = Some(2);
    let first = world.run(std::future::poll_fn(|_| {
        let mut answers = waits.iter_mut().map(|wait| poll(wait.as_mut()));
        answers.find(Poll::is_ready).unwrap_or(Poll::Pending)
    }));
    assert!(
        matches!(first, Err(AcquireError::Deadlock { .. })),
        "{first:?}"
    );
}

#[test]
fn a_wound_on_one_node_fails_the_transaction() {
    let world = World::with(true, |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    let [mut old, mut young] = [1, 2].map(|age| world.client().transaction(age, TTL).with_age(age));
    world
        .run(young.lock_all([("a", Exclusive), ("k", Exclusive)]))
        .unwrap();
    world.run(old.lock("k", Exclusive)).unwrap();
    assert_eq!(
        world.run(young.prepare_async()),
        Err(TransactionError::Aborted { by: Some(1.into()) })
    );
    drop(young);
    world.settle();
    assert_eq!(world.locks(), 1);
}

#[test]
fn a_request_that_is_given_up_leaves_no_lock_in_any_order() {
    for (is_late, by_handle) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::new(true);
        let mut transaction = world.client().transaction(1, TTL);
        let handle = transaction.handle();
        let mut lock = transaction.lock("k", Exclusive);
        assert!(poll(Pin::new(&mut lock)).is_pending());
        let request = world.take().remove(0);
        if !is_late {
            world.deliver(&request);
        }
        if by_handle {
            assert!(handle.abort());
            world.settle();
            assert_eq!(
                poll(Pin::new(&mut lock)),
                Poll::Ready(Err(AcquireError::Aborted { by: None }))
            );
        }
        drop(lock);
        // The first copy of a rollback is lost.
        world.take();
        world.pass(TTL / 4);
        world.deliver(&request);
        assert_eq!(world.locks(), 0);
    }
}

#[test]
fn the_locks_of_a_crashed_coordinator_end_within_their_ttl() {
    let world = World::new(false);
    let _held = world.nodes[1].try_acquire("l", 2, 100 * TTL).unwrap();
    let _lease = world
        .run(
            world
                .client()
                .acquire("x", 1, TTL)
                .auto_renew(Duration::MAX),
        )
        .unwrap();
    let mut transaction = world.client().transaction(1, TTL).auto_renew(Duration::MAX);
    world
        .run(transaction.lock_all([("a", Exclusive), ("k", Exclusive)]))
        .unwrap();
    let mut waiting = pin!(transaction.lock("l", Exclusive));
    world.run_for(3 * TTL, waiting.as_mut());
    assert_eq!(world.locks(), 4);
    world.network().cut_off = Some(CLIENT);
    world.pass(TTL + STEP);
    assert_eq!(world.locks(), 1);
    world.pass(2 * TTL);
    assert!(world.nodes[1].waits_for().is_empty());
}

#[test]
fn prepare_finds_a_grant_that_a_failover_has_lost() {
    let world = World::new(true);
    let mut transaction = world.client().transaction(1, TTL);
    world.run(transaction.lock("j", Exclusive)).unwrap();
    world.run(transaction.keep_alive_async()).unwrap();
    world.network().is_instant = true;
    let token = transaction.try_lock("k", Exclusive).unwrap();
    world.relocate(1, 2);
    let key = world.client().key("k");
    assert_eq!(
        world.run(transaction.prepare_async()),
        Err(TransactionError::Lost { key, token })
    );
}

/// Otherwise the rollback would end or weaken a lock that is prepared. (I1)
#[test]
fn prepare_finds_a_lost_request_that_has_overtaken_a_rollback() {
    for upgrades in [false, true] {
        let world = World::new(true);
        let mut transaction = world.client().transaction(1, TTL);
        if upgrades {
            world.run(transaction.lock("k", Shared)).unwrap();
        }
        let savepoint = transaction.savepoint();
        let token = world.run(transaction.lock("k", Exclusive)).unwrap();
        world.run(transaction.keep_alive_async()).unwrap();
        transaction.rollback_to(savepoint);
        assert_eq!(world.take().len(), 1, "the rollback is delayed");
        world.network().is_instant = true;
        assert!(transaction.try_lock("k", Exclusive).unwrap() > token);
        world.relocate(1, 2);
        let prepared = world.run(transaction.prepare_async());
        assert!(
            matches!(prepared, Err(TransactionError::Lost { .. })),
            "{prepared:?}"
        );
    }
}

#[test]
fn a_deposed_leader_gives_no_final_answer() {
    let world = World::new(true);
    let mut transaction = world.client().transaction(1, TTL).auto_renew(10 * TTL);
    world.run(transaction.lock("k", Exclusive)).unwrap();
    world.run(transaction.prepare_async()).unwrap();
    world.network().cut_off = Some(1);
    world.relocate(1, 2);
    world.pass(2 * TTL);
    // The lock has expired on the old leader.
    let mut heartbeat = pin!(transaction.keep_alive_async());
    assert!(poll(heartbeat.as_mut()).is_pending());
    for request in world.take() {
        let answer = world.nodes[1].receive(&request.bytes).unwrap().unwrap();
        world.client().receive(&answer).unwrap();
    }
    world.run(heartbeat).unwrap();
}

#[test]
fn without_a_transport_the_error_names_it() {
    let node = Node::builder("bank", Routing::Ranges)
        .coordinating()
        .build()
        .unwrap();
    node.open(span(0), 1).unwrap();
    let mut transaction = node.transaction(1, 100 * TTL);
    transaction.try_lock("a", Exclusive).unwrap();
    assert!(
        transaction
            .lock("x", Exclusive)
            .wait()
            .unwrap_err()
            .to_string()
            .contains("`forward_with`")
    );
    assert_eq!(
        transaction.try_lock((1, 2), Exclusive),
        Err(AcquireError::Unroutable)
    );
    transaction.commit().unwrap();
}

#[test]
fn a_client_learns_the_leaders_from_the_answers() {
    let world = World::new(true);
    world.network().follows_leaders = true;
    let requests = || {
        let mut transaction = world.client().transaction(1, TTL);
        world.run(transaction.lock_all(rows(10))).unwrap();
        world.run(transaction.commit_async()).unwrap();
        std::mem::take(&mut world.network().requests)
    };
    assert_eq!(requests(), [2, 2, 2, 0]);
    world.network().cut_off = Some(1);
    world.relocate(1, 2);
    requests();
    assert_eq!(requests(), [2, 0, 2, 0]);
}

#[test]
fn locks_that_are_taken_one_by_one_share_their_heartbeats() {
    let world = World::new(true);
    let mut transaction = world.client().transaction(1, TTL);
    for (key, mode) in rows(600) {
        world.run(transaction.lock(key, mode)).unwrap();
    }
    world.run(transaction.commit_async()).unwrap();
    assert!(world.network().requests.iter().sum::<usize>() < 630);
}

#[test]
fn the_handle_of_a_slot_locks_on_its_node() {
    let node = || Node::builder("bank", Routing::Caller { slots: 8 });
    let (client, server) = (
        node().coordinating().build().unwrap(),
        node().build().unwrap(),
    );
    server.open(0..8, 1).unwrap();
    let receiver = server.clone();
    client.forward_with(100 * TTL, move |call| {
        call.answer(&receiver.receive(call.bytes()).unwrap().unwrap())
            .unwrap();
    });
    let (shard, ttl) = (client.shard(5), 100 * TTL);
    let (_lease, mut transaction) = (
        shard.try_acquire("a", 1, ttl).unwrap(),
        shard.transaction(1, ttl),
    );
    transaction.lock_all([("b", Shared)]).wait().unwrap();
    transaction
        .try_lock_range(&shard.space("rows"), .., Shared)
        .unwrap();
    transaction.prepare().unwrap();
    assert_eq!(server.shard(5).stats().leases, 3);
    assert_eq!(
        client.try_acquire("no slot", 1, ttl).unwrap_err().remedy(),
        tenure::Remedy::Fix
    );
}

#[test]
fn an_empty_range_is_never_lost() {
    let world = World::new(true);
    let mut scan = world.client().transaction(1, TTL);
    world
        .run(scan.lock_range(&world.client().space("rows"), 5..5, Shared))
        .unwrap();
    world.relocate(0, 1);
    world.run(scan.prepare_async()).unwrap();
    world.run(scan.commit_async()).unwrap();
}

#[test]
fn a_key_that_is_locked_again_hides_no_loss() {
    let world = World::instant();
    let mut transaction = world.client().transaction(1, TTL);
    let token = transaction.try_lock("k", Exclusive).unwrap();
    assert_eq!(transaction.try_lock("k", Shared), Ok(token));
    world.nodes[1].revoke("k").unwrap();
    assert_eq!(transaction.try_lock("k", Shared), Ok(token));
    let key = world.client().key("k");
    assert_eq!(
        transaction.keep_alive(),
        Err(TransactionError::Lost { key, token })
    );
    assert_eq!(
        transaction.try_lock("k", Shared),
        Err(AcquireError::Lapsed { token })
    );
}

#[test]
fn a_transaction_ends_in_thousands_of_shards_with_gaps() {
    let node = Node::builder("bank", Routing::Caller { slots: 8000 })
        .coordinating()
        .build()
        .unwrap();
    (0..4000).for_each(|at| node.open(2 * at, 1).unwrap());
    let begin = |count: u32| {
        let mut transaction = node.transaction(1, 100 * TTL);
        transaction
            .lock_all((0..count).map(|at| (node.shard(2 * at).key("row"), Exclusive)))
            .wait()
            .unwrap();
        transaction.prepare().unwrap();
        transaction
    };
    begin(4000).commit().unwrap();
    drop(begin(4000));
    let (transaction, lost) = (begin(40), node.shard(20).revoke("row").unwrap());
    assert_eq!(
        transaction.commit(),
        Err(TransactionError::Lost {
            key: lost.key,
            token: lost.token
        })
    );
    assert!(node.is_empty());
}

#[test]
fn a_range_that_moves_with_the_commit_of_another_shard_is_not_lost() {
    let world = World::new(false);
    let mut scan = world.client().transaction(1, TTL);
    world
        .run(scan.lock_byte_range(&world.client().space("names"), "b".."m", Shared))
        .unwrap();
    let mut commit = pin!(scan.commit_async());
    assert!(poll(commit.as_mut()).is_pending());
    world.deliver(&world.take()[0]);
    world.relocate(1, 0);
    world.relocate(1, 2);
    world.run(commit).unwrap();
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_range_over_many_shards_of_a_node_takes_one_request_for_each_call() {
    let world = World::instant();
    let border = |at: u8| [b'k', at];
    world.nodes[1].close(span(1)).unwrap();
    for at in 0..200 {
        world.nodes[1]
            .open(Span::keys(border(at), border(at + 1)), 2)
            .unwrap();
    }
    let mut scan = world.client().transaction(1, TTL);
    scan.try_lock_byte_range(
        &world.client().space("names"),
        border(0)..border(200),
        Shared,
    )
    .unwrap();
    scan.keep_alive().unwrap();
    scan.prepare().unwrap();
    scan.commit().unwrap();
    assert_eq!((world.locks(), world.network().requests), (0, [0, 4, 0, 0]));
}
