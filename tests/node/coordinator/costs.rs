//! A call costs what it changes: in messages, bytes, round trips and commits.

use std::pin::pin;

use tenure::Mode::{Exclusive, Shared};
use tenure::node::Span;
use tenure::{AcquireError, Transaction};

use crate::coordinator::timed::Place::{Key, Position};
use crate::coordinator::timed::{Cost, ROUND_TRIP, TTL, Timed};
use crate::coordinator::world::poll;

/// A few round trips, or a few commits for each server.
const FEW: usize = 6;
const SHARDS: usize = 1000;

fn row(number: usize) -> String {
    format!("k{number:039}")
}

/// How a transaction has got its locks.
#[derive(Clone, Copy, Debug)]
enum History {
    AllAtOnce,
    OneByOne,
    /// It has read its rows, and then written all but the first.
    Upgrades,
    /// It has a range, and a position for each row.
    InSpace,
}

/// A transaction with so many durable rows in one shard.
fn transaction_with(world: &Timed, locks: usize, history: History) -> Transaction<'_> {
    let mut transaction = world.client().transaction(1, TTL);
    let rows = (0..locks).map(|at| (row(at), [Shared, Exclusive][at % 2]));
    if let History::OneByOne = history {
        for (key, mode) in rows {
            world.run(transaction.lock(key, mode)).unwrap();
        }
    } else {
        world.run(transaction.lock_all(rows)).unwrap();
    }
    world.run(transaction.keep_alive_async()).unwrap();
    match history {
        History::AllAtOnce | History::OneByOne => return transaction,
        History::Upgrades => {
            let rows = (1..locks).map(|at| (row(at), Exclusive));
            world.run(transaction.lock_all(rows)).unwrap();
        }
        History::InSpace => {
            let space = world.client().space("names");
            let range = transaction.lock_byte_range(&space, "m".."n", Shared);
            world.run(range).unwrap();
            for at in 0..locks {
                let position = transaction.lock_bytes(&space, row(at), Exclusive);
                world.run(position).unwrap();
            }
        }
    }
    world.run(transaction.keep_alive_async()).unwrap();
    transaction
}

