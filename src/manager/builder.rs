//! The options of a manager, their defaults and their limits.

use std::num::NonZeroU64;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;

use super::LockManager;
#[cfg(feature = "tokio")]
use crate::clock::TokioClock;
use crate::clock::limits::{LONGEST_TTL, MAX_TICK, MIN_TICK};
use crate::clock::{Clock, CoarseClock, counting_suspend};
use crate::engine::authority::{DEFAULT_TOKENS, Keeper, KeeperThread};
use crate::engine::driver::Driver;
#[cfg(feature = "tokio")]
use crate::engine::task::Duty;
use crate::engine::ticks::Timeline;
use crate::engine::{DeadlockPolicy, Engine, EngineOptions};
use crate::error::BuildError;
use crate::reservation::Reservation;
use crate::routing::NodeRoutes;
use crate::sync::Arc;
use crate::table::{Layout, TokenOrigin, Wide};
use crate::types::{
    FencingToken, HashSeed, KeyHash, Nanos, Prevention, Timestamp, Victim, token_of_now,
};

/// # Creating a manager
impl LockManager {
    /// Creates a manager with the default options; see [`Builder`].
    ///
    /// If the driver thread can't be started, the manager runs without one, as with
    /// [`driver(false)`](Builder::driver). Leases still end at their deadlines for every operation,
    /// and blocked threads are granted expired leases in time. But tasks that wait, and the memory
    /// of expired leases, then depend on calls of [`advance`](Self::advance). [`Builder::build`]
    /// reports this case as an error instead.
    #[must_use]
    pub fn new() -> Self {
        Self::builder().build_or_without_driver()
    }

    /// Returns a [`Builder`] for a manager with other options.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

pub(crate) const DEFAULT_TICK: Duration = Duration::from_millis(1);
const DEFAULT_MAX_TTL: Duration = Duration::from_hours(366 * 24);
const MAX_RESOLUTION: Duration = Duration::from_secs(3600);
/// 8 KiB: the buckets of few leases stay in the first-level cache, and two threads seldom write to
/// the same cache line.
const MIN_BUCKETS: usize = 1024;
/// The default seed on a simulated clock.
const SIMULATION_SEED: HashSeed = HashSeed::new(0x7465_6e75_7265);

/// The options of a [`LockManager`], made by [`LockManager::builder`].
///
/// All options have defaults, so `LockManager::builder().build()` works. Set
/// [`max_keys`](Self::max_keys) and [`max_waiters`](Self::max_waiters) to bound the memory.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{LockManager, ManualClock};
///
/// let clock = ManualClock::new();
/// let locks = LockManager::builder()
///     .clock(clock.clone())
///     .max_ttl(Duration::from_secs(60))
///     .max_keys(10_000)
///     .build()?;
/// let lease = locks.try_acquire("a", 1, Duration::from_secs(10))?;
/// clock.advance(Duration::from_secs(10));
/// assert!(!lease.is_live());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a builder does nothing until `build`"]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Builder {
    initial_capacity: usize,
    max_keys: Option<usize>,
    min_ttl: Option<Duration>,
    max_ttl: Option<Duration>,
    tick: Duration,
    clock: Option<Arc<dyn Clock>>,
    /// The clock is that of the runtime in which the manager is built.
    pub(crate) tokio_time: bool,
    driver: Option<bool>,
    thread_name: String,
    hash_seed: Option<HashSeed>,
    key_hash: Option<KeyHash>,
    max_waiters_per_key: usize,
    max_waiters: usize,
    deadlocks: DeadlockPolicy,
    introspection: bool,
    keep_expired: bool,
    max_raise: u64,
    /// The mutex only makes the builder `Sync`; it is never contended.
    reservation: Option<Mutex<Box<dyn Reservation>>>,
    tokens: NonZeroU64,
    margin: Option<Duration>,
    /// The clock has to count the time for which the machine is suspended.
    counts_suspend: bool,
    has_shard_terms: bool,
    origin: TokenOrigin,
    first_token: Option<FencingToken>,
    /// The seed of keys, if other managers share it: see [`key_seed`](Self::key_seed).
    key_seed: Option<HashSeed>,
    /// The shards of a node.
    routes: Option<NodeRoutes>,
}

