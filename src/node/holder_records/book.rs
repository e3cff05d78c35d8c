//! The *book* of a shard: its records, its ends, and the notes for its journal.
//!
//! | state | calls for its records | becomes |
//! |---|---|---|
//! | arriving | wait for the import | serving |
//! | serving: the shard is open or frozen | are carried out | exported, replaced, left |
//! | exported | are put off; a heartbeat still prolongs the copies | serving, left |
//! | replaced by a split or merge | go to the books that have replaced it | |
//! | left | find none: the book is empty, and no directory has it | |

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use foldhash::SharedSeed;
use foldhash::fast::{RandomState, SeedableRandomState};
use smallvec::SmallVec;

use super::ended::EndIndex;
use super::record::{HolderRecord, RecordLock, RecordWait};
use super::record_map::RecordMap;
use crate::engine::Engine;
use crate::error::TransactionError;
use crate::node::ended_transactions::{Fingerprints, ShardEnds, TransactionEnd, TransactionEnding};
use crate::node::journal::{JournalCore, NotedEnd};
use crate::queue::{Acquired, LockName, Releasing, TransactionPhase};
use crate::routing::{KnownGate, Span};
use crate::sync::{Arc, AtomicBool, Mutex, MutexGuard, Ordering};
use crate::table::FIRST_HOLD;
use crate::types::{HolderId, Key, Mode, Tick, Timestamp};

/// The most notes of keys that a book keeps in a list.
const RECENT: usize = 64;

/// A shard, from its opening or its last split or merge to the next one.
#[derive(Debug)]
pub(in crate::node) struct RecordShard {
    pub(in crate::node) span: Span,
    pub(super) journal: Option<Arc<JournalCore>>,
    /// Set when it no longer serves its records under this span.
    is_gone: AtomicBool,
    book: Mutex<ShardBook>,
}

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(super) enum BookState {
    #[default]
    Arriving,
    Serving,
    Exported,
    Replaced(Vec<Arc<RecordShard>>),
    Left,
}

/// See the head of this file.
#[derive(Debug, Default)]
pub(super) struct ShardBook {
    pub(super) state: BookState,
    pub(super) gate: KnownGate,
    pub(super) records: RecordMap,
    /// Each with the spans that its session knows: those of the shards that it has asked in.
    pub(super) sessions: HashMap<HolderId, SmallVec<Span, 1>, RandomState>,
    pub(super) ends: ShardEnds,
    /// The requests that wait.
    pub(super) waiting: BTreeSet<(Key, HolderId)>,
    /// The holders of further holds in leases (`reentries.rs`). Some may have ended.
    pub(super) reentries: BTreeSet<(Key, HolderId)>,
    /// The holders of sets that have asked for each key (`lease_groups.rs`). Some may have ended.
    pub(super) sets: BTreeSet<(Key, HolderId)>,
    /// `None` without a journal.
    pub(super) notes: Option<Box<BookNotes>>,
}

/// What tells the position of a new lock.
pub(super) enum LockPosition<'s> {
    /// Its name, if it needs one to be routed.
    Key(Option<Arc<[u8]>>),
    InSpace(&'s Span),
}

/// The changes that the journal has yet to read (`cut.rs`).
#[derive(Debug)]
pub(super) struct BookNotes {
    journal: Arc<JournalCore>,
    span: Span,
    /// The journal knows that there are some.
    pub(super) is_queued: bool,
    /// It knows of some that can wait.
    pub(super) is_deferred: bool,
    /// Some were made before a split, and may be of the other half.
    pub(super) has_foreign: bool,
    /// The transactions whose lock on a key has begun, changed or ended. One may come twice.
    pub(super) keys: HashMap<Key, SmallVec<HolderId, 1>, SeedableRandomState>,
    /// The last few of those notes, which are not in the map. Most cuts find no others.
    pub(super) recent: Vec<(Key, HolderId)>,
    /// The leases that the image may have, and that their holders have released.
    pub(super) released: Vec<ReleaseNote>,
    /// Those whose record [is changed](HolderRecord::is_changed), and some that have ended.
    pub(super) changed: Vec<HolderId>,
    pub(super) ends: Vec<NotedEnd>,
}

