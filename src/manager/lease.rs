//! The guard of a lease.
//!
//! - this file: [`Lease`], with its renewal and its release
//! - `batch.rs`: the release of many leases at once
//! - `distributed.rs`: its calls on a node or under a term
//! - `lock.rs`: a lease as the lock of a recipe

mod batch;
mod distributed;
mod lock;

use std::fmt;
use std::iter;
use std::mem::ManuallyDrop;
use std::time::Duration;

use self::distributed::{may_be_in_export, release_slow};
use super::Lost;
use super::durable::Durable;
use super::engine_ref::EngineRef;
use super::remote::{WaitForAnswer, blocking};
use crate::engine::ticks::{BadTtl, TimedRenewal};
use crate::engine::{Engine, LocatedLease};
use crate::error::{DurableError, ReleaseError, RenewError};
use crate::queue::Acquired;
use crate::sync::Ordering;
use crate::sync::facade::AtomicU64;
use crate::table::{FIRST_HOLD, GrantId, Handle, LeaseMiss, RenewalFailure, WantedDeadline, Wide};
use crate::types::{FencingToken, Key, Mode, OwnerId, Tick, Timestamp, Token};

/// A lease on a key, as a guard: dropping it releases the lease.
///
/// The guard does not prove that the lease is still in force. Once the deadline has passed, the
/// lease is over and another holder may be at work, even if this thread was paused and has not
/// noticed. So pass the fencing [`token`](Self::token) along with every write, to a resource that
/// rejects old tokens ([`Fenced`](crate::Fenced)).
///
/// A guard borrows its [`LockManager`](crate::LockManager), which keeps a grant free of reference
/// counting. [`into_owned`](Self::into_owned) returns a guard without the borrow.
///
/// Bind the guard to a name. `let _ = locks.try_acquire(…)?` drops the guard in the same statement,
/// and so releases the lease at once. `let _lease = …` keeps it to the end of the block.
///
/// A guard that a panic drops counts as an unclean end, after which the lease's
/// [lock-delay](crate::Acquire::lock_delay) begins.
///
/// On a [coordinating](crate::node::NodeBuilder::coordinating) node its key may be on any node.
/// Its calls then block for the answer; a drop does not. In a task, call
/// [`renew_async`](Self::renew_async) and [`release_async`](Self::release_async).
///
/// On any other [`Node`](crate::Node), the guard ends when its shard leaves: [`lost`](Self::lost)
/// resolves, and its calls fail with `NotServed`. The lease lives on until its deadline. To renew
/// or release it on the next node, [`detach`](Self::detach) the guard and use the token.
///
/// # Holds
///
/// A [`reentrant`](crate::Acquire::reentrant) acquisition can enter the owner's lease again. Each
/// acquisition is a *hold* with a guard of its own, and all of them have the same token. The lease
/// lasts as long as its longest hold, in the strongest mode of its holds.
///
/// [`deadline`](Self::deadline), [`remaining`](Self::remaining) and [`mode`](Self::mode) return the
/// state of the whole lease. [`renew`](Self::renew) and [`release`](Self::release) apply to the
/// guard's own hold. So a later deadline that comes from another hold ends with that hold.
///
/// An [`upgrade`](Self::upgrade) gives the new token to its own guard only. The other guards keep
/// theirs, by which the manager still finds the lease. A resource that has seen the new token
/// rejects the old one; [`validate`](crate::LockManager::validate) returns the new one, and a
/// [checkpoint](crate::LockManager::checkpoint) stores only that.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
///
/// let locks = LockManager::new();
/// let lease = locks.try_acquire("shard/7", 1, Duration::from_secs(10))?;
/// lease.renew(Duration::from_secs(20))?;
/// assert!(lease.is_live());
/// lease.release()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping a lease releases it; `detach` gives up the guard and keeps the lease"]
pub struct Lease<'m> {
    engine: EngineRef<'m>,
    /// Its halves: the alignment of a `Key` would make the guard larger.
    key: [u64; 2],
    /// 0 once the guard has been given up.
    token: Token,
    owner: OwnerId,
    // The lease as this guard last saw it. These three values may be out of date, and two renewals
    // at the same time may leave values of both. That is harmless: a deadline is at worst too
    // early, and an old state only costs a second lookup.
    location: AtomicU64,
    state: AtomicU64,
    /// In ticks.
    deadline: AtomicU64,
}

