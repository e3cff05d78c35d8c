//! The shards of a member on its node: makes the node follow the map, and writes the owner's
//! transitions into a draft.
//!
//! The node changes only after the member has *read* the transition in the log. Freezing is the
//! exception, and comes before the transition. A frozen shard thaws only when the log has it at a
//! later epoch with the same owner. An earlier entry that hands it over, and whose outcome was
//! unknown, can then no longer be appended: its index is taken.
//!
//! While the term has lapsed, shards are still closed and exported: the log decides whether a
//! hand-over takes effect. No shard opens, changes or is imported then. A node that has no term
//! treats a jump of the epoch as a sign of another owner, and would end the locks of a merged or
//! thawed shard.
//!
//! # Reclaiming
//!
//! When a session ends, its shards stay on the node, which has no term. If the map still has such a
//! shard under that session, at the node's epoch or one transition on, then no other node has
//! served it. So its locks are still the only ones on their keys. The member's next session takes
//! it in an entry of its own, as `Changing`. It closes each shard that another entry has taken
//! first. Only then does the node get a term again.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::blobs::{self, Blobs};
use super::journaled::Journaled;
use super::pacing::Pacing;
use super::pending_hooks::PendingHooks;
use super::shared::{MemberTerm, SharedMember};
use super::term::TERMS_TO_TRY;
use crate::node::cluster::hooks::HookAnswer;
use crate::node::cluster::journal::commands::MemberJournal;
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::{BlobRange, MapRecord, ShardPhase, bounds};
use crate::node::cluster::{ClusterError, SessionId, Store};
use crate::node::pacing::backoff;
use crate::node::telemetry::ShardMovement;
use crate::node::{Export, Node, ShardError, ShardState, Span};
use crate::types::{Epoch, SlabMap};
use crate::{DurableError, Flush, Timestamp};

/// After so many failures in a row to store exports, their moves are cancelled.
const UPLOAD_TRIES: u32 = 3;

/// Then no shard is frozen for a while, which doubles with each further failure. Each try uses up
/// two epochs. The same backoff applies to a single shard whose hook or last delta has failed.
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const LONGEST_BACKOFF: Duration = Duration::from_secs(64);

pub(super) struct LocalShards {
    shared: Arc<SharedMember>,
    session: SessionId,
    /// The earlier sessions, until their shards are reclaimed or closed.
    former: Vec<SessionId>,
    /// The term of `session` has yet to reach the node.
    is_withheld: bool,
    /// The last renewal of the node's term, if that term is lost.
    lost: Option<Timestamp>,
    /// The epoch of each shard that is open or frozen on the node.
    held: SlabMap<Span, Epoch>,
    frozen: SlabMap<Span, MoveStage>,
    pacing: Pacing,
    /// The blob ranges that were read, with the exports that have yet to be imported. A shard
    /// without an export has lost its leases.
    received: SlabMap<BlobRange, SlabMap<Span, Export>>,
    pending_hooks: PendingHooks,
    /// The shards whose last hand-over has failed.
    backoffs: SlabMap<Span, Backoff>,
    journaled: Option<Journaled>,
    /// The shards whose locks are in this session's stream, and whose hook is complete.
    ready: BTreeSet<Span>,
    /// The changes that the last member waits for before it leaves.
    last_flushes: Vec<Flush>,
    /// None of them has failed.
    is_sealed: bool,
    failed_uploads: u32,
    backoff_until: Timestamp,
}

/// The pause before the next try to hand a shard over.
struct Backoff {
    /// The number of failures in a row before the last one.
    earlier_failures: u32,
    until: Timestamp,
}

