//! Acquisitions that wait for their turn: one state machine, polled by a task or by a blocked
//! thread.
//!
//! Each way to wait begins with `grant_fast`, which is inlined and grants a key that is not in use.
//! The request, the waiter and the waker of a thread are made only if that fails.
//!
//! The TTL of a lease counts from its grant, and a waiter may be polled long after that. So a poll
//! checks the granted lease again when it takes it. If the lease is over by then, the acquisition
//! joins the queue again. A lease that is granted within the poll itself needs no second check, so
//! an acquisition that does not wait pays nothing.
//!
//! | state | a poll finds | next state |
//! |---|---|---|
//! | `New` | the key free, or an error | `Done` |
//! | `New` | the key held | `Waiting` |
//! | `Waiting` | no answer | `Waiting` |
//! | `Waiting` | a lease in force, or an error | `Done` |
//! | `Waiting` | a lease that is over | `New`, within the same poll |
//!
//! The last transition can't repeat forever within one poll. For each repetition, a held key has to
//! be granted, and the new lease has to end, which takes as long as a lease lasts.
//!
//! A poll tries these in turn, until one of them answers:
//!
//! 1. `grant_fast` grants a key that is not in use.
//! 2. `poll_fast` begins to wait, by `join_fast`, `ask_table` or `join_slow`. In a later poll it
//!    takes a lease that is surely in force.
//! 3. `poll_slow` takes any other answer, or stores the waker.
//!
//! Only the first is inlined into the caller. `poll_borrowed` and `poll_answer` are the two copies
//! of `poll_fast`, which differ in what they return.

mod distributed;

use std::fmt;
use std::future::{Future, poll_fn};
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use super::coordinated;
use super::engine_ref::EngineRef;
use super::{Lease, LockManager};
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::PendingLocks;
use crate::engine::{Denied, Engine, Glance, JoinRequest, LocatedLease};
use crate::error::{AcquireError, ValidateError};
use crate::queue::{
    AcquireRequest, Acquired, EnterResult, LeaseOptions, PlainRequest, SessionCore, WaitPolicy,
    Waiter,
};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::table::{self, Given, table_can_hold};
use crate::types::{FencingToken, Key, Mode, OwnerId, Timestamp, ToKey, Token, Value};

/// # Waiting for a lease
impl LockManager {
    /// Waits until `key` is free, and then acquires a lease of length `ttl` on it for `owner`.
    ///
    /// Returns an [`Acquire`], which takes options and does nothing by itself. To wait, `.await`
    /// it, or block the thread with [`Acquire::wait`].
    ///
    /// Acquisitions of one key are granted in the order of their arrival, which is the first poll
    /// or the call of `wait`. While an acquisition waits for a key, no later one is granted that
    /// key, [`try_acquire`](Self::try_acquire) included. If a holder never releases its lease, the
    /// next waiter gets the key within a tick of the deadline, provided that the driver thread is
    /// scheduled, or [`advance`](Self::advance) is called.
    ///
    /// If [`max_keys`](crate::Builder::max_keys) leases are held, the acquisition waits for
    /// capacity too. Slots are given in the order of arrival, whatever the keys, and `try_acquire`
    /// gets none before that. An owner that has all slots and waits for one more waits until one of
    /// its own leases ends, so bound such a wait.
    ///
    /// If the manager has a [reservation](crate::reservation) and loses its authority, or its next
    /// block of tokens is late, waiters keep their turn until the manager can grant again.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. The acquisition then leaves the queue,
    /// and a lease that was granted meanwhile passes on to the next waiter.
    ///
    /// # Errors
    ///
    /// The errors of the future are those of [`try_acquire`](Self::try_acquire) except
    /// [`Held`](AcquireError::Held) and [`Delayed`](AcquireError::Delayed), and also:
    ///
    /// - [`QueueFull`](AcquireError::QueueFull) if too many acquisitions wait already.
    /// - [`Deadlock`](AcquireError::Deadlock) if the wait would never end; see
    ///   [`deadlock_detection`](crate::Builder::deadlock_detection).
    /// - [`TimedOut`](AcquireError::TimedOut) if the time to wait has passed.
    /// - [`Closed`](AcquireError::Closed) if every handle of the manager was dropped.
    ///
    /// Two errors have a narrower meaning here.
    /// [`CapacityExceeded`](AcquireError::CapacityExceeded) is returned only if the table has no
    /// memory, or if the time to wait was zero. [`AuthorityLost`](AcquireError::AuthorityLost) is
    /// returned only if another manager had the shard when the acquisition arrived, or if this
    /// manager has resigned.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::thread;
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let held = locks.try_acquire("a", 1, ttl)?;
    /// thread::scope(|scope| {
    ///     let waiting = scope.spawn(|| {
    ///         let lease = locks.acquire("a", 2, ttl).wait()?;
    ///         Ok::<_, tenure::AcquireError>(lease.token())
    ///     });
    ///     let token = held.token();
    ///     held.release().expect("not expired");
    ///     assert!(waiting.join().expect("no panic").expect("granted") > token);
    /// });
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn acquire(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Acquire<'_> {
        self.acquire_key(key.to_key(&self.engine.seed), key, owner.into(), ttl)
    }

    /// Like [`acquire`](Self::acquire), for a caller that has made the key of the name.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn acquire_key(
        &self,
        key: Key,
        named: impl ToKey,
        owner: OwnerId,
        ttl: Duration,
    ) -> Acquire<'_> {
        let plain = PlainRequest {
            key,
            owner,
            ttl,
            at_least: Token::NONE,
        };
        Acquire::of_key(
            &self.engine,
            |engine| EngineRef::Borrowed(engine, None),
            plain,
            &named,
        )
    }
}

/// Returns the options of a request whose key has a name.
#[cold]
#[inline(never)]
fn extras_for_name(engine: &Engine, key: Key, named: &impl ToKey) -> Option<Box<Extras>> {
    let shards = engine.shards();
    shards.with_name(key, named, |given| {
        let extras = match given {
            Given::Bytes(name) => match ShortName::new(name) {
                Some(short) => Extras::Name(short, None),
                None => Extras::pinned(key, shards.pin_given(key, given)),
            },
            _ => Extras::pinned(key, Some(shards.pin_given(key, given)?)),
        };
        Some(Box::new(extras))
    })
}

