//! Carries the calls between nodes over TCP. Needs the feature `network`.
//!
//! | you have | call |
//! |---|---|
//! | a member of a [group](crate::manual::group) | its `join` |
//! | a member of a [`Cluster`](super::cluster::Cluster) | [`ClusterBuilder::listen`] |
//! | a node with [logs](super::LogReplica), or with shards of its own | [`Network::listen`] |
//! | a process that only takes locks | [`Network::connect`] |
//! | a tool that does not know the cluster's options | [`Network::discover`] |
//!
//! The manual has [a page on the network](crate::manual::network).
//!
//! ```
//! use std::time::Duration;
//! use tenure::node::network::{Network, Security};
//! use tenure::node::{Node, Routing};
//!
//! let network = Network::new(Security::secret("16 random bytes, or more")?);
//! let node = || Node::builder("bank", Routing::Hashed { slots: 1024 });
//!
//! let server = node().build()?;
//! server.open(0..1024, 1)?;
//! let listener = network.listen(&server, "127.0.0.1:0", [""; 0])?;
//!
//! let client = network.connect(node(), [listener.address()]).wait()?; // or `.await`
//! let lease = client.try_acquire("alice", 1, Duration::from_secs(30))?;
//! server.validate("alice", lease.token())?;
//! lease.release()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`ClusterBuilder::listen`]: super::cluster::ClusterBuilder::listen

// A link (`client/calls.rs`) sends again what is lost, and any node may get any frame. So this
// module may drop or misroute a message, and no lock's safety depends on it.
//
// client       a node that only calls
// listener     a node that serves: its socket, and the news that it announces
// inbound      one connection to a listener
// guests       those of a group, which have other protocols
// admission    which connections a listener keeps
// dialer       the connections of a node to listeners
// handshake    the start of one of those
// peers        its addresses, and the nodes to which they lead
// monitor      the heartbeats by which members notice a failure
// lineage      tells two clusters with one name apart
// batching     which thread makes the frames of calls
// table        which connection gets a call
// connection   frames and timeouts, for both ends
// queue        the frames that wait for a socket
// control      the frames that are no messages of a node
// address      checks, resolves and binds addresses
// threads      the runtime
// options      the values of a `Network`
// security     TLS, or none
// certificates its certificates, which follow their files
// events       what operators are told
// pending      an answer that comes later
// error        why a call has failed

mod address;
mod admission;
mod batching;
mod certificates;
mod client;
mod connection;
mod control;
mod dialer;
mod error;
mod events;
#[cfg(feature = "group")]
mod guests;
mod handshake;
mod inbound;
mod lineage;
mod listener;
mod monitor;
mod options;
mod peers;
mod pending;
mod queue;
mod security;
mod table;
mod threads;

use std::net::SocketAddr;
use std::time::Duration;

pub(super) use self::address::BoundSocket;
pub use self::client::Client;
#[cfg(fuzzing)]
pub use self::control::fuzz_control;
pub use self::error::NetworkError;
pub use self::listener::Listener;
pub(super) use self::monitor::{Endpoint, Hearing, Monitor, Monitored};
use self::options::NetworkOptions;
pub use self::peers::Peer;
pub use self::pending::Pending;
pub use self::security::Security;
#[cfg(feature = "group")]
pub(super) use self::{
    address::check_all as check_addresses, dialer::deliver_clean_ups, options::CALL_TIMEOUT,
    threads::NetworkThreads,
};
use super::{Node, NodeBuilder};

/// The options of a node's connections. Cheap to clone.
///
/// Each listener and each client has a Tokio runtime of its own. So your program needs none, and a
/// task of yours that blocks delays no renewal.
///
/// # Cost
///
/// A node has one connection to each other node. A lone caller writes its request on its own
/// thread. The requests of concurrent callers share frames, and the replies of one commit share an
/// answer. The node pushes the grant of a wait, so the traffic at rest does not grow with the
/// waiters.
///
/// # Limits
///
/// | what | limit | beyond it |
/// |---|---|---|
/// | connections of a listener | [`max_connections`](Self::max_connections) | refused with `Full` |
/// | handshakes under way | an eighth of the file limit, up to 512 | an old one is closed |
/// | a handshake, a frame, a stalled write, or silence | 5 s | closed |
/// | the first frame | 4 KiB | closed |
/// | a later frame | 8 MiB | closed |
/// | messages that wait for one connection | 32 MiB | dropped, and sent again |
/// | the same for all, in each direction | 128 MiB, and 64 KiB for each | the same |
///
/// A frame has up to 260 KiB, unless it needs a longer name or position. A coordinator
/// [limits](NodeBuilder::coordinating) those, so that each request fits. Each admitted peer can
/// also make a listener keep one frame in memory.
///
/// An idle peer sends a heartbeat each second. A lost connection is tried again after 10 ms, and
/// then up to once a second, or four times if the port is closed. A host name is looked up again
/// each time, and its last addresses serve meanwhile. An address that may have led to a wrong node
/// is dialed again after 100 ms, and then ever less often, down to twice a minute.
#[derive(Clone, Debug)]
#[must_use = "options do nothing until `listen` or `connect`"]
pub struct Network(NetworkOptions);

/// # Connecting and listening
impl Network {
    /// The default options, with that security. All nodes and clients need the same kind.
    pub fn new(security: Security) -> Self {
        Self(NetworkOptions::new(security))
    }

