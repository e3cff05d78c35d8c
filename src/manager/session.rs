//! Sessions: one TTL for any number of leases.

use std::fmt;
use std::time::Duration;

use crate::engine::ticks::BadTtl;
use crate::error::{AcquireError, SessionError};
use crate::manager::Lease;
use crate::manager::engine_ref::EngineRef;
use crate::manager::lost::Lost;
use crate::manager::{Acquire, LockManager};
use crate::queue::{PlainRequest, SessionCore, Signal, add_watch};
use crate::routing::{NotServed, ShardState};
use crate::sync::Arc;
use crate::types::{FencingToken, Key, Loss, Mode, OwnerId, Timestamp, ToKey};

impl LockManager {
    /// Opens a session for `owner`: one TTL for any number of leases.
    ///
    /// # Errors
    ///
    /// Those of [`try_acquire`](Self::try_acquire) about the TTL and the authority, and
    /// [`CapacityExceeded`](AcquireError::CapacityExceeded) if the manager has no memory for the
    /// session.
    pub fn session(
        &self,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Session<'_>, AcquireError> {
        let core = self.engine.sessions().open(owner.into(), ttl, false)?;
        Ok(Session::new(EngineRef::Borrowed(&self.engine), core))
    }
}

/// One TTL for any number of leases, made by [`LockManager::session`](crate::LockManager::session).
///
/// The leases of a session have no deadline of their own. They last as long as the session, and one
/// [`keep_alive`](Self::keep_alive) prolongs all of them. A session ends when it is closed or
/// dropped, or when its deadline passes. All its keys are then free, and its acquisitions that
/// still wait fail with [`SessionOver`](AcquireError::SessionOver). A session that is over stays
/// over.
///
/// The leases are independent otherwise: if one is revoked, its own guard reports that, and the
/// session goes on. For keys that are needed together, use
/// [`acquire_all`](crate::LockManager::acquire_all) or a [`Transaction`](crate::Transaction).
///
/// If a panic drops the session, that counts as an unclean end, as if the session had expired: the
/// [lock-delays](Self::lock_delay) of its leases begin.
///
/// ZooKeeper and Consul call this a session too; etcd calls it a lease.
///
/// # Cost
///
/// A keep-alive costs one compare-and-swap and a reading of the clock, whatever the number of
/// leases. A lease of a session takes some 120 bytes, and its grant and its release take the lock of
/// the session for a moment. It takes some 900 bytes, and the lock of its key, once another caller
/// has asked for the key, or if it has options. While a key is shared by leases in sessions, each
/// operation on it takes time in the number of its holders.
///
/// Ending a session takes time in the number of its leases, on the thread that ends it or that
/// advances the manager. For every other operation, the leases are over at once.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
///
/// let locks = LockManager::new();
/// let session = locks.session(1, Duration::from_secs(10))?;
/// let a = session.try_acquire("a")?;
/// let b = session.try_acquire("b")?;
/// session.keep_alive()?;
/// session.close()?;
/// assert!(!a.is_live() && !b.is_live());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping a session closes it"]
pub struct Session<'m> {
    engine: EngineRef<'m>,
    core: Arc<SessionCore>,
    lock_delay: Duration,
    /// `false` once another guard has taken over the session.
    closes: bool,
    /// The session was opened during a panic, so its drop during one does not count as an unclean
    /// end.
    unwinding: bool,
    /// The slot of its names, on a node whose callers route them.
    slot: Option<u32>,
    is_on_node: bool,
}

impl<'m> Session<'m> {
    pub(crate) fn new(engine: EngineRef<'m>, core: Arc<SessionCore>) -> Self {
        Self {
            is_on_node: engine.get().shards().is_node(),
            engine,
            core,
            lock_delay: Duration::ZERO,
            closes: true,
            unwinding: std::thread::panicking(),
            slot: None,
        }
    }

    pub(crate) fn in_slot(mut self, slot: Option<u32>) -> Self {
        self.slot = slot;
        self
    }

