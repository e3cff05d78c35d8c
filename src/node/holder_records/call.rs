//! A call for one transaction. It holds the stripe of its holder, and takes the books one by one.

use std::collections::hash_map::Entry;
use std::sync::PoisonError;
use std::time::Duration;

use smallvec::SmallVec;

use super::book::{BookState, RecordShard, ShardBook};
use super::ended::EndsOfHolder;
use super::queueing::Queueing;
use super::record::{HolderRecord, RecordCore, RecordLock};
use super::{ActiveHolder, HolderRecords, HolderStripe};
use crate::engine::Engine;
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::ended_transactions::{Fingerprints, ShardEnds, TransactionEnd, TransactionEnding};
use crate::node::released_locks::{Released, Rest};
use crate::node::stored_record::HolderKind;
use crate::queue::{LockName, TransactionCore, TransactionPhase};
use crate::routing::{ShardedLockReadGuard, Span};
use crate::sync::wake::postpone;
use crate::sync::{Arc, Ordering};
use crate::transaction::handler::lost;
use crate::types::{HolderId, Key, Mode, OwnerId, Tick, Timestamp};

/// Where the core of a transaction comes from, if the node does not know it.
#[derive(Clone, Copy)]
pub(super) enum NewCore<'c> {
    /// Then there is no call.
    None,
    WithTtl(Duration),
    OfGuard(&'c Arc<TransactionCore>),
}

/// The transaction that a call is for.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Addressee<'a> {
    pub(in crate::node) engine: &'a Engine,
    pub(in crate::node) holders: &'a HolderRecords,
    pub(in crate::node) id: HolderId,
    pub(in crate::node) ttl: Duration,
}

/// See the head of this file.
pub(super) struct HolderCall<'c> {
    pub(super) engine: &'c Engine,
    pub(super) holders: &'c HolderRecords,
    pub(super) id: HolderId,
    pub(super) holder: &'c mut ActiveHolder,
    /// A reading of the clock.
    pub(super) now: Timestamp,
    /// The ends of the transaction that the node knows.
    pub(super) ends: EndsOfHolder,
    pub(super) is_prepared: bool,
    /// The answer for the shard at hand waits for its journal. So it holds beyond the term.
    pub(super) is_durable: bool,
    /// The positions of the locks that it has had to leave as they are, since a shard is exported.
    pub(super) moved: Vec<Vec<u8>>,
    /// The options of the lock that a coordinator asks for.
    pub(super) queueing: Option<Box<Queueing>>,
    /// The ranges that it has released, of which other records may have pieces.
    divided: Vec<(LockName, Rest)>,
    /// See [`find_remainders`](Self::find_remainders). Each has the rest that its release leaves.
    pub(super) remainders: Released,
    /// Held from [`use_ranges`](Self::use_ranges) until the call ends.
    ranges: Option<ShardedLockReadGuard<'c, ()>>,
}

impl ActiveHolder {
    #[inline]
    pub(super) fn new(generation: u64, core: Arc<TransactionCore>) -> Self {
        Self {
            core,
            kind: HolderKind::Transaction,
            shards: SmallVec::new(),
            generation,
            is_published: false,
            has_ranges: false,
            turn: None,
            has_unsettled: false,
            upgrade: None,
        }
    }
}

/// The tick until which a holder is kept after a call: a little more than its TTL.
#[inline]
pub(super) fn kept_after_call(engine: &Engine, ttl: Duration, now: Timestamp) -> Tick {
    let time = &engine.time;
    let ttl = nanos(ttl);
    time.tick_of(now.saturating_plus(ttl).saturating_plus(ttl / 16))
        .saturating_add(2)
        .min(time.last_tick())
}

/// The same for a holder that is to be kept for that time.
#[inline]
pub(super) fn kept_for_time(engine: &Engine, kept_for: Duration, now: Timestamp) -> Tick {
    let time = &engine.time;
    time.after(time.tick_of(now) + 1, kept_for)
}

