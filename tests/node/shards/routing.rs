//! Which shard a key belongs to.

use tenure::BuildError;
use tenure::reservation::Memory;

use super::*;

/// Nodes of all versions have to agree on these.
#[test]
fn hashed_slots_are_stable_and_even() {
    let node = node(Routing::Hashed { slots: 16_384 }, &ManualClock::new());
    let slots = [
        node.slot_of(1),
        node.slot_of("a"),
        node.slot_of(LONG_NAME),
        node.slot_of((1, 2)),
    ];
    assert_eq!(slots.map(Option::unwrap), [5_107, 14_024, 5_757, 10_041]);
    for stride in [1_u64, 1 << 12, 1 << 32] {
        let mut counts = [0; 16];
        for key in 0..16_000 {
            counts[node.slot_of(key * stride).unwrap() as usize % 16] += 1;
        }
        assert!(
            counts.iter().all(|count| (850..1_150).contains(count)),
            "{counts:?}"
        );
    }
}

#[test]
fn a_handle_refuses_the_keys_of_other_shards() {
    let node = node(Routing::Hashed { slots: 2 }, &ManualClock::new());
    node.open(0, 1).unwrap();
    node.open(1, 1).unwrap();
    for key in 0..20 {
        let slot = node.slot_of(key).unwrap();
        let refused = node.shard(1 - slot).try_acquire(key, 1, TTL).map(drop);
        assert_eq!(refused, Err(not_served(ShardState::Unrouted, 0)));
        let lease = node.shard(slot).try_acquire(key, 1, TTL).unwrap();
        assert_eq!(
            node.local_holder(key).unwrap().unwrap().token,
            lease.token()
        );
    }
}

#[test]
fn names_in_the_slots_of_callers_are_all_different() {
    let (node, _) = two_shards();
    let refused = node.try_acquire("a", 1, TTL).map(drop);
    assert_eq!(refused, Err(not_served(ShardState::Unrouted, 0)));
    for shard in [node.shard(0), node.shard(1)] {
        for length in 0..20 {
            shard
                .try_acquire(&LONG_NAME[..length], 1, TTL)
                .unwrap()
                .detach();
        }
        // Raw identities that differ in one bit, some of which look like keys in a slot.
        for bit in 0..128 {
            shard
                .try_acquire(0x06_u128 << 120 ^ 1 << bit, 1, TTL)
                .unwrap()
                .detach();
            shard
                .try_acquire(u128::MAX ^ 1 << bit, 1, TTL)
                .unwrap()
                .detach();
        }
        assert_eq!(shard.stats().leases, 276);
    }
}

#[test]
fn ranges_split_and_move_by_the_bytes_of_long_keys() {
    let clock = ManualClock::new();
    let (from, to) = (node(Routing::Ranges, &clock), node(Routing::Ranges, &clock));
    let (all, name) = (Span::keys("", ""), |row: u32| {
        format!("{LONG_NAME}/{row:03}")
    });
    from.open(&all, 1).unwrap();
    let grant = |row| from.try_acquire(name(row), 1, TTL).unwrap();
    let leases: Vec<_> = (0..300).map(grant).collect();
    let (short, number) = (from.try_acquire("b", 1, TTL), from.try_acquire(7, 1, TTL));
    let (left, right) = all.split_at_key(name(100)).unwrap();
    from.split(&left, &right, 2).unwrap();
    move_shard(&from, &to, &right, 3);
    for row in 0..1_000 {
        drop(
            from.try_acquire(format!("a name that comes and goes {row}"), 1, TTL)
                .unwrap(),
        );
    }
    assert_eq!((from.len(), to.len()), (101, 201));
    assert!(!short.unwrap().is_live() && number.unwrap().is_live());
    for (row, lease) in (0..).zip(&leases) {
        assert_eq!(to.renew(name(row), lease.token(), TTL).is_ok(), row >= 100);
        let has_moved = matches!(
            lease.renew(2 * TTL),
            Err(RenewError::NotServed { epoch: 2, .. })
        );
        assert_eq!(has_moved, row >= 100);
    }
    let (low, high) = right.split_at_key(name(200)).unwrap();
    to.split(&low, &high, 4).unwrap();
    assert_eq!(
        (
            to.shard(&low).stats().leases,
            to.shard(&high).stats().leases
        ),
        (100, 101)
    );
    let unrouted = Err(not_served(ShardState::Unrouted, 0));
    assert_eq!(
        to.shard(&low).try_acquire(name(999), 1, TTL).map(drop),
        unrouted
    );
    assert_eq!(
        to.try_acquire(("a", 1), 1, TTL).map(drop),
        Err(AcquireError::Unroutable)
    );
}

