//! The messages between nodes, with any changes and a correct checksum: a coordinator's requests
//! and replies, those of an inspection, and an export with transactions and sessions. Each is taken
//! or refused with a reason, and a close leaves nothing behind.
//!
//! Most inputs are changes of the messages of this version. An input that begins with an export of
//! a release is that export and further messages, each behind its length as a `u32`. One that
//! begins with `IN` has changes of an inspection.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run forwarded -- -max_total_time=60`

#![no_main]

use std::time::Duration;

use arbitrary::{Arbitrary, Unstructured};
use libfuzzer_sys::fuzz_target;
use siphasher::sip::SipHasher24;
use tenure::node::inspect::Cursor;
use tenure::node::{Export, Routing, Span};
use tenure::{HolderId, LockManager, ManualClock, Mode, Node};

use self::released::Setup;

#[path = "../../tests/node/coordinator/exchange.rs"]
mod exchange;
#[path = "../../tests/inspect/exchange.rs"]
mod inspection;
#[path = "../../tests/node/coordinator/messages.rs"]
mod messages;
mod released;

const INSPECTION: &[u8] = b"IN";
const CHECKSUM_BYTES: usize = 8;
const TTL: Duration = Duration::from_secs(1);
const LONG_NAME: &str = "a name of forty bytes, which has a hash.";

/// Where to put which bytes.
type Changes = Vec<(u16, Vec<u8>)>;

#[derive(Arbitrary, Debug)]
struct Input {
    has_ranges: bool,
    /// The variant of a coordinator's exchange, which then runs in place of the move.
    coordinates: Option<u8>,
    /// For the export, or for each message.
    changes: Vec<Changes>,
}

fn change(mut bytes: Vec<u8>, changes: Option<Changes>) -> Vec<u8> {
    bytes.truncate(bytes.len().saturating_sub(CHECKSUM_BYTES));
    for (at, new) in changes.into_iter().flatten() {
        let at = usize::from(at) % bytes.len();
        bytes.splice(at..bytes.len().min(at + new.len()), new);
    }
    let checksum = if bytes.starts_with(b"tenureCO") || bytes.starts_with(b"tnR") {
        xxhash_rust::xxh3::xxh3_64(&bytes)
    } else {
        SipHasher24::new().hash(&bytes)
    };
    bytes.extend(checksum.to_le_bytes());
    bytes
}

fuzz_target!(|bytes: &[u8]| {
    if let Some(setup) = bytes.get(size_of::<u32>()..).and_then(Setup::released) {
        receive(setup, bytes);
    } else if let Some(rest) = bytes.strip_prefix(INSPECTION) {
        inspect(rest);
    } else if let Ok(input) = Input::arbitrary_take_rest(Unstructured::new(bytes)) {
        exchange(input);
    }
});

fn receive(setup: Setup, mut rest: &[u8]) {
    let node = setup.builder(&ManualClock::new()).build().unwrap();
    while let Some((length, after)) = rest.split_first_chunk() {
        let message;
        (message, rest) = after.split_at(after.len().min(u32::from_le_bytes(*length) as usize));
        let message = change(message.to_vec(), None);
        let taken = match Export::from_bytes(&message) {
            Ok(export) => node.import(&export, export.epoch()),
            Err(_) => node.receive(&message).map(drop),
        };
        if let Err(error) = taken {
            assert!(!error.to_string().is_empty());
        }
    }
    for shard in node.shards() {
        node.close(shard.span).unwrap();
    }
    assert!(node.is_empty());
}

fn exchange(input: Input) {
    let (routing, span) = if input.has_ranges {
        (Routing::Ranges, Span::keys("", ""))
    } else {
        (Routing::Hashed { slots: 4 }, Span::slots(0..4))
    };
    let (clock, mut changes) = (ManualClock::new(), input.changes.into_iter());
    if let Some(variant) = input.coordinates {
        return coordinate(variant, changes);
    }
    let [old, new] = [(); 2].map(|()| {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        Node::builder("fuzz", routing).locks(locks).build().unwrap()
    });
    old.open(&span, 1).unwrap();

    let lease = old.try_acquire(LONG_NAME, 1, TTL).unwrap();
    let session = old.session(2, TTL).unwrap();
    let _id = session.id();
    let _in_session = session.try_acquire("session").unwrap();
    let mut guard = old.transaction(3, TTL).with_age(3).auto_renew(5 * TTL);
    guard.try_lock("guard", Mode::Shared).unwrap();
    guard.try_lock("guard", Mode::Exclusive).unwrap();
    let mut detached = old.transaction(4, TTL).with_age(4);
    detached.try_lock("detached", Mode::Exclusive).unwrap();
    let space = old.space("space");
    detached.try_lock_range(&space, 1..9, Mode::Shared).unwrap();
    let _id = detached.detach();

    old.freeze(&span).unwrap();
    let bytes = change(old.export(&span, 2).unwrap().to_bytes(), changes.next());
    let imported = Export::from_bytes(&bytes).and_then(|export| new.import(&export, 2));
    if let Err(error) = imported {
        return assert!(!error.to_string().is_empty() && new.is_empty());
    }
    old.close(&span).unwrap();

    assert!(lease.release().is_err() && session.close().is_err() && guard.commit().is_err());
    for _ in 0..3 {
        clock.advance(TTL / 2);
        old.advance();
        new.advance();
    }
    for shard in new.shards() {
        new.close(shard.span).unwrap();
    }
    assert!(old.is_empty() && new.is_empty());
}

/// Changes the messages of an inspection behind their fingerprints, also in their lengths.
fn inspect(bytes: &[u8]) {
    const HEAD: usize = 28;
    let text = String::from_utf8_lossy(bytes);
    if let Ok(cursor) = text.parse::<Cursor>() {
        assert_eq!(cursor.to_string(), text.to_lowercase());
    }
    if let Ok(id) = text.parse::<HolderId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    let input = <(bool, Vec<Changes>)>::arbitrary_take_rest(Unstructured::new(bytes));
    let (has_ranges, changes) = input.unwrap_or_default();
    let mut changes = changes.into_iter();
    inspection::run(has_ranges, |message| {
        for (at, new) in changes.next().into_iter().flatten() {
            let length = message.len() - CHECKSUM_BYTES;
            let start = HEAD + usize::from(at & 0xfff) % (length - HEAD + 1);
            message.splice(start..length.min(start + usize::from(at >> 12)), new);
        }
        inspection::reseal(message);
    });
}

/// Changes whole messages, or only their contents. The length of a content may change too.
fn coordinate(variant: u8, mut changes: impl Iterator<Item = Changes>) {
    let keeps_heads = variant >> 7 == 0;
    exchange::run(variant, |message| {
        if keeps_heads {
            messages::change_content(message, |content| {
                for (at, new) in changes.next().into_iter().flatten() {
                    let start = usize::from(at & 0xfff) % (content.len() + 1);
                    let end = content.len().min(start + usize::from(at >> 12));
                    content.splice(start..end, new);
                }
            });
        } else {
            *message = change(std::mem::take(message), changes.next());
        }
    });
}
