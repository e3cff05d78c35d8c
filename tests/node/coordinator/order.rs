//! A holder's calls take effect in their order, whatever the network does.

use std::pin::{Pin, pin};

use tenure::Mode::{Exclusive, Shared};
use tenure::{AcquireError, Mode, Space, Transaction};

use crate::coordinator::timed::Place::{self, Key, Position};
use crate::coordinator::timed::{Millis, QUIET, ROUND_TRIP, TTL, Target, Timed};
use crate::coordinator::world::poll;

/// The delays of a message that is lost, late, very late, or duplicated.
const FAULTS: [&[Millis]; 4] = [&[], &[10], &[300], &[1, 30]];

/// Runs a scenario with each fault, on a transaction that has "j". Afterwards no lock is left.
fn with_each_fault(scenario: impl Fn(&Timed, Transaction<'_>, &'static [Millis])) {
    for delays in FAULTS {
        println!("with the delays {delays:?}");
        let world = Timed::new();
        let mut transaction = world.client().transaction(1, TTL);
        world.run(transaction.lock("j", Exclusive)).unwrap();
        scenario(&world, transaction, delays);
        world.pass(QUIET);
        assert_eq!(world.locks(), 0);
    }
}

/// Locks "k", and rolls that back by a message with these delays.
fn lock_and_roll_back(
    world: &Timed,
    transaction: &mut Transaction<'_>,
    mode: Mode,
    delays: &'static [Millis],
) {
    let savepoint = transaction.savepoint();
    world.run(transaction.lock("k", mode)).unwrap();
    world.settle();
    world.delaying(delays, || transaction.rollback_to(savepoint));
}

#[track_caller]
fn finish(world: &Timed, mut transaction: Transaction<'_>) {
    world.run(transaction.prepare_async()).unwrap();
    world.run(transaction.commit_async()).unwrap();
}

#[test]
fn a_wait_for_a_key_outlasts_the_late_rollback_of_its_shared_lock() {
    with_each_fault(|world, mut transaction, delays| {
        let reader = world.reader(&[Key("k")]);
        lock_and_roll_back(world, &mut transaction, Shared, delays);
        let mut waiting = transaction.lock("k", Exclusive);
        assert_eq!(world.run_for(QUIET, Pin::new(&mut waiting)), None);
        drop(reader);
        world.run(waiting).unwrap();
        finish(world, transaction);
    });
}

#[test]
fn a_wait_for_a_range_outlasts_the_late_rollback_of_its_shared_lock() {
    with_each_fault(|world, mut transaction, delays| {
        let reader = world.reader(&[Position("k")]);
        let space = world.client().space("names");
        let savepoint = transaction.savepoint();
        world
            .run(transaction.lock_byte_range(&space, "b".."y", Shared))
            .unwrap();
        world.delaying(delays, || transaction.rollback_to(savepoint));
        let mut waiting = transaction.lock_byte_range(&space, "b".."y", Exclusive);
        assert_eq!(world.run_for(QUIET, Pin::new(&mut waiting)), None);
        drop(reader);
        world.run(waiting).unwrap();
        finish(world, transaction);
    });
}

/// Rolls back an exclusive lock 10 ms late, and prepares at each moment around that. The holder may
/// lock the same target before its savepoint, and after the rollback.
fn prepare_around_a_late_rollback(
    target: Target,
    place: Place,
    before: Option<Mode>,
    after: Option<Mode>,
) {
    for (pause, stall) in (4..11).map(|pause| (pause, 0)).chain([(0, 100)]) {
        let world = Timed::new();
        let space = world.client().space("names");
        let lock = |transaction: &mut Transaction<'_>, mode| {
            if let Some(mode) = mode {
                world
                    .run(target.lock(transaction, &space, mode, true))
                    .unwrap();
            }
        };
        let mut transaction = world.client().transaction(1, TTL);
        world.run(transaction.lock("j", Exclusive)).unwrap();
        lock(&mut transaction, before);
        let savepoint = transaction.savepoint();
        world.stall_logs(stall);
        lock(&mut transaction, Some(Exclusive));
        world.delaying(&[10], || transaction.rollback_to(savepoint));
        lock(&mut transaction, after);
        world.pass(pause);
        assert_eq!(
            world.run(transaction.prepare_async()),
            Ok(()),
            "after {pause} ms"
        );
        world.settle();
        assert_eq!(world.mode_at(place), after.or(before), "after {pause} ms");
        world.run(transaction.commit_async()).unwrap();
    }
}

#[test]
fn prepare_succeeds_whenever_a_late_rollback_arrives() {
    for (target, place) in [
        (Target::One("k"), Key("k")),
        (Target::Range("b", "m"), Position("k")),
    ] {
        for before in [None, Some(Shared)] {
            for after in [None, Some(Shared), Some(Exclusive)] {
                println!("{target:?}: {before:?} before, {after:?} after");
                prepare_around_a_late_rollback(target, place, before, after);
            }
        }
    }
}

