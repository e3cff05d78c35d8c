//! How a replay treats time, and records that no member would write.

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::node::Routing;
use crate::node::cluster::Memory;
use crate::{LockManager, ManualClock};

const MINUTE: Duration = Duration::from_secs(60);
const SESSION: u64 = 7;

fn node(clock: &ManualClock) -> Node {
    let locks = LockManager::builder().clock(clock.clone()).driver(false);
    let node = Node::builder("test", Routing::Caller { slots: 2 });
    node.locks(locks).build().unwrap()
}

/// A stream with a lock of an hour in slot 0, and 50 minutes later one in slot 1. The first shard
/// may leave at once.
fn records(leaves: bool) -> Vec<Vec<u8>> {
    let clock = ManualClock::new();
    let (node, mut records) = (node(&clock), Vec::new());
    let journal = JournalHandle::new(&node);
    let mut stream = StreamTail::new(SessionId::new(SESSION).unwrap());
    let mut change = StreamChange::base(&journal).unwrap();
    for slot in 0..2 {
        change.forget(&slot.into());
        journal.lead(slot, 1).unwrap();
        let lease = node.shard(slot).try_acquire("a", 1, 60 * MINUTE);
        let _ = lease.unwrap().detach();
        while let Some(delta) = journal.cut() {
            journal.apply(&delta).unwrap();
            change.apply(&delta);
            if leaves && records.len() == 1 {
                change.pause(&slot.into());
            }
            let append = |_, record: &[u8], _| {
                records.push(record.to_vec());
                Ok::<_, ()>(())
            };
            stream
                .write(&std::mem::take(&mut change), &node, append)
                .unwrap();
        }
        clock.advance(50 * MINUTE);
    }
    records
}

fn replay_of(records: &[Vec<u8>], node: &Node) -> Result<JournalHandle, StoreError> {
    let (store, session) = (Memory::new(), SessionId::new(SESSION).unwrap());
    store.open_session(session, 60 * MINUTE).unwrap();
    for (number, record) in (1..).zip(records) {
        store.append_record(session, number, record, 1).unwrap();
    }
    replay(&store, node, session)
}

/// The minutes that the two locks have left after a takeover.
fn minutes_left(records: &[Vec<u8>]) -> [u64; 2] {
    let successor = node(&ManualClock::new());
    let replayed = replay_of(records, &successor).unwrap();
    let journal = JournalHandle::new(&successor);
    [0, 1].map(|slot| {
        journal.apply(&replayed.snapshot_of(slot).unwrap()).unwrap();
        journal.lead(slot, 2).unwrap();
        let holder = successor.shard(slot).holder("a").unwrap().unwrap();
        (holder.remaining + MINUTE / 2).as_secs() / 60
    })
}

#[test]
fn a_lock_of_an_idle_shard_gets_the_time_that_it_had_left_at_the_last_record() {
    assert_eq!(minutes_left(&records(false)), [10, 60]);
}

#[test]
fn a_lock_of_a_shard_that_has_left_gets_the_time_that_it_had_then() {
    assert_eq!(minutes_left(&records(true)), [60, 60]);
}

proptest! {
    #[test]
    fn a_changed_record_is_refused_and_with_a_new_checksum_causes_no_panic(
        record: prop::sample::Index,
        // The head and the first operation; the rest is the delta, which has a checksum of its own.
        at in 0..48_usize,
        bits in 1..=u8::MAX,
    ) {
        let (mut records, successor) = (records(false), node(&ManualClock::new()));
        let index = record.index(records.len());
        records[index][at] ^= bits;
        prop_assert!(replay_of(&records, &successor).is_err());

        let (summed, sum) = records[index].split_last_chunk_mut().unwrap();
        *sum = checksum(index as u64 + 1, summed).to_le_bytes();
        match replay_of(&records, &successor) {
            Ok(journal) => prop_assert_eq!(journal.lead(0..2, 2), Ok(())),
            // With other flags, the stream has no base.
            Err(StoreError::RolledBack) => prop_assert_eq!((index, at), (0, 1)),
            Err(error) => prop_assert!(matches!(error, StoreError::Refused(_))),
        }
    }
}
