//! The steps by which a shard's locks get from the stream of one session into that of the next.
//!
//! A member has one [`JournalHandle`] for all its shards. Its writer stores each delta in the
//! stream of the member's session, and then applies it, which acknowledges the locks (`writer.rs`).
//! The map names one stream for each shard ([`MapRecord::stream`]):
//!
//! - `Recovering`, an earlier owner's stream: the owner reads it, and *adopts* the shard by storing
//!   its snapshot in its own stream. Next: `Opening`.
//! - `Arriving`, the sender's stream: the owner adopts the snapshot in the sender's blobs. If those
//!   are lost, it reads the stream. Next: `Opening`.
//! - `Opening`, the owner's stream: the owner leads the shard. Next: `Served`.
//! - `Served`, `Offered` and `Changing`, the owner's stream: the owner grants. Splits and merges go
//!   into its deltas.
//! - `Departing`, the owner's stream: the owner freezes the shard, waits until its last delta is
//!   applied, and stores its snapshot in blobs. Next: `Arriving`.
//!
//! When the owner's session ends, the shard is `Recovering` from the stream that the map named
//! until then. So a crash in the middle of a takeover or a move only makes that step run again.
//!
//! No heartbeat reaches a shard in transit, and a hook may take any time. So both journals *pause*
//! its time, as in an export.
//!
//! # Why a durable lock survives
//!
//! The invariant: *the stream that the map names has every change of the shard that was ever
//! acknowledged.*
//!
//! - **Stored first.** A change is acknowledged only after the store has confirmed its record,
//!   which it does only while the session lives. A member reads an owner's stream only after a read
//!   has missed that session, or after the owner has handed the shard over. So it finds each
//!   acknowledged record.
//! - **Own stream.** A member leads a shard only after it has read that the map names its own
//!   stream. While it lives, only its own entry names another, and that follows the last delta. So
//!   nothing is acknowledged in a stream that a successor would not read.
//! - **Copy first.** The map names a new stream only when that has a copy of the former one's
//!   shard. An adoption replaces all that the stream has in the span, so no lock from an earlier
//!   ownership comes back.
//! - **Reclaiming.** A member that reclaims its shards for a new session (`local_shards.rs`) first
//!   stores its whole journal in the new stream. Its writer then pauses until each shard is closed,
//!   or is named with that stream. So "own stream" and "copy first" hold here too.
//! - **Late removal.** A member forgets a shard only when the map names another stream for it. A
//!   stream is removed only when the map can never name it again (`journal/sweeper.rs`).
//! - **Based streams.** A member enters the map only when its stream has a base. So a stream
//!   without one is damaged, and the member reports that. It does not open such a shard empty.
//! - **No holes.** A store that has lost records breaks the invariant. No record is acknowledged on
//!   top of a hole (`journal/stream.rs`), and a member that notices the loss
//!   (`journal/stream_ends.rs`) stops all others with a barrier in the log (`map/log.rs`).
//!
//! A change that was not acknowledged may be lost. No holder was given a deadline beyond the
//! owner's term for it, and that term is over before a takeover. A move loses no change. So a
//! takeover need not wait for the sender's term.
//!
//! # Why a fenced member may lose its session at any time
//!
//! A member is *fenced* if it tells its callers nothing that rests on its term alone: it
//! coordinates, has no hooks, and gets calls only by its listener. The others may then evict it.
//!
//! - **Acknowledged deadlines.** Each deadline that it gives is acknowledged, so the rules above
//!   keep it. It may go on granting until it notices its eviction, but no record of those grants is
//!   confirmed.
//! - **Proof of lead.** An answer that changes nothing, such as `Held` or that of `validate`, needs
//!   a confirmed record too. One whose append began less than [`PROOF_OF_LEAD`] before will do. A
//!   successor lets more than that time pass between its read of the takeover and its first grant.
//!
//! `tests/spin/clusters/eviction.pml` checks these.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::blobs::{self, Blobs, Items};
use super::shared::SharedMember;
use crate::node::cluster::journal::commands::{MemberJournal, WriterCommand};
use crate::node::cluster::journal::stream;
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::{BlobRange, MapRecord, ShardPhase};
use crate::node::cluster::{SessionId, Store, StoreError};
use crate::node::{JournalHandle, ShardError, Span};
use crate::types::{Epoch, SlabMap};
use crate::{DurableError, Flush, Timestamp};

