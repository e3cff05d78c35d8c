//! The index of keys by shard: a move touches only its own keys, and finds all of them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use tenure::{FencingToken, Key};

use super::*;

const ROUTINGS: [Routing; 3] = [BY_CALLER, Routing::Hashed { slots: 64 }, Routing::Ranges];

fn indexed(routing: Routing, clock: &ManualClock) -> Node {
    let builder = builder(routing, clock).index_shards();
    builder.build().expect("valid options")
}

/// The span of all keys, and its halves.
fn spans(routing: Routing) -> [Span; 3] {
    match routing {
        Routing::Ranges => {
            [("", ""), ("", "5"), ("5", "")].map(|(start, end)| Span::keys(start, end))
        }
        _ => [0..64, 0..32, 32..64].map(Span::slots),
    }
}

/// A node that serves both halves as shards.
fn halved(routing: Routing, clock: &ManualClock) -> (Node, [Span; 2]) {
    let (node, [_, left, right]) = (indexed(routing, clock), spans(routing));
    node.open(&left, 1).unwrap();
    node.open(&right, 1).unwrap();
    (node, [left, right])
}

/// Short and long names, all over both halves.
fn name(number: u32) -> String {
    let tail = ["", LONG_NAME][number as usize / 10 % 2];
    format!("{}/{number}{tail}", number % 10)
}

fn grant(node: &Node, number: u32) -> Result<tenure::Lease<'_>, AcquireError> {
    match node.routing() {
        Routing::Caller { .. } => node.shard(number % 64).try_acquire(number, 1, TTL),
        _ => node.try_acquire(name(number), 1, TTL),
    }
}

fn hold(node: &Node, number: u32) -> (Key, FencingToken) {
    let lease = grant(node, number).unwrap();
    (lease.key(), lease.detach())
}

fn is_in(node: &Node, span: &Span, key: Key) -> bool {
    node.span_of(key).is_some_and(|own| span.contains(&own))
}

/// The bytes of the index, given those of the table.
fn index_bytes(node: &Node) -> usize {
    let stats = node.stats();
    assert!(!stats.resizing);
    let has_names = node.routing() == Routing::Ranges;
    stats.memory_bytes - 8 * stats.buckets - (64 << u32::from(has_names)) * stats.cells
}

/// A sweep of a bucket uses up one token of its keys. So the tokens show which buckets it has
/// touched.
#[test]
fn a_freeze_leaves_the_buckets_of_other_shards_alone() {
    for routing in ROUTINGS {
        let (node, [left, right]) = halved(routing, &ManualClock::new());
        let pair = |number| {
            let lease = grant(&node, number).unwrap();
            (is_in(&node, &right, lease.key()), lease.token().get())
        };
        let number = (0..100).find(|&number| pair(number).0).unwrap();
        let before = pair(number).1;
        node.freeze(&left).unwrap();
        node.close(&left).unwrap();
        assert_eq!(pair(number).1, before + 1, "{routing:?}");
    }
}

#[test]
fn all_leases_move_after_a_split_and_after_a_merge() {
    for routing in ROUTINGS {
        let (clock, [whole, left, right]) = (ManualClock::new(), spans(routing));
        let [a, b] = [(); 2].map(|()| indexed(routing, &clock));
        a.open(&whole, 1).unwrap();
        let mut held = vec![];
        for number in 0..3_000 {
            drop(grant(&a, 10_000 + number).unwrap());
            held.push(hold(&a, number));
        }
        let in_left = held
            .iter()
            .filter(|&&(key, _)| is_in(&a, &left, key))
            .count();
        a.split(&left, &right, 2).unwrap();
        assert_eq!(a.shard(&left).stats().leases, in_left);
        assert!((1_000..2_000).contains(&in_left));

        move_shard(&a, &b, &left, 3);
        assert_eq!((a.len(), b.len()), (held.len() - in_left, in_left));
        move_shard(&a, &b, &right, 3);
        b.merge(&left, &right, 4).unwrap();
        // These leases have come by an import, and not by a grant.
        move_shard(&b, &a, &whole, 5);
        assert!(b.is_empty());
        for (key, token) in held {
            assert_eq!(a.release(key, token), Ok(()), "{routing:?}");
        }
    }
}

