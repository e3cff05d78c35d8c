//! The requests of clients, the replies of nodes, and the entries of the logs.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tenure::Remedy;
use tenure::node::Span;

use crate::raft::RaftCall;
use crate::rows::{Change, Row, Table};

/// The TTL of all locks. It has to outlast an election.
pub(crate) const TTL: Duration = Duration::from_secs(30);
/// How long a client waits for a leader's answer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// The space of the locks on ranges.
pub(crate) const SPACE: &str = "rows";

/// A message to a node.
#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Raft {
        group: u64,
        call: RaftCall,
    },
    /// A proposal of `tenure` for the log of that group. Only its leader appends it.
    Proposal {
        group: u64,
        bytes: Bytes,
    },
    /// For the leader of that key. Repeating it is harmless.
    Request(String, Action),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    Change(Change),
    Append {
        group: u64,
        entry: Entry,
    },
    MoveLocks {
        keys: Keys,
        from: u64,
        to: u64,
    },
    Status,
    /// For the checker: is this lock in force?
    Validate(Held),
}

/// A lock that was granted on the request's key, or on the range `key..=last`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) last: Option<String>,
    pub(crate) token: u64,
}

pub(crate) type Reply = Result<Answer, Refusal>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    Row(Row),
    Table(Table),
    Status(Status),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// Ask again, on the next node.
    Elsewhere,
    /// Another holder has the lock.
    Busy,
    /// The lock or its transaction has ended, or the token is stale.
    Over(String),
    Failed(String),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for Refusal {}

impl Refusal {
    pub(crate) fn failed(error: impl fmt::Display) -> Self {
        Self::Failed(error.to_string())
    }
}

/// The remedy of a guard's error says what the client does next.
macro_rules! refusals {
    ($($error:ident),*) => {$(
        impl From<tenure::$error> for Refusal {
            fn from(error: tenure::$error) -> Self {
                match error.remedy() {
                    // The guard has repeated its call already.
                    _ if matches!(error, tenure::$error::Unanswered) => Self::failed(error),
                    Remedy::Retry => Self::Busy,
                    Remedy::Over => Self::Over(error.to_string()),
                    _ => Self::failed(error),
                }
            }
        }
    )*};
}
refusals!(AcquireError, ReleaseError, TransactionError);

/// The leader of the group that has a key's locks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) node: usize,
    pub(crate) group: u64,
    pub(crate) term: u64,
}

/// The keys `start..end`. An empty `end` means no limit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Keys {
    pub(crate) start: String,
    pub(crate) end: String,
}

impl Keys {
    pub(crate) fn has(&self, key: &str) -> bool {
        *self.start <= *key && (self.end.is_empty() || *key < *self.end)
    }
}

impl From<&Keys> for Span {
    fn from(keys: &Keys) -> Self {
        Self::keys(&keys.start, &keys.end)
    }
}

/// An entry of a group's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    Noop,
    /// A proposal of `tenure`.
    Locks(Bytes),
    Change(String, Change),
    /// The rows from this key on leave the group.
    Give(String),
    /// A group without rows gets these.
    Take(Table),
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
