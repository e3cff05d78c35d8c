//! The shards of a member on its node: makes the node follow the map, and writes the owner's steps
//! into a draft.
//!
//! The node changes only after the member has *read* the step in the log. Freezing is the
//! exception, and comes before the step. A frozen shard thaws only when the log has it at a later
//! epoch with the same owner. An earlier entry that hands it over, and whose outcome was unknown,
//! can then no longer be appended: its index is taken.
//!
//! While the term has lapsed, shards are still closed and exported: the log decides whether a
//! hand-over takes effect. No shard opens, changes or is imported then. A node that has no term
//! treats a jump of the epoch as a sign of another owner, and would end the locks of a merged or
//! thawed shard.
//!
//! # Reclaiming
//!
//! When a session ends, its shards stay on the node, which has no term. If the map still has such a
//! shard under that session, at the node's epoch or one step on, then no other node has served it.
//! So its locks are still the only ones on their keys. The member's next session takes it in an
//! entry of its own, as `Changing`. It closes each shard that another entry has taken first. Only
//! then does the node get a term again.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::blobs::{self, Blobs};
use super::commands::Writer;
use super::hooks::Answer;
use super::journaled::Journaled;
use super::map::Map;
use super::pacing::Pacing;
use super::pending_hooks::PendingHooks;
use super::record::{BlobRange, Phase, Record, bounds};
use super::shared::{Shared, Term};
use super::term::TERMS_TO_TRY;
use super::{ClusterError, SessionId, Store};
use crate::collections::map::Entry;
use crate::collections::{SortedMap, SortedSet};
use crate::node::{Export, Node, ShardError, Span};
use crate::{DurableError, Flush, Timestamp};

/// After so many failures in a row to store exports, their moves are cancelled.
const UPLOAD_TRIES: u32 = 3;

/// Then no shard is frozen for a while, which doubles with each further failure. Each try uses up
/// two epochs. The same backoff applies to a single shard whose hook or last delta has failed.
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const DOUBLINGS: u32 = 8;

pub(super) struct LocalShards {
    shared: Arc<Shared>,
    session: SessionId,
    /// The earlier sessions, until their shards are reclaimed or closed.
    former: Vec<SessionId>,
    /// The term of `session` has yet to reach the node.
    is_withheld: bool,
    /// The last renewal of the node's term, if that term is lost.
    lost: Option<Timestamp>,
    /// The epoch of each shard that is open or frozen on the node.
    held: SortedMap<Span, u64>,
    frozen: SortedMap<Span, Stage>,
    pacing: Pacing,
    /// The blob ranges that were read, with the exports that have yet to be imported. A shard
    /// without an export has lost its leases.
    received: SortedMap<BlobRange, HashMap<Span, Export>>,
    pending_hooks: PendingHooks,
    /// How often the hand-over of a shard has failed in a row, and when its backoff ends.
    refusals: SortedMap<Span, (u32, Timestamp)>,
    journaled: Option<Journaled>,
    /// The shards whose locks are in this session's stream, and whose hook is complete.
    ready: SortedSet<Span>,
    /// The changes that the last member waits for before it leaves.
    last_flushes: Option<Vec<Flush>>,
    failed_uploads: u32,
    backoff_until: Timestamp,
}

/// How far the move of a frozen shard has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Frozen,
    /// Its export is in the store.
    Sent(BlobRange),
    /// Its export or its last delta could not be stored.
    Stuck,
    /// Its hook has failed.
    Refused,
}

impl LocalShards {
    pub(super) fn new(
        shared: Arc<Shared>,
        session: SessionId,
        writer: Option<Arc<Writer>>,
    ) -> Self {
        let mut journaled = writer.map(Journaled::new);
        if let Some(journaled) = &mut journaled {
            journaled.switch_session(session);
        }
        Self {
            shared,
            session,
            former: Vec::new(),
            is_withheld: true,
            lost: None,
            held: SortedMap::new(),
            frozen: SortedMap::new(),
            pacing: Pacing::default(),
            received: SortedMap::new(),
            pending_hooks: PendingHooks::default(),
            refusals: SortedMap::new(),
            journaled,
            ready: SortedSet::new(),
            last_flushes: None,
            failed_uploads: 0,
            backoff_until: Timestamp::ZERO,
        }
    }