/// The note of a release that has ended its lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReleaseNote {
    pub(super) id: HolderId,
    pub(super) lock: LockName,
    /// The image has the lease in a form that an end can free.
    is_plain: bool,
    /// It is the last one before its holder's end.
    pub(super) precedes_end: bool,
}

impl BookNotes {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn add(&mut self, id: HolderId, key: Key) {
        self.push(id, key);
        self.queue();
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn push(&mut self, id: HolderId, key: Key) {
        debug_assert!(self.recent.len() <= RECENT, "further notes are in the map");
        if self.recent.len() == RECENT {
            self.file_recent();
        }
        self.recent.push((key, id));
    }

    /// Takes back the note of a lock that no cut has read. Called after its release.
    fn take_back(&mut self, id: HolderId, key: Key) {
        if self.journal.is_cutting() {
            return;
        }
        if let Some(at) = self.recent.iter().rposition(|note| *note == (key, id)) {
            self.recent.swap_remove(at);
        } else if let Some(holders) = self.keys.get_mut(&key) {
            if let Some(at) = holders.iter().rposition(|own| *own == id) {
                holders.swap_remove(at);
            }
            if holders.is_empty() {
                self.keys.remove(&key);
            }
        }
    }

    /// Turns the notes of releases into notes of their keys.
    pub(super) fn file_released(&mut self) {
        for note in std::mem::take(&mut self.released) {
            self.keys.entry(note.lock.0).or_default().push(note.id);
        }
    }

    /// Notes an end, in place of its holder's last releases if it stands for them.
    #[inline]
    fn add_end(&mut self, until: Timestamp, end: &Arc<TransactionEnd>) {
        let mut first = self.released.len();
        let mut stands_for_all = true;
        for note in self
            .released
            .iter()
            .rev()
            .take_while(|note| note.id == end.id)
        {
            first -= 1;
            stands_for_all = stands_for_all && note.is_plain && end.stands_for_release(note.lock);
        }
        let has_releases = stands_for_all && first < self.released.len();
        if stands_for_all {
            self.released.truncate(first);
        } else if let Some(last) = self.released[first..].last_mut() {
            last.precedes_end = true;
        }
        self.ends.push(NotedEnd {
            until,
            end: Arc::clone(end),
            has_releases,
        });
        self.queue();
    }

    /// Moves the recent notes to the map. Two of a kind stay, since one may be taken back.
    pub(super) fn file_recent(&mut self) {
        for (key, id) in self.recent.drain(..) {
            let holders = self.keys.entry(key).or_default();
            if !holders.ends_with(&[id, id]) {
                holders.push(id);
            }
        }
    }

    #[inline]
    pub(super) fn queue(&mut self) {
        if !std::mem::replace(&mut self.is_queued, true) {
            self.journal.note_records(&self.span);
        }
    }
}

/// The order of the notes decides which locks get into a full delta. A simulation has to replay
/// that, and sorting them would slow down each cut.
fn hasher_of_notes(engine: &Engine) -> SeedableRandomState {
    if !engine.time.is_simulated() {
        return SeedableRandomState::random();
    }
    let seed = engine.seed.derive(b"tenure: notes").get() as u64;
    SeedableRandomState::with_seed(seed, SharedSeed::global_fixed())
}

impl RecordShard {
    pub(super) fn new(engine: &Engine, span: Span, journal: Option<Arc<JournalCore>>) -> Arc<Self> {
        let notes = journal.clone().map(|journal| BookNotes {
            journal,
            span: span.clone(),
            is_queued: false,
            is_deferred: false,
            has_foreign: false,
            keys: HashMap::with_hasher(hasher_of_notes(engine)),
            recent: vec![],
            released: vec![],
            changed: vec![],
            ends: vec![],
        });
        let book = ShardBook {
            notes: notes.map(Box::new),
            ..ShardBook::default()
        };
        Arc::new(Self {
            span,
            journal,
            is_gone: AtomicBool::new(false),
            book: Mutex::new(book),
        })
    }

