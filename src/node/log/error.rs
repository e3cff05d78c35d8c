//! The errors of a log's replica.

use std::fmt;
use std::time::Duration;

use crate::error::Remedy;
use crate::routing::{ShardError, Span};

/// The reason why a [`LogReplica`](crate::node::LogReplica) has refused a call, or can't do its
/// work.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogError {
    /// An entry was skipped, or a snapshot was not installed.
    #[non_exhaustive]
    Gap {
        /// The index that has to come next.
        expected: u64,
        /// The index that was passed.
        found: u64,
    },
    /// The replicas have not applied the same entries.
    ///
    /// An earlier entry was applied before it had committed, or with other bytes. The error does
    /// not say which replica is wrong: if that one leads, the sound ones report it.
    ///
    /// Start the faulty replica again, from the log or from the snapshot of a sound one. If it has
    /// led, the others refuse its entries. Have all replicas apply those indexes without bytes. The
    /// locks that it granted as that leader are lost.
    #[non_exhaustive]
    Diverged {
        /// The index of the entry that shows it.
        index: u64,
    },
    /// The bytes are no entry of a `LogReplica`.
    NotAnEntry,
    /// The bytes are no snapshot of a `LogReplica`, or of a bare journal.
    NotASnapshot,
    /// The entry or snapshot belongs to another log.
    #[non_exhaustive]
    WrongLog {
        /// The id of that log.
        log: u64,
    },
    /// The node has a replica of that log already.
    #[non_exhaustive]
    Duplicate {
        /// The id of the log.
        log: u64,
    },
    /// The span belongs to another log.
    #[non_exhaustive]
    OtherLog {
        /// The span.
        span: Span,
        /// The id of that log.
        log: u64,
    },
    /// The node at that address has another log that begins with these keys, so this log grants
    /// nothing. If the two have one id, one of them has started empty.
    ///
    /// Stop that node, and remove it from the listeners' peers, or start it with the right log.
    /// This log then serves again. If both have granted, first wait for the longest TTL: their
    /// holders know nothing of each other.
    #[non_exhaustive]
    RivalLog {
        /// A span that the other log begins with.
        span: Span,
        /// The id of that log.
        log: u64,
        /// The address of its node.
        address: String,
    },
    /// The log has no shard that fits the call.
    #[non_exhaustive]
    NoSuchShard {
        /// The span that was passed.
        span: Span,
    },
    /// A shard without a journal is open on the node. A transaction would take its locks there for
    /// durable.
    #[non_exhaustive]
    Unjournaled {
        /// Its span.
        span: Span,
    },
    /// This replica does not lead the log. If its lead has ended during a change, that change is
    /// either made in full or not at all.
    #[non_exhaustive]
    NotLeader {
        /// The name of the last replica that has claimed the log, if there is one.
        leader: Option<u64>,
    },
    /// No caller has asked this replica for its proposals, for ten times its base timeout.
    NotProposed,
    /// A proposal has not come back, for ten times the base timeout.
    NotCommitted,
    /// A proposal for another log was put into this one.
    #[non_exhaustive]
    Misrouted {
        /// The id of the log that it was for.
        log: u64,
    },
    /// The target of a move has not answered, for ten times the base timeout.
    #[non_exhaustive]
    Unanswered {
        /// The id of that log.
        log: u64,
        /// If so, the move continues by itself. Otherwise nothing has moved.
        has_left: bool,
    },
    /// The log has the deltas of a bare journal, and the replica was built
    /// without [`above_epoch`](crate::node::LogBuilder::above_epoch).
    UnknownEpoch,
    /// The bytes are damaged or foreign, the node has refused a change of its shards, or a shard
    /// has few epochs left.
    Shard(ShardError),
    /// Commits take longer than the limit of
    /// [`check_within`](crate::node::LogReplica::check_within).
    #[non_exhaustive]
    SlowCommits {
        /// The time of the slow commit, or of the wait for it so far.
        delay: Duration,
    },
}

