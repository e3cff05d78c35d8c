//! A node with shards: one lock manager for thousands of them, which move, split and merge with
//! their locks.
//!
//! | you have | use | manual |
//! |---|---|---|
//! | processes with disks | a `group::Group` | [group](crate::manual::group) |
//! | etcd or PostgreSQL | a [`Cluster`](cluster::Cluster) | [cluster](crate::manual::cluster) |
//! | a replicated log | a [`LogReplica`] for each log | [your own log](crate::manual::own_log) |
//!
//! The manual also explains [shards](crate::manual::shards), and lists the [low-level
//! interfaces](crate::manual::low_level).

// The modules, by subject. `seam` is the only way from the engine to any of them.
//
// The node
//   builder             its options
//   label               its name for operators
//   leases              its own calls for leases
//   shard               the handle for the keys of one span
//   terms               its authority lease, and those of its shards
//   readiness           the wait until a key is served
//   seam                the state that it adds to an engine, and the engine's calls into that
//   handler             `NodeHandler`, whose methods change shards
// Moves
//   moves               open, split, merge, freeze, export, import and close
//   export_content      the content of an export
//   export              the public `Export`, and its bytes
// Holders on other machines
//   client              the coordinator: takes the locks of a guard on whichever nodes serve them
//   wire                the messages between nodes, and their bytes
//   server              serves a coordinator's requests
//   holder_records      the records, one for each holder and shard, and their evaluator
//   ended_transactions  what stays of a transaction after its end
//   released_locks      the locks that a transaction has given up
//   transport           the public methods that send and receive messages
//   network             a transport over TCP
// Operators
//   inspect             lists and ends the locks of all nodes
//   telemetry           reports to the `metrics` and `tracing` facades
// Replication
//   journal             turns locks into deltas, deltas into images, and an image into a shard
//   journal_handle      `JournalHandle`: the bytes in and out of a journal, for a log or a member
//   log                 `LogReplica`: a journal with a protocol that decides which replica leads
//   group               a `LogReplica` on the log of `crate::raft`
//   cluster             nodes that share a map of shards in a store
//   cluster_id          tells two clusters with one name apart
// Retries
//   pacing              measured timeouts, backoff, jitter and budgets
// Formats
//   bytes               the frames, numbers and strings of exports, messages, deltas and entries
//   migrate             reads what earlier releases have stored

// The reference shows the methods of a type in the order of these modules, and then those of this
// file. The blank lines keep rustfmt from sorting them.
mod builder;
mod leases;
mod readiness;

pub mod inspect;
mod journal_handle;
mod log;
mod moves;
mod terms;
mod transport;

// The order of these does not matter.
mod bytes;
mod client;
pub mod cluster;
mod cluster_id;
mod ended_transactions;
mod export;
mod export_content;
#[cfg(feature = "group")]
pub mod group;
pub(crate) mod handler;
pub(crate) mod holder_records;
pub(crate) mod journal;
mod label;
mod migrate;
mod names;
#[cfg(feature = "network")]
pub mod network;
mod one_shot;
mod pacing;
mod released_locks;
pub(crate) mod seam;
mod server;
mod shard;
mod stored_record;
mod telemetry;
mod wire;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub use self::builder::NodeBuilder;
pub use self::export::Export;
#[cfg(fuzzing)]
pub use self::export::ended_locks;
use self::handler::NodeHandler;
use self::journal_handle::JournalHandle;
pub use self::log::{Change, LogBuilder, LogError, LogReplica, NextProposal, Proposal};
use self::moves::ShardCounts;
pub use self::readiness::Served;
pub use self::shard::Shard;
pub use self::transport::Forwarded;
use crate::manager::LockManager;
pub use crate::manager::{Durable, Flush};
use crate::routing::RoutedShard;
pub use crate::routing::{NotServed, Routing, ShardError, ShardState, Span};
use crate::types::{Epoch, ToKey};

