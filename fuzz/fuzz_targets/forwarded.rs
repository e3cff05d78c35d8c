//! The messages between nodes, with any changes and a correct checksum: an export with transactions
//! and sessions, the calls that their guards forward, and the answers. Each is taken or refused
//! with a reason, and a close leaves nothing behind. The same for a coordinator's requests and
//! replies.
//!
//! Most inputs are changes of the messages of this version. An input that begins with an export of
//! a release is that export and further messages, each behind its length as a `u32`.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run forwarded -- -max_total_time=60`

#![no_main]

use std::sync::mpsc;
use std::task::{Context, Waker};
use std::time::Duration;

use arbitrary::{Arbitrary, Unstructured};
use libfuzzer_sys::fuzz_target;
use siphasher::sip::SipHasher24;
use tenure::node::{Export, Routing, Span};
use tenure::{HolderId, LockManager, ManualClock, Mode, Node};

use self::released::Setup;

mod released;

const CHECKSUM_BYTES: usize = 8;
const TTL: Duration = Duration::from_secs(1);
const LONG_NAME: &str = "a name of forty bytes, which has a hash.";

#[derive(Arbitrary, Debug)]
struct Input {
    has_ranges: bool,
    coordinates: bool,
    /// For the export, and then for each call and each answer: where to put which bytes.
    changes: Vec<Vec<(u16, Vec<u8>)>>,
}

fn change(mut bytes: Vec<u8>, changes: Option<Vec<(u16, Vec<u8>)>>) -> Vec<u8> {
    bytes.truncate(bytes.len().saturating_sub(CHECKSUM_BYTES));
    for (at, new) in changes.into_iter().flatten() {
        let at = usize::from(at) % bytes.len();
        bytes.splice(at..bytes.len().min(at + new.len()), new);
    }
    let checksum = if bytes.starts_with(b"tenureCO") {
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
    if input.coordinates {
        return coordinate(routing, &span, changes);
    }
    let [old, new] = [(); 2].map(|()| {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        Node::builder("fuzz", routing).locks(locks).build().unwrap()
    });
    let (sender, calls) = mpsc::channel();
    old.forward_with(Duration::ZERO, move |call| {
        _ = sender.send(call.into_bytes())
    });
    old.open(&span, 1).unwrap();

    let lease = old.try_acquire(LONG_NAME, 1, TTL).unwrap();
    let session = old.session_by_id(HolderId::new(2, 1), TTL).unwrap();
    let _in_session = session.try_acquire("session").unwrap();
    let mut guard = old.transaction(3, TTL).with_age(3).auto_renew(5 * TTL);
    guard.try_lock("guard", Mode::Shared).unwrap();
    let savepoint = guard.savepoint();
    guard.try_lock("guard", Mode::Exclusive).unwrap();
    let part = old.transaction_by_id(HolderId::new(4, 1), TTL).with_age(4);
    let token = part.try_lock("part", Mode::Exclusive).unwrap();
    let space = old.space("space");
    part.at_step(1)
        .try_lock_range(&space, 1..9, Mode::Shared)
        .unwrap();

    old.freeze(&span).unwrap();
    let bytes = change(old.export(&span, 2).unwrap().to_bytes(), changes.next());
    let imported = Export::from_bytes(&bytes).and_then(|export| new.import(&export, 2));
    if let Err(error) = imported {
        return assert!(!error.to_string().is_empty() && new.is_empty());
    }
    old.close(&span).unwrap();

    // Nothing is answered yet, so each of these leaves its calls in the channel.
    let _ = (lease.renew(TTL), session.keep_alive(), guard.keep_alive());
    guard.rollback_to(savepoint);
    let _pending = [
        part.rollback(1..2),
        part.prepare([("part", token)]),
        part.commit([("part", token)]),
    ];
    let _ = (lease.release(), session.close(), guard.commit());
    for call in calls.try_iter().take(64) {
        match new.receive(&change(call, changes.next())) {
            Ok(Some(answer)) => _ = old.receive(&change(answer, changes.next())),
            Ok(None) => {}
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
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

/// Makes each kind of request, whatever the answers are.
async fn lock_everything(client: &Node, owner: u64) {
    let (mut transaction, space) = (
        client.transaction(owner, TTL).with_age(owner),
        client.space("space"),
    );
    let _ = transaction
        .lock_all([(LONG_NAME, Mode::Shared), ("row", Mode::Shared)])
        .await;
    let _ = transaction.lock_range(&space, 1..9, Mode::Shared).await;
    let _ = transaction
        .lock_byte_range(&space, "a".., Mode::Exclusive)
        .await;
    let _ = transaction.unlock_async("row").await;
    let _ = transaction.prepare_async().await;
    let _ = transaction.commit_async().await;
    if let Ok(mut lease) = client.acquire("lease", owner, TTL).lock_delay(TTL).await {
        let _ = lease.downgrade_async().await;
        let _ = lease.upgrade(TTL).await;
    }
}

fn coordinate(
    routing: Routing,
    span: &Span,
    mut changes: impl Iterator<Item = Vec<(u16, Vec<u8>)>>,
) {
    let clock = ManualClock::new();
    let node = || {
        Node::builder("fuzz", routing)
            .locks(LockManager::builder().clock(clock.clone()).driver(false))
    };
    let (client, server) = (
        node().coordinating().build().unwrap(),
        node().build().unwrap(),
    );
    let (left, right) = span.split_at_key("m").or(span.split_at_slot(2)).unwrap();
    server.open(left, 1).unwrap();
    server.open(right, 2).unwrap();
    let (sender, calls) = mpsc::channel();
    client.forward_with(TTL, move |call| _ = sender.send(call.into_bytes()));
    let mut callers = Vec::from([1, 2].map(|owner| Box::pin(lock_everything(&client, owner))));
    for _ in 0..32 {
        callers.retain_mut(|caller| {
            caller
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        });
        for call in calls.try_iter().take(64) {
            if let Ok(Some(answer)) = server.receive(&change(call, changes.next())) {
                let _ = client.receive(&change(answer, changes.next()));
            }
        }
        clock.advance(TTL / 32);
        client.advance();
        server.advance();
    }
    for shard in server.shards() {
        server.close(shard.span).unwrap();
    }
    assert!(server.is_empty());
}
