//! The stored form of the map, and how a member treats a log that was damaged or rolled back.

use std::time::Duration;

use super::*;
use crate::node::Span;
use crate::node::cluster::map::record::{BlobRange, MapRecord, ShardPhase};
use crate::node::cluster::map::{ClusterSettings, Membership};
use crate::node::cluster::{Memory, SessionId};
use crate::types::Epoch;

fn session(number: u64) -> SessionId {
    SessionId::new(number).unwrap()
}

/// A map with all phases in turn.
fn map_of(spans: impl IntoIterator<Item = Span>) -> Map {
    let blob_range = BlobRange {
        sender: session(9),
        first: 3,
        end: 5,
    };
    let phases = [
        ShardPhase::Served,
        ShardPhase::Opening,
        ShardPhase::Changing,
        ShardPhase::Departing(session(9)),
        ShardPhase::Arriving(blob_range),
    ];
    let record = |(span, phase)| MapRecord {
        span,
        owner: session(7),
        epoch: Epoch(200),
        phase,
        pin: None,
    };
    let member = Membership {
        address: "a".to_owned(),
        joined: 4,
        is_leaving: true,
        term: Duration::from_nanos(100),
        ..Membership::default()
    };
    Map {
        settings: ClusterSettings {
            cluster_id: 7,
            fingerprint: 1 << 64 | 2,
            term: Duration::from_nanos(100),
            has_journal: false,
        },
        is_uneven: true,
        has_mixed_terms: false,
        members: [(session(7), member)].into_iter().collect(),
        shards: spans
            .into_iter()
            .zip(phases.into_iter().cycle())
            .map(record)
            .collect(),
    }
}

fn slots() -> Map {
    map_of([0..1, 1..2, 2..3, 3..4, 6..300].map(Span::slots))
}

fn change_shard(map: &mut Map, position: usize, change: impl FnOnce(&mut MapRecord)) {
    let mut record = map.shards.iter().nth(position).unwrap().clone();
    change(&mut record);
    map.shards.put(record);
}

fn raise_epoch(map: &mut Map, position: usize) {
    change_shard(map, position, |record| record.epoch += 1);
}

fn follow(log: &mut MapLog, store: &Memory) -> Result<(), ClusterError> {
    log.follow(&store.read(log.last).unwrap())
}

fn commit(log: &mut MapLog, store: &Memory, change: impl FnOnce(&mut Map)) {
    let mut next = Map::clone(&log.map);
    change(&mut next);
    log.propose(store, &next).unwrap();
    follow(log, store).unwrap();
    assert_eq!(*log.map, next);
}

fn created(map: Map) -> (MapLog, Memory) {
    let (mut log, store) = (MapLog::default(), Memory::new());
    commit(&mut log, &store, |next| *next = map);
    (log, store)
}

#[test]
fn an_entry_of_format_1_is_read_and_written_again_in_format_3() {
    let parts = [
        "74656e757265434c01070000000000000000", // the head
        "0702016403",                           // settings and flags
        "010704010161",                         // the member
        "1e000107c80100100201100302100403091206ac0204090305", // the shards
        "dfccb5621a7a8300",                     // the checksum
    ];
    let hex = parts.concat();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let old: Vec<_> = (0..hex.len()).step_by(2).map(byte).collect();
    let (mut log, store) = (MapLog::default(), Memory::new());
    store.append(1, &old, 1).unwrap();
    log.follow(&store.read(0).unwrap()).unwrap();
    assert_eq!(*log.map, slots());

    let new = created(slots()).1.read(0).unwrap().entries.remove(0).1;
    let content = 9..old.len() - 8;
    assert_eq!((new[8], &new[content.clone()]), (3, &old[content]));
}

#[test]
fn an_offer_is_stored_as_phase_5_with_its_target() {
    let mut next = slots();
    change_shard(&mut next, 0, |record| {
        record.phase = ShardPhase::Offered(session(9));
    });
    let bytes = encode(&slots(), &next);
    assert!(bytes.ends_with(&[5, 9]));
    assert_eq!(decode(&slots(), &bytes), Some(next));
}

/// Up to 0.4.0, members listed their messages for each other there.
#[test]
fn an_earlier_listing_of_a_member_is_dropped() {
    let parts: [&[u8]; 4] = [
        &[7, 2, 1, 100, 3], // settings and flags
        &[2, 7, 0, 0, 14],  // two listings; the first up to its address
        b"mail 3 7 9 5 6",
        &[7, 4, 1, 1, b'a'], // the member
    ];
    assert_eq!(decode(&slots(), &parts.concat()), Some(slots()));
}

