//! The engine: everything behind a [`LockManager`](crate::LockManager).
//!
//! It connects the lock-free table (`src/table`), the timing wheel (`src/wheel`), the queues of keys
//! (`src/queue`), the clock, and one state for each thread.
//!
//! # How an operation runs
//!
//! 1. It reads the clock (`ticks.rs`).
//! 2. It takes the calling thread's state out of a thread-local variable (`thread_state.rs`). The state holds
//!    free cells, the thread's counters, and lists of what the operation leaves to do.
//! 3. It does its work in the table, without a lock. If the key has a queue, it locks that queue and does its
//!    work there.
//! 4. It does what follows from the work (`after_op.rs`): it registers new deadlines with the wheel, serves
//!    the queues of leases that have ended, puts the thread's state back, and wakes waiters.
//!
//! A function with a name that ends in `_fast` covers the simple case, which leaves nothing for step 4. If
//! the case is not simple, the caller goes on with the slower function that the `_fast` one names.
//!
//! # Which file has which step
//!
//! | file | what it does |
//! |---|---|
//! | `grant.rs` | `try_acquire`: the fast paths and their fallbacks |
//! | `enqueue.rs` | acquires by way of the key's queue: grants the key, or adds a waiter |
//! | `lease_ops.rs` | renews, releases, revokes and finds leases, in the table or in a queue |
//! | `queued_leases.rs`, `entries.rs` | the same for a lease that a queue holds, and for its entries |
//! | `upgrade.rs` | upgrades and downgrades |
//! | `reassign.rs`, `raise.rs` | an earlier deadline, another owner, another lease in place of the present ones; a higher token counter |
//! | `interventions.rs` | counts changes that bypass a guard, so that transactions notice lost locks |
//! | `after_op.rs` | what follows from an operation |
//! | `hand_over.rs` | passes a key on to its next waiter |
//! | `advance.rs` | turns the wheel, which ends expired leases |
//! | `driver.rs`, `block_on.rs` | the threads that call `advance` |
//! | `places.rs` | the limit on the number of leases |
//! | `authority/` | tokens and leases under a reservation |
//! | `sessions.rs`, `session_leases.rs` | sessions, and the leases that last as long as one |
//! | `deadlock.rs`, `batches.rs`, `lift_delay.rs` | what their names say |
//! | `survey.rs` | looks at all keys, for `iter`, snapshots and checkpoints |
//! | `observe.rs`, `observed.rs`, `metrics.rs` | events, snapshots and counts |
//! | `restore.rs`, `replica.rs` | checkpoints and replicas |
//! | `thread_state.rs`, `ticks.rs`, `trim.rs` | the threads' states, time in ticks, memory |

mod advance;
mod after_op;
pub(crate) mod authority;
mod batches;
pub(crate) mod block_on;
mod deadlock;
pub(crate) mod driver;
mod enqueue;
mod entries;
mod grant;
mod hand_over;
mod interventions;
mod lease_ops;
mod lift_delay;
pub(crate) mod metrics;
mod observe;
mod observed;

mod places;
mod queued_leases;
mod raise;
mod reassign;
mod replica;
mod restore;

mod session_leases;
mod session_map;
mod sessions;
#[cfg(all(test, tenure_shuttle))]
mod shuttle_models;
mod survey;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
mod thread_state;
pub(crate) mod ticks;
mod trim;
mod upgrade;

use std::sync::{OnceLock, Weak};

use crossbeam_utils::CachePadded;
use scopeguard::{ScopeGuard, guard};

use self::authority::Authority;
pub(crate) use self::batches::CHUNK;
use self::block_on::Blocked;
use self::deadlock::Detector;
pub(crate) use self::enqueue::Entered;
pub(crate) use self::grant::{Denied, Located, MAX_AT_LEAST};
pub(crate) use self::interventions::{InterventionCounter, Interventions, KeyWatch};
pub(crate) use self::lease_ops::Seen;
pub(crate) use self::raise::Unraised;

