//! The processes of the members: this program, with [`MEMBER`] set. All options are the defaults.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{self, Child, Command, Stdio};
use std::time::Duration;

use tenure::node::cluster::{Cluster, ClusterBuilder, Etcd, Postgres, SessionId, Store};
use tenure::node::network::{Client, Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure::recipes::Election;
use tenure_test_support::servers::unique;

use crate::stores::Server;

/// The name of the cluster, the member's address, that of its socket, and that of its store.
const MEMBER: &str = "TENURE_BENCH_MEMBER";

/// The TTL that the manual advises.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(5);
pub(crate) const ELECTION: &str = "leader";

pub(crate) fn node(cluster: &str) -> NodeBuilder {
    Node::builder(cluster, Routing::Hashed { slots: 1024 })
}

pub(crate) fn network() -> Network {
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

fn builder(store: &str, name: &str, address: &str) -> ClusterBuilder {
    if store.starts_with("http") {
        Cluster::builder(node(name), etcd(store, name), address)
    } else {
        Cluster::builder(node(name), postgres(store, name), address)
    }
}

/// A member in this process, which only knows the routes.
pub(crate) fn router(server: &Server, name: &str) -> Cluster {
    let builder = builder(&server.address(), name, "router").routes_only();
    builder.join().wait().expect("it joins")
}

/// Joins, and prints its address. It campaigns at a line of input, and leaves when that ends.
pub(crate) fn run_if_child() {
    let Ok(member) = env::var(MEMBER) else { return };
    let [name, own, socket, store] = member.splitn(4, ' ').collect::<Vec<_>>()[..] else {
        panic!("{MEMBER} has four parts");
    };
    let network = network().bind(socket.parse().expect("an address"));
    let joining = builder(store, name, own).listen(&network).join();
    let member = joining.wait().expect("the member joins");
    member.rebalance().wait().expect("an even spread");
    println!("{}", member.address());
    let mut leadership = None;
    for _ in io::stdin().lines() {
        let campaign = Election::new(member.node(), ELECTION).campaign(1, SHORT_TTL);
        leadership = Some(campaign.auto_renew(Duration::MAX).wait().expect("it leads"));
        println!("leads");
    }
    drop(leadership);
    member.leave().wait().expect("the member leaves");
    process::exit(0)
}

/// Returns the name of a new cluster.
pub(crate) fn found(server: &Server) -> String {
    let (name, store) = (unique("bench"), server.address());
    let founding = if store.starts_with("http") {
        Cluster::found(etcd(&store, &name), &name)
    } else {
        Cluster::found(postgres(&store, &name), &name)
    };
    founding.wait().expect("the cluster is new");
    name
}

pub(crate) fn spawn(name: &str, address: &str, socket: &str, store: &str) -> Child {
    Command::new(env::current_exe().expect("this program"))
        .env(MEMBER, format!("{name} {address} {socket} {store}"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a process")
}

/// Waits for the next line of a member: its address, and then that it leads.
pub(crate) fn next_line(child: &mut Child) -> String {
    let mut lines = BufReader::new(child.stdout.as_mut().expect("a pipe")).lines();
    lines.next().expect("the member runs").expect("text")
}

pub(crate) fn campaign(child: &mut Child) {
    writeln!(child.stdin.as_mut().expect("a pipe")).expect("the member runs");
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
            name: found(server),
            store: server.address(),
            processes: vec![],
        };
        for _ in 0..3 {
            members.add();
        }
        members
    }

    fn add(&mut self) {
        let any = "127.0.0.1:0";
        let mut child = spawn(&self.name, any, any, &self.store);
        let address = next_line(&mut child);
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

/// The sessions of the cluster's members.
pub(crate) fn sessions(server: &Server, name: &str) -> Vec<SessionId> {
    let store = server.address();
    let read = match server {
        Server::Etcd(_) => etcd(&store, name).read(0),
        Server::Postgres(_) => postgres(&store, name).read(0),
    };
    read.expect("the store answers").sessions
}
