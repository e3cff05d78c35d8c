//! Any bytes, as the entries of a journal's log: each is applied, or refused with a reason. A
//! snapshot has all that was applied. A takeover succeeds or leaves the node empty, and then its
//! own deltas bring a follower to the same locks.
//!
//! The first byte of an input chooses the node. Then come entries, each behind its length as a
//! `u32`. They get that node's fingerprint and a checksum. A log of a release keeps its own kind of
//! node.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run journal -- -max_total_time=60`

#![no_main]

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use siphasher::sip::SipHasher24;
use tenure::node::{Journal, Routing, Span};
use tenure::{KeyHash, ManualClock, Node};
use xxhash_rust::xxh3::xxh3_64;

use self::released::{FINGERPRINT, Setup};

mod released;

const CHECKSUM_BYTES: usize = 8;
/// The position of the format's lowest byte.
const FORMAT: usize = 8;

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
        let node = setup.builder(&clock).build();
        node.expect("these options are in order")
    });
    let [leader, follower] = nodes.each_ref().map(Journal::new);
    while let Some((length, after)) = rest.split_first_chunk() {
        let entry;
        (entry, rest) = after.split_at(after.len().min(u32::from_le_bytes(*length) as usize));
        if let Err(error) = leader.apply(&sealed(entry, &nodes[0])) {
            assert!(!error.to_string().is_empty());
        }
    }
    let versions = |journal: &Journal| {
        let shards = journal.shards().into_iter();
        shards
            .map(|shard| (shard.span, shard.epoch, shard.number, shard.locks))
            .collect::<Vec<_>>()
    };
    let Ok(snapshot) = leader.snapshot() else {
        return assert!(leader.lead(&all, nodes[0].max_epoch()).is_err(), "a gap");
    };
    assert_eq!(follower.install(&snapshot), Ok(()));
    assert_eq!(versions(&follower), versions(&leader));

    if options & 4 != 0 {
        assert_eq!(leader.set_format(2 + u32::from(options >> 3 & 1)), Ok(()));
    }
    clock.advance(Duration::from_secs(u64::from(options >> 2)));
    if leader.lead(&all, nodes[0].max_epoch() - 1).is_err() {
        return assert!(nodes[0].is_empty() && nodes[0].shards().is_empty());
    }
    if let Some(first) = nodes[0].iter().next() {
        let _ = nodes[0].revoke(first.key);
    }
    while let Some(delta) = leader.cut() {
        assert_eq!(
            [leader.apply(&delta), follower.apply(&delta)],
            [Ok(()), Ok(())]
        );
    }
    assert_eq!(versions(&follower), versions(&leader));
    assert_eq!(follower.lead(&all, nodes[1].max_epoch()), Ok(()));
    for lease in nodes[1].iter() {
        assert!(nodes[0].validate(lease.key, lease.token).is_ok(), "revived");
    }
});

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
