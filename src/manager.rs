//! The lock manager and the types that users hold.
//!
//! The methods of a type are in the file of their topic:
//!
//! - this file: [`LockManager`], with its time, its keys and `advance`
//! - `acquire.rs`, `upgrade.rs`: `acquire`; [`Acquire`], [`Upgrade`]
//! - `acquire_all.rs`, `multi_lease.rs`: `acquire_all`; [`AcquireAll`], [`MultiLease`]
//! - `batch.rs`: `try_acquire_many`
//! - `builder.rs`: `new`; [`Builder`]
//! - `by_key.rs`: the calls by key and token on a coordinating node, and for tasks
//! - `by_token.rs`: `renew`, `release`, `validate`
//! - `checkpoint.rs`: `checkpoint`, `Builder::restore`
//! - `distributed.rs`: the calls by token on a node or under a term
//! - `coordinated.rs`: on a coordinating node, the way to the coordinator
//! - `durable.rs`: the futures that wait for a journal
//! - `engine_ref.rs`: the reference by which guards reach the engine
//! - `events.rs`, `lost.rs`, `retry.rs`: [`Events`], [`Lost`], [`Retry`]
//! - `lease.rs`: [`Lease`]
//! - `query.rs`: `holder`, `iter`, `snapshot`, `events`, `take_expired`, `waits_for` and the like
//! - `reassign.rs`: `revoke`, `replace`, `lift_delay`, `set_ttl`, `transfer`, `renew_at_least`
//! - `remote.rs`: how guards wait for other nodes
//! - `reservation.rs`: `standing`, `wait_for_authority`, `resign`, `tend_reservation`
//! - `session.rs`: `session`; [`Session`]
//! - `spaces.rs`: the calls by key and token, for the locks of a [`Space`](crate::Space)
//! - `stats.rs`: `len`, `stats`, `trim`; [`Stats`]
//! - `try_acquire.rs`: `try_acquire`
//!
//! A manager is *distributed* if it is a node's, or has a term: its table alone does not decide.
//! Each guard has its code for that case in the `distributed.rs` of its folder: for terms, for
//! leases that have moved, for journals and for the coordinator. Skip those files to read the path
//! in one process.
//!
//! The algorithms are in `engine`. These files convert keys, owners and times, and pass on the
//! answers.

// The reference shows the methods of a type in the order of these modules, and then those of this
// file. The blank lines keep rustfmt from sorting them.
pub(crate) mod builder;

mod acquire;
mod try_acquire;

pub(crate) mod acquire_all;
mod session;

mod by_token;
mod query;
mod reassign;

mod lease;
mod upgrade;

mod attributes;
pub(crate) mod by_key;
mod stats;

mod batch;
mod checkpoint;
mod reservation;

// The order of these does not matter.
pub(crate) mod coordinated;
mod distributed;
pub(crate) mod durable;
pub(crate) mod engine_ref;
mod events;
#[cfg(feature = "network")]
mod heir;
mod lost;
mod multi_lease;
pub(crate) mod remote;
#[cfg(feature = "retry")]
mod retry;
mod spaces;

use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

pub use self::acquire::Acquire;
pub use self::acquire_all::AcquireAll;
pub use self::builder::Builder;
pub use self::durable::{Durable, Flush};
pub use self::events::Events;
pub use self::lease::Lease;
pub use self::lost::Lost;
pub use self::multi_lease::MultiLease;
#[cfg(feature = "retry")]
pub use self::retry::Retry;
pub use self::session::Session;
pub use self::stats::Stats;
pub use self::upgrade::Upgrade;
use crate::engine::authority::{self, KeeperThread};
use crate::engine::driver::Driver;
use crate::engine::{Engine, SeenLease};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::sync::process::Process;
use crate::table::CellContents;
use crate::types::{FencingToken, Key, Tick, Timestamp, ToKey};

