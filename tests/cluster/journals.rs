//! Members with a journal on a store that fails in one chosen way, and members that don't fit. In
//! real time.

use std::cmp;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::FencingToken;
use tenure::node::cluster::{
    Cluster, ClusterError, MAX_VALUE, Memory, SessionId, Status, Store, StoreError,
};
use tenure::node::{Node, Routing, Span};
use tenure_test_support::stores::journals::{
    assert_kept, journaled, take_and_release, take_durably,
};
use tenure_test_support::stores::{Fixture, LONG, SLOTS, assert_held, done, eventually};

use crate::proxy::{Call, Outcome, Proxy};
use crate::{end_sessions, wait_until};

const TERM: Duration = <Memory as Fixture>::SHORT_TERM;

fn join(store: &Memory, address: &str, term: Duration) -> (Cluster, Proxy) {
    let proxy = Proxy::new(store);
    let builder = journaled(proxy.clone(), address).shards(1).term(term);
    (done(builder.join()), proxy)
}

/// Drops a member, and ends all sessions but these. The member has stopped granting by then.
fn crash(store: &Memory, (member, proxy): (Cluster, Proxy), living: &[SessionId]) {
    proxy.rule(|_| Outcome::Fails);
    let node = member.node().clone();
    drop(member);
    wait_until(|| node.shards().is_empty());
    end_sessions(store, living);
}

#[test]
fn no_lock_is_durable_before_the_store_has_confirmed_its_record() {
    let (a, proxy) = join(&Memory::new(), "a", LONG);
    done(a.served());
    for outcome in [Outcome::Fails, Outcome::Unanswered, Outcome::Late] {
        proxy.only(Call::AppendRecord, outcome);
        let before = proxy.count(Call::AppendRecord);
        let lease = a.node().try_acquire("key", 1, LONG).unwrap();
        let durable = lease.durable();
        wait_until(|| proxy.count(Call::AppendRecord) > before + 3);
        assert!(durable.now().is_none());
        proxy.heal();
        durable.wait().unwrap();
        proxy.deliver();
    }
}

/// A successor whose writes fail after the first `writes`. The answer to the last one is lost.
/// Returns its lock, if that became durable.
fn short_lived_successor(store: &Memory, writes: usize, key: u64) -> Option<FencingToken> {
    let (proxy, count) = (Proxy::new(store), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&count);
    proxy.rule(move |call| {
        if !matches!(call, Call::Append | Call::AppendRecord | Call::RemoveStream) {
            return Outcome::Works;
        }
        match counted.fetch_add(1, Ordering::SeqCst).cmp(&writes) {
            cmp::Ordering::Less => Outcome::Works,
            cmp::Ordering::Equal => Outcome::Unanswered,
            cmp::Ordering::Greater => Outcome::Fails,
        }
    });
    let mut joining = pin!(journaled(proxy.clone(), "heir").join());
    let (mut successor, mut lock) = (None::<Cluster>, None);
    let token = eventually(|| {
        if successor.is_none()
            && let Poll::Ready(joined) = joining
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
        {
            successor = joined.ok();
        }
        if let (Some(successor), None) = (&successor, &lock) {
            let lease = successor.node().try_acquire(key, key, LONG).ok();
            lock = lease.map(|lease| (lease.durable(), lease.detach()));
        }
        match &lock {
            Some((durable, token)) if matches!(durable.now(), Some(Ok(_))) => Some(Some(*token)),
            _ => (count.load(Ordering::SeqCst) > writes + 1).then_some(None),
        }
    });
    proxy.rule(|_| Outcome::Fails);
    token
}

#[test]
fn locks_survive_two_more_crashes_at_each_step_of_a_take_over() {
    let mut survivors = 0;
    for writes in 0..12 {
        let store = Memory::new();
        let a = join(&store, "a", LONG);
        let tokens = take_durably(&[&a.0], 10);
        crash(&store, a, &[]);
        let locks = [10, 11].map(|key| {
            let token = short_lived_successor(&store, writes, key);
            end_sessions(&store, &[]);
            token.map(|token| (key, token))
        });
        let (last, _) = join(&store, "last", LONG);
        assert_kept(&[&last], &tokens);
        for (key, token) in locks.into_iter().flatten() {
            last.node().validate(key, token).unwrap();
            survivors += 1;
        }
    }
    assert!(survivors > 0, "no heir got through all steps");
}

