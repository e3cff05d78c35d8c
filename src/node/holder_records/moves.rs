//! Records move with their shards. Locks also pass from a guard to records, and back.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use smallvec::SmallVec;

use super::book::{BookState, RecordShard, ShardBook};
use super::call::{HolderCall, NewCore};
use super::record::{HolderRecord, RecordLock};
use super::{ExportReason, HolderRecords, Leaving, OpeningShard};
use crate::engine::Engine;
use crate::engine::ticks::nanos;
use crate::node::ended_transactions::{TransactionEnd, TransactionEnding};
use crate::node::export_content::SavedRecord;
use crate::node::released_locks::Released;
use crate::queue::{LockName, Steps, TransactionCore, TransactionPhase};
use crate::routing::Span;
use crate::sync::{Arc, Ordering};
use crate::types::{HolderId, Mode, OwnerId, SharedSort, SlabMap, Tick, Timestamp};

/// The changes of a transaction that its record has brought to this node.
#[derive(Default)]
struct Imported {
    locks: Vec<LockName>,
    /// The rollbacks that the node did not know.
    undone: Vec<Range<u64>>,
}

impl RecordLock {
    /// One of the locks of that record.
    pub(super) fn imported(
        engine: &Engine,
        saved: &SavedRecord,
        name: LockName,
        steps: &Steps,
        homes: &SlabMap<LockName, Span>,
    ) -> Self {
        let mut lock = Self::adopted(engine, name, steps.clone());
        if let Some(home) = homes.get(&name) {
            lock.rare().home = Some(home.clone());
        }
        if let Ok(at) = saved.earlier.binary_search_by_key(&name, |(own, _)| *own) {
            lock.rare().earlier.clone_from(&saved.earlier[at].1);
        }
        if let Ok(at) = saved.details.binary_search_by_key(&name, |(own, _)| *own) {
            lock.take_details(engine, &saved.details[at].1);
        }
        lock
    }
}

