//! The inbox of a journal, and how the notes of changes get there.
//!
//! - A lease in the table is noted after the change, by its thread (`table/changes.rs`). The note
//!   reaches the inbox with the next cut, or an alarm.
//! - A key's queue is noted when a thread has taken its lock, which the cut takes too. The note
//!   takes the same way.
//! - A lock in a space goes to the inbox at once, under the lock of the space.
//! - The transaction of a guard goes there right after it has published a lock.
//! - A shard goes there with the first note in its records. If that note can wait, the shard is
//!   *deferred*: a round reads it if one of its waits is for that shard, or after an alarm.
//! - A session goes there right after its deadline has changed, for each span in its book.
//!
//! A cut adds its span to the book, *then* reads the deadline. A heartbeat changes the deadline,
//! *then* reads the book. So the cut has the new deadline, or the heartbeat leaves a note.
//!
//! The first note of a thread sets an alarm, unless one is set. That alarm is followed by a second
//! one, for a thread that has just missed its end. No wait depends on either.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::slice;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use foldhash::fast::RandomState;

use super::pace::CutPace;
use super::waits::JournalWait;
use super::{JournalCore, JournalHandler, JournalState};
use crate::engine::Engine;
use crate::engine::seam::{NotedHolder, RangeChange, RangeNoted};
use crate::engine::thread_state::ThreadState;
use crate::queue::{LockName, SessionCore, TransactionPhase};
use crate::routing::{KeyRouter, Span};
use crate::sync::shrink::shrink;
use crate::sync::wake::{postpone, run_unless_postponed, wake_all};
use crate::types::{Key, Tick, Timestamp};

/// The notes of the threads are taken after this time, unless a cut comes first.
const DELAY: Duration = Duration::from_millis(1);
/// A deferred shard is read after this time at the latest.
const DEFERRAL: Duration = Duration::from_millis(50);
/// An inbox with fewer keys is not pruned.
const FEW_KEYS: usize = 4096;

/// The notes for the next round of cuts, and the callers that wait.
#[derive(Debug, Default)]
pub(super) struct JournalInbox {
    pub(super) keys: HashMap<Key, Vec<NotedHolder>, RandomState>,
    /// The number of keys after they were last pruned.
    pruned: usize,
    /// By the name of the space.
    pub(super) spaces: BTreeMap<Key, BTreeMap<LockName, RangeNote>>,
    /// By the number of the session.
    pub(super) sessions: BTreeMap<u64, Arc<SessionCore>>,
    /// The shards whose records have notes.
    pub(super) records: Vec<Span>,
    /// Those whose notes can wait. An alarm is set while there are any.
    pub(super) deferred: Vec<Span>,
    /// The number of rounds that have begun.
    pub(super) rounds: u64,
    /// No other node leads the shards before this time. After it, a flush waits for a delta even if
    /// nothing has changed, and so proves the lead. `None` if a term is proof enough.
    pub(super) lead_proven_until: Option<Timestamp>,
    /// A flush that may need such proof counts on the next round.
    pub(super) needs_commit: bool,
    /// The oldest first.
    pub(super) waits: VecDeque<JournalWait>,
    pub(super) timeout: Duration,
    /// The tick at which its last delta was applied.
    pub(super) committed_at: Tick,
    /// A wait has timed out, and nothing has committed since.
    pub(super) is_stalled: bool,
    /// The tick of the alarm for the oldest wait.
    pub(super) alarm: Option<Tick>,
    pub(super) pace: CutPace,
    /// The tasks that wait for a delta, by a number of their own.
    cutters: BTreeMap<u64, Waker>,
    next_cutter: u64,
}

#[derive(Debug)]
pub(super) struct RangeNote {
    /// It overlaps all shards of the lock.
    pub(super) span: Span,
    /// No cut has seen the lock, so its end takes the note back.
    is_new: bool,
    pub(super) cores: Vec<NotedHolder>,
}

impl NotedHolder {
    fn address(&self) -> *const () {
        match self {
            Self::Transaction(core) => Arc::as_ptr(core).cast(),
            Self::Session(core) => Arc::as_ptr(core).cast(),
        }
    }

