//! The states of a shard, and the errors about shards.

use std::fmt;

use super::Span;

/// The state of a shard on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ShardState {
    /// It is served here.
    Open,
    /// It is about to move. It keeps its leases, but does not change them.
    Frozen,
    /// It is not served here: it was closed, or never opened.
    Closed,
    /// The key belongs to no shard under the node's [`Routing`](crate::node::Routing), or not to
    /// the shard whose handle was asked.
    Unrouted,
}

/// The key's shard is not served here. Nothing was changed.
///
/// The errors of operations on leases have a variant with the same fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NotServed {
    /// The state of the shard.
    pub state: ShardState,
    /// The last epoch that the shard has had here, or 0.
    pub epoch: u64,
}

/// The reason why a shard could not be opened, closed, moved, split or merged.
///
/// Nothing was changed, but for [`OutOfMemory`](Self::OutOfMemory).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardError {
    /// No shard of this node can have that span, or two spans do not meet.
    BadSpan {
        /// The span.
        span: Span,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The epoch is 0, or too high for the node's
    /// [`epoch_bits`](crate::node::NodeBuilder::epoch_bits).
    BadEpoch {
        /// The epoch that was passed.
        epoch: u64,
        /// The highest epoch.
        max: u64,
    },
    /// The epoch is not above one that a part of the span has had, or was exported for.
    StaleEpoch {
        /// The epoch that was passed.
        epoch: u64,
        /// The epoch that it has to be above.
        known: u64,
    },
    /// Another shard of this node has a part of the span, and is open or frozen.
    Overlaps {
        /// The span that was passed.
        span: Span,
        /// That of the other shard.
        other: Span,
        /// The epoch of the other shard.
        epoch: u64,
    },
    /// The shard is not in a state that allows the operation.
    NotInState {
        /// Its span.
        span: Span,
        /// Its state.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
    /// This node knows of something later than the export: a higher epoch, or a later export.
    StaleExport {
        /// The epoch that the shard had when it was exported.
        source_epoch: u64,
        /// The later epoch.
        known: u64,
    },
    /// This node has imported the export before.
    RepeatedExport,
    /// The export is from a node with another cluster name, routing, hash seed or number of epoch
    /// bits.
    ForeignExport,
    /// The export was made for another epoch.
    WrongEpoch {
        /// The epoch that was passed.
        epoch: u64,
        /// The epoch of the export.
        exported_for: u64,
    },
    /// The bytes do not begin as an export does.
    NotAnExport,
    /// The export has a format that this version does not know.
    Format {
        /// Its format.
        found: u32,
        /// The latest one that this version reads.
        known: u32,
    },
    /// The checksum does not match: the bytes were cut off or changed.
    Damaged,
    /// The checksum matches, but no shard can have this content.
    Malformed {
        /// What is wrong.
        reason: String,
    },
    /// The node's [term](crate::Node::extend_term) is over, so it can't take leases.
    NoAuthority,
    /// There is no memory for the leases. After a failed freeze the shard is frozen, but can only
    /// be thawed or closed.
    OutOfMemory,
    /// The node was built without [shard terms](crate::node::NodeBuilder::with_shard_terms).
    NoShardTerms,
    /// The bytes are no [forwarded](crate::Node::forward_with) call or answer of this cluster.
    BadMessage {
        /// What is wrong, and what to do.
        reason: &'static str,
    },
    /// The message is of a node or a client with another version of the protocol. Different
    /// versions don't work together: stop them all, and then start them all with one version.
    OtherProtocol,
    /// The bytes do not begin as a delta or a snapshot of a journal does.
    NotADelta,
    /// The journal lacks a delta before this one, or lacked it and has not caught up since.
    #[non_exhaustive]
    Gap {
        /// The span of its shard.
        span: Span,
        /// Its epoch.
        epoch: u64,
        /// Its number in that epoch.
        number: u64,
    },
    /// The shard has another journal than the call needs, or has none.
    #[non_exhaustive]
    OtherJournal {
        /// Its span.
        span: Span,
    },
    /// The node belongs to a [`Cluster`](crate::node::cluster::Cluster), which alone changes its
    /// shards. Or it belongs to a `Group`, which has all shards, or to a `Client`, which has none.
    Managed,
    /// A [`LogReplica`](crate::node::LogReplica) alone changes these shards, and no shard opens
    /// without a journal on its node.
    ManagedByLog,
    /// A warning of a health check: the shard is running out of epochs. It works as usual until
    /// none is left. See [`spare_epochs`](crate::node::NodeBuilder::spare_epochs).
    #[non_exhaustive]
    FewEpochs {
        /// The shard.
        span: Span,
        /// The number of epochs above its own.
        left: u64,
        /// Whether the node has its spare epochs already.
        are_spare: bool,
    },
}

impl Span {
    /// Like [`join`](Self::join), for the arguments of a split or a merge.
    pub(crate) fn join_or_fail(&self, right: &Self) -> Result<Self, ShardError> {
        let reason = "it is empty, or does not start where the left span ends";
        self.join(right)
            .ok_or_else(|| ShardError::bad_span(right, reason))
    }
}

impl ShardError {
    pub(crate) fn bad_span(span: &Span, reason: &'static str) -> Self {
        let span = span.clone();
        Self::BadSpan { span, reason }
    }

    pub(crate) fn malformed(reason: impl fmt::Display) -> Self {
        let reason = reason.to_string();
        Self::Malformed { reason }
    }
}

impl fmt::Display for ShardState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Open => "open",
            Self::Frozen => "frozen",
            Self::Closed => "closed",
            Self::Unrouted => "unrouted",
        })
    }
}

