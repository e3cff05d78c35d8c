//! Spaces: ordered positions that transactions lock one by one or in ranges.
//!
//! A space has one mutex, and its locks and waiters are in a [`RangeTable`] under it. Each decision
//! is made under that mutex, so there is no protocol between a position and a range. The table of
//! leases has no part in it, except that one of its buckets counts the tokens of the space. So all
//! tokens of a space have one order, which reservations, epochs and checkpoints keep as they do
//! that of a key.
//!
//! | file | job |
//! |---|---|
//! | this file | the spaces of an engine; the lock of one, its expiry and its timer |
//! | `grant.rs` | a request is granted, refused or waits; the next waiters are served |
//! | `locks.rs` | operations on a lock by its key and token |
//! | `regions.rs` | on a node: which spaces have locks in a shard |
//! | `shards.rs` | on a node: which shards a lock is in; freeze and close |
//! | `notes.rs` | on a node: notes changes for journals, and reads them for a cut |
//! | `stored.rs` | snapshots, checkpoints and exports |
//! | `waits.rs` | the queries of deadlock detection |

mod grant;
mod listed;
mod locks;
mod notes;
mod regions;
mod shards;
mod stored;
mod waits;

use std::collections::HashMap;
use std::fmt;
use std::task::Waker;

use foldhash::fast::RandomState;

pub(crate) use self::grant::SpaceRequest;
pub(crate) use self::listed::RangePlacement;
pub(crate) use self::locks::SpaceLockMiss;
use self::regions::{RegionIndex, Regions};
use super::hooks::PartHooks;
use super::observe::{ObservedChange, kind_of};
use super::queued::QueuedKeys;
use super::seam::RangeChange;
use super::thread_state::{ThreadState, set_signals};
use super::{Engine, EngineBase, LazyStripes, earlier, stripes};
use crate::error::AcquireError;
use crate::events::EventKind;
use crate::queue::{LockName, QueueTimer, RangeLock, RangeTable};
use crate::routing::Span;
use crate::sync::shrink::shrink;
use crate::sync::wake::postpone;
use crate::sync::{Arc, Mutex, MutexGuard};
use crate::table::{CellContents, Due, Layout};
use crate::types::{Key, Loss, OwnerId, SharedSort, SlabMap, Tick, Timestamp};

/// Spaces are in this many maps.
const STRIPES: usize = 16;

/// The spaces that have a handle, a lock or a waiter. Others are dropped now and then.
#[derive(Debug)]
pub(super) struct Spaces {
    stripes: LazyStripes<Mutex<SpaceStripe>, STRIPES>,
    regions: RegionIndex,
}

#[derive(Debug, Default)]
struct SpaceStripe {
    by_number: HashMap<u64, Arc<SpaceCore>, RandomState>,
    /// The number of spaces after the unused ones were last dropped.
    kept: usize,
    /// By space, the restored keys that may be its locks (`stored.rs`).
    strays: HashMap<u64, Vec<Key>, RandomState>,
}

impl SpaceStripe {
    #[inline(never)]
    fn drop_unused(&mut self, regions: &RegionIndex) {
        // Only this map could make another reference, so no thread has the lock of such a space.
        self.by_number.retain(|&number, space| {
            if Arc::strong_count(space) > 1 {
                return true;
            }
            let mut state = space.state.lock();
            if state.table.is_empty() {
                regions.remove_space(number, &mut state.regions);
            }
            !state.table.is_empty()
        });
        shrink(&mut self.by_number);
        self.kept = self.by_number.len();
    }
}

impl Spaces {
    pub(super) fn new() -> Self {
        Self {
            stripes: stripes(),
            regions: RegionIndex::new(),
        }
    }

    fn stripe(&self, number: u64) -> MutexGuard<'_, SpaceStripe> {
        self.stripes[number as usize % STRIPES].lock()
    }

    fn get(&self, number: u64) -> Option<Arc<SpaceCore>> {
        self.stripe(number).by_number.get(&number).cloned()
    }

    #[inline(never)]
    fn all(&self) -> Vec<Arc<SpaceCore>> {
        let mut all = vec![];
        for stripe in self.stripes.iter() {
            let start = all.len();
            for space in stripe.lock().by_number.values() {
                all.push(Arc::clone(space));
            }
            all[start..].order_by_key(|space| space.number);
        }
        all
    }

    fn trim(&self) {
        for stripe in self.stripes.iter() {
            stripe.lock().drop_unused(&self.regions);
        }
    }
}