// As documented.
#[cfg(all(target_pointer_width = "64", not(any(tenure_loom, tenure_shuttle))))]
const _: () = assert!(size_of::<Lease<'_>>() == 72);

impl<'m> Lease<'m> {
    #[inline]
    pub(crate) fn new(
        engine: &'m Engine,
        key: Key,
        owner: OwnerId,
        (acquired, cell): &LocatedLease<'m>,
    ) -> Self {
        Self::with_engine(
            EngineRef::Borrowed(engine, Some(*cell)),
            key,
            owner,
            acquired,
        )
    }

    #[inline]
    pub(crate) fn with_engine(
        engine: EngineRef<'m>,
        key: Key,
        owner: OwnerId,
        acquired: &Acquired,
    ) -> Self {
        Self {
            engine,
            key: [key.as_raw() as u64, (key.as_raw() >> 64) as u64],
            token: acquired.token,
            owner,
            location: AtomicU64::new(acquired.handle.location),
            state: AtomicU64::new(acquired.handle.state),
            deadline: AtomicU64::new(acquired.deadline.0),
        }
    }

    /// Gives up the guard, and returns the parts for a new one.
    pub(crate) fn into_acquired(self) -> Acquired {
        let acquired = Acquired {
            handle: self.handle(),
            token: self.token,
            deadline: self.known_deadline(),
        };
        Self::discard(ManuallyDrop::new(self));
        acquired
    }
}

/// # The grant
impl Lease<'_> {
    /// Returns the fencing token of this grant, which is greater than those of all earlier grants
    /// of the key.
    #[must_use]
    #[inline]
    pub fn token(&self) -> FencingToken {
        FencingToken::granted(self.token)
    }

    /// Returns the key, as the manager stores it.
    #[must_use]
    #[inline]
    pub fn key(&self) -> Key {
        Key::from_raw(u128::from(self.key[0]) | u128::from(self.key[1]) << 64)
    }

    /// Returns the owner that the lease was granted to.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        self.owner
    }

    /// Returns the mode of the lease, or its last mode if the lease has ended.
    ///
    /// Costs a few loads for a lease without options, unless a resize has moved it. Takes a lock
    /// for other leases. The guard of a coordinating node counts only the holds that have a guard
    /// there.
    #[must_use]
    pub fn mode(&self) -> Mode {
        if let Some(guard) = self.coordinated() {
            return guard.mode().unwrap_or(self.handle().mode::<Wide>());
        }

        let engine = self.engine.get();
        let name = self.name();
        // Another guard of the same lease may have downgraded it.
        if let Some((deadline, handle)) = engine.leases().deadline_by_handle(self.handle(), &name) {
            self.note(deadline, handle);
        } else if let Some(seen) = engine.leases().find(&name, engine.time.now()) {
            self.note(seen.contents.deadline, seen.handle);
        }
        self.handle().mode::<Wide>()
    }
}