#[test]
fn an_entry_that_differs_in_a_bit_or_in_length_is_refused() {
    let good = created(slots()).1.read(0).unwrap();
    let refusal = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut changes = good.clone();
        change(&mut changes.entries[0].1);
        MapLog::default().follow(&changes).unwrap_err()
    };
    for offset in 0..good.entries[0].1.len() {
        refusal(&|entry| entry.truncate(offset));
        for bit in 0..8 {
            refusal(&|entry| entry[offset] ^= 1 << bit);
        }
    }
    let newer = refusal(&|entry| entry[8] = 4);
    assert!(matches!(newer, ClusterError::Format { found: 4 }));
    let damaged = refusal(&|entry| entry[9] = 0);
    assert!(matches!(damaged, ClusterError::Damaged { index: 1 }));
}

#[test]
fn any_bytes_are_refused_or_give_a_map_that_can_be_stored_again() {
    let keys =
        map_of([("", "b"), ("b", "c"), ("x", "")].map(|(start, end)| Span::keys(start, end)));
    let mut random = fastrand::Rng::with_seed(1);
    let mut accepted = 0;
    for base in [slots(), keys] {
        let good = encode(&Map::default(), &base);
        for _ in 0..5_000 {
            let mut bytes = good.clone();
            for _ in 0..random.usize(1..4) {
                let offset = random.usize(..bytes.len());
                match random.u8(..3) {
                    0 => bytes[offset] = random.u8(..),
                    1 => bytes.insert(offset, 0xff),
                    _ => drop(bytes.remove(offset)),
                }
            }
            if let Some(map) = decode(&base, &bytes) {
                accepted += usize::from(map.follows(&base));
                let again = encode(&Map::default(), &map);
                assert_eq!(decode(&Map::default(), &again), Some(map));
            }
        }
    }
    assert!(accepted > 0);
}

#[test]
fn the_log_stays_short_and_a_member_that_is_far_behind_catches_up() {
    let (mut log, store) = created(slots());
    let mut late = MapLog::default();
    follow(&mut late, &store).unwrap();
    for step in 0..3 * MAX_ENTRIES {
        commit(&mut log, &store, |map| raise_epoch(map, step % 5));
        assert!(store.read(0).unwrap().entries.len() <= MAX_ENTRIES + 1);
    }
    follow(&mut late, &store).unwrap();
    assert_eq!(late.map, log.map);
}

#[test]
fn a_long_change_takes_several_entries_and_is_void_without_its_end() {
    let key = |number: u8| vec![number; MAX_VALUE / 4];
    let (log, store) = created(map_of(
        (0..8).map(|number| Span::keys(key(number), key(number + 1))),
    ));
    assert_eq!(log.last, 3);

    let (torn, mut reader) = (Memory::new(), MapLog::default());
    torn.append(1, &store.read(0).unwrap().entries[0].1, 0)
        .unwrap();
    follow(&mut reader, &torn).unwrap();
    assert!(reader.is_unfinished() && !reader.is_created());
    commit(&mut reader, &torn, |next| *next = slots());
    assert!(!reader.is_unfinished());
}

#[test]
fn a_log_that_was_rolled_back_is_refused_even_if_it_has_grown_again() {
    for grown in [0, 1, 2, 2 * MAX_ENTRIES] {
        let (mut log, store) = created(slots());
        commit(&mut log, &store, |map| raise_epoch(map, 0));
        let (mut other, restored) = created(slots());
        for _ in 0..grown {
            commit(&mut other, &restored, |map| raise_epoch(map, 1));
        }
        let answer = log.follow(&restored.read(log.last - 1).unwrap());
        let is_refused = matches!(answer, Err(ClusterError::RolledBack { highest_epoch: 201 }));
        assert!(is_refused, "{grown}: {answer:?}");
    }
}

#[test]
fn a_journal_a_router_a_pin_and_a_vacant_shard_are_stored() {
    let features: [fn(&mut Map); 5] = [
        |_| {},
        |map| {
            map.settings.has_journal = true;
            change_shard(map, 1, |record| {
                record.phase = ShardPhase::Recovering(session(3));
            });
        },
        |map| map.members.get_mut(&session(7)).unwrap().only_routes = true,
        |map| {
            for (position, pin) in [(1, "a"), (2, "a"), (3, "b")] {
                change_shard(map, position, |record| record.pin = Some(pin.into()));
            }
        },
        |map| change_shard(map, 0, |record| record.phase = ShardPhase::Vacant),
    ];
    for feature in features {
        let (store, mut log, mut map) = (Memory::new(), MapLog::default(), slots());
        feature(&mut map);
        log.propose(&store, &map).unwrap();
        let changes = store.read(0).unwrap();
        log.follow(&changes).unwrap();
        assert_eq!(*log.map, map);
    }
}
