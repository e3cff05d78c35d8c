//! The requests of clients, the replies of nodes, and the entries of the logs.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::rows::{Change, Row};

/// The TTL of all locks. It has to outlast an election.
pub(crate) const TTL: Duration = Duration::from_secs(30);

/// A request to the leader of the shard that has `key`. Repeating it is harmless.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) key: String,
    pub(crate) action: Action,
}

/// `id` names the owner of a lease, or a transaction. With `last`, a lock is on the range
/// `key..=last`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Takes an exclusive lease, and answers when it is durable.
    Acquire {
        id: u64,
    },
    Release {
        token: u64,
        wait: bool,
    },
    /// Takes a lock for a transaction. With `wait` it answers when the lock is durable; `Prepare`
    /// always does.
    Lock {
        id: u64,
        last: Option<String>,
        mode: Access,
        wait: bool,
    },
    Validate(Held),
    Prepare {
        id: u64,
        lock: Held,
    },
    /// Releases the transaction's locks, and answers when that is durable for this one.
    Commit {
        id: u64,
        lock: Held,
        wait: bool,
    },
    Abort {
        id: u64,
    },
    Change(Change),
    /// Splits the shard at the key. The keys from there on leave its group, as a [`ShardSnapshot`].
    Split {
        group: usize,
    },
    /// Gives a shard to a group that has no keys yet.
    Take {
        group: usize,
        snapshot: ShardSnapshot,
    },
    Status,
    Contender(Contender),
}

/// A lock that was granted on the request's key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) last: Option<String>,
    pub(crate) token: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Access {
    Exclusive,
    Shared,
    IntentionExclusive,
}

pub(crate) type Reply = Result<Answer, Refusal>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    Token(u64),
    Row(Row),
    Snapshot(ShardSnapshot),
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

/// The leader of a shard, and the times from its election until its first commit and until it
/// served the shard.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) node: usize,
    pub(crate) group: usize,
    pub(crate) term: u64,
    pub(crate) until_commit: Duration,
    pub(crate) until_served: Duration,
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

/// A shard on its way from one group's log to another's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ShardSnapshot {
    pub(crate) keys: Keys,
    pub(crate) epoch: u64,
    pub(crate) locks: Bytes,
    pub(crate) rows: BTreeMap<String, Row>,
}

/// An entry of a group's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    Noop,
    /// A delta of the journal.
    Locks(Bytes),
    Change(String, Change),
    Split(String),
    /// The shard that starts at this key leaves the group.
    Give(String),
    Take(ShardSnapshot),
    Contender(String, Contender),
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The benchmark's contender takes or releases a lock with a log entry of its own. It has no
/// deadlines, modes, waiters or tokens.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Contender {
    pub(crate) id: u64,
    pub(crate) takes: bool,
}

impl Contender {
    pub(crate) fn apply(self, key: String, table: &mut HashMap<String, u64>) -> Reply {
        match table.get(&key) {
            Some(owner) if *owner != self.id => return Err(Refusal::Busy),
            _ if self.takes => table.insert(key, self.id),
            _ => table.remove(&key),
        };
        Ok(Answer::Token(self.id))
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Load {
    /// That many locks in one message.
    Together(u32),
    /// That many locks one after the other, as a transaction takes them while it reads. The
    /// contender grants when it applies an entry, so it waits for each. The journal waits once, at
    /// `prepare`.
    InTurn(u32),
}

/// One round of the benchmark. `load.rs` runs it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Round {
    pub(crate) has_journal: bool,
    pub(crate) load: Load,
    pub(crate) callers: u64,
}