/// # Renewing and releasing
impl Lease<'_> {
    /// Renews the lease: makes it last for `ttl` from now at least, and returns its deadline.
    ///
    /// Never shortens the lease. If the deadline is later already, it stays. If the lease has
    /// several holds, this renews the guard's own.
    ///
    /// Under an authority lease (a *term*), the lease lasts for `ttl` all the same, but the
    /// returned deadline is no later than the end of the term.
    ///
    /// Once this has returned `Ok`, no other owner is granted the key before that deadline (I5),
    /// unless the lease is released or revoked. Costs one compare-and-swap at most, and none if the
    /// deadline is late enough already. Lock-free for a lease without options.
    ///
    /// # Errors
    ///
    /// - [`RenewError::Expired`] if the lease is over.
    /// - [`RenewError::TtlTooShort`] and [`RenewError::TtlTooLong`] if the TTL is out of range. The
    ///   lease stays as it was.
    /// - [`RenewError::InSession`] if the lease lasts as long as its session.
    /// - [`RenewError::AuthorityLost`] if the manager may not renew leases at the moment.
    /// - [`RenewError::Closed`] if every handle of the manager was dropped.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn renew(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        let engine = self.engine.get();
        if self.engine.is_closed() {
            return Err(RenewError::Closed);
        }
        let now = engine.time.now();
        let Some(wanted) = engine.time.plain_renewal(now, ttl) else {
            return self.renew_distributed(ttl);
        };
        // True of all renewals with one TTL within one tick, except the first.
        let known = self.known_deadline();
        // It may have been shortened since (`LockManager::set_ttl`).
        if wanted.is_met_by(known)
            && engine.is_unchanged(self.handle(), self.key(), self.token, known)
        {
            return Ok(engine.time.start_of(known));
        }
        self.renew_fast(&wanted, now)
    }

    /// Renews the lease to a later deadline than the known one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn renew_fast(
        &self,
        wanted: &TimedRenewal<'_>,
        now: Timestamp,
    ) -> Result<Timestamp, RenewError> {
        let engine = self.engine.get();
        if engine.observers.is_on() {
            return self.renew_by_key(wanted, now);
        }
        let renewed = engine.renew_unchanged(self.handle(), self.key(), self.token, wanted);
        if let Some((deadline, handle)) = renewed {
            // The lease is still in the same cell.
            self.state.store(handle.state, Ordering::Relaxed);
            self.deadline.store(deadline.0, Ordering::Relaxed);
            return Ok(engine.time.start_of(deadline));
        }
        self.renew_slow(wanted, now)
    }

    /// Renews a lease that has changed since it was last seen, or that is not plain.
    #[cold]
    #[inline(never)]
    fn renew_slow(
        &self,
        wanted: &TimedRenewal<'_>,
        now: Timestamp,
    ) -> Result<Timestamp, RenewError> {
        let engine = self.engine.get();
        let name = self.name();
        let (deadline, handle) = match engine.renew_fast(self.handle(), &name, wanted) {
            Some(renewed) => renewed,
            None => renew_by_key(engine, &name, wanted.ticks().1, now)?,
        };
        Ok(engine.time.start_of(self.note(deadline, handle)))
    }

    /// Renews the lease by its key, so that subscribers receive an event.
    #[cold]
    fn renew_by_key(
        &self,
        wanted: &TimedRenewal<'_>,
        now: Timestamp,
    ) -> Result<Timestamp, RenewError> {
        let engine = self.engine.get();
        let (deadline, handle) = renew_by_key(engine, &self.name(), wanted.ticks().1, now)?;
        Ok(engine.time.start_of(self.note(deadline, handle)))
    }

    /// Like [`renew`](Self::renew), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A call that was polled continues.
    pub async fn renew_async(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        if self.engine.is_closed() {
            return Err(RenewError::Closed);
        }
        let until = match self.renew_here(ttl) {
            Some(until) => until,
            None => self.renew_remote(ttl, WaitForAnswer::Yield).await,
        };
        Ok(self.engine.get().time.start_of(until?))
    }

    /// Releases the lease, so that the next holder need not wait for its deadline.
    ///
    /// Dropping the guard does the same, but does not return whether the lease was still in force.
    ///
    /// If the lease was entered more than once, the last release ends it. Each earlier release ends
    /// what its own hold asked for. Costs one compare-and-swap and is lock-free for a lease without
    /// options; takes a lock for other leases.
    ///
    /// # Errors
    ///
    /// [`ReleaseError::Expired`] if the lease was over before. The key was not protected after the
    /// deadline, so check what was done since then. The same goes for
    /// [`ReleaseError::AuthorityLost`]. [`ReleaseError::Closed`] if every handle of the manager was
    /// dropped.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn release(self) -> Result<(), ReleaseError> {
        let mut this = ManuallyDrop::new(self);
        let released = if this.engine.is_closed() {
            Err(ReleaseError::Closed)
        } else {
            this.end()
        };
        Self::discard(this);
        released
    }

    /// Ends the lease. The manager must still exist.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end(&mut self) -> Result<(), ReleaseError> {
        let handle = Handle {
            location: *self.location.get_mut(),
            state: *self.state.get_mut(),
        };
        let deadline = Tick(*self.deadline.get_mut());
        let engine = self.engine.get();
        let key = self.key();
        let token = self.token;
        if engine.release_simple((handle, self.engine.cell()), deadline, token) {
            return Ok(());
        }
        // By value: a reference would keep the guard out of registers.
        release_slow(engine, handle, deadline, key, token)
    }

    /// Drops the guard without releasing the lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn discard(mut this: ManuallyDrop<Self>) {
        // A guard that borrows has nothing to drop.
        if let EngineRef::Owned(_) = this.engine {
            this.token = Token::NONE;
            drop(ManuallyDrop::into_inner(this));
        }
    }

    /// Like [`release`](Self::release), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// Dropping it is like dropping the guard.
    pub async fn release_async(mut self) -> Result<(), ReleaseError> {
        self.begin_release()
            .result(self.engine.get(), WaitForAnswer::Yield)
            .await
    }
}

