//! Nodes and clients on real sockets. In real time.

mod certificates;
#[cfg(all(feature = "etcd", feature = "postgres", target_os = "linux"))]
mod chaos;
mod clusters;
mod evictions;
mod limits;
mod logs;
#[cfg(target_os = "linux")]
mod names;
mod security;
mod shutdowns;
mod waits;

use std::time::Duration;

use tenure::node::cluster::{Cluster, ClusterBuilder, Store};
use tenure::node::network::{Client, Listener, Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure_test_support::proxy;
use tenure_test_support::stores::done;

const SLOTS: u32 = 1024;
const ANY_PORT: &str = "127.0.0.1:0";
const NO_PEERS: [&str; 0] = [];
const SECRET: &str = "0123456789abcdef";
/// No test waits for so long.
const LONG: Duration = Duration::from_secs(600);

fn node() -> NodeBuilder {
    Node::builder("bank", Routing::Hashed { slots: SLOTS })
}

fn plain() -> Network {
    Network::new(Security::none())
}

/// A node with all keys.
fn server(network: &Network) -> (Node, Listener) {
    let server = node().build().unwrap();
    server.open(0..SLOTS, 1).unwrap();
    let listener = network.listen(&server, ANY_PORT, NO_PEERS).unwrap();
    (server, listener)
}

fn connect(network: &Network, address: &str) -> Client {
    network.connect(node(), [address]).wait().unwrap()
}

fn member(store: impl Store) -> ClusterBuilder {
    Cluster::builder(node(), store, ANY_PORT)
}

/// Waits until the shards are spread evenly.
fn join(member: ClusterBuilder) -> Cluster {
    let member = done(member.join());
    done(member.rebalance());
    member
}

#[track_caller]
fn assert_works(client: &Node) {
    let lease = client.try_acquire("probe", 1, LONG).unwrap();
    lease.release().unwrap();
}