impl HolderRecords {
    /// Runs a call for a transaction. It begins with that TTL if the node does not know it.
    #[inline]
    pub(super) fn call<R>(
        &self,
        engine: &Engine,
        id: HolderId,
        ttl: Duration,
        mut f: impl FnMut(&mut HolderCall<'_>) -> R,
    ) -> R {
        let mut result = None;
        self.call_with(engine, id, NewCore::WithTtl(ttl), None, &mut |call| {
            result = Some(f(call));
        });
        result.expect("a call runs once")
    }

    /// Runs `f` as a call. The transaction is then kept for that time, or else for its TTL.
    #[inline(never)]
    pub(super) fn call_with(
        &self,
        engine: &Engine,
        id: HolderId,
        new: NewCore<'_>,
        kept_for: Option<Duration>,
        f: &mut dyn FnMut(&mut HolderCall<'_>),
    ) {
        let _postponed = postpone();
        let now = engine.time.now();
        let HolderStripe { active, resting } = &mut *self.stripe(id);
        let mut entry = match active.entry(id) {
            Entry::Occupied(known) => known,
            Entry::Vacant(vacant) => {
                let holder = match (HolderStripe::wake(resting, engine, self, id), new) {
                    (Some(holder), _) => holder,
                    (None, NewCore::None) => return,
                    (None, NewCore::WithTtl(ttl)) => {
                        let core = engine.transactions().core_for_records(id, ttl, now);
                        ActiveHolder::new(self.generation(), core)
                    }
                    (None, NewCore::OfGuard(core)) => {
                        ActiveHolder::new(self.generation(), Arc::clone(core))
                    }
                };
                vacant.insert_entry(holder)
            }
        };
        // A block, since `drop` would copy the call.
        let (is_needed, kept_until, at_rest) = {
            let mut call = HolderCall::new(engine, self, id, entry.get_mut());
            if call.holder.has_ranges {
                call.use_ranges();
            }
            call.refresh_if_stale();
            let kept_until = call.begin(now, kept_for);
            f(&mut call);
            call.finish();
            (call.is_needed(), kept_until, call.lay_to_rest())
        };
        if is_needed {
            self.sweep_at(engine, kept_until);
        }
        if !is_needed || at_rest.is_some() {
            engine.transactions().end(&entry.remove().core);
        }
        if let Some(shard) = at_rest {
            resting.insert(id, shard);
        }
    }
}

impl<'c> HolderCall<'c> {
    #[inline]
    pub(super) fn new(
        engine: &'c Engine,
        holders: &'c HolderRecords,
        id: HolderId,
        holder: &'c mut ActiveHolder,
    ) -> Self {
        debug_assert_eq!(holder.core.owner, id.owner(), "an id names its owner");
        Self {
            engine,
            holders,
            id,
            holder,
            now: Timestamp::ZERO,
            ends: EndsOfHolder::new(),
            is_prepared: false,
            is_durable: false,
            moved: vec![],
            queueing: None,
            divided: vec![],
            remainders: Released::default(),
            ranges: None,
        }
    }

    /// Keeps out [`HolderRecords::hold_ranges`] for the rest of this call, and during all later
    /// ones of the transaction. The caller holds no book.
    #[inline(never)]
    pub(super) fn use_ranges(&mut self) {
        self.holder.has_ranges = true;
        if self.ranges.is_none() {
            let ranges = self.holders.ranges.read();
            self.ranges = Some(ranges.unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Reads the state of the transaction, and returns the tick until which it is kept.
    #[inline]
    fn begin(&mut self, now: Timestamp, kept_for: Option<Duration>) -> Tick {
        self.now = now;
        let core = &self.holder.core;
        let until = match kept_for {
            Some(kept_for) => kept_for_time(self.engine, kept_for, now),
            None => kept_after_call(self.engine, core.ttl, now),
        };
        let mut state = core.state.lock();
        state.kept_until = state.kept_until.max(until);
        let phase = state.phase;
        let kept_until = state.kept_until;
        drop(state);
        self.ends = self.holders.ended.of(self.id);
        self.is_prepared = phase == TransactionPhase::Prepared;
        if let TransactionPhase::Aborted(by) = phase {
            self.take_abort(by);
        }
        kept_until
    }

    /// Ends the records after the engine has aborted the transaction. From then on only their ends
    /// say so, and a failover of their shards may undo a wound.
    #[cold]
    pub(super) fn take_abort(&mut self, by: Option<OwnerId>) {
        self.abort_records(by, &[]);
        self.holder.core.state.lock().phase = TransactionPhase::Active;
    }

    /// Ends the records if the engine has aborted the transaction during this call.
    pub(super) fn take_any_abort(&mut self) {
        let phase = self.holder.core.state.lock().phase;
        if let TransactionPhase::Aborted(by) = phase {
            self.take_abort(by);
        }
    }

    /// Takes the ranges that the call has released out of the other records.
    #[inline]
    fn finish(&mut self) {
        if self.divided.is_empty() {
            return;
        }
        let id = self.id;
        let divided = std::mem::take(&mut self.divided);
        self.each_record(|_, _, book| {
            if !book.is_serving() {
                return;
            }
            for &(lock, ref rest) in &divided {
                if let Some(record) = book.record_mut(id)
                    && record.find(lock).is_some()
                    && let Some(piece) = record.remove(lock.0)
                {
                    record.add_released(&piece, rest);
                    book.note(id, lock.0);
                }
            }
        });
    }

    #[inline]
    fn is_needed(&self) -> bool {
        !self.holder.shards.is_empty()
            || self.holder.turn.is_some()
            // No record has its rollbacks.
            || self.ends.is_empty() && !self.holder.core.state.lock().undone.is_empty()
    }

    /// Fails if the coordinator has aborted the transaction, or a wound before it was prepared.
    #[inline(never)]
    pub(super) fn check_not_aborted(&self) -> Result<(), TransactionError> {
        if self.ends.is_empty() {
            return Ok(());
        }
        let is_given_up = self.is_aborted_by_coordinator();
        match self.wounder() {
            by if is_given_up => Err(TransactionError::Aborted { by }),
            by @ Some(_) if !self.is_prepared && !self.has_committed() => {
                Err(TransactionError::Aborted { by })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn is_aborted_by_coordinator(&self) -> bool {
        (self.ends.iter()).any(|end| end.ending == TransactionEnding::Aborted(None))
    }

    pub(super) fn wounder(&self) -> Option<OwnerId> {
        let wounders = self.ends.iter().filter_map(|end| match end.ending {
            TransactionEnding::Aborted(by) => by,
            TransactionEnding::Committed
            | TransactionEnding::CommittedInPart(_)
            | TransactionEnding::Lost(_) => None,
        });
        wounders.min()
    }

    pub(super) fn has_committed(&self) -> bool {
        self.ends
            .iter()
            .any(|end| end.phase() == TransactionPhase::Ended)
    }

    /// The error for a lock that no record has.
    pub(super) fn missing(&self, lock: LockName) -> TransactionError {
        let (key, token) = lock;
        match self.wounder() {
            None => lost(key, token),
            by => TransactionError::Aborted { by },
        }
    }

    /// Ends the time in which it takes locks or can be wounded. Fails if a wound has come first.
    #[inline(never)]
    pub(super) fn set_prepared(&mut self) -> Result<(), TransactionError> {
        let mut state = self.holder.core.state.lock();
        if state.phase == TransactionPhase::Active {
            state.phase = TransactionPhase::Prepared;
        }
        let phase = state.phase;
        drop(state);
        if let TransactionPhase::Aborted(by) = phase {
            self.take_abort(by);
            return Err(TransactionError::Aborted { by });
        }
        self.is_prepared = true;
        Ok(())
    }

    /// Its record in that book, which is made if there is none.
    #[inline(never)]
    pub(super) fn record_in<'b>(
        &mut self,
        shard: &Arc<RecordShard>,
        book: &'b mut ShardBook,
    ) -> &'b mut HolderRecord {
        debug_assert!(
            !matches!(book.state, BookState::Replaced(_)),
            "no call reads a book that was replaced"
        );
        book.records.get_or_insert_with(self.id, || {
            self.holder.shards.push(Arc::clone(shard));
            HolderRecord::new(RecordCore::Active(Arc::clone(&self.holder.core)))
        })
    }

    /// Runs `f` on each book with a record of the transaction. A book whose record it removes is
    /// taken off the holder's list.
    #[inline]
    pub(super) fn each_record(
        &mut self,
        mut f: impl FnMut(&mut Self, &Arc<RecordShard>, &mut ShardBook),
    ) {
        self.each_record_dyn(&mut f);
    }

    #[inline(never)]
    fn each_record_dyn(&mut self, f: &mut dyn FnMut(&mut Self, &Arc<RecordShard>, &mut ShardBook)) {
        self.refresh_if_stale();
        let mut shards = std::mem::take(&mut self.holder.shards);
        shards.retain(|listed| {
            let mut is_needed = false;
            listed.visit(|shard, book| {
                if book.records.contains_key(&self.id) {
                    book.catch_up(self.id);
                    f(self, shard, book);
                    is_needed |= book.records.contains_key(&self.id);
                }
            });
            is_needed
        });
        debug_assert!(self.holder.shards.is_empty(), "`f` makes no record");
        self.holder.shards = shards;
    }

    #[inline]
    fn refresh_if_stale(&mut self) {
        if self.holder.generation != self.holders.generation.load(Ordering::SeqCst) {
            self.refresh();
        }
    }

    /// Lists each book with a record once.
    #[cold]
    fn refresh(&mut self) {
        self.holder.generation = self.holders.generation.load(Ordering::SeqCst);
        let id = self.id;
        let mut shards = SmallVec::new();
        let mut visited = foldhash::HashSet::default();
        for listed in std::mem::take(&mut self.holder.shards) {
            listed.visit(|shard, book| {
                if book.records.contains_key(&id) && visited.insert(Arc::as_ptr(shard)) {
                    shards.push(Arc::clone(shard));
                }
            });
        }
        self.holder.shards = shards;
    }

    /// Lets waiters and timers find its locks from now on.
    pub(super) fn publish(&mut self) {
        if std::mem::replace(&mut self.holder.is_published, true) {
            return;
        }
        self.engine.transactions().enlist(&self.holder.core);
        self.each_record(|call, _, book| {
            let record = &book.records[&call.id];
            let mut state = call.holder.core.state.lock();
            state
                .locks
                .extend(record.locks().iter().map(RecordLock::id));
        });
    }

    /// Notes that the call can't change or confirm this lock of a book.
    pub(super) fn note_moved(&mut self, shard: &RecordShard, lock: &RecordLock) {
        let span = lock
            .span(self.engine)
            .and_then(|own| own.within(&shard.span));
        let position = span.as_ref().unwrap_or(&shard.span).start().to_vec();
        self.moved.push(position);
    }

    /// Releases a lock that its record no longer has. Fails unless it was in force.
    #[inline(never)]
    pub(super) fn release(
        &mut self,
        shard: &RecordShard,
        book: &mut ShardBook,
        lock: &RecordLock,
    ) -> Result<(), TransactionError> {
        debug_assert!(
            book.record(self.id)
                .is_none_or(|record| record.get(lock.key).is_none()),
            "the lock has left its record"
        );
        if self.holder.is_published {
            self.holder.core.state.lock().unlist(lock.id());
        }
        if !lock
            .extent()
            .is_some_and(|extent| is_divided(shard, extent))
        {
            return book.release(self.engine, self.id, lock, self.now);
        }
        let name = lock.id();
        let rest = self.rest_of(shard, lock);
        let follows_commit = self.is_remainder(name)
            || self.is_released_by_end(name) && self.engine.spaces().has_piece_of(name);
        let released = book.release(self.engine, self.id, lock, self.now);
        match released {
            Ok(()) => self.divided.push((name, rest)),
            Err(TransactionError::Lost { .. }) if follows_commit => self.divided.push((name, rest)),
            // This call has released the range already, by its piece in another shard.
            Err(_) if self.divided.iter().any(|(own, _)| *own == name) => return Ok(()),
            Err(_) => {}
        }
        released
    }

    /// Releases a lock of a serving book, and takes it out of its record. Fails unless it was in
    /// force. After `Moved` it stays, as a moved lock.
    pub(super) fn give_up(
        &mut self,
        shard: &RecordShard,
        book: &mut ShardBook,
        key: Key,
    ) -> Result<(), TransactionError> {
        let Some(lock) = book
            .record_mut(self.id)
            .and_then(|record| record.remove(key))
        else {
            return Ok(());
        };
        let rest = self.rest_of(shard, &lock);
        let released = self.release(shard, book, &lock);
        // After a rollback, only the other pieces of a range need a note. A coordinator that still
        // names the token counts on a hold that was lost.
        let is_forgotten = lock.is_rolled_back(&self.holder.core.state.lock().undone);
        if let Some(record) = book.record_mut(self.id) {
            if let Err(TransactionError::Moved { .. }) = released {
                self.note_moved(shard, &lock);
                record.insert(lock);
            } else if !is_forgotten || lock.extent().is_some_and(|own| is_divided(shard, own)) {
                // A lost lock too: it is no loss any more.
                record.add_released(&lock, &rest);
            }
        }
        released
    }

    /// Gives a lock the mode of its steps that were not rolled back, or releases it. A permit that
    /// was made exclusive stays so, unless its request has failed (`verdicts.rs`).
    pub(super) fn settle(&mut self, shard: &RecordShard, book: &mut ShardBook, key: Key) {
        let Some(lock) = book.record(self.id).and_then(|record| record.get(key)) else {
            return;
        };
        let state = self.holder.core.state.lock();
        let is_affected = lock.steps.iter().any(|step| state.undone.contains(step.0));
        let mode = lock.standing_mode(&state.undone);
        drop(state);
        // A range may have to be settled again, if one of its pieces is exported.
        let token = lock.token;
        let is_range = lock.extent().is_some();
        if is_affected
            && mode.is_some()
            && !is_range
            && let Some(record) = book.record_mut(self.id)
        {
            // A lock that is entered and left all the time does not grow.
            record.drop_steps(key, &self.holder.core.state.lock().undone);
            book.note(self.id, key);
        }
        match mode {
            _ if !is_affected => {}
            Some(Mode::Permit { .. }) => {}
            Some(mode) => {
                let transactions = self.engine.transactions().in_part();
                let weakened = transactions.weaken(key, token, mode);
                if let Err(TransactionError::Moved { .. }) = weakened
                    && let Some(lock) = book.records[&self.id].get(key)
                {
                    self.note_moved(shard, lock);
                }
            }
            // The coordinator has given up the work under it, in force or not.
            None => _ = self.give_up(shard, book, key),
        }
    }

    /// Fails the request that waits in this book, if its step `is_refused`. A grant that has come
    /// first enters the record.
    #[inline(never)]
    pub(super) fn refuse_waiting(&self, book: &mut ShardBook, is_refused: &dyn Fn(u64) -> bool) {
        if book.waiting.is_empty() {
            return;
        }
        let waiting = book
            .record(self.id)
            .and_then(HolderRecord::waiting)
            .cloned();
        if let Some(waiting) = waiting.filter(|waiting| is_refused(waiting.step.0)) {
            let aborted = AcquireError::Aborted { by: None };
            self.engine.waits().leave(&waiting.waiter, Some(aborted));
            book.stop_waiting(self.id, &waiting);
        }
    }

    /// Releases the locks of a serving book, and drops its record.
    pub(super) fn end_record(&mut self, shard: &RecordShard, book: &mut ShardBook) {
        self.end_record_except(shard, book, &[]);
    }

    /// The same, but the `kept` locks stay in the record and count as moved, like any that has an
    /// exported piece. They are sorted.
    #[inline(never)]
    pub(super) fn end_record_except(
        &mut self,
        shard: &RecordShard,
        book: &mut ShardBook,
        kept: &[LockName],
    ) {
        debug_assert!(book.is_serving(), "only a serving book ends a record");
        self.refuse_waiting(book, &|_| true);
        let Some(record) = book.records.remove(&self.id) else {
            return;
        };
        for lock in record.locks() {
            let stays = kept.binary_search(&lock.id()).is_ok()
                || matches!(
                    self.release(shard, book, lock),
                    Err(TransactionError::Moved { .. })
                );
            if stays {
                self.note_moved(shard, lock);
                let rest = book
                    .records
                    .get_or_insert_with(self.id, || HolderRecord::new(record.core.clone()));
                rest.role.join(&record.role);
                rest.insert(lock.clone());
            }
        }
    }

    /// The time until which an end is remembered.
    #[inline(never)]
    pub(super) fn generation_of_end(&self) -> Timestamp {
        let until = ShardEnds::generation(self.now, self.holder.core.ttl);
        self.holders.sweep_after(self.engine, until);
        until
    }

    /// Ends all records that are served, and lists that end in the `further` shards too. The other
    /// locks have moved. Returns the shards that have got the end.
    pub(super) fn abort_records(
        &mut self,
        by: Option<OwnerId>,
        further: &[Arc<RecordShard>],
    ) -> Vec<Arc<RecordShard>> {
        self.record_in_all(further);
        let until = self.generation_of_end();
        let mut shards = vec![];
        let new = Arc::new(TransactionEnd::new(
            self.id,
            TransactionEnding::Aborted(by),
            Fingerprints::new(),
        ));
        self.each_record(|call, shard, book| {
            if !book.is_serving() {
                // Its locks end on their next node: by their coordinator, or at their deadlines.
                return call.refuse_waiting(book, &|_| true);
            }
            if by.is_none() && call.holders.has_reentries.load(Ordering::SeqCst) {
                call.refuse_waiting(book, &|_| true);
                call.cancel_reentry(shard, book);
            }
            call.end_record(shard, book);
            book.add_end(until, &call.holders.ended.list(&new, 1));
            shards.push(Arc::clone(shard));
        });
        // The abort may have overtaken the holder's first request. No shard has an end that would
        // refuse that request, so the node keeps one.
        if shards.is_empty() && by.is_none() && !self.is_aborted_by_coordinator() {
            self.holders.ended.add_shardless(&new, until);
        }
        if by.is_none() {
            self.holder.core.state.lock().renew_until = Tick::ZERO;
        }
        self.ends = self.holders.ended.of(self.id);
        shards
    }

    /// Makes sure that it has a record in each of these shards.
    pub(super) fn record_in_all(&mut self, shards: &[Arc<RecordShard>]) {
        for shard in shards {
            shard.visit(|shard, book| {
                if book.is_serving() {
                    self.record_in(shard, book);
                }
            });
        }
    }

    /// Returns the tick of its next check, or `None` if it has dropped all records.
    ///
    /// A transaction is kept for a TTL after its last call. With a lock, it is kept for a TTL after
    /// that lock's end, so that a late call finds the loss.
    pub(super) fn forget_if_idle(&mut self, tick: Tick) -> Option<Tick> {
        let time = &self.engine.time;
        let core = Arc::clone(&self.holder.core);
        let state = core.state.lock();
        let mut kept = state.kept_until;
        let renew_until = state.renew_until;
        drop(state);
        if kept > tick {
            return Some(kept);
        }
        // A request still waits, and its grant will need the record.
        if self.holder.turn.is_some() {
            return Some(time.after(tick + 1, core.ttl));
        }
        let mut has_locks = false;
        self.each_record(|call, _, book| {
            if book.is_serving()
                && let Some(deadline) = book.deadline_of_reentry(call.engine, call.id)
            {
                kept = kept.max(time.after(deadline + 1, core.ttl));
                book.note_changed(call.id);
            }
            let record = &book.records[&call.id];
            for lock in record.locks() {
                let deadline = call.engine.transactions().deadline(lock.key, lock.token);
                kept = kept.max(deadline.map_or(Tick::ZERO, |deadline| deadline + 1));
                has_locks = true;
            }
            if has_locks || record.has_past() {
                kept = kept.max(renew_until.min(time.after(tick + 1, core.ttl)));
            }
        });
        core.state.lock().kept_until = kept;
        let last = if has_locks {
            time.after(kept, core.ttl)
        } else {
            kept
        };
        if last > tick {
            return Some(if kept > tick { kept } else { last });
        }
        self.each_record(|call, _, book| {
            let record = book.records.remove(&call.id);
            for lock in record.iter().flat_map(HolderRecord::locks) {
                book.note(call.id, lock.key);
            }
        });
        debug_assert!(
            self.holder.shards.is_empty(),
            "no record outlives its holder"
        );
        self.engine.transactions().end(&core);
        None
    }
}

/// Whether a lock in a space has pieces outside of the shard.
pub(super) fn is_divided(shard: &RecordShard, extent: &Span) -> bool {
    !extent.is_empty() && !shard.span.contains(extent)
}