/// # Whether it still holds
impl Lease<'_> {
    /// Returns `true` if the lease is in force: not expired, not released and not revoked.
    ///
    /// It is `false` while the manager's term has lapsed, and after the export of its shard. It
    /// becomes `true` again if the term is back or the shard thaws. On a coordinating node it
    /// asks the shard, and waits for the answer until the [`deadline`](Self::deadline) at most.
    /// There, `false` is final.
    #[must_use]
    pub fn is_live(&self) -> bool {
        !self.engine.is_closed() && self.live_until(self.engine.get().time.now()).is_some()
    }

    /// Returns `true` if this manager has the lease, and would have it without its other holds.
    pub(crate) fn lasts_by_itself(&self) -> bool {
        let engine = self.engine.get();
        if self.live_here(engine.time.now()).is_none() {
            return false;
        }
        if self.handle().queued_code().is_none() {
            return true;
        }
        let own = engine.queues().hold_deadline(&self.name());
        own.is_some_and(|deadline| deadline > engine.time.tick_of(engine.time.now()))
    }

    /// Returns the deadline of the lease if it is after `now` and the lease is in force.
    fn live_until(&self, now: Timestamp) -> Option<Tick> {
        if self.engine.get().time.is_distributed() {
            return self.safe_until(&|| self.live_here(now));
        }
        self.live_here(now)
    }

    /// Returns the deadline of the lease if it is after `now`, whatever its term and its shard are.
    fn live_here(&self, now: Timestamp) -> Option<Tick> {
        let engine = self.engine.get();
        let deadline = self.current_deadline()?;
        if engine.time.is_before(now, deadline) {
            return Some(deadline);
        }
        // A lease that was reported as over must not be renewed afterwards (I4), so `validate` ends
        // it. It finds the lease live if another thread has just renewed it.
        let found = engine.leases().validate(&self.name(), now).ok()?;
        Some(found.contents.deadline)
    }

    /// Returns the deadline of the lease if the lease still exists, expired or not.
    fn current_deadline(&self) -> Option<Tick> {
        let engine = self.engine.get();
        let name = self.name();
        let (deadline, handle) = engine
            .leases()
            .deadline_by_handle(self.handle(), &name)
            .or_else(|| {
                let seen = engine.leases().find(&name, engine.time.now())?;
                Some((seen.contents.deadline, seen.handle))
            })?;
        Some(self.note(deadline, handle))
    }

    /// Returns how long the lease still lasts, or zero if it is not [live](Self::is_live).
    ///
    /// Less is left by the time the caller uses the answer, since the thread may be paused in
    /// between. A resource has to check the [`token`](Self::token) for that reason.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if self.engine.is_closed() {
            return Duration::ZERO;
        }
        let time = &self.engine.get().time;
        let now = time.now();
        let Some(deadline) = self.live_until(now) else {
            return Duration::ZERO;
        };
        // The check may have waited for another node.
        let now = if time.is_distributed() {
            time.now()
        } else {
            now
        };
        time.until(deadline, now)
    }

    /// Returns the deadline of the lease on the manager's clock: when it ends unless it is renewed,
    /// or when it ended.
    ///
    /// If the lease would not survive its node, it is never beyond the end of the node's authority
    /// lease (its *term*): the lease is safe until then, even if this process is paused. It then
    /// advances with each renewal of the term.
    ///
    /// Costs a few loads for a lease without options, unless a resize has moved it. Takes a lock
    /// for other leases.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        let time = &self.engine.get().time;
        let is_distributed = time.is_distributed() && !self.engine.is_closed();
        time.start_of(if is_distributed {
            self.safe_deadline()
        } else {
            self.last_deadline()
        })
    }

    /// The deadline of the lease on this manager, whatever its term is.
    fn last_deadline(&self) -> Tick {
        if let Some(guard) = self.coordinated() {
            return self.tick_of(guard.known().deadline.unwrap_or_default());
        }

        // The lease may have been renewed by token.
        self.current_deadline()
            .unwrap_or_else(|| self.known_deadline())
    }

    /// Returns a future that resolves when the lease is over, to the way in which it ended.
    ///
    /// To wait, `.await` it, or block with [`Lost::wait`]. It resolves at once when the lease is
    /// revoked, or released by its token. After an expiry it resolves within a tick of the
    /// deadline, provided that the driver thread is scheduled, or
    /// [`advance`](crate::LockManager::advance) is called.
    ///
    /// If the lease was over before this call, the result is [`Expired`](crate::Loss::Expired) if
    /// the deadline that this guard last saw has passed, and [`Revoked`](crate::Loss::Revoked)
    /// otherwise. If the table is so full that there is no capacity to watch the lease, the result
    /// is [`Unwatched`](crate::Loss::Unwatched) at once.
    ///
    /// It also resolves when this manager can no longer confirm the lease, which may then continue:
    /// to `Expired` when its term lapses, and to [`Moved`](crate::Loss::Moved) when its shard is
    /// exported. On a coordinating node it resolves at the guard's [`deadline`](Self::deadline) at
    /// the latest, and at once if that has passed.
    ///
    /// The manager does not wait for the task that awaits the future, even if that task is slow or
    /// panics. The first call for a lease takes a lock. After it, so do the end of the lease and
    /// renewals by token.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Loss};
    ///
    /// let locks = LockManager::new();
    /// let lease = locks.try_acquire("a", 1, Duration::from_millis(20))?;
    /// assert_eq!(lease.lost().wait(), Loss::Expired);
    /// assert!(!lease.is_live());
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn lost(&self) -> Lost {
        if let Some(guard) = self.coordinated() {
            return Lost::new(guard.signal()).of(self.engine.get());
        }

        let deadline = self.known_deadline();
        let engine = self.engine.get();
        Lost::new(engine.queues().signal(&self.name(), deadline)).of(engine)
    }

    /// Waits until the lease is durable in the journal of its shard, as it is now.
    ///
    /// Await the result, or call its `wait`. It gives the time until which the lease is safe,
    /// whichever node fails.
    pub fn durable(&self) -> Durable {
        let engine = self.engine.get();
        if let Some(guard) = self.coordinated() {
            return Durable::coordinated(engine, guard.confirm());
        }

        // One that is over or has left has no deadline here. The journal answers for it.
        let deadline = engine
            .shards()
            .for_holder(self.key(), || self.current_deadline());
        // The journal would answer for the other holds of the lease.
        if deadline == Some(None) && self.hold() != FIRST_HOLD {
            let token = self.token();
            return Durable::of(engine, Err(DurableError::Lost { token }));
        }
        let deadline = deadline.flatten().unwrap_or(Tick::ENDLESS);
        Durable::new(engine, &[self.lock_name()], deadline)
    }
}