    fn may_hold(&self, key: Key) -> bool {
        match self {
            Self::Transaction(core) => {
                let state = core.state.lock();
                state.phase != TransactionPhase::Ended && state.locks.contains_key(&key)
            }
            Self::Session(core) => core.until() > Tick::ZERO,
        }
    }

    /// A hot key has many holders in turn, and keeps only the present ones, each once.
    fn add_to(self, cores: &mut Vec<Self>, key: Key) {
        if cores.last().map(Self::address) == Some(self.address()) {
            return;
        }
        if !cores.is_empty() && cores.len() == cores.capacity() {
            let mut seen = HashSet::<_, RandomState>::default();
            cores.retain(|core| seen.insert(core.address()) && core.may_hold(key));
            cores.reserve(cores.len());
        }
        cores.push(self);
    }
}

impl JournalInbox {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            ..Self::default()
        }
    }

    /// The caller wakes them.
    pub(super) fn take_cutters(&mut self) -> Vec<Waker> {
        if self.cutters.is_empty() {
            return vec![];
        }
        std::mem::take(&mut self.cutters).into_values().collect()
    }

    /// Like [`take_cutters`](Self::take_cutters), unless the next round is put off.
    pub(super) fn take_cutters_for_round(&mut self) -> Vec<Waker> {
        if self.pace.is_put_off() {
            return vec![];
        }
        self.take_cutters()
    }

    /// Counts a caller that waits for the next round. Returns the wakers of those who have to know.
    #[inline]
    pub(super) fn add_caller(&mut self) -> Vec<Waker> {
        let gatherer = self.pace.add_caller();
        let mut wakers = self.take_cutters();
        wakers.extend(gatherer);
        wakers
    }

    /// Whether the next round has anything to do.
    pub(super) fn has_notes(&self) -> bool {
        let has_changes = !(self.keys.is_empty()
            && self.spaces.values().all(BTreeMap::is_empty)
            && self.sessions.is_empty()
            && self.records.is_empty());
        // A wait that has timed out has left the list.
        has_changes || self.needs_commit || self.is_stalled
    }

    pub(super) fn needs_pruning(&self) -> bool {
        self.keys.len() > 2 * self.pruned + FEW_KEYS
    }

    /// Takes the keys for a round.
    pub(super) fn take_keys(&mut self) -> Vec<(Key, Vec<NotedHolder>)> {
        self.pruned = 0;
        std::mem::take(&mut self.keys).into_iter().collect()
    }

    /// Drops the notes of a lead that has ended. If the journal leads other shards, the cut skips
    /// the keys of this one.
    pub(super) fn forget(&mut self, leads_others: bool) {
        if !leads_others {
            self.take_keys();
            self.spaces.clear();
            self.sessions.clear();
            self.records.clear();
        }
    }

    pub(super) fn add_keys(&mut self, keys: impl IntoIterator<Item = Key>) {
        for key in keys {
            self.keys.entry(key).or_default();
        }
    }

    pub(super) fn add_range(
        &mut self,
        space: Key,
        lock: LockName,
        span: &Span,
        change: RangeChange,
    ) {
        let notes = self.spaces.entry(space).or_default();
        let note = notes.entry(lock).or_insert_with(|| RangeNote {
            span: span.clone(),
            is_new: matches!(change, RangeChange::Begun),
            cores: vec![],
        });
        // A takeover notes an expired piece with the span of its own shard only.
        if span.as_keys().is_some() && !note.span.contains(span) {
            let end =
                std::cmp::max_by_key(note.span.end(), span.end(), |end| (end.is_empty(), *end));
            note.span = Span::keys(note.span.start().min(span.start()), end);
        }
        match change {
            RangeChange::Listed(core) => core.add_to(&mut note.cores, lock.0),
            RangeChange::Restored => note.is_new = false,
            RangeChange::Ended if note.is_new => _ = notes.remove(&lock),
            _ => {}
        }
        if notes.is_empty() {
            self.spaces.remove(&space);
        }
    }
}

