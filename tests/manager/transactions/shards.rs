//! Spaces and transactions on nodes whose shards move, split and merge.

use tenure::node::{Export, Node, Routing, Span};
use tenure::{ManualClock, ShardState, Transaction};
use tenure_test_support::setup::move_shard;

use super::*;

fn nodes(routing: Routing) -> [Node; 2] {
    let clock = ManualClock::new();
    [(); 2].map(|()| {
        Node::builder("test", routing)
            .locks(on(&clock))
            .build()
            .unwrap()
    })
}

/// The first has all keys, in one shard.
fn nodes_by_range() -> [Node; 2] {
    let nodes = nodes(Routing::Ranges);
    nodes[0].open(Span::keys("", ""), 1).unwrap();
    nodes
}

fn halves() -> (Span, Span) {
    (Span::keys("", "m"), Span::keys("m", ""))
}

fn insert(node: &Node, name: &str) -> Result<FencingToken, AcquireError> {
    node.transaction(9, HOUR)
        .try_lock_bytes(&node.space("names"), name, Exclusive)
}

fn is_held(node: &Node, name: &str) -> bool {
    matches!(insert(node, name), Err(AcquireError::Held { .. }))
}

fn scan(node: &Node) -> (Transaction<'_>, FencingToken) {
    let mut scan = node.transaction(1, HOUR);
    let token = scan.try_lock_byte_range(&node.space("names"), "c".."t", Shared);
    (scan, token.unwrap())
}

#[test]
fn a_space_moves_with_the_shard_of_its_name() {
    let [here, there] = nodes(Routing::Caller { slots: 4 });
    here.open(Span::slots(0..1), 1).unwrap();
    here.open(Span::slots(1..2), 1).unwrap();
    let space = |node: &Node, slot: u32| node.shard(slot).space("rows");
    let (mut work, mut writer) = (here.transaction(1, HOUR), here.transaction(2, HOUR));
    let token = work
        .try_lock_range(&space(&here, 0), 0..10, Shared)
        .unwrap();
    work.try_lock(here.shard(0).key("row"), Exclusive).unwrap();
    work.try_lock_range(&space(&here, 1), 0..10, Shared)
        .unwrap();
    let mut waits = Task::pending(writer.lock_at(&space(&here, 0), 5, Exclusive));
    let stats = here.shard(0).stats();
    assert_eq!((stats.leases, stats.waiters), (2, 1));

    move_shard(&here, &there, 0, 2);
    let refusal = AcquireError::NotServed {
        state: ShardState::Closed,
        epoch: 1,
    };
    assert_eq!(waits.poll(), Some(Err(refusal)));
    assert!(matches!(
        work.keep_alive(),
        Err(TransactionError::Moved { .. })
    ));
    let mut part = there.transaction(1, HOUR);
    part.resume(work.take_moved()).unwrap();
    assert_eq!((work.len(), part.len()), (1, 2));
    let write = || {
        there
            .transaction(2, HOUR)
            .try_lock_at(&space(&there, 0), 5, Exclusive)
    };
    assert!(matches!(write(), Err(AcquireError::Held { .. })));
    assert_eq!([work.commit(), part.commit()], [Ok(()); 2]);
    assert!(write().unwrap() > token, "I2");
    assert!(here.is_empty() && there.is_empty());
}

#[test]
fn a_split_divides_a_range_and_each_part_moves_with_its_shard() {
    let ([here, there], (low, high)) = (nodes_by_range(), halves());
    let (mut work, token) = scan(&here);
    here.split(&low, &high, 2).unwrap();
    assert!(work.keep_alive().is_ok());
    move_shard(&here, &there, &high, 3);
    assert_eq!(
        ["b", "c", "l"].map(|name| is_held(&here, name)),
        [false, true, true]
    );
    assert_eq!(
        ["m", "s", "t"].map(|name| is_held(&there, name)),
        [true, true, false]
    );

    assert!(matches!(
        work.keep_alive(),
        Err(TransactionError::Moved { .. })
    ));
    let mut part = there.transaction(1, HOUR);
    part.resume(work.take_moved()).unwrap();
    assert_eq!(work.commit(), Ok(()));
    assert!(insert(&here, "c").unwrap() > token && is_held(&there, "m"));
    assert_eq!(part.commit(), Ok(()));
    assert!(insert(&there, "m").unwrap() > token, "I2");
    assert!(here.is_empty() && there.is_empty());
}

