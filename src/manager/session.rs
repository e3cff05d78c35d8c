//! Sessions: one TTL for any number of leases.
//!
//! `distributed.rs` has the calls on a node or under a term.

mod distributed;

use std::fmt;
use std::time::Duration;

use super::durable::Durable;
use super::engine_ref::EngineRef;
use super::lost::Lost;
use super::remote::{WaitForAnswer, blocking};
use super::{Acquire, Lease, LockManager, coordinated};
use crate::engine::seam::coordination::SessionOp;
use crate::error::{AcquireError, DurableError, SessionError};
use crate::queue::{EndSignal, PlainRequest, SessionCore, add_watch};
use crate::routing::ShardState;
use crate::sync::Arc;
use crate::table::WantedDeadline;
use crate::types::{
    FencingToken, HolderId, Key, Loss, Mode, OwnerId, Tick, Timestamp, ToKey, Token,
};

/// # Sessions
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
        Ok(Session::new(EngineRef::Borrowed(&self.engine, None), core))
    }
}

/// One TTL for any number of leases, made by [`LockManager::session`](crate::LockManager::session).
///
/// The leases of a session have no deadline of their own. They last as long as the session, and one
/// [`keep_alive`](Self::keep_alive) prolongs all of them. With [`auto_renew`](Self::auto_renew),
/// the manager makes those calls. A session ends when it is closed or dropped, or when its deadline
/// passes. All its keys are then free, and its acquisitions that still wait fail with
/// [`SessionOver`](AcquireError::SessionOver). A session that is over stays over.
///
/// The leases are independent otherwise: if one is revoked, its own guard reports that, and the
/// session continues. For keys that are needed together, use
/// [`acquire_all`](crate::LockManager::acquire_all) or a [`Transaction`](crate::Transaction).
///
/// If a panic drops the session, that counts as an unclean end, as if the session had expired: the
/// [lock-delays](Self::lock_delay) of its leases begin.
///
/// On a [coordinating](crate::node::NodeBuilder::coordinating) node its keys may be on any node,
/// and a keep-alive sends one message to each.
/// In a task, call [`keep_alive_async`](Self::keep_alive_async) and
/// [`close_async`](Self::close_async).
///
/// On any other [`Node`](crate::Node), the session stops vouching for its leases when the shard of
/// one leaves: [`lost`](Self::lost) resolves, and its calls fail with `NotServed`. Drop it, or call
/// [`take_moved`](Self::take_moved) to go on with the other leases.
///
/// ZooKeeper and Consul call this a session too; etcd calls it a lease.
///
/// # Cost
///
/// A keep-alive costs one compare-and-swap and a reading of the clock, whatever the number of
/// leases. The grant and the release of a lease take the lock of the session for a moment. A lease
/// needs a queue, with more memory and the lock of its key, once another caller has asked for the
/// key, or if it has options. While a key is shared by leases in sessions, each operation on it
/// takes time in the number of its holders.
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
    /// `false` once another guard has taken it over.
    closes: bool,
    /// The session was opened during a panic, so its drop during one does not count as an unclean
    /// end.
    unwinding: bool,
    /// The slot of its names, on a node whose callers route them.
    slot: Option<u32>,
}

impl<'m> Session<'m> {
    pub(crate) fn new(engine: EngineRef<'m>, core: Arc<SessionCore>) -> Self {
        Self {
            engine,
            core,
            lock_delay: Duration::ZERO,
            closes: true,
            unwinding: std::thread::panicking(),
            slot: None,
        }
    }

    /// Returns the reference to the engine.
    pub(crate) fn engine_ref(&self) -> &EngineRef<'m> {
        &self.engine
    }

    pub(crate) fn core(&self) -> &Arc<SessionCore> {
        &self.core
    }

    pub(crate) fn in_slot(mut self, slot: Option<u32>) -> Self {
        self.slot = slot;
        self
    }
}

/// # Acquiring leases
impl<'m> Session<'m> {
    /// Waits until `key` is free, and then acquires a lease on it that lasts as long as the
    /// session.
    ///
    /// Returns an [`Acquire`], which takes options and can be awaited or blocked on; see
    /// [`LockManager::acquire`](crate::LockManager::acquire). If the session ends first, the
    /// acquisition fails with [`SessionOver`](AcquireError::SessionOver).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn acquire(&self, key: impl ToKey) -> Acquire<'m> {
        let engine = self.engine.get();
        let acquire = Acquire::of_key(engine, |_| self.engine.clone(), self.plain(&key), &key);
        acquire.in_session(&self.core, self.lock_delay)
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
        let _pin = engine.shards().name_of(plain.key, &key);
        if self.lock_delay.is_zero()
            && let Some(acquired) = engine.sessions().grant(&self.core, &plain, Mode::Exclusive)
        {
            let engine = self.engine.clone();
            let owner = plain.owner;
            return Ok(Lease::with_engine(engine, plain.key, owner, &acquired));
        }
        self.acquire(key).try_now()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn plain(&self, named: &impl ToKey) -> PlainRequest {
        let key = Key::of_name(named, self.slot, &self.engine.get().seed);
        PlainRequest {
            key,
            owner: self.core.owner,
            ttl: self.core.ttl,
            at_least: Token::NONE,
        }
    }

