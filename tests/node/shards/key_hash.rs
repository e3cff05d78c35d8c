//! The faster hash of names: stored data keeps its hash, and nodes that differ refuse each other.

use tenure::node::LogReplica;
use tenure::{Checkpoint, HashSeed, Key, KeyHash, RestoreError, ToKey};

use super::*;

fn hashing(hash: KeyHash, routing: Routing) -> Node {
    let locks = LockManager::builder().clock(ManualClock::new());
    let node = Node::builder("test", routing).locks(locks.key_hash(hash));
    node.build().expect("valid options")
}

/// Exports and checkpoints store them. But for its top bit, the first is what the reference
/// implementation of XXH3 computes.
#[test]
fn its_keys_never_change() {
    let seed = HashSeed::new(7).with_key_hash(KeyHash::Xxh3);
    let node = hashing(KeyHash::Xxh3, BY_CALLER);
    let keys = [
        LONG_NAME.to_key(&seed),
        ("orders", 17).to_key(&seed),
        node.shard(3).key(LONG_NAME),
        node.shard(3).key("thirteen byte"),
    ];
    assert_eq!(
        keys.map(|key| format!("{:032x}", key.as_raw())),
        [
            "9c7bed921ece5b465383639a1b35a926",
            "05a763f448f0f94c9896f40da38363bd",
            "0600000390fcd6e0ea99655508d632ce",
            "06000003e9eda5c38b118ddefa2d9b8c"
        ]
    );
    assert_eq!(
        node.fingerprint(),
        0x51d0_4010_0179_cff6_2090_49ee_bd8a_5688
    );
}

#[test]
fn identities_that_differ_in_one_bit_are_different_keys_of_a_slot() {
    let node = hashing(KeyHash::Xxh3, BY_CALLER);
    let flipped = (0..128).map(|bit| u128::MAX ^ 1 << bit).chain([u128::MAX]);
    let keys: std::collections::BTreeSet<Key> = flipped.map(|raw| node.shard(3).key(raw)).collect();
    assert_eq!(keys.len(), 129);
    assert_eq!(
        node.shard(3).key(LONG_NAME),
        node.shard(3).key(node.key(LONG_NAME))
    );
}

#[test]
fn a_shard_moves_between_nodes_with_the_same_hash_only() {
    for (routing, span) in [(BY_CALLER, 3.into()), (Routing::Ranges, Span::keys("", ""))] {
        let [from, to] = [(); 2].map(|()| hashing(KeyHash::Xxh3, routing));
        let other = hashing(KeyHash::SipHash, routing);
        from.open(&span, 1).unwrap();
        let lease = from.shard(&span).try_acquire(LONG_NAME, 1, TTL).unwrap();
        from.freeze(&span).unwrap();
        let export = from.export(&span, 2).unwrap();
        let refusal = other.import(&export, 2).unwrap_err();
        assert!(refusal.to_string().contains("`key_hash`"), "{refusal}");
        to.import(&export, 2).unwrap();
        assert_eq!(to.shard(&span).release(LONG_NAME, lease.detach()), Ok(()));
    }
}

#[test]
fn a_replica_refuses_the_entries_of_a_node_with_another_hash() {
    let [leader, other] = [KeyHash::Xxh3, KeyHash::SipHash]
        .map(|hash| LogReplica::new(&hashing(hash, BY_CALLER), 0, 3).unwrap());
    leader.elected(0);
    let refusal = other.apply(1, leader.next_proposal().now().unwrap().bytes());
    assert!(refusal.unwrap_err().to_string().contains("`key_hash`"));
}

/// I1: with another hash, the name would be free.
#[test]
fn a_checkpoint_keeps_its_hash_in_both_forms() {
    for (hash, other) in [
        (KeyHash::Xxh3, KeyHash::SipHash),
        (KeyHash::SipHash, KeyHash::Xxh3),
    ] {
        let locks = LockManager::builder().key_hash(hash).build().unwrap();
        let _lease = locks.try_acquire(LONG_NAME, 1, TTL).unwrap();
        let taken = locks.checkpoint();
        let text = serde_json::to_string(&taken).unwrap();
        assert!(text.contains("\"hash\""));
        let from_bytes = Checkpoint::from_bytes(&taken.to_bytes()).unwrap();
        for checkpoint in [from_bytes, serde_json::from_str(&text).unwrap()] {
            assert_eq!(checkpoint, taken);
            assert_eq!(
                LONG_NAME.to_key(&checkpoint.hash_seed()),
                locks.key(LONG_NAME)
            );
            let restored = LockManager::builder().restore(&checkpoint).unwrap();
            assert!(restored.try_acquire(LONG_NAME, 2, TTL).is_err());
            let refusal = LockManager::builder().key_hash(other).restore(&checkpoint);
            assert_eq!(refusal.unwrap_err(), RestoreError::KeyHash { found: hash });
        }
    }
}

#[test]
fn a_seed_is_not_stored_without_its_hash() {
    let seed = HashSeed::new(7).with_key_hash(KeyHash::Xxh3);
    let refusal = serde_json::to_string(&seed).unwrap_err();
    assert!(refusal.to_string().contains("key_hash()"));
}