/// # The guard
impl Lease<'_> {
    /// Returns the same guard without the borrow of the manager, so that it can be stored,
    /// returned, or sent to another thread.
    ///
    /// An owned guard does not keep the manager running. When the last
    /// [`LockManager`](crate::LockManager) handle is dropped, the lease is over, and operations on
    /// the guard return `Closed`. A client of the network is the exception: it runs for as long as
    /// its owned guards live. Costs one reference count.
    pub fn into_owned(mut self) -> Lease<'static> {
        let owned = Lease {
            engine: self.engine.to_owned_ref(),
            key: self.key,
            token: self.token,
            owner: self.owner,
            location: AtomicU64::new(*self.location.get_mut()),
            state: AtomicU64::new(*self.state.get_mut()),
            deadline: AtomicU64::new(*self.deadline.get_mut()),
        };
        Self::discard(ManuallyDrop::new(self));
        owned
    }

    /// Gives up the guard and keeps the lease, and returns its token.
    ///
    /// The lease then lasts until its deadline, or until it is
    /// [released](crate::LockManager::release) by that token.
    #[inline]
    pub fn detach(self) -> FencingToken {
        let token = self.token();
        let handle = self.handle();
        let has_holds = handle.queued_code().is_some() || handle.is_in_session();
        if has_holds && !self.engine.is_closed() {
            self.engine
                .get()
                .requests()
                .unguard(handle, self.key(), self.token);
        }
        Self::discard(ManuallyDrop::new(self));
        token
    }
}