#[test]
fn the_parts_of_a_range_are_one_again_when_a_shard_returns() {
    let ([here, there], (low, high)) = (nodes_by_range(), halves());
    let (work, _) = scan(&here);
    here.split(&low, &high, 2).unwrap();
    move_shard(&here, &there, &high, 3);
    move_shard(&there, &here, &high, 4);
    here.merge(&low, &high, 5).unwrap();
    assert!(is_held(&here, "s") && here.len() == 1 && there.is_empty());
    assert_eq!(work.commit(), Ok(()));
    assert!(here.is_empty());
}

/// I1: another transaction may have written there.
#[test]
fn a_range_is_lost_if_a_part_has_ended_elsewhere() {
    let ([here, there], (low, high)) = (nodes_by_range(), halves());
    let (work, token) = scan(&here);
    let key = here.space("names").byte_key("c".."t");
    here.split(&low, &high, 2).unwrap();
    move_shard(&here, &there, &high, 3);
    there.release(key, token).unwrap();
    move_shard(&there, &here, &high, 4);
    assert_eq!(work.commit(), Err(TransactionError::Lost { key, token }));
}

#[test]
fn a_range_is_upgraded_and_entered_again_after_a_split() {
    let (low, high) = halves();
    for (half, moved, kept) in [(&low, "d", "s"), (&high, "s", "d")] {
        let [here, there] = nodes_by_range();
        let ((mut work, shared), space) = (scan(&here), here.space("names"));
        let read = |node: &Node, name| {
            (node.transaction(9, HOUR)).try_lock_bytes(&node.space("names"), name, Shared)
        };
        here.split(&low, &high, 2).unwrap();
        let savepoint = work.savepoint();
        work.try_lock_byte_range(&space, "c".."t", Exclusive)
            .unwrap();
        work.rollback_to(savepoint);
        let other = read(&here, moved).unwrap();
        let tokens = [Exclusive, Shared]
            .map(|mode| work.try_lock_byte_range(&space, "c".."t", mode).unwrap());
        assert!([shared, other, tokens[0], tokens[1]].is_sorted(), "I2");

        move_shard(&here, &there, half, 3);
        for (node, name) in [(&here, kept), (&there, moved)] {
            assert!(matches!(read(node, name), Err(AcquireError::Held { .. })));
            node.release(space.byte_key("c".."t"), tokens[1]).unwrap();
            assert!(read(node, name).unwrap() > tokens[1], "I2");
        }
    }
}

#[test]
fn a_waiter_outlasts_a_split_and_the_freeze_of_a_half() {
    let ([node, _], (low, high)) = (nodes_by_range(), halves());
    let ((reader, token), mut writer) = (scan(&node), node.transaction(2, HOUR));
    let space = node.space("names");
    let mut waits = Task::pending(writer.lock_byte_range(&space, "c".."t", Exclusive));
    node.split(&low, &high, 2).unwrap();
    node.freeze(&high).unwrap();
    drop(reader);
    assert_eq!(waits.poll(), None);
    node.thaw(&high, 2).unwrap();
    assert!(waits.poll().unwrap().unwrap() > token);
}

/// I2: no token is in the order of both epochs.
#[test]
fn a_range_in_two_epochs_is_upgraded_part_by_part() {
    let ([node, _], (low, high)) = (nodes_by_range(), halves());
    let ((mut work, _), space) = (scan(&node), node.space("names"));
    node.split(&low, &high, 2).unwrap();
    node.raise_epoch(&high, 3).unwrap();
    let mut lock = |range| work.try_lock_byte_range(&space, range, Exclusive);
    assert_eq!(lock("c".."t"), Err(AcquireError::AcrossShards));
    lock("c".."m").unwrap();
    let last = lock("m".."t").unwrap();
    node.raise_epoch(&low, 3).unwrap();
    assert!(lock("c".."t").unwrap() > last);
}

#[test]
fn a_range_is_asked_for_in_open_shards() {
    let ([node, _], (low, high)) = (nodes_by_range(), halves());
    node.split(&low, &high, 2).unwrap();
    let (mut work, space) = (node.transaction(1, HOUR), node.space("names"));
    node.freeze(&high).unwrap();
    work.try_lock_byte_range(&space, "c".."m", Shared).unwrap();
    let refusal = AcquireError::NotServed {
        state: ShardState::Frozen,
        epoch: 2,
    };
    for range in ["m".."t", "c".."t"] {
        assert_eq!(
            work.try_lock_byte_range(&space, range, Shared),
            Err(refusal.clone())
        );
    }
    node.thaw(&high, 2).unwrap();
    work.try_lock_byte_range(&space, "c".."t", Shared).unwrap();
    work.try_lock_byte_range(&space, "m".."t", Shared).unwrap();
    let holders = node.shard(&high).holders(space.byte_key("m".."t"));
    assert_eq!(holders.map(|holders| holders.len()), Ok(1));
    assert_eq!(work.commit(), Ok(()));
}