impl Default for Builder {
    #[inline(never)]
    fn default() -> Self {
        Self {
            initial_capacity: 0,
            max_keys: None,
            min_ttl: None,
            max_ttl: None,
            tick: DEFAULT_TICK,
            clock: None,
            tokio_time: false,
            driver: None,
            thread_name: "tenure-driver".to_owned(),
            hash_seed: None,
            key_hash: None,
            max_waiters_per_key: usize::MAX,
            max_waiters: usize::MAX,
            deadlocks: DeadlockPolicy::default(),
            introspection: false,
            keep_expired: false,
            max_raise: 1 << 48,
            reservation: None,
            tokens: DEFAULT_TOKENS,
            margin: None,
            counts_suspend: false,
            has_shard_terms: false,
            origin: TokenOrigin::default(),
            first_token: None,
            key_seed: None,
            routes: None,
        }
    }
}

/// # Building
impl Builder {
    /// Builds the manager, and starts its threads.
    ///
    /// # Errors
    ///
    /// A [`BuildError`] if an option is out of its range, a thread can't be started, there is no
    /// memory for the first table, the first block of tokens can't be reserved, or `tokio_time`
    /// finds no runtime.
    pub fn build(self) -> Result<LockManager, BuildError> {
        self.build_with(|_| Ok(()))
    }
}

/// # Limits
impl Builder {
    /// Sets the number of leases that may be held at once. Default: 16,777,216, which is all that
    /// the table can index.
    ///
    /// Shared leases and permits count one each. A key in a lock-delay or minimum hold counts as a
    /// lease for that time. So does each waiting observer of a
    /// [`recipes::Election`](crate::recipes::Election).
    ///
    /// At the limit, an acquisition first reclaims expired leases. If that frees no capacity,
    /// [`try_acquire`](LockManager::try_acquire) returns
    /// [`CapacityExceeded`](crate::AcquireError::CapacityExceeded), and
    /// [`acquire`](LockManager::acquire) waits for a slot. No lease is ever evicted.
    ///
    /// Threads borrow slots in batches, so a grant and a release each take one more
    /// compare-and-swap. The limit is exact.
    pub fn max_keys(mut self, keys: usize) -> Self {
        self.max_keys = Some(keys);
        self
    }

    /// Sets the number of acquisitions that may wait in all. Default: no limit.
    ///
    /// Beyond it, an acquisition fails with [`QueueFull`](crate::AcquireError::QueueFull).
    pub fn max_waiters(mut self, waiters: usize) -> Self {
        self.max_waiters = waiters;
        self
    }

    /// Sets the number of acquisitions that may wait for one key. Default: no limit.
    ///
    /// Beyond it, an acquisition fails with [`QueueFull`](crate::AcquireError::QueueFull).
    pub fn max_waiters_per_key(mut self, waiters: usize) -> Self {
        self.max_waiters_per_key = waiters;
        self
    }

    /// Sets the shortest TTL that is accepted. Default: any TTL above zero.
    pub fn min_ttl(mut self, ttl: Duration) -> Self {
        self.min_ttl = Some(ttl);
        self
    }

    /// Sets the longest TTL that is accepted. Default: 366 days, or a little less than 2^35 ticks
    /// if that is shorter.
    pub fn max_ttl(mut self, ttl: Duration) -> Self {
        self.max_ttl = Some(ttl);
        self
    }

    /// Sets the number of leases that the table is sized for at the start. Default: 0.
    ///
    /// The table never shrinks below this size, and grows beyond it by itself. The default makes
    /// the smallest table (8 KiB).
    pub fn initial_capacity(mut self, leases: usize) -> Self {
        self.initial_capacity = leases;
        self
    }
}

