//! Members that replace a failed one before its term ends, and those that must not. In real time.
//!
//! The term is longer than any test waits, unless the test gives another one.

use std::thread;
use std::time::{Duration, Instant};

use tenure::node::cluster::{Cluster, ClusterBuilder, ClusterError, Hooks, Memory, Store};
use tenure::{AcquireError, Lease};
use tenure_test_support::stores::done;
use tenure_test_support::stores::switch::Switch;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::clusters::{await_shards, connect_to_all, key_of};
use crate::proxy::Proxy;
use crate::{ANY_PORT, LONG, connect, join, member, node, plain};

/// Longer than a silence, and than the answer to an accusation.
const SUSPICION: Duration = Duration::from_secs(4);

fn listening(store: impl Store) -> ClusterBuilder {
    member(store).term(LONG).listen(&plain().patience(TIMEOUT))
}

/// A member whose address is that of the proxy, which is yet to lead there.
fn behind(proxy: &Proxy, store: impl Store) -> ClusterBuilder {
    let network = plain().patience(TIMEOUT).bind(ANY_PORT.parse().unwrap());
    let builder = Cluster::builder(node(), store, &proxy.address);
    builder.term(LONG).listen(&network)
}

fn join_behind(proxy: &Proxy, builder: ClusterBuilder) -> Cluster {
    let member = done(builder.join());
    proxy.lead_to(member.listener().unwrap().local_address());
    await_shards(&member);
    member
}

fn sessions(store: &Memory) -> Vec<tenure::node::cluster::SessionId> {
    let mut sessions = store.read(0).unwrap().sessions;
    sessions.sort();
    sessions
}

fn has_shards(member: &Cluster) -> bool {
    !member.node().shards().is_empty()
}

#[test]
fn the_shards_of_dead_members_are_served_with_their_locks_before_the_term_ends() {
    for (count, dead) in [(3, 1), (2, 1), (3, 2)] {
        let store = Memory::new();
        let mut members: Vec<_> = (0..count)
            .map(|_| join(listening(store.connect())))
            .collect();
        let client = connect_to_all(&members);
        let key = key_of(&members[0]);
        let lease = client.try_acquire(key, 1, LONG).unwrap();
        members.drain(..dead);
        let refused = client.try_acquire(key, 2, LONG);
        assert!(matches!(refused, Err(AcquireError::Held { .. })), "I1");
        let token = lease.token();
        lease.release().unwrap();
        assert!(client.try_acquire(key, 2, LONG).unwrap().token() > token);
    }
}

#[test]
fn the_only_member_takes_over_from_its_predecessor() {
    let store = Memory::new();
    let first = join(listening(store.connect()));
    let address = first.address().to_owned();
    let token = first.node().try_acquire("key", 1, LONG).unwrap().detach();
    drop(first);
    let builder = Cluster::builder(node(), store.connect(), address);
    let second = join(builder.term(LONG).listen(&plain()));
    second.node().validate("key", token).unwrap();
}

#[test]
fn a_member_that_relies_on_its_term_is_not_evicted_and_its_successor_is_not_ready() {
    let hooks = Hooks::new();
    let answering = hooks.clone();
    thread::spawn(move || {
        while let Ok(hook) = answering.next().wait() {
            hook.complete();
        }
    });
    let stores = [(); 5].map(|()| Memory::new());
    let lock_free = Cluster::builder(node().grant_before_durable(), stores[4].connect(), ANY_PORT);
    let builders = [
        listening(stores[0].connect()).hooks(&hooks),
        listening(stores[1].connect()).lose_locks_on_crash(),
        listening(stores[2].connect()).wait_for_term(),
        listening(stores[3].connect()).own_transport(),
        lock_free.term(LONG).listen(&plain()),
    ];
    let mut successors = vec![];
    for (store, builder) in stores.iter().zip(builders) {
        let address = join(builder).address().to_owned();
        let builder = Cluster::builder(node(), store.connect(), address);
        successors.push(done(builder.term(LONG).listen(&plain()).join()));
    }
    thread::sleep(SUSPICION);
    for (store, successor) in stores.iter().zip(successors) {
        assert_eq!(sessions(store).len(), 2);
        assert!(!has_shards(&successor));
        let health = successor.check_within(LONG);
        assert!(
            matches!(health, Err(ClusterError::NotServing)),
            "{health:?}"
        );
    }
}

#[test]
fn a_member_that_callers_do_not_reach_is_not_ready_and_has_no_shard() {
    for waits_for_term in [false, true] {
        let (store, front) = (Memory::new(), Proxy::new());
        let others = [(); 2].map(|()| join(listening(store.connect())));
        let builder = behind(&front, store.connect());
        let builder = if waits_for_term {
            builder.wait_for_term()
        } else {
            builder
        };
        let hidden = done(builder.join());
        let is_unreachable = || {
            let health = hidden.check_within(LONG);
            matches!(health, Err(ClusterError::Unreachable { .. })) && !has_shards(&hidden)
        };
        done(hidden.rebalance());
        assert!(is_unreachable());

        front.lead_to(hidden.listener().unwrap().local_address());
        await_shards(&hidden);
        let key = key_of(&hidden);
        let lease = others[0].node().try_acquire(key, 1, LONG).unwrap();
        front.set_cut_off(true);
        others[1].node().validate(key, lease.token()).unwrap();
        eventually("its health to say so", is_unreachable);
        let settled = sessions(&store);
        thread::sleep(SUSPICION);
        assert!(is_unreachable());
        assert_eq!(sessions(&store), settled, "it is evicted again and again");

        front.set_cut_off(false);
        await_shards(&hidden);
        assert!(has_shards(&hidden));
    }
}

