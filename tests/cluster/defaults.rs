//! A member with the default options has a journal, and returns only durable leases. In real time.

use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Cluster, ClusterError, Memory, Store};
use tenure::{AcquireError, FencingToken};
use tenure_test_support::stores::lenient::Lenient;
use tenure_test_support::stores::{Fixture, LONG, SLOTS, coordinator, done};

use crate::proxy::{Call, Outcome, Proxy};
use crate::{end_sessions, refusal, wait_until};

/// The first member, with the only shard.
fn first(proxy: &Proxy) -> Cluster {
    let first = done(coordinator(proxy.clone(), "a").shards(1).join());
    done(first.served());
    first
}

#[track_caller]
fn assert_held_by(member: &Cluster, token: FencingToken) {
    let answer = member.node().try_acquire("key", 2, LONG);
    let is_held = matches!(answer, Err(AcquireError::Held { token: held, .. }) if held == token);
    assert!(is_held, "I1: {answer:?}");
}

#[test]
fn a_member_returns_no_lease_that_its_successor_would_lack() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let a = first(&proxy);
    proxy.only(Call::AppendRecord, Outcome::Fails);
    let token = thread::scope(|scope| {
        let before = proxy.count(Call::AppendRecord);
        let caller = scope.spawn(|| a.node().try_acquire("key", 1, LONG).unwrap().detach());
        wait_until(|| a.node().len() == 1 && proxy.count(Call::AppendRecord) > before + 5);
        let has_returned = caller.is_finished();
        proxy.heal();
        assert!(!has_returned);
        caller.join().unwrap()
    });
    proxy.rule(|_| Outcome::Fails);
    drop(a);
    end_sessions(&store, &[]);
    assert_held_by(&done(coordinator(store, "b").join()), token);
}

#[test]
fn a_key_gets_no_second_holder_when_the_store_ends_a_session_early() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let a = first(&proxy);
    let lease = a.node().try_acquire("key", 1, LONG).unwrap();
    // The member does not notice the end.
    proxy.rule(|_| Outcome::Fails);
    end_sessions(&store, &[]);
    let b = done(coordinator(store.connect(), "b").join());
    assert_held_by(&b, lease.token());
    assert!(a.node().term_left() > Some(Duration::ZERO));

    let _other = b.node().try_acquire("other", 2, LONG).unwrap();
    thread::scope(|scope| {
        let rival = scope.spawn(|| a.node().try_acquire("other", 1, LONG).is_ok());
        wait_until(|| rival.is_finished() || a.node().len() == 2);
        proxy.heal();
        assert!(!rival.join().unwrap(), "I1");
    });
    lease.release().unwrap();
    assert_eq!(b.node().local_holder("key"), Ok(None));
}

#[test]
fn a_member_follows_the_journal_of_its_cluster_unless_it_has_chosen() {
    let (with, without) = (Memory::new(), Memory::new());
    let builder = |store: &Memory, address| coordinator(store.connect(), address).shards(1);
    let _first = done(builder(&with, "a").join());
    let a = done(builder(&without, "a").lose_locks_on_crash().join());
    assert_refused!(
        builder(&with, "b").lose_locks_on_crash().join(),
        OtherJournal { has_journal: true }
    );
    assert_refused!(
        builder(&without, "b").with_journal().join(),
        OtherJournal { has_journal: false }
    );
    done(builder(&with, "b").with_journal().join());

    let b = done(builder(&without, "b").join());
    let lease = b.node().try_acquire("key", 1, LONG).unwrap();
    done(a.move_shard(0..SLOTS, "b"));
    assert_held_by(&a, lease.token());
    assert_eq!(without.streams().unwrap(), []);
}

#[test]
fn a_recovery_keeps_the_choice_of_the_cluster_and_gives_a_new_one_a_journal() {
    let builder = |store: &Memory| coordinator(store.connect(), "a").term(Memory::SHORT_TERM);
    let (empty, without) = (Memory::new(), Memory::new());
    drop(done(builder(&without).lose_locks_on_crash().join()));
    for store in [&empty, &without] {
        done(builder(store).recover(Duration::ZERO, 1));
    }
    done(builder(&empty).with_journal().join());
    done(builder(&without).lose_locks_on_crash().join());
}

#[test]
fn a_store_without_streams_serves_only_a_cluster_without_a_journal() {
    let store = Memory::new();
    let builder = |address| coordinator(Lenient::new(store.connect()), address).own_transport();
    let error = refusal(builder("a").join());
    assert!(matches!(error, ClusterError::NoJournals), "{error}");
    for advice in ["`Store::keeps_journals`", "`lose_locks_on_crash`"] {
        assert!(error.to_string().contains(advice), "{error}");
    }
    assert_refused!(builder("a").routes_only().join(), NoJournals);
    assert_refused!(builder("a").recover(Duration::ZERO, 1), NoJournals);
    assert_eq!(store.read(0).unwrap(), Memory::new().read(0).unwrap());

    let _first = done(builder("a").lose_locks_on_crash().join());
    done(done(builder("b").join()).served());
}