/// How far the move of a frozen shard has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MoveStage {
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
        shared: Arc<SharedMember>,
        session: SessionId,
        writer: Option<Arc<MemberJournal>>,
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
            held: SlabMap::new(),
            frozen: SlabMap::new(),
            pacing: Pacing::default(),
            received: SlabMap::new(),
            pending_hooks: PendingHooks::default(),
            backoffs: SlabMap::new(),
            journaled,
            ready: BTreeSet::new(),
            last_flushes: Vec::new(),
            is_sealed: false,
            failed_uploads: 0,
            backoff_until: Timestamp::ZERO,
        }
    }

    /// Records that the session is over.
    pub(super) fn record_loss(&mut self, term: Option<MemberTerm>) {
        self.lost = self.lost.or(term.map(|term| term.renewed));
    }

    /// Whether the member has been cut off for so long that it should send its waiters elsewhere.
    /// With a journal it keeps its locks instead.
    pub(super) fn is_overdue(&self) -> bool {
        let shared = &self.shared;
        let due = self
            .lost
            .map(|renewed| renewed.saturating_add(TERMS_TO_TRY * shared.term));
        !shared.has_journal() && due.is_some_and(|due| shared.node.precise_now() >= due)
    }

    /// Closes all shards, so that none is reclaimed.
    pub(super) fn release(&mut self) -> Result<(), ShardError> {
        close_all(&self.shared.node)?;
        for span in self.held.keys() {
            self.shared.telemetry().moved(span, ShardMovement::Lost);
        }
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

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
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

    /// Freezes the shards that are open. The caller has to close them afterwards.
    fn freeze_open(&self) -> Result<(), ShardError> {
        let mut open = Vec::new();
        for shard in self.shared.node.shards() {
            if shard.state == ShardState::Open {
                open.push(shard.span);
            }
        }
        self.shared.node.freeze_all(&open)
    }

    /// With a journal: freezes all shards for good, and begins to store their last changes.
    pub(super) fn seal(&mut self) {
        let Some(journaled) = &self.journaled else {
            return;
        };
        self.is_sealed = self.freeze_open().is_ok();
        for span in self.held.keys() {
            // A shard in its last epoch can't be handed over.
            let flush = journaled.writer().journal.hand_over(span);
            self.is_sealed &= flush.is_ok();
            (self.last_flushes).push(flush.unwrap_or_else(|_| self.shared.node.flush(span)));
        }
    }

    /// Whether the stream has each lock of the shards, and they can get no other.
    pub(super) fn is_sealed(&self) -> bool {
        self.is_sealed && self.last_flushes.is_empty()
    }

    /// Whether the last changes of [`seal`](Self::seal) have an outcome. Fails if the store has not
    /// taken them in time.
    pub(super) fn is_flushed(&mut self) -> Result<bool, ClusterError> {
        let flushes = &mut self.last_flushes;
        while let Some(flushed) = flushes.last().and_then(Flush::now) {
            if flushed == Err(DurableError::Stalled) {
                return Err(ClusterError::TermLost);
            }
            self.is_sealed &= flushed.is_ok();
            flushes.pop();
        }
        Ok(flushes.is_empty())
    }

    /// Returns whether the shards have no lock and no lock-delay, and can get none any more. They
    /// may be frozen afterwards in either case, so the caller has to close them.
    pub(super) fn freeze_if_empty(&self) -> bool {
        let node = &self.shared.node;
        // This count may miss a grant. It only spares the export of many locks.
        if !node.is_empty() || self.freeze_open().is_err() {
            return false;
        }
        self.held.iter().all(|(span, &epoch)| {
            let export = node.export(span, (epoch + 1).0);
            export.is_ok_and(|export| export.is_empty() && !export.has_marked_keys())
        })
    }

    /// Makes the node follow the map. `have_leases_ended` returns whether no holder relies on the
    /// leases in a blob range any more.
    pub(super) fn follow(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        map: &Map,
        have_leases_ended: &dyn Fn(BlobRange) -> bool,
    ) -> Result<(), ClusterError> {
        debug_assert!(self.has_stream(), "the session's stream has no base");
        match self.make_transitions(store, blobs, map, have_leases_ended) {
            // The term has just lapsed. A later round continues, or closes all shards.
            Ok(()) | Err(ShardError::NoAuthority) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Makes each transition that the map asks of the node, up to the first that the node refuses.
    fn make_transitions(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        map: &Map,
        have_leases_ended: &dyn Fn(BlobRange) -> bool,
    ) -> Result<(), ShardError> {
        self.close_departed(map)?;
        self.pending_hooks.follow(map, self.session);
        if self.is_withheld {
            if !self.has_reclaimed_all(map) {
                return Ok(());
            }
            self.run_term();
        }
        debug_assert!(self.former.is_empty(), "the term runs during a reclaim");
        self.open_and_change(map)?;
        self.adopt(store, map);
        self.import(store, map, have_leases_ended)?;
        self.freeze(map)?;
        self.export(store, blobs, map)
    }

    /// The shards of this session that are not `Served`.
    fn unsettled<'m>(&self, map: &'m Map) -> impl Iterator<Item = &'m MapRecord> + use<'m> {
        let session = self.session;
        map.shards
            .unsettled()
            .filter(move |record| record.owner == session)
    }

    /// Whether the node has the shard at the record's epoch, open or frozen.
    fn is_on_node(&self, record: &MapRecord) -> bool {
        self.held.get(&record.span) == Some(&record.epoch)
    }

    /// Records that the node serves the shard at that epoch.
    fn hold(&mut self, span: &Span, epoch: Epoch) {
        debug_assert!(!self.is_withheld, "a shard opens under a withheld term");
        self.held.insert(span.clone(), epoch);
        self.frozen.remove(span);
    }

    /// Closes the shards that another session has now.
    pub(super) fn close_departed(&mut self, map: &Map) -> Result<(), ShardError> {
        let departed = self.departed(map);
        if !departed.is_empty() {
            self.shared.node.close_all(&departed)?;
        }
        let how = if self.is_withheld {
            ShardMovement::Lost
        } else {
            ShardMovement::Sent
        };
        for span in departed {
            self.shared.telemetry().moved(&span, how);
            let epoch = self.held.remove(&span);
            self.frozen.remove(&span);
            self.backoffs.remove(&span);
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
        }
        Ok(())
    }

    /// The shards on the node that are this member's no longer.
    fn departed(&self, map: &Map) -> Vec<Span> {
        // A living owner loses only the shards that it has frozen.
        let candidates: &mut dyn Iterator<Item = &Span> = if self.is_withheld {
            &mut self.held.keys()
        } else {
            &mut self.frozen.keys()
        };
        let mut departed = Vec::new();
        for span in candidates {
            if !self.may_keep(map, span) {
                departed.push(span.clone());
            }
        }
        departed
    }

    /// Whether a shard on the node is still this session's, or can be reclaimed for it.
    fn may_keep(&self, map: &Map, span: &Span) -> bool {
        let Some(record) = map.shards.find(span) else {
            return false;
        };
        let can_reclaim = self.former.contains(&record.owner)
            && reclaimed(record, self.session).epoch <= self.shared.node.last_epoch();
        if record.owner != self.session && !can_reclaim {
            return false;
        }
        // A shard that has left and is on its way back has a later epoch, and is not `Changing`.
        record.epoch == self.held[span] || record.phase == ShardPhase::Changing
    }

    /// Whether the map has each of the node's shards under this session.
    fn has_reclaimed_all(&self, map: &Map) -> bool {
        for span in self.held.keys() {
            let owner = map.shards.find(span).map(|record| record.owner);
            if owner != Some(self.session) {
                return false;
            }
        }
        true
    }

    /// Gives the node the term that was withheld, and lets the writer store its changes.
    fn run_term(&mut self) {
        self.is_withheld = false;
        self.lost = None;
        self.former.clear();
        self.shared.run_term();
        if let Some(journaled) = &self.journaled {
            journaled.writer().resume();
        }
    }

    /// Opens a shard that the map has as `Opening`, or whose export is lost.
    fn open(&mut self, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
        match &mut self.journaled {
            Some(journaled) => journaled.lead(span, epoch),
            None => self.shared.node.open(span, epoch.0),
        }
    }

    fn open_and_change(&mut self, map: &Map) -> Result<(), ShardError> {
        let shared = Arc::clone(&self.shared);
        let node = &shared.node;
        for record in self.unsettled(map) {
            let span = &record.span;
            let epoch = record.epoch;
            let needs_hook = match record.phase {
                ShardPhase::Opening | ShardPhase::Changing if self.is_on_node(record) => continue,
                ShardPhase::Opening => true,
                ShardPhase::Changing => self.frozen.contains_key(span),
                _ => continue,
            };
            if needs_hook && !self.pending_hooks.may_serve(&shared, map, record) {
                continue;
            }
            // With some time left, so that the term outlasts the call.
            if !shared.has_term_for(shared.term / 16) {
                break;
            }
            if record.phase == ShardPhase::Opening {
                self.open(span, epoch)?;
            } else if self.frozen.contains_key(span) {
                node.thaw(span, epoch.0)?;
            } else if self.held.contains_key(span) {
                node.raise_epoch(span, epoch.0)?;
            } else {
                self.reshape(map, record)?;
            }
            self.hold(span, epoch);
        }
        Ok(())
    }

    /// Splits or merges, so that the node has that shard. Of a split, the left half comes first.
    fn reshape(&mut self, map: &Map, record: &MapRecord) -> Result<(), ShardError> {
        let span = &record.span;
        let epoch = record.epoch;
        let next = map.shards.at(bounds(span).1).map(|next| &next.span);
        if let Some(right) = next
            && let Some(whole) = span.join(right)
            && self.held.contains_key(&whole)
        {
            self.shared.node.split(span, right, epoch.0)?;
            self.held.remove(&whole);
            self.hold(right, epoch);
            return Ok(());
        }
        // Spans sort by their starts. Only the left half has the same start, so it may be on either
        // side.
        let before = self.held.range(..span).next_back();
        let mut after = self.held.range(span..);
        let mut halves = Vec::new();
        for neighbor in [before, after.next(), after.next()] {
            if let Some((half, _)) = neighbor
                && span.contains(half)
            {
                halves.push(half.clone());
            }
        }
        // Only a foreign entry can ask for another change. The node refuses it, and the member
        // stops.
        let [left, right] = &halves[..] else {
            return self.shared.node.raise_epoch(span, epoch.0);
        };
        self.shared.node.merge(left, right, epoch.0)?;
        self.held.remove(left);
        self.held.remove(right);
        Ok(())
    }

    /// With a journal: copies the locks of the shards that are arriving or recovering into this
    /// session's stream.
    fn adopt(&mut self, store: &dyn Store, map: &Map) {
        let unsettled = self.unsettled(map);
        let Some(journaled) = &mut self.journaled else {
            return;
        };
        let mut incoming = Vec::new();
        for record in unsettled {
            if record.is_incoming() {
                incoming.push(record);
            }
        }
        journaled.adopt(&self.shared, store, map, &incoming);
        self.ready.clear();
        for record in incoming {
            if self.pending_hooks.may_serve(&self.shared, map, record)
                && journaled.may_open(record, self.shared.node.precise_now())
            {
                self.ready.insert(record.span.clone());
            }
        }
    }

    /// Without a journal: imports the shards that are arriving.
    fn import(
        &mut self,
        store: &dyn Store,
        map: &Map,
        have_leases_ended: &dyn Fn(BlobRange) -> bool,
    ) -> Result<(), ShardError> {
        if self.journaled.is_some() {
            return Ok(());
        }
        let mut blob_ranges = SlabMap::<_, Vec<_>>::new();
        for record in self.unsettled(map) {
            if let Some(blob_range) = record.blob_range()
                && !self.is_on_node(record)
            {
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
        for (&blob_range, records) in &blob_ranges {
            if !self.received.contains_key(&blob_range) {
                match blobs::fetch_exports(store, blob_range) {
                    Ok(exports) => _ = self.received.insert(blob_range, exports),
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
                if let Some(exports) = self.received.get_mut(&blob_range)
                    && let Some(export) = exports.remove(span)
                {
                    match node.import(&export, epoch.0) {
                        Ok(()) => {
                            self.hold(span, epoch);
                            continue;
                        }
                        Err(ShardError::NoAuthority) => {
                            exports.insert(span.clone(), export);
                            return Ok(());
                        }
                        // An export that the node refuses counts as lost.
                        Err(_) => {}
                    }
                }
                // There is no export to import. The shard opens empty, but only when no holder can
                // rely on the leases that were in it.
                if have_leases_ended(blob_range) && self.shared.has_term_for(Duration::ZERO) {
                    node.open(span, epoch.0)?;
                    self.hold(span, epoch);
                }
            }
        }
        Ok(())
    }

    /// The target of a departing shard, if it can be handed over.
    fn target_of(&self, map: &Map, record: &MapRecord) -> Option<SessionId> {
        match record.phase {
            ShardPhase::Departing(target) if map.is_active(target) && self.is_on_node(record) => {
                Some(target)
            }
            _ => None,
        }
    }

    /// Freezes the next batch of departing shards, if it is due.
    fn freeze(&mut self, map: &Map) -> Result<(), ShardError> {
        let now = self.shared.node.precise_now();
        let capacity = map.max_moves().saturating_sub(self.frozen.len());
        let mut waiting = Vec::new();
        for record in self.unsettled(map) {
            if waiting.len() == capacity {
                break;
            }
            if self.may_freeze(map, record, now) {
                waiting.push(record);
            }
        }
        let batch = self
            .pacing
            .next_batch(&self.shared, map, self.session, &waiting);
        if !batch.is_empty() {
            self.shared.node.freeze_all(&batch)?;
            for span in &batch {
                self.set_stage(span, MoveStage::Frozen);
            }
        }
        Ok(())
    }

    /// Whether the shard is departing and still open, and no backoff holds it up.
    fn may_freeze(&self, map: &Map, record: &MapRecord, now: Timestamp) -> bool {
        let backoff = self.backoffs.get(&record.span);
        self.target_of(map, record).is_some()
            && !self.frozen.contains_key(&record.span)
            && now >= self.backoff_until
            && backoff.is_none_or(|backoff| now >= backoff.until)
    }

    /// Stores the exports of the frozen shards: one blob range for each target.
    fn export(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        map: &Map,
    ) -> Result<(), ShardError> {
        let mut targets = SlabMap::<_, Vec<_>>::new();
        for record in self.unsettled(map) {
            if let Some(target) = self.target_of(map, record)
                && self.frozen.get(&record.span) == Some(&MoveStage::Frozen)
                && self.may_export(map, record)?
            {
                targets.entry(target).or_default().push(record);
            }
        }
        for records in targets.values() {
            let sent = if let Some(journaled) = &self.journaled {
                journaled.send(store, blobs, records)
            } else {
                let mut exports = Vec::new();
                for record in records {
                    exports.push(self.shared.node.export(&record.span, record.epoch.0 + 1)?);
                }
                blobs.send_exports(store, &exports)
            };
            let stage = match sent {
                Ok(blob_range) => {
                    self.failed_uploads = 0;
                    MoveStage::Sent(blob_range)
                }
                Err(error) => {
                    self.shared.report(error);
                    self.failed_uploads = self.failed_uploads.saturating_add(1);
                    let Some(backoffs) = self.failed_uploads.checked_sub(UPLOAD_TRIES) else {
                        continue;
                    };
                    self.backoff_until = self.end_of_backoff(backoffs);
                    MoveStage::Stuck
                }
            };
            for record in records {
                self.set_stage(&record.span, stage);
            }
        }
        Ok(())
    }

    /// Whether the hook of a frozen shard is complete, and the stream has its last delta. A failure
    /// cancels the move.
    fn may_export(&mut self, map: &Map, record: &MapRecord) -> Result<bool, ShardError> {
        let answer = self.pending_hooks.ask(&self.shared, map, record);
        let failure = match (answer, &mut self.journaled) {
            (None, _) => return Ok(false),
            (Some(HookAnswer::Completed), None) => return Ok(true),
            (Some(HookAnswer::Completed), Some(journaled)) => match journaled.hand_over(record)? {
                Some(Err(_)) => MoveStage::Stuck,
                Some(Ok(())) => return Ok(true),
                None => return Ok(false),
            },
            (Some(_), _) => MoveStage::Refused,
        };
        let span = &record.span;
        let earlier_failures = match self.backoffs.get(span) {
            Some(last) => last.earlier_failures.saturating_add(1),
            None => 0,
        };
        let backoff = Backoff {
            earlier_failures,
            until: self.end_of_backoff(earlier_failures),
        };
        self.backoffs.insert(span.clone(), backoff);
        self.set_stage(span, failure);
        Ok(false)
    }

    fn end_of_backoff(&self, earlier_backoffs: u32) -> Timestamp {
        let pause = backoff(FIRST_BACKOFF, earlier_backoffs, LONGEST_BACKOFF);
        self.shared.node.precise_now().saturating_add(pause)
    }

    fn set_stage(&mut self, span: &Span, stage: MoveStage) {
        debug_assert!(self.held.contains_key(span), "the node lacks the shard");
        let before = self.frozen.insert(span.clone(), stage);
        debug_assert!(
            matches!(before, None | Some(MoveStage::Frozen)),
            "a move has two outcomes"
        );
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
        let has_refused_move = self.unsettled(map).any(|record| {
            self.is_on_node(record) && self.frozen.get(&record.span) == Some(&MoveStage::Refused)
        });
        // A rebalancing that continued would ask for the same move again.
        if has_refused_move && !map.members.values().any(|member| member.is_leaving) {
            map.is_uneven = false;
        }
        let mut transitions = Vec::new();
        for record in self.unsettled(map) {
            if let Some(transition) = self.next_transition(map, record) {
                transitions.push(transition);
            }
        }
        map.shards.extend(transitions);
    }

    /// The next record of an unsettled shard of this session, if the node is ready for it.
    fn next_transition(&self, map: &Map, record: &MapRecord) -> Option<MapRecord> {
        debug_assert_eq!(
            record.owner, self.session,
            "only the owner makes a transition"
        );
        if record.is_incoming() && self.ready.contains(&record.span) {
            return Some(record.in_phase(ShardPhase::Opening));
        }
        if !self.is_on_node(record) {
            return None;
        }
        match record.phase {
            ShardPhase::Offered(_) => None,
            ShardPhase::Departing(target) => {
                let stage = self.frozen.get(&record.span);
                let has_failed = matches!(stage, Some(MoveStage::Stuck | MoveStage::Refused));
                if has_failed || !map.is_active(target) {
                    // The move is cancelled. An export for the next epoch may exist.
                    Some(record.advanced(self.session, 2, ShardPhase::Changing))
                } else if let Some(MoveStage::Sent(blob_range)) = stage {
                    Some(record.advanced(target, 1, ShardPhase::Arriving(*blob_range)))
                } else {
                    None
                }
            }
            _ => Some(record.in_phase(ShardPhase::Served)),
        }
    }

    /// Takes the shards of the former sessions that the node still has. Both halves of a split
    /// belong to these.
    fn reclaim(&self, map: &mut Map) {
        debug_assert!(self.is_withheld, "the term runs during a reclaim");
        let mut transitions = Vec::new();
        for record in map.shards.iter() {
            if !self.former.contains(&record.owner) {
                continue;
            }
            if self.is_on_node(record)
                || (record.phase == ShardPhase::Changing && self.overlaps_held(&record.span))
            {
                transitions.push(reclaimed(record, self.session));
            }
        }
        map.shards.extend(transitions);
    }

    /// Whether the node has any slot or key of the span.
    fn overlaps_held(&self, span: &Span) -> bool {
        let before = self.held.range(..span).next_back();
        let after = self.held.range(span..).next();
        before.is_some_and(|(held, _)| held.overlaps(span))
            || after.is_some_and(|(held, _)| held.overlaps(span))
    }

    /// The blob ranges that were stored for shards that are still frozen here.
    pub(super) fn blob_ranges(&self) -> impl Iterator<Item = BlobRange> {
        self.frozen.values().filter_map(|stage| match stage {
            MoveStage::Sent(blob_range) => Some(*blob_range),
            _ => None,
        })
    }
}

/// The shard of a former session, under the next one. An export for the next epoch may exist if it
/// is departing.
fn reclaimed(record: &MapRecord, session: SessionId) -> MapRecord {
    let is_departing = matches!(record.phase, ShardPhase::Departing(_));
    let epochs = if is_departing { 2 } else { 1 };
    record.advanced(session, epochs, ShardPhase::Changing)
}

pub(super) fn close_all(node: &Node) -> Result<(), ShardError> {
    let mut spans = Vec::new();
    for shard in node.shards() {
        spans.push(shard.span);
    }
    node.close_all(&spans)
}

impl Drop for LocalShards {
    fn drop(&mut self) {
        // It fails only without memory. It is retried before the next term.
        let _ = close_all(&self.shared.node);
    }
}
