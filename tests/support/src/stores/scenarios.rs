//! Members on a store.

use tenure::node::cluster::{Cluster, ClusterError, Status, Store};
use tenure::node::{Node, Routing, Span};
use tenure::{AcquireError, FencingToken};

use super::{
    Fixture, LONG, SLOTS, TIMEOUT, assert_held, done, eventually, loads, member, take, volatile,
};

/// Releases the leases of `take`, and takes the keys again (I2).
fn assert_tokens_rise(members: &[&Cluster], tokens: &[FencingToken]) {
    for (key, token) in (0_u64..).zip(tokens) {
        assert!(
            members
                .iter()
                .any(|member| member.node().release(key, *token).is_ok())
        );
    }
    let later = take(members, tokens.len() as u64);
    assert!(later.iter().zip(tokens).all(|(later, token)| later > token));
}

pub fn leases_keep_their_tokens_while_members_join_and_leave(fixture: &impl Fixture) {
    let a = done(member(fixture.store(), "a").shards(12).join());
    let tokens = take(&[&a], 200);
    let b = done(member(fixture.store(), "b").shards(5).join());
    assert_eq!(loads(&b), [6, 6]);
    let before = b.routes();
    let c = done(member(fixture.store(), "c").join());
    assert_eq!(loads(&c), [4, 4, 4]);
    let moved = before
        .shards()
        .zip(c.routes().shards())
        .filter(|(old, new)| old != new)
        .count();
    assert_eq!(moved, 4);
    assert_held(&[&a, &b, &c], &tokens);

    done(a.leave());
    assert!(matches!(a.status(), Status::Stopped(ClusterError::Stopped)));
    assert_eq!(a.node().shards(), []);
    assert_held(&[&b, &c], &tokens);
    assert_eq!(loads(&b), [6, 6]);
    assert_eq!(b.routes().members().len(), 2);
    assert_tokens_rise(&[&b, &c], &tokens);
}

pub fn leases_keep_their_tokens_over_moves_splits_and_merges(fixture: &impl Fixture) {
    let a = done(member(fixture.store(), "a").shards(1).join());
    let tokens = take(&[&a], 200);
    let b = done(member(fixture.store(), "b").join());
    let whole = Span::slots(0..SLOTS);
    let (left, right) = whole.split_at_slot(SLOTS / 2).unwrap();
    let spans = |member: &Cluster| {
        member
            .node()
            .shards()
            .into_iter()
            .map(|shard| shard.span)
            .collect::<Vec<_>>()
    };

    // Any member may ask.
    done(b.split(&left, &right));
    assert_eq!(spans(&a), [left.clone(), right.clone()]);
    assert_held(&[&a], &tokens);
    done(a.move_shard(&left, "b"));
    assert_eq!([spans(&b), spans(&a)], [[left.clone()], [right.clone()]]);
    assert_held(&[&a, &b], &tokens);

    let moved = (0_u64..200)
        .find(|key| a.node().slot_of(key) < Some(SLOTS / 2))
        .unwrap();
    let refusal = a.node().try_acquire(moved, 1, LONG).unwrap_err();
    assert!(matches!(refusal, AcquireError::NotServed { .. }));
    assert_eq!(a.owner_of(moved).unwrap().address.unwrap(), "b");

    done(a.merge(&left, &right));
    assert_eq!((spans(&a), spans(&b)), (vec![], vec![whole]));
    assert_held(&[&b], &tokens);
    assert_tokens_rise(&[&a, &b], &tokens);
}

pub fn tokens_rise_when_the_shards_of_a_dead_member_are_taken_over<F: Fixture>(fixture: &F) {
    let join = |address| {
        done(
            volatile(fixture.store(), address)
                .term(F::SHORT_TERM)
                .shards(3_000)
                .join(),
        )
    };
    let dead = join("dead");
    let tokens = take(&[&dead], 50);
    drop(dead);
    let heir = join("heir");
    // The leases were asked for longer than the test may take, so they were lost with their member.
    let later = take(&[&heir], 50);
    assert!(
        later
            .iter()
            .zip(&tokens)
            .all(|(later, token)| later > token),
        "I2"
    );
    eventually(|| (heir.node().shards().len() == 3_000).then_some(()));
}

pub fn a_member_that_does_not_fit_is_refused(fixture: &impl Fixture) {
    let first = done(member(fixture.store(), "a").join());
    let hashed = |slots| Routing::Hashed { slots };
    for node in [
        Node::builder("other", hashed(SLOTS)),
        Node::builder("test", hashed(SLOTS / 2)),
        Node::builder("test", hashed(SLOTS)).epoch_bits(16),
    ] {
        let joined = Cluster::builder(node, fixture.store(), "b")
            .term(LONG)
            .own_transport()
            .join();
        assert!(matches!(
            joined.wait_timeout(TIMEOUT),
            Err(ClusterError::OtherFingerprint)
        ));
    }
    assert_eq!(loads(&first), [64]);
    assert_eq!(fixture.store().read(0).unwrap().sessions.len(), 1);
}

pub fn a_caller_waits_until_a_living_member_serves_its_key(fixture: &impl Fixture) {
    let store = fixture.store();
    let a = done(volatile(fixture.store(), "a").shards(1).join());
    let session_of_a = store.read(0).unwrap().sessions[0];
    let b = done(member(fixture.store(), "b").join());
    assert_eq!(done(b.serving("key")).address.unwrap(), "a");
    a.node()
        .try_acquire("key", 1, LONG)
        .unwrap()
        .release()
        .unwrap();

    drop(a);
    // As if its term had passed.
    store.close_session(session_of_a).unwrap();
    let route = done(b.serving("key"));
    assert_eq!((route.address.as_deref(), route.epoch), (Some("b"), 2));
    b.node()
        .try_acquire("key", 1, LONG)
        .unwrap()
        .release()
        .unwrap();
}