    /// Sets a lock-delay for the leases that the session acquires from now on.
    ///
    /// If the session ends other than by [`close`](Self::close) or an ordinary drop, their keys are
    /// kept free for `delay`; see [`Acquire::lock_delay`]. Consul's default is 15 s.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay;
        self
    }

    /// Returns the owner of the session and of its leases.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        OwnerId(self.core.owner)
    }

    /// Returns the TTL of the session.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.core.ttl
    }

    /// Returns the deadline of the session on the manager's clock: when it ends unless it is kept
    /// alive, or when it was to end.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        self.engine.get().time.start_of(self.core.deadline())
    }

    /// Returns `true` if the session is in force.
    #[must_use]
    pub fn is_live(&self) -> bool {
        let time = &self.engine.get().time;
        !self.engine.is_closed() && !self.core.is_over(time.tick_of(time.now()))
    }

    /// Returns the number of leases that the session holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.core.book.lock().leases()
    }

    /// Returns `true` if the session holds no lease.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Makes the session and all its leases last for the TTL from now, and returns the new
    /// deadline.
    ///
    /// Never shortens the session. Costs one compare-and-swap at most, whatever the number of
    /// leases; lock-free. Call it about three times in a TTL.
    ///
    /// The deadline is never beyond the term of a [reservation](crate::reservation). The manager
    /// then extends the session with each renewal of the term, until the TTL is reached.
    ///
    /// # Errors
    ///
    /// - [`SessionError::Over`] if the session is over. Open another one.
    /// - [`SessionError::AuthorityLost`] if the manager may not prolong leases at the moment.
    /// - [`SessionError::Closed`] if every handle of the manager was dropped.
    /// - [`SessionError::NotServed`] if the shard of one of its leases is frozen, or has left the node. The session and
    ///   its other leases were kept alive all the same.
    pub fn keep_alive(&self) -> Result<Timestamp, SessionError> {
        if self.engine.is_closed() {
            return Err(SessionError::Closed);
        }
        let time = &self.engine.get().time;
        let now = time.now();
        let Some(deadline) = time
            .full_deadline(now, self.core.ttl)
            .filter(|_| !self.is_on_node)
        else {
            return self.keep_alive_slow(now);
        };
        match self.core.keep_alive(time.tick_of(now), deadline) {
            Some(deadline) => Ok(time.start_of(deadline)),
            None => Err(SessionError::Over),
        }
    }

    /// Keeps a session alive whose TTL reaches beyond the authority, or whose leases may have left with a shard.
    #[cold]
    #[inline(never)]
    fn keep_alive_slow(&self, now: u64) -> Result<Timestamp, SessionError> {
        let time = &self.engine.get().time;
        // The TTL was in range at the start. So it is too long only near the end of the manager's
        // time.
        let deadline = time.deadline(now, self.core.ttl).map_err(|bad| match bad {
            BadTtl::NoAuthority if !self.core.is_over(time.tick_of(now)) => {
                SessionError::AuthorityLost
            }
            _ => SessionError::Over,
        })?;
        let deadline = self.prolong(now, self.core.ttl, deadline);
        let deadline = deadline.ok_or(SessionError::Over)?;
        self.check_served()?;
        Ok(deadline)
    }

    /// Fails if a lease is leaving with its shard. The caller has changed the session before
    /// (`engine/queued/frozen.rs`).
    pub(super) fn check_served(&self) -> Result<(), NotServed> {
        if !self.is_on_node {
            return Ok(());
        }
        let book = self.core.book.lock();
        book.leaving.values().next().copied().map_or(Ok(()), Err)
    }

    /// Returns the keys and tokens of its leases whose shards have left the [`Node`](crate::Node), and forgets them. A
    /// lease that has ended while its shard was frozen is among them too.
    ///
    /// If the shard was imported, each is a lease of its own there, and lasts as long as the session did at the freeze.
    /// Renew and release it there by its token. Until this call, [`keep_alive`](Self::keep_alive) reports them.
    #[must_use]
    pub fn take_moved(&self) -> Vec<(Key, FencingToken)> {
        let mut moved = vec![];
        self.core
            .book
            .lock()
            .leaving
            .retain(|&(key, token), refusal| {
                let is_frozen = refusal.state == ShardState::Frozen;
                moved.extend((!is_frozen).then(|| (key, FencingToken::granted(token))));
                is_frozen
            });
        moved
    }

    /// Makes the session last until `deadline`, which is as much of `ttl` as the authority allows now.
    pub(super) fn prolong(&self, now: u64, ttl: Duration, deadline: u64) -> Option<Timestamp> {
        let engine = self.engine.get();
        let deadline = self.core.keep_alive(engine.time.tick_of(now), deadline)?;
        engine.authority().extend_session(&self.core, now, ttl);
        Some(engine.time.start_of(deadline))
    }

    /// Acquires a lease on `key` that lasts as long as the session, if the key is free. Never
    /// waits.
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::try_acquire`](crate::LockManager::try_acquire), and
    /// [`SessionOver`](AcquireError::SessionOver).
    pub fn try_acquire(&self, key: impl ToKey) -> Result<Lease<'m>, AcquireError> {
        let plain = self.plain(&key);
        let engine = self.engine.get();
        let _pin;
        if engine.shards().may_pin(&key) {
            _pin = engine.shards().pin(plain.key, &key);
        }
        if self.lock_delay.is_zero()
            && let Some(acquired) = engine.sessions().grant(&self.core, &plain, Mode::Exclusive)
        {
            let engine = self.engine.clone();
            let owner = OwnerId(plain.owner);
            return Ok(Lease::with_engine(engine, plain.key, owner, &acquired));
        }
        self.acquire(key).try_now()
    }

    #[inline(always)]
    fn plain(&self, key: &impl ToKey) -> PlainRequest {
        PlainRequest {
            key: Key::of_name(key, self.slot, &self.engine.get().seed),
            owner: self.core.owner,
            ttl: self.core.ttl,
            at_least: 0,
        }
    }

    /// Waits until `key` is free, and then acquires a lease on it that lasts as long as the
    /// session.
    ///
    /// Returns an [`Acquire`], which takes options and can be awaited or blocked on; see
    /// [`LockManager::acquire`](crate::LockManager::acquire). If the session ends first, the
    /// acquisition fails with [`SessionOver`](AcquireError::SessionOver).
    #[inline(always)]
    pub fn acquire(&self, key: impl ToKey) -> Acquire<'m> {
        let acquire = Acquire::of_key(self.engine.clone(), self.plain(&key), &key);
        acquire.in_session(&self.core, self.lock_delay)
    }

    /// Returns a future that resolves when the session is over, to the way in which it ended.
    pub fn lost(&self) -> Lost {
        let signal = Signal::new();
        let mut book = self.core.book.lock();
        if let Some((_, loss)) = book.lost {
            signal.set(loss);
        } else if book.closed {
            let closed = self.engine.is_closed();
            signal.set(if closed {
                Loss::Closed
            } else {
                Loss::SessionOver
            });
        } else {
            add_watch(&mut book.watches, Arc::downgrade(&signal), |watch| watch);
        }
        Lost::new(signal).of(self.engine.get())
    }

    /// Closes the session: its keys are free, and its waiting acquisitions fail.
    ///
    /// Dropping the session does the same, but does not return whether the session was still in
    /// force.
    ///
    /// # Errors
    ///
    /// [`SessionError::Over`] if the session was over before, and [`SessionError::Closed`] if every
    /// handle of the manager was dropped. [`SessionError::NotServed`] if it is closed now, but one of its leases may go
    /// on where its shard has moved.
    pub fn close(self) -> Result<(), SessionError> {
        let closed = self.end();
        drop(self.kept_open());
        closed
    }

    /// Returns the same handle, whose drop leaves the session as it is.
    pub(super) fn kept_open(mut self) -> Self {
        self.closes = false;
        self
    }

    /// Closes the session.
    pub(super) fn end(&self) -> Result<(), SessionError> {
        if self.engine.is_closed() {
            return Err(SessionError::Closed);
        }
        if self.engine.get().sessions().close(&self.core) {
            Ok(self.check_served()?)
        } else {
            Err(SessionError::Over)
        }
    }

    /// Returns the same session without the borrow of the manager, so that it can be stored,
    /// returned, or sent to another thread.
    ///
    /// An owned session does not keep the manager running. When the last
    /// [`LockManager`](crate::LockManager) handle is dropped, the session is over.
    pub fn into_owned(self) -> Session<'static> {
        let mut this = self;
        this.closes = false;
        Session {
            engine: this.engine.to_owned_ref(),
            core: Arc::clone(&this.core),
            lock_delay: this.lock_delay,
            closes: true,
            unwinding: this.unwinding,
            slot: this.slot,
            is_on_node: this.is_on_node,
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        if self.closes && !self.engine.is_closed() {
            let failed = std::thread::panicking() && !self.unwinding;
            self.engine.get().sessions().end(&self.core, failed);
        }
    }
}

impl fmt::Debug for Session<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("owner", &self.core.owner)
            .field("ttl", &self.core.ttl)
            .field("deadline", &self.deadline())
            .finish_non_exhaustive()
    }
}

impl<'m> Session<'m> {
    /// Returns the reference to the engine.
    pub(crate) fn engine_ref(&self) -> &EngineRef<'m> {
        &self.engine
    }

    pub(crate) fn core(&self) -> &Arc<SessionCore> {
        &self.core
    }
}