struct SpaceHooks;

impl<L: Layout> PartHooks<L> for SpaceHooks {
    fn timer_fired(&self, engine: &Engine<L>, thread: &mut ThreadState, number: u64) {
        engine.spaces().timer_fired(thread, number);
    }

    fn trim(&self, engine: &Engine<L>) {
        engine.spaces.trim();
    }

    fn close(&self, engine: &Engine<L>) -> Vec<Waker> {
        engine.spaces().close()
    }
}

/// One space.
pub(crate) struct SpaceCore {
    /// A hash of its name. The keys of its locks have it.
    pub(crate) number: u64,
    /// On a node with slots, all its locks are in the shard of this key.
    pub(crate) name: Key,
    /// The id of its engine.
    pub(crate) engine: u64,
    state: Mutex<SpaceState>,
}

impl fmt::Debug for SpaceCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpaceCore")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct SpaceState {
    table: RangeTable,
    timer: Option<QueueTimer>,
    /// A waiter's turn has come while the manager lacked the authority or tokens. It is tried again
    /// at this tick.
    retry: Option<Tick>,
    /// Leases in the table that are locks of this space, and have yet to be moved here
    /// (`stored.rs`).
    strays: Vec<Key>,
    regions: Regions,
}

/// The operations on spaces. The caller holds no lock of a space or of a queue.
#[derive(Clone, Copy)]
pub(crate) struct SpaceHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
}

impl<'e, L: Layout> SpaceHandler<'e, L> {
    #[inline]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// The space of that name.
    pub(crate) fn open(self, name: Key) -> Arc<SpaceCore> {
        let engine = self.engine;
        let number = Key::space(name, &engine.seed);
        let mut stripe = engine.spaces.stripe(number);
        if let Some(known) = stripe.by_number.get(&number) {
            return Arc::clone(known);
        }
        engine.space_hooks.install(&SpaceHooks);
        let regions = &engine.spaces.regions;
        let routes = engine.shards().routes();
        if stripe.by_number.len() > 2 * stripe.kept {
            stripe.drop_unused(regions);
        }
        let strays = stripe.strays.remove(&number).unwrap_or_default();
        let has_strays = !strays.is_empty();
        let regions = routes.map(|routes| regions.add_space(number, name, routes.routing));
        let state = SpaceState {
            strays,
            regions: regions.unwrap_or_default(),
            ..SpaceState::default()
        };
        let space = Arc::new(SpaceCore {
            number,
            name,
            engine: engine.id,
            state: Mutex::new(state),
        });
        stripe.by_number.insert(number, Arc::clone(&space));
        drop(stripe);
        if has_strays {
            self.with(&space, |_| ());
        }
        space
    }

    /// The space in which this key names a lock. Costs a comparison for most other keys.
    #[inline]
    pub(crate) fn of(self, key: Key) -> Option<Arc<SpaceCore>> {
        self.engine.spaces.get(key.space_of_lock()?)
    }

