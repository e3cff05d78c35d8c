//! Why a member could not join, has stopped, or could not change a shard.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use super::StoreError;
use crate::BuildError;
#[cfg(feature = "network")]
use crate::node::network::NetworkError;
use crate::node::{ShardError, Span};

/// Why a call of a [`Cluster`](super::Cluster) failed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ClusterError {
    /// An option of the builder is invalid.
    BadOption {
        /// Which option, and what it has to be.
        reason: &'static str,
    },
    /// The node could not be built.
    Build(Arc<BuildError>),
    /// A thread could not be started.
    Thread(Arc<io::Error>),
    /// The store refused the member, or was unavailable for the whole time to join.
    Store(Arc<StoreError>),
    /// The store has no cluster: its address or the cluster's name is wrong, it has lost its data,
    /// or the cluster is yet to be [founded](super::Cluster::found).
    #[non_exhaustive]
    NotFounded {
        /// The name of the member's node.
        name: String,
    },
    /// The store has a cluster already, and the founding has changed nothing.
    AlreadyFounded,
    /// The store has a cluster with another name, routing, number of epoch bits, or hash seed.
    OtherFingerprint,
    /// Another running member has published the same address. Callers could not tell them apart.
    #[non_exhaustive]
    AddressTaken {
        /// The address of the listener.
        address: String,
    },
    /// The cluster has a journal and this member is to
    /// [have none](super::ClusterBuilder::lose_locks_on_crash), or the other way round.
    OtherJournal {
        /// Whether the cluster has one.
        has_journal: bool,
    },
    /// Members of an earlier release are running. They can't work together with this one.
    OtherProtocol,
    /// The cluster has a journal, as a new one does by default, but the member's store does not
    /// [keep journals](super::Store::keeps_journals).
    NoJournals,
    /// Others could not call the member. It has to [listen](crate::manual::network), or have
    /// [a transport of yours](super::ClusterBuilder::own_transport).
    NoTransport,
    /// The store has lost data that it had confirmed: it was emptied, or restored from a backup.
    /// This member has noticed it, or another one has, or a recovery is under way.
    ///
    /// The member has stopped, since locks could get a second holder and tokens could fall. Call
    /// [`recover`](super::ClusterBuilder::recover), and then join again.
    RolledBack {
        /// The highest epoch that this member has seen, or that another one has left in the store.
        highest_epoch: u64,
    },
    /// An entry in the store is damaged, or was written by another program.
    Damaged {
        /// Its index in the log.
        index: u64,
    },
    /// An entry in the store has a format that this version does not know.
    Format {
        /// That format.
        found: u8,
    },
    /// The node refused a change that the cluster had decided, and the member has stopped.
    Node(Arc<ShardError>),
    /// No shard has exactly this span. For a key: it lies in a gap between the shards.
    NoSuchShard {
        /// The span of the call.
        span: Span,
    },
    /// The key has no slot, or can't be routed by ranges.
    Unroutable,
    /// The two spans are not neighbors, left and right, or one of them is empty.
    NotAdjacent,
    /// No member has this address, or that member is leaving or only routes.
    NoSuchMember {
        /// The address of the call.
        address: String,
    },
    /// The shard is pinned to another address than the target of the move, or than the other half
    /// of the merge.
    Pinned {
        /// The shard.
        span: Span,
    },
    /// The shard has used up its epochs. See
    /// [`spare_epochs`](crate::node::NodeBuilder::spare_epochs).
    OutOfEpochs {
        /// The shard.
        span: Span,
    },
    /// The move was cancelled, or another change of the shard overtook it. The target does not have
    /// the shard.
    CalledOff,
    /// The member lost its session before it had left, or could not store its journal. The leases
    /// of any shards that it still had have ended, unless they are durable.
    TermLost,
    /// The member has left, or was dropped.
    Stopped,
    /// The time to wait has passed. A change that was asked for may still happen.
    TimedOut,
    /// The member has no term, and serves no shard until it has one again. Only
    /// [`check_within`](super::Cluster::check_within) says so.
    NoTerm,
    /// The other members or the clients don't reach the member at its address, so it takes no
    /// shard. Only [`check_within`](super::Cluster::check_within) says so.
    #[non_exhaustive]
    Unreachable {
        /// The address of its listener.
        address: String,
    },
    /// The member serves no key yet: its shards are on their way, or wait for the term of a dead
    /// member. Only [`check_within`](super::Cluster::check_within) says so.
    NotServing,
    /// The appends of the journal take longer than the limit of
    /// [`check_within`](super::Cluster::check_within).
    #[non_exhaustive]
    SlowCommits {
        /// The time of the slow append, or of the wait for it so far.
        delay: Duration,
    },
    /// The member could not [listen](super::ClusterBuilder::listen), or the others have refused it.
    #[cfg(feature = "network")]
    Network(NetworkError),
}