/// See "proof of lead" above. It bounds the records of a member that only refuses or validates.
pub(super) const PROOF_OF_LEAD: Duration = Duration::from_millis(100);
/// The same, for a successor whose clock is a tenth faster.
const END_OF_PROOF: Duration = Duration::from_millis(110);

pub(super) struct Journaled {
    writer: Arc<MemberJournal>,
    /// The shards that are arriving or recovering, and were given to the writer.
    adopted: SlabMap<Span, Adoption>,
    /// The shards that were handed over, each with the epoch of its next owner. The journal still
    /// has them.
    departed: SlabMap<Span, Epoch>,
    flushes: SlabMap<Span, LastFlush>,
}

/// The last changes of a shard that is departing at that epoch.
struct LastFlush {
    epoch: Epoch,
    flush: Flush,
}

/// Where the locks of an incoming shard are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AdoptionSource {
    stream: SessionId,
    /// The sender's snapshots, if the shard was handed over. They spare a replay of the stream.
    blob_range: Option<BlobRange>,
}

struct Adoption {
    epoch: Epoch,
    is_stored: Arc<AtomicBool>,
    /// The former owner answers for the shard no longer from then on.
    free_from: Timestamp,
}

impl Journaled {
    pub(super) fn new(writer: Arc<MemberJournal>) -> Self {
        Self {
            writer,
            adopted: SlabMap::new(),
            departed: SlabMap::new(),
            flushes: SlabMap::new(),
        }
    }

    pub(super) fn writer(&self) -> &MemberJournal {
        &self.writer
    }

    /// Continues with a new session. The shards that were in transit are in the streams that the
    /// map names.
    pub(super) fn switch_session(&mut self, session: SessionId) {
        self.writer.begin(session);
        let spans = self.adopted.keys().chain(self.departed.keys());
        self.forget(spans);
        self.adopted.clear();
        self.departed.clear();
        self.flushes.clear();
    }

