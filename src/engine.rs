//! The engine: everything behind a [`LockManager`](crate::LockManager).
//!
//! [`Engine`] has the fast paths, and wires its parts together. Each part keeps its state in
//! private fields. An operation that needs several parts is a method of the part's *handler*. So
//! the field `engine.queues` is the state, and `engine.queues()` gives the handler.
//! `docs/contributors/architecture.md` lists the parts. Those that many programs never use are
//! linked only by their first use (`hooks.rs`).
//!
//! There are two kinds of handlers:
//!
//! - Some run *within* an operation, perhaps under a lock: `events()`, `shards()`, `terms()`, and a
//!   locked key, queue or space. They borrow only the parts that they use, at most the
//!   [`EngineBase`].
//! - The others *start* operations. They borrow the whole engine, because step 4 below may serve
//!   any part.
//!
//! # How an operation runs
//!
//! 1. It reads the clock (`ticks.rs`).
//! 2. It takes the calling thread's state out of a thread-local variable (`thread_state.rs`). The
//!    state holds free cells, the thread's counters, and lists of the operation's deferred work.
//! 3. It does its work in the table, without a lock. If the key has a queue, it locks that queue
//!    and does its work there.
//! 4. It does the *deferred work* (`after_op.rs`): it registers new deadlines with the wheel,
//!    serves the queues of leases that have ended, puts the thread's state back, and wakes waiters.
//!
//! A function with a name that ends in `_fast` covers the simple case, which leaves nothing for
//! step 4. If the case is not simple, the caller goes on with the slower function that the `_fast`
//! one names.
//!
//! # Which operations take a mutex
//!
//! The grant, renewal and release of a lease without options are one compare-and-swap each. That
//! includes a permit, if its key has at most 63. But one word can't describe waiters or options.
//! For these a key gets a *queue* (`queue.rs`), and operations on that key then take one of 64
//! mutexes. A key has a queue in these cases:
//!
//! - A caller waits for the key, or for the end of its lease.
//! - Its lease was handed to a waiter.
//! - It has 17 leases or more. The queue may then stay until the last of them is released.
//! - Its intention locks often overlap. The queue then stays for 250 ms at a time.
//! - Its lease has options. For a session, `acquire_all`, a lock-delay or automatic renewal, the
//!   queue is made only when another caller asks for the key, or the first renewal is due.
//!
//! Other operations take these locks too:
//!
//! | operation | also takes |
//! |---|---|
//! | grant and release in a session | the session's mutex |
//! | `acquire_all`, `downgrade` | one of 16 mutexes, chosen by the thread |
//! | grant and release in a lane (`queue/lanes.rs`) | the lane's mutex, instead of the queue's |
//! | `transfer`, `replace` | the queue's mutex |
//! | `set_ttl` in a long or contended bucket | the queue's mutex |
//! | any, if changes are reported (`observe.rs`) | the queue's mutex |
//! | grants and ends under `max_keys` | a mutex to borrow capacity, and before a refusal |
//! | `len`, `stats`, a thread's first operation and its exit | the mutex of the counters |
//! | `advance` | the right to turn the wheel, for which no other thread waits |
//! | a transaction's lock, with a handle or automatic renewal | the transaction's mutex |
//! | a lock with an age, under `deadlock_prevention` | that mutex, and the queue's |
//! | a position or range | the space's mutex |
//! | the first lock of a space in a shard | one of 16 mutexes |
//!
//! A revocation or a release by token also takes a mutex if a large transaction watches its owner's
//! counter (`lease/interventions.rs`).
//!
//! On a node there are these further ones:
//!
//! | operation | also takes |
//! |---|---|
//! | a lock of a transaction with an age | the transaction's mutex |
//! | a call for a record | one of 64 mutexes, the shards' read lock, and a mutex of each shard |
//! | renewal of the node's term | a mutex |
//! | renewal of a shard's term, and a guard's calls under it | the shards' read lock |
//! | a resize while a shard is frozen, closed or counted, without `index_shards` | a mutex |
//! | grants with `index_shards` | one of 32 mutexes, chosen by the key |
//! | grants and ends near `max_leases_per_shard` | the shard's mutex |
//! | with a journal: every 256th grant, and other changes | a mutex, shared only with a cut |
//! | with a journal: ranges, recorded locks, heartbeats, `durable` | the journal's mutex |
//!
//! Under `Routing::Ranges`, the first grant after a change of shards takes the shards' read lock. A
//! grant takes one of the 64 mutexes of names (`table/pins.rs`) if it waits, if its name has over
//! 240 bytes, or under `max_leases_per_shard`. That limit then always takes the shard's mutex too.
//! The expiry or revocation of a name of over 15 bytes takes both the read lock and a mutex of
//! names.