    /// Records that the session is over.
    pub(super) fn record_loss(&mut self, term: Option<Term>) {
        self.lost = self.lost.or(term.map(|term| term.renewed));
    }

    /// Whether the member has been cut off for so long that it should send its waiters elsewhere.
    /// With a journal it keeps its locks instead.
    pub(super) fn is_overdue(&self) -> bool {
        let shared = &self.shared;
        let due = self
            .lost
            .map(|renewed| renewed.saturating_add(TERMS_TO_TRY * shared.term));
        !shared.has_journal && due.is_some_and(|due| shared.node.precise_now() >= due)
    }

    /// Closes all shards, so that none is reclaimed.
    pub(super) fn release(&mut self) -> Result<(), ShardError> {
        close_all(&self.shared.node)?;
        if let Some(journaled) = &self.journaled {
            journaled.forget(self.held.keys());
        }
        self.held.clear();
        self.frozen.clear();
        Ok(())
    }

    /// Continues with the member's next session.
    pub(super) fn switch_session(&mut self, session: SessionId) {
        self.former.push(mem::replace(&mut self.session, session));
        self.is_withheld = true;
        self.received.clear();
        self.ready.clear();
        if let Some(journaled) = &mut self.journaled {
            journaled.switch_session(session);
        }
    }

    pub(super) fn is_reclaiming(&self) -> bool {
        self.is_withheld
    }

    /// Whether the session has the stream that it needs, if any, to enter the map.
    pub(super) fn has_stream(&self) -> bool {
        let journaled = self.journaled.as_ref();
        journaled.is_none_or(|journaled| journaled.writer().has_begun(self.session))
    }

    pub(super) fn is_handing_over(&self, map: &Map) -> bool {
        let journaled = self.journaled.as_ref();
        journaled.is_some_and(|journaled| journaled.is_handing_over(map))
    }

    /// Whether the stream has all that was done before the first call. Fails if the store has not
    /// taken it in time.
    pub(super) fn is_flushed(&mut self) -> Result<bool, ClusterError> {
        if self.journaled.is_none() {
            return Ok(true);
        }
        let flush_all = || {
            self.held
                .keys()
                .map(|span| self.shared.node.flush(span))
                .collect()
        };
        let flushes = self.last_flushes.get_or_insert_with(flush_all);
        while let Some(flushed) = flushes.last().and_then(Flush::now) {
            if flushed == Err(DurableError::Stalled) {
                return Err(ClusterError::TermLost);
            }
            flushes.pop();
        }
        Ok(flushes.is_empty())
    }

