//! Any bytes, as the export of a shard in each format: one that parses is written and read again
//! unchanged, and is imported or refused with a reason. A refused export changes nothing. An
//! imported one has the leases that its records have not ended, can move again, and leaves other
//! shards alone.
//!
//! The first byte of an input chooses the node. The rest is an export, which gets that node's
//! fingerprint and a checksum. An export of a release keeps its own kind of node.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run export -- -max_total_time=60`

#![no_main]

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use siphasher::sip::SipHasher24;
#[cfg(fuzzing)]
use tenure::fuzzing::ended_locks;
use tenure::node::{Export, Routing, ShardError, Span};
use tenure::{AcquireError, Holder, Key, KeyHash, ManualClock, Mode, Node, RenewError, Timestamp};

use self::released::{FINGERPRINT, Setup};

mod released;
mod spaces;

const CHECKSUM_BYTES: usize = 8;

const TTL: Duration = Duration::from_secs(1);
const SLOTS: u32 = 8;

fuzz_target!(|input: &[u8]| {
    let Some((&options, bytes)) = input.split_first() else {
        return;
    };
    let unrepaired = Export::from_bytes(bytes);
    if bytes.len() < FINGERPRINT.end + CHECKSUM_BYTES {
        assert!(unrepaired.is_err());
        return;
    }
    let mut bytes = bytes.to_vec();
    // Building a node takes longer than reading, so read first.
    match Export::from_bytes(seal(&mut bytes)) {
        Ok(export) => assert_eq!(Export::from_bytes(&export.to_bytes()), Ok(export)),
        Err(error) => return assert!(unrepaired.is_err() && !error.to_string().is_empty()),
    }
    let clock = ManualClock::new();
    let setup = Setup::released(&bytes).unwrap_or_else(|| chosen_by(options));
    let node = build(setup, options, &clock);
    bytes[FINGERPRINT].copy_from_slice(&node.fingerprint().to_le_bytes());
    let export = Export::from_bytes(seal(&mut bytes)).expect("any fingerprint can be read");
    import(&node, &clock, &export, setup, options);
});

#[cfg(not(fuzzing))]
fn ended_locks(_: &Export) -> usize {
    panic!("this target calls internals that only `cargo fuzz` builds");
}

fn seal(bytes: &mut [u8]) -> &[u8] {
    let (content, checksum) = bytes.split_at_mut(bytes.len() - CHECKSUM_BYTES);
    checksum.copy_from_slice(&SipHasher24::new().hash(content).to_le_bytes());
    bytes
}

fn chosen_by(options: u8) -> Setup {
    let routing = match options & 3 {
        0 => Routing::Hashed { slots: SLOTS },
        1 => Routing::Caller { slots: SLOTS },
        _ => Routing::Ranges,
    };
    Setup {
        name: "fuzz",
        routing,
        hash: KeyHash::default(),
    }
}

fn build(setup: Setup, options: u8, clock: &ManualClock) -> Node {
    let mut builder = setup.builder(clock);
    if options & 4 != 0 {
        builder = builder.max_leases_per_shard(3);
    }
    if options & 8 != 0 {
        builder = builder.with_term();
    }
    let node = builder.build().expect("these options are in order");
    node.extend_term(node.now().saturating_add(10 * TTL));
    node
}

/// Opens a shard at the end of the key space, and returns a lease in it.
fn bystander(node: &Node) -> Holder {
    let span = match node.routing() {
        Routing::Hashed { slots } | Routing::Caller { slots } => Span::from(slots - 1),
        _ => Span::keys("~", ""),
    };
    node.open(&span, 1).expect("the node is new");
    let shard = node.shard(span);
    let lease = (0..).find_map(|number| shard.try_acquire(format!("~{number}"), 1, TTL).ok());
    let lease = lease.expect("some key is in that shard");
    let holder = node.validate(lease.key(), lease.detach());
    holder.expect("it is live")
}

fn import(node: &Node, clock: &ManualClock, export: &Export, setup: Setup, options: u8) {
    let other = bystander(node);
    let shards = node.shards();
    if let Err(error) = node.import(export, export.epoch()) {
        assert!(!error.to_string().is_empty());
        assert_eq!(node.shards(), shards);
        assert_eq!(node.iter().collect::<Vec<_>>(), [other], "{error}");
        return;
    }
    let again = node.import(export, export.epoch());
    assert_eq!(again, Err(ShardError::RepeatedExport));
    // The first call for a lease carries out an automatic renewal that is due.
    for lease in node.iter().collect::<Vec<_>>() {
        node.validate(lease.key, lease.token).expect("it is live");
    }
    let leases: Vec<_> = node.iter().filter(|lease| *lease != other).collect();
    let missing = export.len().checked_sub(leases.len());
    assert!(missing.is_some_and(|missing| missing <= ended_locks(export)));
    let highest = leases.iter().map(|lease| lease.token).max();
    let (ranges, _transactions) = spaces::resume_each(node);
    for (number, lease) in leases.iter().enumerate() {
        assert_eq!(node.validate(lease.key, lease.token).as_ref(), Ok(lease));
        let rivals = leases.iter().filter(|rival| rival.key == lease.key).count();
        let is_range = ranges.contains(&lease.key);
        // Parts of ranges with the same bounds may lie side by side.
        assert!(
            lease.mode != Mode::Exclusive || rivals == 1 || is_range,
            "I1"
        );
        if number.is_multiple_of(2) {
            let renewed = node.renew(lease.key, lease.token, TTL);
            // An import puts the leases of a coordinator's session into that again.
            let is_in_session = matches!(renewed, Err(RenewError::InSession { .. }));
            assert!(renewed.is_ok() || is_in_session, "{renewed:?}");
        }
    }
    if options & 16 != 0 {
        let mut keys: Vec<Key> = leases.iter().map(|lease| lease.key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| !ranges.contains(key));
        for key in keys {
            node.revoke(key).expect("it is held");
            match node.try_acquire(key, 2, TTL) {
                Ok(lease) => assert!(Some(lease.token()) > highest, "I2"),
                Err(AcquireError::Delayed { .. } | AcquireError::ShardFull { .. }) => {}
                // A long name has ended with its lease.
                Err(AcquireError::Unroutable) => assert_eq!(node.routing(), Routing::Ranges),
                Err(error) => panic!("{error:?}"),
            }
        }
    }
    if options & 16 != 0 {
        spaces::replace_each(node, highest);
    }
    assert_eq!(node.validate(other.key, other.token), Ok(other));
    for _ in 0..options >> 5 {
        let next = node.next_wakeup().unwrap_or(Timestamp::ZERO);
        clock.set(next.max(node.now()));
        node.advance();
    }
    move_on(node, export, setup, options);
}

/// The next node imports the node's export. Nothing is left behind.
fn move_on(node: &Node, first: &Export, setup: Setup, options: u8) {
    let (span, epoch) = (first.span(), first.epoch() + 1);
    node.freeze(span).expect("it is open");
    if epoch <= node.max_epoch() {
        let export = node.export(span, epoch).expect("it is frozen");
        assert_eq!(Export::from_bytes(&export.to_bytes()).as_ref(), Ok(&export));
        let next = build(setup, options, &ManualClock::new());
        assert_eq!(next.import(&export, epoch), Ok(()));
        assert_eq!(next.len(), export.len());
    }
    node.close(span).expect("it is frozen");
    assert!(node.len() <= 1, "only the other shard's lease is left");
}
