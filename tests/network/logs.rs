//! Listeners without a store: nodes with logs, and nodes whose user moves the shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tenure::node::network::{Listener, NetworkError};
use tenure::node::{LogError, LogReplica, Node};
use tenure::{Mode, ReleaseError};
use tenure_test_support::timeout::eventually;

use crate::proxy::Proxy;
use crate::{ANY_PORT, LONG, NO_PEERS, SLOTS, assert_works, connect, node, plain};

fn listen_all(nodes: &[Node]) -> Vec<Listener> {
    let listen = |node| plain().listen(node, ANY_PORT, NO_PEERS).unwrap();
    let listeners: Vec<_> = nodes.iter().map(listen).collect();
    for listener in &listeners {
        listener
            .set_peers(listeners.iter().map(Listener::address))
            .unwrap();
    }
    listeners
}

/// A log with one replica, which is elected and begins with all keys. Its thread ends with it.
fn lone_log(node: &Node, id: u64) -> Arc<LogReplica> {
    let replica = Arc::new(LogReplica::new(node, id, 0..SLOTS).unwrap());
    replica.elected(id);
    let weak = Arc::downgrade(&replica);
    thread::spawn(move || {
        while let Some(replica) = weak.upgrade() {
            if let Some(proposal) = replica.next_proposal().now() {
                let index = replica.applied() + 1;
                replica.apply(index, proposal.bytes()).unwrap();
            }
            thread::sleep(Duration::from_millis(1));
        }
    });
    replica
}

/// Two logs that serve all keys, each on its own node.
fn rivals(ids: [u64; 2]) -> ([Node; 2], [Arc<LogReplica>; 2]) {
    let nodes = [(); 2].map(|()| node().build().unwrap());
    let logs = [0, 1].map(|at| lone_log(&nodes[at], ids[at]));
    for log in &logs {
        log.ready().wait().unwrap();
    }
    (nodes, logs)
}

fn is_refused(log: &LogReplica) -> bool {
    matches!(log.check(), Err(LogError::RivalLog { .. }))
}

/// A log in memory. A replica that `is_cut_off` neither proposes nor applies.
struct Log {
    replicas: Vec<LogReplica>,
    is_cut_off: [AtomicBool; 3],
    index: Mutex<u64>,
}

impl Log {
    /// Its thread ends with it.
    fn start(nodes: &[Node; 3]) -> Arc<Self> {
        let replica = |node| LogReplica::new(node, 1, 0..SLOTS).unwrap();
        let log = Arc::new(Self {
            replicas: nodes.iter().map(replica).collect(),
            is_cut_off: Default::default(),
            index: Mutex::new(0),
        });
        let weak = Arc::downgrade(&log);
        thread::spawn(move || {
            while let Some(log) = weak.upgrade() {
                log.commit_proposals();
                thread::sleep(Duration::from_millis(1));
            }
        });
        log
    }

    fn commit_proposals(&self) {
        let all = self.replicas.iter().zip(&self.is_cut_off);
        let connected = all.filter(|(_, is_cut_off)| !is_cut_off.load(Ordering::SeqCst));
        let connected: Vec<_> = connected.map(|(replica, _)| replica).collect();
        for proposal in connected.iter().filter_map(|own| own.next_proposal().now()) {
            let mut index = self.index.lock();
            *index += 1;
            for replica in &connected {
                replica.apply(*index, proposal.bytes()).unwrap();
            }
        }
    }
}

#[test]
fn a_client_with_one_address_follows_a_log_past_a_leader_that_believes_it_still_leads() {
    let nodes = [(); 3].map(|()| node().coordinating().build().unwrap());
    let listeners = listen_all(&nodes);
    let log = Log::start(&nodes);
    log.replicas[1].elected(1);

    let client = connect(&plain(), listeners[0].address());
    let mut transfer = client.transaction(1, LONG);
    let token = transfer.try_lock("alice", Mode::Exclusive).unwrap();
    transfer.prepare().unwrap();

    log.is_cut_off[1].store(true, Ordering::SeqCst);
    log.replicas[2].elected(2);
    transfer.keep_alive().unwrap();
    nodes[2].validate("alice", token).unwrap();
    transfer.commit().unwrap();
    // Servers call each other, and themselves.
    assert!(nodes[0].try_acquire("alice", 2, LONG).unwrap().token() > token);
    nodes[2]
        .try_acquire("bob", 2, LONG)
        .unwrap()
        .release()
        .unwrap();
}

#[test]
fn a_call_goes_to_the_node_of_its_key_and_to_no_other() {
    let nodes = [(); 2].map(|()| node().build().unwrap());
    let own = nodes[0].span_of("alice").unwrap();
    nodes[0].open(&own, 1).unwrap();
    let listen = |node| plain().listen(node, ANY_PORT, NO_PEERS).unwrap();
    let listeners = nodes.each_ref().map(listen);
    let proxies = listeners
        .each_ref()
        .map(|one| Proxy::to(one.local_address()));
    let addresses = proxies.each_ref().map(|proxy| &proxy.address);
    let client = plain().connect(node(), addresses).wait().unwrap();
    eventually("both", || {
        client.peers().iter().all(|peer| peer.is_connected)
    });
    let has_calls = |proxy: &Proxy| {
        let bytes = proxy.record(|| {
            for _ in 0..20 {
                client
                    .try_acquire("alice", 1, LONG)
                    .unwrap()
                    .release()
                    .unwrap();
            }
        });
        bytes.windows(5).any(|text| text == b"alice")
    };
    assert_eq!(proxies.each_ref().map(has_calls), [true, false]);

    nodes[0].freeze(&own).unwrap();
    nodes[1]
        .import(&nodes[0].export(&own, 2).unwrap(), 2)
        .unwrap();
    eventually("the news of the move", || !has_calls(&proxies[0]));
    assert!(has_calls(&proxies[1]));
}

