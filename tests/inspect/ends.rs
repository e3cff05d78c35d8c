//! The end of a transaction or session on all nodes.

use std::sync::mpsc;
use std::time::Duration;

use tenure::node::inspect::Query;
use tenure::node::{Node, Routing};
use tenure::{AcquireError, HolderId, Loss, Mode, SessionError, TransactionError};
use tenure_test_support::task::Task;

use crate::world::{HASHED, TTL, WITH_NAMES, World, account, names, worlds};

const ABORTED: TransactionError = TransactionError::Aborted { by: None };

fn id_of(world: &World, owner: u64) -> HolderId {
    world.list(Query::new().owner(owner))[0].holder.unwrap()
}

#[test]
fn all_locks_are_freed_and_the_coordinator_is_told() {
    for (seed, world) in (0..).zip(worlds().chain(worlds())) {
        let client = world.client("stuck");
        let (mut stuck, mut bystander) = (client.transaction(1, TTL), client.transaction(2, TTL));
        let keys: Vec<_> = (0..96).step_by(8).map(account).collect();
        let old = world
            .run(stuck.lock_all(keys.iter().map(|key| (key, Mode::Shared))))
            .unwrap();
        world.run(bystander.lock(&keys[3], Mode::Shared)).unwrap();
        let blocked = world.start(client.acquire(&keys[0], 3, TTL));
        let id = id_of(&world, 1);

        world.faults.set(if seed < 4 { 0 } else { seed });
        world.polls.set(seed % 3 == 0);
        let ended = world.run(world.inspect().end(id));
        assert!(ended.is_complete() && !ended.was_prepared);
        assert_eq!((ended.locks, ended.waits), (12, 0), "seed {seed}");
        let next = world.run(blocked).unwrap();
        assert!(next.token() > old[0]);
        assert_eq!(names(&world.all()), [keys[0].clone(), keys[3].clone()]);

        let retried = world.run(world.inspect().end(id));
        assert_eq!((retried.locks, retried.is_complete()), (0, true));
        match seed % 3 {
            0 => assert_eq!(world.run(stuck.keep_alive_async()), Err(ABORTED)),
            1 => assert_eq!(world.run(stuck.prepare_async()), Err(ABORTED)),
            _ => assert_eq!(world.run(stuck.commit_async()), Err(ABORTED)),
        }
        world.run(bystander.commit_async()).unwrap();
    }
}

#[test]
fn its_wait_ends_and_a_node_without_its_locks_refuses_it_after_a_move() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    let keys = [0, 1, 2].map(|server| world.key_on(server));
    let _held = world.run(client.acquire(&keys[1], 9, TTL)).unwrap();
    let mut waiting = client.transaction(1, TTL);
    let wait = world.start(waiting.lock(&keys[1], Mode::Shared));
    let ended = world.run(world.inspect().end(id_of(&world, 1)));
    assert_eq!((ended.locks, ended.waits), (0, 1));
    assert_eq!(world.run(wait), Err(AcquireError::Aborted { by: None }));

    let mut idle = client.transaction(2, TTL);
    world.run(idle.lock(&keys[0], Mode::Shared)).unwrap();
    world.run(world.inspect().end(id_of(&world, 2)));
    (0..12).for_each(|at| world.move_shard(at));
    let refused = world.run(idle.lock(&keys[2], Mode::Shared));
    assert_eq!(refused, Err(AcquireError::Aborted { by: None }));
    let owners: Vec<_> = world.all().iter().map(|lock| lock.owner.0).collect();
    assert_eq!(owners, [9]);
}

#[test]
fn an_end_is_remembered_beyond_a_short_ttl_and_then_forgotten() {
    let world = World::with(HASHED, vec![((0..48).into(), 0)], WITH_NAMES);
    let (client, (transport, calls)) = (world.client("worker"), mpsc::channel());
    client.forward_with(TTL, move |call| _ = transport.send(call));
    let mut transaction = client.transaction(1, Duration::from_secs(1));
    let id = transaction.id();
    let _request = Task::pending(transaction.lock("row", Mode::Shared));
    let request = calls.try_recv().unwrap();
    let grants_a_copy = || {
        world.servers[0].receive(request.bytes()).unwrap();
        !world.servers[0].is_empty()
    };
    assert!(grants_a_copy());
    assert_eq!(world.run(world.inspect().end(id)).locks, 1);
    world.pass(Duration::from_secs(290));
    assert!(!grants_a_copy());
    world.pass(Duration::from_secs(200));
    assert!(grants_a_copy());
}

