//! The error of a wait for a journal.

use std::fmt;

use crate::routing::{NotServed, ShardState};
use crate::types::FencingToken;

/// The reason why a lock or a change is not known to be durable; see
/// [`LogReplica`](crate::node::LogReplica).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DurableError {
    /// The lock is over: it has expired, was released or revoked, or has not survived a change of
    /// the leader.
    #[non_exhaustive]
    Lost {
        /// Its fencing token.
        token: FencingToken,
    },
    /// The session has expired or was closed.
    SessionOver,
    /// This node does not lead the shard, or has stopped leading it during the wait. Only the next
    /// leader knows what has committed.
    #[non_exhaustive]
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch that this node knows, or 0.
        epoch: u64,
    },
    /// The journal has committed nothing for [too long](crate::node::LogBuilder::patience). The
    /// change is in effect on this node, and may still commit.
    Stalled,
    /// The shard has no journal, or the manager is no node.
    NoJournal,
    /// Every handle of the manager was dropped.
    Closed,
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node has had no answer in time.
    /// Wait again.
    Unanswered,
}

pub(super) fn stalled(f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(
        "the journal has committed nothing for too long: check that its deltas reach the log and are applied, and wait again",
    )
}

impl fmt::Display for DurableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Unanswered => super::unanswered(f),
            Self::Lost { token } => write!(
                f,
                "the lock of token {token} is over, or has not survived a change of the leader: stop the work under it, and \
                 acquire it again"
            ),
            Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
            Self::SessionOver => super::SessionError::Over.fmt(f),
            Self::Stalled => stalled(f),
            Self::NoJournal => f.write_str("the shard has no journal: give it to a `LogReplica`, or to a `Cluster` with a journal"),
            Self::Closed => super::closed(f),
        }
    }
}

impl std::error::Error for DurableError {}
