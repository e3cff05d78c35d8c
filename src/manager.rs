//! The lock manager and the types that users hold.
//!
//! The methods of a type are in the file of their topic:
//!
//! - this file: [`LockManager`], with `try_acquire`, the calls by token, `revoke` and `advance`
//! - `acquire.rs`, `upgrade.rs`: `acquire`; [`Acquire`], [`Upgrade`]
//! - `acquire_all.rs`, `multi_lease.rs`: `acquire_all`; [`AcquireAll`], [`MultiLease`]
//! - `batch.rs`: `try_acquire_many`
//! - `builder.rs`: [`Builder`]
//! - `by_key.rs`: the calls by key and token on a coordinating node, and for tasks
//! - `checkpoint.rs`: `checkpoint`, `Builder::restore`
//! - `distributed.rs`: the calls by token on a node or under a term
//! - `coordinated.rs`: on a coordinating node, the way to the coordinator
//! - `durable.rs`: the futures that wait for a journal
//! - `engine_ref.rs`: the reference by which guards reach the engine
//! - `events.rs`, `lost.rs`, `retry.rs`: [`Events`], [`Lost`], [`Retry`]
//! - `lease.rs`: [`Lease`]
//! - `query.rs`: `holder`, `iter`, `snapshot`, `events`, `take_expired`, `waits_for` and the like
//! - `reassign.rs`: `set_ttl`, `renew_at_least`, `transfer`, `replace`
//! - `remote.rs`: how guards wait for other nodes
//! - `reservation.rs`: `standing`, `wait_for_authority`, `resign`, `tend_reservation`
//! - `session.rs`: `session`; [`Session`]
//! - `spaces.rs`: the calls by key and token, for the locks of a [`Space`](crate::Space)
//! - `stats.rs`: `stats`, `trim`; [`Stats`]
//!
//! A manager is *distributed* if it is a node's, or has a term: its table alone does not decide.
//! Each guard has its code for that case in the `distributed.rs` of its folder: for terms, for
//! leases that have moved, for journals and for the coordinator. Skip those files to read the path
//! in one process.
//!
//! The algorithms are in `engine`. These files convert keys, owners and times, and pass on the
//! answers.

mod acquire;
pub(crate) mod acquire_all;
mod attributes;
mod batch;
pub(crate) mod builder;
pub(crate) mod by_key;
mod checkpoint;
pub(crate) mod coordinated;
mod distributed;
pub(crate) mod durable;
pub(crate) mod engine_ref;
mod events;
#[cfg(feature = "network")]
mod heir;
mod lease;
mod lost;
mod multi_lease;
mod query;
mod reassign;
pub(crate) mod remote;
mod reservation;

#[cfg(feature = "retry")]
mod retry;
mod session;
mod spaces;
mod stats;
mod upgrade;

use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

pub use self::acquire::Acquire;
pub use self::acquire_all::AcquireAll;
pub use self::builder::Builder;
pub use self::durable::{Durable, Flush};
pub use self::events::Events;
pub use self::lease::Lease;
use self::lease::release_error;
pub use self::lost::Lost;
pub use self::multi_lease::MultiLease;
use self::remote::{Wait, blocking};
#[cfg(feature = "retry")]
pub use self::retry::Retry;
pub use self::session::Session;
pub use self::stats::Stats;
pub use self::upgrade::Upgrade;
use crate::engine::authority::{self, KeeperThread};
use crate::engine::driver::Driver;
use crate::engine::seam::coordination::KeyOp;
use crate::engine::{Engine, LocatedLease, SeenLease};
use crate::error::{AcquireError, LiftError, ReleaseError, RenewError, RevokeError, ValidateError};
use crate::queue::PlainRequest;
use crate::routing::ShardState;
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::sync::process::Process;
use crate::table::{CellContents, GateChecks, Given, GrantId, LeaseMiss, WantedDeadline};
use crate::types::{FencingToken, Key, Mode, OwnerId, Tick, Timestamp, ToKey, Token};