impl JournalCore {
    /// Notes that the records of a shard have changes. The caller has postponed wakers.
    pub(crate) fn note_records(self: &Arc<Self>, span: &Span) {
        let mut inbox = self.inbox.lock();
        inbox.records.push(span.clone());
        if inbox.cutters.is_empty() || inbox.pace.is_put_off() {
            return;
        }
        drop(inbox);
        // Later, since the flush of this request may put the round off.
        let log = Arc::clone(self);
        run_unless_postponed(move || log.wake_cutters_for_round());
    }

    fn wake_cutters_for_round(&self) {
        let wakers = self.inbox.lock().take_cutters_for_round();
        wake_all(wakers);
    }

    /// Notes that the records of a shard have changes that can wait.
    pub(crate) fn defer_records(self: &Arc<Self>, engine: &Engine, span: &Span) {
        let mut inbox = self.inbox.lock();
        inbox.deferred.push(span.clone());
        if inbox.deferred.len() > 1 {
            return;
        }
        drop(inbox);
        let log = Arc::downgrade(self);
        let tick = engine
            .time
            .after(engine.time.tick_of(engine.time.now()), DEFERRAL);
        engine.expiry().alarm(tick, move |engine| {
            let _postponed = postpone();
            engine.telemetry().sample_later();
            if let Some(log) = log.upgrade() {
                let mut inbox = log.inbox.lock();
                let deferred = std::mem::take(&mut inbox.deferred);
                inbox.records.extend(deferred);
                drop(inbox);
                log.wake_cutters();
            }
        });
    }

    /// The number of items in its inbox.
    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(crate) fn notes(&self) -> usize {
        let inbox = self.inbox.lock();
        let ranges = inbox.spaces.values().flat_map(BTreeMap::values);
        let cores = inbox.keys.values().chain(ranges.map(|note| &note.cores));
        cores.map(|cores| 1 + cores.len()).sum::<usize>() + inbox.waits.len()
    }

    pub(crate) fn wake_cutters(&self) {
        let wakers = self.inbox.lock().take_cutters();
        wake_all(wakers);
    }

    /// Wakes a task when a cut may have a delta. It keeps its `number` for further calls. The
    /// caller drops the result.
    pub(crate) fn add_cutter(&self, number: &mut Option<u64>, waker: Waker) -> Option<Waker> {
        let mut inbox = self.inbox.lock();
        inbox.next_cutter += 1;
        let number = *number.get_or_insert(inbox.next_cutter);
        inbox.cutters.insert(number, waker)
    }

    pub(crate) fn remove_cutter(&self, number: u64) -> Option<Waker> {
        self.inbox.lock().cutters.remove(&number)
    }
}