    /// Sets a lock-delay for the leases that the session acquires from now on.
    ///
    /// If the session ends other than by [`close`](Self::close) or an ordinary drop, their keys are
    /// blocked for `delay`; see [`Acquire::lock_delay`]. Consul's default is 15 s.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay;
        self
    }
}

/// # Keeping it alive, and closing it
impl Session<'_> {
    /// Makes the manager keep the session alive, each time a third of its TTL has passed.
    ///
    /// This ends when the session is closed, or `max_hold` from now. In the second case the session
    /// ends, and [`lost`](Self::lost) resolves to [`MaxHold`](Loss::MaxHold). Its leases report
    /// [`SessionOver`](Loss::SessionOver). No [`keep_alive`](Self::keep_alive) goes beyond that
    /// limit either. The call never shortens the session, so a `max_hold` below the TTL may end
    /// later.
    ///
    /// The renewals run like those of [`Acquire::auto_renew`]. They don't follow a lease that has
    /// [left](Self::take_moved) a node that does not coordinate.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Loss, ManualClock};
    ///
    /// let clock = ManualClock::new();
    /// let locks = LockManager::builder().clock(clock.clone()).driver(false).build()?;
    /// let second = Duration::from_secs(1);
    /// let session = locks.session(1, 3 * second)?.auto_renew(60 * second);
    /// let lease = session.try_acquire("a")?;
    /// for _ in 0..61 {
    ///     assert!(lease.is_live());
    ///     clock.advance(second);
    ///     locks.advance();
    /// }
    /// assert_eq!(session.lost().now(), Some(Loss::MaxHold));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn auto_renew(self, max_hold: Duration) -> Self {
        let time = &self.engine.get().time;
        // A session that is over keeps the cause of its end.
        if !self.engine.is_closed() && !self.core.is_over(time.current_tick()) {
            let engine = self.engine.get();
            engine.renew_session_until(&self.core, engine.sessions().cap_after(max_hold));
        }
        self
    }

    /// Makes the session and all its leases last for the TTL from now, and returns the new
    /// deadline.
    ///
    /// Never shortens the session. Costs one compare-and-swap at most, whatever the number of
    /// leases; lock-free. Leases that have left the node and come back are renewed one by one. On a
    /// coordinating node, its messages and entries grow only with the shards of its leases. Call it
    /// about three times in a TTL.
    ///
    /// Under an authority lease (a *term*), the session lasts for its TTL all the same, but the
    /// returned deadline is no later than the end of the term.
    ///
    /// # Errors
    ///
    /// - [`SessionError::Over`] if the session is over. Open another one.
    /// - [`SessionError::AuthorityLost`] if the manager may not prolong leases at the moment.
    /// - [`SessionError::Closed`] if every handle of the manager was dropped.
    /// - [`SessionError::NotServed`] if one of its leases has left the node. The session and its
    ///   other leases were kept alive all the same.
    pub fn keep_alive(&self) -> Result<Timestamp, SessionError> {
        if self.engine.is_closed() {
            return Err(SessionError::Closed);
        }
        let time = &self.engine.get().time;
        let Some(renewal) = time.plain_renewal(time.now(), self.core.ttl) else {
            return self.keep_alive_slow();
        };
        let (tick, deadline) = renewal.ticks();
        match self.core.keep_alive(tick, deadline) {
            Some(deadline) => Ok(time.start_of(deadline)),
            None => Err(SessionError::Over),
        }
    }

    /// Like [`keep_alive`](Self::keep_alive), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A call that was polled continues.
    pub async fn keep_alive_async(&self) -> Result<Timestamp, SessionError> {
        if self.engine.is_closed() {
            return Err(SessionError::Closed);
        }
        let kept = self.prolong(self.core.ttl, WaitForAnswer::Yield).await;
        kept.unwrap_or(Err(SessionError::Over))
    }

    /// Closes the session: its keys are free, and its waiting acquisitions fail.
    ///
    /// Dropping the session does the same, but does not return whether the session was still in
    /// force.
    ///
    /// # Errors
    ///
    /// [`SessionError::Over`] if the session was over before, and [`SessionError::Closed`] if every
    /// handle of the manager was dropped. [`SessionError::NotServed`] if it is closed now, but one
    /// of its leases has left the node. [`SessionError::AuthorityLost`] if it is
    /// closed now, but its term had lapsed.
    pub fn close(self) -> Result<(), SessionError> {
        blocking(self.kept_open().end(WaitForAnswer::Block))
    }

    /// Like [`close`](Self::close), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// Dropping it before its first poll is like dropping the session. A call that was polled
    /// continues.
    pub async fn close_async(self) -> Result<(), SessionError> {
        self.kept_open().end(WaitForAnswer::Yield).await
    }

    /// Returns the same handle, whose drop leaves the session as it is.
    pub(crate) fn kept_open(mut self) -> Self {
        self.closes = false;
        self
    }

    /// Closes the session, and releases its leases.
    pub(super) async fn end(&self, wait: WaitForAnswer) -> Result<(), SessionError> {
        if self.engine.is_closed() {
            return Err(SessionError::Closed);
        }
        let engine = self.engine.get();
        if !engine.time.is_distributed() {
            let was_live = engine.sessions().close(&self.core);
            return if was_live {
                Ok(())
            } else {
                Err(SessionError::Over)
            };
        }
        if let Some(coordinator) = self.coordinator() {
            let was_live = engine.sessions().close(&self.core);
            let ending = coordinator.on_session(&self.core, SessionOp::End);
            if !was_live {
                return Err(SessionError::Over);
            }
            let ended = coordinated::answer(engine, wait, ending).await;
            return ended.map(drop).map_err(coordinated::session_error);
        }
        let confirmed = self.confirm(Tick::ZERO);
        engine.leases().end_session(&self.core, false)?;
        confirmed.map(drop)
    }
}

