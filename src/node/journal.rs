//! Journals: the locks of shards as entries of a `LogReplica`'s log, or of a member's stream.
//!
//! A journal ships the *state* of what has changed, and no order of effects. So a grant only notes
//! its key.
//!
//! 1. *Note* (`notes.rs`, `table/changes.rs`): a change of a key, a space or a holder is marked as
//!    dirty before its call returns. The holders' records keep their own notes
//!    (`records.rs`).
//! 2. *Cut* (`cut.rs`, `holders.rs`): the leader reads the noted state, compares it with the
//!    *image* (the committed state of the shard), and makes a *delta* of the differences. The
//!    records add most of their changes as *operations* on single leases (`delta/operation.rs`).
//! 3. *Apply* (`log.rs`, `sequence.rs`, `image.rs`): each replica, the leader too, applies a
//!    committed delta to its image.
//! 4. *Wait* (`waits.rs`): a caller learns that the image has its lock.
//! 5. *Take over* (`takeover.rs`): an image becomes an export, and is imported.
//!
//! One delta at a time is in flight. So the leader's image is exactly what the next delta will be
//! applied to, and only notes pile up while the log stalls: one for each key that has or had a
//! lock. `pace.rs` decides when the next one is cut.
//!
//! # A shard on its leader
//!
//! - *New*: it was taken over, split, merged, thawed, or given a higher epoch. The next cut names
//!   the versions that it continues, and is then in flight.
//! - *Idle*: the next cut has the differences, if there are any, and is then in flight. The shard
//!   may also become new again.
//! - *In flight*: there is no cut. The shard is idle once its delta is applied.
//!
//! The shard is closed if its own delta is ignored, or if any other delta changes its image. Then
//! another node has taken it over.
//!
//! # Why a durable lock has no second holder
//!
//! 1. A wait succeeds only if the image has the lock, after a *round* of cuts that began after the
//!    wait.
//! 2. All replicas apply the same deltas in the same order. A delta applies only to the version
//!    before it. The first one of an epoch names the versions that it continues. So a leader whose
//!    image was behind changes no image, and ends no wait.
//! 3. A lock leaves the image only if the leader, which had it, has found it over. A cut and the
//!    close of a shard exclude each other, so no cut takes a closed shard for an empty one.
//! 4. A delta has each key, and each space, as it was at one moment. So no image has two locks that
//!    exclude each other. An operation adds a lease only if the image has none against it, or
//!    if it replaces them all.
//! 5. A replica counts the leader's times from its own apply, which comes after the cut. So no lock
//!    ends earlier there. `time_updates.rs` limits how much later it ends.
//! 6. A lead takes its notes and its uncommitted changes with it when it ends. So do the records
//!    of its shards.
//!
//! # Locks
//!
//! In their order: the node's lock for changes of shards; a journal's state; the calls of
//! holders; the locks of records (`node/holder_records.rs`); a queue or a space; the notes of all
//! threads; the map of shards; a journal's inbox. No waker runs under any of them.

mod backlog;
mod cut;
mod delta;
pub(super) mod format;
mod holders;
mod image;
mod listed;
mod log;
mod notes;
mod pace;
mod reading;
mod records;
mod row;
mod sequence;
mod takeover;
mod time_updates;
mod waits;

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use self::cut::CutRound;
pub(crate) use self::delta::operation::OperationHead;
pub(super) use self::delta::operation::{DeltaOperation, Frees, Operations, PlainGrant};
pub(crate) use self::delta::{
    Delta, DeltaSource, EpochBase, HolderChange, HolderHeader, Home, LockSteps, RecordName,
    Section, SectionChanges, SessionState, Start, Version,
};
pub(super) use self::format::ReadParts;
use self::image::Image;
use self::notes::JournalInbox;
pub(super) use self::notes::note_range;
pub(crate) use self::records::{Likely, NotedEnd, ShardCut};
pub(crate) use self::row::{FullRow, KeyRow};
pub(crate) use self::sequence::EntryEdges;
use self::sequence::Sequence;
use self::time_updates::TimeUpdates;
use super::handler::NodeHandler;
use super::telemetry::BacklogProbe;
use crate::engine::Engine;
use crate::routing::{Span, SpanMap};
use crate::sync::{AtomicBool, Mutex};
use crate::table::HeldName;
use crate::types::{Epoch, Key, Timestamp};

/// One journal.
pub(crate) struct JournalCore {
    /// Distinguishes its deltas from those of all other journals.
    origin: u64,
    /// Orders the journals of a process by age. Addresses would give another order in each run.
    pub(super) serial: u64,
    state: Mutex<JournalState>,
    inbox: Mutex<JournalInbox>,
    /// Set while a cut reads.
    is_cutting: AtomicBool,
    probe: BacklogProbe,
}

/// Omits the images, which may have millions of locks.
impl fmt::Debug for JournalCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("serial", &self.serial)
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct JournalState {
    images: SpanMap<Image>,
    /// The spans that have left this log, with their last epochs here. Their late deltas are
    /// ignored.
    forgotten: SpanMap<Epoch>,
    /// The versions of the deltas that could not be applied.
    gaps: SpanMap<Version>,
    sequence: Sequence,
    /// Its log applies a delta only to the images that the cut has seen.
    is_chained: bool,
    /// An alarm will purge the images.
    is_purging: bool,
    led: SpanMap<Led>,
    /// The shards among those whose epoch no delta has named yet.
    new: BTreeSet<Span>,
    cuts: u64,
    /// The number of attempts at a delta.
    readings: u64,
    in_flight: Option<InFlight>,
    round: Option<CutRound>,
    /// This many shards are being imported. They are led already, and their keys would look free.
    takeovers: usize,
    time_updates: TimeUpdates,
}

/// A shard that the journal leads.
#[derive(Debug, Default)]
struct Led {
    epoch: Epoch,
    pins: NamePins,
    /// The last of the [`JournalState::readings`] that has had it.
    reading: u64,
}

/// Keep the names of the keys in an image, so that the note of a release can be routed
/// (`table/names`).
type NamePins = HashMap<Key, HeldName, foldhash::fast::RandomState>;

/// The delta of the last cut, until it is applied.
#[derive(Debug)]
struct InFlight {
    /// The spans of its sections, but for some that the journal has stopped leading.
    spans: Vec<Span>,
    /// The spans that the journal has stopped leading since.
    interrupted: SpanMap<()>,
    /// Sorted when they are first searched.
    keys: Vec<Key>,
    cut_at: Timestamp,
}

/// The operations on the journals of a node.
#[derive(Clone, Copy)]
pub(crate) struct JournalHandler<'e> {
    engine: &'e Engine,
    node: NodeHandler<'e>,
}

impl<'e> JournalHandler<'e> {
    pub(super) fn new(engine: &'e Engine, node: NodeHandler<'e>) -> Self {
        Self { engine, node }
    }
}

impl Engine {
    /// `None` unless a shard of the node has or had a journal.
    #[inline]
    pub(super) fn journals(&self) -> Option<JournalHandler<'_>> {
        self.table.has_journals().then(|| self.node().journals())
    }
}