#[test]
fn a_commit_that_overtakes_a_rollback_does_not_count_its_lock() {
    with_each_fault(|world, mut transaction, delays| {
        lock_and_roll_back(world, &mut transaction, Exclusive, delays);
        _ = world.nodes[1].revoke("k");
        world.run(transaction.commit_async()).unwrap();
    });
}

#[test]
fn other_calls_that_overtake_a_rollback_do_not_count_its_lock() {
    for call in ["lock", "heartbeat", "unlock", "prepare"] {
        println!("{call}");
        with_each_fault(|world, mut transaction, delays| {
            lock_and_roll_back(world, &mut transaction, Exclusive, delays);
            _ = world.nodes[1].revoke("k");
            match call {
                "lock" => _ = world.run(transaction.lock("l", Shared)).unwrap(),
                "heartbeat" => _ = world.run(transaction.keep_alive_async()).unwrap(),
                "unlock" => assert_eq!(world.run(transaction.unlock_async("j")), Ok(true)),
                _ => {}
            }
            finish(world, transaction);
        });
    }
}

#[test]
fn a_late_rollback_leaves_the_next_lock_of_its_key() {
    for (first, second) in [
        (Shared, Exclusive),
        (Exclusive, Shared),
        (Exclusive, Exclusive),
    ] {
        with_each_fault(|world, mut transaction, delays| {
            lock_and_roll_back(world, &mut transaction, first, delays);
            let token = world.run(transaction.lock("k", second)).unwrap();
            assert_eq!(world.nodes[1].validate("k", token).unwrap().mode, second);
            world.pass(QUIET);
            assert_eq!(world.nodes[1].validate("k", token).unwrap().mode, second);
            finish(world, transaction);
        });
    }
}

#[test]
fn a_late_request_that_was_cancelled_leaves_the_next_lock_of_its_key() {
    with_each_fault(|world, mut transaction, delays| {
        let mut cancelled = transaction.lock("k", Exclusive);
        world.delaying(delays, || {
            assert!(poll(Pin::new(&mut cancelled)).is_pending());
        });
        world.delaying(&[], || drop(cancelled));
        let token = world.run(transaction.lock("k", Shared)).unwrap();
        world.pass(QUIET);
        assert_eq!(world.nodes[1].validate("k", token).unwrap().mode, Shared);
        finish(world, transaction);
    });
}

#[test]
fn late_copies_of_locks_and_unlocks_change_nothing() {
    let world = Timed::new();
    world.set_delays(|_| vec![1, 100]);
    let mut transaction = world.client().transaction(1, TTL);
    for key in ["k", "l"] {
        world.run(transaction.lock(key, Exclusive)).unwrap();
        assert_eq!(world.run(transaction.unlock_async(key)), Ok(true));
    }
    let token = world.run(transaction.lock("k", Shared)).unwrap();
    world.settle();
    assert_eq!(world.nodes[1].validate("k", token).unwrap().mode, Shared);
    assert_eq!(world.locks(), 1);
    finish(&world, transaction);
}

#[test]
fn the_late_end_of_an_attempt_leaves_the_locks_after_its_restart() {
    with_each_fault(|world, mut transaction, delays| {
        world.delaying(delays, || transaction.restart());
        let token = world.run(transaction.lock("j", Exclusive)).unwrap();
        world.pass(QUIET);
        world.nodes[1].validate("j", token).unwrap();
        finish(world, transaction);
    });
}

#[test]
fn a_request_that_overtakes_the_abort_of_a_restart_is_not_refused_by_the_old_lock() {
    for (restarts, key) in [(1, "j"), (2, "j"), (1, "x"), (2, "x")] {
        with_each_fault(|world, mut transaction, delays| {
            // The abort itself does not go to the node of this key.
            let savepoint = transaction.savepoint();
            world.run(transaction.lock("x", Exclusive)).unwrap();
            let old = transaction.token(key).unwrap();
            world.delaying(&[300], || transaction.rollback_to(savepoint));
            for _ in 0..restarts {
                world.delaying(delays, || transaction.restart());
            }
            world.pass(ROUND_TRIP);
            assert!(
                world
                    .run(transaction.lock(key, Exclusive).try_async())
                    .unwrap()
                    > old
            );
            world.pass(QUIET);
            finish(world, transaction);
        });
    }
}

/// Each meets a reader in the last shard: a new key, an upgrade, a mix of these with a key that the
/// holder has, a range around its own, and the upgrade of that.
const BLOCKED: [Target; 5] = [
    Target::One("y"),
    Target::One("x"),
    Target::All(["a", "b", "w", "y"]),
    Target::Range("a", "z"),
    Target::Range("c", "x"),
];