impl fmt::Display for NotServed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.state, self.epoch) {
            (ShardState::Unrouted, _) => f.write_str(
                "the key is not in this shard, or the node's routing has no shard for it: ask the key's own \
                 shard, with a kind of key that the routing takes (for ranges: a long name itself, not its `Key`)",
            ),
            (_, 0) => f.write_str(
                "the key's shard has never been open on this node: open it, or ask the node that serves it (on a \
                 client, query with `holder_async` or `holders_async`; with a `LogReplica`, see its `check`)",
            ),
            (ShardState::Open, epoch) => write!(
                f,
                "the key's shard is open at epoch {epoch}, but its term has lapsed: try again when the term is \
                 renewed, or ask the node that has taken the shard over"
            ),
            (ShardState::Frozen, epoch) => write!(
                f,
                "the key's shard is frozen at epoch {epoch}, because it is moving: try again soon, on the node \
                 that serves it then"
            ),
            (state, epoch) => write!(
                f,
                "the key's shard is {state} on this node, where its last epoch was {epoch}: ask the node that \
                 serves it"
            ),
        }
    }
}

impl fmt::Display for ShardError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BadSpan { span, reason } => {
                write!(f, "{span} can't be used, since {reason}: pass another span")
            }
            Self::BadEpoch { epoch: 0, .. } => f.write_str("there is no epoch 0: count from 1"),
            Self::BadEpoch { epoch, max } => write!(
                f,
                "epoch {epoch} is out of range: choose from 1 to {max}, or restart the nodes with `spare_epochs` if they \
                 lack that option"
            ),
            Self::FewEpochs { span, left, are_spare } => write!(
                f,
                "the shard of {span} has {left} epochs left, and each failover takes one: {}",
                if *are_spare {
                    "no higher tokens exist, so change to a new cluster, and reset the tokens in your resources"
                } else {
                    "restart the nodes one at a time with `spare_epochs`"
                }
            ),
            Self::StaleEpoch { epoch, known } => write!(
                f,
                "epoch {epoch} is not above {known}, which this node knows for the shard: drop the request if \
                 it is an old one, or use a higher epoch"
            ),
            Self::Overlaps { span, other, epoch } => write!(
                f,
                "this node has the shard of {other} at epoch {epoch}, which overlaps {span}: name that shard, \
                 or close it first"
            ),
            Self::NotInState { span, state, epoch } => write!(
                f,
                "the shard of {span} is {state} on this node, at epoch {epoch}: {}",
                match state {
                    ShardState::Open => "freeze it first",
                    ShardState::Frozen => "thaw it first",
                    _ => "open it first, or ask the node that serves it",
                }
            ),
            Self::StaleExport {
                source_epoch,
                known,
            } => write!(
                f,
                "the export is of epoch {source_epoch}, but this node knows epoch {known}: drop it"
            ),
            Self::RepeatedExport => f.write_str("the export has been imported here already: drop it"),
            Self::ForeignExport => f.write_str(
                "the export or delta is from another cluster: give all nodes the same name, routing, `key_hash`, `hash_seed` and \
                 `epoch_bits`",
            ),
            Self::WrongEpoch {
                epoch,
                exported_for,
            } => write!(
                f,
                "the export was made for epoch {exported_for}, not {epoch}: get the export of this move, or \
                 open the shard without its leases"
            ),
            Self::NotAnExport => f.write_str("the bytes are no export: pass those of `Export::to_bytes`"),
            Self::Format { found, known } => write!(
                f,
                "the export or delta has format {found}, and this version reads formats 1 to {known}: upgrade this node"
            ),
            Self::Damaged => f.write_str("the export or delta is damaged or incomplete: have it sent again"),
            Self::Malformed { reason } => write!(
                f,
                "no shard can have the content of this export or delta ({reason}): have its node make it again"
            ),
            Self::NotADelta => f.write_str("the bytes are no delta or snapshot of a journal: pass those that the log has stored"),
            Self::Gap { span, epoch, number } => write!(
                f,
                "the journal lacks what comes before delta {number} of epoch {epoch} for {span}: apply the entries of \
                 the log in their order, or a snapshot of another replica"
            ),
            Self::OtherJournal { span } => write!(
                f,
                "the shard of {span} is not led by this journal: move it into this log first, with `snapshot_of`"
            ),
            Self::Managed => f.write_str(
                "the shards of a member or a client can't be changed through its node: call `split`, `merge`, \
                 `move_shard` or `leave` of a `Cluster`, or build a node of your own",
            ),
            Self::ManagedByLog => f.write_str(
                "a log manages the shards of this node: give the span to a `LogReplica`, and call its `split`, `merge`, \
                 `move_to` or `hand_over`",
            ),
            Self::NoAuthority => f.write_str("the node's term is over: call `extend_term` first"),
            Self::NoShardTerms => f.write_str("the shards of this node have no terms: build it `with_shard_terms`"),
            Self::OtherProtocol => f.write_str(
                "the message has another version of the protocol: stop all nodes and clients, and then start them all \
                 with one version of tenure",
            ),
            Self::BadMessage { reason } => write!(f, "the node can't take this message: {reason}"),
            Self::OutOfMemory => f.write_str(
                "out of memory for the shard's leases: free some memory, and thaw the shard if it is frozen",
            ),
        }
    }
}

impl std::error::Error for NotServed {}
impl std::error::Error for ShardError {}