mod after_op;
pub(crate) mod authority;
mod background;
mod base;
mod capacity;
pub(crate) mod checkpoint;
pub(crate) mod deadlock;
mod expiry;
mod grant;
mod hooks;
mod identity;
mod lease;
mod lease_times;
pub(crate) mod observe;
pub(crate) mod queued;
mod registry;
pub(crate) mod report;
pub(crate) mod seam;
mod seen;
pub(crate) mod session;
#[cfg(all(test, tenure_shuttle))]
mod shuttle_models;
pub(crate) mod spaces;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
pub(crate) mod thread_state;
pub(crate) mod ticks;
pub(crate) mod transactions;

use std::fmt;
use std::ops::Deref;
use std::sync::{LazyLock, Weak};

use crossbeam_utils::CachePadded;

use self::authority::{AuthorityHandler, AuthorityState};
use self::base::EngineBase;
use self::capacity::LeaseCapacity;
pub(crate) use self::deadlock::{DeadlockPolicy, Rival};
use self::deadlock::{Detector, WaitHandler};
#[cfg(feature = "tokio")]
pub(crate) use self::expiry::task;
use self::expiry::{Alarms, ExpiryHandler, ExpiryTimers};
pub(crate) use self::expiry::{block_on, driver};
use self::grant::GrantHandler;
pub(crate) use self::grant::{CHUNK, Conflict, Denied, LocatedLease, MAX_AT_LEAST};
use self::hooks::{HookSlot, PartHooks};
use self::lease::LeaseHandler;
pub(crate) use self::lease::{Interventions, KeyWatch, RaiseFailure, ReleaseFailure};
#[cfg(feature = "histograms")]
pub(crate) use self::observe::metrics;
use self::observe::{FastPath, Observers, Scan};
pub(crate) use self::queued::{Glance, JoinRequest};
use self::queued::{QueueHandler, QueuedKeys, RequestHandler};
use self::registry::CounterRegistry;
use self::seam::{EngineShards, Seam};
pub(crate) use self::seen::SeenLease;
use self::session::{LiveSessions, SessionHandler};
pub(crate) use self::spaces::{RangePlacement, SpaceCore, SpaceLockMiss, SpaceRequest};
use self::spaces::{SpaceHandler, Spaces};
use self::thread_state::{StateOwner, ThreadState};
use self::ticks::Timeline;
use self::transactions::Transactions;
use crate::routing::NodeRoutes;
use crate::sync::{Arc, AtomicBool, AtomicU32, Ordering, wake};
use crate::table::{Layout, Table, TableLocal, TokenOrigin, Wide};
use crate::types::{HashSeed, Timestamp};

/// Everything behind a manager.
#[repr(C)]
pub(crate) struct Engine<L: Layout = Wide> {
    /// It comes first, and the table first in it. So a fast path has one register for all three.
    base: EngineBase<L>,
    /// No other engine of this process has it.
    pub(crate) id: u64,
    _identity: identity::EngineIdentity,
    me: Weak<Engine<L>>,
    alarms: Alarms<L>,
    pub(crate) queues: QueuedKeys,
    pub(crate) sessions: LiveSessions,
    session_hooks: HookSlot<dyn PartHooks<L>>,
    pub(crate) transactions: Transactions<L>,
    spaces: Spaces,
    space_hooks: HookSlot<dyn PartHooks<L>>,
    /// Distinguishes this engine from all others of a cluster, also from an earlier one at the same
    /// address.
    pub(crate) origin: u64,
    /// The state that the recipes of this manager share.
    pub(crate) of_recipes: std::sync::OnceLock<Box<dyn std::any::Any + Send + Sync>>,
    /// Its guards take their locks by the coordinator. It publishes nothing.
    coordinates: std::sync::atomic::AtomicBool,
    /// Each transaction needs an age, or a holder of the coordinator.
    pub(crate) begins_slowly: std::sync::atomic::AtomicBool,
    /// Its tokens have begun at the date. So have those of the other managers of a quorum.
    begins_at_date: bool,
    /// The number of buckets when the maps were last checked for memory to free.
    trimmed: AtomicU32,
    pub(crate) threads: CounterRegistry,
    /// How far a counter may be raised at once.
    max_raise: u64,
}