use self::metrics::Metrics;
use self::observe::Observers;
use self::places::Capacity;
use self::session_map::SessionMap;
use self::thread_state::{StateOwner, ThreadState};
use self::ticks::Timeline;
use crate::queue::Queues;
use crate::sync::facade::thread::{self, Thread};
use crate::sync::wake;
use crate::sync::{Arc, AtomicBool, AtomicU64, AtomicUsize, MODELLED, Mutex, Ordering};
use crate::table::{BY_TOKEN, Counters, Layout, Local, Name, Origin, Table, Turned, Wide};
use crate::types::{HashSeed, Key, Loss, Victim};
use crate::wheel::{Advances, Cells, Wheel};

/// Everything behind a manager.
#[derive(Debug)]
pub(crate) struct Engine<L: Layout = Wide> {
    /// No other engine of this process has it.
    pub(crate) id: u64,
    me: Weak<Engine<L>>,
    pub(crate) seed: HashSeed,
    pub(crate) time: Timeline,
    table: Table<L>,
    wheel: Wheel,
    /// The id that the fast paths look for in the thread's state. It is `u64::MAX`, which no engine has,
    /// while the number of leases is limited, the engine is observed, or its tokens have to be exact. Then
    /// every fast path fails, and the slow one does the work.
    fast_id: AtomicU64,
    /// The exact number of leases. Counted only if it is limited.
    capacity: Option<Capacity>,
    queues: Queues,
    sessions: SessionMap,
    next_session: AtomicU64,
    detector: Detector,
    pub(crate) interventions: Interventions,
    observers: Observers,
    /// How far a counter may be raised at once.
    max_raise: u64,
    pub(crate) metrics: Metrics,
    pub(crate) authority: Authority,
    registry: Mutex<Registry>,
    /// The number of buckets when the maps were last checked for memory to give back (`trim.rs`).
    trimmed: AtomicUsize,
    /// Written at each turn of the wheel, and so on a cache line of its own.
    advances: CachePadded<Advances>,
    closed: AtomicBool,
    driver: OnceLock<Thread>,
    /// Blocked threads, which turn the wheel if there is no driver.
    pub(crate) blocked: Blocked,
}

/// The counters of all threads, including threads that have ended.
#[derive(Debug, Default)]
struct Registry {
    threads: Vec<Arc<Counters>>,
    ended: Totals,
}

/// The sums of the threads' counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) leases: i64,
    pub(crate) granted: u64,
    pub(crate) expired: u64,
    pub(crate) revoked: u64,
    /// The longest time from a deadline to the report of its expiry, in ticks.
    pub(crate) lag: u64,
}

impl Totals {
    fn add(&mut self, counters: &Counters) {
        self.leases += counters.leases();
        self.granted += counters.granted.load(Ordering::Relaxed);
        self.expired += counters.expired.load(Ordering::Relaxed);
        self.revoked += counters.revoked.load(Ordering::Relaxed);
        self.lag = self.lag.max(counters.lag.load(Ordering::Relaxed));
    }
}

impl<L: Layout> Cells for Table<L> {
    #[inline(always)]
    fn wheel(&self, cell: u32) -> &AtomicU64 {
        self.cell(cell).wheel()
    }

    #[inline(always)]
    fn wheel_next(&self, cell: u32) -> &AtomicU64 {
        self.cell(cell).wheel_next()
    }
}

impl<L: Layout> Cells for Turned<'_, L> {
    #[inline(always)]
    fn wheel(&self, cell: u32) -> &AtomicU64 {
        self.table.wheel(cell)
    }

    #[inline(always)]
    fn wheel_next(&self, cell: u32) -> &AtomicU64 {
        self.table.wheel_next(cell)
    }

    #[inline(always)]
    fn words(&self, cell: u32) -> (&AtomicU64, &AtomicU64) {
        let cell = self.table.cell(cell);
        (cell.wheel(), cell.wheel_next())
    }

    fn is_large(&self) -> bool {
        self.is_large()
    }

    fn fetch(&self, cells: &[u32]) {
        self.fetch(cells);
    }
}

impl<L: Layout> StateOwner for Engine<L> {
    fn id(&self) -> u64 {
        self.id
    }