impl LogError {
    /// Returns what to do next. [`Elsewhere`](Remedy::Elsewhere) means the leader of the log.
    #[must_use]
    pub fn remedy(&self) -> Remedy {
        match self {
            Self::NotLeader { .. } => Remedy::Elsewhere,
            Self::NotProposed
            | Self::NotCommitted
            | Self::SlowCommits { .. }
            | Self::Unanswered { .. }
            | Self::Shard(
                ShardError::NoAuthority
                | ShardError::OutOfMemory
                | ShardError::Overlaps { .. }
                | ShardError::StaleEpoch { .. },
            ) => Remedy::Retry,
            _ => Remedy::Fix,
        }
    }
}

impl From<ShardError> for LogError {
    fn from(error: ShardError) -> Self {
        Self::Shard(error)
    }
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gap { expected, found } => write!(
                f,
                "the next index is {expected}, not {found}: `apply` each index from 1 on, with no bytes for an entry that \
                 is no proposal, or `install` the snapshot that replaces them"
            ),
            Self::Diverged { index } => write!(
                f,
                "entry {index} shows that the replicas have not applied the same entries: `apply` only what has \
                 committed, and all of it, and start the faulty replica again from a sound snapshot"
            ),
            Self::NotAnEntry => f.write_str(
                "the bytes are no proposal of a `LogReplica`: pass those unchanged, and no bytes for any other entry",
            ),
            Self::NotASnapshot => {
                f.write_str("the bytes are no snapshot: pass those of `LogReplica::snapshot`")
            }
            Self::WrongLog { log } => write!(
                f,
                "the bytes belong to log {log}: give all replicas of a log the same id, and propose to the log that \
                 `Proposal::log` names"
            ),
            Self::Duplicate { log } => write!(
                f,
                "the node has a replica of log {log} already: clone that one, or give each log an id of its own"
            ),
            Self::OtherLog { span, log } => write!(
                f,
                "log {log} has {span}: give each key to one log at first, and bring it to another one by `move_to`"
            ),
            Self::RivalLog { span, log, address } => write!(
                f,
                "{address} has another log, with the id {log}, that begins with {span} too: stop the wrong log and \
                 remove its nodes from the peers. Give each key to one log at first, and move it by `move_to`"
            ),
            Self::NoSuchShard { span } => write!(
                f,
                "the log has no shard for {span}: see `LogReplica::shards`, and merge or move shards first"
            ),
            Self::Unjournaled { span } => write!(
                f,
                "the shard of {span} is open without a journal: close it and give it to a log, or use another node for it"
            ),
            Self::NotLeader { leader: None } => {
                f.write_str("no replica has claimed the log: call `elected` on one of them")
            }
            Self::NotLeader { leader: Some(leader) } => write!(
                f,
                "this replica does not lead the log, which {leader} has claimed last: repeat the call on the leader, or \
                 call `elected`"
            ),
            Self::NotProposed => f.write_str(
                "the replica's proposals are not taken: call `next_proposal` in a loop, and propose each one",
            ),
            Self::NotCommitted => f.write_str(
                "the replica's proposals do not come back: check that they reach the log, and that this replica gets \
                 each entry by `apply`, its own too",
            ),
            Self::Misrouted { log } => write!(
                f,
                "a proposal for log {log} was put into this one: propose to the log that `Proposal::log` names"
            ),
            Self::Unanswered { log, has_left } => write!(
                f,
                "log {log} does not answer, and {}: check that it has a leader, and that each proposal reaches the log \
                 that `Proposal::log` names",
                if *has_left { "the move continues when it does" } else { "nothing has moved" }
            ),
            Self::UnknownEpoch => f.write_str(
                "the log has the deltas of a bare journal: build the replica with `above_epoch`, and the highest epoch that \
                 you have given its shards",
            ),
            Self::Shard(error) => error.fmt(f),
            Self::SlowCommits { delay } => write!(
                f,
                "a commit takes {delay:.1?} or more: check the log's disks, its network and its quorum"
            ),
        }
    }
}

impl std::error::Error for LogError {}