/// # Many leases at once
impl<'m> Lease<'m> {
    /// Releases many leases. The answers are those of single calls of [`release`](Self::release),
    /// in the order of the leases.
    ///
    /// Faster than single calls in a large table. Dropping a vector of guards releases them too,
    /// one by one.
    ///
    /// # Cost
    ///
    /// One compare-and-swap for each lease, and lock-free, as with single calls. The clock is read
    /// once for 32 leases. In a small table with the default clock this makes single calls.
    ///
    /// The gain is in memory latency, as with
    /// [`try_acquire_many`](crate::LockManager::try_acquire_many): for leases that have been held
    /// so long that they have left the processor's caches. It needs leases of one manager at a
    /// time; if the leases of several managers are mixed, they are released one by one. The
    /// returned vector costs one allocation, which [`release_many_into`](Self::release_many_into)
    /// avoids.
    ///
    /// # Errors
    ///
    /// For each lease, the errors of [`release`](Self::release).
    ///
    /// # Panics
    ///
    /// Does not panic by itself. If the iterator panics, the leases that it has returned are
    /// released.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{Lease, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let answers = locks.try_acquire_many(1..=100, 1, Duration::from_secs(10));
    /// let leases: Vec<Lease> = answers.into_iter().collect::<Result<_, _>>()?;
    /// assert!(Lease::release_many(leases).iter().all(Result::is_ok));
    /// assert!(locks.is_empty());
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn release_many(
        leases: impl IntoIterator<Item = Lease<'m>>,
    ) -> Vec<Result<(), ReleaseError>> {
        let leases = leases.into_iter();
        let mut answers = Vec::with_capacity(leases.size_hint().0);
        Self::release_many_into(leases, &mut answers);
        answers
    }