impl HolderRecords {
    /// Builds the book of a shard from its bytes.
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "a call has a lifetime"
    )]
    pub(in crate::node) fn open_shard(
        &self,
        engine: &Engine,
        arrival: OpeningShard<'_>,
        open_gate: &dyn Fn(),
    ) {
        let shard = RecordShard::new(engine, arrival.span.clone(), arrival.journal.cloned());
        let transactions = engine.transactions();
        let now = engine.time.now();
        let mut book = shard.lock();
        let sessions = arrival.sessions.iter();
        let recorded = sessions.map(|&id| (id, SmallVec::inline([shard.span.clone()])));
        book.sessions.extend(recorded);
        let mut aborted = vec![];
        for (left, end) in arrival.holders.ends.iter() {
            book.ends.push(
                now.saturating_plus(left.since_origin()),
                self.ended.list(end, 1),
            );
            if matches!(end.ending, TransactionEnding::Aborted(_)) {
                aborted.push(end.id);
            }
        }
        drop(book);
        let mut guards = vec![];
        let mut arrived = vec![];
        let mut resting = vec![];
        let mut first_rest_due = Tick::ENDLESS;
        let homes = &arrival.holders.homes;
        for saved in &arrival.holders.records {
            if let Some(core) = transactions.with_guard(saved.id) {
                guards.push((transactions.return_to_guard(&core, saved), core));
            } else if let Some(due) = self.import_at_rest(engine, &shard, saved, homes) {
                first_rest_due = first_rest_due.min(due);
                resting.push(saved);
            } else {
                arrived.push((saved.id, self.import(engine, &shard, saved, homes)));
            }
        }
        let has_ends = !shard.lock().ends.is_empty();
        if has_ends {
            self.await_calls();
        }
        // Once the gate is open, the record in another shard can release a range with a piece here.
        // This book has to serve by then, or it would keep a record without its lease.
        let mut first_due = None;
        self.hold_ranges(&mut || {
            open_gate();
            first_due = self.begin_serving(&shard);
        });
        if let Some(due) = first_due {
            self.sweep_after(engine, due);
        }
        // No earlier sweep has found this book.
        self.sweep_at(engine, first_rest_due);
        // A call may have come for one of them while the book did not serve.
        for saved in resting.into_iter().filter(|own| !self.is_at_rest(own.id)) {
            let news = Imported {
                locks: saved.locks.iter().map(|(lock, _)| *lock).collect(),
                undone: vec![],
            };
            arrived.push((saved.id, news));
        }
        for (locks, core) in guards {
            transactions.renew_arrived(&core, locks);
        }
        for (id, mut news) in arrived {
            self.call_if_known(engine, id, |call| {
                call.settle_import(&shard, std::mem::take(&mut news));
            });
        }
        for id in aborted {
            self.call_if_known(engine, id, |call| call.spread_abort());
        }
    }

    /// Lets calls find a book that has arrived. Returns the time at which its first end is due.
    fn begin_serving(&self, shard: &Arc<RecordShard>) -> Option<Timestamp> {
        let mut book = shard.lock();
        debug_assert!(
            matches!(book.state, BookState::Arriving),
            "no directory has the book yet"
        );
        book.state = BookState::Serving;
        let first_due = book.ends.first_due();
        drop(book);
        self.change_directory(|directory| directory.insert(shard.span.clone(), Arc::clone(shard)));
        first_due
    }

    /// Runs a call that does not keep the transaction any longer.
    pub(super) fn call_if_known(
        &self,
        engine: &Engine,
        id: HolderId,
        mut f: impl FnMut(&mut HolderCall<'_>),
    ) {
        self.call_with(engine, id, NewCore::None, Some(Duration::ZERO), &mut f);
    }

    /// Adds a record or an end to a book that arrives.
    fn import(
        &self,
        engine: &Engine,
        shard: &Arc<RecordShard>,
        saved: &SavedRecord,
        homes: &SlabMap<LockName, Span>,
    ) -> Imported {
        let transactions = engine.transactions();
        let id = saved.id;
        let mut locks: Vec<_> = saved.locks.iter().collect();
        let released = || saved.released.iter().map(|(lock, _)| *lock).collect();
        let end = match saved.phase {
            TransactionPhase::Active | TransactionPhase::Prepared => None,
            TransactionPhase::Aborted(by) => Some(TransactionEnd::new(
                id,
                TransactionEnding::Aborted(by),
                released(),
            )),
            TransactionPhase::Ended => {
                let lost = locks
                    .iter()
                    .map(|(lock, _)| *lock)
                    .find(|lock| !is_live(engine, *lock));
                let notes = Released::from_slice(&saved.released);
                Some(TransactionEnd::of_commit(id, lost, &notes, released()))
            }
        };
        if let Some(end) = end.map(Arc::new) {
            let until = engine.time.now().saturating_plus(nanos(saved.kept_for));
            shard.lock().ends.push(until, self.ended.list(&end, 1));
            locks.retain(|(lock, _)| is_live(engine, *lock));
            if locks.is_empty() {
                return Imported::default();
            }
        }
        let mut undone = saved.undone.clone();
        let facts = saved.role.facts().copied().unwrap_or_default();
        // A release by token may come as soon as the gate opens.
        if facts.is_uncounted {
            self.uncounted.add(locks.iter().map(|(lock, _)| *lock));
        }
        let new = NewCore::WithTtl(saved.ttl);
        self.call_with(engine, id, new, Some(saved.kept_for), &mut |call| {
            call.publish();
            call.join(saved);
            let core = Arc::clone(&call.holder.core);
            // Before the book serves: only these steps tell a rolled-back lock from a lost one.
            undone.retain(|steps| core.state.lock().undone.insert(steps.clone()));
            locks.retain(|(lock, _)| !transactions.joins_resumed(&core, *lock));
            if locks.iter().any(|(_, steps)| steps.is_empty()) {
                transactions.note_far_guard(&core);
            }
            let mut book = shard.lock();
            debug_assert!(
                matches!(book.state, BookState::Arriving),
                "records arrive before their book serves"
            );
            if let Some(entry) = facts.entry {
                self.has_reentries.store(true, Ordering::SeqCst);
                book.reentries.insert((entry.lease.0, id));
            }
            for ((key, _), _) in &locks {
                book.note_kind(id, *key, saved.role.kind());
            }
            let record = call.record_in(shard, &mut book);
            record.role.join(&saved.role);
            call.holder.kind = call.holder.kind.max(saved.role.kind());
            for (lock, rest) in &saved.released {
                record.add_note(*lock, rest);
                call.holder.has_ranges |= !rest.is_empty();
            }
            for (name, steps) in &locks {
                let lock = RecordLock::imported(engine, saved, *name, steps, homes);
                // No cut reads this shard yet.
                call.holder.has_ranges |= lock.extent().is_some();
                call.add_lock(shard, &mut book, lock);
            }
        });
        let locks = locks.iter().map(|(lock, _)| *lock).collect();
        Imported { locks, undone }
    }

    /// Replaces the books in `whole` by books for these spans.
    pub(in crate::node) fn reshape_books(&self, engine: &Engine, whole: &Span, spans: &[&Span]) {
        self.change_directory(|directory| {
            if let [span] = spans
                && let Some(same) = directory.get(span)
            {
                return debug_assert!(!matches!(same.lock().state, BookState::Replaced(_)));
            }
            let old = directory.remove(whole);
            let journal = old.first().and_then(|(_, shard)| shard.journal.clone());
            let new = spans
                .iter()
                .map(|&span| RecordShard::new(engine, span.clone(), journal.clone()));
            let new: Vec<_> = new.collect();
            let mut books: Vec<_> = new.iter().map(|shard| shard.lock()).collect();
            for (_, shard) in &old {
                let mut book = shard.lock();
                debug_assert!(
                    matches!(book.state, BookState::Serving | BookState::Exported),
                    "the directory has only open and frozen shards"
                );

                for lock in book.records.iter_mut().flat_map(|(_, own)| own.locks_mut()) {
                    lock.keep_name(engine);
                }
                for (part, span) in books.iter_mut().zip(spans) {
                    part.absorb(engine, &self.ended, &book, span);
                }
                for (_, end) in book.ends.iter() {
                    self.ended.unlist(end);
                }
                *book = ShardBook {
                    state: BookState::Replaced(new.clone()),
                    ..ShardBook::default()
                };
                shard.set_gone();
            }
            for (book, shard) in books.iter_mut().zip(&new) {
                book.state = BookState::Serving;
                directory.insert(shard.span.clone(), Arc::clone(shard));
            }
        });
    }

    /// Stops the changes of a shard's records and reads them, *then* runs `seal`, which stops those
    /// of its leases.
    pub(in crate::node) fn export_book(
        &self,
        engine: &Engine,
        span: &Span,
        departure: ExportReason,
        seal: &dyn Fn(),
    ) -> Leaving {
        let Some(shard) = self.directory().get(span).cloned() else {
            seal();
            return Leaving::default();
        };
        // The records take their wounds first.
        let mut wounded = vec![];
        for (id, record) in shard.lock().records.iter() {
            if record
                .core
                .active()
                .is_some_and(|core| core.check_running().is_err())
            {
                wounded.push(id);
            }
        }
        wounded.order();
        for id in wounded {
            self.call_if_known(engine, id, |_| ());
        }
        // Until `seal` has run, the record in another shard could release a range that has a piece
        // here. The export would then have a record without its lease, which is a loss.
        let mut leaving = Leaving::default();
        self.hold_ranges(&mut || {
            leaving = Self::save_book(engine, &shard, departure);
            seal();
        });
        leaving
    }

    fn save_book(engine: &Engine, shard: &RecordShard, departure: ExportReason) -> Leaving {
        let now = engine.time.now();
        let mut book = shard.lock();
        book.state = BookState::Exported;
        let mut ids: Vec<_> = book.records.iter().map(|(id, _)| id).collect();
        let mut saved = SlabMap::new();
        ids.order();
        for id in ids {
            book.catch_up(id);
            // The next leader has to know it also without a lock, so that it refuses late steps.
            book.note_changed(id);
            if let Some(record) = book.records.get_mut(&id) {
                for lock in record.locks_mut() {
                    lock.keep_name(engine);
                    let name = lock.id();
                    lock.date_by(engine, || engine.scan().describe(name)?.granted);
                }
                saved.insert(id, save(engine, id, record, now));
            }
        }
        // No caller reads the export of a deposed leader.
        if departure == ExportReason::Planned {
            for (until, end) in book.ends.iter() {
                let left = until.saturating_duration_since(now);
                if !left.is_zero() {
                    saved
                        .entry(end.id)
                        .or_insert_with(|| SavedRecord::new(end.id, left, left))
                        .add_end(end, left);
                }
            }
        }
        Leaving {
            records: saved.into_values().collect(),
            sessions: book.sessions.keys().copied().collect(),
        }
    }

    /// Opens the gate of a frozen shard, *then* lets its records change again. Calls with ranges
    /// find both or neither, as in [`open_shard`](Self::open_shard).
    pub(in crate::node) fn thaw(&self, span: &Span, open_gate: &dyn Fn()) {
        self.hold_ranges(&mut || {
            open_gate();
            if let Some(shard) = self.directory().get(span) {
                shard.lock().state = BookState::Serving;
            }
        });
    }

    /// Drops the records of the shards in the span. Their next node has its own.
    pub(in crate::node) fn close_book(&self, engine: &Engine, span: &Span) {
        for (_, shard) in self.change_directory(|directory| directory.remove(span)) {
            let mut book = shard.lock();
            let old = std::mem::take(&mut *book);
            debug_assert!(
                matches!(old.state, BookState::Serving | BookState::Exported),
                "the directory has only open and frozen shards"
            );
            book.state = BookState::Left;
            shard.set_gone();
            for (until, end) in old.ends.iter() {
                let stays = match end.ending {
                    // With a journal, a failover may undo a wound.
                    TransactionEnding::Aborted(Some(_)) => shard.journal.is_none(),
                    _ => end.listings.load(Relaxed) == 1,
                };
                // In this order, so that a call finds the one or the other.
                if stays {
                    self.ended.add_shardless(end, until);
                }
                self.ended.unlist(end);
            }
            for (_, record) in old.records.iter() {
                for lock in record.locks() {
                    if let Some(core) = record.core.active()
                        && !engine.spaces().has_piece_of(lock.id())
                    {
                        core.state.lock().unlist(lock.id());
                    }
                }
            }
        }
    }

    /// Gives the locks of a guard to records. Those that have left get none.
    pub(super) fn detach_guard(
        &self,
        engine: &Engine,
        core: &Arc<TransactionCore>,
        locks: &[(LockName, Mode)],
    ) {
        let id = core.id_in(&core.state.lock());
        let whole = self.routing.whole();
        // An abort is taken afterwards, when the records are there.
        let phase = std::mem::replace(&mut core.state.lock().phase, TransactionPhase::Prepared);
        self.call_with(engine, id, NewCore::OfGuard(core), None, &mut |call| {
            call.holder.is_published = true;
            for (name, mode) in locks {
                // A lock without a step would count as that of a guard on another node.
                let lock = RecordLock::adopted(engine, *name, SmallVec::inline([(0, *mode)]));
                if lock.extent().is_some() {
                    call.use_ranges();
                }
                // A lock whose position is forgotten is lost. Any shard may have had it.
                let span = lock.span(engine);
                let shards = self.shards_in(span.as_ref().unwrap_or(&whole));
                if shards.is_empty() {
                    core.state.lock().unlist(*name);
                }
                for shard in shards {
                    shard.visit(|shard, book| {
                        let record = call.record_in(shard, book);
                        record.remove(name.0);
                        record.insert(lock.clone());
                        book.note(id, name.0);
                    });
                }
            }
            // From now on, a cut leaves it to its records.
            core.state.lock().is_recorded = true;
            let mut state = core.state.lock();
            if state.phase == TransactionPhase::Prepared {
                state.phase = phase;
            }
            drop(state);
            call.take_any_abort();
        });
    }

    /// The transaction of that owner whose record has the lock. Takes time in the number of the
    /// shard's records.
    pub(super) fn find_holder(
        &self,
        engine: &Engine,
        owner: OwnerId,
        lock: LockName,
    ) -> Option<Arc<TransactionCore>> {
        let mut found = None;
        for shard in self.shards_in(&engine.span_of(lock)?) {
            shard.visit(|_, book| {
                let mut own = book.records.iter().filter(|(id, _)| id.owner() == owner);
                let record =
                    own.find(|(_, record)| record.get(lock.0).is_some_and(|own| own.id() == lock));
                found = found.or(record.map(|(id, _)| id));
            });
        }
        self.activate(engine, found?)
    }
}