/// # Deadlocks
impl Builder {
    /// Makes acquisitions that have to wait look for deadlocks, along chains of up to `max_depth`
    /// owners that wait for each other. Default: 0, which turns the detection off.
    ///
    /// The acquisition that would close a cycle leaves its queue and fails with
    /// [`Deadlock`](crate::AcquireError::Deadlock), and the others continue waiting.
    /// [`deadlock_victim`](Self::deadlock_victim) can choose another one to fail. Without
    /// detection, a deadlock lasts until one of its leases expires.
    /// [Transactions](crate::Transaction) always look for deadlocks among themselves, and with
    /// [`acquire_all`](crate::LockManager::acquire_all).
    ///
    /// An owner then counts as one thread of control: a lease that no waiting transaction has is
    /// taken to stay until all waits of its owner are over. A wait for a permit closes no cycle,
    /// since any holder may release one: give such a wait a timeout.
    ///
    /// Costs each waiting acquisition a lock that all of them share, and a visit to each key of the
    /// chain. An acquisition that does not wait pays nothing.
    pub fn deadlock_detection(mut self, max_depth: usize) -> Self {
        self.deadlocks.max_depth = max_depth;
        self
    }

    /// Sets which acquisition of a deadlock fails. Default: the one that has closed the cycle.
    ///
    /// If two leases of one key wait for each other's end to be upgraded, the later upgrade fails,
    /// unless both belong to [transactions](crate::Transaction).
    pub fn deadlock_victim(mut self, victim: Victim) -> Self {
        self.deadlocks.victim = victim;
        self
    }

    /// Makes transactions that have an [age](crate::Transaction::with_age) follow wait-die or
    /// wound-wait. Default: neither.
    ///
    /// A manager finds only the cycles among its own waiters. Set the same rule on all managers
    /// that a transaction may span, and no cycle forms across them. Waits for transactions without
    /// an age, and for other leases, are not checked.
    pub fn deadlock_prevention(mut self, rule: Prevention) -> Self {
        self.deadlocks.prevention = Some(rule);
        self
    }
}

/// # Lists
impl Builder {
    /// Keeps the names of keys that are held or waited for, and the time since when they are held.
    /// Default: `false`.
    ///
    /// [Snapshots](LockManager::snapshot), [events](LockManager::events) and histograms show them.
    /// The names are those of [`ToKey::name`](crate::ToKey).
    ///
    /// Each lease takes 64 more bytes, with a name of up to 48. With the feature `histograms`,
    /// `metrics` or `tracing`, each change is also reported: a grant and its release then take a
    /// lock, and several times as long.
    pub fn introspection(mut self, introspection: bool) -> Self {
        self.introspection = introspection;
        self
    }

    /// Keeps the leases that expire, for [`LockManager::take_expired`]. Default: `false`.
    ///
    /// For servers that keep something of their own for each lease. No other operation gets slower.
    pub fn keep_expired(mut self, keep: bool) -> Self {
        self.keep_expired = keep;
        self
    }
}

/// # Tokens across a restart
impl Builder {
    /// Sets the lowest token that the manager grants. Default: the date, in nanoseconds since 1970,
    /// so that tokens rise across a restart. On a [simulated](Clock::is_simulated) clock it is 1.
    ///
    /// For programs that order their tokens by other means: by a
    /// [`reservation`](Self::reservation), or by a log index that they pass to
    /// [`at_least`](crate::Acquire::at_least). A node ignores it, since its tokens have epochs.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{FencingToken, LockManager};
    ///
    /// let locks = LockManager::builder().first_token(FencingToken::new(33)?).build()?;
    /// assert_eq!(locks.try_acquire("a", 1, Duration::from_secs(10))?.token().get(), 33);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn first_token(mut self, token: FencingToken) -> Self {
        self.first_token = Some(token);
        self
    }

    /// Stores a bound of the fencing tokens, so that they rise across a restart even if the date is
    /// set back. Default: none. Tokens are also above the [first one](Self::first_token).
    ///
    /// A thread of the manager calls the reservation. With [`driver(false)`](Self::driver), call
    /// [`LockManager::tend_reservation`] yourself. [`build`](Self::build) asks for the first block
    /// of tokens before it returns. If another manager has the authority, the new manager is built
    /// without it, and keeps asking for it.
    ///
    /// Adds no cost to a grant.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::reservation::Memory;
    ///
    /// let tokens = Memory::new();
    /// let ttl = Duration::from_secs(10);
    /// let build = || LockManager::builder().reservation(tokens.clone()).build();
    /// let (first, second) = (build()?, build()?);
    /// let a = first.try_acquire("a", 1, ttl)?;
    /// assert!(second.try_acquire("a", 2, ttl)?.token() > a.token());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn reservation(mut self, reservation: impl Reservation) -> Self {
        self.reservation = Some(Mutex::new(Box::new(reservation)));
        self
    }

    /// Sets how many tokens are reserved at once. Default: 2^30, which the busiest key uses up in
    /// 18 seconds at the soonest.
    ///
    /// The manager asks for the next block when half of the current one is used up. The rest of a
    /// block is skipped when the process ends. Tokens are counted by bucket, so a block is used up
    /// when the busiest bucket has used it up.
    pub fn block_size(mut self, tokens: NonZeroU64) -> Self {
        self.tokens = tokens;
        self
    }

    /// Sets how long before the end of its authority the manager stops granting leases. Default: a
    /// tenth of the term.
    ///
    /// The margin must be less than half of the term. It has to cover the difference that clocks of
    /// different machines can build up in one term, and the time by which the manager's clock may
    /// lag beyond its resolution.
    pub fn authority_margin(mut self, margin: Duration) -> Self {
        self.margin = Some(margin);
        self
    }

    /// Sets how far [`renew_at_least`](LockManager::renew_at_least) may raise the tokens of a key
    /// at once. Default: 2^48. Unless there is a [`first_token`](Self::first_token), it counts from
    /// the date, at which a manager that starts now would begin.
    ///
    /// A wrong token of a client then can't use up all tokens there are.
    pub fn max_raise(mut self, tokens: u64) -> Self {
        self.max_raise = tokens;
        self
    }
}

