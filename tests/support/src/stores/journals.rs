//! Members with a journal: crashes, outages, moves, and the size of their streams.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tenure::node::Node;
use tenure::node::cluster::{Cluster, ClusterBuilder, Status, Store};
use tenure::{AcquireError, FencingToken, Mode};

use super::guards::Members;
use super::ledger::Ledger;
use super::switch::Switch;
use super::{Fixture, LONG, SLOTS, TIMEOUT, assert_held, done, eventually, loads, member, take};

pub fn journaled(store: impl Store, address: &str) -> ClusterBuilder {
    member(store, address).shards(4)
}

/// A member with a short term, and the switch of its store.
fn join<F: Fixture>(fixture: &F, address: &str) -> (Cluster, Switch) {
    let switch = Switch::default();
    let builder = journaled(switch.wire(fixture.store()), address);
    (done(builder.term(F::SHORT_TERM).join()), switch)
}

/// Nothing that the member does from now on reaches the store.
fn crash((member, switch): (Cluster, Switch)) {
    switch.cut_off();
    drop(member);
}

/// Like `take`, and waits until all the leases are durable.
pub fn take_durably(members: &[&Cluster], count: u64) -> Vec<FencingToken> {
    let tokens = take(members, count);
    for (key, token) in (0_u64..).zip(&tokens) {
        let is_durable = |member: &&Cluster| member.node().durable(key, *token).wait().is_ok();
        eventually(|| members.iter().any(is_durable).then_some(()));
    }
    tokens
}

/// Leaves records in the streams, and no lock. So the members write no time updates.
pub fn take_and_release(members: &[&Cluster], count: u64) {
    for (key, token) in (0_u64..).zip(take_durably(members, count)) {
        let nodes = || members.iter().map(|member| member.node());
        eventually(|| nodes().find_map(|node| node.release(key, token).ok()));
        eventually(|| nodes().find_map(|node| node.flush(node.span_of(key)?).wait().ok()));
    }
}

/// Waits until the key of each lease is served. That lease must still hold it.
#[track_caller]
pub fn assert_kept(members: &[&Cluster], tokens: &[FencingToken]) {
    for (key, token) in (0_u64..).zip(tokens) {
        let holder = |member: &&Cluster| match member.node().try_acquire(key, u64::MAX, LONG) {
            Ok(_) => panic!("I1: key {key} has lost its lease"),
            Err(AcquireError::Held { .. }) => member.node().local_holder(key).ok()?,
            Err(_) => None,
        };
        assert_eq!(eventually(|| members.iter().find_map(holder)).token, *token);
    }
}

fn serve_all(member: &Cluster) {
    eventually(|| (member.node().shards().len() == 4).then_some(()));
    done(member.served());
}

pub fn every_kind_of_lock_survives_a_crash(fixture: &impl Fixture) {
    let (members, switch, store) = (Members::on(fixture), Switch::default(), fixture.store());
    let a = done(members.switched("a", &switch).shards(4).join());
    let session_of_a = store.read(0).unwrap().sessions[0];
    let client = done(members.builder("client").routes_only().join());
    let node = client.node();
    let lease = node.try_acquire("lease", 1, LONG).unwrap().detach();
    let session = node.session(2, LONG).unwrap();
    let in_session = session.try_acquire("session").unwrap().detach();

    let modes = [Mode::IntentionExclusive, Mode::Shared, Mode::Exclusive];
    let (mut writer, space) = (node.transaction(3, LONG), node.space("index"));
    let lock = |(key, mode)| writer.try_lock(key, mode).unwrap();
    let tokens: Vec<_> = (0_u64..).zip(modes).map(lock).collect();
    let range = writer
        .try_lock_range(&space, 10..20, Mode::Exclusive)
        .unwrap();
    writer.prepare().unwrap();
    let mut reader = node.transaction(4, LONG);
    let shared = reader.try_lock(1_u64, Mode::Shared).unwrap();
    reader.prepare().unwrap();
    crash((a, switch));
    // As if its term had passed.
    store.close_session(session_of_a).unwrap();

    let b = done(members.builder("b").join());
    serve_all(&b);
    let node = b.node();
    node.validate("lease", lease).unwrap();
    node.validate(1_u64, shared).unwrap();
    for ((key, token), mode) in (0_u64..).zip(tokens).zip(modes) {
        assert_eq!(node.validate(key, token).unwrap().mode, mode);
    }
    let (mut rival, space) = (node.transaction(5, LONG), node.space("index"));
    let refusal = rival.try_lock_at(&space, 15, Mode::Shared);
    assert!(matches!(refusal, Err(AcquireError::Held { .. })));
    writer.commit().unwrap();
    assert!(
        rival.try_lock_at(&space, 15, Mode::Shared).unwrap() > range,
        "I2"
    );
    assert_eq!(node.local_holders(1_u64).unwrap().len(), 1);

    node.validate("session", in_session).unwrap();
    session.close().unwrap();
    assert_eq!(node.local_holder("session"), Ok(None));
}