/// Lets each request fail, and compares the holder's locks with those before.
fn assert_other_locks_stay(fail: impl Fn(&Timed, &mut Transaction<'_>, &Space, Target)) {
    let held = [
        ("a", Shared),
        ("k", Exclusive),
        ("w", Exclusive),
        ("x", Shared),
    ];
    for request in BLOCKED {
        println!("{request:?}");
        let world = Timed::new();
        let reader = world.reader(&[Key("x"), Key("y"), Position("x")]);
        let mut transaction = world.client().transaction(1, TTL);
        let tokens = world.run(transaction.lock_all(held)).unwrap();
        let space = world.client().space("names");
        world
            .run(transaction.lock_byte_range(&space, "c"..="x", Shared))
            .unwrap();
        let count = transaction.len();

        fail(&world, &mut transaction, &space, request);
        world.run(transaction.keep_alive_async()).unwrap();
        world.pass(QUIET);
        world.run(reader.commit_async()).unwrap();

        assert_eq!(transaction.len(), count);
        for ((key, mode), token) in held.into_iter().zip(tokens) {
            assert_eq!(world.mode_at(Key(key)), Some(mode), "{key}");
            // As on a manager, an upgrade that is taken back keeps its new token.
            if !matches!((request, key), (Target::All(_), "a")) {
                assert_eq!(transaction.token(key), Some(token), "{key}");
                let holder = world.run(world.client().holder_async(key)).unwrap();
                assert_eq!(holder.unwrap().token, token, "{key}");
            }
        }
        for at in ["c", "k", "x"] {
            assert_eq!(world.mode_at(Position(at)), Some(Shared), "{at}");
        }
        for free in [Key("b"), Key("y"), Position("a"), Position("y")] {
            assert_eq!(world.mode_at(free), None, "{free:?}");
        }
        finish(&world, transaction);
        assert_eq!(world.locks(), 0);
    }
}

#[test]
fn a_refused_request_leaves_the_other_locks_as_they_were() {
    assert_other_locks_stay(|world, transaction, space, request| {
        let answer = world.run(request.lock(transaction, space, Exclusive, false));
        assert!(
            matches!(answer, Err(AcquireError::Held { .. })),
            "{answer:?}"
        );
    });
}

#[test]
fn a_cancelled_request_leaves_the_other_locks_as_they_were() {
    for time in [1, 10 * ROUND_TRIP] {
        for delays in [&[1][..], &[]] {
            println!("after {time} ms, with the delays {delays:?}");
            assert_other_locks_stay(|world, transaction, space, request| {
                let mut waiting = Box::pin(request.lock(transaction, space, Exclusive, true));
                assert_eq!(world.run_for(time, waiting.as_mut()), None);
                world.delaying(delays, || drop(waiting));
            });
        }
    }
}

#[test]
fn a_cancelled_request_leaves_the_other_leases_of_a_session() {
    let world = Timed::new();
    let _reader = world.reader(&[Key("k")]);
    let session = world.client().session(1, TTL).unwrap();
    let lease = world.run(session.acquire("j")).unwrap();
    world.run(session.acquire("k").try_async()).unwrap_err();
    assert!(
        world
            .run_for(5 * ROUND_TRIP, pin!(session.acquire("k")))
            .is_none()
    );
    world.run(session.keep_alive_async()).unwrap();
    world.settle();
    world.nodes[1].validate("j", lease.token()).unwrap();
}

#[test]
fn the_token_of_a_key_is_valid_after_a_refused_request_has_upgraded_it() {
    let world = Timed::new();
    let _reader = world.reader(&[Key("b")]);
    let mut transaction = world.client().transaction(1, TTL);
    world.run(transaction.lock("y", Shared)).unwrap();
    let both = transaction.lock_all([("b", Exclusive), ("y", Exclusive)]);
    world.run(both.try_async()).unwrap_err();
    world.settle();
    world.nodes[2]
        .validate("y", transaction.token("y").unwrap())
        .unwrap();
}

#[test]
fn a_range_that_commits_while_a_piece_moves_stays_free_after_a_failover() {
    let keys = tenure::node::Span::keys;
    for delay in 0..12 {
        let world = Timed::new();
        let space = world.client().space("names");
        let mut scan = world.client().transaction(1, TTL);
        world
            .run(scan.lock_byte_range(&space, "b".."h", Exclusive))
            .unwrap();
        let leader = &world.logs[0][0];
        world
            .run(leader.split(keys("", "e"), keys("e", "i")))
            .unwrap();
        world.run(leader.move_to(keys("e", "i"), 1)).unwrap();
        world.pass(10);
        world.run(scan.prepare_async()).unwrap();
        let _back = world.logs[1][1].move_to(keys("e", "i"), 0);
        world.pass(delay);
        world.run(scan.commit_async()).unwrap();
        world.pass(100);
        leader.deposed();
        world.logs[0][2].elected(2);
        world.pass(30);
        assert_eq!(world.locks(), 0, "after {delay} ms");
    }
}