// Not derived: that would link the `Debug` of every part into each program that prints a guard.
impl<L: Layout> fmt::Debug for Engine<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl<L: Layout> Deref for Engine<L> {
    type Target = EngineBase<L>;

    #[inline]
    fn deref(&self) -> &EngineBase<L> {
        &self.base
    }
}

/// The settings that an engine is built from.
#[derive(Debug)]
pub(crate) struct EngineOptions {
    pub(crate) seed: HashSeed,
    pub(crate) time: Timeline,
    pub(crate) buckets: usize,
    pub(crate) max_leases: Option<usize>,
    pub(crate) max_waiters_per_key: usize,
    pub(crate) max_waiters: usize,
    pub(crate) deadlocks: DeadlockPolicy,
    pub(crate) introspection: bool,
    pub(crate) keep_expired: bool,
    pub(crate) max_raise: u64,
    pub(crate) begins_at_date: bool,
    pub(crate) origin: TokenOrigin,
    /// The seed of the table's own hash.
    pub(crate) table_seed: HashSeed,
    /// The shards, if the engine is a node's.
    pub(crate) routes: Option<NodeRoutes>,
}

#[cfg(all(test, not(tenure_loom)))]
impl EngineOptions {
    /// With a fixed seed, and without limits.
    fn plain(time: Timeline, buckets: usize) -> Self {
        Self {
            seed: HashSeed::new(3),
            time,
            buckets,
            max_leases: None,
            max_waiters_per_key: usize::MAX,
            max_waiters: usize::MAX,
            deadlocks: DeadlockPolicy::default(),
            introspection: false,
            keep_expired: false,
            max_raise: u64::MAX,
            begins_at_date: false,
            origin: TokenOrigin::default(),
            table_seed: HashSeed::new(3),
            routes: None,
        }
    }
}

impl<L: Layout> Engine<L> {
    /// `None` if there is no memory for the table.
    #[inline(never)]
    pub(crate) fn new(options: EngineOptions) -> Option<Arc<Self>> {
        let hasher = crate::types::BucketHasher::new(&options.table_seed);
        let table = Table::new(options.buckets, hasher)?
            .with_origin(options.origin)?
            .with_routes(options.routes)
            .with_names(options.introspection);
        let table = table.with_capacity_limit(options.max_leases.is_some());
        let kind = match &*table.routes {
            Some(_) => observe::EngineKind::Node,
            None => observe::EngineKind::Manager,
        };
        let identity = identity::EngineIdentity::new()?;
        let id = identity.id();
        // A fast path may give a higher token than the one that was asked for, which an exact table
        // must not.
        let has_fast_paths = !options.origin.exact;
        let base = EngineBase {
            seed: options.seed,
            timers: ExpiryTimers::new(&options.time),
            time: options.time,
            table: table.keeping_expired(options.keep_expired),
            observers: Observers::new(options.introspection, has_fast_paths.then_some(id), kind),
            capacity: LeaseCapacity::new(options.max_leases, L::MAX_LEASES),
            shards: EngineShards::new(),
            seam: Seam::new(),
            detector: Detector::new(options.deadlocks),
            interventions: Interventions::default(),
            metrics: CachePadded::default(),
            authority: AuthorityState::default(),
            closed: AtomicBool::new(false),
        };
        Some(Arc::new_cyclic(|me| Self {
            id,
            _identity: identity,
            me: me.clone(),
            coordinates: false.into(),
            begins_slowly: base.detector.goes_by_age().into(),
            of_recipes: std::sync::OnceLock::new(),
            origin: identity::origin(base.time.is_simulated()),
            queues: QueuedKeys::new(options.max_waiters_per_key, options.max_waiters),
            base,
            alarms: Alarms::default(),
            sessions: LiveSessions::new(),
            session_hooks: HookSlot::new(),
            transactions: Transactions::new(),
            spaces: Spaces::new(),
            space_hooks: HookSlot::new(),
            threads: CounterRegistry::default(),
            max_raise: options.max_raise,
            begins_at_date: options.begins_at_date,
            trimmed: AtomicU32::new(0),
        }))
    }