/// # Whether it still holds
impl Session<'_> {
    /// Returns `true` if the session is in force. It is `false` while the term of one of its leases
    /// has lapsed, or one has [left](Self::take_moved) the node. On a coordinating node it is
    /// `false` after the [`deadline`](Self::deadline), and takes time in the number of shards.
    #[must_use]
    pub fn is_live(&self) -> bool {
        let time = &self.engine.get().time;
        !self.engine.is_closed()
            && !self.core.is_over(time.tick_of(time.now()))
            && self.confirm(Tick::ZERO).is_ok()
            && !self.has_exported_lease()
            && (self.coordinator()).is_none_or(|own| time.now() < own.deadline_of(&self.core))
    }

    /// Returns the deadline of the session on the manager's clock: when it ends unless it is kept
    /// alive, or when it was to end. A term bounds it as it does
    /// [that of a lease](crate::Lease::deadline). It is not in the future while a lease has
    /// [left](Self::take_moved) the node.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        let engine = self.engine.get();
        if let Some(coordinator) = self.coordinator() {
            return coordinator.deadline_of(&self.core);
        }

        let deadline = self
            .core
            .deadline()
            .min(engine.authority().term_end_of(&self.core));
        if self.has_exported_lease() {
            return engine
                .time
                .start_of(deadline.min(engine.time.tick_of(engine.time.now())));
        }
        engine.time.start_of(deadline)
    }

    /// Returns a future that resolves when the session is over, to the way in which it ended.
    ///
    /// It also resolves when a term of its leases has lapsed, to [`Moved`](Loss::Moved) when the
    /// shard of one is exported, and on a coordinating node at its [`deadline`](Self::deadline).
    pub fn lost(&self) -> Lost {
        let signal = EndSignal::new();
        let mut book = self.core.book.lock();
        let is_over = book.closed;
        if let Some((_, loss)) = book.lost {
            signal.set(loss);
        } else if !is_over {
            add_watch(&mut book.watches, Arc::downgrade(&signal), |watch| watch);
        }
        drop(book);
        if is_over && self.engine.is_closed() {
            signal.set(Loss::Closed);
        } else if is_over {
            signal.set(self.core.loss());
        }
        // After the signal is there: an export or the end of the term sets it, or is seen here.
        if self.has_exported_lease() {
            signal.set(Loss::Moved);
        } else if self.confirm(Tick::ZERO).is_err() {
            signal.set(self.core.loss());
        } else if let Some(coordinator) = self.coordinator() {
            coordinator.watch_session(&self.core, &signal);
        }
        Lost::new(signal).of(self.engine.get())
    }
}

