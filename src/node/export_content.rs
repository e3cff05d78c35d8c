//! The content of an export: the locks of a shard that moves, and the records of their holders.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::ended_transactions::{ShardEnds, TransactionEnd, fingerprint};
use super::released_locks::{Released, Rest};
use super::stored_record::{LockDetails, RecordRole};
use crate::checkpoint::Content;
use crate::queue::{LockName, Numbering, Steps, TransactionPhase};
use crate::routing::Span;
use crate::types::{Epoch, HolderId, Key, SlabMap, Token};

/// The leases of a shard, on their way to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exported {
    pub(crate) span: Span,
    pub(crate) epochs: Epochs,
    pub(crate) content: Content,
    /// The names of the keys that need one to be routed, sorted by key.
    pub(crate) names: Vec<(Key, Arc<[u8]>)>,
    /// The leases that were transferred, sorted by key and token. If one comes back to the node of
    /// its transaction, that must still count it as lost.
    pub(crate) transferred: Vec<(Key, Token)>,
    pub(crate) holders: SavedHolders,
}

/// The epochs of a shard before and after its move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Epochs {
    pub(crate) source: Epoch,
    pub(crate) next: Epoch,
}

/// The holders of the leases in an export. Each list is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedHolders {
    /// The names that introspection shows, and those of the keys that may outlast their records.
    /// None is needed to route its key.
    pub(crate) labels: Vec<(Key, Arc<[u8]>)>,
    pub(crate) records: Vec<SavedRecord>,
    pub(crate) sessions: Vec<SavedSession>,
    /// For the leases that were entered more than once.
    pub(crate) holds: Vec<(LockName, Numbering)>,
    /// Only at a takeover, with times from now. An export has them among its records.
    pub(crate) ends: ShardEnds,
    /// Only at a takeover: the smallest spans that had the locks that are lost.
    pub(crate) homes: SlabMap<LockName, Span>,
}

/// A session with an id, in an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedSession {
    pub(crate) id: HolderId,
    /// Its TTL. If it is over, the time for which it is still remembered.
    pub(crate) ttl: Duration,
    /// Zero if it was closed. [`EXPIRED`], without a lease, if it has expired.
    pub(crate) remaining: Duration,
    /// Its leases in the shard, sorted.
    pub(crate) leases: Vec<LockName>,
}

/// The record of a transaction, a set, a lease or a call in an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedRecord {
    pub(crate) id: HolderId,
    pub(crate) role: RecordRole,
    pub(crate) ttl: Duration,
    pub(crate) age: Option<u64>,
    pub(crate) phase: TransactionPhase,
    /// For how long the manager renews its locks.
    pub(crate) renewed_for: Duration,
    /// For how long it is remembered without a lock and without a further call.
    pub(crate) kept_for: Duration,
    /// Its locks in the shard, sorted. Those that the export lacks are lost.
    pub(crate) locks: Vec<(LockName, Steps)>,
    pub(crate) undone: Vec<Range<u64>>,
    /// The [`fingerprint`]s of the locks that it has given up in force, sorted, each with its rest.
    pub(crate) released: Vec<(u64, Rest)>,
    /// The tokens that its locks had before upgrades, sorted. The bytes of an export have them
    /// among the released ones.
    pub(crate) earlier: Vec<(LockName, Vec<Token>)>,
    /// Those of its locks that have any, sorted.
    pub(crate) details: Vec<(LockName, Box<LockDetails>)>,
}

impl SavedRecord {
    /// One without locks.
    pub(crate) fn new(id: HolderId, ttl: Duration, kept_for: Duration) -> Self {
        Self {
            id,
            role: RecordRole::Transaction,
            ttl,
            age: None,
            phase: TransactionPhase::Active,
            renewed_for: Duration::ZERO,
            kept_for,
            locks: vec![],
            undone: vec![],
            released: vec![],
            earlier: vec![],
            details: vec![],
        }
    }

    /// Adds an end of the same transaction.
    pub(crate) fn add_end(&mut self, end: &TransactionEnd, kept_for: Duration) {
        self.phase = self.phase.later(end.phase());
        self.kept_for = self.kept_for.max(kept_for);
        self.released.extend(end.notes());
        if let Some(lost) = end.lost()
            && let Err(at) = (self.locks).binary_search_by_key(&lost.0, |((key, _), _)| *key)
        {
            self.locks.insert(at, (lost, Steps::new()));
        }
    }

    /// Counts the earlier tokens as released. Without a journal, no upgrade is undone.
    pub(super) fn settle_upgrades(&mut self) {
        for ((key, _), tokens) in std::mem::take(&mut self.earlier) {
            for token in tokens {
                self.released.push((fingerprint((key, token)), vec![]));
            }
        }
        self.released = Released::from_slice(&self.released).to_vec();
    }
}

impl SavedHolders {
    pub(super) fn is_empty(&self) -> bool {
        let Self {
            labels,
            records,
            sessions,
            holds,
            ends,
            homes,
        } = self;
        labels.is_empty()
            && records.is_empty()
            && sessions.is_empty()
            && holds.is_empty()
            && ends.is_empty()
            && homes.is_empty()
    }

    pub(crate) fn is_sorted(&self) -> bool {
        self.labels.is_sorted_by(|one, next| one.0 < next.0)
            && self.records.is_sorted_by(|one, next| one.id < next.id)
            && self.sessions.is_sorted_by(|one, next| one.id < next.id)
            && self.holds.is_sorted_by(|one, next| one.0 < next.0)
            && self.records.iter().all(|saved| {
                saved.locks.is_sorted_by(|one, next| one.0.0 < next.0.0)
                    && saved.details.is_sorted_by(|one, next| one.0 < next.0)
            })
            && self.sessions.iter().all(|saved| saved.leases.is_sorted())
    }
}

impl Exported {
    pub(super) fn is_empty(&self) -> bool {
        self.keys().next().is_none() && self.content.ranges.is_empty() && self.holders.is_empty()
    }

    /// The keys that are held, under a lock-delay, or have a limit. One may come several times.
    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        let held = self.content.leases.iter().map(|lease| lease.key);
        held.chain(self.content.marked_keys())
    }
}

/// The time that is left of a session that has expired. Unlike a close, that does not end it on
/// other nodes.
pub(crate) const EXPIRED: Duration = Duration::from_nanos(1);