#[test]
fn a_client_releases_the_lock_of_a_local_guard_whose_shard_has_left() {
    let nodes = [(); 2].map(|()| node().build().unwrap());
    let listeners = listen_all(&nodes);
    let [a, b] = &nodes;
    a.open(0..SLOTS, 1).unwrap();
    let lease = a.try_acquire("alice", 1, LONG).unwrap();
    a.freeze(0..SLOTS).unwrap();
    b.import(&a.export(0..SLOTS, 2).unwrap(), 2).unwrap();
    a.close(0..SLOTS).unwrap();
    let token = lease.token();
    assert!(matches!(
        lease.release(),
        Err(ReleaseError::NotServed { .. })
    ));
    assert_eq!(b.len(), 1);
    let client = connect(&plain(), listeners[0].address());
    client.release("alice", token).unwrap();
    assert!(b.is_empty());
}

/// No listener knows the name by which it is called.
#[test]
fn a_client_finds_a_node_whose_name_has_led_to_another_one() {
    let nodes = [(); 2].map(|()| node().build().unwrap());
    nodes[0].open(0..SLOTS, 1).unwrap();
    let listen = |node| plain().listen(node, ANY_PORT, NO_PEERS).unwrap();
    let listeners = nodes.each_ref().map(listen);
    let names = [(); 2].map(|()| Proxy::to(listeners[1].local_address()));
    let addresses = names.each_ref().map(|name| &name.address);
    let client = plain().patience(LONG / 10).connect(node(), addresses);
    let client = client.wait().unwrap();
    eventually("both", || {
        client.peers().iter().all(|peer| peer.is_connected)
    });
    names[0].lead_to(listeners[0].local_address());
    assert_works(&client);
}

#[test]
fn a_client_learns_of_new_peers_and_forgets_those_that_have_gone() {
    let nodes = [(); 3].map(|()| node().build().unwrap());
    let mut listeners = listen_all(&nodes);
    let client = connect(&plain(), listeners[0].address());
    eventually("all peers", || client.peers().len() == 3);
    listeners.pop();
    for listener in &listeners {
        listener
            .set_peers(listeners.iter().map(Listener::address))
            .unwrap();
    }
    eventually("two peers", || client.peers().len() == 2);
}

/// With one id, they are a log and a replica that has started on an empty one.
#[test]
fn two_logs_that_began_with_the_same_keys_stop_granting_once_they_are_connected() {
    for ids in [[1, 2], [1, 1]] {
        let (nodes, logs) = rivals(ids);
        let listeners = listen_all(&nodes);
        for (node, log) in nodes.iter().zip(&logs) {
            eventually("the refusal", || is_refused(log));
            assert!(node.try_acquire("alice", 1, LONG).is_err(), "I1");
            assert!(log.ready().wait().is_err());
        }

        // A partition would look the same.
        let [kept, wrong] = <[Listener; 2]>::try_from(listeners).unwrap();
        drop(wrong);
        eventually("the rival to be unreachable", || {
            let error = kept.peers().remove(0).error;
            matches!(error, Some(NetworkError::Unreachable { .. }))
        });
        assert!(is_refused(&logs[0]));

        kept.set_peers(NO_PEERS).unwrap();
        eventually("the log to serve again", || {
            nodes[0].try_acquire("alice", 1, LONG).is_ok()
        });
        logs[0].check().unwrap();
    }
}

#[test]
fn a_new_log_does_not_begin_with_the_keys_of_a_connected_one_which_goes_on() {
    let nodes = [(); 2].map(|()| node().build().unwrap());
    let first = lone_log(&nodes[0], 1);
    first.ready().wait().unwrap();
    let listeners = listen_all(&nodes);
    eventually("the connection", || listeners[1].peers()[0].is_connected);

    let second = lone_log(&nodes[1], 2);
    assert!(second.ready().wait().is_err());
    assert!(is_refused(&second));
    thread::sleep(Duration::from_millis(200));
    assert_eq!(second.applied(), 0);
    first.check().unwrap();
    assert_works(&connect(&plain(), listeners[1].address()));
}

#[test]
fn a_client_is_refused_if_its_addresses_are_of_two_logs_with_the_same_keys() {
    let (nodes, _logs) = rivals([1, 2]);
    let listen = |node| plain().listen(node, ANY_PORT, NO_PEERS).unwrap();
    let listeners = nodes.each_ref().map(listen);
    // The second handshake may come too late on a busy machine.
    eventually("the refusal", || {
        let connected = plain().connect(node(), listeners.iter().map(Listener::address));
        matches!(connected.wait(), Err(NetworkError::RivalLog { .. }))
    });
}

#[test]
fn a_client_never_changes_to_another_log_with_the_same_keys() {
    let (nodes, _logs) = rivals([1, 1]);
    let first = plain().listen(&nodes[0], ANY_PORT, NO_PEERS).unwrap();
    let address = first.address().to_owned();
    let client = connect(&plain().patience(Duration::from_secs(3)), &address);
    drop(first);
    let _stray = plain().listen(&nodes[1], address, NO_PEERS).unwrap();
    assert!(client.try_acquire("alice", 1, LONG).is_err());
    assert!(nodes[1].is_empty());
}