    /// Releases many leases like [`release_many`](Self::release_many), and appends the answers to
    /// `answers`.
    ///
    /// Reusing one vector avoids the allocation.
    ///
    /// # Errors
    ///
    /// For each lease, the errors of [`release`](Self::release), in `answers`.
    ///
    /// # Panics
    ///
    /// Does not panic by itself. If the iterator panics, the leases that it has returned are
    /// released.
    ///
    /// # Examples
    ///
    /// See [`try_acquire_many_into`](crate::LockManager::try_acquire_many_into).
    #[inline]
    pub fn release_many_into(
        leases: impl IntoIterator<Item = Lease<'m>>,
        answers: &mut Vec<Result<(), ReleaseError>>,
    ) {
        let mut leases = leases.into_iter();
        let Some(first) = leases.next() else {
            return;
        };
        if first.engine.get().shards().has_exported() || first.engine.get().coordinator().is_some()
        {
            Self::release_on_node(iter::once(first).chain(leases), answers);
        } else if first.engine.is_closed() || !first.engine.get().gains_by_batches() {
            answers.push(first.release());
            for lease in &mut leases {
                answers.push(lease.release());
            }
        } else {
            Self::release_chunks(iter::once(first).chain(leases), answers);
        }
    }
}

/// # Downgrading
impl Lease<'_> {
    /// Downgrades an exclusive lease to a shared one, with the same token and deadline.
    ///
    /// Other owners can then share the key, and none of them has held it in between. A
    /// [`SharedIntentionExclusive`](Mode::SharedIntentionExclusive) lease becomes shared too, and a
    /// lease of another mode stays as it is. A lease with several holds becomes shared when its
    /// last exclusive hold is downgraded, released or over.
    ///
    /// # Errors
    ///
    /// Those of [`renew`](Self::renew), except those about the TTL.
    pub fn downgrade(&mut self) -> Result<(), RenewError> {
        blocking(self.downgrade_with(WaitForAnswer::Block))
    }

    /// Like [`downgrade`](Self::downgrade), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// A call that was polled continues, so rely on the shared mode only.
    pub async fn downgrade_async(&mut self) -> Result<(), RenewError> {
        self.downgrade_with(WaitForAnswer::Yield).await
    }
}

impl<'m> Lease<'m> {
    #[inline]
    fn handle(&self) -> Handle {
        Handle {
            location: self.location.load(Ordering::Acquire),
            state: self.state.load(Ordering::Relaxed),
        }
    }

    /// The deadline in ticks, as this guard last saw it.
    #[inline]
    pub(crate) fn known_deadline(&self) -> Tick {
        Tick(self.deadline.load(Ordering::Relaxed))
    }

    /// Remembers how the lease was last seen, and returns its deadline.
    #[inline]
    fn note(&self, deadline: Tick, handle: Handle) -> Tick {
        // Release pairs with the acquire in `handle`: the memory of the cell may be new to the
        // thread that reads it next.
        self.location.store(handle.location, Ordering::Release);
        self.state.store(handle.state, Ordering::Relaxed);
        self.deadline.store(deadline.0, Ordering::Relaxed);
        deadline
    }

    fn name(&self) -> GrantId {
        GrantId {
            hold: self.handle().hold(),
            ..self.engine.get().name(self.key(), self.token)
        }
    }

    /// Returns the number of this guard's hold.
    pub(crate) fn hold(&self) -> u64 {
        self.handle().hold()
    }

    /// Returns `true` if the lease is in force and covers that mode. The guard's own hold then
    /// gets that mode and its token too, if another hold had them, so that the lease keeps them
    /// for this guard.
    pub(crate) fn covers(&mut self, mode: Mode) -> bool {
        if !self.mode().covers(mode) || !self.is_live() {
            return false;
        }
        if self.handle().queued_code().is_none() {
            return true;
        }
        let engine = self.engine.get();
        let kept = engine
            .shards()
            .for_holder(self.key(), || engine.queues().keep_mode(&self.name(), mode))
            .flatten();
        self.token = kept.unwrap_or(self.token);
        kept.is_some()
    }

    /// Returns the reference to the engine.
    pub(crate) fn engine_ref(&self) -> &EngineRef<'m> {
        &self.engine
    }

    /// Takes over the exclusive lease that an upgrade has granted.
    pub(crate) fn become_upgraded(&mut self, acquired: &Acquired) {
        let engine = self.engine.get();
        let old = (self.key(), self.token);
        if engine.shards().has_exported() {
            engine
                .sessions()
                .follow_upgrade(self.owner, old, acquired.token);
        }
        self.token = acquired.token;
        if let EngineRef::Borrowed(_, cell) = &mut self.engine {
            *cell = None;
        }
        self.note(acquired.deadline, acquired.handle);
    }
}