/// The options that few acquisitions have.
enum Extras {
    /// The name of the key, until a short grant has failed, and the value.
    Name(ShortName, Option<Value>),
    Request(AcquireRequest),
    /// The acquisition is under way on a coordinating node, with the name of its key if that is
    /// needed. Its state stays `New`.
    Coordinated(PendingLocks<Acquired>, Option<Arc<[u8]>>),
}

impl Extras {
    /// Has the table keep the name, after a short grant has failed.
    #[inline(never)]
    fn pin_name(&mut self, engine: &Engine, key: Key) {
        if let Self::Name(name, value) = self {
            let value = value.take();
            *self = Self::pinned(key, engine.shards().pin_given(key, name.given()));
            if let Some(own) = self.value() {
                *own = value;
            }
        }
    }

    #[inline(never)]
    fn with_value(extras: Option<Box<Self>>, key: Key, value: Value) -> Box<Self> {
        let mut extras = extras.unwrap_or_else(|| Box::new(Self::pinned(key, None)));
        if let Some(own) = extras.value() {
            *own = value.non_empty();
        }
        extras
    }

    /// The place of the value, unless the request is under way.
    fn value(&mut self) -> Option<&mut Option<Value>> {
        match self {
            Self::Name(_, value) | Self::Request(AcquireRequest { value, .. }) => Some(value),
            Self::Coordinated(..) => None,
        }
    }

    /// [`Acquire::grant_or_join`] fills in the rest of the request.
    fn pinned(key: Key, name: Option<table::Pin>) -> Self {
        let plain = PlainRequest {
            key,
            owner: OwnerId(0),
            ttl: Duration::ZERO,
            at_least: Token::NONE,
        };
        Self::Request(AcquireRequest {
            name,
            ..AcquireRequest::plain(plain)
        })
    }
}

/// A name that takes no more memory than an [`AcquireRequest`].
struct ShortName {
    length: u8,
    bytes: [u8; Self::LONGEST],
}

impl ShortName {
    const LONGEST: usize = 160;

    fn new(name: &[u8]) -> Option<Self> {
        let length = name.len() as u8;
        let mut bytes = [0; Self::LONGEST];
        bytes.get_mut(..name.len())?.copy_from_slice(name);
        Some(Self { length, bytes })
    }

    fn given(&self) -> Given<'_> {
        Given::Bytes(&self.bytes[..self.length.into()])
    }
}

/// A pending acquisition, made by [`LockManager::acquire`](crate::LockManager::acquire): a future
/// that resolves to the [`Lease`].
///
/// The methods that return `Self` set options: [`shared`](Self::shared), [`permit`](Self::permit),
/// [`permits`](Self::permits), [`mode`](Self::mode), [`value`](Self::value),
/// [`reentrant`](Self::reentrant), [`at_least`](Self::at_least), [`lock_delay`](Self::lock_delay),
/// [`min_hold`](Self::min_hold) and [`auto_renew`](Self::auto_renew).
///
/// Then `.await` the acquisition, or call [`wait`](Self::wait),
/// [`wait_timeout`](Self::wait_timeout), [`wait_until`](Self::wait_until),
/// [`wait_for`](Self::wait_for) or [`try_now`](Self::try_now).
///
/// The future works on every async runtime. It joins the queue at the first poll, or
/// when one of the blocking methods is called.
///
/// The TTL counts from the grant. If the lease is over before the future is polled again, it is
/// never returned: the acquisition joins the queue again. So choose a TTL that is longer than your
/// tasks wait to be scheduled.
///
/// # Cancel safety
///
/// May be dropped at any time. The acquisition then leaves the queue, and a lease
/// that was granted meanwhile passes on to the next waiter.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{AcquireError, LockManager};
///
/// async fn work(locks: &LockManager) -> Result<(), AcquireError> {
///     let ttl = Duration::from_secs(10);
///     let lease = locks.acquire("a", 1, ttl).lock_delay(ttl).await?;
///     // ... write under `lease.token()` ...
///     drop(lease);
///     Ok(())
/// }
/// # let locks = LockManager::new();
/// # let work = std::pin::pin!(work(&locks));
/// # let mut context = std::task::Context::from_waker(std::task::Waker::noop());
/// # assert!(work.poll(&mut context).is_ready());
/// ```
#[must_use = "an acquisition does nothing until it is awaited or waited for"]
pub struct Acquire<'m> {
    engine: EngineRef<'m>,
    plain: PlainRequest,
    mode: Mode,
    waits: WaitPolicy,
    reentrant: bool,
    /// It asks no coordinator. An election watches its key on this node.
    is_local: bool,
    options: Option<LeaseOptions>,
    // `drop` empties the last three. So its inlined part is one test, and no call.
    session: ManuallyDrop<Option<Arc<SessionCore>>>,
    /// All other options, if there are any. Its copies of the fields above are out of date until
    /// [`grant_or_join`](Self::grant_or_join) is called.
    extras: ManuallyDrop<Option<Box<Extras>>>,
    state: ManuallyDrop<AcquireState>,
}

type Answer = Result<Acquired, AcquireError>;

#[derive(Debug)]
pub(super) enum AcquireState {
    New,
    Done,
    Waiting(Arc<Waiter>),
}

impl AcquireState {
    #[inline]
    fn waits(&self) -> bool {
        matches!(self, Self::Waiting(_))
    }
}