/// # Time and threads
impl Builder {
    /// Follows the clock of the Tokio runtime in which [`build`](Self::build) is called, with a
    /// task of that runtime as the driver. Needs the feature `tokio`.
    ///
    /// The manager then works under `start_paused` and `turmoil`, and starts no thread. Only a
    /// [`reservation`](Self::reservation) keeps its thread, unless the clock is paused. If it is
    /// paused at the build, each run grants the same tokens. The manual has [advice for
    /// tests](crate::manual::testing).
    ///
    /// Each operation reads the clock, as with a [`SystemClock`](crate::SystemClock). Of this call
    /// and [`clock`](Self::clock), the later one counts. Without a runtime, `build` fails with
    /// [`BuildError::NoRuntime`].
    ///
    /// - Tokio reports a runtime without timers only by a panic, which `build` turns into that
    ///   error. With `panic = "abort"`, that mistake ends the program.
    /// - The manager's clock starts at zero. A guard on another thread, runtime or `turmoil` host
    ///   reads the clock of the manager's runtime. A task of another runtime starts a thread for
    ///   each reading of a paused clock, and sees a pause only if it began before `build`.
    /// - If the runtime shuts down first, the manager goes on [without a driver](Self::driver). A
    ///   paused clock then stands still.
    /// - The manager has a timer up to its last deadline, also that of a released lease. A paused
    ///   runtime that waits for real I/O jumps to that timer.
    /// - On a paused clock, a task calls the reservation, which blocks. Use `Memory` or `File`
    ///   there.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let locks = LockManager::builder().tokio_time().build()?;
    /// let lease = locks.try_acquire("a", 1, Duration::from_secs(30))?;
    /// tokio::time::sleep(Duration::from_secs(31)).await;
    /// assert!(!lease.is_live());
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "tokio")]
    pub fn tokio_time(mut self) -> Self {
        self.tokio_time = true;
        self
    }

    /// Sets the clock. Default: [`CoarseClock::shared`].
    ///
    /// A [`SystemClock`](crate::SystemClock) reads the real time for each operation, which costs
    /// more than the rest of the operation.
    pub fn clock(mut self, clock: impl Clock) -> Self {
        self.clock = Some(Arc::new(clock));
        self.tokio_time = false;
        self
    }

    /// Sets the length of a tick, from 100 microseconds to an hour. Default: 1 ms.
    ///
    /// Deadlines are rounded up to a tick, and an expired lease passes to the next waiter up to a
    /// tick late.
    ///
    /// No lease can end later than 2^42 ticks after the manager was built, less a millionth. That
    /// is 139 years at the default, and 13.9 years at the shortest tick.
    pub fn tick(mut self, tick: Duration) -> Self {
        self.tick = tick;
        self
    }

    /// Sets whether a thread of the manager reclaims expired leases. Default: `true` if the clock
    /// runs in real time. With `tokio_time` the driver is a task, and the default is `true`.
    ///
    /// Without this driver thread, call [`LockManager::advance`] from your own loop. How a key with
    /// an expired lease passes to its next waiter then depends on the waiter:
    ///
    /// - A *task* gets the key at the next call of `advance`, or at the next operation on the key.
    /// - A *blocked thread* ([`Acquire::wait`](crate::Acquire::wait),
    ///   [`Lost::wait`](crate::Lost::wait) and the like) calls `advance` itself when it is due, if
    ///   the clock runs in real time. If several threads are blocked, one of them does.
    ///
    /// On a clock that does not run in real time, such as [`ManualClock`](crate::ManualClock), call
    /// `advance` each time you move the clock, for blocked threads too.
    pub fn driver(mut self, driver: bool) -> Self {
        self.driver = Some(driver);
        self
    }

    /// Sets the name of the driver thread. Default: `tenure-driver`.
    pub fn thread_name(mut self, name: impl Into<String>) -> Self {
        self.thread_name = name.into();
        self
    }
}