    #[inline]
    pub(super) fn lock(&self) -> MutexGuard<'_, ShardBook> {
        self.book.lock()
    }

    /// Runs `f` on its book, or on each of those that have replaced it.
    #[inline]
    pub(super) fn visit(self: &Arc<Self>, mut f: impl FnMut(&Arc<Self>, &mut ShardBook)) {
        self.visit_dyn(&mut f);
    }

    #[inline(never)]
    fn visit_dyn(self: &Arc<Self>, f: &mut dyn FnMut(&Arc<Self>, &mut ShardBook)) {
        let mut book = self.lock();
        let BookState::Replaced(successors) = &book.state else {
            return f(self, &mut book);
        };
        let successors = successors.clone();
        drop(book);
        Self::visit_successors(successors, f);
    }

    #[cold]
    fn visit_successors(mut left: Vec<Arc<Self>>, f: &mut dyn FnMut(&Arc<Self>, &mut ShardBook)) {
        let mut seen = HashSet::<_, RandomState>::default();
        while let Some(shard) = left.pop() {
            if !seen.insert(Arc::as_ptr(&shard)) {
                continue;
            }
            let mut book = shard.lock();
            match &book.state {
                BookState::Replaced(successors) => left.extend(successors.iter().cloned()),
                _ => f(&shard, &mut book),
            }
        }
    }

    /// Called under the lock of its book, when that is replaced or has left.
    pub(super) fn set_gone(&self) {
        self.is_gone.store(true, Ordering::SeqCst);
    }

    pub(in crate::node) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::SeqCst)
    }

    /// Whether the lead of its records has ended. A close sets this, *then* a later lead may begin.
    #[inline]
    pub(in crate::node) fn has_left(self: &Arc<Self>) -> bool {
        self.is_gone() && self.has_left_slow()
    }

    #[cold]
    fn has_left_slow(self: &Arc<Self>) -> bool {
        let mut has_left = false;
        self.visit(|_, book| has_left |= matches!(book.state, BookState::Left));
        has_left
    }

    /// Equal for the shards of one journal, and for those without one.
    #[inline]
    pub(super) fn journal_id(&self) -> Option<*const JournalCore> {
        self.journal.as_ref().map(Arc::as_ptr)
    }

    /// Its journal, if it has one, and its span.
    pub(in crate::node) fn logged(&self) -> Option<(&Arc<JournalCore>, &Span)> {
        Some((self.journal.as_ref()?, &self.span))
    }
}

impl ShardBook {
    #[inline]
    pub(super) fn is_serving(&self) -> bool {
        matches!(self.state, BookState::Serving)
    }

    /// The record of a transaction. Unlike the lookups of `records`, this is not inlined.
    #[inline(never)]
    pub(super) fn record(&self, id: HolderId) -> Option<&HolderRecord> {
        self.records.get(&id)
    }

    #[inline(never)]
    pub(super) fn record_mut(&mut self, id: HolderId) -> Option<&mut HolderRecord> {
        self.records.get_mut(&id)
    }

