//! Shuttle models of whole managers: table, wheel, queues, clock, thread states and futures
//! together. A scheduler decides at each access to shared memory which thread goes on.
//!
//! Run with `RUSTFLAGS='--cfg tenure_shuttle' CARGO_TARGET_DIR=target/shuttle cargo test --release
//! --lib -- shuttle_`.
//!
//! Unlike loom, shuttle tries some interleavings of many, at random, and assumes sequential
//! consistency. So these models are for scenarios of a manager, which are too large for loom. Loom
//! checks the rules of the table by themselves, and the memory orderings (`table/loom_models`,
//! `wheel/models.rs`).
//!
//! Each model runs `TENURE_SHUTTLE_ITERATIONS` times (8,000 by default) at random, and as often
//! with few preemptions at random points (PCT: Burckhardt et al., "A Randomized Scheduler with
//! Probabilistic Guarantees of Finding Bugs", 2010). A failure prints a schedule. `shuttle::replay`
//! of the model's body with that string runs it again. A lost wake-up shows as a deadlock.
//!
//! "Has found" in the comment of a model lists faults that were put into the code on purpose, and
//! that the model has detected.

/// Checks that the value matches the pattern, and shows it otherwise.
macro_rules! assert_matches {
    ($value:expr, $pattern:pat) => {
        match $value {
            $pattern => {}
            ref other => panic!("{other:?} is not {}", stringify!($pattern)),
        }
    };
}

mod blocks;
mod capacity;
mod deferred;
mod endings;
mod freezes;
mod hand_over;
mod indexed;
mod journals;
mod lanes;
mod late;
mod modes;
mod moves;
mod names;
mod permits;
mod queries;
mod queued_leases;
mod ranges;
mod records;
mod resizes;
mod terms;
mod together;
mod transactions;
mod waiters;

use std::pin::Pin;
use std::sync::atomic::{AtomicU64 as StdAtomicU64, Ordering as StdOrdering};
use std::time::Duration;

use shuttle::rand::{Rng, thread_rng};
use shuttle::thread::{self, JoinHandle};

use super::driver::Driver;
use super::thread_state::ThreadState;
use super::ticks::Timeline;
use super::{Engine, EngineOptions};
use crate::error::AcquireError;
use crate::node::holder_records::remote::ModelledTransaction;
use crate::routing::{NodeRoutes, Routing, Span};
use crate::sync::Arc;
use crate::sync::shuttle_models::{check, join, poll};
use crate::types::{Key, Nanos};
use crate::{
    Acquire, Clock, FencingToken, HolderId, Lease, LockManager, ManualClock, Mode, Timestamp,
};

const TICK: Duration = Duration::from_millis(1);
/// Longer than any model runs.
const LONG: Duration = Duration::from_secs(1);
/// The key that the models are about.
const KEY: u64 = 1;
/// Another key.
const OTHER: u64 = 2;

