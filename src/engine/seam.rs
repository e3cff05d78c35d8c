//! The seam between the core and a node.
//!
//! The core grants, queues and expires leases. A node (`src/node`) adds shards that move, journals,
//! and calls to other nodes. It calls the core directly. The core knows it only by what is in this
//! folder, so it compiles without `src/node`, and a program without a `Node` links none of that.
//!
//! | file | the core asks | without a node |
//! |---|---|---|
//! | `gates.rs` | Is this key served here? Has its lease left? | each key is served |
//! | `positions.rs` | In which span does this lock lie? | `None` |
//! | `journaling.rs`, `commit.rs` | Note this change. Say when it is durable. | `None` |
//! | `records.rs` | Let the record of a holder follow. | `None` |
//! | `coordination.rs`, `op.rs` | Take these locks on any node. | `None` |
//! | this file | A term has lapsed or is back. The engine closes. | `None` |
//!
//! The gates are data that the node writes, since each grant reads one. The others are traits,
//! which no fast path calls. `node/seam.rs`, `node/holder_records/seam.rs` and
//! `node/client/seam.rs` implement them.

mod commit;
pub(crate) mod coordination;
mod gates;
mod journaling;
mod op;
mod positions;
mod records;

use std::any::Any;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::task::Waker;

pub(crate) use self::commit::{Commit, CommitFailure};
use self::coordination::Coordination;
pub(crate) use self::gates::{EngineShards, ShardHandler};
pub(crate) use self::journaling::{JournalHost, NotedHolder, RangeChange, RangeNoted};
pub(crate) use self::op::GuardOp;
pub(crate) use self::records::RecordHost;
use super::Engine;
use crate::routing::Span;
use crate::sync::{Arc, hint};
use crate::table::Layout;
use crate::types::Tick;

/// A coordinator tells so many bytes of a name that no node needs for routing.
pub(crate) const LONGEST_TOLD: usize = 160;

/// The node of an engine.
pub(crate) trait EngineHost<L: Layout>: JournalHost<L> + Any + Send + Sync {
    fn coordination(&self) -> Option<&dyn Coordination>;
    fn has_transport(&self) -> bool;
    /// Stops the gates of the shards whose terms are over at that tick. Returns whether there were
    /// any, and the next end of a term.
    fn stop_lapsed(&self, engine: &Engine<L>, tick: Tick) -> (bool, Tick);
    /// The term of the shards in the span, or of all, was renewed after a lapse.
    fn term_is_back(&self, engine: &Engine<L>, span: Option<&Span>);
    /// The engine closes. The caller wakes the result.
    fn close(&self) -> Vec<Waker>;
}

/// An engine's reference to its node. It is set once, before a shard opens.
pub(super) struct Seam<L: Layout>(OnceLock<Attached<L>>);

struct Attached<L: Layout> {
    host: Box<dyn EngineHost<L>>,
    records: Arc<dyn RecordHost<L>>,
}

impl<L: Layout> Seam<L> {
    pub(super) fn new() -> Self {
        Self(OnceLock::new())
    }

    pub(super) fn host(&self) -> Option<&dyn EngineHost<L>> {
        Some(&*self.0.get()?.host)
    }
}

impl<L: Layout> Engine<L> {
    pub(crate) fn attach(&self, host: Box<dyn EngineHost<L>>, records: Arc<dyn RecordHost<L>>) {
        debug_assert!(self.shards().is_node(), "a node's engine has routes");
        let is_first = self.seam.0.set(Attached { host, records }).is_ok();
        debug_assert!(is_first, "an engine has one node");
    }

    /// `None` on a manager without a node.
    pub(crate) fn host(&self) -> Option<&dyn EngineHost<L>> {
        self.seam.host()
    }

    /// `None` on a manager without a node.
    pub(crate) fn records(&self) -> Option<&dyn RecordHost<L>> {
        Some(&*self.seam.0.get()?.records)
    }

    /// Lets all later calls take their locks by the coordinator. No shard is open yet, so a call
    /// that is under way finds nothing to grant.
    pub(crate) fn start_coordinating(&self, tells_names: bool) {
        if tells_names {
            self.table.start_telling_names();
        }
        self.coordinates.store(true, Ordering::SeqCst);
        self.begins_slowly.store(true, Ordering::SeqCst);
        self.observers.start_coordinating();
    }

    /// Whether the node can send messages to others.
    pub(crate) fn has_transport(&self) -> bool {
        self.host().is_some_and(EngineHost::has_transport)
    }

    /// The coordinator, if the guards take their locks by it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn coordinator(&self) -> Option<&dyn Coordination> {
        if !self.coordinates.load(Ordering::Relaxed) {
            return None;
        }
        hint::unlikely();
        self.host()?.coordination()
    }
}