fn is_live(engine: &Engine, lock: LockName) -> bool {
    let (key, token) = lock;
    engine.transactions().deadline(key, token).is_some() || engine.spaces().is_present(lock)
}

fn save(engine: &Engine, id: HolderId, record: &HolderRecord, now: Timestamp) -> SavedRecord {
    let mut locks: Vec<_> = record.locks().iter().collect();
    locks.order_by_key(|lock| lock.key);
    let time = &engine.time;
    let ttl = record.core.ttl();
    let saved = record.core.read(|state| SavedRecord {
        age: state.age,
        phase: state.phase,
        renewed_for: time.until(state.renew_until, now),
        undone: state.undone.to_vec(),
        ..SavedRecord::new(id, ttl, time.until(state.kept_until.saturating_sub(1), now))
    });
    let kept_for = saved.kept_for;
    // Locks that have ended get no new time, or frequent moves would keep their record for ever.
    let kept_for = if locks.iter().any(|lock| is_live(engine, lock.id())) {
        kept_for.max(ttl)
    } else {
        // The next node would keep them for a further TTL. A call that names one finds the loss
        // without them.
        if kept_for.is_zero() {
            locks.clear();
        }
        kept_for
    };
    let upgraded = locks.iter().filter(|lock| !lock.earlier().is_empty());
    SavedRecord {
        role: record.role.clone(),
        details: (locks.iter())
            .filter_map(|lock| Some((lock.id(), lock.details(engine, id, ttl)?)))
            .collect(),
        kept_for,
        locks: locks
            .iter()
            .map(|lock| (lock.id(), lock.steps.clone()))
            .collect(),
        released: record
            .released()
            .map(|(lock, rest)| (lock, rest.to_vec()))
            .collect(),
        earlier: upgraded
            .map(|lock| (lock.id(), lock.earlier().to_vec()))
            .collect(),
        ..saved
    }
}