impl<'m> Acquire<'m> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn new(engine: EngineRef<'m>, plain: PlainRequest, extras: Option<Box<Extras>>) -> Self {
        Self {
            engine,
            plain,
            mode: Mode::Exclusive,
            waits: WaitPolicy::default(),
            reentrant: false,
            is_local: false,
            options: None,
            session: ManuallyDrop::new(None),
            extras: ManuallyDrop::new(extras),
            state: ManuallyDrop::new(AcquireState::New),
        }
    }

    /// Returns the acquisition of a key that may have a name.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn of_key<'e>(
        engine: &'e Engine,
        hold: impl FnOnce(&'e Engine) -> EngineRef<'m>,
        plain: PlainRequest,
        key: &impl ToKey,
    ) -> Self {
        let extras = if engine.shards().wants_names() {
            extras_for_name(engine, plain.key, key)
        } else {
            None
        };
        // Only now: across that call, the reference would have to be in memory.
        Self::new(hold(engine), plain, extras)
    }

    pub(crate) fn of_request(engine: EngineRef<'m>, mut request: AcquireRequest) -> Self {
        Self {
            engine,
            plain: request.plain,
            mode: request.mode,
            waits: request.waits,
            reentrant: request.reentrant,
            is_local: true,
            options: Some(request.options).filter(|options| *options != LeaseOptions::default()),
            session: ManuallyDrop::new(request.session.take()),
            extras: ManuallyDrop::new(Some(Box::new(Extras::Request(request)))),
            state: ManuallyDrop::new(AcquireState::New),
        }
    }

    /// Goes on with a waiter that is in the queue already.
    pub(super) fn with_waiter(mut self, waiter: Arc<Waiter>) -> Self {
        debug_assert!(matches!(*self.state, AcquireState::New), "it has not begun");
        *self.state = AcquireState::Waiting(waiter);
        self
    }

    /// Lets a coordinating node take such a request to the node of its key.
    pub(crate) fn on_any_node(mut self) -> Self {
        self.is_local = false;
        self
    }

    /// Makes the lease one of that session, which has that lock-delay.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn in_session(mut self, session: &Arc<SessionCore>, lock_delay: Duration) -> Self {
        debug_assert!(self.session.is_none(), "a lease has one session");
        self.session = ManuallyDrop::new(Some(Arc::clone(session)));
        if !lock_delay.is_zero() {
            self.options().lock_delay = lock_delay;
        }
        self
    }

    /// Moves everything but the reference to the engine into a new acquisition.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take<'n>(&mut self, engine: EngineRef<'n>) -> Acquire<'n> {
        Acquire {
            engine,
            plain: self.plain,
            mode: self.mode,
            waits: self.waits,
            reentrant: self.reentrant,
            is_local: self.is_local,
            options: self.options,
            session: ManuallyDrop::new(self.session.take()),
            extras: ManuallyDrop::new(self.extras.take()),
            state: ManuallyDrop::new(std::mem::replace(&mut *self.state, AcquireState::Done)),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn options(&mut self) -> &mut LeaseOptions {
        self.options.get_or_insert_default()
    }

    /// Returns `true` if the acquisition has not begun, and has nothing to drop but its reference
    /// to the engine.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_bare(&self) -> bool {
        self.extras.is_none() && self.session.is_none() && matches!(*self.state, AcquireState::New)
    }

    /// Grants the lease if its key is not in use. A future has its options in memory, so a grant
    /// with them is a call if it `IS_POLLED`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_fast<'e, const IS_POLLED: bool>(
        &self,
        engine: &'e Engine,
    ) -> Option<LocatedLease<'e>> {
        let plain = self.plain;
        let mode = self.mode;
        if !self.is_bare() || !table_can_hold(mode) {
            return None;
        }
        let Some(options) = &self.options else {
            return engine.grant_if_idle(plain, mode);
        };
        let sessions = engine.sessions();
        let acquired = if IS_POLLED {
            sessions.poll_with_options(&self.plain, mode, options)
        } else if let Some(located) = sessions.grant_with_options_fast(plain, mode, *options) {
            return Some(located);
        } else {
            // Copies: the originals stay in registers.
            sessions.grant_with_options(&{ plain }, mode, &{ *options })
        };
        Some(engine.locate(acquired?))
    }

    /// Grants a key that is not in use to the session, if there is one. Then this acquisition has
    /// nothing left to drop.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_in_session<'e>(&mut self, engine: &'e Engine) -> Option<LocatedLease<'e>> {
        let session = self.session.take()?;
        if self.is_bare()
            && self.options.is_none()
            // A copy: the original stays in registers.
            && let Some(acquired) = engine.sessions().grant(&session, &{ self.plain }, self.mode)
        {
            return Some(engine.locate(acquired));
        }
        self.session = ManuallyDrop::new(Some(session));
        None
    }

    /// Answers by [`grant_fast`](Self::grant_fast), or else by `slow`.
    ///
    /// `slow` gets a copy of the acquisition, and returns no guard. A value whose address is passed
    /// on would be in memory on the fast path too.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_or(self, slow: impl FnOnce(Self) -> Answer) -> Result<Lease<'m>, AcquireError> {
        let PlainRequest { key, owner, .. } = self.plain;
        let EngineRef::Borrowed(engine, _) = self.engine else {
            let engine = self.engine.clone();
            return Ok(Lease::with_engine(engine, key, owner, &slow(self)?));
        };
        let mut this = ManuallyDrop::new(self);
        let granted = if this.session.is_some() {
            this.grant_in_session(engine)
        } else {
            this.grant_fast::<false>(engine)
        };
        let located = match granted {
            Some(located) => located,
            None => engine.locate(slow(this.take(EngineRef::Borrowed(engine, None)))?),
        };
        Ok(Lease::new(engine, key, owner, &located))
    }

    /// Grants the lease, or joins the queue if the caller `may_wait`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_or_join(&mut self, may_wait: bool) -> Result<EnterResult, Denied> {
        let engine = self.engine.get();
        let mode = self.mode;
        if let Some(extras) = self.extras.as_deref_mut()
            && let Extras::Name(name, _) = extras
        {
            // A reentrant shared request may have to enter the owner's lease, instead of getting a
            // second one.
            let is_plain = self.session.is_none()
                && self.options.is_none()
                && table_can_hold(mode)
                && (!self.reentrant || mode == Mode::Exclusive);
            if is_plain
                && let Ok(acquired) = engine.queues().grant_plain(&self.plain, mode, name.given())
            {
                return Ok(EnterResult::Granted(acquired));
            }
            extras.pin_name(engine, self.plain.key);
        }
        if let (Some(session), None) = (&*self.session, &self.options)
            && !engine.queues().seems_queued(self.plain.key)
            && let Some(acquired) = engine.sessions().grant(session, &self.plain, mode)
        {
            return Ok(EnterResult::Granted(acquired));
        }
        let mut plain;
        let request = if let Some(Extras::Request(request)) = self.extras.as_deref_mut() {
            request.plain = self.plain;
            request
        } else {
            plain = AcquireRequest::plain(self.plain);
            &mut plain
        };
        request.mode = self.mode;
        request.waits = self.waits;
        request.reentrant = self.reentrant;
        request.options = self.options.unwrap_or_default();
        request.session.clone_from(&*self.session);
        engine.requests().enter(request, may_wait)
    }
}

