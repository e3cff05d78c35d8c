//! Exports of formats 1 and 2 under each routing, and a checkpoint of format 4, as 475c954 wrote
//! them. And a checkpoint of format 5, as 8bd0bbba and 62ec134f wrote it.
//!
//! All have the same leases, granted for 60 s and stored 10 s later. All but format 1 also have
//! the locks of a space.

use std::time::Duration;

use serde_json::Value;
use tenure::node::{Export, Node, Routing, Span};
use tenure::{
    AcquireError, Checkpoint, FencingToken, Holder, Key, LockManager, ManualClock, Mode, OwnerId,
    RowKey, Space, ToKey,
};

use crate::{bytes, json, token};

const SECOND: Duration = Duration::from_secs(1);
const LONG_NAME: &str = "a name of more than fifteen bytes";
const HASHED: Routing = Routing::Hashed { slots: 64 };

/// A lease, with its remaining time.
type Row = (Key, OwnerId, FencingToken, Mode, Duration);

/// The leases as the old version listed them.
struct Listed {
    /// The last token of the key `released`, which is above that of every lease.
    released: FencingToken,
    leases: Vec<Row>,
}

impl Listed {
    fn read(name: &str) -> Self {
        let file = json(&format!("{name}.leases.json"));
        let (released, leases) = file.as_array().unwrap().split_first().unwrap();
        Self {
            released: token(released.as_u64().unwrap()),
            leases: serde_json::from_value(Value::from(leases)).unwrap(),
        }
    }

    fn assert_held_by(&self, locks: &LockManager) {
        let row = |lease: Holder| -> Row {
            (
                lease.key,
                lease.owner,
                lease.token,
                lease.mode,
                lease.remaining,
            )
        };
        let mut rows: Vec<_> = locks.iter().map(row).collect();
        rows.sort_by_key(|row| (row.0, row.2));
        let mut expected = self.leases.clone();
        expected.sort_by_key(|row| (row.0, row.2));
        assert_eq!(rows, expected);
    }
}