/// An embedded lock manager: grants leases on keys, each with a fencing token that only rises.
///
/// Begin with [`acquire`](Self::acquire) for one key, [`acquire_all`](Self::acquire_all) for
/// several, and [`transaction`](Self::transaction) for locks that are taken one by one.
///
/// A manager is cheap to clone (two reference counts). All clones are the same manager. When the
/// last one is dropped, the driver thread ends, and operations on leases that are still held return
/// `Closed`.
///
/// # Cost
///
/// [`try_acquire`](Self::try_acquire) and a release cost one compare-and-swap each on one shared
/// word, whatever the number of keys. A renewal costs one too. These are lock-free, with a guard or
/// by token.
///
/// *Lock-free* means that a thread that is suspended within an operation holds up no other thread.
/// That matters for tail latency, not for correctness. It also holds in a transaction, and for the
/// keep-alive of a session, upgrades without a conflict, look-ups, revocations and resizes of the
/// table. The following are not lock-free, and the head of `src/engine.rs` lists all:
///
/// - A thread's first operation on a manager, and the exit of the thread. They register the
///   thread's counters under a mutex.
/// - [`len`](Self::len) and [`stats`](Self::stats), which read those counters under the same mutex.
/// - [`advance`](Self::advance), which only one thread runs at a time. The others do not wait for
///   it.
/// - Every operation on a key that has a queue, such as one with waiters. It takes one of 64 locks,
///   and so do [`transfer`](Self::transfer) and [`replace`](Self::replace).
/// - The grants and releases of a session or an `acquire_all`, and locks on ranges.
/// - Every operation while the manager has a [subscriber](Self::events), and some under
///   [`max_keys`](Builder::max_keys).
///
/// These costs are those of a *lease without options*. It has one hold, belongs to no session, and
/// has no lock-delay, minimum hold or automatic renewal.
///
/// Memory follows the number of leases that are held at once, and a free key takes none. Cells are
/// reused, and not given back to the operating system. [`Stats`](Stats#memory) lists the parts.
///
/// # After a `fork`
///
/// The parent's manager continues. The child should not use its copy:
///
/// - The manager's threads do not exist in the child, and the default clock may stand still.
/// - A lock that another thread held at the moment of the `fork` stays locked.
/// - Both copies would grant the same tokens, and no resource can tell them apart.
///
/// The child may drop its copy, which ends no lease, waits for nothing and gives up no authority.
/// Pass guards and futures to [`std::mem::forget`], or let the child call `exec` or exit. A manager
/// that is built in the child works like any other.
///
/// If the parent is killed, the lock of a [`File`](crate::reservation::File) lasts until the child
/// has ended as well.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{AcquireError, LockManager};
///
/// let locks = LockManager::new();
/// let lease = locks.try_acquire("orders/42", 1, Duration::from_secs(10))?;
/// match locks.try_acquire("orders/42", 2, Duration::from_secs(10)) {
///     Err(AcquireError::Held { owner, token, remaining, .. }) => {
///         assert_eq!((owner, token), (lease.owner(), lease.token()));
///         assert!(remaining > Duration::from_secs(9));
///     }
///     other => panic!("{other:?}"),
/// }
/// # Ok::<(), AcquireError>(())
/// ```
#[derive(Clone)]
pub struct LockManager {
    pub(crate) engine: Arc<Engine>,
    life: Arc<Life>,
}

/// The parts of a manager that end with its last handle.
#[derive(Debug)]
struct Life {
    engine: Arc<Engine>,
    process: Process,
    // Dropping each ends its thread and waits for it.
    driver: OnceLock<Driver>,
    keeper: OnceLock<KeeperThread>,
    #[cfg(feature = "network")]
    heir: OnceLock<heir::Heir>,
}

impl Drop for Life {
    fn drop(&mut self) {
        if !self.process.is_this() {
            // The threads run in the parent. One of them may have held a lock at the moment of the
            // fork, which stays locked here. The reservation's backend belongs to the parent too,
            // and must not be dropped.
            std::mem::forget(Arc::clone(&self.engine));
            return;
        }
        #[cfg(feature = "network")]
        if self.pass_to_heir() {
            return;
        }
        self.engine.close_down();
        if self.keeper.get().is_none() {
            authority::end(&self.engine);
        }
    }
}

impl Holder {
    /// Describes a lease that was seen at the clock reading `now`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn of(engine: &Engine, seen: SeenLease, now: Timestamp) -> Self {
        let plain = Self::plain(engine, &seen.contents, now);
        Self {
            mode: seen.mode,
            permits: seen.attributes.permits_in(seen.mode),
            value: seen.attributes.value,
            ..plain
        }
    }

    /// The same for a lease of the table, which has no attributes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn plain(engine: &Engine, lease: &CellContents, now: Timestamp) -> Self {
        let mode = lease.mode.get();
        Self {
            mode,
            key: lease.key,
            owner: lease.owner,
            token: FencingToken::granted(lease.token),
            deadline: engine.time.start_of(lease.deadline),
            remaining: engine.time.until(lease.deadline, now),
            permits: mode.permit_limit().is_some().into(),
            value: None,
        }
    }

    /// Describes a lease that was seen, with its deadline capped at the end of the authority lease.
    pub(crate) fn within_term(engine: &Engine, seen: &SeenLease, now: Timestamp) -> Self {
        let mut seen = seen.clone();
        let lease = &mut seen.contents;
        lease.deadline = lease
            .deadline
            .min(engine.authority().term_end(lease.key, lease.token));
        Self::of(engine, seen, now)
    }
}