#[test]
fn each_kind_of_lease_is_found() {
    for routing in [Routing::Hashed { slots: 64 }, Routing::Ranges] {
        let (clock, [whole, ..]) = (ManualClock::new(), spans(routing));
        let [a, b] = [(); 2].map(|()| indexed(routing, &clock));
        a.open(&whole, 1).unwrap();
        // Under ranges, a thread's later grants of integers have a shorter path.
        for number in 0..100_u64 {
            a.try_acquire(number, 1, TTL).unwrap().detach();
        }
        let (mut transaction, session) = (a.transaction(1, TTL), a.session(1, TTL).unwrap());
        transaction.try_lock(100, Mode::Exclusive).unwrap();
        let _leases = [
            session.try_acquire(101),
            a.acquire(102, 1, TTL).wait(),
            a.acquire(103, 1, TTL).mode(Mode::Shared).try_now(),
            a.acquire(104, 1, TTL).reentrant().try_now(),
            a.acquire(105, 1, TTL).auto_renew(TTL * 9).try_now(),
        ]
        .map(Result::unwrap);
        let _all = a.acquire_all([106, 107], 1, TTL).wait().unwrap();
        let _waiter = Task::pending(a.acquire(0, 2, TTL));
        let stats = a.shard(&whole).stats();
        assert_eq!((stats.leases, stats.waiters), (108, 1));
        move_shard(&a, &b, &whole, 2);
        assert_eq!((a.len(), a.waiting()), (0, 0));
        assert_eq!(b.shard(&whole).stats().leases, 108);
    }
}

#[test]
fn a_waiter_for_a_free_key_is_found() {
    let locks = LockManager::builder().clock(ManualClock::new()).max_keys(1);
    let node = Node::builder("test", BY_CALLER).locks(locks).index_shards();
    let node = node.build().unwrap();
    node.open(0, 1).unwrap();
    node.open(1, 1).unwrap();
    let _only_lease = node.shard(1).try_acquire("a", 1, TTL).unwrap();
    let mut waiter = Task::pending(node.shard(0).acquire("b", 2, TTL));
    node.close(0).unwrap();
    assert!(matches!(
        waiter.poll(),
        Some(Err(AcquireError::NotServed { .. }))
    ));
}

#[test]
fn each_grant_beside_a_freeze_is_refused_or_exported() {
    for routing in ROUTINGS {
        let clock = ManualClock::new();
        let ((a, [left, _]), b) = (halved(routing, &clock), indexed(routing, &clock));
        let has_moved = AtomicBool::new(false);
        let held = thread::scope(|scope| {
            let granter = scope.spawn(|| {
                let numbers = (0..).take_while(|_| !has_moved.load(Ordering::Relaxed));
                let leases = numbers.filter_map(|number| grant(&a, number).ok());
                let kept = leases.step_by(3).map(|lease| (lease.key(), lease.detach()));
                kept.collect::<Vec<_>>()
            });
            while a.len() < 500 {
                thread::yield_now();
            }
            move_shard(&a, &b, &left, 2);
            has_moved.store(true, Ordering::Relaxed);
            granter.join().unwrap()
        });
        for (key, token) in held {
            let is_on = |node: &Node| node.validate(key, token).is_ok();
            assert_ne!(is_on(&a), is_on(&b), "{routing:?}");
        }
    }
}

/// I9.
#[test]
fn the_index_follows_the_keys_in_use() {
    for routing in ROUTINGS {
        let locks = LockManager::builder().clock(ManualClock::new());
        let node = Node::builder("test", routing).locks(locks.initial_capacity(30_000));
        let node = node.index_shards().build().unwrap();
        node.open(&spans(routing)[0], 1).unwrap();
        let empty = index_bytes(&node);
        let mut held: Vec<_> = (0..2_000)
            .map(|number| grant(&node, number).unwrap())
            .collect();
        let full = index_bytes(&node) - empty;
        assert!(full >= 2_000 * 16);
        // Each of these outlasts its note.
        for number in 2_000..30_000 {
            held[number as usize % 2_000] = grant(&node, number).unwrap();
        }
        assert!(index_bytes(&node) - empty < 4 * full, "{routing:?}");
        drop(held);
        node.trim();
        assert_eq!(index_bytes(&node), empty, "{routing:?}");
    }
}