fn cost_with(
    locks: usize,
    history: History,
    call: &impl AsyncFn(&mut Option<Transaction<'_>>),
) -> Cost {
    let world = Timed::new();
    let transaction = transaction_with(&world, locks, history);
    world.pass(100);
    world.measure(call(&mut Some(transaction))).1
}

/// Compares the costs of a call with 3 locks and with 200. Larger numbers take a few more bytes.
#[track_caller]
fn assert_constant(call: &impl AsyncFn(&mut Option<Transaction<'_>>)) {
    use History::{AllAtOnce, InSpace, OneByOne, Upgrades};
    for history in [AllAtOnce, OneByOne, Upgrades, InSpace] {
        let [few, many] = [3, 200].map(|locks| cost_with(locks, history, call));
        assert!(
            many.messages <= few.messages
                && many.commits <= few.commits
                && many.message_bytes <= few.message_bytes + (8 * few.messages).max(32)
                && many.log_bytes <= few.log_bytes + 32,
            "{history:?}: {few:?} grows to {many:?}"
        );
    }
}

#[test]
fn a_heartbeat_does_not_grow_with_the_locks() {
    assert_constant(&async |it| _ = it.as_mut().unwrap().keep_alive_async().await.unwrap());
}

#[test]
fn prepare_does_not_grow_with_the_locks() {
    assert_constant(&async |it| it.as_mut().unwrap().prepare_async().await.unwrap());
}

#[test]
fn a_commit_does_not_grow_with_the_locks() {
    assert_constant(&async |it| it.take().unwrap().commit_async().await.unwrap());
}

#[test]
fn a_drop_does_not_grow_with_the_locks() {
    assert_constant(&async |it| drop(it.take()));
}

#[test]
fn a_further_lock_and_its_rollback_do_not_grow_with_the_locks() {
    assert_constant(&async |it| {
        let transaction = it.as_mut().unwrap();
        let savepoint = transaction.savepoint();
        transaction.lock("l", Exclusive).await.unwrap();
        transaction.keep_alive_async().await.unwrap();
        transaction.rollback_to(savepoint);
    });
}

#[test]
fn an_upgrade_does_not_grow_with_the_locks() {
    assert_constant(&async |it| _ = it.as_mut().unwrap().lock(row(0), Exclusive).await.unwrap());
}

#[test]
fn an_unlock_does_not_grow_with_the_locks() {
    assert_constant(&async |it| {
        assert_eq!(it.as_mut().unwrap().unlock_async(row(0)).await, Ok(true));
    });
}

#[test]
fn a_heartbeat_after_a_refused_upgrade_does_not_grow_with_the_locks() {
    let [few, many] = [2, 200].map(|locks| {
        let world = Timed::new();
        let _reader = world.reader(&[Key("b")]);
        let mut transaction = transaction_with(&world, locks, History::AllAtOnce);
        let both = transaction.lock_all([("b".to_owned(), Exclusive), (row(0), Exclusive)]);
        world.run(both.try_async()).unwrap_err();
        world.measure(transaction.keep_alive_async()).1
    });
    assert!(
        many.message_bytes + many.log_bytes <= few.message_bytes + few.log_bytes + 32,
        "{few:?} grows to {many:?}"
    );
}

#[test]
fn a_heartbeat_that_names_its_locks_logs_none_of_them() {
    let [few, many] = [2, 200].map(|locks| {
        let world = Timed::new();
        let mut transaction = transaction_with(&world, locks, History::InSpace);
        // The shard grants this upgrade, and takes it back. So the digests differ.
        let upgrade = transaction.lock(row(0), Exclusive).into_future();
        assert!(poll(pin!(upgrade)).is_pending());
        let (beat, cost) = world.measure(transaction.keep_alive_async());
        beat.unwrap();
        cost
    });
    assert!(many.message_bytes > 10 * few.message_bytes, "{many:?}");
    assert!(
        many.log_bytes <= few.log_bytes + 32,
        "{few:?} grows to {many:?}"
    );
}

#[test]
fn an_upgrade_does_not_grow_with_the_earlier_ones_that_were_rolled_back() {
    let world = Timed::new();
    let mut transaction = world.client().transaction(1, TTL);
    world.run(transaction.lock("k", Shared)).unwrap();
    let mut retry = || {
        let ((), cost) = world.measure(async {
            let savepoint = transaction.savepoint();
            transaction.lock("k", Exclusive).await.unwrap();
            transaction.rollback_to(savepoint);
        });
        cost.log_bytes
    };
    let costs: Vec<_> = (0..100).map(|_| retry()).collect();
    assert!(costs[99] <= costs[2] + 32, "{costs:?}");
}

#[test]
fn a_request_does_not_grow_with_the_rollbacks_that_were_acknowledged() {
    let [few, many] = [2, 100].map(|rollbacks| {
        let world = Timed::new();
        let mut transaction = world.client().transaction(1, TTL);
        for at in 0..rollbacks {
            world.run(transaction.lock(row(at), Exclusive)).unwrap();
            let savepoint = transaction.savepoint();
            world.run(transaction.lock("l", Exclusive)).unwrap();
            transaction.rollback_to(savepoint);
        }
        world.run(transaction.keep_alive_async()).unwrap();
        world
            .measure(async { transaction.lock("m", Exclusive).await.unwrap() })
            .1
    });
    assert!(
        many.message_bytes <= few.message_bytes + 32,
        "{few:?} grows to {many:?}"
    );
}

#[test]
fn a_key_that_the_transaction_has_takes_no_message() {
    let world = Timed::new();
    let mut transaction = world.client().transaction(1, TTL);
    let held = [("a", Exclusive), ("k", Shared)];
    let tokens = world.run(transaction.lock_all(held)).unwrap();
    let ((), cost) = world.measure(async {
        let savepoint = transaction.savepoint();
        assert_eq!(transaction.lock("a", Exclusive).await, Ok(tokens[0]));
        assert_eq!(transaction.lock("a", Shared).await, Ok(tokens[0]));
        assert_eq!(
            transaction.lock("k", Shared).try_async().await,
            Ok(tokens[1])
        );
        assert_eq!(transaction.lock_all(held).await.unwrap(), tokens);
        transaction.rollback_to(savepoint);
    });
    assert_eq!(cost, Cost::default());
    assert_eq!(world.locks(), 2);
}

#[test]
fn a_range_that_the_transaction_has_takes_no_message() {
    let world = Timed::new();
    let space = world.client().space("names");
    let mut scan = world.client().transaction(1, TTL);
    world
        .run(scan.lock_byte_range(&space, "b".."y", Shared))
        .unwrap();
    let (again, cost) =
        world.measure(async { scan.lock_byte_range(&space, "b".."y", Shared).await });
    again.unwrap();
    assert_eq!(cost, Cost::default());
}

/// Shards from "0000", from "0001", and so on. No two neighbors are on one server.
fn striped(shards: usize) -> Timed {
    let shard = |at| Span::keys(format!("{at:04}"), format!("{:04}", at + 1));
    Timed::with_shards(&(0..shards).map(shard).collect::<Vec<_>>())
}

#[track_caller]
fn assert_few(cost: Cost) {
    assert!(
        cost.latency <= FEW as u64 * ROUND_TRIP
            && cost.commits <= 3 * FEW
            && cost.message_bytes + cost.log_bytes <= 1000 * SHARDS,
        "{cost:?}"
    );
}

#[test]
fn a_free_range_over_many_shards_takes_a_few_round_trips() {
    let world = striped(SHARDS);
    let space = world.client().space("names");
    let mut scan = world.client().transaction(1, TTL);
    let lock = async {
        scan.lock_byte_range(&space, "0000".."1000", Shared)
            .await
            .unwrap()
    };
    assert_few(world.measure(lock).1);
    assert_eq!(world.mode_at(Position("0998")), Some(Shared));
    assert_few(
        world
            .measure(async { scan.prepare_async().await.unwrap() })
            .1,
    );
    assert_few(
        world
            .measure(async { scan.commit_async().await.unwrap() })
            .1,
    );
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_range_that_is_refused_in_its_first_shard_takes_a_few_commits() {
    let world = striped(SHARDS);
    let _reader = world.reader(&[Position("0000")]);
    let space = world.client().space("names");
    let mut scan = world.client().transaction(1, TTL);
    let (answer, cost) = world.measure(async {
        scan.lock_byte_range(&space, "0000".."1000", Exclusive)
            .try_async()
            .await
    });
    assert!(
        matches!(answer, Err(AcquireError::Held { .. })),
        "{answer:?}"
    );
    assert_few(cost);
    assert_eq!(world.locks(), 1);
    assert_few(world.measure(async { drop(scan) }).1);
}

#[test]
fn no_piece_of_a_range_waits_for_the_node_of_another() {
    let world = striped(9);
    let space = world.client().space("names");
    let mut scan = world.client().transaction(1, TTL);
    // The first attempt shows the client where the shards are.
    world
        .run(scan.lock_byte_range(&space, "0000".."0009", Shared))
        .unwrap();
    scan.restart();
    world.settle();
    world.set_delays(|message| vec![if message.to == 1 { 200 } else { 1 }]);
    let mut lock = pin!(scan.lock_byte_range(&space, "0000".."0009", Shared));
    assert_eq!(world.run_for(FEW as u64 * ROUND_TRIP, lock.as_mut()), None);
    for at in ["0002", "0006", "0008"] {
        assert_eq!(world.mode_at(Position(at)), Some(Shared), "{at}");
    }
    world.run(lock).unwrap();
}

#[test]
fn a_request_does_not_grow_with_the_restarts_after_refusals() {
    let [few, many] = [2, 100].map(|restarts| {
        let world = Timed::new();
        let _reader = world.reader(&[Key("b")]);
        let mut transaction = world.client().transaction(1, TTL);
        for _ in 0..restarts {
            world
                .run(transaction.lock("b", Exclusive).try_async())
                .unwrap_err();
            transaction.restart();
        }
        world
            .measure(async { transaction.lock("c", Exclusive).await.unwrap() })
            .1
    });
    assert!(
        many.message_bytes <= few.message_bytes + 32,
        "{few:?} grows to {many:?}"
    );
}