    pub(super) fn forget<'s>(&self, spans: impl IntoIterator<Item = &'s Span>) {
        let mut commands = Vec::new();
        for span in spans {
            commands.push(WriterCommand::Forget(span.clone()));
        }
        self.writer.submit(commands);
    }

    /// Records that the node has closed a shard that it had at that epoch.
    pub(super) fn depart(&mut self, span: Span, epoch: Epoch) {
        self.flushes.remove(&span);
        self.writer.submit(vec![WriterCommand::Pause(span.clone())]);
        self.departed.insert(span, epoch + 1);
    }

    /// Forgets the shards that have left, once their next owner serves them or the map names
    /// another stream.
    pub(super) fn forget_departed(&mut self, map: &Map, session: SessionId) {
        let mut gone = Vec::new();
        for (span, &next_epoch) in &self.departed {
            let is_needed = map.shards.get(span).is_some_and(|record| {
                record.stream() == session
                    || (record.epoch == next_epoch && record.phase == ShardPhase::Opening)
            });
            if !is_needed {
                gone.push(span.clone());
            }
        }
        for span in &gone {
            self.departed.remove(span);
        }
        self.forget(&gone);
    }

    /// Whether a shard that has left is still in transit to a member.
    pub(super) fn is_handing_over(&self, map: &Map) -> bool {
        let mut records = self.departed.keys().filter_map(|span| map.shards.get(span));
        records.any(|record| !map.is_orphan(record))
    }

    /// Reads the locks of these arriving or recovering shards, and has the writer store them.
    pub(super) fn adopt(
        &mut self,
        shared: &SharedMember,
        store: &dyn Store,
        map: &Map,
        records: &[&MapRecord],
    ) {
        let mut sources = SlabMap::<_, Vec<_>>::new();
        for &record in records {
            debug_assert!(record.is_incoming(), "only incoming shards are adopted");
            if self.adoption(record).is_none() {
                let source = AdoptionSource {
                    stream: record.stream(),
                    blob_range: record.blob_range(),
                };
                sources.entry(source).or_default().push(record);
            }
        }
        let seen = shared.node.precise_now();
        for (&source, records) in &sources {
            match read(shared, store, map, source) {
                Ok(journal) => self.adopt_from(&journal, records, seen),
                Err(error) => shared.report(error),
            }
        }
    }

    /// Has the writer copy these shards from the journal of their former owner. This member had
    /// `seen` their records by that time.
    fn adopt_from(&mut self, journal: &JournalHandle, records: &[&MapRecord], seen: Timestamp) {
        let mut commands = Vec::new();
        for record in records {
            let span = &record.span;
            let is_stored = Arc::<AtomicBool>::default();
            // The shard may be coming back from this very stream. Then it must not be forgotten
            // later.
            self.departed.remove(span);
            let adoption = Adoption {
                epoch: record.epoch,
                is_stored: Arc::clone(&is_stored),
                free_from: match record.phase {
                    ShardPhase::Recovering(_) => seen.saturating_add(END_OF_PROOF),
                    _ => seen,
                },
            };
            self.adopted.insert(span.clone(), adoption);
            commands.push(WriterCommand::Adopt {
                span: span.clone(),
                // With a span that does not fit the routing, the writer fails on these bytes, and
                // the member stops.
                snapshot: journal.snapshot_of(span).unwrap_or_default(),
                is_stored,
            });
        }
        self.writer.submit(commands);
    }

    fn adoption(&self, record: &MapRecord) -> Option<&Adoption> {
        let adoption = self.adopted.get(&record.span);
        adoption.filter(|adoption| adoption.epoch == record.epoch)
    }

    /// Whether the stream of this session has the shard, and its former owner answers no more.
    pub(super) fn may_open(&self, record: &MapRecord, now: Timestamp) -> bool {
        self.adoption(record).is_some_and(|adoption| {
            adoption.is_stored.load(Ordering::SeqCst) && now >= adoption.free_from
        })
    }

    pub(super) fn lead(&mut self, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
        self.writer.journal.lead(span, epoch.0)?;
        self.adopted.remove(span);
        Ok(())
    }

    /// Stops the guards of a frozen shard. Returns the outcome once its last delta has one.
    pub(super) fn hand_over(
        &mut self,
        record: &MapRecord,
    ) -> Result<Option<Result<(), DurableError>>, ShardError> {
        let span = &record.span;
        let epoch = record.epoch;
        debug_assert!(
            matches!(record.phase, ShardPhase::Departing(_)),
            "the target has not accepted the shard"
        );
        if self
            .flushes
            .get(span)
            .is_none_or(|last| last.epoch != epoch)
        {
            let flush = self.writer.journal.hand_over(span)?;
            self.flushes
                .insert(span.clone(), LastFlush { epoch, flush });
        }
        Ok(self.flushes[span].flush.now())
    }

    /// Stores the snapshots of these shards in a blob range. An empty item marks its end.
    pub(super) fn send(
        &self,
        store: &dyn Store,
        blobs: &mut Blobs,
        records: &[&MapRecord],
    ) -> Result<BlobRange, StoreError> {
        let mut items = Items::default();
        for record in records {
            let snapshot = self.writer.journal.snapshot_of(&record.span);
            items.push(&snapshot.map_err(StoreError::refused)?);
        }
        items.push(&[]);
        blobs.send(store, &items)
    }
}

/// A journal with the shards of the blob range if that is complete, or else with those of the
/// stream.
fn read(
    shared: &SharedMember,
    store: &dyn Store,
    map: &Map,
    source: AdoptionSource,
) -> Result<JournalHandle, StoreError> {
    let node = &shared.node;
    if let Some(blob_range) = source.blob_range {
        let bytes = blobs::fetch(store, blob_range)?;
        let journal = JournalHandle::new(node);
        for item in blobs::items(&bytes) {
            // An empty item marks the end, so no snapshot is missing.
            if item.is_empty() {
                return Ok(journal);
            }
            if journal.apply(item).is_err() {
                break;
            }
        }
    }
    let journal = stream::replay(store, node, source.stream)?;
    // A stream that has lost its end looks whole. A loss in any other stream casts doubt on it too.
    shared.stream_ends.check(store, map)?;
    Ok(journal)
}