    /// Builds a [coordinating](NodeBuilder::coordinating) node, and connects it to a cluster. The
    /// answer comes when one of the addresses works.
    ///
    /// The client learns the other nodes from there, follows their shards, and connects again
    /// whenever it has to. It keeps these addresses for the case that all others have changed.
    ///
    /// A client stays with the first cluster that it has reached. It continues after a
    /// [recovery](super::cluster::ClusterBuilder::recover) from a backup. After one on an empty
    /// store, connect anew.
    ///
    /// # Errors
    ///
    /// - [`NetworkError::Refused`], [`NetworkError::OtherCluster`] or [`NetworkError::Protocol`],
    ///   as soon as each address has given one of these.
    /// - [`NetworkError::OtherStore`] if two of the addresses answer for different clusters.
    /// - [`NetworkError::Unreachable`] or [`NetworkError::Full`] after the
    ///   [timeout](Self::connect_timeout).
    /// - [`NetworkError::BadAddress`], [`NetworkError::BadOption`], [`NetworkError::Build`] or
    ///   [`NetworkError::Thread`].
    pub fn connect(
        &self,
        node: NodeBuilder,
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Pending<Client> {
        Client::start(&self.0, Some(node), address::check_all(addresses))
    }

    /// Like [`connect`](Self::connect), but takes the cluster's name, routing and hashes from the
    /// first node that answers. It is for tools: a service should name its cluster, so that a wrong
    /// address is an error.
    ///
    /// # Errors
    ///
    /// Those of `connect`.
    pub fn discover(
        &self,
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Pending<Client> {
        Client::start(&self.0, None, address::check_all(addresses))
    }

    /// The first step of a listener. It tells the port.
    pub(super) fn bind_socket(&self, address: &str) -> Result<BoundSocket, NetworkError> {
        self.0.check()?;
        let security = &self.0.security;
        let bound = address::bind(address, self.0.bind, security)?;
        if let Some(certificates) = security.certificates() {
            certificates.refresh();
        }
        security.check_own(&bound.address)?;
        Ok(bound)
    }

    /// The second step. The listener is not open yet, and does not carry the node's calls.
    pub(super) fn serve(
        &self,
        node: &Node,
        bound: BoundSocket,
        default_call_timeout: Duration,
    ) -> Result<Listener, NetworkError> {
        let call_timeout = self.0.call_timeout.unwrap_or(default_call_timeout);
        Listener::start(&self.0, node, bound, call_timeout)
    }

    /// Serves the node's shards at `address`, such as `10.0.0.1:7000`, until the listener is
    /// dropped. With the port 0, the system chooses one.
    ///
    /// `peers` are the addresses of the other listeners, and may include this one. Clients learn
    /// them from here. The node's own calls go to them too: this replaces its
    /// [`forward_with`](Node::forward_with). It does not wait for any peer.
    ///
    /// # Errors
    ///
    /// - [`NetworkError::Exposed`] if the address is beyond loopback, under [`Security::none`].
    /// - [`NetworkError::Certificate`] if peers would refuse this listener's certificate.
    /// - [`NetworkError::BadAddress`], [`NetworkError::BadOption`], [`NetworkError::Bind`] or
    ///   [`NetworkError::Thread`].
    pub fn listen(
        &self,
        node: &Node,
        address: impl AsRef<str>,
        peers: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Listener, NetworkError> {
        let peers = address::check_all(peers)?;
        let bound = self.bind_socket(address.as_ref())?;
        let listener = self.serve(node, bound, options::CALL_TIMEOUT)?;
        listener.open(None);
        listener.announce(peers);
        listener.carry_calls();
        Ok(listener)
    }

    /// Makes a listener bind this address, such as `0.0.0.0:7000`, while others still call it by
    /// the one that it was given. That is for a container, or a node behind NAT.
    pub fn bind(mut self, address: SocketAddr) -> Self {
        self.0.bind = Some(address);
        self
    }
}

/// # Times and limits
impl Network {
    /// Sets the *call timeout*: how long a call waits for an answer before it fails with
    /// `Unanswered`. It does not limit a wait for a lock.
    ///
    /// Default: two terms on a member of a cluster, and 10 s on another listener. A client takes
    /// that of the first node that it reaches, so that its calls outlast a failover.
    pub fn patience(mut self, timeout: Duration) -> Self {
        self.0.call_timeout = Some(timeout);
        self
    }

    /// Sets how long [`connect`](Self::connect) keeps trying. Default: 10 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.0.connect_timeout = timeout;
        self
    }

    /// Sets how many connections a listener keeps. It refuses further ones at once. Default: half
    /// of the files that the process may open, and 10,000 at most.
    ///
    /// Each client and each other node takes one, and each member of a cluster a further one for
    /// its heartbeats.
    /// A connection counts once it has passed the check
    /// of its [`Security`].
    pub fn max_connections(mut self, connections: usize) -> Self {
        self.0.max_connections = Some(connections);
        self
    }

    /// Sets the number of threads, from 1 to 1,024. Default: one for a client, and one for each CPU
    /// for a listener, up to four.
    pub fn threads(mut self, threads: usize) -> Self {
        self.0.threads = Some(threads);
        self
    }
}