impl JournalHandler<'_> {
    /// Notes that a holder has that lock, or has changed in a way that its shard has to know. The
    /// caller holds no lock of a queue, a space or a holder's state.
    pub(crate) fn note_holder(self, core: NotedHolder, lock @ (key, _): LockName) {
        if let Some(space) = self.engine.spaces().of(key) {
            return self.engine.spaces().note_holder(&space, lock, core);
        }
        if let Some(log) = self.node.routes.record_of(key, JournalCore::of).flatten() {
            let mut inbox = log.inbox.lock();
            core.add_to(inbox.keys.entry(key).or_default(), key);
            drop(inbox);
            log.wake_cutters();
        }
    }

    /// Notes for the journals of these shards that a session has a later deadline, or an id.
    pub(crate) fn note_session(self, core: &Arc<SessionCore>, spans: &[Span]) {
        for log in logs_in(self.node.routes, spans) {
            log.inbox.lock().sessions.insert(core.id, Arc::clone(core));
            log.wake_cutters();
        }
    }

    /// Notes a range in all its shards. The caller has postponed wakers.
    pub(super) fn note_in_all_shards(self, space: Key, lock: LockName) {
        let Some(span) = self.engine.span_of(lock) else {
            return;
        };
        for log in logs_in(self.node.routes, slice::from_ref(&span)) {
            log.inbox
                .lock()
                .add_range(space, lock, &span, RangeChange::Changed);
            log.wake_cutters();
        }
    }

    /// Called when a thread has left a note that no alarm would take, or has very many.
    pub(crate) fn follow_notes(self, thread: &mut ThreadState) {
        let engine = self.engine;
        if std::mem::take(&mut thread.has_many_notes) {
            engine.expiry().run_after(thread, collect);
        }
        if !engine.table.watch_changes(true) {
            let tick = engine.time.after(thread.tick + 1, DELAY);
            engine.expiry().alarm_within(thread, tick, move |engine| {
                engine.table.watch_changes(false);
                collect(engine);
                let tick = engine.time.after(tick + 1, DELAY);
                engine.expiry().alarm(tick, collect);
            });
        }
    }

    /// Takes the notes of all threads to their journals. The caller has postponed wakers.
    pub(super) fn collect(self) {
        let engine = self.engine;
        let routes = self.node.routes;
        engine.with(engine.time.now(), |thread| {
            engine.table.follow_resize(thread);
            let logs = engine.table.take_changes(thread, |keys| {
                let mut by_log = BTreeMap::new();
                for key in keys {
                    // A key without a name is in no image: the journal keeps those.
                    if let Some(log) = routes.record_of(key, JournalCore::of).flatten() {
                        let (_, own) = by_log.entry(log.serial).or_insert((log, vec![]));
                        own.push(key);
                    }
                }
                let mut logs = vec![];
                for (log, keys) in by_log.into_values() {
                    log.inbox.lock().add_keys(keys);
                    logs.push(log);
                }
                logs
            });
            for log in logs {
                self.prune(&log, thread);
                log.wake_cutters_for_round();
            }
        });
    }

    /// Drops the notes of keys that are free, and that no delta has had. So a stalled log does not
    /// fill the inbox.
    pub(super) fn prune(self, log: &JournalCore, thread: &ThreadState) {
        if !log.inbox.lock().needs_pruning() {
            return;
        }
        // A cut that is under way empties the inbox anyway.
        let Some(mut state) = log.state.try_lock() else {
            return;
        };
        if let Some(delta) = &mut state.in_flight {
            delta.keys.sort_unstable();
        }
        let inbox = &mut *log.inbox.lock();
        inbox.keys.retain(|&key, _| {
            self.engine.table.may_have(thread, key) || self.is_shipped(&state, key)
        });
        shrink(&mut inbox.keys);
        inbox.pruned = inbox.keys.len();
    }

    /// Whether the delta in flight or an image has the key. The keys of that delta are sorted.
    fn is_shipped(self, state: &JournalState, key: Key) -> bool {
        if let Some(delta) = &state.in_flight
            && delta.keys.binary_search(&key).is_ok()
        {
            return true;
        }
        let found = self
            .node
            .routes
            .at(key, None, |position| state.images.find(position));
        found.flatten().is_some_and(|(_, image)| image.has_row(key))
    }
}

fn collect(engine: &Engine) {
    let _postponed = postpone();
    if let Some(journals) = engine.journals() {
        journals.collect();
        engine.telemetry().sample_later();
    }
}

/// Called under the lock of the space.
pub(crate) fn note_range(routes: KeyRouter<'_>, thread: &mut ThreadState, note: &RangeNoted<'_>) {
    for log in logs_in(routes, slice::from_ref(&note.span)) {
        let mut inbox = log.inbox.lock();
        inbox.add_range(note.space, note.lock, &note.span, note.change.clone());
        thread.wakes.extend(inbox.take_cutters_for_round());
    }
}

/// The journals of the shards that overlap these spans, each once.
fn logs_in(routes: KeyRouter<'_>, spans: &[Span]) -> Vec<Arc<JournalCore>> {
    let map = routes.map();
    let mut logs = vec![];
    for span in spans {
        for record in map.overlapping(span) {
            if let Some(log) = JournalCore::of(record) {
                logs.push(log);
            }
        }
    }
    logs.sort_by_key(|log| log.serial);
    logs.dedup_by_key(|log| log.serial);
    logs
}
