//! The list of clients, and the end of one that is dead.

use std::time::Duration;

use tenure::node::Node;
use tenure::node::inspect::{Client, ProcessId};
use tenure::{Mode, SessionError};

use crate::world::{HASHED, TTL, World, account, names, seconds, worlds};

const SECOND: Duration = Duration::from_secs(1);

fn clients(world: &World) -> Vec<Client> {
    let page = world.run(world.inspect().clients());
    assert!(page.is_complete());
    page.items
}

fn take(world: &World, client: &Node, key: usize) {
    let lease = client.acquire(account(key), 1, TTL);
    world.run(lease).unwrap().detach();
}

#[test]
fn all_that_a_dead_client_has_is_ended_for_good() {
    for (seed, world) in (0..).zip(worlds().chain(worlds())) {
        let (dead, other) = (world.client("dead"), world.client("other"));
        take(&world, &other, 0);
        take(&world, &dead, 1);
        let session = dead.session(2, TTL).unwrap();
        let mut transfer = dead.transaction(3, TTL);
        let keys = (8..96).step_by(8).map(|at| (account(at), Mode::Shared));
        let _guards = (
            world.run(session.acquire(account(2))).unwrap(),
            world.run(dead.acquire_all([account(3), account(4)], 1, TTL)),
            world.run(dead.acquire(account(5), 1, TTL).auto_renew(10 * TTL)),
            world.run(transfer.lock_all(keys)).unwrap(),
        );
        world.run(transfer.keep_alive_async()).unwrap();
        world.pass(SECOND);
        world.reassign(1);
        let waiting = world.start(dead.acquire(account(0), 5, TTL));
        let heir = world.start(other.acquire(account(1), 6, TTL));
        world.pass(SECOND);
        let listed = clients(&world).remove(0);
        assert_eq!(
            (&*listed.label, listed.locks, listed.waits),
            ("dead", 16, 1)
        );
        assert_eq!(listed.oldest.map(seconds), Some(2));

        world.faults.set(if seed < 4 { 0 } else { seed });
        let result = world.run(world.inspect().end_client("dead"));
        assert!(result.is_complete(), "{result:?}");
        assert_eq!(result.process, Some(listed.process));
        assert_eq!(
            (result.ended.locks, result.ended.waits),
            (16, 1),
            "seed {seed}"
        );
        assert!(world.run(waiting).is_err());
        let _heir = world.run(heir).unwrap();
        world.faults.set(0);
        world.reassign(2);
        assert_eq!(names(&world.all()), [account(0), account(1)]);
        assert!(matches!(
            world.run(session.keep_alive_async()),
            Err(SessionError::Over)
        ));

        let retried = world.run(world.inspect().end_client("dead"));
        assert_eq!((retried.ended.locks, retried.is_complete()), (0, true));
    }
}

#[test]
fn a_lease_that_only_a_further_hold_keeps_has_its_name_and_ends_with_its_client() {
    for world in worlds() {
        let dead = world.client("dead");
        let enter = || {
            world
                .run(dead.acquire(account(1), 1, TTL).reentrant())
                .unwrap()
        };
        let (first, _second) = (enter(), enter());
        drop(first);
        world.pass(SECOND);
        for leader in [1, 2, 0] {
            world.reassign(leader);
            assert_eq!(names(&world.all()), [account(1)]);
        }
        assert!(world.run(world.inspect().end_client("dead")).is_complete());
        assert_eq!(world.all(), []);
    }
}

#[test]
fn a_label_never_ends_the_restart_of_a_client() {
    for world in worlds() {
        let old = world.client("worker");
        take(&world, &old, 1);
        world.disconnect(&old);
        world.pass(5 * SECOND);
        world.reassign(1);
        take(&world, &world.client("worker"), 2);

        let refused = world.run(world.inspect().force_end_client("worker"));
        assert!(refused.is_ambiguous && !refused.is_complete());
        assert_eq!(world.all().len(), 2);
        let [new, old] = &refused.found[..] else {
            panic!("{refused:?}");
        };
        assert_eq!(
            (new.oldest.map(seconds), old.oldest.map(seconds)),
            (Some(0), Some(5))
        );
        assert_eq!(new.silent_for.map(seconds), Some(0));

        let process: ProcessId = old.process.to_string().parse().unwrap();
        assert_eq!(
            world.run(world.inspect().end_client(process)).ended.locks,
            1
        );
        // Now only the new one has a lock, and a script may repeat its call.
        assert!(world.run(world.inspect().end_client("worker")).is_ambiguous);
        assert_eq!(names(&world.all()), [account(2)]);
    }
}

#[test]
fn a_label_ends_the_old_process_while_its_restart_has_nothing() {
    let world = World::new(HASHED);
    take(&world, &world.client("worker"), 1);
    world.pass(SECOND);
    let new = world.client("worker");
    drop(world.run(new.acquire(account(2), 2, TTL)).unwrap());
    world.pass(SECOND);
    assert_eq!(
        world.run(world.inspect().end_client("worker")).ended.locks,
        1
    );
    take(&world, &new, 1);
}

#[test]
fn a_prepared_transaction_or_a_silent_shard_spares_the_client_unless_forced() {
    let world = World::new(HASHED);
    let client = world.client("billing");
    let mut transfer = client.transaction(2, TTL);
    world
        .run(transfer.lock(world.key_on(0), Mode::Exclusive))
        .unwrap();
    world
        .run(client.acquire(world.key_on(1), 1, TTL))
        .unwrap()
        .detach();
    let inspector = world.inspect().timeout(SECOND);

    world.silent.set(Some(2));
    let unheard = world.run(inspector.end_client("billing"));
    assert!(unheard.process.is_none() && !unheard.ended.unconfirmed.is_empty());
    world.silent.set(None);
    world.run(transfer.prepare_async()).unwrap();
    let spared = world.run(inspector.end_client("billing"));
    assert!(spared.ended.is_spared && spared.found[0].prepared == 1);
    assert_eq!(world.all().len(), 2);

    world.silent.set(Some(2));
    let forced = world.run(inspector.force_end_client("billing"));
    assert_eq!((forced.ended.locks, forced.ended.was_prepared), (2, true));
    assert_eq!(forced.ended.unconfirmed, unheard.ended.unconfirmed);
}

#[test]
fn the_end_of_a_client_is_not_confirmed_before_the_logs_have_it() {
    let world = World::with_logs(HASHED);
    take(&world, &world.client("dead"), 1);
    world.is_stalled.set(true);
    let inspector = world.inspect().timeout(SECOND);
    for locks in [1, 0] {
        let result = world.run(inspector.end_client("dead"));
        assert_eq!((result.ended.locks, result.is_complete()), (locks, false));
    }
    world.is_stalled.set(false);
    assert!(world.run(inspector.end_client("dead")).is_complete());
}

#[test]
fn more_clients_than_one_reply_has_are_all_listed() {
    let world = World::new(HASHED);
    let labels: Vec<_> = (0..600).map(|at| format!("worker-{at:03}")).collect();
    for label in &labels {
        let client = world.client(label);
        let lease = client.acquire("shared", 1, TTL).shared();
        world.run(lease).unwrap().detach();
    }
    let listed = clients(&world);
    assert!(listed.iter().all(|client| client.locks == 1));
    assert!(listed.iter().map(|client| &client.label).eq(&labels));
}

#[test]
fn text_that_is_no_process_is_refused() {
    for text in ["", "worker", "12", "+123456789abcdef", "0123456789abcdef0"] {
        assert!(text.parse::<ProcessId>().is_err(), "{text}");
    }
}