    #[inline]
    pub(crate) fn grants(&self) -> GrantHandler<'_, L> {
        GrantHandler::new(self)
    }

    #[inline]
    pub(crate) fn requests(&self) -> RequestHandler<'_, L> {
        RequestHandler::new(self)
    }

    #[inline]
    pub(crate) fn leases(&self) -> LeaseHandler<'_, L> {
        LeaseHandler::new(self)
    }

    #[inline]
    pub(crate) fn queues(&self) -> QueueHandler<'_, L> {
        QueueHandler::new(self)
    }

    #[inline]
    pub(crate) fn sessions(&self) -> SessionHandler<'_, L> {
        SessionHandler::new(self)
    }

    #[inline]
    pub(crate) fn spaces(&self) -> SpaceHandler<'_, L> {
        SpaceHandler::new(self)
    }

    #[inline]
    pub(crate) fn waits(&self) -> WaitHandler<'_, L> {
        WaitHandler::new(self)
    }

    pub(crate) fn scan(&self) -> Scan<'_, L> {
        Scan::new(self)
    }

    pub(crate) fn authority(&self) -> AuthorityHandler<'_, L> {
        AuthorityHandler::new(self)
    }

    #[inline]
    pub(crate) fn expiry(&self) -> ExpiryHandler<'_, L> {
        ExpiryHandler::new(self)
    }

    /// Another strong reference to this engine.
    pub(crate) fn share(&self) -> Arc<Self> {
        self.me.upgrade().expect("an engine lives in its Arc")
    }

    /// A weak reference, for a caller that must not keep the engine alive.
    pub(crate) fn weak_share(&self) -> Weak<Self> {
        self.me.clone()
    }

    /// Takes this thread's state, if that is in the slot and the engine has fast paths.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_fast(&self) -> Option<Box<ThreadState>> {
        thread_state::take_if(|state| state.is_of(self.observers.id_for(FastPath::General)))
    }

    /// The same for the lock of a record. A thread that serves several nodes turns between them.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_recorded(&self) -> Option<Box<ThreadState>> {
        thread_state::take_or_switch(self.observers.id_for(FastPath::Recorded))
    }

    /// Runs `f` on this thread's state, if that is in the slot and the engine has fast paths. `f`
    /// must leave nothing to do after the operation.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn with_fast<R>(&self, f: impl FnOnce(&mut ThreadState) -> Option<R>) -> Option<R> {
        let mut state = self.take_fast()?;
        let result = f(&mut state);
        thread_state::put_back(state);
        result
    }

    /// Runs an operation `f` at the clock reading `now`, and then its deferred work
    /// (`after_op.rs`).
    #[inline]
    pub(crate) fn with<R>(&self, now: Timestamp, f: impl FnOnce(&mut ThreadState) -> R) -> R {
        self.with_state(thread_state::take(self), now, f)
    }

    /// Runs an operation like [`with`](Self::with), for a caller that is rare. It takes two calls
    /// more, and saves some 400 bytes of code for each caller.
    #[inline]
    pub(crate) fn with_cold<R>(&self, now: Timestamp, f: impl FnOnce(&mut ThreadState) -> R) -> R {
        let mut state = self.begin_cold(now);
        let result = f(&mut state);
        self.end_cold(state);
        result
    }

    #[inline(never)]
    fn begin_cold(&self, now: Timestamp) -> Box<ThreadState> {
        let mut state = thread_state::take(self);
        self.begin_operation(&mut state, now);
        state
    }

    #[inline(never)]
    fn end_cold(&self, state: Box<ThreadState>) {
        self.end_operation(state);
    }

    /// Runs an operation like [`with`](Self::with), for a caller that has taken the state already.
    #[inline]
    fn with_state<R>(
        &self,
        mut state: Box<ThreadState>,
        now: Timestamp,
        f: impl FnOnce(&mut ThreadState) -> R,
    ) -> R {
        self.begin_operation(&mut state, now);
        let result = f(&mut state);
        self.end_operation(state);
        result
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn begin_operation(&self, thread: &mut ThreadState, now: Timestamp) {
        debug_assert!(thread.is_of(self.id), "the state is of this engine");
        thread.tick = self.time.tick_of(now);
        thread.reading = now;
        thread.observed = self.observers.is_on();
        thread.last_end = None;
        thread.vacated = 0;
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end_operation(&self, mut state: Box<ThreadState>) {
        let thread = &mut *state;
        if thread.has_deferred_work() {
            after_op::do_deferred_work(self, thread);
        }
        if self.capacity.account(thread) {
            after_op::hand_on_slots(self, thread);
        }
        after_op::put(state);
    }

    /// Puts back a state from [`take_fast`](Self::take_fast), after a short path that may have left
    /// deferred work.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn finish(&self, state: Box<ThreadState>, now: Timestamp) {
        if state.may_be_unfinished() {
            self.finish_slow(state, now);
        } else {
            thread_state::put_back(state);
        }
    }

    #[cold]
    #[inline(never)]
    fn finish_slow(&self, state: Box<ThreadState>, now: Timestamp) {
        // With deferred work, the thread keeps its spare slots for the queues that it serves.
        if state.has_deferred_work() || !self.table.settle(&state) {
            self.with_state(state, now, |_| ());
        } else {
            thread_state::put_back(state);
        }
    }

    pub(crate) fn table_size(&self) -> (usize, bool) {
        self.table.size()
    }

    /// The number of names that are stored, if there are this many `leases`.
    pub(crate) fn names(&self, leases: usize) -> usize {
        self.table.pinned_names() + if self.table.labels_all() { leases } else { 0 }
    }

    pub(crate) fn memory(&self) -> usize {
        self.table.memory() + size_of::<Self>()
    }

    /// The number of cells that were ever used.
    pub(crate) fn cells(&self) -> usize {
        self.table.cells()
    }

    /// Frees the calling thread's state, and then trims all maps.
    pub(crate) fn trim_thread(&self) {
        thread_state::forget(self);
        self.expiry().trim_keys();
        self.trim();
    }

    /// Trims all maps if the table has become smaller since the last call. The caller holds no
    /// lock.
    ///
    /// Maps do not shrink by themselves. Everything in them needs cells of the table, so a smaller
    /// table shows that they can shrink, and they are trimmed no more often than the table shrinks.
    fn trim_if_smaller(&self, buckets: usize) {
        let buckets = buckets as u32;
        if self.trimmed.swap(buckets, Ordering::Relaxed) > buckets {
            self.trim();
            self.expiry().begin_trim();
        }
    }

    /// Locks each map by itself, for the time that it takes to move its content.
    #[cold]
    fn trim(&self) {
        if let Some(sessions) = self.session_hooks.get() {
            sessions.trim(self);
        }
        if let Some(spaces) = self.space_hooks.get() {
            spaces.trim(self);
        }
        self.detector.trim();
    }

    /// Refuses all waiters and all later acquisitions, and ends the threads of the engine.
    #[inline(never)]
    pub(crate) fn close_down(&self) {
        self.closed.store(true, Ordering::Release);
        self.timers.wake_driver();
        self.authority.wake();
        let mut wakes = self.queues.close();
        if let Some(spaces) = self.space_hooks.get_for_close() {
            wakes.extend(spaces.close(self));
        }
        wakes.extend(self.observers.close());
        if let Some(sessions) = self.session_hooks.get_for_close() {
            wakes.extend(sessions.close(self));
        }
        if let Some(host) = self.host() {
            wakes.extend(host.close());
        }
        thread_state::forget(self);
        wake::wake_all(wakes);
    }
}