    /// Notes that the transaction's lock on that key has begun, changed or ended.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn note(&mut self, id: HolderId, key: Key) {
        if let Some(notes) = &mut self.notes {
            notes.add(id, key);
        }
    }

    /// Notes a grant that needs no delta of its own. The journal gets it with the next change of
    /// this book, with the next wait for this shard, or after a short time.
    #[inline]
    pub(super) fn note_later(&mut self, engine: &Engine, id: HolderId, key: Key) {
        let Some(notes) = &mut self.notes else {
            return;
        };
        notes.push(id, key);
        if !notes.is_queued && !std::mem::replace(&mut notes.is_deferred, true) {
            notes.journal.defer_records(engine, &notes.span);
        }
    }

    /// Notes that the record has a heartbeat, or that its core has changed.
    #[inline]
    pub(super) fn note_changed(&mut self, id: HolderId) {
        let (Some(notes), Some(record)) = (&mut self.notes, self.records.get_mut(&id)) else {
            return;
        };
        if std::mem::replace(&mut record.is_changed, true) {
            return;
        }
        if notes.changed.len() == notes.changed.capacity() {
            notes.changed.retain(|id| self.records.contains_key(id));
            notes.changed.reserve(notes.changed.len());
        }
        notes.changed.push(id);
        notes.queue();
    }

    /// Makes a grant a lock of the record. It may be an upgrade.
    pub(super) fn enter(
        &mut self,
        id: HolderId,
        key: Key,
        granted: &Acquired,
        step: (u64, Mode),
        place: LockPosition<'_>,
    ) {
        if granted.handle.queued_code().is_some() && granted.handle.hold() != FIRST_HOLD {
            return self.add_reentry(id, (key, granted.token), granted.handle.hold());
        }
        let Some(record) = self.record_mut(id) else {
            return debug_assert!(false, "a request makes its record first");
        };
        match record.get_mut(key) {
            Some(lock) if lock.token >= granted.token => {}
            Some(lock) => {
                lock.upgrade(granted.token);
                lock.handle = granted.handle;
                lock.deadline = granted.deadline;
            }
            None => {
                let mut lock = RecordLock::new(key, granted, SmallVec::new());
                match place {
                    LockPosition::Key(name) => lock.name = name,
                    LockPosition::InSpace(extent) => lock.rare().extent = Some(extent.clone()),
                }
                record.insert(lock);
            }
        }
        record.add_step(key, step);
        let Some(core) = record.core.active() else {
            return debug_assert!(false, "a holder is active while it asks");
        };
        let mut state = core.state.lock();
        state.upgrading.take_if(|own| *own == key);
        // After a wound, the record releases it.
        if !matches!(state.phase, TransactionPhase::Aborted(_)) {
            state.locks.insert(key, granted.token);
            state.has_permit |= matches!(step.1, Mode::Permit { .. });
        }
        drop(state);
        self.note(id, key);
    }

    /// Gives a lock of the record the name that its request has told.
    #[inline]
    pub(super) fn note_told(&mut self, id: HolderId, key: Key, told: Option<&Arc<[u8]>>) {
        if told.is_some()
            && let Some(lock) = self.record_mut(id).and_then(|record| record.get_mut(key))
        {
            lock.note_told(told);
        }
    }

    /// Lets a record take the answer that its request has got from another thread. A wound is
    /// taken by [`HolderCall`](super::call::HolderCall).
    #[inline]
    pub(super) fn catch_up(&mut self, id: HolderId) {
        if !self.waiting.is_empty() {
            self.catch_up_slow(id);
        }
    }

    #[inline(never)]
    fn catch_up_slow(&mut self, id: HolderId) {
        let waiting = self.record(id).and_then(HolderRecord::waiting).cloned();
        if let Some(waiting) = waiting.filter(|waiting| waiting.waiter.is_answered()) {
            self.stop_waiting(id, &waiting);
        }
    }

    /// The waiter has left its queue, with or without a grant.
    pub(super) fn stop_waiting(&mut self, id: HolderId, waiting: &RecordWait) {
        let waiter = &waiting.waiter;
        let Some(record) = self.records.get_mut(&id) else {
            return;
        };
        debug_assert!(
            record
                .waiting()
                .is_some_and(|own| Arc::ptr_eq(&own.waiter, waiter)),
            "the record has noted this waiter"
        );
        record.set_waiting(None);
        self.waiting.remove(&(waiter.key(), id));
        match waiter.untaken() {
            Some(granted) => {
                let place = if waiter.request.is_in_space() {
                    LockPosition::InSpace(&waiting.span)
                } else {
                    LockPosition::Key(waiting.name.clone())
                };
                self.enter(id, waiter.key(), &granted, waiting.step, place);
                self.note_told(id, waiter.key(), waiting.told.as_ref());
            }
            None => {
                if let Some(core) = record.core.active() {
                    core.state.lock().upgrading = None;
                }
            }
        }
    }

    /// Releases a lock that the caller takes out of its record. `Moved` says that another piece of
    /// its range is exported: then it stays.
    #[inline]
    pub(super) fn release(
        &mut self,
        engine: &Engine,
        id: HolderId,
        lock: &RecordLock,
        now: Timestamp,
    ) -> Result<(), TransactionError> {
        release(engine, self.notes.as_deref_mut(), id, lock, now)
    }

    /// Releases the locks of a record that were in force a moment ago, and drops it. The end of its
    /// commit has them among its released ones.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn release_committed(&mut self, engine: &Engine, id: HolderId, now: Timestamp) {
        debug_assert!(self.is_serving(), "only a serving book commits");
        let mut notes = self.notes.as_deref_mut();
        self.records.remove_after(&id, |record| {
            for lock in record.locks() {
                if notes.is_some() || !release_in_table(engine, lock, now) {
                    // An error says that it was revoked since.
                    let _ = release(engine, notes.as_deref_mut(), id, lock, now);
                }
            }
        });
    }

    /// Lists an end for which the index has counted this book.
    #[inline]
    pub(super) fn add_end(&mut self, until: Timestamp, end: &Arc<TransactionEnd>) {
        debug_assert!(self.is_serving(), "an export would miss this end");
        self.ends.push(until, Arc::clone(end));
        if let Some(notes) = &mut self.notes {
            notes.add_end(until, end);
        }
    }

    /// Makes an end without locks, and lists it in the index and in this book.
    pub(super) fn list_end(
        &mut self,
        ended: &EndIndex,
        until: Timestamp,
        id: HolderId,
        ending: TransactionEnding,
    ) {
        let end = Arc::new(TransactionEnd::new(id, ending, Fingerprints::new()));
        self.add_end(until, &ended.list(&end, 1));
    }

    /// Records a session in all of this book's span. False if it was before.
    pub(super) fn add_session(&mut self, id: HolderId, span: &Span) -> bool {
        let spans = self.sessions.entry(id).or_default();
        let is_new = !spans.iter().any(|known| known.contains(span));
        if is_new {
            *spans = SmallVec::inline([span.clone()]);
        }
        is_new
    }

    /// Drops the ends whose time is up, and returns when the next ones are.
    pub(super) fn sweep(&mut self, ended: &EndIndex, now: Timestamp) -> Option<Timestamp> {
        for (_, end) in self.ends.take_due(now).iter() {
            ended.unlist(end);
        }
        if let Some(notes) = &mut self.notes {
            notes.ends.retain(|own| own.until > now || own.has_releases);
            notes.ends.shrink_to_fit();
            notes.released.shrink_to_fit();
        }
        let records = &self.records;
        self.reentries.retain(|(_, id)| records.contains_key(id));
        self.sets.retain(|(_, id)| records.contains_key(id));
        self.records.shrink();
        self.ends.first_due()
    }

    /// Adds the part of an old book that is in the span of this new one.
    pub(super) fn absorb(&mut self, engine: &Engine, ended: &EndIndex, old: &Self, span: &Span) {
        debug_assert!(
            matches!(self.state, BookState::Arriving),
            "no call has seen the new book"
        );
        for (id, record) in old.records.iter().collect::<BTreeMap<_, _>>() {
            let mut part = HolderRecord::new(record.core.clone());
            part.absorb(engine, record, span);
            part.drop_released_pieces(engine, ended, id, span);
            // Each part refuses the late requests of steps that were rolled back.
            if part.is_idle() && !record.is_idle() && !part.has_past() {
                continue;
            }
            // Its heartbeat was for these locks only. But the note of a key does not make a cut
            // read a range. So one with a range stays, and a merge may prolong too much in the log.
            if record.prolonged > Tick::ZERO {
                for lock in part.locks() {
                    self.note(id, lock.key);
                }
                if part.locks().iter().any(|lock| lock.extent().is_some()) {
                    part.prolonged = record.prolonged;
                    part.is_changed = true;
                }
            }
            if let Some(waiting) = part.waiting() {
                self.waiting.insert((waiting.waiter.key(), id));
            }
            let is_changed = std::mem::take(&mut part.is_changed);
            match self.records.get_mut(&id) {
                Some(known) => {
                    known.absorb(engine, &part, span);
                    known.prolonged = known.prolonged.max(part.prolonged);
                }
                None => _ = self.records.insert_with(id, || part),
            }
            if is_changed {
                self.note_changed(id);
            }
        }
        self.reentries.extend(&old.reentries);
        self.sets.extend(&old.sets);
        for (&id, spans) in &old.sessions {
            for known in spans.iter().filter(|known| known.overlaps(span)) {
                let own = self.sessions.entry(id).or_default();
                if !own.contains(known) {
                    own.push(known.clone());
                }
            }
        }
        for (_, end) in old.ends.iter() {
            ended.list(end, 1);
        }
        for duplicate in self.ends.absorb(&old.ends, |until| until) {
            ended.unlist(&duplicate);
        }
        let (Some(notes), Some(old)) = (&mut self.notes, &old.notes) else {
            return;
        };
        notes.has_foreign = true;
        for (&key, holders) in &old.keys {
            notes
                .keys
                .entry(key)
                .or_default()
                .extend_from_slice_copy(holders);
        }
        for &(key, id) in &old.recent {
            notes.keys.entry(key).or_default().push(id);
        }
        notes.released.extend_from_slice(&old.released);
        notes.ends.extend_from_slice(&old.ends);
        notes.queue();
    }
}