#[test]
fn two_members_that_do_not_hear_each_other_evict_neither() {
    let store = Memory::new();
    let fronts = [Proxy::new(), Proxy::new()];
    let join = |front| join_behind(front, behind(front, store.connect()));
    let members = fronts.each_ref().map(join);
    let before = sessions(&store);
    for front in &fronts {
        front.set_cut_off(true);
    }
    thread::sleep(SUSPICION);
    assert_eq!(sessions(&store), before);
    assert!(members.iter().all(has_shards));
}

#[test]
fn a_second_member_at_one_address_is_refused() {
    let (store, service) = (Memory::new(), Proxy::new());
    let first = join_behind(&service, behind(&service, store.connect()));
    eventually("a good check", || first.check_within(LONG).is_ok());
    let before = sessions(&store);
    let second = behind(&service, store.connect()).join().wait();
    assert!(
        matches!(second, Err(ClusterError::AddressTaken { .. })),
        "{second:?}"
    );
    assert_eq!(sessions(&store), before);
    first.check_within(LONG).unwrap();
}

#[test]
fn an_outage_of_the_whole_store_evicts_no_member() {
    let store = Memory::new();
    let switches = [(); 3].map(|()| Switch::default());
    let join = |switch: &Switch| join(listening(switch.wire(store.connect())));
    let _members = switches.each_ref().map(join);
    let before = sessions(&store);
    switches.iter().for_each(Switch::cut_off);
    thread::sleep(SUSPICION);
    for switch in &switches {
        switch.reconnect();
        thread::sleep(Duration::from_secs(1));
    }
    assert_eq!(sessions(&store), before);
}

#[test]
fn a_member_without_the_store_is_evicted_and_gives_no_stale_answer() {
    let (store, switch) = (Memory::new(), Switch::default());
    let deaf = join(listening(switch.wire(store.connect())));
    let others = [(); 2].map(|()| join(listening(store.connect())));
    done(deaf.served());
    let key = key_of(&deaf);
    switch.cut_off();
    let lease = others[0].node().try_acquire(key, 1, LONG).unwrap();
    assert!(has_shards(&deaf), "it has noticed its eviction");
    let locks: &tenure::LockManager = deaf.node();
    let holder = locks.holder(key).unwrap();
    assert_eq!(holder.map(|holder| holder.token), Some(lease.token()));
}

#[test]
fn short_leases_outlast_the_failure_of_any_member() {
    const TTL: Duration = Duration::from_secs(5);
    let (store, switch) = (Memory::new(), Switch::default());
    let mut members = vec![join(listening(switch.wire(store.connect())))];
    members.extend((0..3).map(|_| join(listening(store.connect()))));
    let client = connect(&plain(), members[1].address());
    let mut leases = vec![];
    for (first, caller) in [(0, client.node()), (32, members[0].node())] {
        for key in first..first + 32_u64 {
            let request = caller.acquire(key, 1, TTL).auto_renew(Duration::MAX);
            leases.push(request.wait().unwrap().into_owned());
        }
    }
    // The members have to know their store to be quick.
    thread::sleep(TTL + TTL / 5);
    switch.cut_off();
    thread::sleep(TTL);
    members.pop();
    thread::sleep(TTL);
    assert_eq!(leases.iter().filter(|own| !Lease::is_live(own)).count(), 0);
}

#[test]
fn a_member_that_dies_in_an_outage_of_the_store_gets_no_time_to_reclaim_its_shards() {
    let (store, switch) = (Memory::new(), Switch::default());
    let term = Duration::from_secs(8);
    let start = || join(listening(switch.wire(store.connect())).term(term));
    let (dead, survivor) = (start(), start());
    done(dead.served());
    let key = key_of(&dead);
    let token = survivor.node().try_acquire(key, 1, LONG).unwrap().detach();
    switch.cut_off();
    drop(dead);
    eventually("the end of the sessions", || sessions(&store).is_empty());
    switch.reconnect();
    let since = Instant::now();
    survivor.node().validate(key, token).unwrap();
    assert!(since.elapsed() < term, "it has waited for a term");
}

#[test]
fn a_restarted_member_takes_over_from_its_predecessor_and_from_a_silent_one() {
    let (store, front) = (Memory::new(), Proxy::new());
    let connection = store.connect();
    let silent = join_behind(&front, behind(&front, connection.clone()));
    let first = join(listening(store.connect()));
    let (key, address) = (key_of(&silent), first.address().to_owned());
    let token = first.node().try_acquire(key, 1, LONG).unwrap().detach();
    front.set_cut_off(true);
    connection.cut_off();
    drop(first);
    let builder = Cluster::builder(node(), store.connect(), address);
    let second = join(builder.term(LONG).listen(&plain()));
    assert_eq!(
        second.node().local_holder(key).unwrap().unwrap().token,
        token
    );
}