/// # Hashes of keys
impl Builder {
    /// Sets the seed with which keys are hashed. Default: a random seed, so that an attacker can't
    /// choose keys that collide. On a [simulated](Clock::is_simulated) clock it is a constant.
    ///
    /// The seed also chooses the bucket of each key, and tokens depend on the buckets. So managers
    /// with one seed grant the same tokens for the same calls. Keep it secret: a client that knows
    /// it can put many keys into one bucket, which makes their operations slow.
    pub fn hash_seed(mut self, seed: HashSeed) -> Self {
        self.hash_seed = Some(seed);
        self
    }

    /// Sets the hash that makes the keys of long names and of tuples. Default: that of the
    /// [`hash_seed`](Self::hash_seed), which is [`KeyHash::SipHash`].
    ///
    /// [`KeyHash::Xxh3`] is the faster one, and the choice for a database. The two make different
    /// keys, so stored data keeps its hash. A [restored](Self::restore) manager takes that of its
    /// checkpoint. All nodes of a cluster need the same: they refuse the exports, journals and
    /// stores of a node with another.
    pub fn key_hash(mut self, hash: KeyHash) -> Self {
        self.key_hash = Some(hash);
        self
    }
}

impl Builder {
    /// Builds the manager, and calls `prepare` with the engine before any other thread can use it.
    pub(crate) fn build_with<E: From<BuildError>>(
        self,
        prepare: impl FnOnce(&Engine) -> Result<(), E>,
    ) -> Result<LockManager, E> {
        let (locks, threads) = self.build_without_threads()?;
        prepare(&locks.engine)?;
        threads.start(&locks)?;
        Ok(locks)
    }

    #[inline(never)]
    fn build_without_threads(mut self) -> Result<(LockManager, Threads), BuildError> {
        let driver = self.driver;
        let name = self.thread_name.clone();
        let reservation = self.reservation.take().map(Mutex::into_inner);
        let tokio_time = self.tokio_time;
        #[cfg(feature = "tokio")]
        if tokio_time {
            self.clock = Some(Arc::new(
                TokioClock::current().ok_or(BuildError::NoRuntime)?,
            ));
        }
        self.counts_suspend |= reservation
            .as_ref()
            .is_some_and(|backend| backend.has_term());
        if self.counts_suspend {
            self.count_suspend();
        }
        let keeper = reservation.map(|backend| Keeper::new(backend, self.tokens, self.margin));
        let engine = self.engine()?;
        let can_sleep = engine.time.is_real_time() || tokio_time;
        let has_driver = driver.unwrap_or(can_sleep);
        if has_driver && !can_sleep {
            return Err(BuildError::DriverNeedsRealTime);
        }
        let threads = Threads {
            name,
            has_driver,
            has_keeper: keeper.is_some(),
            #[cfg(feature = "tokio")]
            tokio_time,
        };
        let locks = LockManager::assemble(engine);
        if let Some(keeper) = keeper {
            locks.keep(keeper)?;
        }
        Ok((locks, threads))
    }