/// See [`ShardBook::release`].
#[inline(never)]
fn release(
    engine: &Engine,
    notes: Option<&mut BookNotes>,
    id: HolderId,
    lock: &RecordLock,
    now: Timestamp,
) -> Result<(), TransactionError> {
    let Some(notes) = notes else {
        return release_lease(engine, lock, now);
    };
    let _recording = engine.record(lock.key);
    let queues = engine.queues();
    let is_key = lock.key.space_of_lock().is_none();
    let is_queued = is_key && lock.handle.queued_code().is_some();
    let was_plain = release_in_table(engine, lock, now)
        || is_queued && queues.release_queued(lock.handle, lock.id(), now, Releasing::Plain);
    // The token of this hold may go with it, while the lease stays.
    let was_entered =
        !was_plain && is_key && queues.was_entered(&engine.name(lock.key, lock.token));
    let released = if was_plain {
        Ok(())
    } else {
        release_slow(engine, lock)
    };
    let has_ended = was_plain
        || is_key && released.is_ok() && !was_entered && !queues.has_remains(lock.key, lock.token);
    if !lock.is_shipped {
        if !matches!(released, Err(TransactionError::Moved { .. })) {
            notes.take_back(id, lock.key);
        }
        if is_key && !was_plain {
            engine.note_side_effect(lock.key);
        }
    } else if has_ended {
        notes.released.push(ReleaseNote {
            id,
            lock: lock.id(),
            is_plain: was_plain && lock.is_shipped_alone && lock.earlier().is_empty(),
            precedes_end: false,
        });
        notes.queue();
    } else {
        notes.add(id, lock.key);
    }
    released
}

