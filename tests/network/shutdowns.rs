//! The ends of clients and listeners.

use std::net::TcpStream;
use std::time::Duration;

use tenure::node::LogReplica;
use tenure::node::network::NetworkError;
use tenure::{AcquireError, Mode};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::proxy::Proxy;
use crate::{ANY_PORT, LONG, NO_PEERS, SLOTS, assert_works, connect, node, plain, server};

#[test]
fn a_client_that_closes_has_delivered_its_drops() {
    let (server, listener) = server(&plain());
    let proxy = Proxy::to(listener.local_address());
    let client = connect(&plain(), &proxy.address);
    let kept = client.try_acquire("kept", 1, LONG).unwrap();
    let lease = client.try_acquire("lease", 1, LONG).unwrap();
    let mut transaction = client.transaction(1, LONG);
    transaction.try_lock("row", Mode::Exclusive).unwrap();

    proxy.set_cut_off(true);
    drop((lease, transaction));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(200));
            proxy.set_cut_off(false);
        });
        client.close().wait().unwrap();
        assert_eq!(server.len(), 1);
    });
    server.validate("kept", kept.token()).unwrap();
    let refused = client.try_acquire("later", 1, LONG);
    assert!(matches!(refused, Err(AcquireError::NotForwarding)));
}

#[test]
fn a_client_that_closes_says_so_if_a_drop_has_no_answer() {
    let (_server, listener) = server(&plain());
    let client = connect(
        &plain().patience(Duration::from_secs(2)),
        listener.address(),
    );
    let lease = client.try_acquire("lease", 1, LONG).unwrap();
    drop(listener);
    eventually("the end of the connection", || {
        !client.peers()[0].is_connected
    });
    drop(lease);
    assert!(matches!(
        client.close().wait(),
        Err(NetworkError::Undelivered)
    ));
}

#[test]
fn a_listener_that_shuts_down_answers_the_calls_that_it_has() {
    let server = node().build().unwrap();
    let replica = LogReplica::new(&server, 1, 0..SLOTS).unwrap();
    replica.elected(1);
    let mut index = 0;
    let mut commit_all = || {
        while let Some(proposal) = replica.next_proposal().now() {
            index += 1;
            replica.apply(index, proposal.bytes()).unwrap();
        }
    };
    commit_all();
    let listener = plain().listen(&server, ANY_PORT, NO_PEERS).unwrap();
    let client = connect(&plain(), listener.address());
    std::thread::scope(|scope| {
        let call = scope.spawn(|| {
            client
                .try_acquire("alice", 1, LONG)
                .map(tenure::Lease::detach)
        });
        eventually("the grant, which waits for the log", || !server.is_empty());
        let address = listener.local_address();
        let shutdown = listener.shutdown();
        eventually("the client to stop sending", || {
            !client.peers()[0].is_connected
        });
        assert!(TcpStream::connect(address).is_err());
        // A listener that did not wait would have closed by now.
        std::thread::sleep(Duration::from_millis(100));
        eventually("the answer", || {
            commit_all();
            call.is_finished()
        });
        let holder = server.local_holder("alice").unwrap().unwrap();
        assert_eq!(holder.token, call.join().unwrap().unwrap());
        shutdown.wait().unwrap();
    });
}

#[test]
fn a_listener_can_be_replaced_at_once_and_its_clients_keep_their_locks_and_waits() {
    let (server, mut listener) = server(&plain());
    let address = listener.address().to_owned();
    let client = connect(&plain().patience(TIMEOUT), &address);
    let lease = client.try_acquire("alice", 1, LONG).unwrap();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| client.acquire("alice", 2, LONG).wait());
        eventually("the waiter", || server.shard(0..SLOTS).stats().waiters == 1);
        for _ in 0..3 {
            drop(listener);
            listener = plain().listen(&server, &address, NO_PEERS).unwrap();
            assert_works(&client);
        }
        lease.release().unwrap();
        waiter.join().unwrap().unwrap().release().unwrap();
    });
}

#[test]
fn a_client_leaves_a_connection_that_has_gone_silent() {
    let (_server, listener) = server(&plain());
    let proxy = Proxy::to(listener.local_address());
    let client = connect(&plain().patience(TIMEOUT), &proxy.address);
    proxy.set_cut_off(true);
    eventually("the timeout", || client.peers()[0].error.is_some());
    proxy.set_cut_off(false);
    assert_works(&client);
}

#[test]
fn the_connections_last_as_long_as_the_node_and_no_longer() {
    let network = plain().max_connections(1);
    let (_server, listener) = server(&network);
    let node = connect(&network, listener.address()).node().clone();
    assert_works(&node);
    drop(node);
    assert_works(&connect(&network, listener.address()));
}

#[tokio::test]
async fn a_runtime_with_one_thread_can_listen_connect_block_and_drop() {
    let (_server, listener) = server(&plain());
    let client = plain().discover([listener.address()]).await.unwrap();
    assert_works(&client);
    let lease = client.acquire("alice", 1, LONG).await.unwrap();
    lease.release_async().await.unwrap();
    client.close().await.unwrap();
    listener.shutdown().await.unwrap();
}

#[test]
fn owned_guards_keep_a_dropped_client_running_until_their_releases_are_delivered() {
    let network = plain().max_connections(1);
    let (server, listener) = server(&network);
    let client = connect(&network, listener.address());
    let lease = client.try_acquire("lease", 1, LONG).unwrap().into_owned();
    let session = client.session(1, LONG).unwrap().into_owned();
    let mut transaction = client.transaction(1, LONG).into_owned();
    drop(client);
    std::thread::sleep(Duration::from_millis(100));

    lease.renew(LONG).unwrap();
    lease.release().unwrap();
    _ = session.try_acquire("in a session").unwrap().detach();
    drop(session);
    std::thread::sleep(Duration::from_millis(100));
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    drop(transaction);
    eventually("the releases", || server.is_empty());
    assert_works(&connect(&network, listener.address()));
}

#[test]
fn a_dropped_client_delivers_its_drops() {
    let (server, listener) = server(&plain());
    let proxy = Proxy::to(listener.local_address());
    let client = connect(&plain().patience(TIMEOUT), &proxy.address);
    let lease = client.try_acquire("lease", 1, LONG).unwrap();
    let address = listener.address().to_owned();
    drop(listener);
    eventually("the end of the connection", || {
        !client.peers()[0].is_connected
    });
    drop(lease);
    drop(client);
    let _listener = plain().listen(&server, address, NO_PEERS).unwrap();
    eventually("the release", || server.is_empty());
}