/// # Waiting and trying
impl<'m> Acquire<'m> {
    /// Blocks the thread until the lease is granted.
    ///
    /// In an async runtime, `.await` the acquisition instead. A blocked worker thread may be the
    /// one that the holder's task needs to make progress.
    ///
    /// # Errors
    ///
    /// See [`LockManager::acquire`](crate::LockManager::acquire).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(self) -> Result<Lease<'m>, AcquireError> {
        self.grant_or(|this| this.block(None))
    }

    /// Blocks the thread until the lease is granted, for `timeout` of real time at most.
    ///
    /// At the timeout the acquisition leaves the queue; [`wait_for`](Self::wait_for)
    /// stays in it. With a `timeout` of zero it tries once, and never waits.
    ///
    /// # Errors
    ///
    /// Those of [`wait`](Self::wait), and [`AcquireError::TimedOut`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait_timeout(self, timeout: Duration) -> Result<Lease<'m>, AcquireError> {
        // `None` if the sum overflows: then there is no limit.
        self.grant_or(|this| this.block_timed(Instant::now().checked_add(timeout)))
    }

    /// Blocks the thread until the lease is granted, or until `deadline` in real time.
    ///
    /// Like [`wait_timeout`](Self::wait_timeout), with a point in time.
    ///
    /// # Errors
    ///
    /// Those of [`wait`](Self::wait), and [`AcquireError::TimedOut`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait_until(self, deadline: Instant) -> Result<Lease<'m>, AcquireError> {
        self.grant_or(|this| this.block_timed(Some(deadline)))
    }

    /// Blocks the thread for `timeout` of real time at most, and stays in the queue at
    /// the timeout.
    ///
    /// Between two calls, [`holder`](Self::holder) returns the lease that is in the way. If the key
    /// is granted between two calls, the next call returns the lease, unless it is over by then.
    /// With a `timeout` of zero the call tries once, and never waits.
    ///
    /// # Errors
    ///
    /// Those of [`wait`](Self::wait), and [`AcquireError::TimedOut`]. Once a call has returned a
    /// lease or another error, the acquisition has ended, and every later call returns `TimedOut`
    /// at once.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let _held = locks.try_acquire("a", 1, Duration::from_millis(50))?;
    /// let mut waiting = locks.acquire("a", 2, Duration::from_secs(10));
    /// let lease = loop {
    ///     match waiting.wait_for(Duration::from_millis(20)) {
    ///         Err(AcquireError::TimedOut) => {
    ///             if let Some(holder) = waiting.holder()? {
    ///                 println!("owner {} has it for {:?}", holder.owner, holder.remaining);
    ///             }
    ///         }
    ///         answer => break answer?,
    ///     }
    /// };
    /// assert!(lease.is_live());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait_for(&mut self, timeout: Duration) -> Result<Lease<'m>, AcquireError> {
        if let AcquireState::Done = *self.state {
            return Err(AcquireError::TimedOut);
        }
        let waits = self.waits;
        if timeout.is_zero() && matches!(*self.state, AcquireState::New) {
            self.waits = WaitPolicy::ForKey;
        }
        self.lift_max_wait();
        // `None` if the sum overflows: then there is no limit.
        let answer = self.block_until(|| Instant::now().checked_add(timeout));
        self.waits = waits;
        Ok(self.lease(&answer?))
    }

    /// Acquires the lease now, or returns why that is not possible. Never waits.
    ///
    /// For an exclusive lease without options, call
    /// [`LockManager::try_acquire`](crate::LockManager::try_acquire).
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::try_acquire`](crate::LockManager::try_acquire).
    /// [`AcquireError::TimedOut`] if the acquisition was polled before: it then leaves the queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_now(self) -> Result<Lease<'m>, AcquireError> {
        if let EngineRef::Borrowed(engine, _) = self.engine
            && self.is_bare()
            && self.options.is_none()
            && !self.reentrant
            && table_can_hold(self.mode)
        {
            let plain = self.plain;
            let mode = self.mode;
            // It has nothing to drop.
            std::mem::forget(self);
            let located = engine.grant_in_mode(plain, mode, coordinated::grant)?;
            return Ok(Lease::new(engine, plain.key, plain.owner, &located));
        }
        self.grant_or(Self::try_slow)
    }

    #[inline(never)]
    fn try_slow(mut self) -> Answer {
        if self.engine.is_closed() {
            return Err(AcquireError::Closed);
        }
        if !matches!(*self.state, AcquireState::New) {
            // It was polled before. Dropping it leaves the queue.
            return Err(AcquireError::TimedOut);
        }
        if self.is_coordinated() {
            return self.try_coordinated();
        }
        *self.state = AcquireState::Done;
        let entered = self.grant_or_join(false)?;
        Ok(self.engine.get().requests().granted_now(entered)?)
    }

    /// Like [`try_now`](Self::try_now), but awaits the answer of the key's shard on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A lease that was granted meanwhile is released.
    pub async fn try_async(self) -> Result<Lease<'m>, AcquireError> {
        if !self.is_coordinated() {
            return self.try_now();
        }
        self.try_async_slow().await
    }

    /// The same without the fast paths, which would take much code at each caller.
    pub(crate) async fn try_async_slow(self) -> Result<Lease<'m>, AcquireError> {
        if !self.is_coordinated() {
            return self.try_now_slow();
        }
        let acquired = self.coordinate(self.name(), false)?.await?;
        Ok(self.lease(&acquired))
    }

    /// Returns the same acquisition without the borrow of the manager, for a task of its own. It
    /// resolves to an owned lease.
    ///
    /// An owned acquisition does not keep the manager running. When the last
    /// [`LockManager`](crate::LockManager) handle is dropped, it fails with
    /// [`Closed`](AcquireError::Closed).
    #[inline]
    pub fn into_owned(mut self) -> Acquire<'static> {
        self.take(self.engine.to_owned_ref())
    }

    /// Returns the lease that this acquisition waits for: of several, the one that lasts longest.
    ///
    /// Returns `None` if no lease is in the way. Then the key has been granted to this acquisition,
    /// which has not been polled since, or it is in a lock-delay or minimum hold after its last
    /// lease.
    ///
    /// Costs as much as [`LockManager::holder`](crate::LockManager::holder), and blocks like that
    /// on a coordinating node. There it may also be the lease that this acquisition was just
    /// granted.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn holder(&self) -> Result<Option<Holder>, ValidateError> {
        if self.engine.is_closed()
            || matches!(&*self.state, AcquireState::Waiting(waiter) if waiter.is_answered())
        {
            return Ok(None);
        }
        if self.is_coordinated()
            && let Some(found) = self.holder_elsewhere()
        {
            return Ok(found?.pop());
        }
        let engine = self.engine.get();
        let name = self.name();
        let given = name.as_deref().map_or(Given::Pinned, Given::Bytes);
        let _pin = engine.shards().pin_given(self.plain.key, given);
        super::distributed::obstacle(engine, self.plain.key)
    }
}

/// # Modes and permits
impl Acquire<'_> {
    /// Acquires a shared lease instead of an exclusive one.
    ///
    /// Any number of owners may hold shared leases on a key at the same time, each with its own
    /// token and deadline. No exclusive lease is granted meanwhile.
    ///
    /// A waiter for an exclusive lease is not overtaken by later requests for shared leases.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let reader = locks.acquire("a", 1, ttl).shared().wait()?;
    /// let other = locks.acquire("a", 2, ttl).shared().wait()?;
    /// assert!(other.token() > reader.token());
    /// // An exclusive lease has to wait for both.
    /// assert!(locks.try_acquire("a", 3, ttl).is_err());
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[inline]
    pub fn shared(self) -> Self {
        self.mode(Mode::Shared)
    }

    /// Acquires one of `of` permits of the key, from 1 to 2^30 - 1: a semaphore of leases.
    ///
    /// No holder's limit is ever exceeded: a request is granted while fewer permits are held than
    /// its own `of`, and than that of each holder. So a higher limit takes effect when the last
    /// holder with a lower one has gone, or with [`set_limit`](LockManager::set_limit).
    ///
    /// All waiters of a key are in one queue. So a request with a smaller `of` may delay later
    /// ones, even if their own `of` would admit them.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let download = |worker: u64| locks.acquire("downloads", worker, ttl).permit(2).try_now();
    /// let (_first, _second) = (download(1)?, download(2)?);
    /// assert!(matches!(download(3), Err(AcquireError::Held { .. })));
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[inline]
    pub fn permit(self, of: u32) -> Self {
        self.mode(Mode::Permit { of })
    }

    /// Acquires `count` of `of` permits of the key as one lease: all of them, or none.
    ///
    /// The rules of [`permit`](Self::permit) apply. A request that waits has no permit yet, and
    /// later requests wait behind it. So two large requests never block each other, and small ones
    /// can't starve a large one. [`Lease::keep_permits`] gives some permits back.
    ///
    /// The request fails at once with [`PermitCount`](AcquireError::PermitCount) unless `count` is
    /// from 1 to `of`. With [`reentrant`](Self::reentrant), it enters a lease that has at least
    /// `count` permits, and takes no further ones.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let cores = |job: u64, count| locks.acquire("cores", job, ttl).permits(count, 8).try_now();
    /// let _large = cores(1, 6)?;
    /// assert!(matches!(cores(2, 3), Err(AcquireError::Held { .. })));
    /// assert!(matches!(cores(2, 9), Err(AcquireError::PermitCount { .. })));
    /// let _small = cores(2, 2)?;
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[doc(alias = "acquire_many")]
    #[doc(alias = "weight")]
    #[inline]
    pub fn permits(self, count: u32, of: u32) -> Self {
        let mut this = self.permit(of);
        if count != 1 {
            this.options().permits = Some(count);
        }
        this
    }

    /// Acquires a lease in that mode: exclusive, shared, a permit, or one of the intention modes
    /// for locks at several levels.
    ///
    /// For a shared lease or a permit, [`shared`](Self::shared) and [`permit`](Self::permit) are
    /// shorter.
    ///
    /// # Examples
    ///
    /// Two owners write to different rows of a table. A third one can't lease the whole table
    /// meanwhile.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let table = |owner: u64, mode| locks.acquire("orders", owner, ttl).mode(mode).try_now();
    /// let _one = (table(1, Mode::IntentionExclusive)?, locks.try_acquire("orders/1", 1, ttl)?);
    /// let _two = (table(2, Mode::IntentionExclusive)?, locks.try_acquire("orders/2", 2, ttl)?);
    /// assert!(matches!(table(3, Mode::Shared), Err(AcquireError::Held { .. })));
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[inline]
    pub fn mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        if let Some(options) = &mut self.options {
            options.permits = None;
        }
        self
    }

    /// Enters the owner's existing lease on the key once more, if there is one, instead of waiting
    /// for it.
    ///
    /// The new guard has the same token as the others. The existing lease must have the requested
    /// mode or a stronger one. It must also belong to the same session as this acquisition, or both
    /// to none. A hold is granted ahead of all waiters. The key is free once all guards of the
    /// lease have been released.
    ///
    /// The lease lasts as long as its longest hold, in the strongest mode of its holds.
    /// Releasing a hold also ends what that hold asked for, except its
    /// [`min_hold`](Self::min_hold). A hold that is never released counts until its own deadline.
    /// See [`Lease`](Lease#holds).
    ///
    /// An [owner](crate::OwnerId) is one thread of control, task or job. The same number on another
    /// coordinator is another owner, and waits.
    ///
    /// The result is [`Deadlock`](AcquireError::Deadlock) if the owner's own lease is in the way
    /// and can't be entered: if it is shared and this request is for an exclusive one, or if its
    /// token is too low for [`at_least`](Self::at_least). This does not depend on
    /// [`deadlock_detection`](crate::Builder::deadlock_detection).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let outer = locks.acquire("a", 1, ttl).reentrant().wait()?;
    /// let inner = locks.acquire("a", 1, ttl).reentrant().wait()?;
    /// assert_eq!(inner.token(), outer.token());
    /// drop(inner);
    /// assert!(outer.is_live());
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[inline]
    pub fn reentrant(mut self) -> Self {
        self.reentrant = true;
        self
    }
}

/// # Options of the lease
impl Acquire<'_> {
    /// Makes the manager renew the lease each time a third of its TTL has passed.
    ///
    /// This ends when the lease is released, or has been held for `max_hold`. In the second case
    /// the lease ends, and [`Lease::lost`] resolves to [`MaxHold`](crate::Loss::MaxHold).
    ///
    /// The driver thread, or the caller of [`advance`](crate::LockManager::advance), renews all
    /// such leases; no thread is added. If it is delayed for longer than the TTL, the lease expires
    /// like any other. Such a lease lasts for at least three ticks. In a session, which has to be
    /// kept alive anyway, only the limit `max_hold` applies. That may be a tick longer than asked
    /// for.
    ///
    /// After a wait, the renewals begin when the future is polled. If that takes longer than the
    /// TTL, the lease has expired, and the acquisition waits anew.
    #[inline]
    pub fn auto_renew(mut self, max_hold: Duration) -> Self {
        self.options().max_hold = Some(max_hold);
        self
    }

    /// Gives the lease a value of up to [`Value::MAX_LEN`] bytes, such as the holder's address.
    ///
    /// The value comes with the grant and goes with the lease. Other callers find it in
    /// [`Held`](AcquireError::Held), in [`holder`](LockManager::holder) and in all lists, so it
    /// should be no secret. [`Lease::set_value`] replaces it, and so does a
    /// [`reentrant`](Self::reentrant) request with a value. An empty value counts as none.
    ///
    /// The request fails at once with [`ValueTooLong`](AcquireError::ValueTooLong) if the value is
    /// longer. The key's queue holds a lease with a value, so calls for it take a mutex.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let _primary = locks.acquire("shard/7", 1, ttl).value("10.0.0.5:7000").wait()?;
    /// let Err(AcquireError::Held { value, .. }) = locks.try_acquire("shard/7", 2, ttl) else {
    ///     panic!("the key is held");
    /// };
    /// assert_eq!(value, Some("10.0.0.5:7000".into()));
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn value(mut self, value: impl Into<Value>) -> Self {
        // By value: a reference would keep each acquisition of the caller out of registers.
        let extras = Extras::with_value(self.extras.take(), self.plain.key, value.into());
        self.extras = ManuallyDrop::new(Some(extras));
        // The paths for a lease without options would leave the value out.
        self.options();
        self
    }

    /// Blocks the key for `delay` if the lease ends uncleanly: if it expires, is revoked, or its
    /// session expires.
    ///
    /// This gives the former holder's last operations time to finish, for resources that check no
    /// fencing token. A clean release has no such effect. A guard that a panic drops counts as an
    /// unclean end.
    ///
    /// [`LockManager::lift_delay`](crate::LockManager::lift_delay) ends the delay. This is the
    /// lock-delay of Chubby and Consul.
    #[inline]
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.options().lock_delay = delay;
        self
    }

    /// Keeps the key locked for `length` from the grant, even if the lease is released earlier.
    ///
    /// For jobs that must not run twice on machines with different clocks. The owner itself is
    /// refused too. [`LockManager::lift_delay`](crate::LockManager::lift_delay) ends the minimum
    /// hold. This is the `lockAtLeastFor` of ShedLock.
    #[inline]
    pub fn min_hold(mut self, length: Duration) -> Self {
        self.options().min_hold = length;
        self
    }

    /// Requires a fencing token of at least `token`.
    ///
    /// Use it where fencing reaches beyond this process. A quorum of managers passes the highest
    /// token that any of them has seen. A replicated state machine passes its log index, and sets
    /// the [`first_token`](crate::Builder::first_token) to 1, so that the index decides and not the
    /// date.
    ///
    /// A token more than 2^32 above those in use makes the manager copy its table, and raises the
    /// tokens of all keys. Such a jump costs nothing if it is rare, but is expensive on each call.
    ///
    /// The acquisition fails with [`AcquireError::TokensExhausted`] if `token` is above
    /// 2^63 - 2^56. The last tokens are kept for later grants.
    #[inline]
    pub fn at_least(mut self, token: FencingToken) -> Self {
        self.plain.at_least = token.to_token();
        self
    }
}

impl<'m> Acquire<'m> {
    #[inline(never)]
    fn block_timed(mut self, deadline: Option<Instant>) -> Answer {
        self.lift_max_wait();
        self.block(deadline)
    }

    #[inline(never)]
    fn block(mut self, deadline: Option<Instant>) -> Answer {
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            if self.is_coordinated() {
                return self.try_coordinated().map_err(coordinated::as_timeout);
            }
            self.waits = WaitPolicy::ForKey;
        }
        self.block_until(|| deadline)
    }

    fn block_until(&mut self, deadline: impl FnOnce() -> Option<Instant>) -> Answer {
        if let AcquireState::New = *self.state
            && !self.is_coordinated()
            && !self.engine.is_closed()
            && let Poll::Ready(answer) = self.join_slow()
        {
            return answer;
        }
        let engine = self.engine.clone();
        let future = poll_fn(|context| self.poll_answer(context));
        let answer = block_on(future, deadline(), Some(engine.get()));
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }

    /// `None` if the request needs more than a spare waiter, or the engine has no fast paths.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn glance(&self) -> Option<Glance> {
        let engine = self.engine.get();
        // The records of a node decide which leases a reentrant request may enter.
        if !self.is_bare() || engine.detector.is_on() || self.reentrant && engine.shards().is_node()
        {
            return None;
        }
        let options = self.options.as_ref();
        (engine.queues()).glance(joining(&self.plain, self.mode, self.reentrant, options))
    }

    /// Begins to wait behind the leases of a queue. False if none is surely in the way.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn join_fast(&mut self, glance: Glance, waker: &Waker) -> bool {
        // Cloning and dropping a waker runs user code, which must not happen under a lock.
        let mut waker = Some(waker.clone());
        let joining = joining(
            &self.plain,
            self.mode,
            self.reentrant,
            self.options.as_ref(),
        );
        let (state, more) = (&mut self.state, (self.waits, self.options.as_ref()));
        let joined = self.engine.get().queues().join_behind_queue(
            joining,
            glance,
            #[inline(always)]
            |hash, now| Some(begin_wait(state, joining, more, (hash, now), waker.take())),
        );
        joined.is_some()
    }

    /// Is granted the key by the table, or begins to wait behind a lease there, or else goes on
    /// with `join_slow`.
    #[inline(never)]
    fn ask_table(&mut self, glance: Option<Glance>, context: &Context<'_>) -> Poll<Answer> {
        if let Some(glance) = glance {
            let queues = self.engine.get().queues();
            let is_plain = self.options.is_none() && !self.reentrant && table_can_hold(self.mode);
            if is_plain
                && !glance.is_closed_to(self.mode)
                && let Ok(acquired) = queues.grant_plain(&self.plain, self.mode, Given::Pinned)
            {
                self.set_state(AcquireState::Done);
                return Poll::Ready(Ok(acquired));
            }
            if !glance.seems_free() {
                let mut waker = Some(context.waker().clone());
                let joining = joining(
                    &self.plain,
                    self.mode,
                    self.reentrant,
                    self.options.as_ref(),
                );
                let (state, more) = (&mut self.state, (self.waits, self.options.as_ref()));
                let mut new =
                    |hash, now| Some(begin_wait(state, joining, more, (hash, now), waker.take()));
                if queues.join_behind_table(joining, &mut new).is_some() {
                    return Poll::Pending;
                }
            }
        }
        if let answer @ Poll::Ready(_) = self.join_slow() {
            return answer;
        }
        self.poll_slow(context)
    }

    /// Leaves a state that has nothing to drop.
    #[inline]
    fn set_state(&mut self, next: AcquireState) {
        debug_assert!(
            !matches!(*self.state, AcquireState::Waiting(_)),
            "the waiter would leak"
        );
        self.state = ManuallyDrop::new(next);
    }

    /// Grants any request, or joins the queue. The next poll stores the waker.
    #[inline(never)]
    fn join_slow(&mut self) -> Poll<Answer> {
        *self.state = AcquireState::Done;
        match self.grant_or_join(true)? {
            EnterResult::Waiting(waiter) => {
                *self.state = AcquireState::Waiting(waiter);
                Poll::Pending
            }
            EnterResult::Granted(acquired) => Poll::Ready(Ok(acquired)),
        }
    }

    /// Leaves the queue, and drops the options.
    #[inline(never)]
    fn drop_slow(&mut self) {
        let _extras = (self.session.take(), self.extras.take());
        if self.state.waits() {
            self.leave();
        }
    }

    #[inline(never)]
    fn leave(&mut self) {
        if let AcquireState::Waiting(waiter) =
            std::mem::replace(&mut *self.state, AcquireState::Done)
            && !self.engine.is_closed()
        {
            self.engine.get().queues().leave(&waiter);
        }
    }

    fn lease(&self, acquired: &Acquired) -> Lease<'m> {
        let PlainRequest { key, owner, .. } = self.plain;
        Lease::with_engine(self.engine.clone(), key, owner, acquired)
    }

    /// [`poll_fast`](Self::poll_fast) with the address of the cell. This result has a tag of its
    /// own, so the caller copies an error as a whole. With the tag inside the error, it would write
    /// the guard in pieces on the fast path too.
    #[inline(never)]
    fn poll_borrowed(
        &mut self,
        engine: &'m Engine,
        context: &Context<'_>,
    ) -> Poll<Result<LocatedLease<'m>, AcquireError>> {
        self.poll_fast(context)
            .map_ok(|acquired| engine.locate(acquired))
    }

    /// Polls an owned acquisition, whose guard can't borrow its cell.
    #[inline]
    fn poll_owned(&mut self, context: &Context<'_>) -> Poll<Answer> {
        if !self.engine.is_closed()
            && let Some((acquired, _)) = self.grant_fast::<true>(self.engine.get())
        {
            self.set_state(AcquireState::Done);
            return Poll::Ready(Ok(acquired));
        }
        self.poll_answer(context)
    }

    /// [`poll_fast`](Self::poll_fast) as a call, for an owned acquisition or a blocked thread.
    #[inline(never)]
    fn poll_answer(&mut self, context: &Context<'_>) -> Poll<Answer> {
        self.poll_fast(context)
    }

    /// The first poll, and the one that finds a lease in force. Falls back on `poll_slow`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll_fast(&mut self, context: &Context<'_>) -> Poll<Answer> {
        match &*self.state {
            AcquireState::New if self.is_coordinated() => return self.poll_coordinated(context),
            AcquireState::New if self.engine.is_closed() => {
                self.set_state(AcquireState::Done);
                return Poll::Ready(Err(AcquireError::Closed));
            }
            AcquireState::New => {
                let glance = self.glance();
                if let Some(glance) = glance
                    && glance.seems_queued()
                    && self.join_fast(glance, context.waker())
                {
                    return Poll::Pending;
                }
                return self.ask_table(glance, context);
            }
            AcquireState::Waiting(waiter) => {
                let max_hold = self.options.as_ref().and_then(|options| options.max_hold);
                if let Some(acquired) = self
                    .engine
                    .get()
                    .queues()
                    .take_in_force(waiter, max_hold.is_some())
                {
                    if let AcquireState::Waiting(waiter) =
                        std::mem::replace(&mut *self.state, AcquireState::Done)
                    {
                        waiter.recycle();
                    }
                    return Poll::Ready(Ok(acquired));
                }
            }
            AcquireState::Done => {}
        }
        self.poll_slow(context)
    }

    /// Takes the waiter's answer, or stores the waker.
    #[inline(never)]
    fn poll_slow(&mut self, context: &Context<'_>) -> Poll<Answer> {
        loop {
            let AcquireState::Waiting(waiter) = &*self.state else {
                return Poll::Pending;
            };
            // This check comes before the lease is taken. A lease that is over by now never had a
            // holder, so no lock-delay follows it.
            if let Some(acquired) = waiter.untaken()
                && !self.engine.still_grants(self.plain.key, &acquired)
            {
                // The lease may last through its owner's other holds. This hold leaves no trace.
                if self.engine.is_closed() {
                    *self.state = AcquireState::Done;
                    return Poll::Ready(Err(AcquireError::Closed));
                }
                self.engine.get().queues().leave(waiter);
                if let answer @ Poll::Ready(_) = self.join_slow() {
                    return answer;
                }
                continue;
            }
            let answer = ready!(waiter.poll(context));
            *self.state = AcquireState::Done;
            return Poll::Ready(match (answer, self.options) {
                (Ok(acquired), Some(options)) if options.max_hold.is_some() => {
                    Ok(self.start_renewal(&acquired))
                }
                (answer, _) => answer,
            });
        }
    }

    /// The manager starts to renew a lease that was granted to a waiter only with this call. It may
    /// fail, in a session or at `max_hold`. The lease has to outlast the next tick, which is the
    /// manager's first chance to renew it.
    #[cold]
    fn start_renewal(&self, acquired: &Acquired) -> Acquired {
        let ttl = self.plain.ttl;
        let tick = self.engine.get().time.tick();
        let lease = self.lease(acquired);
        let first = ttl.max(tick.saturating_mul(2));
        if let Some(Err(_)) = lease.renew_here(first) {
            _ = lease.renew_here(ttl);
        }
        lease.into_acquired()
    }
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn joining<'r>(
    plain: &'r PlainRequest,
    mode: Mode,
    reentrant: bool,
    options: Option<&LeaseOptions>,
) -> JoinRequest<'r> {
    JoinRequest {
        permits: options.and_then(|own| own.permits).unwrap_or(1),
        ..JoinRequest::new(plain, mode, reentrant)
    }
}

/// Makes the waiter of a request that has nothing more than these, and keeps it in its state.
#[cfg_attr(not(debug_assertions), inline(always))]
fn begin_wait(
    state: &mut ManuallyDrop<AcquireState>,
    JoinRequest {
        plain,
        mode,
        reentrant,
        ..
    }: JoinRequest<'_>,
    (waits, options): (WaitPolicy, Option<&LeaseOptions>),
    at: (u64, Timestamp),
    waker: Option<Waker>,
) -> Arc<Waiter> {
    let waiter = Waiter::spare((plain, mode, waits), (options, reentrant), None, at, waker);
    *state = ManuallyDrop::new(AcquireState::Waiting(Arc::clone(&waiter)));
    waiter
}

/// Entry points without the fast path, which takes some 4 kB of code at each call. They lose
/// nothing for an acquisition of an `AcquireRequest` or in a session: the fast path grants neither.
impl<'m> Acquire<'m> {
    /// Like [`try_now`](Self::try_now).
    #[inline(never)]
    pub(crate) fn try_now_slow(self) -> Result<Lease<'m>, AcquireError> {
        let PlainRequest { key, owner, .. } = self.plain;
        let engine = self.engine.clone();
        Ok(Lease::with_engine(engine, key, owner, &self.try_slow()?))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), or like [`wait`](Self::wait) without a `timeout`.
    #[inline(never)]
    pub(crate) fn wait_slow(self, timeout: Option<Duration>) -> Result<Lease<'m>, AcquireError> {
        let PlainRequest { key, owner, .. } = self.plain;
        let engine = self.engine.clone();
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let acquired = self.block(deadline)?;
        Ok(Lease::with_engine(engine, key, owner, &acquired))
    }

    /// Like [`poll`](Future::poll).
    #[inline(never)]
    pub(crate) fn poll_lease_slow(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Result<Lease<'m>, AcquireError>> {
        self.poll_answer(context)
            .map_ok(|acquired| self.lease(&acquired))
    }
}

impl<'m> Future for Acquire<'m> {
    type Output = Result<Lease<'m>, AcquireError>;

    /// Polls the acquisition. Does not panic: after it has resolved, it stays pending.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let PlainRequest { key, owner, .. } = self.plain;
        let EngineRef::Borrowed(engine, _) = self.engine else {
            let acquired = ready!(self.poll_owned(context))?;
            let engine = self.engine.clone();
            return Poll::Ready(Ok(Lease::with_engine(engine, key, owner, &acquired)));
        };
        let located = if let Some(located) = self.grant_fast::<true>(engine) {
            self.set_state(AcquireState::Done);
            located
        } else {
            ready!(self.poll_borrowed(engine, context))?
        };
        Poll::Ready(Ok(Lease::new(engine, key, owner, &located)))
    }
}

impl Drop for Acquire<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        let waits = self.state.waits();
        if waits || self.session.is_some() || self.extras.is_some() {
            self.drop_slow();
        }
    }
}

impl fmt::Debug for Acquire<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquire")
            .field("key", &self.plain.key)
            .field("owner", &self.plain.owner.0)
            .field("ttl", &self.plain.ttl)
            .field("waiting", &self.state.waits())
            .finish_non_exhaustive()
    }
}