/// A lock manager whose keys belong to shards. It grants only the keys of the shards that are open
/// on it. With [one option](NodeBuilder::coordinating), its guards lock the keys of all nodes.
///
/// A node dereferences to a [`LockManager`], whose calls it routes by key. So a transaction, a
/// session or an `acquire_all` spans its shards, and one detector finds their deadlocks.
/// [`shard`](Self::shard) gives the same calls for one shard. A call for a shard that is not open
/// fails with `NotServed`.
///
/// Cheap to clone; all clones are the same node.
///
/// # Cost
///
/// All shards share one table, one timing wheel and one driver thread. A grant reads one more word
/// than on a manager without a node. An idle shard takes little memory. To
/// [freeze](Self::freeze) or [close](Self::close) a shard reads the whole table, without blocking
/// other shards, unless the node has [an index](NodeBuilder::index_shards).
///
/// # Differences from a manager without a node
///
/// - The upper bits of a token are the epoch of its shard. Tokens are raised by
///   [epochs](Self::raise_epoch) only: a call with `at_least` fails if the next token is lower.
///   The request of a [coordinator](NodeBuilder::coordinating) may skip up to 2^20 tokens.
/// - A token that is not live is `Expired`, never `NeverGranted`: another node may have granted it.
/// - A [space](crate::Space#on-a-node) is in the shard of its name, or under [`Routing::Ranges`] in
///   those of its positions.
///
/// # Examples
///
/// A [`cluster`] or a [`LogReplica`] opens and moves the shards of a node. You can also [do that by
/// hand](Export#a-move-by-hand).
///
/// ```
/// use std::time::Duration;
/// use tenure::node::cluster::{Cluster, Memory};
/// use tenure::node::{Node, Routing};
///
/// let node = Node::builder("bank", Routing::Caller { slots: 10_000 });
/// let member = Cluster::builder(node, Memory::new(), "a").join().wait()?;
/// member.served().wait()?;
///
/// let (node, ttl) = (member.node(), Duration::from_secs(30));
/// let _lease = node.shard(7).try_acquire("alice", 1, ttl)?;
/// assert!(node.shard(7).try_acquire("alice", 2, ttl).is_err());
/// assert!(node.shard(8).try_acquire("alice", 2, ttl).is_ok()); // another slot, so another key
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Node {
    locks: LockManager,
    holders: Arc<holder_records::HolderRecords>,
    server: Arc<server::NodeServer>,
    logs: Arc<log::Directory>,
    retry_throttle: Arc<log::SharedThrottle>,
    routing: Routing,
    name: Arc<str>,
    label: Arc<str>,
    fingerprint: u128,
    origin: HandleOrigin,
    grants: builder::Grants,
}

/// Where a handle of a node came from. Only one from the builder changes shards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HandleOrigin {
    Builder,
    /// A cluster or a group, which keeps the builder's handle, and extends the term too.
    Member,
    /// With a shard of its own, a client would grant keys beside the node that serves them.
    #[cfg(feature = "network")]
    Client,
}

/// A shard as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardInfo {
    /// Its slots or keys.
    pub span: Span,
    /// Whether it is served here.
    pub state: ShardState,
    /// Its last epoch here.
    pub epoch: u64,
    /// The number of tokens that its epoch still has for each key, at least; see
    /// [`Node::raise_epoch`].
    pub tokens_left: u64,
}

/// The numbers of a shard's leases and waiters; see [`Shard::stats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardStats {
    /// The number of live leases.
    pub leases: usize,
    /// The number of acquisitions and upgrades that wait.
    pub waiters: usize,
}

impl From<ShardCounts> for ShardStats {
    fn from(ShardCounts { leases, waiters }: ShardCounts) -> Self {
        Self { leases, waiters }
    }
}

impl Node {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn handler(&self) -> NodeHandler<'_> {
        self.locks.engine().node()
    }

    /// The handler for a call that changes the shards in these spans.
    fn changer(&self, spans: &[Span]) -> Result<NodeHandler<'_>, ShardError> {
        if self.origin != HandleOrigin::Builder {
            return Err(ShardError::Managed);
        }
        if spans.iter().any(|span| self.logs.manages(span)) {
            return Err(ShardError::ManagedByLog);
        }
        Ok(self.handler())
    }

    /// The handler for a call that opens a shard without a journal. It fails beside a log's shards,
    /// since a transaction would take its locks in the new shard for durable.
    fn opener(&self) -> Result<NodeHandler<'_>, ShardError> {
        if !self.logs.is_empty() {
            return Err(ShardError::ManagedByLog);
        }
        self.changer(&[])
    }

    /// Lets the guards take their locks by the coordinator, unless the user wants them sooner.
    fn start_coordinating(&self) {
        if self.grants == builder::Grants::BeforeDurable {
            return;
        }
        let engine = self.locks.engine();
        let keeps_names = engine.node_state().keeps_names.get();
        engine.start_coordinating(keeps_names != Some(&false));
        if engine.keeps_told_names() {
            engine.table.note_wish_for_names(true);
        }
    }

    /// A quarter of the tokens of an epoch. A shard with fewer left needs a higher epoch soon.
    fn token_reserve(&self) -> u64 {
        self.handler().routes.shortest_epoch() / 4
    }

    /// A handle of this node for the user of a member or a client. It and its clones change no
    /// shard.
    fn handed_out_by(&self, origin: HandleOrigin) -> Self {
        Self {
            origin,
            ..self.clone()
        }
    }
}