/// An embedded lock manager: grants leases on keys, each with a fencing token that only rises.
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

    /// Acquires a lease of length `ttl` on `key` for `owner`, if the key is free.
    ///
    /// Never waits. The deadline counts from now and is rounded up to a tick.
    ///
    /// Under the authority lease (the *term*) of a [reservation](crate::reservation) or a node, the
    /// lease lasts for its TTL as long as the term is renewed. [`Lease::deadline`] says how long it
    /// is safe if the term is not.
    ///
    /// # Errors
    ///
    /// - [`AcquireError::Held`] if the key is held. It has the owner, the token and the remaining
    ///   time of that lease. It is no grant, not even if the owner is the caller itself.
    /// - [`AcquireError::Delayed`] if the key is in a lock-delay or minimum hold after its last
    ///   lease.
    /// - [`AcquireError::TtlTooShort`] and [`AcquireError::TtlTooLong`] if the TTL is out of range.
    /// - [`AcquireError::CapacityExceeded`] if the manager has no capacity for another lease.
    /// - [`AcquireError::TokensExhausted`] if the next token is out of range.
    /// - [`AcquireError::AuthorityLost`] and [`AcquireError::TokensNotReserved`] if the reservation
    ///   does not allow a grant at the moment.
    ///
    /// Nothing changes in any of these cases.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let first = locks.try_acquire(42u64, 1, Duration::from_secs(10))?.token();
    /// // The guard above was dropped at once, which released the lease.
    /// let second = locks.try_acquire(42u64, 1, Duration::from_secs(10))?.token();
    /// assert!(second > first);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_acquire(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        self.acquire_now(self.key(&key), key, owner.into(), ttl, GateChecks::Ungated)
    }

    /// A caller that knows the manager to be a node's passes other `checks` than `Ungated`, for a
    /// shorter path.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn acquire_now(
        &self,
        key: Key,
        named: impl ToKey,
        owner: OwnerId,
        ttl: Duration,
        checks: GateChecks<'_>,
    ) -> Result<Lease<'_>, AcquireError> {
        let plain = PlainRequest {
            key,
            owner,
            ttl,
            at_least: Token::NONE,
        };
        let acquired =
            match self.engine.grant_fast(plain, Mode::Exclusive, checks) {
                Some(answer) => answer?,
                // Copies: the originals stay in registers.
                None if !self.engine.shards().wants_names() => self.engine.locate(
                    coordinated::grant(&self.engine, &{ plain }, Mode::Exclusive)?,
                ),
                None => self.acquire_named(&{ plain }, &{ named })?,
            };
        Ok(Lease::new(&self.engine, key, owner, &acquired))
    }

    /// Acquires a lease and stores the name of its key, for a manager that keeps names.
    #[inline(never)]
    pub(crate) fn acquire_named(
        &self,
        plain: &PlainRequest,
        named: &impl ToKey,
    ) -> Result<LocatedLease<'_>, AcquireError> {
        self.engine.shards().with_name(
            plain.key,
            named,
            #[inline(always)]
            |given| match self.engine.grant_named(plain, given) {
                Some(answer) => answer,
                None => self.acquire_pinned(plain, given),
            },
        )
    }

    #[cold]
    #[inline(never)]
    fn acquire_pinned(
        &self,
        plain: &PlainRequest,
        given: Given<'_>,
    ) -> Result<LocatedLease<'_>, AcquireError> {
        let engine = &*self.engine;
        if let Some(coordinator) = engine.coordinator() {
            return Ok(engine.locate(coordinated::try_acquire(
                engine,
                coordinator,
                plain,
                Mode::Exclusive,
                given,
            )?));
        }
        if engine.observers.is_on()
            && let Some(acquired) = engine.queues().grant_named(plain, Mode::Exclusive, given)
        {
            return Ok(engine.locate(acquired));
        }
        let _pin = engine.shards().pin_given(plain.key, given);
        Ok(engine.locate(engine.grants().grant(plain, Mode::Exclusive)?))
    }

    /// Renews a lease by its token, and returns its deadline.
    ///
    /// The lease, with all its holds, then lasts for `ttl` from now at least. Like
    /// [`Lease::renew`], but looks the key up first. For servers with remote holders.
    ///
    /// # Errors
    ///
    /// - [`RenewError::Expired`] if the lease is over.
    /// - [`RenewError::NeverGranted`] if `token` was never granted for `key`.
    /// - [`RenewError::InSession`] if the lease lasts as long as its session.
    /// - [`RenewError::TtlTooShort`] and [`RenewError::TtlTooLong`] if the TTL is out of range.
    /// - [`RenewError::AuthorityLost`] if the manager may not renew leases at the moment.
    ///
    /// No other lease is touched (I6).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// // The server keeps no guard, and sends the token to the client.
    /// let token = locks.try_acquire("a", 1, ttl)?.detach();
    /// // Later, the client's requests name that token.
    /// locks.renew("a", token, ttl)?;
    /// assert_eq!(locks.validate("a", token)?.owner, 1.into());
    /// locks.release("a", token)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn renew(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        let engine = &*self.engine;
        let now = engine.time.now();
        let Some(wanted) = engine.time.plain_renewal(now, ttl) else {
            return self.renew_distributed(self.key(&key), &key, token, ttl);
        };
        let name = engine.name(key.to_key(&engine.seed), token.to_token());
        if let Some(deadline) = engine.renew_by_key_fast(&name, &wanted) {
            return Ok(engine.time.start_of(deadline));
        }
        // Hashed again, so that the fast path need not keep the hash in a register.
        self.renew_slow(&engine.name(name.key, name.token), wanted.ticks().1, now)
    }

    /// Renews a lease that the fast path can't renew.
    #[cold]
    #[inline(never)]
    fn renew_slow(
        &self,
        name: &GrantId,
        deadline: Tick,
        now: Timestamp,
    ) -> Result<Timestamp, RenewError> {
        let token = FencingToken::granted(name.token);
        let deadline = match self.in_space(name.key, token) {
            Some(lock) => lock.renew(deadline)?,
            None => lease::renew_by_key(&self.engine, name, deadline, now)?.0,
        };
        Ok(self.engine.time.start_of(deadline))
    }

    /// Releases a lease by its token.
    ///
    /// A lease that was entered more than once ([`reentrant`](crate::Acquire::reentrant)) has to be
    /// released once for each hold. So do not retry a release if its answer was lost: the second
    /// one would end the outer hold.
    ///
    /// # Errors
    ///
    /// [`ReleaseError::Expired`] if the lease was over before, and [`ReleaseError::NeverGranted`]
    /// if `token` was never granted for `key`. No other lease is touched (I6): the successor of an
    /// expired holder keeps its own.
    ///
    /// If the guard's own release or a revocation runs at the same moment, both calls may succeed.
    /// The lease ends once.
    pub fn release(&self, key: impl ToKey, token: FencingToken) -> Result<(), ReleaseError> {
        let engine = &*self.engine;
        let name = engine.name(key.to_key(&engine.seed), token.to_token());
        if engine.time.is_distributed() {
            return self.release_distributed(&name, &key);
        }
        self.release_by_name(&name)
    }

    #[inline(never)]
    fn release_by_name(&self, name: &GrantId) -> Result<(), ReleaseError> {
        let engine = &*self.engine;
        let token = FencingToken::granted(name.token);
        let _intervention = engine.leases().intervene(name);
        let now = engine.time.now();
        if engine.release_by_key_fast(name, now) {
            return Ok(());
        }
        if let Some(lock) = self.in_space(name.key, token) {
            return lock.release();
        }
        let released = engine.leases().release_by_key(name, now);
        released.map_err(|ended| release_error(ended, token))
    }

    /// Returns the live lease of `key` that has this `token`.
    ///
    /// The answer may be out of date as soon as it is returned. To protect a resource, let the
    /// resource check the token ([`Fenced`](crate::Fenced)).
    ///
    /// # Errors
    ///
    /// [`ValidateError::Expired`] if the lease is over, and [`ValidateError::NeverGranted`] if
    /// `token` was never granted for `key`. [`ValidateError::AuthorityLost`] while the manager's
    /// term has lapsed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn validate(&self, key: impl ToKey, token: FencingToken) -> Result<Holder, ValidateError> {
        let engine = &*self.engine;
        let name = engine.name(key.to_key(&engine.seed), token.to_token());
        let now = engine.time.now();
        if let Some(found) = engine.live_fast(name.key, name.hash, now)
            && found.token == name.token
            && !engine.time.is_distributed()
            && let Some(now) = self.now_before(found.deadline)
        {
            return Ok(Holder::plain(engine, &found, now));
        }
        self.validate_slow(name.key, token, key)
    }

    #[cold]
    #[inline(never)]
    fn validate_slow(
        &self,
        key: Key,
        token: FencingToken,
        named: impl ToKey,
    ) -> Result<Holder, ValidateError> {
        let engine = &*self.engine;
        let name = &self.engine.name(key, token.to_token());
        if let Some(found) = self.validate_elsewhere(name, named.key_bytes()) {
            return found;
        }
        let now = engine.time.now();
        let seen = match self.in_space(key, token) {
            Some(lock) => lock.validate(),
            None => engine.shards().while_open(key, &named, || {
                engine
                    .leases()
                    .validate(name, now)
                    .map_err(|ended| match ended {
                        LeaseMiss::Expired | LeaseMiss::Queued => ValidateError::Expired { token },
                        LeaseMiss::NeverGranted => ValidateError::NeverGranted { token },
                    })
            }),
        };
        let confirmed = engine
            .authority()
            .confirm((key, token.to_token()), Tick::ZERO);
        let seen = seen.map_err(|error| match self.unless_deposed(&named, name, error) {
            // The next leader may have renewed it.
            ValidateError::Expired { .. }
                if confirmed.is_none() && engine.journaling().is_some() =>
            {
                ValidateError::AuthorityLost
            }
            error => error,
        })?;
        confirmed.ok_or(ValidateError::AuthorityLost)?;
        Ok(self.holder_of(&seen, now))
    }

    /// Revokes all live leases of `key`, and returns the first of them.
    ///
    /// The former holder learns of it at its next renewal or release. A fenced resource rejects its
    /// writes once the next holder has written. A release at the very same moment may return `Ok`
    /// as well; the lease ends once, and is counted once.
    ///
    /// A [lock-delay](crate::Acquire::lock_delay) or [minimum hold](crate::Acquire::min_hold) of
    /// the lease still blocks the key afterwards. To end that too, call
    /// [`lift_delay`](Self::lift_delay). To end one of several leases of a key,
    /// [release](Self::release) it by its token.
    ///
    /// # Errors
    ///
    /// [`RevokeError::NotHeld`] if the key has no live lease.
    pub fn revoke(&self, key: impl ToKey) -> Result<Holder, RevokeError> {
        if let Some(asked) = self.ask(KeyOp::Revoke, &key, None, Wait::Block) {
            return blocking(asked.revoked());
        }
        let raw = self.key(&key);
        if let Some(space) = self.engine.spaces().of(raw) {
            let now = self.engine.time.now();
            let revoked = self.engine.spaces().revoke(&space, raw)?;
            return Ok(self.holder_of(revoked.first().ok_or(RevokeError::NotHeld)?, now));
        }
        self.in_shard(raw, &key, || {
            let now = self.engine.time.now();
            let revoked = self.engine.leases().revoke(raw, now);
            let Some(first) = revoked.first() else {
                // After a lapse, another node may have granted the key.
                return Err(match self.engine.terms().check_known(raw) {
                    Err(lapse) if lapse.state == ShardState::Open => lapse.into(),
                    _ => RevokeError::NotHeld,
                });
            };
            Ok(self.holder_of(first, now))
        })
    }

    /// Ends the lock-delay or minimum hold of `key` early, and returns the time that was left.
    ///
    /// For operators that know that the former holder has stopped.
    ///
    /// That time is a [lock-delay](crate::Acquire::lock_delay) after an unclean end, or the rest of
    /// a [minimum hold](crate::Acquire::min_hold) after a release. The first waiter is granted the
    /// key at once. The key no longer counts for [`max_keys`](crate::Builder::max_keys).
    ///
    /// A live lease keeps its options, so its own lock-delay still follows if it ends uncleanly. To
    /// end the lease too, call [`revoke`](Self::revoke) first, and then this method.
    ///
    /// # Errors
    ///
    /// [`LiftError::NotDelayed`] if the key has neither.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let (ttl, minute) = (Duration::from_secs(10), Duration::from_secs(60));
    /// let crashed = locks.acquire("a", 1, ttl).lock_delay(minute).wait()?;
    /// locks.revoke("a")?;
    /// let refused = locks.try_acquire("a", 2, ttl);
    /// assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
    ///
    /// let left = locks.lift_delay("a")?;
    /// assert!(left > Duration::from_secs(50));
    /// let next = locks.try_acquire("a", 2, ttl)?;
    /// assert!(next.token() > crashed.token());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "clear_lock_delay")]
    #[doc(alias = "force_unlock")]
    pub fn lift_delay(&self, key: impl ToKey) -> Result<Duration, LiftError> {
        if let Some(asked) = self.ask(KeyOp::LiftDelay, &key, None, Wait::Block) {
            return blocking(asked.lifted());
        }
        let raw = self.key(&key);
        self.in_shard(raw, &key, || {
            self.engine
                .queues()
                .lift_delay(raw)
                .ok_or(LiftError::NotDelayed)
        })
    }

    /// Returns the number of leases that are held.
    ///
    /// This includes expired leases that have not been reclaimed yet. The number is exact while no
    /// other thread uses the manager. Takes time in the number of threads.
    #[must_use]
    #[inline(never)]
    pub fn len(&self) -> usize {
        usize::try_from(self.engine.threads.totals().leases).unwrap_or(0)
    }

    /// Returns `true` if no lease is held; see [`len`](Self::len).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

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