/// Each name still has its key, and so its holders. `key` puts a name into the shard; `others` are
/// the keys that are no text.
fn assert_names_are_held<K: ToKey>(
    locks: &LockManager,
    key: impl Fn(&'static str) -> K,
    others: &[Key],
) {
    for (name, expected) in [
        ("plain", &[1][..]),
        ("12 byte name", &[2]),
        (LONG_NAME, &[3]),
        ("readers", &[4, 5]),
        ("permits", &[6]),
        ("intention", &[7, 8]),
    ] {
        let holders = locks.holders(key(name)).unwrap();
        let mut owners: Vec<_> = holders.iter().map(|holder| holder.owner.0).collect();
        owners.sort_unstable();
        assert_eq!(owners, expected, "{name}");
        let refused = locks.try_acquire(key(name), 99, SECOND).unwrap_err();
        assert!(matches!(refused, AcquireError::Held { .. }), "{name}: I1");
        for holder in &holders {
            locks.release(key(name), holder.token).unwrap();
        }
        let next = locks.try_acquire(key(name), 99, SECOND).unwrap().token();
        assert!(holders.iter().all(|old| old.token < next), "{name}: I2");
    }
    for (owner, key) in (12..).zip(others) {
        assert_eq!(locks.holder(key).unwrap().unwrap().owner, OwnerId(owner));
    }
    let token = locks.holder(key("entries")).unwrap().unwrap().token;
    for _ in 0..2 {
        locks.release(key("entries"), token).unwrap();
    }
    assert!(locks.holder(key("entries")).unwrap().is_none());
}

fn assert_space_is_held(locks: &LockManager, space: &Space) {
    let asks = || locks.transaction(99, SECOND);
    let is_held = |answer| match answer {
        Ok(_) => false,
        Err(AcquireError::Held { .. }) => true,
        Err(other) => panic!("{other}"),
    };
    let writes = [4, 5, 9, 10, 19, 20].map(|at| asks().try_lock_at(space, at, Mode::Exclusive));
    assert_eq!(writes.map(is_held), [false, true, false, true, true, false]);
    assert!(!is_held(asks().try_lock_at(space, 15, Mode::Shared)));
    let writes = [LONG_NAME, "a name of more than fifteen", "o", "p", "s"]
        .map(|at| asks().try_lock_bytes(space, at, Mode::Exclusive));
    assert_eq!(writes.map(is_held), [true, false, false, true, true]);
    // A transaction of the owner goes on with its range.
    let range = locks.holders(space.key(10..20)).unwrap().remove(0);
    let mut work = locks.transaction(20, SECOND);
    work.resume([(range.key, range.token)]).unwrap();
    work.commit().unwrap();
    let next = asks().try_lock_at(space, 15, Mode::Exclusive).unwrap();
    assert!(next > range.token, "I2");
}

/// Each name is refused for that many seconds, and granted a second after them.
fn assert_free_after<K: ToKey>(
    (locks, clock): (&LockManager, &ManualClock),
    key: impl Fn(&'static str) -> K,
    names: [(&'static str, u32); 3],
) {
    for second in 1..=120 {
        clock.advance(SECOND);
        locks.advance();
        for (name, end) in names.into_iter().filter(|(_, end)| second != *end) {
            let is_free = locks.try_acquire(key(name), 99, SECOND).is_ok();
            assert_eq!(is_free, second > end, "{name} after {second} s");
        }
    }
}

fn node(routing: Routing, clock: &ManualClock) -> Node {
    let locks = LockManager::builder().clock(clock.clone()).driver(false);
    Node::builder("bank", routing).locks(locks).build().unwrap()
}

fn imports(name: &str, routing: Routing, span: &Span) {
    for format in [1, 2] {
        let name = format!("475c954/{name}-{format}");
        let export = Export::from_bytes(&bytes(&format!("{name}.export"))).unwrap();
        let listed = Listed::read(&name);
        assert_eq!((export.span(), export.source_epoch()), (span, 2));
        // The shard moves on, in the bytes of this version.
        let clock = ManualClock::new();
        let [first, second] = [(); 2].map(|()| node(routing, &clock));
        first.import(&export, 3).unwrap();
        listed.assert_held_by(&first);
        first.freeze(span).unwrap();
        let again = Export::from_bytes(&first.export(span, 4).unwrap().to_bytes()).unwrap();
        second.import(&again, 4).unwrap();
        listed.assert_held_by(&second);

        let node = node(routing, &clock);
        node.import(&export, 3).unwrap();
        let shard = node.shard(span);
        let next = shard.try_acquire("released", 99, SECOND).unwrap().token();
        assert!(next > listed.released, "{name}: I2");
        if format == 2 {
            assert_space_is_held(&node, &shard.space("index"));
        }
        let ends = [("kept free", 20), ("delayed", 80), ("renewed", 110)];
        if routing == Routing::Ranges {
            // The export has the bytes of the long name, by which a split places its lease.
            node.split(Span::keys("", "a"), Span::keys("a", "t"), 4)
                .unwrap();
            let route = node.route(node.key(LONG_NAME)).unwrap();
            assert_eq!(route.span, Span::keys("a", "t"));
            assert_names_are_held(&node, |name| name, &[node.key(17)]);
            assert_free_after((&node, &clock), |name| name, ends);
        } else {
            let others = [
                shard.key(17),
                shard.key(RowKey::new(3, 17)),
                shard.key(("orders", 17)),
            ];
            assert_names_are_held(&node, |name| shard.key(name), &others);
            assert_free_after((&node, &clock), |name| shard.key(name), ends);
        }
    }
}

#[test]
fn exports_of_hashed_slots_are_imported_with_all_locks() {
    imports("hashed", HASHED, &Span::slots(0..64));
}

#[test]
fn exports_of_a_slot_of_the_caller_are_imported_with_all_locks() {
    imports("caller", Routing::Caller { slots: 64 }, &Span::from(7));
}

#[test]
fn exports_of_a_range_of_keys_are_imported_with_all_locks() {
    imports("ranges", Routing::Ranges, &Span::keys("", "t"));
}

/// Otherwise an old node and a new one would both serve a name. (I1)
#[test]
fn a_name_hashes_to_the_same_slot() {
    let slots: Vec<(String, u32)> =
        serde_json::from_value(json("475c954/hashed.slots.json")).unwrap();
    let node = node(HASHED, &ManualClock::new());
    assert_eq!(slots.len(), 5);
    for (name, slot) in slots {
        assert_eq!(node.slot_of(&name), Some(slot), "{name}");
    }
}

#[test]
fn both_forms_of_a_checkpoint_of_format_4_are_restored_with_all_locks() {
    restores("475c954/manager-4");
}

/// Its names have the keys of `KeyHash::Xxh3`.
#[test]
fn both_forms_of_a_checkpoint_of_format_5_are_restored_with_all_locks() {
    restores("8bd0bbba/manager-5");
    restores("62ec134f/manager-5");
}

fn restores(name: &str) {
    let binary = Checkpoint::from_bytes(&bytes(&format!("{name}.checkpoint"))).unwrap();
    let text = serde_json::from_value(json(&format!("{name}.json"))).unwrap();
    let again = Checkpoint::from_bytes(&binary.to_bytes()).unwrap();
    let listed = Listed::read(name);
    for checkpoint in [binary, text, again] {
        let clock = ManualClock::new();
        let builder = LockManager::builder().clock(clock.clone()).driver(false);
        let locks = builder.restore(&checkpoint).unwrap();
        listed.assert_held_by(&locks);
        let next = locks.try_acquire("released", 99, SECOND).unwrap().token();
        assert!(next > listed.released, "I2");
        assert_space_is_held(&locks, &locks.space("index"));
        let others = [
            locks.key(17),
            locks.key(RowKey::new(3, 17)),
            locks.key(("orders", 17)),
        ];
        assert_names_are_held(&locks, |name| name, &others);
        // A restored lease is not renewed automatically.
        let ends = [("kept free", 20), ("delayed", 80), ("renewed", 50)];
        assert_free_after((&locks, &clock), |name| name, ends);
    }
}