    /// Makes the node follow the map. `is_over` returns whether no holder relies on the leases in a
    /// blob range any more.
    pub(super) fn follow(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        map: &Map,
        is_over: impl Fn(BlobRange) -> bool,
    ) -> Result<(), ClusterError> {
        let result = self.close_departed(map).and_then(|()| {
            self.pending_hooks.follow(map, self.session);
            if !self.run_term(map) {
                return Ok(());
            }
            self.open_and_change(map)?;
            self.adopt(store, map);
            self.import(store, map, is_over)?;
            self.freeze(map)?;
            self.export(store, blobs, map)
        });
        match result {
            // The term has just lapsed. A later round continues, or closes all shards.
            Ok(()) | Err(ShardError::NoAuthority) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The shards of this session that are not `Served`.
    fn unsettled<'m>(&self, map: &'m Map) -> impl Iterator<Item = &'m Record> + use<'m> {
        let session = self.session;
        map.shards
            .unsettled()
            .filter(move |record| record.owner == session)
    }

    fn has(&self, record: &Record) -> bool {
        self.held.get(&record.span) == Some(&record.epoch)
    }

    fn hold(&mut self, span: &Span, epoch: u64) {
        self.held.insert(span.clone(), epoch);
        self.frozen.remove(span);
    }

    /// Closes the shards that another session has now.
    pub(super) fn close_departed(&mut self, map: &Map) -> Result<(), ShardError> {
        let max_epoch = self.shared.node.max_epoch();
        let is_own = |record: &Record| {
            record.owner == self.session
                || self.former.contains(&record.owner)
                    && reclaimed(record, self.session).epoch <= max_epoch
        };
        // A shard that has left and is on its way back has a later epoch, and is not `Changing`.
        let stays = |span: &Span| {
            map.shards.find(span).is_some_and(|record| {
                is_own(record)
                    && (record.epoch == self.held[span] || record.phase == Phase::Changing)
            })
        };
        let has_left = |span: &&Span| !stays(span);
        let departed: Vec<_> = if self.is_withheld {
            self.held.keys().filter(has_left).cloned().collect()
        } else {
            self.frozen.keys().filter(has_left).cloned().collect()
        };
        if !departed.is_empty() {
            self.shared.node.close_all(&departed)?;
        }
        for span in departed {
            let epoch = self.held.remove(&span);
            self.frozen.remove(&span);
            self.refusals.remove(&span);
            match (&mut self.journaled, epoch) {
                (Some(journaled), Some(epoch)) if !self.is_withheld => {
                    journaled.depart(span, epoch);
                }
                (Some(journaled), _) => journaled.forget([&span]),
                (None, _) => {}
            }
        }
        if let Some(journaled) = &mut self.journaled {
            journaled.forget_departed(map, self.session);
            journaled.raise_format(map);
        }
        Ok(())
    }

    /// Gives the node its term once the map has each of its shards under this session. Returns
    /// whether it has that term.
    fn run_term(&mut self, map: &Map) -> bool {
        let is_own = |span| {
            map.shards
                .find(span)
                .is_some_and(|record| record.owner == self.session)
        };
        if self.is_withheld && self.held.keys().all(is_own) {
            self.is_withheld = false;
            self.lost = None;
            self.former.clear();
            self.shared.run_term();
            if let Some(journaled) = &self.journaled {
                journaled.writer().resume();
            }
        }
        !self.is_withheld
    }

    /// Opens a shard that the map has as `Opening`, or whose export is lost.
    fn open(&mut self, span: &Span, epoch: u64) -> Result<(), ShardError> {
        match &mut self.journaled {
            Some(journaled) => journaled.lead(span, epoch),
            None => self.shared.node.open(span, epoch),
        }
    }

    fn open_and_change(&mut self, map: &Map) -> Result<(), ShardError> {
        let shared = Arc::clone(&self.shared);
        let node = &shared.node;
        for record in self.unsettled(map) {
            let span = &record.span;
            let epoch = record.epoch;
            let needs_hook = match record.phase {
                Phase::Opening | Phase::Changing if self.has(record) => continue,
                Phase::Opening => true,
                Phase::Changing => self.frozen.contains_key(span),
                _ => continue,
            };
            if needs_hook && !self.pending_hooks.may_serve(&shared, map, record) {
                continue;
            }
            match record.phase {
                // With some time left, so that the term outlasts the call.
                _ if !shared.has_term_for(shared.term / 16) => break,
                Phase::Opening => self.open(span, epoch)?,
                _ if self.frozen.contains_key(span) => node.thaw(span, epoch)?,
                _ if self.held.contains_key(span) => node.raise_epoch(span, epoch)?,
                _ => self.reshape(map, record)?,
            }
            self.hold(span, epoch);
        }
        Ok(())
    }

    /// Splits or merges, so that the node has that shard. Of a split, the left half comes first.
    fn reshape(&mut self, map: &Map, record: &Record) -> Result<(), ShardError> {
        let span = &record.span;
        let epoch = record.epoch;
        let next = map.shards.at(bounds(span).1).map(|next| &next.span);
        if let Some(right) = next
            && let Some(whole) = span.join(right)
            && self.held.contains_key(&whole)
        {
            self.shared.node.split(span, right, epoch)?;
            self.held.remove(&whole);
            self.hold(right, epoch);
            return Ok(());
        }
        // Spans sort by their starts. Only the left half has the same start, so it may be on either
        // side.
        let before = self.held.range(..span).next_back();
        let near = before.into_iter().chain(self.held.range(span..).take(2));
        let halves: Vec<_> = near
            .map(|(half, _)| half.clone())
            .filter(|half| span.contains(half))
            .collect();
        // Only a foreign entry can ask for another change. The node refuses it, and the member
        // stops.
        let [left, right] = &halves[..] else {
            return self.shared.node.raise_epoch(span, epoch);
        };
        self.shared.node.merge(left, right, epoch)?;
        self.held.remove(left);
        self.held.remove(right);
        Ok(())
    }

    /// With a journal: copies the locks of the shards that are arriving or recovering into this
    /// session's stream.
    fn adopt(&mut self, store: &dyn Store, map: &Map) {
        let is_incoming =
            |record: &&Record| matches!(record.phase, Phase::Arriving(_) | Phase::Recovering(_));
        let incoming = self.unsettled(map).filter(is_incoming);
        let Some(journaled) = &mut self.journaled else {
            return;
        };
        let incoming: Vec<_> = incoming.collect();
        journaled.adopt(&self.shared, store, map, &incoming);
        let is_ready = |record: &&Record| {
            self.pending_hooks.may_serve(&self.shared, map, record) && journaled.has_stored(record)
        };
        self.ready = incoming
            .into_iter()
            .filter(is_ready)
            .map(|record| record.span.clone())
            .collect();
    }

    /// Without a journal: imports the shards that are arriving.
    fn import(
        &mut self,
        store: &dyn Store,
        map: &Map,
        is_over: impl Fn(BlobRange) -> bool,
    ) -> Result<(), ShardError> {
        if self.journaled.is_some() {
            return Ok(());
        }
        let mut blob_ranges = SortedMap::<_, Vec<_>>::new();
        for record in self.unsettled(map) {
            if let Some(blob_range) = record.blob_range().filter(|_| !self.has(record)) {
                blob_ranges.entry(blob_range).or_default().push(record);
            }
        }
        self.received
            .retain(|blob_range, _| blob_ranges.contains_key(blob_range));
        // The term is renewed after the exports were made, so it outlasts every deadline that their
        // holders know.
        if blob_ranges.len() > self.received.len() && !self.shared.renew(store, self.session) {
            return Ok(());
        }
        for (blob_range, records) in blob_ranges {
            if let Entry::Vacant(unread) = self.received.entry(blob_range) {
                match blobs::fetch_exports(store, blob_range) {
                    Ok(exports) => _ = unread.insert(exports),
                    Err(error) => self.shared.report(error),
                }
            }
            for record in records {
                if !self.pending_hooks.may_serve(&self.shared, map, record) {
                    continue;
                }
                let node = &self.shared.node;
                let span = &record.span;
                let epoch = record.epoch;
                let export = self
                    .received
                    .get_mut(&blob_range)
                    .and_then(|exports| exports.remove(span));
                match export.as_ref().map(|export| node.import(export, epoch)) {
                    Some(Ok(())) => {}
                    Some(Err(ShardError::NoAuthority)) => {
                        let exports = self.received.entry(blob_range).or_default();
                        exports.extend(export.map(|export| (span.clone(), export)));
                        return Ok(());
                    }
                    _ if is_over(blob_range) && self.shared.has_term_for(Duration::ZERO) => {
                        node.open(span, epoch)?;
                    }
                    _ => continue,
                }
                self.hold(span, epoch);
            }
        }
        Ok(())
    }

    /// The target of a departing shard, if it can be handed over.
    fn target_of(&self, map: &Map, record: &Record) -> Option<SessionId> {
        match record.phase {
            Phase::Departing(target) if map.is_active(target) && self.has(record) => Some(target),
            _ => None,
        }
    }

    /// Freezes the next batch of departing shards, if it is due.
    fn freeze(&mut self, map: &Map) -> Result<(), ShardError> {
        let now = self.shared.node.precise_now();
        let is_waiting = |record: &&Record| {
            let backoff = self.refusals.get(&record.span).map(|(_, until)| *until);
            self.target_of(map, record).is_some()
                && !self.frozen.contains_key(&record.span)
                && now >= self.backoff_until.max(backoff.unwrap_or(Timestamp::ZERO))
        };
        let capacity = map.max_moves().saturating_sub(self.frozen.len());
        let waiting = self.unsettled(map).filter(is_waiting);
        let waiting: Vec<_> = waiting.take(capacity).collect();
        let batch = (self.pacing).next_batch(&self.shared, (map, self.session), &waiting);
        if !batch.is_empty() {
            self.shared.node.freeze_all(&batch)?;
            self.set_stage(&batch, Stage::Frozen);
        }
        Ok(())
    }

    /// Stores the exports of the frozen shards: one blob range for each target.
    fn export(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        map: &Map,
    ) -> Result<(), ShardError> {
        let mut targets = SortedMap::<_, Vec<_>>::new();
        for record in self.unsettled(map) {
            if let Some(target) = self.target_of(map, record)
                && self.frozen.get(&record.span) == Some(&Stage::Frozen)
                && self.may_export(map, record)?
            {
                targets.entry(target).or_default().push(record);
            }
        }
        for records in targets.values() {
            let sent = if let Some(journaled) = &self.journaled {
                journaled.send(store, blobs, records)
            } else {
                let export =
                    |record: &&Record| self.shared.node.export(&record.span, record.epoch + 1);
                let exports = records.iter().map(export).collect::<Result<Vec<_>, _>>()?;
                blobs.send_exports(store, &exports)
            };
            let stage = match sent {
                Ok(blob_range) => {
                    self.failed_uploads = 0;
                    Stage::Sent(blob_range)
                }
                Err(error) => {
                    self.shared.report(error);
                    self.failed_uploads = self.failed_uploads.saturating_add(1);
                    let Some(backoffs) = self.failed_uploads.checked_sub(UPLOAD_TRIES) else {
                        continue;
                    };
                    self.backoff_until = self.end_of_backoff(backoffs);
                    Stage::Stuck
                }
            };
            self.set_stage(records.iter().map(|record| &record.span), stage);
        }
        Ok(())
    }

    /// Whether the hook of a frozen shard is complete, and the stream has its last delta. A failure
    /// cancels the move.
    fn may_export(&mut self, map: &Map, record: &Record) -> Result<bool, ShardError> {
        let answer = self.pending_hooks.ask(&self.shared, map, record);
        let failure = match (answer, &mut self.journaled) {
            (None, _) => return Ok(false),
            (Some(Answer::Completed), None) => return Ok(true),
            (Some(Answer::Completed), Some(journaled)) => match journaled.hand_over(record)? {
                Some(Err(_)) => Stage::Stuck,
                flushed => return Ok(flushed.is_some()),
            },
            (Some(_), _) => Stage::Refused,
        };
        let span = &record.span;
        let count = self
            .refusals
            .get(span)
            .map_or(0, |(count, _)| count.saturating_add(1));
        self.refusals
            .insert(span.clone(), (count, self.end_of_backoff(count)));
        self.set_stage([span], failure);
        Ok(false)
    }

    fn end_of_backoff(&self, earlier_backoffs: u32) -> Timestamp {
        let backoff = FIRST_BACKOFF * (1 << earlier_backoffs.min(DOUBLINGS));
        self.shared.node.precise_now().saturating_add(backoff)
    }

    fn set_stage<'s>(&mut self, spans: impl IntoIterator<Item = &'s Span>, stage: Stage) {
        self.frozen
            .extend(spans.into_iter().map(|span| (span.clone(), stage)));
    }