impl Drop for Lease<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if self.token != Token::NONE && !self.engine.is_closed() {
            let handle = self.handle();
            let deadline = Tick(*self.deadline.get_mut());
            let engine = self.engine.get();
            engine.release_dropped(
                (handle, self.engine.cell()),
                deadline,
                self.key(),
                self.token,
            );
        }
    }
}

impl fmt::Debug for Lease<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("key", &self.key())
            .field("owner", &self.owner)
            .field("token", &self.token())
            .field(
                "deadline",
                &self.engine.get().time.start_of(self.last_deadline()),
            )
            .finish_non_exhaustive()
    }
}

/// Renews a lease that no fast path has found.
pub(super) fn renew_by_key(
    engine: &Engine,
    name: &GrantId,
    deadline: Tick,
    now: Timestamp,
) -> Result<(Tick, Handle), RenewError> {
    let renewed = engine.leases().renew_by_key(name, deadline, now);
    renewed.map_err(|failure| renew_error(failure, FencingToken::granted(name.token)))
}

#[cold]
pub(crate) fn bad_ttl(ttl: Duration, bad: BadTtl) -> RenewError {
    match bad {
        BadTtl::TooShort { min } => RenewError::TtlTooShort { ttl, min },
        BadTtl::TooLong { max } => RenewError::TtlTooLong { ttl, max },
        BadTtl::NoAuthority => RenewError::AuthorityLost,
    }
}

#[cold]
pub(crate) fn renew_error(failure: RenewalFailure, token: FencingToken) -> RenewError {
    match failure {
        RenewalFailure::Ended(LeaseMiss::Expired | LeaseMiss::Queued) => {
            RenewError::Expired { token }
        }
        RenewalFailure::Ended(LeaseMiss::NeverGranted) => RenewError::NeverGranted { token },
        RenewalFailure::InSession => RenewError::InSession { token },
        RenewalFailure::NoMemory => RenewError::OutOfMemory,
    }
}

#[cold]
pub(crate) fn release_error(ended: LeaseMiss, token: FencingToken) -> ReleaseError {
    match ended {
        // For a queued lease, the engine has asked the queue already.
        LeaseMiss::Expired | LeaseMiss::Queued => ReleaseError::Expired { token },
        LeaseMiss::NeverGranted => ReleaseError::NeverGranted { token },
    }
}

impl EngineRef<'_> {
    /// Returns `true` if the lease that was granted to a waiter is still in force. The waiter may
    /// take it late. A lease that is not in force stays over, and there is nothing to
    /// release.
    #[inline]
    pub(crate) fn still_grants(&self, key: Key, acquired: &Acquired) -> bool {
        let engine = self.get();
        if let Some(deadline) = (engine.queues()).held_until(acquired.handle, (key, acquired.token))
            && let now = engine.time.now()
            && engine.time.is_before(now, deadline)
            && engine.time.vouches_for_all(now)
        {
            return !self.is_closed();
        }
        self.still_grants_slow(key, acquired)
    }

    #[inline(never)]
    fn still_grants_slow(&self, key: Key, acquired: &Acquired) -> bool {
        let engine = self.get();
        // A temporary guard, for this check only. It borrows, so it has nothing to drop but the
        // lease, which it does not own.
        let owner = OwnerId::default();
        let lease = ManuallyDrop::new(Lease::with_engine(
            EngineRef::Borrowed(engine, None),
            key,
            owner,
            acquired,
        ));
        let is_here = lease.lasts_by_itself()
            && engine
                .authority()
                .confirm((key, acquired.token), Tick::ZERO)
                .is_some();
        !self.is_closed() && (is_here || may_be_in_export(engine, key, acquired.deadline))
    }
}