#[test]
fn a_prepared_transaction_is_not_ended_without_force() {
    // After 0 rounds it is prepared before the call. Later, it prepares between the call's steps.
    let mut outcomes = std::collections::BTreeSet::new();
    for rounds in 0..8 {
        let world = World::new(HASHED);
        let client = world.client("writer");
        let mut writer = client.transaction(1, TTL);
        world
            .run(writer.lock(world.key_on(0), Mode::Exclusive))
            .unwrap();
        let mut end = Box::pin(world.inspect().end(id_of(&world, 1)));
        let mut ended = None;
        for _ in 0..rounds {
            if ended.is_none()
                && let std::task::Poll::Ready(result) = crate::world::poll(end.as_mut())
            {
                ended = Some(result);
            }
            world.exchange();
        }
        let is_prepared = world.run(writer.prepare_async()).is_ok();
        let ended = ended.unwrap_or_else(|| world.run(end));
        assert_eq!(world.all().len(), usize::from(is_prepared), "{rounds}");
        assert_eq!(
            (ended.was_prepared, ended.is_complete()),
            (is_prepared, !is_prepared)
        );
        assert_eq!(world.run(writer.commit_async()).is_ok(), is_prepared);
        outcomes.insert(is_prepared);
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn a_prepared_transaction_stays_ended_through_a_failover() {
    for routing in [HASHED, Routing::Ranges] {
        let world = World::with_logs(routing);
        let client = world.client("stuck");
        let mut stuck = client.transaction(1, TTL);
        let keys: Vec<_> = (0..96).step_by(8).map(account).collect();
        let old = world
            .run(stuck.lock_all(keys.iter().map(|key| (key, Mode::Exclusive))))
            .unwrap();
        world.run(stuck.prepare_async()).unwrap();
        let id = id_of(&world, 1);
        // Its id and its phase are in the logs.
        world.fail_over(1);
        let locks = world.all();
        assert_eq!(
            locks
                .iter()
                .filter(|own| own.holder == Some(id) && own.is_prepared)
                .count(),
            12
        );

        let ended = world.run(world.inspect().force_end(id));
        assert_eq!(
            (ended.locks, ended.was_prepared, ended.is_complete()),
            (12, true, true)
        );
        // Nothing more of that leader commits.
        world.silent.set(Some(1));
        world.fail_over(2);
        assert_eq!(world.all(), []);
        assert_eq!(world.run(stuck.commit_async()), Err(ABORTED));
        for (key, old) in keys.iter().zip(old) {
            assert!(world.run(client.acquire(key, 2, TTL)).unwrap().token() > old);
        }
    }
}

#[test]
fn an_end_that_no_log_has_committed_is_not_confirmed() {
    let world = World::with_logs(HASHED);
    let client = world.client("stuck");
    let mut stuck = client.transaction(1, TTL);
    world.run(stuck.lock("row", Mode::Exclusive)).unwrap();
    world.run(stuck.prepare_async()).unwrap();
    world.is_stalled.set(true);
    // A list needs no commit.
    let id = id_of(&world, 1);
    let ended = world.run(
        world
            .inspect()
            .timeout(Duration::from_secs(1))
            .force_end(id),
    );
    assert_eq!(ended.unconfirmed, [(0..48).into()]);
    world.is_stalled.set(false);
    assert!(world.run(world.inspect().end(id)).is_complete());
}

#[test]
fn a_range_across_nodes_is_freed_and_one_that_waits_leaves_all_queues() {
    let world = World::new(Routing::Ranges);
    let client = world.client("scanner");
    let rows = client.space("rows");
    let range = || "accounts/01".."accounts/30";
    let (mut holder, mut waiter) = (client.transaction(1, TTL), client.transaction(2, TTL));
    world
        .run(holder.lock_byte_range(&rows, range(), Mode::Exclusive))
        .unwrap();
    let wait = world.start(waiter.lock_byte_range(&rows, range(), Mode::Exclusive));
    assert!(world.list(Query::new().owner(2)).len() > 1);
    assert!(
        world
            .run(world.inspect().end(id_of(&world, 2)))
            .is_complete()
    );
    assert_eq!(world.list(Query::new().owner(2)), []);
    assert_eq!(world.run(wait), Err(AcquireError::Aborted { by: None }));
    assert!(
        world
            .run(world.inspect().end(id_of(&world, 1)))
            .is_complete()
    );
    assert!(world.servers.iter().all(|server| server.is_empty()));
    assert_eq!(world.run(holder.prepare_async()), Err(ABORTED));
}

#[test]
fn a_lease_is_revoked_and_keeps_its_lock_delay() {
    for world in worlds() {
        let client = world.client("worker");
        let lease = world
            .run(client.acquire("job", 1, TTL).lock_delay(TTL))
            .unwrap();
        let lost = world.start(lease.lost());
        assert_eq!(world.run(world.inspect().end(id_of(&world, 1))).locks, 1);
        assert_eq!(world.run(lost), Loss::Revoked);
        let next = world.run(client.acquire("job", 2, TTL).try_async());
        assert!(
            matches!(next, Err(AcquireError::Delayed { .. })),
            "{next:?}"
        );
    }
}

#[test]
fn a_session_ends_with_its_leases_and_waits_after_a_move_or_failover() {
    for (round, world) in (0..).zip(worlds().chain(worlds())) {
        let client = world.client("worker");
        let session = client.session(1, TTL).unwrap();
        let leases =
            [0, 10, 20, 30].map(|number| world.run(session.acquire(account(number))).unwrap());
        let id = id_of(&world, 1);
        let change = |leader| match world.logs.len() {
            0 => (0..12).for_each(|at| world.move_shard(at)),
            _ => world.fail_over(leader),
        };
        change(1);
        let locks = world.all();
        assert_eq!(
            locks
                .iter()
                .filter(|own| own.holder == Some(id) && own.in_session)
                .count(),
            4
        );
        let _other = world.run(client.acquire("held", 2, TTL)).unwrap();
        let wait = (round >= 4).then(|| world.start(session.acquire("held")));

        let ended = world.run(world.inspect().end(id));
        assert_eq!((ended.locks, ended.waits), (4, u64::from(wait.is_some())));
        change(2);
        assert_eq!(names(&world.all()), ["held"]);
        match wait {
            Some(wait) => assert_eq!(world.run(wait).err(), Some(AcquireError::SessionOver)),
            None => assert_eq!(
                world.run(session.keep_alive_async()),
                Err(SessionError::Over)
            ),
        }
        world.run(session.lost());
        world.run(leases[0].lost());
    }
}

#[test]
fn a_session_takes_no_further_lease_on_a_node_that_has_not_known_it() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    let session = client.session(1, TTL).unwrap();
    let _lease = world.run(session.acquire(world.key_on(0))).unwrap();
    world.run(world.inspect().end(id_of(&world, 1)));
    let refused = world.run(session.acquire(world.key_on(1)));
    assert_eq!(refused.err(), Some(AcquireError::SessionOver));
    assert_eq!(
        world.run(session.keep_alive_async()),
        Err(SessionError::Over)
    );
}

#[test]
fn the_guards_of_a_node_that_does_not_coordinate_are_ended_too() {
    let node = Node::builder("bank", HASHED)
        .label("server")
        .build()
        .unwrap();
    node.open(0..48, 1).unwrap();
    let session = node.session(1, TTL).unwrap();
    let _lease = session.try_acquire("job").unwrap();
    let mut transfer = node.transaction(2, TTL).auto_renew(TTL);
    transfer.try_lock("row", Mode::Exclusive).unwrap();
    let locks = node.inspect().locks(Query::new()).wait().items;
    assert_eq!(locks.len(), 2);
    for lock in locks {
        assert_eq!(lock.client.as_deref(), Some("server"));
        assert_eq!(node.inspect().end(lock.holder.unwrap()).wait().locks, 1);
    }
    assert!(node.is_empty());
    assert_eq!(session.keep_alive(), Err(SessionError::Over));
    assert_eq!(transfer.commit(), Err(ABORTED));
}

#[test]
fn an_end_reaches_a_shard_that_it_has_left_out_when_that_moves() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    let key = world.key_on(0);
    let mut transfer = client.transaction(1, TTL);
    world.run(transfer.lock(&key, Mode::Exclusive)).unwrap();
    let table = world.table.borrow().clone();
    let spared = table.iter().filter(|own| own.1 == 0);
    let others = world.inspect().except(spared.map(|own| own.0.clone()));
    world.run(others.end(id_of(&world, 1)));
    assert_eq!(world.all().len(), 1);
    let span = client.span_of(&key).unwrap();
    world.move_shard(table.iter().position(|own| own.0.contains(&span)).unwrap());
    assert_eq!(world.all(), []);
}

