//! What an outage of the store does to the leases that a coordinator renews. In real time.

use std::pin::pin;
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Cluster, Memory, Store};
use tenure::{Lease, Loss};
use tenure_test_support::stores::{LONG, done, eventually};

use crate::leaving::coordinator;
use crate::wait_until;

const TERM: Duration = Duration::from_secs(2);

/// A member and a client on one connection to the store.
fn members(connection: &Memory) -> [Cluster; 2] {
    let builder = |address| coordinator(connection.clone(), address).term(TERM);
    let server = done(builder("server").join());
    [server, done(builder("client").routes_only().join())]
}

/// The key is the member's address.
fn renewed(member: &Cluster, ttl: Duration) -> Lease<'_> {
    let lease = member.node().acquire(member.address(), 1, ttl);
    lease.auto_renew(LONG).wait().unwrap()
}

#[test]
fn a_holder_is_told_during_an_outage_that_outlasts_its_ttl() {
    let connection = Memory::new();
    let members = members(&connection);
    let leases = members.each_ref().map(|own| renewed(own, 2 * TERM));
    let losses = leases.each_ref().map(Lease::lost);
    connection.cut_off();
    for loss in losses {
        assert_eq!(loss.wait(), Loss::Expired);
    }
    connection.reconnect();
    for (member, lease) in members.iter().zip(&leases) {
        let next = eventually(|| {
            members[1]
                .node()
                .try_acquire(member.address(), 2, LONG)
                .ok()
        });
        assert!(next.token() > lease.token());
        assert!(!lease.is_live());
    }
}

#[test]
fn renewed_leases_outlast_an_outage_that_ends_all_sessions_but_not_their_ttl() {
    let (store, ttl) = (Memory::new(), 6 * TERM);
    let connection = store.connect();
    let members = members(&connection);
    let leases = members.each_ref().map(|own| renewed(own, ttl));
    let losses = leases.each_ref().map(Lease::lost);
    connection.cut_off();
    wait_until(|| store.read(0).unwrap().sessions.is_empty());
    connection.reconnect();
    thread::sleep(ttl);
    for (loss, lease) in losses.into_iter().zip(&leases) {
        let reported = pin!(loss).poll(&mut Context::from_waker(Waker::noop()));
        assert!(reported.is_pending() && lease.is_live());
    }
}