    /// Builds the manager of a node.
    pub(crate) fn build_for_node(
        mut self,
        seed: HashSeed,
        routes: NodeRoutes,
        (has_term, has_shard_terms): (bool, bool),
    ) -> Result<LockManager, BuildError> {
        self = self.key_seed(seed);
        self.routes = Some(routes);
        self.has_shard_terms = has_shard_terms;
        // Even without a term: other nodes end the locks that are durable, remote or have moved.
        self.counts_suspend = true;
        self.build_with(|engine| {
            if has_term {
                engine.time.begin_term(Timestamp::ZERO);
            }
            Ok(())
        })
    }

    fn count_suspend(&mut self) {
        self.clock = Some(match self.clock.take() {
            Some(clock) => counting_suspend(clock),
            None => Arc::new(CoarseClock::shared_counting_suspend()),
        });
    }

    pub(crate) fn has_reservation(&self) -> bool {
        self.reservation.is_some()
    }

    /// Returns the seed that was set, if there is one.
    pub(crate) fn given_seed(&self) -> Option<HashSeed> {
        self.hash_seed
    }

    /// The hash of names, if one was chosen.
    pub(crate) fn given_hash(&self) -> Option<KeyHash> {
        let of_seed = self.hash_seed.map(HashSeed::key_hash);
        self.key_hash
            .or(of_seed.filter(|&hash| hash != KeyHash::default()))
    }

    /// Sets the seed with which names become keys, as a node, a replica or a checkpoint needs it.
    /// Unlike [`hash_seed`](Self::hash_seed), it does not choose their buckets.
    pub(crate) fn key_seed(mut self, seed: HashSeed) -> Self {
        self.key_seed = Some(seed);
        self
    }

    /// Sets a floor for the manager's tokens, and whether they are exact.
    pub(crate) fn origin(mut self, origin: TokenOrigin) -> Self {
        self.origin = origin;
        self
    }

    fn clock_or_default(&mut self) -> Arc<dyn Clock> {
        let clock = self.clock.take();
        clock.unwrap_or_else(|| Arc::new(CoarseClock::shared()))
    }

    fn engine(mut self) -> Result<Arc<Engine>, BuildError> {
        let tick = self.tick;
        if !(MIN_TICK..=MAX_TICK).contains(&tick) {
            return Err(BuildError::Tick { tick });
        }
        let tick = Nanos(tick.as_nanos() as u64);
        let clock = self.clock_or_default();
        let resolution = clock.resolution();
        if resolution > MAX_RESOLUTION {
            return Err(BuildError::Resolution { resolution });
        }
        // A deadline is up to the TTL, the resolution and the rest of a tick away, and has to fit
        // an era.
        let era = Duration::from_nanos(tick.0.saturating_mul(Wide::MAX_TTL)).min(LONGEST_TTL);
        let spare = resolution + 2 * tick.to_duration();
        let limit = era.saturating_sub(spare);
        let min = self.min_ttl.unwrap_or(Duration::from_nanos(1));
        let max = self.max_ttl.unwrap_or(limit.min(DEFAULT_MAX_TTL));
        if max > limit {
            return Err(BuildError::MaxTtl { max, limit });
        }
        if min.is_zero() || min > max {
            return Err(BuildError::TtlRange { min, max });
        }
        let limit = Wide::MAX_LEASES;
        for keys in [self.max_keys.unwrap_or(1), self.initial_capacity.max(1)] {
            if keys == 0 || keys > limit {
                return Err(BuildError::MaxKeys {
                    max_keys: keys,
                    limit,
                });
            }
        }
        let mut time = Timeline::new(clock, tick, min, max);
        if self.counts_suspend {
            time = time.counting_suspend();
        }
        if self.routes.is_some() {
            time = time.of_node(self.has_shard_terms);
        }
        // A shared seed of keys may be known to all. That of the table is still a secret.
        let table_seed = match self.hash_seed {
            Some(seed) => seed,
            // A replica has a manual clock in production. Its exact tokens depend on no bucket.
            None if time.is_simulated() && !self.origin.exact => SIMULATION_SEED,
            None => HashSeed::random(),
        };
        let own_seed = table_seed.with_key_hash(self.given_hash().unwrap_or_default());
        // The tokens of a node have epochs, and those of a replica are the indices of its log.
        let counts_tokens = self.routes.is_none() && !self.origin.exact;
        let begins_at_date = counts_tokens && self.first_token.is_none() && !time.is_simulated();
        if begins_at_date {
            self.origin.floor = self.origin.floor.max(token_of_now());
        } else if counts_tokens && let Some(first) = self.first_token {
            self.origin.floor = self.origin.floor.max(first.to_token() - 1);
        }
        let engine = Engine::new(EngineOptions {
            seed: self.key_seed.unwrap_or(own_seed),
            table_seed,
            routes: self.routes,
            time,
            buckets: crate::table::buckets_for(self.initial_capacity).max(MIN_BUCKETS),
            max_leases: self.max_keys,
            max_waiters_per_key: self.max_waiters_per_key,
            max_waiters: self.max_waiters,
            deadlocks: self.deadlocks,
            introspection: self.introspection,
            keep_expired: self.keep_expired,
            max_raise: self.max_raise,
            begins_at_date,
            origin: self.origin,
        });
        engine.ok_or(BuildError::OutOfMemory)
    }