    /// Confirms the shards that the node serves now, and hands over or keeps those that are
    /// departing.
    pub(super) fn draft(&self, map: &mut Map, base: &Map) {
        if self.is_withheld {
            // The sweeper relies on this order.
            if base.members.contains_key(&self.session) {
                self.reclaim(map);
            }
            return;
        }
        let is_refused = |record: &Record| {
            self.has(record) && self.frozen.get(&record.span) == Some(&Stage::Refused)
        };
        // A rebalancing that continued would ask for the same move again.
        if self.unsettled(map).any(is_refused)
            && !map.members.values().any(|member| member.is_leaving)
        {
            map.is_uneven = false;
        }
        let step = |record: &Record| match (record.phase, self.frozen.get(&record.span)) {
            (Phase::Arriving(_) | Phase::Recovering(_), _) if self.ready.contains(&record.span) => {
                Some(record.in_phase(Phase::Opening))
            }
            _ if !self.has(record) => None,
            (Phase::Departing(target), stage)
                if matches!(stage, Some(Stage::Stuck | Stage::Refused))
                    || !map.is_active(target) =>
            {
                Some(record.advanced(self.session, 2, Phase::Changing))
            }
            (Phase::Departing(target), Some(Stage::Sent(blob_range))) => {
                Some(record.advanced(target, 1, Phase::Arriving(*blob_range)))
            }
            (Phase::Offered(_) | Phase::Departing(_), _) => None,
            _ => Some(record.in_phase(Phase::Served)),
        };
        let steps: Vec<_> = self.unsettled(map).filter_map(step).collect();
        map.shards.extend(steps);
    }