/// I3: the lease is live on another node.
#[test]
fn a_key_whose_name_is_unknown_is_unrouted_and_not_expired() {
    let clock = ManualClock::new();
    let [owner, other] = [(); 2].map(|()| node(Routing::Ranges, &clock));
    owner.open(Span::keys("", "m"), 1).unwrap();
    other.open(Span::keys("m", ""), 1).unwrap();
    let lease = owner.try_acquire(LONG_NAME, 1, TTL).unwrap();
    let (key, token, state) = (lease.key(), lease.token(), ShardState::Unrouted);
    let released = other.release(key, token);
    assert_eq!(released, Err(ReleaseError::NotServed { state, epoch: 0 }));
    let renewed = other.renew(key, token, TTL);
    assert_eq!(renewed, Err(RenewError::NotServed { state, epoch: 0 }));
    assert_eq!(owner.release(key, token), Ok(()));
}

#[test]
fn a_long_bound_is_cut_off_in_messages() {
    let shown = Span::keys([b'a'; 256], vec![b'b'; 100_000]).to_string();
    let [start, end] = ["a", "b"].map(|letter| letter.repeat(256));
    assert_eq!(shown, format!("keys \"{start}\"..\"{end}…\""));
}

/// I9.
#[test]
fn names_are_kept_only_while_their_keys_are_in_use() {
    let node = node(Routing::Ranges, &ManualClock::new());
    node.open(Span::keys("", ""), 1).unwrap();
    let unpolled = node.acquire(LONG_NAME, 1, TTL);
    for row in 0..10_000 {
        drop(
            node.try_acquire(format!("{LONG_NAME}/{row}"), 1, TTL)
                .unwrap(),
        );
    }
    assert!(node.stats().names < 200, "{}", node.stats().names);
    assert!(unpolled.wait().is_ok());
}

#[test]
fn options_out_of_range_are_refused() {
    let reserved = LockManager::builder().reservation(Memory::new());
    for builder in [
        Node::builder("a", Routing::Hashed { slots: 0 }),
        Node::builder(
            "a",
            Routing::Caller {
                slots: (1 << 24) + 1,
            },
        ),
        Node::builder("a", BY_CALLER).epoch_bits(25),
        Node::builder("a", BY_CALLER).max_leases_per_shard(0),
        Node::builder("a", BY_CALLER).locks(reserved),
    ] {
        assert!(matches!(builder.build(), Err(BuildError::Node { .. })));
    }
}

#[test]
fn a_grant_sees_each_change_of_the_ranges_at_once() {
    let node = node(Routing::Ranges, &ManualClock::new());
    let span = |start: u64, end: u64| Span::keys(start.to_be_bytes(), end.to_be_bytes());
    // Often enough for the thread to have a copy of the ranges. The epoch of the grant, or the
    // state of its shard.
    let ask = |key: u64| {
        let answers = [(); 4].map(|()| match node.try_acquire(key, 1, TTL) {
            Ok(lease) => Ok(lease.token().get() >> 43),
            Err(AcquireError::NotServed { state, .. }) => Err(state),
            Err(other) => panic!("{other:?}"),
        });
        assert_eq!(answers, [answers[0]; 4], "key {key}");
        answers[0]
    };
    let (closed, frozen) = (Err(ShardState::Closed), Err(ShardState::Frozen));
    node.open(span(10, 20), 1).unwrap();
    node.open(span(30, 40), 2).unwrap();
    let expected = [closed, Ok(1), Ok(1), closed, Ok(2), closed, closed];
    assert_eq!([9, 10, 19, 20, 35, 40, u64::MAX].map(ask), expected);
    node.split(span(10, 15), span(15, 20), 3).unwrap();
    assert_eq!([14, 16].map(ask), [Ok(3); 2]);
    node.freeze(span(15, 20)).unwrap();
    assert_eq!([16, 15, 14].map(ask), [frozen, frozen, Ok(3)]);
    node.thaw(span(15, 20), 4).unwrap();
    assert_eq!(ask(16), Ok(4));
    node.close(span(15, 20)).unwrap();
    assert_eq!(ask(16), closed);
}