/// # The guard
impl Session<'_> {
    /// Returns the owner of the session and of its leases.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        self.core.owner
    }

    /// Returns the id that [lists](crate::Node::inspect) show for the session, and that
    /// [`end`](crate::node::inspect::Inspector::end) takes.
    ///
    /// On a node that does not coordinate, ask for it before a lease moves. Only then does the next
    /// node know that lease by this id.
    #[must_use]
    pub fn id(&self) -> HolderId {
        match self.coordinator() {
            Some(coordinator) => coordinator.id_of_session(&self.core),
            None => self.engine.get().sessions().id_of(&self.core),
        }
    }

    /// Returns the TTL of the session.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.core.ttl
    }

    /// Returns the number of leases that the session holds on this manager.
    #[must_use]
    pub fn len(&self) -> usize {
        if let Some(coordinator) = self.coordinator() {
            return coordinator.leases_in(&self.core);
        }

        let engine = self.engine.get();
        let book = self.core.book.lock();
        let leases = book.leases();
        let moved = book.moved.clone();
        drop(book);
        // Those that have come here with a deadline of their own.
        let imported = moved
            .iter()
            .filter(|&&(key, token)| engine.leases().is_imported(key, token));
        leases + imported.count()
    }

    /// Returns `true` if the session holds no lease.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the same session without the borrow of the manager, so that it can be stored,
    /// returned, or sent to another thread.
    ///
    /// An owned session does not keep the manager running. When the last
    /// [`LockManager`](crate::LockManager) handle is dropped, the session is over.
    pub fn into_owned(mut self) -> Session<'static> {
        let closes = std::mem::take(&mut self.closes);
        Session {
            engine: self.engine.to_owned_ref(),
            core: Arc::clone(&self.core),
            lock_delay: self.lock_delay,
            closes,
            unwinding: self.unwinding,
            slot: self.slot,
        }
    }
}

/// # On a node
impl Session<'_> {
    /// Waits until the session's leases are durable in the journals of their shards, with its last
    /// heartbeat. Takes time in their number.
    ///
    /// Fails with `NotServed` if a lease has [left](Self::take_moved) the node.
    pub fn durable(&self) -> Durable {
        if let Some(coordinator) = self.coordinator() {
            return Durable::coordinated(
                self.engine.get(),
                coordinator.on_session(&self.core, SessionOp::Check),
            );
        }

        let engine = self.engine.get();
        let book = self.core.book.lock();
        let mut leases = book.all_leases();
        let moved = book.moved.clone();
        drop(book);
        if self.core.is_over(engine.time.tick_of(engine.time.now())) && !engine.is_closed() {
            return Durable::of(engine, Err(DurableError::SessionOver));
        }
        // One that has moved here is not taken off the list by its release.
        leases.retain(|&(key, token)| {
            !moved.contains(&(key, token))
                || engine
                    .leases()
                    .owned_until(&engine.name(key, token))
                    .is_some()
                || engine.shards().is_exported(key)
        });
        Durable::new(engine, &leases, self.core.deadline())
    }

    /// Returns the keys and tokens of its leases whose shards have left the [`Node`](crate::Node),
    /// and forgets them.
    ///
    /// Each is a lease of its own on its next node, and lasts as long as the session did at the
    /// export. Renew and release it there by its token. Until this call, the session is not
    /// [live](Self::is_live), and [`keep_alive`](Self::keep_alive) fails. A
    /// [coordinating](crate::node::NodeBuilder::coordinating) node does not need this call.
    #[must_use]
    pub fn take_moved(&self) -> Vec<(Key, FencingToken)> {
        let shards = self.engine.get().shards();
        let mut moved = self.core.moved();
        moved.retain(|&(key, _)| {
            shards
                .refusal(key)
                .is_some_and(|refusal| refusal.state == ShardState::Closed)
        });
        let mut book = self.core.book.lock();
        moved.retain(|lease| book.moved.remove(lease));
        moved
            .into_iter()
            .map(|(key, token)| (key, FencingToken::granted(token)))
            .collect()
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        if self.closes && !self.engine.is_closed() {
            let failed = std::thread::panicking() && !self.unwinding;
            // An error says that it has expired, which is as good.
            let _ = self.engine.get().leases().end_session(&self.core, failed);
            if let Some(coordinator) = self.coordinator() {
                coordinator.on_session(&self.core, SessionOp::End);
            }
        }
    }
}

impl fmt::Debug for Session<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("owner", &self.core.owner.0)
            .field("ttl", &self.core.ttl)
            .field("deadline", &self.deadline())
            .finish_non_exhaustive()
    }
}
