//! Guards whose locks have moved to another member. No test follows a move by itself.

use std::time::Duration;

use tenure::node::Export;
use tenure::node::cluster::{Cluster, Store};
use tenure::{FencingToken, Lease, Mode};

use super::lenient::Lenient;
use super::{Fixture, LONG, SLOTS, assert_held, done, eventually, loads, member};

/// A member that serves all of so many shards.
pub fn first(store: impl Store, shards: u32) -> Cluster {
    let first = done(member(store, "a").shards(shards).join());
    done(first.served());
    first
}

/// A member that has taken half of the shards.
fn second(store: impl Store) -> Cluster {
    let second = done(member(store, "b").join());
    assert_eq!(loads(&second).len(), 2);
    second
}

fn leases(member: &Cluster, count: u64) -> Vec<Lease<'_>> {
    let take = |key| member.node().try_acquire(key, key, LONG).unwrap();
    (0..count).map(take).collect()
}

fn are_free(members: &[&Cluster], count: u64) -> bool {
    let is_free = |key| {
        members
            .iter()
            .any(|member| member.node().holder(key) == Ok(None))
    };
    (0..count).all(is_free)
}

pub fn a_commit_after_a_rebalance_frees_all_keys(fixture: &impl Fixture) {
    let a = first(fixture.store(), 8);
    let mut transaction = a.node().transaction(1, LONG);
    for key in 0..2_000_u64 {
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    let b = second(fixture.store());
    assert!(!b.node().is_empty());
    let version = b.routes().version();
    transaction.keep_alive().unwrap();
    transaction.prepare().unwrap();
    transaction.commit().unwrap();
    assert!(are_free(&[&a, &b], 2_000));
    assert_eq!([a.routes().version(), b.routes().version()], [version; 2]);
}

pub fn a_guard_renews_releases_and_drops_its_lease_after_a_rebalance(fixture: &impl Fixture) {
    let a = first(fixture.store(), 8);
    let mut leases = leases(&a, 20);
    let b = second(fixture.store());
    for (key, lease) in (0_u64..).zip(&leases) {
        assert!(lease.is_live());
        lease.renew(10 * LONG).unwrap();
        let mut refusals = [&a, &b]
            .into_iter()
            .map(|member| member.node().try_acquire(key, 99, LONG).unwrap_err());
        assert!(refusals.any(|refusal| matches!(refusal, tenure::AcquireError::Held { remaining, .. } if remaining > LONG)));
    }
    for lease in leases.drain(..10) {
        lease.release().unwrap();
    }
    assert!(are_free(&[&a, &b], 10));
    drop(leases);
    eventually(|| are_free(&[&a, &b], 20).then_some(()));
}

pub fn a_heartbeat_prolongs_the_leases_of_a_session_that_have_moved(fixture: &impl Fixture) {
    let a = first(fixture.store(), 1);
    // Shorter than the term, so that a deadline shows it.
    let session = a.node().session(1, LONG / 2).unwrap();
    let token = session.acquire("key").try_now().unwrap().detach();
    let b = done(member(fixture.store(), "b").join());
    done(a.move_shard(0..SLOTS, "b"));
    let deadline = || b.node().validate("key", token).unwrap().deadline;
    let later = deadline().saturating_add(Duration::from_millis(50));
    eventually(|| {
        session.keep_alive().unwrap();
        (deadline() > later).then_some(())
    });
    drop(session);
    eventually(|| (b.node().holder("key") == Ok(None)).then_some(()));
}

pub fn guards_work_on_a_member_that_has_left(fixture: &impl Fixture) {
    let a = first(fixture.store(), 8);
    let mut leases = leases(&a, 10);
    let mut transaction = a.node().transaction(1, LONG);
    for key in 10..20_u64 {
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    let b = second(fixture.store());
    leases.drain(..5).for_each(drop);
    done(a.leave());
    assert!(are_free(&[&b], 5));

    transaction.commit().unwrap();
    drop(leases);
    eventually(|| are_free(&[&b], 20).then_some(()));
    assert_eq!(b.routes().members().len(), 1);
}

/// The items of a snapshot that a member of 475c954 uses: exports of the formats 1 and 2.
fn as_an_earlier_version(blob: &[u8]) -> Vec<u8> {
    let (mut rest, mut kept) = (blob, Vec::new());
    while let Some(last) = rest.iter().position(|byte| *byte < 0x80) {
        let digits = rest[..=last].iter().rev();
        let length = digits.fold(0, |length, byte| length << 7 | usize::from(byte & 0x7f));
        let item = rest.split_off(..=last + length).unwrap();
        let bytes = &item[last + 1..];
        if Export::from_bytes(bytes).is_ok() && bytes[8] <= 2 {
            kept.extend(item);
        }
    }
    kept
}

pub fn a_member_of_an_earlier_version_can_read_the_log_and_gets_all_locks(fixture: &impl Fixture) {
    let a = first(fixture.store(), 8);
    let mut transaction = a.node().transaction(0, LONG);
    let session = a.node().session(1, LONG).unwrap();
    let tokens: [FencingToken; 3] = [
        transaction.try_lock(0_u64, Mode::Exclusive).unwrap(),
        session.acquire(1_u64).try_now().unwrap().detach(),
        a.node().try_acquire(2_u64, 2, LONG).unwrap().detach(),
    ];
    let dropped = a.node().try_acquire(3_u64, 3, LONG).unwrap();
    let b = second(Lenient::new(fixture.store()).filter_blobs(as_an_earlier_version));
    for route in b.routes().shards() {
        done(b.move_shard(route.span, "b"));
    }
    assert_held(&[&b], &tokens);

    let store = fixture.store();
    let last = store.read(0).unwrap().last;
    drop(dropped);
    eventually(|| (store.read(last).unwrap().last > last).then_some(()));
    for (_, entry) in store.read(0).unwrap().entries {
        // Format 1, and a whole change: that version holds its own changes back after a piece.
        assert!(matches!(entry[8..10], [1, 3 | 7]));
    }
}