impl HolderCall<'_> {
    /// Adds what the coordinator has told another node.
    fn join(&mut self, saved: &SavedRecord) {
        let time = &self.engine.time;
        let mut state = self.holder.core.state.lock();
        state.age = state.age.or(saved.age);
        if !saved.renewed_for.is_zero() {
            let until = time.resumed(self.now, nanos(saved.renewed_for));
            state.renew_until = state.renew_until.max(until.unwrap_or(time.last_tick()));
        }
        if matches!(
            saved.phase,
            TransactionPhase::Prepared | TransactionPhase::Ended
        ) && state.phase == TransactionPhase::Active
        {
            state.phase = TransactionPhase::Prepared;
        }
    }

    /// Adds a lock that was granted elsewhere, and publishes it.
    fn add_lock(&mut self, shard: &Arc<RecordShard>, book: &mut ShardBook, lock: RecordLock) {
        debug_assert!(
            lock.extent().is_none() || self.holder.has_ranges,
            "later calls have to keep out the cuts of spaces"
        );
        debug_assert!(
            self.holder.is_published,
            "its other locks are in its core too"
        );
        let transactions = self.engine.transactions();
        let name = lock.id();
        let record = self.record_in(shard, book);
        if record.get(lock.key).is_some() {
            return;
        }
        record.insert(lock);
        let core = &self.holder.core;
        transactions.link(core, name);
        let mode = transactions.mode_of(name.0, name.1);
        let mut state = core.state.lock();
        // The same key may be that of a lost range in another shard.
        if mode.is_some() || !state.locks.contains_key(&name.0) {
            state.locks.insert(name.0, name.1);
        }
        state.has_permit |= matches!(mode, Some(Mode::Permit { .. }));
    }

    /// Runs once the shard is served. The coordinator may have told this node more than the last
    /// one, or less.
    ///
    /// The transaction may have locks in thousands of shards. So this handles only those that have
    /// arrived, or that the record rolls back.
    fn settle_import(&mut self, shard: &Arc<RecordShard>, imported: Imported) {
        let Imported { mut locks, undone } = imported;
        self.spread_abort();
        for steps in &undone {
            self.roll_back_records(steps, &mut |call, _, book| book.note_changed(call.id));
        }
        if !self.holder.core.state.lock().undone.is_empty() {
            shard.visit(|shard, book| {
                for &(key, _) in &locks {
                    self.settle(shard, book, key);
                }
                book.note_changed(self.id);
            });
        }
        let core = &self.holder.core;
        locks.retain(|&lock| core.state.lock().lists(lock));
        self.engine.transactions().renew_arrived(core, locks);
    }

    /// Ends all records if one shard has an abort. A late copy of it would do the same.
    fn spread_abort(&mut self) {
        let by = if self.is_aborted_by_coordinator() {
            None
        } else {
            self.wounder()
        };
        if self.check_not_aborted().is_err() && !self.holder.shards.is_empty() {
            self.abort_records(by, &[]);
        }
    }

    /// Takes a lock out of the records without a release. False if none has it.
    pub(super) fn pass_on(&mut self, lock: LockName) -> bool {
        let mut had_it = false;
        self.holder.core.state.lock().unlist(lock);
        self.each_record(|call, _, book| {
            if let Some(record) = book.records.get_mut(&call.id)
                && record.get(lock.0).is_some_and(|own| own.id() == lock)
            {
                record.remove(lock.0);
                book.note(call.id, lock.0);
                had_it = true;
            }
        });
        had_it
    }
}
