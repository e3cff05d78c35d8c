//! Any bytes, as the bare deltas of a journal in a log, in each format: each is applied, or refused
//! with a reason. A snapshot has all that was applied. A leader's own deltas bring a follower to
//! the same shards, and revive no lock there.
//!
//! The first byte of an input chooses the node. Then come entries, each behind its length as a
//! `u32`. They get that node's fingerprint and a checksum. A log of a release keeps its own kind of
//! node.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run journal -- -max_total_time=60`

#![no_main]

use std::collections::BTreeSet;
use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use siphasher::sip::SipHasher24;
use tenure::node::{LogReplica, Routing, ShardState, Span};
use tenure::{KeyHash, ManualClock, Node};
use xxhash_rust::xxh3::xxh3_64;

use self::released::{FINGERPRINT, Setup};

mod released;

const CHECKSUM_BYTES: usize = 8;
/// The position of the format's lowest byte.
const FORMAT: usize = 8;
/// The format of a replica's own entries. The target `log` changes those.
const OF_REPLICAS: u8 = 101;

fuzz_target!(|input: &[u8]| {
    let Some((&options, mut rest)) = input.split_first() else {
        return;
    };
    let routing = match options & 3 {
        0 => Routing::Hashed { slots: 4 },
        1 => Routing::Caller { slots: 4 },
        _ => Routing::Ranges,
    };
    let first_entry = rest.get(size_of::<u32>()..).unwrap_or_default();
    let setup = Setup::released(first_entry).unwrap_or(Setup {
        name: "test",
        routing,
        hash: KeyHash::default(),
    });
    let all = match setup.routing {
        Routing::Hashed { slots } | Routing::Caller { slots } => Span::from(0..slots),
        _ => Span::keys("", ""),
    };
    let clock = ManualClock::new();
    let nodes = [(); 2].map(|()| {
        let node = setup.builder(&clock).grant_before_durable().build();
        node.expect("these options are in order")
    });
    let [leader, follower] = nodes.each_ref().map(|node| {
        let builder = LogReplica::builder(node, 1).shards([&all]).above_epoch(0);
        builder.build().expect("these options are in order")
    });
    while let Some((length, after)) = rest.split_first_chunk() {
        let entry;
        (entry, rest) = after.split_at(after.len().min(u32::from_le_bytes(*length) as usize));
        if entry.get(FORMAT) != Some(&OF_REPLICAS)
            && let Err(error) = leader.apply(leader.applied() + 1, &sealed(entry, &nodes[0]))
        {
            assert!(!error.to_string().is_empty());
        }
    }
    let Ok(snapshot) = leader.snapshot() else {
        leader.elected(0);
        commit(&[&leader]);
        return assert!(!serves(&nodes[0], &all), "a gap");
    };
    assert_eq!(follower.install(leader.applied(), &snapshot), Ok(()));

    clock.advance(Duration::from_secs(u64::from(options >> 2)));
    leader.elected(0);
    commit(&[&leader, &follower]);
    if !serves(&nodes[0], &all) {
        return;
    }
    if let Some(first) = nodes[0].iter().next() {
        let _ = nodes[0].revoke(first.key);
    }
    let _flush = nodes[0].flush(&all);
    commit(&[&leader, &follower]);
    assert_eq!(follower.shards(), leader.shards());
    let kept: BTreeSet<_> = nodes[0].iter().map(|it| (it.key, it.token)).collect();
    let has_epochs = (nodes[0].shards().iter()).all(|it| it.epoch < nodes[0].max_epoch() / 2);

    follower.elected(1);
    commit(&[&follower, &leader]);
    assert!(serves(&nodes[1], &all) || !has_epochs);
    for lease in nodes[1].iter() {
        assert!(kept.contains(&(lease.key, lease.token)), "revived");
    }
});

/// Commits the proposals of the first replica.
fn commit(replicas: &[&LogReplica]) {
    while let Some(proposal) = replicas[0].next_proposal().now() {
        let index = replicas[0].applied() + 1;
        for replica in replicas {
            assert_eq!(replica.apply(index, proposal.bytes()), Ok(()));
        }
    }
}

/// Whether the open shards of the node leave nothing of the span out.
fn serves(node: &Node, span: &Span) -> bool {
    let bounds = |span: &Span| match (span.as_slots(), span.as_keys()) {
        (Some(slots), _) => [slots.start, slots.end].map(|slot| slot.to_be_bytes().to_vec()),
        (_, keys) => <[_; 2]>::from(keys.expect("it has keys")).map(<[u8]>::to_vec),
    };
    let [mut reached, end] = bounds(span);
    for shard in node.shards() {
        let [start, next] = bounds(&shard.span);
        if shard.state != ShardState::Open || start != reached {
            return false;
        }
        if next == end {
            return true;
        }
        reached = next;
    }
    false
}

fn sealed(entry: &[u8], node: &Node) -> Vec<u8> {
    let mut bytes = entry.to_vec();
    if bytes.len() >= FINGERPRINT.end + CHECKSUM_BYTES {
        bytes[FINGERPRINT].copy_from_slice(&node.fingerprint().to_le_bytes());
        let (content, checksum) = bytes.split_at_mut(entry.len() - CHECKSUM_BYTES);
        let hash = match content[FORMAT] {
            1 => SipHasher24::new().hash(content),
            _ => xxh3_64(content),
        };
        checksum.copy_from_slice(&hash.to_le_bytes());
    }
    bytes
}