pub fn no_durable_lock_is_lost_or_revived_while_members_crash_under_load(fixture: &impl Fixture) {
    let mut members = vec![join(fixture, "0"), join(fixture, "1")];
    let nodes_of = |members: &[(Cluster, Switch)]| -> Vec<Node> {
        members
            .iter()
            .map(|(member, _)| member.node().clone())
            .collect()
    };
    let nodes = Mutex::new(nodes_of(&members));
    let (is_over, promises) = (AtomicBool::new(false), AtomicUsize::new(0));
    let client = |number: u64| {
        let mut ledger = Ledger::new(number * 16..(number + 1) * 16);
        let mut random = fastrand::Rng::with_seed(number);
        while !is_over.load(Ordering::SeqCst) {
            let (nodes, before) = (nodes.lock().unwrap().clone(), ledger.promises);
            ledger.step(&nodes, &mut random);
            promises.fetch_add(ledger.promises - before, Ordering::SeqCst);
        }
        ledger
    };
    thread::scope(|scope| {
        let clients = [0, 1, 2].map(|number| scope.spawn(move || client(number)));
        let ending = scopeguard::guard((), |()| is_over.store(true, Ordering::SeqCst));
        for next in 2..5 {
            let goal = promises.load(Ordering::SeqCst) + 100;
            eventually(|| (promises.load(Ordering::SeqCst) >= goal).then_some(()));
            crash(members.remove(0));
            // It returns after the dead member's term, in the middle of the take-over and the
            // spread.
            members.push(join(fixture, &next.to_string()));
            *nodes.lock().unwrap() = nodes_of(&members);
            eventually(|| (members[0].0.routes().members().len() == 2).then_some(()));
        }
        drop(ending);
        for client in clients {
            client.join().unwrap().audit(&nodes_of(&members));
        }
    });
}

pub fn locks_outlast_all_members_and_their_streams_are_removed(fixture: &impl Fixture) {
    let (a, b) = (join(fixture, "a"), join(fixture, "b"));
    done(b.0.served());
    let mut tokens = take_durably(&[&a.0, &b.0], 40);
    crash(a);
    crash(b);

    let (c, _) = join(fixture, "c");
    assert_kept(&[&c], &tokens);
    // The last member stores what no caller has waited for.
    let freed = tokens.pop().unwrap();
    c.node().release(39_u64, freed).unwrap();
    done(c.leave());

    let (d, _) = join(fixture, "d");
    assert_kept(&[&d], &tokens);
    assert!(
        eventually(|| d.node().try_acquire(39_u64, 1, LONG).ok()).token() > freed,
        "I2"
    );
    let store = fixture.store();
    eventually(|| (store.streams().unwrap().len() == 1).then_some(()));
}

/// Cuts two members off until the store has ended their sessions, and for so many more terms.
fn outlast_an_outage<F: Fixture>(
    fixture: &F,
    builder: impl Fn(ClusterBuilder) -> ClusterBuilder,
    terms: u32,
) {
    let (switch, term) = (Switch::default(), F::SHORT_TERM.max(Duration::from_secs(1)));
    let join = |address| {
        builder(
            member(switch.wire(fixture.store()), address)
                .shards(4)
                .term(term),
        )
    };
    let [a, b] = ["a", "b"].map(|address| done(join(address).join()));
    assert_eq!(loads(&b), [2, 2]);
    let tokens = take(&[&a, &b], 20);
    let lease = (20_u64..)
        .find_map(|key| a.node().try_acquire(key, 1, LONG).ok())
        .unwrap();
    thread::scope(|scope| {
        let key = lease.key();
        let waiter = scope.spawn({
            let node = a.node();
            move || {
                node.acquire(key, 2, LONG)
                    .wait_timeout(TIMEOUT)
                    .unwrap()
                    .detach()
            }
        });
        eventually(|| (a.node().waiting() == 1).then_some(()));
        switch.cut_off();
        let store = fixture.store();
        eventually(|| store.read(0).unwrap().sessions.is_empty().then_some(()));
        thread::sleep(terms * term);
        assert!(matches!(a.status(), Status::Rejoining));
        assert!(!lease.is_live());
        switch.reconnect();

        assert_kept(&[&a, &b], &tokens);
        eventually(|| lease.is_live().then_some(()));
        let token = lease.token();
        drop(lease);
        assert!(waiter.join().unwrap() > token, "I2");
    });
}