#[test]
fn the_locks_of_spaces_count_for_the_limit_of_their_shard_wherever_it_moves() {
    let (clock, (low, high)) = (ManualClock::new(), halves());
    let limited = || {
        Node::builder("test", Routing::Ranges)
            .locks(on(&clock))
            .max_leases_per_shard(2)
    };
    let [here, there] = [(); 2].map(|()| limited().build().unwrap());
    let capacity_left = |node: &Node, names: [&str; 3]| {
        let (mut work, space) = (node.transaction(9, HOUR), node.space("other"));
        let answers = names.map(|name| work.try_lock_bytes(&space, name, Shared));
        assert_eq!(answers[2], Err(AcquireError::ShardFull { limit: 2 }));
        // An upgrade takes no capacity.
        work.try_lock_bytes(&space, names[0], Exclusive).unwrap();
        work.len()
    };
    here.open(Span::keys("", ""), 1).unwrap();
    let (mut work, _) = scan(&here);
    assert_eq!(capacity_left(&here, ["a", "b", "z"]), 1);
    here.split(&low, &high, 2).unwrap();
    move_shard(&here, &there, &low, 3);
    let capacities = || {
        [
            capacity_left(&there, ["a", "b", "c"]),
            capacity_left(&here, ["x", "y", "z"]),
        ]
    };
    assert_eq!(capacities(), [1, 1]);
    there
        .transaction(1, HOUR)
        .resume(work.take_moved())
        .unwrap();
    assert_eq!(work.commit(), Ok(()));
    assert_eq!(capacities(), [2, 2]);
}

/// The file has the upper part of `scan`.
#[test]
fn an_export_of_format_2_is_read() {
    let bytes = include_bytes!("format-2.export");
    let (export, [node, _]) = (Export::from_bytes(bytes).unwrap(), nodes(Routing::Ranges));
    assert_eq!((bytes[8], export.to_bytes()[8]), (2, 4));
    node.import(&export, 3).unwrap();
    assert_eq!(
        ["m", "s", "t"].map(|name| is_held(&node, name)),
        [true, true, false]
    );
}

/// I3. An import adds the locks while their shard is still closed.
#[test]
fn take_moved_ends_no_range_that_is_on_its_way_back() {
    const RANGES: usize = 2_000;
    let ([here, there], all) = (nodes_by_range(), Span::keys("", ""));
    let (space, mut work) = (here.space("rows"), here.transaction(1, HOUR));
    for first in 0..RANGES as u64 {
        work.try_lock_range(&space, first..first + 2, Shared)
            .unwrap();
    }
    move_shard(&here, &there, &all, 2);
    std::thread::scope(|scope| {
        let import = scope.spawn(|| move_shard(&there, &here, &all, 3));
        while here.is_empty() && !import.is_finished() {
            std::hint::spin_loop();
        }
        let _ = work.take_moved();
    });
    assert_eq!(here.len(), RANGES);
}

/// I1.
#[test]
fn a_resumed_lock_is_lost_when_its_former_transaction_releases_it() {
    let ([here, there], all) = (nodes_by_range(), Span::keys("", ""));
    let mut former = here.transaction(1, HOUR);
    let token = former.try_lock("row", Exclusive).unwrap();
    move_shard(&here, &there, &all, 2);
    move_shard(&there, &here, &all, 3);
    let mut work = here.transaction(1, HOUR);
    work.resume(former.tokens()).unwrap();
    work.try_lock("second", Shared).unwrap();
    drop(former);
    assert_eq!(
        work.try_lock("third", Shared),
        Err(AcquireError::Lapsed { token })
    );
}

#[test]
fn a_grant_is_extended_with_the_term_before_its_task_has_seen_it() {
    let clock = ManualClock::new();
    let builder = Node::builder("test", Routing::Hashed { slots: 1 }).locks(on(&clock));
    let node = builder.with_term().build().unwrap();
    let extend = || node.extend_term(node.precise_now().saturating_add(SHORT));
    extend();
    node.open(0, 1).unwrap();
    let [mut holder, mut first, mut second] = [1, 2, 3].map(|owner| node.transaction(owner, HOUR));
    holder.try_lock("row", Exclusive).unwrap();
    first.try_lock("a", Shared).unwrap();
    second.try_lock("b", Shared).unwrap();
    let mut waits = [first, second]
        .map(|mut work| Task::pending(async move { work.lock("row", Exclusive).await }));
    drop(holder);
    for waits in &mut waits {
        for _ in 0..5 {
            pass(&node, &clock, 20);
            extend();
        }
        waits.granted();
    }
}