impl LockManager {
    #[inline]
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    pub(crate) fn assemble(engine: Arc<Engine>) -> Self {
        let life = Arc::new(Life {
            engine: Arc::clone(&engine),
            process: Process::this(),
            driver: OnceLock::new(),
            keeper: OnceLock::new(),
            #[cfg(feature = "network")]
            heir: OnceLock::new(),
        });
        Self { engine, life }
    }

    /// Hands over the threads that end with the last handle.
    pub(crate) fn driven_by(&self, driver: Option<Driver>, keeper: Option<KeeperThread>) {
        if let Some(driver) = driver {
            let is_first = self.life.driver.set(driver).is_ok();
            debug_assert!(is_first, "a manager has one driver");
        }
        if let Some(keeper) = keeper {
            let is_first = self.life.keeper.set(keeper).is_ok();
            debug_assert!(is_first, "a manager has one keeper");
        }
    }
}

/// # Time and keys
impl LockManager {
    /// Returns the time on the manager's clock, as its operations read it.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.engine.time.now()
    }

    /// Returns the length of a tick, to which deadlines are rounded up.
    #[must_use]
    pub fn tick(&self) -> Duration {
        self.engine.time.tick()
    }

    /// Returns the key as this manager stores it, and as [`Holder::key`] and [`Lease::key`] return
    /// it.
    ///
    /// Long names and tuples are hashed. In a manager with another
    /// [`hash_seed`](Builder::hash_seed), the result names another lock: pass the name there.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use]
    pub fn key(&self, key: impl ToKey) -> Key {
        key.to_key(&self.engine.seed)
    }
}

/// # Without a driver thread
impl LockManager {
    /// Reclaims the expired leases, and returns their number.
    ///
    /// It also passes their keys on to waiters, and does a share of a resize under way. The driver
    /// thread calls this method. Without a driver, call it from your own loop at each
    /// [`next_wakeup`](Self::next_wakeup), or as often as you like.
    ///
    /// For every other operation a lease ends at its deadline, whether this method is called or
    /// not. If another thread is in this method, the call returns at once.
    #[expect(clippy::must_use_candidate, reason = "it is called for its effect")]
    pub fn advance(&self) -> usize {
        usize::try_from(self.engine.expiry().advance()).unwrap_or(usize::MAX)
    }

    /// Returns when [`advance`](Self::advance) next has work, or `None` if it has none.
    ///
    /// The time is never late, but sometimes early: the manager also has to visit leases that end
    /// much later, and at the old deadlines of released leases. While another thread advances the
    /// manager, the time is now. A grant or renewal that is made after this call, or still under
    /// way, may need an earlier one.
    ///
    /// Reads up to 320 cache lines for each core, and for 16 cores at most.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Timestamp> {
        self.engine
            .expiry()
            .next_wakeup()
            .map(|tick| self.engine.time.start_of(tick))
    }
}

impl LockManager {
    fn holder_of(&self, seen: &SeenLease, now: Timestamp) -> Holder {
        Holder::within_term(&self.engine, seen, now)
    }

    /// Describes a lease that has just been found, if it is live at a new reading of the clock.
    ///
    /// The thread may have slept since the earlier reading. Meanwhile another thread that has also
    /// slept may have granted this lease, with a deadline that had already passed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn still_live(&self, seen: SeenLease) -> Option<Holder> {
        let now = self.now_before(seen.contents.deadline)?;
        Some(Holder::of(&self.engine, seen, now))
    }

    /// A new reading of the clock, if that is before the `deadline`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn now_before(&self, deadline: Tick) -> Option<Timestamp> {
        let now = self.engine.time.now();
        self.engine.time.is_before(now, deadline).then_some(now)
    }

    /// Describes a lease for a list of all, if it is live and not wholly exported.
    fn live(&self, seen: SeenLease, now: Timestamp) -> Option<Holder> {
        let engine = &*self.engine;
        let lock = (seen.contents.key, seen.contents.token);
        let has_left = engine.time.is_distributed()
            && engine.spaces().is_piece_exported(lock)
            && !engine.spaces().has_piece_of(lock);
        let is_live = seen.contents.deadline > engine.time.tick_of(now);
        (is_live && !has_left).then(|| self.capped(Holder::of(engine, seen, now)))
    }
}

impl Default for LockManager {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for LockManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockManager")
            .field("stats", &self.stats())
            .field("driver", &self.life.driver.get().is_some())
            .finish_non_exhaustive()
    }
}
