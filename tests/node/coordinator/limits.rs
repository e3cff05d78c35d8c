//! The bounds on the memory of a server and of a coordinator, and a burst that must not meet them.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tenure::node::{LogReplica, Node, NodeBuilder, Routing};
use tenure::{AcquireError, LockManager, ManualClock, Remedy};

use crate::coordinator::world::{CALL_TIMEOUT, STEP, TTL, World, poll};

fn builder(clock: &ManualClock) -> NodeBuilder {
    let locks = LockManager::builder().clock(clock.clone()).driver(false);
    Node::builder("bank", Routing::Hashed { slots: 1 }).locks(locks)
}

/// A server that lets two requests wait, and its client.
fn pair(clock: &ManualClock) -> (Arc<Node>, Node) {
    let server = Arc::new(builder(clock).max_pending_requests(2).build().unwrap());
    let client = builder(clock).coordinating().build().unwrap();
    let receiver = Arc::clone(&server);
    client.forward_with(CALL_TIMEOUT, move |call| {
        let bytes = call.bytes().to_vec();
        receiver
            .receive_with(&bytes, move |answer| _ = call.answer(&answer))
            .unwrap();
    });
    (server, client)
}

#[test]
fn a_full_server_refuses_locks_and_serves_its_holders() {
    let refusal = AcquireError::Overloaded;
    let (server, client) = pair(&ManualClock::new());
    server.open(0..1, 1).unwrap();
    let lease = client.try_acquire("hot", 1, TTL).unwrap();
    let mut waiters = [2, 3].map(|owner| Box::pin(client.acquire("hot", owner, TTL).into_future()));
    for waiter in &mut waiters {
        assert!(poll(waiter.as_mut()).is_pending());
    }
    assert_eq!(refusal.remedy(), Remedy::Retry);
    assert_eq!(client.try_acquire("free", 4, TTL).err(), Some(refusal));
    lease.renew(TTL).unwrap();
    lease.release().unwrap();
    assert!(matches!(poll(waiters[0].as_mut()), Poll::Ready(Ok(_))));
    assert!(client.try_acquire("free", 4, TTL).is_ok());
}

#[test]
fn releases_beyond_twice_the_limit_are_retried_later() {
    let clock = ManualClock::new();
    let (server, client) = pair(&clock);
    let log = LogReplica::new(&server, 0, 0..1).unwrap();
    let commit = || {
        while let Some(proposal) = log.next_proposal().now() {
            log.apply(log.applied() + 1, &proposal.into_bytes())
                .unwrap();
        }
    };
    log.elected(0);
    commit();
    let leases = ["a", "b", "c", "d", "e", "f"].map(|key| {
        let mut request = pin!(client.acquire(key, 1, TTL).into_future());
        assert!(poll(request.as_mut()).is_pending());
        commit();
        poll(request)
    });
    assert_eq!(server.len(), 6);
    drop(leases);
    assert_eq!(server.len(), 2);
    commit();
    clock.advance(STEP);
    client.advance();
    assert_eq!(server.len(), 0);
}

#[test]
fn a_limit_of_zero_is_rejected() {
    assert!(
        builder(&ManualClock::new())
            .max_pending_requests(0)
            .build()
            .is_err()
    );
}

#[test]
fn a_burst_needs_no_clock_and_its_overdue_releases_are_bounded() {
    const CALLS: usize = 100_000;
    let world = World::new(false);
    let acquire = |number| {
        let request = world
            .client()
            .acquire(format!("a{number}"), 1, Duration::from_secs(600));
        Box::pin(request.into_future())
    };
    let mut requests: Vec<_> = (0..CALLS).map(acquire).collect();
    for request in &mut requests {
        assert!(poll(request.as_mut()).is_pending());
    }
    world.settle();
    world.connect(STEP);
    world.network().cut_off = Some(0);
    for mut request in requests {
        assert!(matches!(poll(request.as_mut()), Poll::Ready(Ok(_))));
    }
    world.pass(2 * STEP);
    world.network().cut_off = None;
    world.network().requests[0] = 0;
    world.pass(CALL_TIMEOUT);
    assert_eq!(world.locks(), CALLS - 65_536);
    assert!(world.network().requests[0] < 100);
}