    /// Builds the manager, without a driver thread if that can't be started. With the default
    /// options, nothing else can fail but the allocation of the first few hundred KiB.
    pub(crate) fn build_or_without_driver(self) -> LockManager {
        let name = self.thread_name.clone();
        let engine = self.valid_engine();
        let driver = Driver::spawn(&engine, name).ok();
        let locks = LockManager::assemble(engine);
        locks.driven_by(driver, None);
        locks
    }

    /// The engine of options that are valid. Only its allocation can fail.
    fn valid_engine(self) -> Arc<Engine> {
        self.engine().unwrap_or_else(|_| {
            std::alloc::handle_alloc_error(std::alloc::Layout::new::<[u64; MIN_BUCKETS]>())
        })
    }
}

/// The threads or tasks that a new manager has yet to start.
struct Threads {
    /// The name of the driver thread.
    name: String,
    /// Without a driver nothing is started: the caller also tends the reservation.
    has_driver: bool,
    has_keeper: bool,
    #[cfg(feature = "tokio")]
    tokio_time: bool,
}

impl Threads {
    #[inline(never)]
    fn start(self, locks: &LockManager) -> Result<(), BuildError> {
        if !self.has_driver {
            return Ok(());
        }
        let engine = &locks.engine;
        let real_time = engine.time.is_real_time();
        if self.has_keeper && real_time {
            let keeper = KeeperThread::spawn(engine).map_err(|error| spawn_error(&error))?;
            locks.driven_by(None, Some(keeper));
        }
        #[cfg(feature = "tokio")]
        if self.tokio_time {
            Duty::Driver.spawn(engine);
            if self.has_keeper && !real_time {
                Duty::Keeper.spawn(engine);
            }
            return Ok(());
        }
        let driver = Driver::spawn(engine, self.name).map_err(|error| spawn_error(&error))?;
        locks.driven_by(Some(driver), None);
        Ok(())
    }
}

fn spawn_error(error: &io::Error) -> BuildError {
    BuildError::Spawn {
        reason: error.to_string(),
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("initial_capacity", &self.initial_capacity)
            .field("max_keys", &self.max_keys)
            .field("min_ttl", &self.min_ttl)
            .field("max_ttl", &self.max_ttl)
            .field("tick", &self.tick)
            .field("clock", &self.clock)
            .field("tokio_time", &self.tokio_time)
            .field("driver", &self.driver)
            .field("thread_name", &self.thread_name)
            .field("key_hash", &self.given_hash().unwrap_or_default())
            .field("max_waiters_per_key", &self.max_waiters_per_key)
            .field("max_waiters", &self.max_waiters)
            .field("deadlock_depth", &self.deadlocks.max_depth)
            .field("deadlock_victim", &self.deadlocks.victim)
            .field("deadlock_prevention", &self.deadlocks.prevention)
            .field("introspection", &self.introspection)
            .field("keep_expired", &self.keep_expired)
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
