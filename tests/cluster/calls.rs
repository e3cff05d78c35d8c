//! Calls between members: within the process, or by the user's transport. In real time.

use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use tenure::node::cluster::{Changes, Cluster, ClusterError, File, Memory, Store};
use tenure::{AcquireError, Lease};
use tenure_test_support::stores::{LONG, SLOTS, TIMEOUT, coordinator, done, found, node};

use crate::proxy::{Call, Outcome, Proxy};
use crate::{refusal, wait_until};

/// Two members, of which the first serves the only shard.
fn pair(first: impl Store, second: impl Store) -> [Cluster; 2] {
    let a = done(coordinator(first, "a").shards(1).join());
    done(a.served());
    [a, done(coordinator(second, "b").join())]
}

/// Two members, and the guard on the first one of a lease that has moved to the second.
fn moved(from: impl Store, to: impl Store) -> (Cluster, Cluster, Lease<'static>) {
    let [a, b] = pair(from, to);
    let lease = a.node().try_acquire("key", 1, LONG).unwrap().into_owned();
    done(a.move_shard(0..SLOTS, "b"));
    (a, b, lease)
}

fn await_release(member: &Cluster) {
    wait_until(|| member.node().local_holder("key") == Ok(None));
}

#[test]
fn a_member_that_others_could_not_call_is_refused_before_the_store_is_asked() {
    let directory = tempfile::tempdir().unwrap();
    let store = || File::new(directory.path());
    for node in [node(), node().grant_before_durable()] {
        let error = refusal(Cluster::builder(node, store(), "a").join());
        assert!(matches!(error, ClusterError::NoTransport), "{error}");
        for advice in ["`listen`", "`own_transport`"] {
            assert!(error.to_string().contains(advice), "{error}");
        }
    }
    assert_eq!(store().read(0).unwrap(), Changes::default());
}

#[test]
fn a_member_that_only_routes_needs_no_transport_until_it_takes_a_lock() {
    let directory = tempfile::tempdir().unwrap();
    let builder = |address| coordinator(File::new(directory.path()), address).shards(1);
    found(File::new(directory.path()));
    let _server = done(builder("a").own_transport().join());
    let router = done(builder("router").routes_only().join());
    assert_eq!(done(router.serving("key")).address.as_deref(), Some("a"));
    let refusal = router.node().try_acquire("key", 1, LONG).unwrap_err();
    assert_eq!(refusal, AcquireError::NotForwarding);
}

#[test]
fn a_transport_of_the_user_replaces_that_of_the_store() {
    let store = Memory::new();
    let builder = |address| coordinator(store.connect(), address).shards(1);
    let [a, b] = ["a", "b"].map(|address| done(builder(address).own_transport().join()));
    done(a.served());
    a.node()
        .try_acquire("own", 1, LONG)
        .unwrap()
        .release()
        .unwrap();
    let refusal = b.node().try_acquire("key", 1, LONG).unwrap_err();
    assert_eq!(refusal, AcquireError::NotForwarding);

    let server = a.node().clone();
    b.node().forward_with(TIMEOUT, move |call| {
        let bytes = call.bytes().to_vec();
        let reply = move |answer: Vec<u8>| call.answer(&answer).unwrap();
        server.receive_with(&bytes, reply).unwrap();
    });
    let lease = b.node().try_acquire("key", 1, LONG).unwrap();
    a.node().validate("key", lease.token()).unwrap();
}

#[test]
fn a_call_needs_nothing_of_the_store_but_the_journal() {
    let store = Memory::new();
    let (server, caller) = (Proxy::new(&store), Proxy::new(&store));
    let [a, b] = pair(server.clone(), caller.clone());
    server.rule(|call| match call {
        Call::AppendRecord => Outcome::Works,
        _ => Outcome::Fails,
    });
    caller.rule(|_| Outcome::Fails);
    let lease = b.node().try_acquire("key", 1, LONG).unwrap();
    assert_eq!(a.node().len(), 1);
    lease.release().unwrap();
    assert!(a.node().is_empty());
}

#[test]
fn no_call_passes_while_either_member_is_cut_off() {
    for cut in 0..2 {
        let store = Memory::new();
        let connections = [store.connect(), store.connect()];
        let [a, b] = pair(connections[0].clone(), connections[1].clone());
        let lease = b.node().try_acquire("key", 1, LONG).unwrap();
        connections[cut].cut_off();
        drop(lease);
        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(a.node().len(), 1);
        connections[cut].reconnect();
        await_release(&a);
    }
}

#[test]
fn a_guard_follows_its_lease_over_several_members_and_back() {
    let store = Memory::new();
    let (a, _b, lease) = moved(store.connect(), store.connect());
    let _c = done(coordinator(store.connect(), "c").join());
    for address in ["c", "a", "b", "a"] {
        let moving = a.move_shard(0..SLOTS, address);
        lease.renew(LONG).unwrap();
        done(moving);
        lease.renew(LONG).unwrap();
    }
    lease.release().unwrap();
    await_release(&a);
}

#[test]
fn a_drop_is_delivered_once_its_shard_has_arrived() {
    let store = Memory::new();
    let to = Proxy::new(&store);
    let [a, b] = pair(store.connect(), to.clone());
    let lease = a.node().try_acquire("key", 1, LONG).unwrap();
    to.only(Call::Blob, Outcome::Fails);
    let moving = a.move_shard(0..SLOTS, "b");
    wait_until(|| to.count(Call::Blob) > 0);
    drop(lease);
    to.heal();
    done(moving);
    await_release(&b);
}

#[test]
fn a_guard_fails_at_once_when_its_member_was_dropped() {
    let store = Memory::new();
    let (a, _b, lease) = moved(store.connect(), store.connect());
    drop(a);
    let started = Instant::now();
    lease.release().unwrap_err();
    assert!(started.elapsed() < TIMEOUT);
}

struct Releaser(Mutex<Option<(Lease<'static>, mpsc::Sender<()>)>>);

impl Wake for Releaser {
    fn wake(self: Arc<Self>) {
        if let Some((lease, has_returned)) = self.0.lock().unwrap().take() {
            let _ = lease.release();
            has_returned.send(()).unwrap();
        }
    }
}

#[test]
fn a_release_in_a_waker_on_the_members_own_thread_returns_and_is_delivered() {
    let store = Memory::new();
    let (a, b, lease) = moved(store.connect(), store.connect());
    let (has_returned, returned) = mpsc::channel();
    let waker = Waker::from(Arc::new(Releaser(Mutex::new(Some((lease, has_returned))))));
    let mut changed = pin!(a.changed(a.routes().version()));
    assert!(
        changed
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
    );
    done(b.split(0..1, 1..SLOTS));
    returned.recv_timeout(TIMEOUT).unwrap();
    await_release(&b);
}

#[test]
fn a_member_that_has_left_finds_later_members_without_the_store() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let (a, b, lease) = moved(proxy.clone(), store.connect());
    done(a.leave());
    let before = proxy.counts();
    let c = done(coordinator(store.connect(), "c").join());
    done(b.leave());
    lease.release().unwrap();
    assert!(c.node().is_empty());
    assert_eq!(proxy.counts(), before);
}