#[test]
fn locks_survive_when_the_target_of_a_move_dies_and_then_its_sender() {
    for sender_dies in [false, true] {
        let store = Memory::new();
        let a = join(&store, "a", LONG);
        let senders = store.read(0).unwrap().sessions;
        let tokens = take_durably(&[&a.0], 10);
        let b = join(&store, "b", LONG);
        b.1.only(Call::AppendRecord, Outcome::Fails);
        drop(a.0.move_shard(0..SLOTS, "b"));
        eventually(|| b.0.last_error());
        assert_eq!(b.0.node().shards(), []);
        if sender_dies {
            a.1.rule(|_| Outcome::Fails);
            crash(&store, b, &senders);
            crash(&store, a, &[]);
            assert_kept(&[&join(&store, "c", LONG).0], &tokens);
        } else {
            crash(&store, b, &senders);
            assert_kept(&[&a.0], &tokens);
        }
    }
}

#[test]
fn a_shard_whose_snapshot_is_lost_is_read_from_the_stream_of_its_sender() {
    let store = Memory::new();
    let (a, _) = join(&store, "a", LONG);
    let sender = store.read(0).unwrap().sessions[0];
    let tokens = take_durably(&[&a], 10);
    let (b, to) = join(&store, "b", LONG);
    let other = store.connect();
    to.rule(move |call| {
        if call == Call::Blob {
            other.remove_blobs(sender, u64::MAX >> 1).unwrap();
        }
        Outcome::Works
    });
    done(a.move_shard(0..SLOTS, "b"));
    assert!(to.count(Call::Records) > 0);
    assert_held(&[&b], &tokens);
}

#[test]
fn a_lock_that_was_freed_elsewhere_does_not_come_back_with_its_shard() {
    let store = Memory::new();
    let (b, _) = join(&store, "b", LONG);
    let living = store.read(0).unwrap().sessions;
    let a = join(&store, "a", LONG);
    done(b.move_shard(0..SLOTS, "a"));
    let mut tokens = take_durably(&[&a.0], 20);
    done(b.move_shard(0..SLOTS, "b"));
    for key in 10..20_u64 {
        b.node().release(key, tokens.remove(10)).unwrap();
    }
    done(b.split(0..SLOTS / 2, SLOTS / 2..SLOTS));
    done(b.move_shard(0..SLOTS / 2, "a"));
    crash(&store, a, &living);
    assert_kept(&[&b], &tokens);
    done(b.served());
    assert_eq!(b.node().len(), 10);
}

#[test]
fn a_shard_whose_stream_is_gone_is_not_served_and_the_member_says_why() {
    let store = Memory::new();
    let a = join(&store, "a", LONG);
    take_durably(&[&a.0], 1);
    crash(&store, a, &[]);
    store.remove_stream(store.streams().unwrap()[0]).unwrap();
    let proxy = Proxy::new(&store);
    let error = match journaled(proxy, "b").join().wait() {
        Ok(b) => {
            let error = eventually(|| b.last_error());
            assert_eq!(b.node().shards(), []);
            error
        }
        Err(ClusterError::Store(error)) => error,
        Err(error) => panic!("{error}"),
    };
    assert!(
        matches!(*error, StoreError::Refused(_)) && error.to_string().contains("missing"),
        "{error}"
    );
}

#[test]
fn a_snapshot_of_several_records_is_taken_over_twice() {
    let store = Memory::new();
    let join = |address| {
        let (proxy, node) = (
            Proxy::new(&store),
            Node::builder("test", Routing::Ranges).grant_before_durable(),
        );
        let builder = Cluster::builder(node, proxy.clone(), address).term(LONG);
        let member = done(builder.join());
        done(member.served());
        (member, proxy)
    };
    let names = || (0..3 * MAX_VALUE / 1_000).map(|number| format!("{number:01000}"));
    let a = join("a");
    let take = |name| a.0.node().try_acquire(name, 1, LONG).unwrap().detach();
    let tokens: Vec<_> = names().map(take).collect();
    a.0.node().flush(Span::keys("", "")).wait().unwrap();
    crash(&store, a, &[]);
    crash(&store, join("b"), &[]);
    let (c, _) = join("c");
    for (name, token) in names().zip(tokens) {
        c.node().validate(name, token).unwrap();
    }
}