/// # Its shards
impl Node {
    /// Returns the shards that are open or frozen, in the order of their spans.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardInfo> {
        let map = self.handler().routes.map();
        let here = map
            .iter()
            .filter(|record| record.gate.state() != ShardState::Closed);
        here.map(|record| self.info(record)).collect()
    }

    /// Returns the shards that are open or frozen, each with its statistics. Reads the table once,
    /// and takes a lock for each key in it.
    #[must_use]
    pub fn shard_stats(&self) -> Vec<(ShardInfo, ShardStats)> {
        let shards = self.shards();
        let spans: Vec<Span> = shards.iter().map(|shard| shard.span.clone()).collect();
        let counts = self.handler().counts(&spans).into_iter();
        shards.into_iter().zip(counts.map(Into::into)).collect()
    }

    /// Warns if a shard that is open or frozen here is running out of epochs. Call it from your
    /// monitoring. Takes time in the number of shards.
    ///
    /// # Errors
    ///
    /// [`FewEpochs`](ShardError::FewEpochs) for the first shard that has used three quarters of its
    /// epochs, or half of the [spare ones](NodeBuilder::spare_epochs) if the node has those.
    pub fn check_epochs(&self) -> Result<(), ShardError> {
        let routes = self.handler().routes;
        for shard in self.shards() {
            routes.check_epochs_left(&shard.span, Epoch(shard.epoch))?;
        }
        Ok(())
    }

    /// The highest epoch that a shard can have.
    fn last_epoch(&self) -> Epoch {
        self.handler().routes.max_epoch()
    }

    /// Returns the highest epoch that a shard can have: 1,040,383 by default.
    #[must_use]
    pub fn max_epoch(&self) -> u64 {
        self.last_epoch().0
    }
}

/// # Where a key belongs
impl Node {
    /// Returns the shard of `key`, if it is or was on this node.
    #[must_use]
    pub fn route(&self, key: impl ToKey) -> Option<ShardInfo> {
        let routes = self.handler().routes;
        routes.at(self.key(&key), key.key_bytes(), |position| {
            self.info_at(position)
        })?
    }

    /// Returns the slot of `key`, or `None` if it has none.
    #[must_use]
    pub fn slot_of(&self, key: impl ToKey) -> Option<u32> {
        let slot = self.routing.slot(self.key(key));
        (slot < self.routing.slots()).then_some(slot)
    }

    /// Returns the smallest span that has `key`: its slot, or its bytes alone. `None` if the key
    /// can't be routed.
    #[must_use]
    pub fn span_of(&self, key: impl ToKey) -> Option<Span> {
        if self.routing != Routing::Ranges {
            return self.slot_of(key).map(Span::from);
        }
        let routes = self.handler().routes;
        routes.at(self.key(&key), key.key_bytes(), |position| {
            self.routing.span_at(position)
        })
    }

    fn info_at(&self, position: &[u8]) -> Option<ShardInfo> {
        let map = self.handler().routes.map();
        map.find(position).map(|record| self.info(record))
    }

    fn info(&self, record: &RoutedShard) -> ShardInfo {
        ShardInfo {
            span: record.span.clone(),
            state: record.gate.state(),
            epoch: record.gate.epoch().0,
            tokens_left: self.handler().tokens_left(record.gate),
        }
    }
}

/// # Its settings
impl Node {
    /// Returns the name of the cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns this node's [name for operators](NodeBuilder::label).
    #[must_use]
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns how keys are routed.
    #[must_use]
    pub fn routing(&self) -> Routing {
        self.routing
    }

    /// Returns a hash of the cluster's name, the routing, the epoch bits, the key hash and its
    /// seed. Nodes can share shards only if it is equal.
    #[must_use]
    pub fn fingerprint(&self) -> u128 {
        self.fingerprint
    }
}

impl Deref for Node {
    type Target = LockManager;

    #[inline]
    fn deref(&self) -> &LockManager {
        &self.locks
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("cluster", &self.name)
            .field("routing", &self.routing)
            .field("locks", &self.locks)
            .finish_non_exhaustive()
    }
}
