//! Locks whose names have 16 bytes keep their keys: in a checkpoint and in a log, as 62ec134f wrote
//! them under each hash.
//!
//! Beside them are a re-entered lease, a session's lease, a set and a prepared range.

use tenure::node::{LogReplica, Node, Routing};
use tenure::{
    AcquireError, Builder, Checkpoint, FencingToken, Key, KeyHash, LockManager, ManualClock, Mode,
    OwnerId,
};

use crate::holders::SECOND;
use crate::{bytes, json, unframed};

const HASHES: [(&str, KeyHash); 2] = [("siphash", KeyHash::SipHash), ("xxh3", KeyHash::Xxh3)];

/// The name that a program passes for the lock with that label. In 62ec134f, the same bytes were
/// two keys as an array and as a slice. The key of an array is now that of its number.
fn key_of(locks: &LockManager, label: &str) -> Key {
    let both = *b"array and slice!";
    match label {
        "array" => locks.key(u128::from_be_bytes(*b"an array of 16 B")),
        "slice" => locks.key(&b"a slice of 16 B."[..]),
        "u128" => locks.key(0x0123_4567_89ab_cdef_fedc_ba98_7654_3210_u128),
        "both as an array" => locks.key(u128::from_be_bytes(both)),
        "both as a slice" => locks.key(&both[..]),
        "array in a tuple" => locks.key(("users", u128::from_be_bytes(both))),
        "range" => locks.space("index").key(10..20),
        name => locks.key(name),
    }
}

/// Each name leads to its stored lock, whose holder ends it.
fn assert_all_go_on(locks: &LockManager, file: &str) {
    let rows: Vec<(String, Key, OwnerId, FencingToken)> =
        serde_json::from_value(json(file)).unwrap();
    assert_eq!((locks.len(), rows.len()), (11, 11), "{file}");
    for (label, key, owner, token) in rows {
        assert_eq!(key_of(locks, &label), key, "{file}: {label}");
        let lock = locks.validate(key, token).expect(&label);
        assert_eq!((lock.owner, lock.mode), (owner, Mode::Exclusive), "{label}");
        let rival = || match &*label {
            "range" => {
                let space = locks.space("index");
                (locks.transaction(99, SECOND)).try_lock_at(&space, 19, Mode::Shared)
            }
            _ => locks.try_acquire(key, 99, SECOND).map(|it| it.token()),
        };
        for _ in 0..if label == "entries" { 2 } else { 1 } {
            let is_held = matches!(rival(), Err(AcquireError::Held { .. }));
            assert!(is_held, "{label}: I1");
            if label == "range" {
                let mut work = locks.transaction(owner, SECOND);
                work.resume([(key, token)]).unwrap();
                work.commit().unwrap();
            } else {
                locks.release(key, token).expect(&label);
            }
        }
        assert!(rival().expect(&label) > token, "{label}: I2");
    }
}

fn builder() -> Builder {
    let clock = ManualClock::new();
    LockManager::builder().clock(clock).driver(false)
}

#[test]
fn the_locks_of_a_checkpoint_keep_their_keys() {
    for (name, _) in HASHES {
        let file = format!("62ec134f/keys-{name}.checkpoint");
        let checkpoint = Checkpoint::from_bytes(&bytes(&file)).unwrap();
        let locks = builder().restore(&checkpoint).unwrap();
        assert_all_go_on(&locks, &format!("{file}.json"));
    }
}

#[test]
fn the_locks_of_a_log_keep_their_keys() {
    for (name, hash) in HASHES {
        let file = |ending| format!("62ec134f/keys-{name}.{ending}");
        let entries = unframed(&bytes(&file("entries")));
        for is_compacted in [false, true] {
            let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
            let node = node.locks(builder().key_hash(hash));
            let node = node.grant_before_durable().build().unwrap();
            let replica = LogReplica::new(&node, 1, 0..1024).unwrap();
            let append = |entry: &[u8]| replica.apply(replica.applied() + 1, entry).unwrap();
            if is_compacted {
                let snapshot = bytes(&file("snapshot"));
                replica.install(entries.len() as u64, &snapshot).unwrap();
            } else {
                for entry in &entries {
                    append(entry);
                }
            }
            replica.elected(1);
            while let Some(proposal) = replica.next_proposal().now() {
                append(proposal.bytes());
            }
            assert_all_go_on(&node, &file("log.json"));
        }
    }
}