impl<L: Layout> StateOwner for Engine<L> {
    fn id(&self) -> u64 {
        self.id
    }

    fn open(&self) -> TableLocal {
        self.table.local(self.threads.add())
    }

    fn lane(&self) -> u32 {
        self.queues.new_lane()
    }

    fn wind_up(&self, thread: &mut ThreadState) {
        after_op::do_deferred_work(self, thread);
        if self.capacity.account(thread) {
            after_op::hand_on_slots(self, thread);
        }
    }

    fn close(&self, thread: &mut ThreadState) {
        self.table.reset_next(thread);
        while self.table.spill(thread) {}
        wake::wake_all(std::mem::take(&mut thread.wakes));
        report::deliver(std::mem::take(&mut thread.reports));
        wake::discard(std::mem::take(&mut thread.waiters));
        let has_freed_slots = self.capacity.account(thread);
        self.capacity.close(thread);
        // A thread that dies of a panic may have been about to wake the driver.
        if has_freed_slots || self.table.wants_resize() || std::thread::panicking() {
            self.timers.wake_driver();
        }
        self.threads.remove(&thread.counters);
    }

    #[inline(never)]
    fn weak(&self) -> Weak<dyn StateOwner> {
        self.me.clone()
    }
}

/// The stripes of a map, which are allocated at their first use. So a small table stays small.
type LazyStripes<T, const N: usize> = LazyLock<Box<[T; N]>>;

fn stripes<T: Default, const N: usize>() -> LazyStripes<T, N> {
    // The compiler unrolls the loop, and would copy the constructor for each element.
    #[inline(never)]
    fn element<T: Default>(_index: usize) -> T {
        T::default()
    }
    LazyLock::new(|| Box::new(std::array::from_fn(element)))
}

/// The earlier of two times, where `None` means never.
#[inline]
fn earlier<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, None) => one,
        (None, other) => other,
    }
}