pub fn a_store_that_is_away_for_many_terms_ends_no_lock_with_a_journal(fixture: &impl Fixture) {
    outlast_an_outage(fixture, |builder| builder, 3);
}

pub fn a_store_that_is_away_for_a_term_ends_no_lock_without_a_journal(fixture: &impl Fixture) {
    outlast_an_outage(fixture, ClusterBuilder::lose_locks_on_crash, 0);
}

pub fn only_durable_locks_are_taken_over_from_a_member_that_is_cut_off(fixture: &impl Fixture) {
    let (a, switch) = join(fixture, "a");
    serve_all(&a);
    let lease = a.node().try_acquire("durable", 1, LONG).unwrap();
    lease.durable().wait().unwrap();
    switch.cut_off();
    let volatile = a.node().try_acquire("volatile", 1, LONG).unwrap();
    let told = volatile.durable();
    let (b, _) = join(fixture, "b");
    serve_all(&b);
    b.node().validate("durable", lease.token()).unwrap();
    let rival = b.node().try_acquire("volatile", 2, LONG).unwrap();
    assert!(rival.token() > volatile.token(), "I2");

    switch.reconnect();
    assert!(told.wait().is_err());
    eventually(|| (b.routes().members().len() == 2).then_some(()));
    assert!(!volatile.is_live(), "I1");
    let token = lease.detach();
    eventually(|| {
        [&a, &b]
            .iter()
            .find_map(|member| member.node().release("durable", token).ok())
    });
    let is_free = |member: &Cluster| member.node().local_holder("durable") == Ok(None);
    eventually(|| (is_free(&a) || is_free(&b)).then_some(()));
}

pub fn locks_and_guards_follow_moves_splits_and_merges_of_journaled_shards(fixture: &impl Fixture) {
    let members = Members::on(fixture);
    let a = done(members.builder("a").shards(1).join());
    let tokens = take(&[&a], 50);
    let mut transaction = a.node().transaction(1, LONG);
    for key in 50..70_u64 {
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    let b = done(members.builder("b").join());
    let (left, right) = (0..SLOTS / 2, SLOTS / 2..SLOTS);
    done(a.split(left.clone(), right.clone()));
    done(a.move_shard(left.clone(), "b"));
    assert_held(&[&a], &tokens);
    transaction.prepare().unwrap();
    done(a.merge(left, right));
    done(a.move_shard(0..SLOTS, "a"));
    done(a.leave());
    assert_held(&[&b], &tokens);
    transaction.commit().unwrap();
    assert_eq!(b.node().len(), 50);
}

pub fn a_stream_is_compacted_and_gets_only_time_marks_at_rest(fixture: &impl Fixture) {
    let a = join(fixture, "a");
    let tokens = take_durably(&[&a.0], 10);
    let store = fixture.store();
    let numbers = || {
        let stream = store.streams().unwrap()[0];
        let first = store.records(stream, 0).unwrap()[0].0;
        let mut last = first;
        while let Some((number, _)) = store.records(stream, last).unwrap().pop() {
            last = number;
        }
        (first, last)
    };
    let node = a.0.node();
    let pass = || {
        for _ in 0..100 {
            let lease = eventually(|| node.try_acquire("busy", 1, LONG).ok());
            let _ = lease.durable().wait();
        }
        numbers()
    };
    let (first, last) = std::iter::repeat_with(pass)
        .find(|(first, last)| *first > 1 || *last > 5_000)
        .unwrap();
    assert!(last - first < 1_100, "{first} to {last}");

    eventually(|| node.flush(node.span_of("busy").unwrap()).wait().ok());
    let began = Instant::now();
    let (_, before) = numbers();
    thread::sleep(Duration::from_millis(1_200));
    let marks = numbers().1 - before;
    assert!(marks <= began.elapsed().as_secs() + 1, "{marks}");
    crash(a);
    assert_kept(&[&join(fixture, "b").0], &tokens);
}