    fn open(&self) -> Local {
        let counters = Arc::new(Counters::default());
        self.registry.lock().threads.push(Arc::clone(&counters));
        self.table.local(counters)
    }

    fn wind_up(&self, thread: &mut ThreadState) {
        self.chores(thread);
        if self.account(thread) {
            self.hand_on_places(thread);
        }
    }

    fn close(&self, thread: &mut ThreadState) {
        self.table.unfill_next(thread);
        while self.table.spill(thread) {}
        wake::wake_all(std::mem::take(&mut thread.wakes));
        metrics::tell(std::mem::take(&mut thread.reports));

        wake::discard(std::mem::take(&mut thread.waiters));
        let hands_on = self.account(thread);
        // A thread that dies of a panic may have been about to wake the driver.
        if hands_on || self.table.wants_resize() || std::thread::panicking() {
            self.wake_driver();
        }
        let mut registry = self.registry.lock();
        registry.ended.add(&thread.counters);
        registry
            .threads
            .retain(|counters| !Arc::ptr_eq(counters, &thread.counters));
    }

    fn weak(&self) -> Weak<dyn StateOwner> {
        self.me.clone()
    }
}

impl<L: Layout> Engine<L> {
    /// `None` if there is no memory for the table.
    pub(crate) fn new(options: Options) -> Option<Arc<Self>> {
        static NEXT_ID: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
        let hasher = crate::types::BucketHasher::new(&options.seed);
        let origin = options.origin;
        let table = Table::new(options.buckets, hasher)?.with_origin(origin)?;
        let table = table.keeping_expired(options.keep_expired);

        // A model's schedule must replay on every machine, whatever its number of processors.
        let shards = match std::thread::available_parallelism() {
            Ok(processors) if !MODELLED => processors.get(),
            _ => 1,
        };
        let start = options.time.start();
        let id = NEXT_ID.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let long = options.max_leases.is_some() || options.introspection || origin.exact;
        let fast_id = if long { u64::MAX } else { id };
        Some(Arc::new_cyclic(|me| Self {
            id,
            fast_id: AtomicU64::new(fast_id),
            me: me.clone(),
            seed: options.seed,
            time: options.time,
            table,
            wheel: Wheel::new(shards.next_power_of_two().min(16), start),
            capacity: options.max_leases.map(Capacity::new),
            queues: Queues::new(options.max_waiters_per_key, options.max_waiters),
            sessions: SessionMap::new(),
            next_session: AtomicU64::new(0),
            detector: Detector::new(options.deadlock_depth, options.deadlock_victim),
            interventions: Interventions::default(),
            observers: Observers::new(options.introspection),
            max_raise: options.max_raise,
            metrics: Metrics::default(),
            authority: Authority::default(),
            registry: Mutex::new(Registry::default()),
            trimmed: AtomicUsize::new(0),
            advances: CachePadded::default(),
            closed: AtomicBool::new(false),
            driver: OnceLock::new(),
            blocked: Blocked::default(),
        }))
    }

    /// Another strong reference to this engine.
    pub(crate) fn share(&self) -> Arc<Self> {
        self.me.upgrade().expect("an engine lives in its Arc")
    }

    /// A weak reference, for a caller that must not keep the engine alive.
    pub(crate) fn weak_share(&self) -> Weak<Self> {
        self.me.clone()
    }

    /// The name under which the table and the queues find a lease by its token.
    #[inline]
    pub(crate) fn name(&self, key: Key, token: u64) -> Name {
        Name {
            key,
            hash: self.table.hash(key),
            token,
            entry: BY_TOKEN,
        }
    }

    /// Takes this thread's state, if that is in the slot and the engine has fast paths.
    #[inline(always)]
    fn take_fast(&self) -> Option<Box<ThreadState>> {
        thread_state::take_if(|state| state.is_of(self.fast_id.load(Ordering::Relaxed)))
    }