impl fmt::Display for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BadOption { reason } => f.write_str(reason),
            Self::Build(error) => write!(f, "could not build the node: {error}"),
            Self::Thread(error) => write!(f, "could not start a thread: {error}"),
            Self::Store(error) => error.fmt(f),
            Self::NotFounded { name } => write!(
                f,
                "the store has no cluster {name:?}: check the store's address, and that it has that name too. Found a new \
                 cluster once, by `Cluster::found` or `tenure cluster found`. If the store has lost it, call \
                 `ClusterBuilder::recover`"
            ),
            Self::AlreadyFounded => f.write_str(
                "the store has a cluster already: join it, and found a cluster only once, not at each start",
            ),
            Self::OtherFingerprint => f.write_str(
                "the store has a cluster with another name, routing, `epoch_bits`, `key_hash` or hash seed: build the node like \
                 the others, or use another store",
            ),
            Self::AddressTaken { address } => write!(
                f,
                "another running member has the address {address}: give each member an address that leads to it alone, \
                 such as the IP address of its pod, and not that of a load balancer or a Service"
            ),
            Self::OtherJournal { has_journal: true } => {
                f.write_str("the cluster has a journal: join without `lose_locks_on_crash`")
            }
            Self::OtherJournal { has_journal: false } => f.write_str(
                "the cluster has no journal: join with `lose_locks_on_crash`, or stop all members and call `recover` on an empty store",
            ),
            Self::OtherProtocol => f.write_str(
                "members of an earlier release are running: stop all of them, and then start all with this release",
            ),
            Self::NoJournals => f.write_str(
                "the store keeps no journals: implement `Store::keeps_journals` and the methods for streams. For a cluster \
                 without a journal, choose `lose_locks_on_crash`",
            ),
            Self::NoTransport => f.write_str(
                "others could not call this member: make it `listen`, which needs the feature `network`. If your own protocol \
                 carries the calls, choose `own_transport`",
            ),
            Self::Pinned { span } => write!(f, "the shard {span} is pinned: `unpin` it first"),
            Self::RolledBack { highest_epoch } => write!(
                f,
                "the store was emptied or rolled back, so locks and tokens could be granted twice: call \
                 `ClusterBuilder::recover`, and join again; epochs had reached {highest_epoch} at least"
            ),
            Self::Damaged { index } => write!(
                f,
                "entry {index} in the store is damaged, or belongs to another program: check the store's name"
            ),
            Self::Format { found } => write!(
                f,
                "the store has entries of format {found}: update this program"
            ),
            Self::Node(error) => write!(f, "the node refused a change of the cluster: {error}"),
            Self::NoSuchShard { span } => {
                write!(f, "no shard has the span {span}: take one from `routes`")
            }
            Self::Unroutable => f.write_str("no shard can have this key: see `Routing` for the keys that a node takes"),
            Self::NotAdjacent => {
                f.write_str("the left span must end where the right one begins, and neither may be empty")
            }
            Self::NoSuchMember { address } => write!(
                f,
                "no member has the address {address:?}, or it takes no shards: take one from `routes`"
            ),
            Self::OutOfEpochs { span } => write!(
                f,
                "the shard {span} has used up its epochs: restart all members with `spare_epochs` if they lack that option"
            ),
            Self::CalledOff => {
                f.write_str("the move was called off or overtaken: look at `routes`, and ask again")
            }
            Self::TermLost => f.write_str(
                "the member lost its term or its store before it had left; of the shards that it still had, only durable leases are left",
            ),
            Self::Stopped => f.write_str("the member has stopped: join again"),
            Self::TimedOut => f.write_str("the time to wait has passed; the change may still happen"),
            Self::NoTerm => f.write_str("the member has no term, and tries to join again: see `last_error`"),
            Self::Unreachable { address } => write!(
                f,
                "callers don't reach this member at {address}, so it takes no shard: check that the address leads here, \
                 the firewall, and the certificate"
            ),
            Self::NotServing => f.write_str("the member serves no key yet: wait for its shards"),
            Self::SlowCommits { delay } => write!(
                f,
                "an append of the journal takes {delay:.1?} or more: check the store, and see `last_error`"
            ),
            #[cfg(feature = "network")]
            Self::Network(error) => error.fmt(f),
        }
    }
}

impl Error for ClusterError {}

impl From<StoreError> for ClusterError {
    fn from(error: StoreError) -> Self {
        Self::Store(Arc::new(error))
    }
}

impl From<ShardError> for ClusterError {
    fn from(error: ShardError) -> Self {
        Self::Node(Arc::new(error))
    }
}

#[cfg(feature = "network")]
impl From<NetworkError> for ClusterError {
    fn from(error: NetworkError) -> Self {
        Self::Network(error)
    }
}
