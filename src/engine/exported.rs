//! The content of an export: the locks of a shard that moves, and the records of their holders.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::Receipt;
use crate::checkpoint::{Bounds, Content};
use crate::queue::{LockName, Numbering, Phase, Steps};
use crate::routing::Span;
use crate::types::{HolderId, Key};

/// The leases of a shard, on their way to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exported {
    pub(crate) span: Span,
    /// The epoch that the shard had, and the one that it gets.
    pub(crate) epochs: (u64, u64),
    pub(crate) content: Content,
    /// The names of the keys that need one to be routed, sorted by key.
    pub(crate) names: Vec<(Key, Arc<[u8]>)>,
    /// The leases that were transferred, sorted by key and token. If one comes back to the node of
    /// its transaction, that must still count it as lost.
    pub(crate) transferred: Vec<(Key, u64)>,
    pub(crate) holders: Holders,
}

/// The holders of the leases in an export. Each list is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holders {
    /// The names that introspection shows, of the keys that need none to be routed.
    pub(crate) labels: Vec<(Key, Arc<[u8]>)>,
    pub(crate) transactions: Vec<SavedTransaction>,
    pub(crate) sessions: Vec<SavedSession>,
    /// For the leases that were entered more than once.
    pub(crate) entries: Vec<(LockName, Numbering)>,
    pub(crate) receipts: Vec<(Receipt, Duration)>,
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

/// A transaction in an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedTransaction {
    pub(crate) id: HolderId,
    pub(crate) ttl: Duration,
    pub(crate) age: Option<u64>,
    pub(crate) phase: Phase,
    /// For how long the manager renews its locks.
    pub(crate) renewed_for: Duration,
    /// For how long it is remembered without a lock and without a further call.
    pub(crate) kept_for: Duration,
    /// Its locks in the shard, sorted. Those that the export lacks are lost.
    pub(crate) locks: Vec<(LockName, Steps)>,
    pub(crate) undone: Vec<Range<u64>>,
    /// Sorted; see [`Part::released`](crate::queue::Part). Each with its pieces that may still be
    /// held.
    pub(crate) released: Vec<(u64, Vec<Bounds>)>,
    /// Sorted; see [`Part::earlier`](crate::queue::Part). The bytes of an export have them among
    /// the released ones.
    pub(crate) earlier: Vec<(LockName, Vec<u64>)>,
}