    /// Runs an operation `f` at the clock reading `now`, and then what follows from it (`after_op.rs`).
    #[inline]
    fn with<R>(&self, now: u64, f: impl FnOnce(&mut ThreadState) -> R) -> R {
        self.with_state(thread_state::take(self), now, f)
    }

    fn with_state<R>(
        &self,
        mut state: Box<ThreadState>,
        now: u64,
        f: impl FnOnce(&mut ThreadState) -> R,
    ) -> R {
        let thread = &mut *state;
        thread.now = self.time.tick_of(now);
        thread.observed = self.is_observed();
        thread.last_end = None;
        thread.vacated = 0;
        let result = f(thread);
        if thread.has_chores() {
            self.chores(thread);
        }
        if self.account(thread) {
            self.hand_on_places(thread);
        }
        if thread.has_news() {
            Self::notify(state);
        } else {
            thread_state::put(state);
        }
        result
    }

    /// Makes sure that the wheel looks at a published cell by its deadline. `word` is the cell's wheel word,
    /// loaded after the cell was published: loaded before, it could show a registration that the wheel has
    /// used up.
    #[inline(always)]
    fn schedule(&self, cell: u32, word: u64, deadline: u64) {
        if !self.wheel.is_linked_by(word, deadline) {
            self.schedule_slow(cell, word, deadline);
        }
    }

    #[cold]
    fn schedule_slow(&self, cell: u32, word: u64, deadline: u64) {
        if self.wheel.covers(word, deadline) {
            return;
        }
        let asleep = guard(self, Self::wake_driver);
        if self.wheel.register(&self.table, cell, deadline) {
            drop(asleep);
        } else {
            ScopeGuard::into_inner(asleep);
        }
    }

    pub(crate) fn totals(&self) -> Totals {
        let registry = self.registry.lock();
        let mut totals = registry.ended;
        for counters in &registry.threads {
            totals.add(counters);
        }
        totals
    }

    pub(crate) fn table_size(&self) -> (usize, bool) {
        self.table.size()
    }

    pub(crate) fn memory(&self) -> usize {
        self.table.memory() + size_of::<Self>()
    }

    /// The number of cells that were ever used.
    pub(crate) fn cells(&self) -> usize {
        self.table.cells()
    }

    pub(crate) fn wheel(&self) -> &Wheel {
        &self.wheel
    }

    pub(crate) fn close_down(&self) {
        self.closed.store(true, Ordering::Release);
        self.wake_driver();
        self.authority.wake();
        let mut wakes = self.queues.close();
        wakes.extend(self.observers.close());
        for session in self.sessions.take() {
            session.close();
            let watches = session.book.lock().close();
            for signal in watches.iter().filter_map(Weak::upgrade) {
                wakes.extend(signal.set(Loss::Closed));
            }
        }
        thread_state::forget(self);
        wake::wake_all(wakes);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn set_driver(&self, driver: Thread) {
        // A second call would be a bug, and must not replace the driver that sleeps.
        let _ = self.driver.set(driver);
    }

    pub(crate) fn has_driver(&self) -> bool {
        self.driver.get().is_some()
    }

    /// Whether this thread is the driver.
    pub(crate) fn is_driven_here(&self) -> bool {
        let me = thread::current().id();
        self.driver.get().is_some_and(|driver| driver.id() == me)
    }

    /// Wakes the thread that turns the wheel: the driver, or the first blocked thread.
    fn wake_driver(&self) {
        match self.driver.get() {
            Some(driver) => driver.unpark(),
            None => self.blocked.wake_first(),
        }
    }
}

/// The settings that an engine is built from.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) seed: HashSeed,
    pub(crate) time: Timeline,
    pub(crate) buckets: usize,
    pub(crate) max_leases: Option<usize>,
    pub(crate) max_waiters_per_key: usize,
    pub(crate) max_waiters: usize,
    /// The longest chain of owners that deadlock detection follows; 0 for no detection.
    pub(crate) deadlock_depth: usize,
    pub(crate) deadlock_victim: Victim,
    pub(crate) introspection: bool,
    pub(crate) keep_expired: bool,
    pub(crate) max_raise: u64,
    pub(crate) origin: Origin,
}