    /// Runs `f` as an operation of its own, under the lock of the space.
    fn with<R>(self, space: &SpaceCore, f: impl FnOnce(&mut LockedSpace<'_, L>) -> R) -> R {
        let mut f = Some(f);
        let mut result = None;
        self.with_dyn(space, &mut |locked| result = f.take().map(|f| f(locked)));
        result.expect("the operation has run")
    }

    /// The body of [`with`](Self::with), compiled once for all its callers.
    #[inline(never)]
    fn with_dyn(self, space: &SpaceCore, f: &mut dyn FnMut(&mut LockedSpace<'_, L>)) {
        self.with_inlined(space, f);
    }

    /// Like [`with`](Self::with), for the hot paths: a request, its cancellation and a release.
    /// Each caller gets a copy of over a kilobyte.
    fn with_inlined<R>(self, space: &SpaceCore, f: impl FnOnce(&mut LockedSpace<'_, L>) -> R) -> R {
        let now = self.engine.time.now();
        self.engine
            .with(now, |thread| self.within(thread, space, f))
    }

    /// Runs `f` under the lock of the space, within an operation. `f` finds no lock that is over,
    /// and no waiter that could go on.
    fn within<R>(
        self,
        thread: &mut ThreadState,
        space: &SpaceCore,
        f: impl FnOnce(&mut LockedSpace<'_, L>) -> R,
    ) -> R {
        // Dropped last, when the space is free again.
        let _postponed;
        let state = space.state.lock();
        let has_strays = !state.strays.is_empty();
        _postponed = has_strays.then(postpone);
        let mut locked = LockedSpace {
            now: thread.refresh_now(&self.engine.time),
            base: self.engine,
            queues: &self.engine.queues,
            spaces: &self.engine.spaces,
            has_transaction: &|owner, number| self.engine.transactions.has(owner, number),
            thread,
            space,
            state,
        };
        if has_strays {
            self.adopt_strays(&mut locked);
        }
        locked.sweep();
        locked.serve();
        let result = f(&mut locked);
        locked.serve();
        locked.set_timer();
        result
    }

    #[inline(never)]
    fn with_each(self, f: &mut dyn FnMut(&mut LockedSpace<'_, L>)) {
        for space in self.engine.spaces.all() {
            self.with_dyn(&space, f);
        }
    }

    /// Called when the space's timer has fired.
    fn timer_fired(self, thread: &mut ThreadState, number: u64) {
        if let Some(space) = self.engine.spaces.get(number) {
            self.within(thread, &space, |_| ());
        }
    }

    /// Runs `f` on each space with a part in the span, with the names of its locks there; without a
    /// span, on all.
    fn in_span_or_all(
        self,
        span: Option<&Span>,
        f: &mut dyn FnMut(&mut LockedSpace<'_, L>, Vec<LockName>),
    ) {
        match span {
            Some(span) => self.in_span(span, f),
            None => self.with_each(&mut |locked| {
                let mut names: Vec<_> = locked.state.table.locks().map(|(name, _)| name).collect();
                names.sort_unstable();
                f(locked, names);
            }),
        }
    }

    /// Serves the waiters that wait for the authority, for tokens or for a thaw: in that span, or
    /// all.
    pub(crate) fn serve_in(self, span: Option<&Span>) {
        match span {
            Some(span) => self.in_span(span, &mut |locked, _| locked.retry_all()),
            None => self.with_each(&mut |locked| locked.retry_all()),
        }
    }

    /// Lets the locks in the span, or all, expire at that tick, which has passed.
    pub(super) fn expire(self, span: Option<&Span>, end: Tick) {
        self.in_span_or_all(span, &mut |locked, names| {
            locked.thread.tick = locked.thread.tick.max(end);
            for name in names {
                if let Some(lock) = locked.get(name) {
                    drop(self.engine.interventions.begin(lock.owner, name.0));
                    locked.state.table.set_deadline(name, end);
                }
            }
            locked.sweep();
        });
    }

    /// Sets the signals of the locks whose terms are over at that tick. The locks stay.
    pub(super) fn signal_lapsed(self, tick: Tick) {
        self.with_each(&mut |locked| {
            let terms = self.engine.terms();
            let mut signals = vec![];
            for (_, lock) in locked.state.table.locks() {
                if !lock.watches.is_empty()
                    && terms.is_over_at(locked.term_over(lock.intervals()), tick)
                {
                    signals.extend_from_slice(&lock.watches);
                }
            }
            locked.thread.signal_loss(&signals, Loss::Expired);
        });
    }

    /// Refuses all waiters, and sets the signals of all locks. The engine is closed. The caller
    /// wakes the returned wakers.
    fn close(self) -> Vec<Waker> {
        let mut wakes = vec![];
        for space in self.engine.spaces.all() {
            let table = std::mem::take(&mut space.state.lock().table);
            let waiters = table.waiters().map(|(waiter, _)| (waiter.number(), waiter));
            for (_, waiter) in waiters.collect::<SlabMap<_, _>>() {
                self.engine.queues.uncount_waiter();
                if let Some(waker) = waiter.answer.give(Err(AcquireError::Closed)) {
                    wakes.push(waker);
                }
            }
            for (_, lock) in table.locks().collect::<SlabMap<_, _>>() {
                set_signals(&lock.watches, Loss::Closed, &mut wakes);
            }
        }
        wakes
    }
}

/// A space whose lock is held.
struct LockedSpace<'a, L: Layout> {
    base: &'a EngineBase<L>,
    queues: &'a QueuedKeys,
    spaces: &'a Spaces,
    /// Whether an owner's transaction with that number is open.
    has_transaction: &'a dyn Fn(OwnerId, u64) -> bool,
    thread: &'a mut ThreadState,
    space: &'a SpaceCore,
    state: MutexGuard<'a, SpaceState>,
    /// The reading of the clock after the lock was taken.
    now: Timestamp,
}

/// A lock as the rest of the engine describes a lease.
fn contents(name: LockName, lock: &RangeLock) -> CellContents {
    let (key, token) = name;
    CellContents {
        key,
        token,
        owner: lock.owner,
        deadline: lock.deadline,
        mode: lock.mode.into(),
    }
}

impl<L: Layout> LockedSpace<'_, L> {
    /// The lock with that name, also if it has left. Not for hot paths.
    #[inline(never)]
    fn get(&self, name: LockName) -> Option<&RangeLock> {
        self.state.table.get(name)
    }

    /// The locks that have a piece on this node.
    fn local_locks(&self) -> impl Iterator<Item = (LockName, &RangeLock)> {
        self.state
            .table
            .locks()
            .filter(|(_, lock)| !lock.has_left())
    }

    /// Ends the locks that are over.
    fn sweep(&mut self) {
        while let Some((deadline, name)) = self.state.table.first_due()
            && deadline <= self.thread.tick
        {
            if !self.keep_route(name) {
                self.end(name, Loss::Expired);
            }
        }
        if let Some(retry) = self.state.retry
            && retry <= self.thread.tick
        {
            self.retry_all();
        }
    }

    /// Lets all waiters be tried again.
    fn retry_all(&mut self) {
        self.state.retry = None;
        self.state.table.retry_all();
    }

    /// Adds a lock, counts it, and emits its grant.
    fn begin(&mut self, name: LockName, mut lock: RangeLock) {
        self.count(&mut lock, usize::MAX);
        self.thread.counters.add_grant();
        self.note(name, &lock, || RangeChange::Begun);
        self.emit(EventKind::Granted, contents(name, &lock), None);
        self.state.table.insert(name, lock);
    }

    fn end(&mut self, name: LockName, loss: Loss) {
        if let Some(mut lock) = self.state.table.remove(name)
            && !lock.has_left()
        {
            self.report_end(name, &mut lock, loss);
        }
    }

    /// Counts the end of a lock that is out of the index, sets its signals, and emits its events.
    fn report_end(&mut self, name: LockName, lock: &mut RangeLock, loss: Loss) {
        debug_assert!(
            self.state.table.get(name).is_none(),
            "the lock is out of the index"
        );
        self.uncount(lock);
        self.note(name, lock, || RangeChange::Ended);
        // Only the copy has expired. Its next node may have renewed the lock.
        let is_copy = loss == Loss::Expired && self.is_exported(lock);
        let loss = if is_copy { Loss::Moved } else { loss };
        let ended = contents(name, lock);
        let counters = &self.thread.counters;
        counters.add_end();
        match loss {
            Loss::Expired => {
                counters.add_expired(self.thread.tick - lock.deadline);
                self.base.table.keep_expired(&ended);
            }
            Loss::Revoked | Loss::Moved => counters.add_revoked(),
            _ => {}
        }
        self.thread
            .signal_loss(&std::mem::take(&mut lock.watches), loss);
        if self.thread.observed {
            self.emit(kind_of(loss), ended, lock.granted);
            let others = self.state.table.overlapping(&lock.whole);
            if others.iter().all(|other| other.0 != name.0) {
                self.emit(EventKind::Reclaimed, ended, None);
            }
        }
    }

    fn emit(&mut self, kind: EventKind, lock: CellContents, granted: Option<Timestamp>) {
        if self.thread.observed {
            let change = ObservedChange::of_range(kind, lock, granted);
            self.base.events().emit(self.thread, &change);
            // `emit` has noted an end there, which only the queue of a key may act on.
            self.thread.last_end = None;
        }
    }

    /// Sets the timer to the next tick at which something is due, or frees it.
    fn set_timer(&mut self) {
        let base = self.base;
        let state = &mut *self.state;
        let first = state.table.first_due().map(|(deadline, _)| deadline);
        let Some(due) = earlier(first, state.retry) else {
            if let Some(timer) = state.timer {
                base.table.stop_timer(self.thread, timer.cell);
            }
            state.timer = None;
            return;
        };
        let set = match state.timer {
            // A timer that is set to an earlier tick can stay: it is set again when it fires.
            Some(timer) if (self.thread.tick + 1..=due).contains(&timer.set_to) => return,
            Some(QueueTimer { cell, .. }) => Some((cell, base.table.set_timer(cell, due))),
            // Without a cell the space does without: each operation sweeps it, and tries again.
            None => base
                .table
                .timer(self.thread, Due::Space(self.space.number), due),
        };
        if let Some((cell, word)) = set {
            base.schedule(cell, word, due);
            state.timer = Some(QueueTimer { cell, set_to: due });
        }
    }
}