#[test]
fn members_without_locks_read_and_write_no_record() {
    let store = Memory::new();
    let [(a, proxy), (b, _)] = ["a", "b"].map(|address| join(&store, address, 4 * TERM));
    done(b.served());
    take_and_release(&[&a, &b], 10);
    let after_reads = |reads: usize| {
        let goal = proxy.count(Call::Read) + reads;
        wait_until(|| proxy.count(Call::Read) > goal);
        [
            Call::AppendRecord,
            Call::Records,
            Call::Streams,
            Call::Append,
        ]
        .map(|call| proxy.count(call))
    };
    assert_eq!(after_reads(3), after_reads(5));
}

#[test]
fn a_member_whose_journal_cannot_write_gives_up_its_shards_until_it_can() {
    for hangs in [false, true] {
        let store = Memory::new();
        let (a, proxy) = join(&store, "a", TERM);
        let tokens = take_durably(&[&a], 10);
        let guard = eventually(|| a.node().try_acquire("guard", 1, LONG).ok());
        eventually(|| guard.durable().wait().ok());
        let (b, _) = join(&store, "b", TERM);
        eventually(|| a.pin(0..SLOTS, "a").wait().ok());
        let resume = proxy.block(|call| call == Call::AppendRecord);
        if !hangs {
            proxy.only(Call::AppendRecord, Outcome::Fails);
        }
        let _ = eventually(|| a.node().try_acquire("volatile", 1, LONG).ok()).detach();

        assert_kept(&[&b], &tokens);
        wait_until(|| a.node().shards().is_empty());
        assert!(matches!(a.status(), Status::Rejoining) && a.last_error().is_some());
        assert_eq!(done(a.serving("guard")).address.as_deref(), Some("b"));
        assert!(!guard.is_live());
        let token = guard.detach();
        eventually(|| b.node().release("guard", token).ok());

        proxy.heal();
        drop(resume);
        assert_kept(&[&a], &tokens);
    }
}

#[test]
fn the_only_member_keeps_its_term_while_its_journal_cannot_write() {
    let (a, proxy) = join(&Memory::new(), "a", 2 * TERM);
    done(a.served());
    proxy.only(Call::AppendRecord, Outcome::Fails);
    let _lease = eventually(|| a.node().try_acquire("key", 1, LONG).ok());
    let before = proxy.count(Call::KeepAlive);
    wait_until(|| proxy.count(Call::KeepAlive) > before + 6);
    assert!(matches!(a.status(), Status::Joined));
}

#[test]
fn the_last_member_gets_an_error_if_it_leaves_before_the_store_has_its_locks() {
    let (a, proxy) = join(&Memory::new(), "a", LONG);
    done(a.served());
    proxy.only(Call::AppendRecord, Outcome::Fails);
    let _ = a.node().try_acquire("key", 1, LONG).unwrap().detach();
    assert_refused!(a.leave(), TermLost);
}

#[test]
fn a_takeover_from_an_idle_member_gives_no_new_ttl() {
    let store = Memory::new();
    let a = done(journaled(store.connect(), "a").join());
    let tokens = take_durably(&[&a], 1);
    let deadline = |member: &Cluster| member.node().validate(0_u64, tokens[0]).unwrap().deadline;
    let promised = deadline(&a);
    let stream = store.streams().unwrap()[0];
    let last_record = || store.records(stream, 0).unwrap().last().unwrap().0;
    // Each record of an idle member comes a second or more after the one before.
    let granted = last_record();
    wait_until(|| last_record() >= granted + 2);
    drop(a);
    end_sessions(&store, &[]);

    let b = done(journaled(store.connect(), "b").join());
    assert_kept(&[&b], &tokens);
    assert!(deadline(&b) >= promised, "I3");
    let left = deadline(&b).saturating_duration_since(b.node().precise_now());
    assert!(left + Duration::from_millis(900) < LONG, "{left:?}");
}
