//! A member that leaves frees the locks that it has given up, and its empty shards. In real time.

use std::thread;
use std::time::Duration;

use tenure::node::Node;
use tenure::node::cluster::{Cluster, ClusterBuilder, ClusterError, Memory, Status, Store};
use tenure::{AcquireError, Mode};
use tenure_test_support::stores::{self, LONG, done};

use crate::proxy::{Call, Outcome, Proxy};

const KEYS: std::ops::Range<u64> = 0..20;

pub(crate) fn coordinator(store: impl Store, address: &str) -> ClusterBuilder {
    stores::coordinator(store, address).shards(12)
}

/// Takes locks on a member, and replaces all others. Then the member drops them, leaves and ends.
fn assert_freed(take: impl Fn(&Node) -> Box<dyn Send + '_>) {
    for serves in [false, true] {
        let store = Memory::new();
        let of_servers = Proxy::new(&store);
        let join = |address| done(coordinator(of_servers.clone(), address).join());
        let mut servers = ["a", "b", "c"].map(join);
        let builder = coordinator(store.connect(), "client");
        let client = done(
            if serves {
                builder
            } else {
                builder.routes_only()
            }
            .join(),
        );
        done(client.rebalance());
        let guards = take(client.node());
        for (server, address) in servers.iter_mut().zip(["d", "e", "f"]) {
            done(server.leave());
            *server = join(address);
            done(server.rebalance());
        }
        // Now one request can't reach all the keys that a member had.
        let fourth = join("g");
        done(fourth.rebalance());
        // So a second request can't slip in before the client has gone.
        of_servers.rule(|call| {
            if call == Call::AppendRecord {
                thread::sleep(Duration::from_millis(100));
            }
            Outcome::Works
        });
        drop(guards);
        done(client.leave());
        drop(client);
        done(servers[0].served());
        let is_held = |&key: &u64| {
            let mut all = servers.iter().chain([&fourth]);
            !all.any(|server| server.node().local_holder(key) == Ok(None))
        };
        let held: Vec<_> = KEYS.filter(is_held).collect();
        assert_eq!(held, [0_u64; 0], "it serves: {serves}");
    }
}

#[test]
fn leave_frees_the_locks_of_a_dropped_transaction_after_a_rolling_restart() {
    assert_freed(|node| {
        let mut transaction = node.transaction(1, LONG);
        let keys = KEYS.map(|key| (key, Mode::Exclusive));
        transaction.lock_all(keys).wait().unwrap();
        transaction.prepare().unwrap();
        Box::new(transaction)
    });
}

#[test]
fn leave_frees_a_dropped_set_after_a_rolling_restart() {
    assert_freed(|node| Box::new(node.acquire_all(KEYS, 1, LONG).wait().unwrap()));
}

#[test]
fn leave_frees_the_leases_of_a_dropped_session_after_a_rolling_restart() {
    assert_freed(|node| {
        let session = node.session(1, LONG).unwrap();
        for key in KEYS {
            session.try_acquire(key).unwrap().detach();
        }
        Box::new(session)
    });
}

#[test]
fn leave_ends_although_a_release_is_never_answered() {
    let (store, term) = (Memory::new(), Duration::from_secs(2));
    let deaf = store.connect();
    let server = done(coordinator(deaf.clone(), "a").term(term).join());
    let client = coordinator(store.connect(), "client").term(term);
    let client = done(client.routes_only().join());
    let lease = client.node().try_acquire("key", 1, LONG).unwrap();
    deaf.cut_off();
    drop(lease);
    done(client.leave());
    assert_eq!(server.node().len(), 1);
}

/// Returns whether the only member's session outlasts its `leave`, with a journal and without.
fn keeps_its_session(work: impl Fn(&Node)) -> [bool; 2] {
    [true, false].map(|has_journal| {
        let store = Memory::new();
        let mut builder = coordinator(store.connect(), "a");
        if !has_journal {
            builder = builder.lose_locks_on_crash();
        }
        let member = done(builder.join());
        done(member.served());
        work(member.node());
        done(member.leave());
        !store.read(0).unwrap().sessions.is_empty()
    })
}

#[test]
fn the_next_member_serves_at_once_after_the_last_one_has_left_without_a_lock() {
    let store = Memory::new();
    let mut tokens = Vec::new();
    for _ in 0..3 {
        // Its term is longer than `done` waits.
        let member = done(coordinator(store.connect(), "a").join());
        done(member.served());
        let lease = member.node().acquire("key", 1, LONG).wait().unwrap();
        tokens.push(lease.token());
        lease.release().unwrap();
        done(member.leave());
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "I2: {tokens:?}");
    assert_eq!(keeps_its_session(|_| {}), [false; 2]);
}

#[test]
fn the_last_member_lets_its_session_run_out_only_for_a_lock_that_no_journal_has() {
    let lease = keeps_its_session(|node| _ = node.try_acquire("key", 1, LONG).unwrap().detach());
    assert_eq!(lease, [false, true], "I1");
    let delay = keeps_its_session(|node| {
        let request = node.acquire("key", 1, LONG).min_hold(LONG);
        request.wait().unwrap().release().unwrap();
    });
    assert_eq!(delay, [false, true]);
}

#[test]
fn locks_and_minimum_holds_are_served_at_once_after_all_members_have_left() {
    let store = Memory::new();
    let start = || ["a", "b", "c"].map(|own| done(coordinator(store.connect(), own).join()));
    let members = start();
    let node = members[0].node();
    let token = node.try_acquire("held", 1, LONG).unwrap().detach();
    let request = node.acquire("blocked", 1, LONG).min_hold(LONG);
    request.wait().unwrap().release().unwrap();
    for leaving in members.each_ref().map(Cluster::leave) {
        done(leaving);
    }
    // The term is longer than `done` waits.
    let [member, ..] = &start();
    done(member.served());
    member.node().validate("held", token).unwrap();
    let blocked = member.node().try_acquire("blocked", 2, LONG);
    assert!(matches!(blocked, Err(AcquireError::Delayed { .. })));
}

#[test]
fn the_last_member_lets_its_session_run_out_if_the_application_relies_on_the_term() {
    let store = Memory::new();
    let member = done(coordinator(store.connect(), "a").wait_for_term().join());
    member
        .node()
        .acquire("key", 1, LONG)
        .wait()
        .unwrap()
        .detach();
    done(member.leave());
    assert_eq!(store.read(0).unwrap().sessions.len(), 1);
}

#[test]
fn leave_gives_up_in_time_while_the_store_hangs_and_goes_on_afterwards() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let builder = coordinator(proxy.clone(), "a").leave_timeout(Duration::from_millis(200));
    let member = done(builder.join());
    let hanging = proxy.block(|_| true);
    let left = member.leave().wait();
    assert!(matches!(left, Err(ClusterError::TimedOut)), "{left:?}");
    drop(hanging);
    crate::wait_until(|| matches!(member.status(), Status::Stopped(ClusterError::Stopped)));
}