    /// Takes the shards of the former sessions that the node still has. Both halves of a split
    /// belong to these.
    fn reclaim(&self, map: &mut Map) {
        let is_here = |record: &&Record| {
            self.former.contains(&record.owner)
                && (self.has(record)
                    || record.phase == Phase::Changing && self.overlaps(&record.span))
        };
        let shards = map.shards.iter().filter(is_here);
        let steps: Vec<_> = shards
            .map(|record| reclaimed(record, self.session))
            .collect();
        map.shards.extend(steps);
    }

    fn overlaps(&self, span: &Span) -> bool {
        let mut near = self
            .held
            .range(..span)
            .next_back()
            .into_iter()
            .chain(self.held.range(span..).next());
        near.any(|(held, _)| held.overlaps(span))
    }

    /// The blob ranges that were stored for shards that are still frozen here.
    pub(super) fn blob_ranges(&self) -> impl Iterator<Item = BlobRange> {
        self.frozen.values().filter_map(|stage| match stage {
            Stage::Sent(blob_range) => Some(*blob_range),
            _ => None,
        })
    }
}

/// The shard of a former session, under the next one. An export for the next epoch may exist if it
/// is departing.
fn reclaimed(record: &Record, session: SessionId) -> Record {
    let is_departing = matches!(record.phase, Phase::Departing(_));
    record.advanced(session, 1 + u64::from(is_departing), Phase::Changing)
}

pub(super) fn close_all(node: &Node) -> Result<(), ShardError> {
    let spans: Vec<_> = node.shards().into_iter().map(|shard| shard.span).collect();
    node.close_all(&spans)
}

impl Drop for LocalShards {
    fn drop(&mut self) {
        // It fails only without memory. It is repeated before the next term.
        let _ = close_all(&self.shared.node);
    }
}