#[test]
fn a_session_has_the_id_that_lists_show_and_that_ends_it() {
    for (round, world) in (0..).zip(worlds()) {
        let client = world.client("worker");
        let session = client.session(1, TTL).unwrap();
        let early = (round % 2 == 0).then(|| session.id());
        let _lease = world.run(session.acquire("job")).unwrap();
        let id = early.unwrap_or_else(|| session.id());
        assert_eq!(id, id_of(&world, 1));
        assert_eq!(world.run(world.inspect().end(id)).locks, 1);
        let heartbeat = world.run(session.keep_alive_async());
        assert_eq!((heartbeat, session.id()), (Err(SessionError::Over), id));
    }
}

#[test]
fn the_id_of_a_session_finds_it_on_a_node_that_coordinates_and_serves() {
    let node = Node::builder("bank", HASHED).coordinating();
    let node = node.build().unwrap();
    node.open(0..48, 1).unwrap();
    let session = node.session(1, TTL).unwrap();
    let id = session.id();
    let _lease = session.try_acquire("job").unwrap();
    let locks = node.inspect().locks(Query::new()).wait().items;
    assert_eq!(locks[0].holder, Some(id));
    assert_eq!(node.inspect().end(id).wait().locks, 1);
    assert!(session.try_acquire("other").is_err());
}

#[test]
fn a_transaction_has_the_id_that_lists_show_also_after_a_restart() {
    let world = World::new(HASHED);
    let key = world.key_on(0);
    for node in [&world.client("worker"), &world.servers[0]] {
        let mut transfer = node.transaction(1, TTL);
        for _ in 0..2 {
            transfer.restart();
            let id = transfer.id();
            world.run(transfer.lock(&key, Mode::Exclusive)).unwrap();
            assert_eq!((id_of(&world, 1), transfer.handle().id()), (id, id));
        }
        assert_eq!(world.run(world.inspect().end(transfer.id())).locks, 1);
        assert_eq!(world.run(transfer.commit_async()), Err(ABORTED));
    }
}