/// Runs a model that begins with a lease of the key from [`World::hold`], and must leave nothing
/// behind.
fn check_with_holder(ttl: Duration, model: fn(&Arc<World>, Lease<'static>)) {
    check(move || {
        let world = World::new();
        let (held, above) = world.hold(ttl);
        model(&world, held);
        drop(above);
        world.settle();
    });
}

/// A manager, with the clock and the checks that a model needs.
struct World {
    locks: LockManager,
    engine: Arc<Engine>,
    clock: ManualClock,
    visits: Arc<Visits>,
}

/// Records which holder is at work under the key's lease. These are atomics of `std`: shuttle does
/// not switch threads at them, so each check belongs to the step before it.
#[derive(Default)]
struct Visits {
    inside: StdAtomicU64,
    highest: StdAtomicU64,
}

impl Visits {
    /// The work of a holder, between its grant and its release. No other holder may be inside (I1),
    /// and no holder with a higher token may have been (I2).
    fn work(&self, lease: &Lease<'_>) {
        let token = lease.token().get();
        let other = self.inside.swap(token, StdOrdering::SeqCst);
        assert_eq!(other, 0, "I1: token {other} is at work, and so is {token}");
        let before = self.highest.swap(token, StdOrdering::SeqCst);
        assert!(before < token, "I2: token {token} after {before}");
        assert!(lease.is_live(), "I3: the lease of token {token} is over");
        let inside = self.inside.swap(0, StdOrdering::SeqCst);
        assert_eq!(inside, token, "I1: token {inside} has come in");
    }

    /// The same under the lease of another key, which has tokens of its own.
    fn work_beside(&self, lease: Lease<'_>) {
        let other = self.inside.swap(u64::MAX, StdOrdering::SeqCst);
        assert_eq!(other, 0, "token {other} is at work, and another key's");
        assert!(lease.is_live(), "I3: the other key's lease is over");
        self.inside.store(0, StdOrdering::SeqCst);
        assert_eq!(lease.release(), Ok(()), "I3: it ended early");
    }

    /// Works and releases. Returns the token, which gives the order of the holders.
    fn visit(&self, lease: Lease<'_>) -> FencingToken {
        self.work(&lease);
        let token = lease.token();
        assert_eq!(lease.release(), Ok(()), "I3: the lease ended early");
        token
    }
}

impl World {
    /// With a table that keeps its size, or with one that the first grant of each thread makes
    /// grow.
    fn new() -> Arc<Self> {
        Self::with(either(64, 1), None, false)
    }

    /// The same with a driver. Its sleeps end only when it is woken; see [`pass`](Self::pass).
    fn driven() -> Arc<Self> {
        Self::with(either(64, 1), None, true)
    }

    fn with(buckets: usize, max_leases: Option<usize>, drives: bool) -> Arc<Self> {
        let clock = ManualClock::new();
        Self::by(Arc::new(clock.clone()), clock, buckets, max_leases, drives)
    }

    /// The same with `source` as the manager's clock. It shows the time of `clock`.
    fn by(
        source: Arc<dyn Clock>,
        clock: ManualClock,
        buckets: usize,
        max_leases: Option<usize>,
        drives: bool,
    ) -> Arc<Self> {
        let time = timeline(source);
        let options = EngineOptions {
            max_leases,
            ..EngineOptions::plain(time, buckets)
        };
        let engine = Engine::new(options).expect("memory");
        let driver = drives.then(|| Driver::spawn(&engine, "driver".to_owned()).expect("a thread"));
        let locks = LockManager::assemble(Arc::clone(&engine));
        locks.driven_by(driver, None);
        Arc::new(Self {
            locks,
            engine,
            clock,
            visits: Arc::default(),
        })
    }

    /// Without a driver, and with these options. Its clock stands at zero.
    fn of(options: impl FnOnce(EngineOptions) -> EngineOptions) -> Arc<Self> {
        let clock = ManualClock::new();
        let time = timeline(Arc::new(clock.clone()));
        let engine =
            Engine::new(options(EngineOptions::plain(time, either(4, 1)))).expect("memory");
        let locks = LockManager::assemble(Arc::clone(&engine));
        if engine.shards().is_node() {
            crate::node::seam::attach(&engine, "model");
        }
        Arc::new(Self {
            locks,
            engine,
            clock,
            visits: Arc::default(),
        })
    }

    /// A lease of owner 1, of a free key.
    fn lease(&self, key: u64, ttl: Duration) -> Lease<'static> {
        let lease = self.locks.try_acquire(key, 1, ttl);
        lease.expect("the key is free").into_owned()
    }

    /// The transaction of that owner, whose coordinator is the model.
    fn remote(&self, owner: u64) -> ModelledTransaction<'_> {
        ModelledTransaction::new(&self.engine, HolderId::new(owner, 1), LONG)
    }

    /// A session of owner 1.
    fn session(&self, ttl: Duration) -> crate::Session<'static> {
        self.locks.session(1, ttl).expect("in range").into_owned()
    }

    /// A lease of the free key. At random, a lease of another key is before it in its bucket: then
    /// the release can't unlink it at once, but has to kill it first.
    fn hold(&self, ttl: Duration) -> (Lease<'static>, Option<Lease<'static>>) {
        let held = self.lease(KEY, ttl);
        let above = toss().then(|| self.lease(self.neighbour(), LONG));
        (held, above)
    }

    /// A key in the same bucket.
    fn neighbour(&self) -> u64 {
        let mask = self.engine.table_size().0 as u64 - 1;
        let bucket = |key: u64| self.engine.table.hash(Key::from_raw(key.into())) & mask;
        let found = (OTHER + 1..).find(|&key| bucket(key) == bucket(KEY));
        found.expect("one of many")
    }

    /// Acquisitions of the key that wait, in this order.
    fn queue<const N: usize>(&self, ttl: Duration) -> [Pin<Box<Acquire<'static>>>; N] {
        std::array::from_fn(|index| self.waiter(KEY, 10 + index as u64, ttl))
    }

    /// An acquisition that has begun to wait, for its key or for a slot.
    fn waiter(&self, key: u64, owner: u64, ttl: Duration) -> Pin<Box<Acquire<'static>>> {
        let mut acquire = Box::pin(self.locks.acquire(key, owner, ttl).into_owned());
        assert!(poll(&mut acquire).is_none(), "it has to wait");
        acquire
    }

    fn spawn<R: Send + 'static>(
        self: &Arc<Self>,
        body: impl FnOnce(&Self) -> R + Send + 'static,
    ) -> JoinHandle<R> {
        let world = Arc::clone(self);
        thread::spawn(move || body(&world))
    }

    /// Waits in the queue as a blocked thread, and works under the lease.
    fn wait(&self, owner: u64) -> FencingToken {
        let lease = self.locks.acquire(KEY, owner, LONG).wait();
        self.visits.visit(lease.expect("every waiter has its turn"))
    }

    /// Goes on waiting as a task, and works under the lease.
    fn go_on(&self, acquire: Pin<Box<Acquire<'static>>>) -> FencingToken {
        let lease = shuttle::future::block_on(acquire);
        self.visits.visit(lease.expect("every waiter has its turn"))
    }

    /// Works under the lease if the key is free.
    fn pass_by(&self, owner: u64) {
        match self.locks.try_acquire(KEY, owner, LONG) {
            Ok(lease) => _ = self.visits.visit(lease),
            Err(AcquireError::Held { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
    }

    /// Works under the lease of another key if the only slot is free.
    fn pass_beside(&self, key: u64, owner: u64) {
        match self.locks.try_acquire(key, owner, LONG) {
            Ok(lease) => self.visits.work_beside(lease),
            Err(AcquireError::CapacityExceeded { capacity: 1 }) => {}
            Err(other) => panic!("{other:?}"),
        }
    }

    /// Lets time pass for a driver that sleeps.
    fn pass(&self, by: Duration) {
        self.clock.advance(by);
        self.engine.timers.wake_driver();
    }

    /// Checks the state when every thread is done and every lease released: nothing is left of
    /// them, and the key is free.
    fn settle(&self) {
        self.assert_no_ghost();
        let lease = self.locks.try_acquire(KEY, 99, LONG);
        self.visits.visit(lease.expect("the key is free"));
        assert_eq!(self.locks.len(), 0);
    }

    fn assert_no_ghost(&self) {
        // A driver may have ended a lease and not have counted it yet, although others have had the
        // key since.
        for _ in 0..1_000 {
            if self.locks.len() == 0 {
                break;
            }
            thread::yield_now();
        }
        assert_eq!(self.locks.waiting(), 0, "a waiter is left");
        assert_eq!(self.locks.len(), 0, "a lease is left");
        self.assert_unmarked();
    }

    /// Checks that the key has no queue, and no mark.
    fn assert_unmarked(&self) {
        let key = Key::from_raw(KEY.into());
        let hash = self.engine.table.hash(key);
        let mut stripes = self.engine.queues.stripes();
        assert!(stripes.all(|stripe| stripe.lock().get(key).is_none()));
        let has_mark = |thread: &mut ThreadState| self.engine.table.has_mark(thread, key, hash);
        let marked = self.engine.with(self.engine.time.now(), has_mark);
        assert!(!marked, "a mark without a queue is left");
    }
}

fn timeline(clock: Arc<dyn Clock>) -> Timeline {
    Timeline::new(
        clock,
        Nanos(TICK.as_nanos() as u64),
        Duration::from_nanos(1),
        LONG,
    )
}

fn at(after: Duration) -> Timestamp {
    Timestamp::ZERO.saturating_add(after)
}

fn toss() -> bool {
    thread_rng().gen_range(0..2) == 0
}

fn either<T>(one: T, other: T) -> T {
    if toss() { one } else { other }
}
