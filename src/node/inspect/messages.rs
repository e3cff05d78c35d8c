//! The requests of an inspection, and their replies. `format.rs` has their bytes.
//!
//! A request without an [`InspectionTask`] only asks its receiver what it serves, which is cheap. A
//! task is for one node and some of its spans. Any other node says what it serves instead, and so
//! does that one if it has lost one of these spans.

use std::time::Duration;

use super::found::{Deadlock, HotKey, Lock, RowId};
use super::query::Query;
use super::roster::Roster;
use super::spans::SpanSet;
use crate::routing::Span;
use crate::types::{HolderId, Key};

/// The bytes that a message has for its spans.
pub(super) const SPAN_BYTES: usize = 64 << 10;
/// The bytes that a reply has for its items.
pub(super) const ITEM_BYTES: usize = 160 << 10;
/// The most hints of a reply.
pub(super) const MOST_HINTS: usize = 256;
/// The most clients of a reply.
pub(super) const MOST_CLIENTS: usize = 512;
/// The most blockers of a waiter.
pub(super) const MOST_BLOCKERS: usize = 16;
/// The most waits of a deadlock.
pub(super) const MOST_WAITS: usize = 64;

/// Names a request. A retry has the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InspectionId {
    pub(super) origin: u64,
    pub(super) broadcast: u64,
    pub(super) number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InspectionRequest {
    pub(super) id: InspectionId,
    /// The position to which it was sent.
    pub(super) position: Vec<u8>,
    pub(super) task: Option<InspectionTask>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InspectionTask {
    /// The origin of the node that it is for.
    pub(super) node: u64,
    pub(super) spans: SpanSet,
    pub(super) slice: Slice,
    pub(super) question: InspectionQuestion,
}

/// How far the scan of a node has come (`scan.rs`). It begins at the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Slice {
    pub(super) part: u64,
    /// The table counts as 2^`bits` classes of keys.
    pub(super) bits: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InspectionQuestion {
    List(ListQuestion),
    /// So many of the keys with the most waiters.
    Hot(usize),
    Deadlocks,
    /// The names of keys that were waited for.
    Names(Vec<Key>),
    /// The clients with origins above that one.
    Clients(Whom, Option<u64>),
    /// The node, and its shards from the one whose index is the part of the slice.
    Shards,
    End(EndSubject, IfPrepared),
}

/// Chooses among clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Whom {
    /// Those that have a lock or a wait, or have called lately.
    Active,
    Label(String),
    Origin(u64),
}

/// What is to be ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndSubject {
    Holder(HolderId),
    /// The holders of the client with that origin.
    Client(u64),
    /// The reply only confirms that earlier ends are durable.
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListQuestion {
    pub(super) query: Query,
    pub(super) rows: RowFilter,
    /// The page ends here at the latest, by what other replies have brought.
    pub(super) last: Option<RowId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RowFilter {
    All,
    /// Each with its blockers.
    Waiters,
    /// The locks of prepared transactions.
    Prepared,
    /// Sorted.
    Only(Vec<RowId>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InspectionReply {
    pub(super) id: InspectionId,
    /// The origin of the node that replies.
    pub(super) node: u64,
    pub(super) body: InspectionBody,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InspectionBody {
    Located(NodeLocation),
    /// For all spans of the task. It goes on at that slice, if there is one.
    Found(Findings, Option<Slice>),
    Ending(EndProgress),
}

/// What a node serves, and knows about others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeLocation {
    pub(super) serves: SpanSet,
    /// The name under which it leads logs.
    pub(super) leader: Option<u64>,
    pub(super) hints: Vec<NodeHint>,
    /// The hints are from a map of all shards.
    pub(super) knows_all: bool,
    /// Set by a member of a cluster.
    pub(super) roster: Option<Roster>,
}

/// A position at which some node may be found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeHint {
    pub(super) position: Vec<u8>,
    pub(super) leader: Option<u64>,
}

/// A lock in a reply. Only a waiter has blockers, and only if they were asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListedLock {
    pub(super) lock: Lock,
    pub(super) blockers: Vec<RowId>,
    pub(super) has_more_blockers: bool,
}

/// Each question fills one of the lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) items: Vec<ListedLock>,
    /// Rows behind this one were left out.
    pub(super) last: Option<RowId>,
    pub(super) hot: Vec<HotKey>,
    pub(super) deadlocks: Vec<Deadlock>,
    pub(super) names: Vec<(Key, Vec<u8>)>,
    pub(super) census: Census,
    /// In the order of their origins.
    pub(super) clients: Vec<ClientTally>,
    /// Clients behind the last of these were left out.
    pub(super) has_more_clients: bool,
    pub(super) report: Option<ReportedNode>,
}

/// What a client has on one node, or on all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClientTally {
    pub(super) origin: u64,
    pub(super) label: String,
    pub(super) locks: u64,
    /// Those of the locks that prepared transactions have.
    pub(super) prepared: u64,
    pub(super) waits: u64,
    pub(super) oldest: Option<Duration>,
    pub(super) silent_for: Option<Duration>,
}

/// What a node says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReportedNode {
    pub(super) origin: u64,
    pub(super) label: String,
    pub(super) leases: u64,
    pub(super) shards: Vec<OwnShard>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnShard {
    pub(super) span: Span,
    pub(super) epoch: u64,
    pub(super) is_frozen: bool,
}

/// Counts the locks whose names neither their keys nor the table have, for a list by prefix.
///
/// A scan finds a coordinator's lock in its record and again in the table, maybe in another slice.
/// Only the record can have its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Census {
    /// Those in the table.
    pub(super) leases: u64,
    /// Those in records that have their names.
    pub(super) told: u64,
    /// Those in the other records.
    pub(super) untold: u64,
    /// The waiters and blocked keys without names.
    pub(super) others: u64,
}

impl Census {
    pub(super) fn add(&mut self, other: Self) {
        self.leases = self.leases.saturating_add(other.leases);
        self.told = self.told.saturating_add(other.told);
        self.untold = self.untold.saturating_add(other.untold);
        self.others = self.others.saturating_add(other.others);
    }

    /// The locks without any name. Named ones that end during the scan can't hide the `untold`.
    pub(super) fn unnamed(self) -> u64 {
        let held = self.leases.saturating_sub(self.told).max(self.untold);
        held.saturating_add(self.others)
    }
}

/// How far a node has come with an end. A retry of its request gets the same counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EndProgress {
    pub(super) counts: EndCounts,
    pub(super) confirmed: SpanSet,
    /// Some spans wait for their journals. Otherwise the rest has failed.
    pub(super) is_pending: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EndCounts {
    pub(super) locks: u64,
    pub(super) waits: u64,
    pub(super) was_prepared: bool,
    /// The client has more holders than one request ends.
    pub(super) has_more: bool,
}

/// What an end does to a transaction that is prepared on the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfPrepared {
    Spare,
    End,
}