/// Ends the lease of a lock, without a note in the book.
fn release_lease(
    engine: &Engine,
    lock: &RecordLock,
    now: Timestamp,
) -> Result<(), TransactionError> {
    if release_in_table(engine, lock, now) {
        return Ok(());
    }
    release_slow(engine, lock)
}

/// False if the lease is not where its handle has seen it. Then nothing has happened.
#[cfg_attr(not(debug_assertions), inline(always))]
fn release_in_table(engine: &Engine, lock: &RecordLock, now: Timestamp) -> bool {
    lock.handle.queued_code().is_none()
        && engine.release_recorded(now, lock.handle, lock.deadline, lock.token)
}

#[inline(never)]
fn release_slow(engine: &Engine, lock: &RecordLock) -> Result<(), TransactionError> {
    let transactions = engine.transactions().in_part();
    if lock.extent().is_some() && transactions.is_exported(lock.id()) {
        return Err(crate::transaction::handler::moved(lock.key, lock.token));
    }
    match transactions.release(lock.key, lock.token) {
        // The key of a lost range routes to any shard.
        Err(TransactionError::Moved { .. }) => {
            Err(crate::transaction::handler::lost(lock.key, lock.token))
        }
        Err(TransactionError::AuthorityLost) => Ok(()),
        released => released,
    }
}
