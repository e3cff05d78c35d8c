//! The processes of the members: this program, with [`MEMBER`] set. All options are the defaults.

use std::env;
use std::io::{self, BufRead, BufReader};
use std::process::{self, Child, Command, Stdio};

use tenure::node::cluster::{Cluster, Etcd, Postgres};
use tenure::node::network::{Client, Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure_test_support::servers::unique;

use crate::stores::Server;

/// The name of the cluster, and the address of its store.
const MEMBER: &str = "TENURE_BENCH_MEMBER";

fn node(cluster: &str) -> NodeBuilder {
    Node::builder(cluster, Routing::Hashed { slots: 1024 })
}

fn network() -> Network {
    Network::new(Security::secret("the secret of a benchmark").expect("it is long enough"))
}

/// A client with its own node, threads and connections.
pub(crate) fn connect(name: &str, address: &str) -> Client {
    let connecting = network().connect(node(name), [address]);
    connecting.wait().expect("the client connects")
}

fn etcd(store: &str, name: &str) -> Etcd {
    Etcd::new([store], name).expect("a name")
}

fn postgres(store: &str, name: &str) -> Postgres {
    Postgres::new(store.parse().expect("settings"), name).expect("a name")
}

/// Joins, prints its address, and leaves when its input ends.
pub(crate) fn run_if_child() {
    let Ok(member) = env::var(MEMBER) else { return };
    let (name, store) = member.split_once(' ').expect("two parts");
    let own = "127.0.0.1:0";
    let builder = if store.starts_with("http") {
        Cluster::builder(node(name), etcd(store, name), own)
    } else {
        Cluster::builder(node(name), postgres(store, name), own)
    };
    let joining = builder.listen(&network()).join();
    let member = joining.wait().expect("the member joins");
    member.rebalance().wait().expect("an even spread");
    println!("{}", member.address());
    _ = io::stdin().read_line(&mut String::new());
    member.leave().wait().expect("the member leaves");
    process::exit(0)
}

pub(crate) struct Members {
    name: String,
    store: String,
    /// Each with its address, the oldest first.
    processes: Vec<(Child, String)>,
}

impl Members {
    pub(crate) fn start(server: &Server) -> Self {
        let mut members = Self {
            name: unique("bench"),
            store: server.address(),
            processes: vec![],
        };
        let Self { name, store, .. } = &members;
        let founding = if store.starts_with("http") {
            Cluster::found(etcd(store, name), name)
        } else {
            Cluster::found(postgres(store, name), name)
        };
        founding.wait().expect("the cluster is new");
        for _ in 0..3 {
            members.add();
        }
        members
    }

    fn add(&mut self) {
        let mut child = Command::new(env::current_exe().expect("this program"))
            .env(MEMBER, format!("{} {}", self.name, self.store))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process");
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let address = lines.next().expect("the member joins").expect("text");
        self.processes.push((child, address));
    }

    /// The oldest member leaves, and a new one joins at another port.
    pub(crate) fn replace_one(&mut self) {
        // This closes its input first.
        let status = self.processes.remove(0).0.wait();
        assert!(status.expect("its status").success(), "it could not leave");
        self.add();
    }

    /// The ids of their processes.
    pub(crate) fn ids(&self) -> Vec<u32> {
        self.processes.iter().map(|(child, _)| child.id()).collect()
    }

    /// The name of the cluster, and an address, for [`connect`].
    pub(crate) fn contact(&self) -> (&str, &str) {
        (&self.name, &self.processes[0].1)
    }

    pub(crate) fn client(&self) -> Client {
        let (name, address) = self.contact();
        connect(name, address)
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for (child, _) in &mut self.processes {
            _ = child.kill();
            _ = child.wait();
        }
    }
}
