//! Acquiring several keys, all or nothing.
//!
//! All callers acquire their keys one after the other, in the order of the keys' identities. So two
//! callers that want the same keys can't each hold a key that the other one waits for (Havender,
//! 1968). The keys are held in a session of their own. It gets its deadline when the last key has
//! been granted: one deadline for all.
//!
//! That session is made only when something needs it. Until then a record has the keys, and the
//! future waits without a session (`engine/session/deferred/sets.rs`).
//!
//! # While some keys are missing
//!
//! The keys held so far must not be lost while their future waits for the next one, however long
//! that takes. They must not be held forever either, by a future that is never polled again. A
//! waiting future is polled only when it is woken, so time without a poll means nothing by itself.
//! Therefore the manager wakes the future three times in a TTL, and each poll keeps the session
//! alive for another TTL. So does each grant.
//!
//! - Each time a third of the TTL has passed, the manager wakes the future when it advances.
//! - A poll makes a live session last for a TTL from then. So does the grant of the next key, which
//!   also wakes the future.
//! - Past the session's deadline, all its keys are free once any operation reads one of them, or
//!   the manager advances.
//! - A poll that finds the session over starts again, with the first key.
//!
//! A future that is polled in time keeps its keys and its position in the queue, so it waits no
//! longer than others do. The alternative, to release the keys after a time and to ask for them
//! again, would lose that position each time. Behind a long queue such a future would never finish.
//!
//! A poll races with an operation that finds the deadline passed. Both change the one word of the
//! session (`queue/session_state.rs`). If the poll comes first, the operation finds a later
//! deadline. If the operation comes first, the poll finds the session over.

mod distributed;
mod names;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

pub(crate) use self::names::Names;
use super::coordinated::{self, CoordinatedRequest};
use super::engine_ref::EngineRef;
use super::multi_lease::{Backing, DeferredSet, SPARE};
use super::remote::{WaitForAnswer, blocking};
use super::{Acquire, LockManager, MultiLease, Session};
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{Patience, RemoteGuard};
use crate::engine::ticks::BadTtl;
use crate::error::{AcquireError, ValidateError};
use crate::queue::{AcquireRequest, PlainRequest, WaitPolicy, Waiter};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::sync::spare::SpareList;
use crate::table::SlotInSession;
use crate::types::{FencingToken, Key, Mode, OwnerId, ToKey, Token, sort_by_key};

/// # Several keys, all or none
impl LockManager {
    /// Waits until all `keys` are free, and then acquires all of them for `owner`: all or nothing.
    ///
    /// Returns an [`AcquireAll`]: `.await` it, or block with [`AcquireAll::wait_timeout`]. The
    /// result is one guard with one deadline, which counts from the poll that takes the last key,
    /// and a fencing token for each key. [`AcquireAll::auto_renew`] makes the manager renew it.
    ///
    /// Every call acquires its keys in the same internal order, whatever the order of `keys`. So
    /// callers of this method never deadlock with each other. In a cycle with a
    /// [`Transaction`](crate::Transaction), the transaction fails with
    /// [`Deadlock`](AcquireError::Deadlock). With `deadlock_detection` or on a coordinating node,
    /// either may fail.
    ///
    /// Keys that have been granted are held while others are missing, however long that takes, so
    /// bound the wait. Meanwhile the future is woken three times in a TTL. If it is not polled for
    /// a TTL, all its keys are free for others, and it starts over when it is polled again. If a
    /// key that it has taken is revoked, it gives all of them back at a later poll, and starts
    /// over. To others, its keys seem to be held for a full TTL from the moment at which they ask.
    ///
    /// Does not wait for capacity under [`max_keys`](crate::Builder::max_keys): two callers that
    /// have half of their slots each would wait for each other.
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire), and
    /// [`CapacityExceeded`](AcquireError::CapacityExceeded) if there is no capacity for one of the
    /// keys. After an error, the acquisition holds none of the keys. Like `acquire`, it waits for a
    /// lease of its own owner, which may be another task's, unless
    /// [`deadlock_detection`](crate::Builder::deadlock_detection) is on.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let (ttl, timeout) = (Duration::from_secs(10), Duration::from_secs(1));
    /// let both = locks.acquire_all(["from", "to"], 1, ttl).wait_timeout(timeout)?;
    /// assert_eq!(both.tokens().len(), 2);
    /// both.release()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn acquire_all<K: ToKey>(
        &self,
        keys: impl IntoIterator<Item = K>,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> AcquireAll<'_> {
        let seed = &self.engine.seed;
        let mut names = Names::default();
        let given = keys.into_iter();
        let mut keys = SPARE.take_list();
        if self.engine.shards().wants_names() {
            for asked in given {
                let key = asked.to_key(seed);
                names.add(&self.engine, key, &asked);
                keys.push((key, FencingToken::MIN));
            }
            names.sort();
        } else {
            // Not by `extend`, which would look up the routing of a shard for each key.
            for asked in given {
                keys.push((asked.to_key(seed), FencingToken::MIN));
            }
        }
        if !sort_by_key(&mut keys, |key| key.0) {
            keys.dedup_by_key(|key| key.0);
        }
        AcquireAll {
            engine: EngineRef::Borrowed(&self.engine, None),
            keys,
            names,
            owner: owner.into(),
            ttl,
            max_hold: None,
            state: AcquireAllState::Untried,
        }
    }
}

/// A pending acquisition of several keys, made by
/// [`LockManager::acquire_all`](crate::LockManager::acquire_all): a future that resolves to the
/// [`MultiLease`].
///
/// It has the same calls to wait, to try and to time out as an [`Acquire`].
///
/// # Cancel safety
///
/// May be dropped at any time. All keys that have been granted are then released.
#[must_use = "an acquisition does nothing until it is awaited or waited for"]
pub struct AcquireAll<'m> {
    /// Dropped before the names, which its leases may need.
    state: AcquireAllState<'m>,
    engine: EngineRef<'m>,
    /// Sorted, without duplicates, and with space for their tokens.
    keys: Vec<(Key, FencingToken)>,
    /// Sorted. Empty unless the manager keeps names.
    names: Names,
    owner: OwnerId,
    ttl: Duration,
    max_hold: Option<Duration>,
}

enum AcquireAllState<'m> {
    Untried,
    Gathering(Gathering<'m>),
    /// The keys have to be acquired one by one, in a session.
    NeedsSession,
    Underway(Box<Underway<'m>>),
    Coordinated(CoordinatedRequest<CoordinatedGrant>),
    Done,
}

/// The coordinator's answer when it has all keys.
struct CoordinatedGrant {
    holder: Arc<dyn RemoteGuard>,
    /// In the order of the keys.
    tokens: Vec<FencingToken>,
}

/// A record has some keys, and the acquisition waits for the next.
struct Gathering<'m> {
    /// Dropped before the record that it names.
    waiter: Option<Arc<Waiter>>,
    set: DeferredSet<'m>,
    /// The number of those keys.
    held: usize,
}

impl Drop for Gathering<'_> {
    fn drop(&mut self) {
        if let Some(waiter) = &self.waiter
            && !self.set.engine.is_closed()
        {
            self.set.engine.get().queues().leave(waiter);
        }
    }
}

/// A session has some keys, and the acquisition waits for the next.
///
/// The fields are dropped in this order.
struct Underway<'m> {
    next: Acquire<'m>,
    held: Vec<(Key, FencingToken)>,
    session: Session<'m>,
    /// The record from which the session was made. It ends the session.
    set: Option<DeferredSet<'m>>,
}

impl<'m> AcquireAll<'m> {
    /// Makes the manager renew all leases each time a third of their TTL has passed.
    ///
    /// This ends when they are released, one of them is lost, or all have been held for `max_hold`.
    /// In the last case they end, and [`MultiLease::lost`] resolves to
    /// [`MaxHold`](crate::Loss::MaxHold). No [`renew`](MultiLease::renew) goes beyond that limit
    /// either. It counts from the last grant, so the wait does not use it up.
    ///
    /// The renewals run like those of [`Acquire::auto_renew`]. They don't follow a lease that has
    /// left a node that does not coordinate. If the acquisition has begun already, it releases its
    /// keys and starts over.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let (ttl, max_hold) = (Duration::from_secs(10), Duration::from_secs(3600));
    /// let both = locks.acquire_all(["from", "to"], 1, ttl).auto_renew(max_hold).try_now()?;
    /// // ... work for up to an hour ...
    /// both.release()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn auto_renew(mut self, max_hold: Duration) -> Self {
        self.max_hold = Some(max_hold);
        if !matches!(self.state, AcquireAllState::Done) {
            self.state = self.first_state();
        }
        self
    }

    /// Only a session has a timer that renews the leases.
    fn first_state<'n>(&self) -> AcquireAllState<'n> {
        match self.max_hold {
            Some(_) => AcquireAllState::NeedsSession,
            None => AcquireAllState::Untried,
        }
    }

    /// Whether it has not begun. No call leaves it in need of a session.
    fn is_new(&self) -> bool {
        matches!(
            self.state,
            AcquireAllState::Untried | AcquireAllState::NeedsSession
        )
    }

    /// Acquires all keys now, or none, and returns why that is not possible. Never waits.
    ///
    /// # Errors
    ///
    /// Those of [`Acquire::try_now`], for the first key that is refused.
    pub fn try_now(self) -> Result<MultiLease<'m>, AcquireError> {
        blocking(self.try_with(WaitForAnswer::Block))
    }

    /// Like [`try_now`](Self::try_now), but awaits the answers of the keys' shards on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// That of this type.
    pub async fn try_async(self) -> Result<MultiLease<'m>, AcquireError> {
        self.try_with(WaitForAnswer::Yield).await
    }

    async fn try_with(mut self, wait: WaitForAnswer) -> Result<MultiLease<'m>, AcquireError> {
        if !self.is_new() {
            return Err(AcquireError::TimedOut);
        }
        if let Some(set) = self.grant_fast() {
            return Ok(self.guard_of(set));
        }
        // Releases the keys of a record.
        self.state = AcquireAllState::Done;
        if self.engine.get().coordinator().is_some() {
            return self.try_coordinated(wait).await;
        }
        loop {
            match self.try_in_session() {
                // It starts over, for the same reasons as a wait does.
                Ok(None) | Err(AcquireError::SessionOver) => {}
                Ok(Some(all)) => return Ok(all),
                Err(error) => return Err(error),
            }
        }
    }

    fn try_in_session(&self) -> Result<Option<MultiLease<'m>>, AcquireError> {
        let mut underway = self.begin()?;
        for at in 0..self.keys.len() {
            let lease = self.ask(&underway.session, at).try_now_slow()?;
            underway.held.push((lease.key(), lease.detach()));
        }
        self.complete(underway)
    }

    /// Blocks the thread until all keys are granted.
    ///
    /// # Errors
    ///
    /// See [`LockManager::acquire_all`](crate::LockManager::acquire_all).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(mut self) -> Result<MultiLease<'m>, AcquireError> {
        let Some(set) = self.grant_fast() else {
            return self.block_slow(None);
        };
        let guard = self.guard_of(set);
        if let EngineRef::Borrowed(..) = self.engine {
            self.names.free();
            // It has nothing left to drop.
            std::mem::forget(self);
        }
        Ok(guard)
    }

    /// Blocks the thread until all keys are granted, for `timeout` of real time in total.
    ///
    /// If one key is missing at the timeout, all others are released. With a `timeout` of zero each
    /// key is tried once, without waiting.
    ///
    /// # Errors
    ///
    /// Those of [`wait`](Self::wait), and [`AcquireError::TimedOut`].
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<MultiLease<'m>, AcquireError> {
        if self.engine.get().coordinator().is_some() && timeout.is_zero() && self.is_new() {
            return self.try_now().map_err(coordinated::as_timeout);
        }
        self.block(Some(timeout))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(self, deadline: Instant) -> Result<MultiLease<'m>, AcquireError> {
        self.wait_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Blocks the thread for `timeout` of real time at most, and keeps the granted keys at the
    /// timeout.
    ///
    /// Between two calls, [`holder`](Self::holder) returns the lease that is in the way. If the
    /// next call comes later than a TTL, the acquisition starts over.
    ///
    /// # Errors
    ///
    /// Those of [`Acquire::wait_for`](crate::Acquire::wait_for).
    pub fn wait_for(&mut self, timeout: Duration) -> Result<MultiLease<'m>, AcquireError> {
        if let AcquireAllState::Done = self.state {
            return Err(AcquireError::TimedOut);
        }
        self.block(Some(timeout))
    }

    /// Returns the lease that this acquisition waits for, on the first key that is missing.
    /// [`Holder::key`](crate::Holder::key) is that key.
    ///
    /// Returns `None` before the acquisition has begun, and in the cases of
    /// [`Acquire::holder`](crate::Acquire::holder). A coordinating node blocks for the nodes of all
    /// keys, and returns the first lease with another owner number, or else the last one.
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::holder`](crate::LockManager::holder).
    pub fn holder(&self) -> Result<Option<Holder>, ValidateError> {
        match &self.state {
            AcquireAllState::Underway(underway) => underway.next.holder(),
            AcquireAllState::Gathering(Gathering {
                held,
                waiter: Some(waiter),
                ..
            }) if !self.engine.is_closed() && !waiter.is_answered() => {
                super::distributed::obstacle(self.engine.get(), self.keys[*held].0)
            }
            AcquireAllState::Coordinated(_) => self.holder_elsewhere(),
            _ => Ok(None),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn block(&mut self, timeout: Option<Duration>) -> Result<MultiLease<'m>, AcquireError> {
        match self.grant_fast() {
            Some(set) => Ok(self.guard_of(set)),
            None => self.block_slow(timeout),
        }
    }

    #[inline(never)]
    fn block_slow(&mut self, timeout: Option<Duration>) -> Result<MultiLease<'m>, AcquireError> {
        let engine = self.engine.clone();
        if timeout.is_some() && engine.get().coordinator().is_some() {
            self.begin_coordinated(Patience::Endless);
        }
        // `None` if the sum overflows: then there is no limit.
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let answer = block_on(self, deadline, Some(engine.get()));
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Grants all keys at once, if this is the first attempt and none of them is in use. The caller
    /// gives the result to a guard.
    #[inline(never)]
    fn grant_fast(&mut self) -> Option<SlotInSession> {
        if !matches!(self.state, AcquireAllState::Untried) {
            return None;
        }
        // The old states have nothing to drop.
        std::mem::forget(std::mem::replace(&mut self.state, AcquireAllState::Done));
        let plain = self.plain(Key::from_raw(0));
        let granted = if self.engine.is_closed() {
            None
        } else {
            self.engine
                .get()
                .sessions()
                .grant_set(&plain, &mut self.keys)
        };
        let state = match granted {
            Some((set, held)) if held == self.keys.len() => return Some(set),
            Some((set, held)) => AcquireAllState::Gathering(Gathering {
                set: self.deferred(set),
                held,
                waiter: None,
            }),
            None => AcquireAllState::NeedsSession,
        };
        std::mem::forget(std::mem::replace(&mut self.state, state));
        None
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn deferred(&self, set: SlotInSession) -> DeferredSet<'m> {
        DeferredSet {
            engine: self.engine.clone(),
            record: Some(set),
            unwinding: std::thread::panicking(),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn guard_of(&mut self, set: SlotInSession) -> MultiLease<'m> {
        MultiLease {
            backing: Backing::Deferred(self.deferred(set)),
            owner: self.owner,
            held: std::mem::take(&mut self.keys),
        }
    }

    /// Takes the next keys for a record, and returns it when it has all. `None` if the acquisition
    /// goes on in a session.
    #[inline(never)]
    fn gather(&mut self, context: &Context<'_>) -> Poll<Option<SlotInSession>> {
        let engine = self.engine.get();
        let plain = self.plain(Key::from_raw(0));
        let AcquireAllState::Gathering(gathering) = &mut self.state else {
            return Poll::Ready(None);
        };
        let set = gathering.set.record.expect("it leaves with this state");
        loop {
            let before = gathering.held;
            let (key, token) = &mut self.keys[before];
            if let Some(waiter) = &gathering.waiter {
                // The answer is read first: a waiter that has one enters no session any more.
                let is_pending = waiter.poll_answered(context).is_pending();
                if waiter.record().is_none() {
                    break;
                }
                if is_pending {
                    if engine.sessions().keep_set(set) {
                        return Poll::Pending;
                    }
                    self.state = AcquireAllState::NeedsSession;
                    return Poll::Ready(None);
                }
                let Some(acquired) = waiter.answer.take_if(|_| true) else {
                    break;
                };
                *token = FencingToken::granted(acquired.token);
                if let Some(waiter) = gathering.waiter.take() {
                    waiter.recycle();
                }
                gathering.held += 1;
            } else {
                let plain = &PlainRequest { key: *key, ..plain };
                let request = (plain, Mode::Exclusive, WaitPolicy::ForNoSlot);
                let mut waker = Some(context.waker().clone());
                let joined = engine.queues().join_for_set(plain, |hash, now| {
                    let at = (hash, now);
                    let waiter = Waiter::spare(request, (None, false), Some(set), at, waker.take());
                    Some(Arc::clone(gathering.waiter.insert(waiter)))
                });
                if joined.is_some() {
                    if gathering.held > 0 {
                        engine.waits().begin_set(set);
                    }
                    return Poll::Pending;
                }
                // The key may have been released meanwhile.
            }
            let rest = &mut self.keys[gathering.held..];
            match engine.sessions().extend_set(set, &plain, rest) {
                Some(more) if more == rest.len() => {
                    gathering.set.record = None;
                    self.state = AcquireAllState::Done;
                    return Poll::Ready(Some(set));
                }
                Some(more) if gathering.held + more > before => gathering.held += more,
                _ => break,
            }
        }
        let waiter = gathering.waiter.take();
        gathering.set.record = None;
        let held = gathering.held;
        self.go_on_in_session(set, held, waiter);
        Poll::Ready(None)
    }

    /// Makes the session of a record with so many keys. `waiter` waits for the next one.
    #[cold]
    fn go_on_in_session(&mut self, set: SlotInSession, held: usize, waiter: Option<Arc<Waiter>>) {
        let core = self.engine.get().sessions().session_of_set(set);
        let session = Session::new(self.engine.clone(), core).kept_open();
        let mut next = self.ask(&session, held);
        if let Some(waiter) = waiter {
            next = next.with_waiter(waiter);
        }
        self.state = AcquireAllState::Underway(Box::new(Underway {
            next,
            held: self.keys[..held].to_vec(),
            session,
            set: Some(self.deferred(set)),
        }));
    }

    /// Returns the same acquisition without the borrow of the manager, for a task of its own.
    ///
    /// If it has begun already, it releases its keys and starts over.
    pub fn into_owned(mut self) -> AcquireAll<'static> {
        self.state = AcquireAllState::Done;
        AcquireAll {
            names: std::mem::take(&mut self.names),
            engine: self.engine.to_owned_ref(),
            keys: std::mem::take(&mut self.keys),
            owner: self.owner,
            ttl: self.ttl,
            max_hold: self.max_hold,
            state: self.first_state(),
        }
    }

    /// Acquires the keys one by one in a session, or by the coordinator.
    fn poll_slow(&mut self, context: &Context<'_>) -> Poll<Result<MultiLease<'m>, AcquireError>> {
        if self.engine.get().coordinator().is_some() {
            return self.poll_coordinated(context);
        }
        'anew: loop {
            let (mut underway, begins) =
                match std::mem::replace(&mut self.state, AcquireAllState::Done) {
                    AcquireAllState::Coordinated(_) | AcquireAllState::Done => {
                        return Poll::Pending;
                    }
                    AcquireAllState::Underway(underway) => (underway, false),
                    AcquireAllState::Untried
                    | AcquireAllState::Gathering(_)
                    | AcquireAllState::NeedsSession => match self.begin() {
                        Ok(underway) => (Box::new(underway), true),
                        Err(error) => return self.finish(Err(error)),
                    },
                };
            let engine = self.engine.get();
            if !begins && !engine.sessions().keep_gathering(underway.session.core()) {
                self.state = AcquireAllState::NeedsSession;
                continue;
            }
            if !underway.held.is_empty() {
                engine.waits().refuse_slot_of_set(underway.session.core());
            }
            while underway.held.len() < self.keys.len() {
                match underway.next.poll_lease_slow(context) {
                    Poll::Pending => {
                        if begins {
                            // From now on, the manager wakes the future to see if it is still
                            // polled.
                            engine.sessions().set_timer(underway.session.core());
                        }
                        self.state = AcquireAllState::Underway(underway);
                        return Poll::Pending;
                    }
                    // Either the authority was lost, and all keys with it, or the thread was paused
                    // for a TTL.
                    Poll::Ready(Err(AcquireError::SessionOver)) => {
                        self.state = AcquireAllState::NeedsSession;
                        continue 'anew;
                    }
                    Poll::Ready(Err(error)) => return self.finish(Err(error)),
                    Poll::Ready(Ok(lease)) => {
                        // The session holds the lease.
                        let key = lease.key();
                        underway.held.push((key, lease.detach()));
                        let at = underway.held.len();
                        underway.next = self.ask(&underway.session, at);
                    }
                }
            }
            match self.complete(*underway) {
                Ok(Some(all)) => return self.finish(Ok(all)),
                Err(error) => return self.finish(Err(error)),
                // The session has released the remaining keys, and all are acquired again.
                Ok(None) => self.state = AcquireAllState::NeedsSession,
            }
        }
    }

    fn begin(&self) -> Result<Underway<'m>, AcquireError> {
        if self.engine.is_closed() {
            return Err(AcquireError::Closed);
        }
        let engine = self.engine.get();
        // Only this future has the session, and its drop ends it.
        let core = engine.sessions().open(self.owner, self.ttl, true)?;
        let session = Session::new(self.engine.clone(), core);
        Ok(Underway {
            next: self.ask(&session, 0),
            held: Vec::with_capacity(self.keys.len()),
            session,
            set: None,
        })
    }

    #[inline]
    fn plain(&self, key: Key) -> PlainRequest {
        PlainRequest {
            key,
            owner: self.owner,
            ttl: self.ttl,
            at_least: Token::NONE,
        }
    }

    /// Returns the acquisition of the key at index `at`.
    fn ask(&self, session: &Session<'m>, at: usize) -> Acquire<'m> {
        let key = self.keys.get(at).map_or(Key::from_raw(0), |key| key.0);
        let mut request = AcquireRequest::plain(self.plain(key));
        request.name = self.names.of(key);
        request.session = Some(Arc::clone(session.core()));
        request.waits = WaitPolicy::ForNoSlot;
        Acquire::of_request(self.engine.clone(), request)
    }

    /// Sets the deadline, once all keys are held. Returns `None` if one of them has been revoked
    /// meanwhile.
    fn complete(&self, underway: Underway<'m>) -> Result<Option<MultiLease<'m>>, AcquireError> {
        let engine = self.engine.get();
        let Underway {
            session, held, set, ..
        } = underway;
        debug_assert_eq!(held.len(), self.keys.len(), "all keys are held");
        let now = engine.time.now();
        let term = engine.authority().term_end_of(session.core());
        let cap = (self.max_hold).map(|max_hold| engine.sessions().cap_after(max_hold));
        let deadline = match engine.terms().deadline_within(term, now, self.ttl) {
            Ok(deadline) => cap.map_or(deadline, |cap| deadline.min(cap)),
            // The acquisition starts over, and waits for the authority with its first key, or fails
            // there.
            Err(BadTtl::NoAuthority) if !held.is_empty() => return Ok(None),
            Err(bad) => return Err(self.plain(Key::from_raw(0)).refused(Some(bad))),
        };
        if !session.core().book.lock().seal(held.len()) {
            return Ok(None);
        }
        // This comes after the limit was read. If the authority is lost in between, the session is
        // over.
        if !session
            .core()
            .set_deadline(engine.time.tick_of(now), deadline)
        {
            return Ok(None);
        }
        if !distributed::note_complete(engine, &session, &held) {
            return Ok(None);
        }
        // Until now, the timer was set near the end of the manager's time.
        match cap {
            Some(cap) => engine.renew_session_until(session.core(), cap),
            None => engine.sessions().set_timer(session.core()),
        }
        Ok(Some(MultiLease {
            backing: set.map_or(Backing::Session(session), Backing::Deferred),
            owner: self.owner,
            held,
        }))
    }

    fn finish(
        &mut self,
        result: Result<MultiLease<'m>, AcquireError>,
    ) -> Poll<Result<MultiLease<'m>, AcquireError>> {
        self.state = AcquireAllState::Done;
        Poll::Ready(result)
    }
}

impl<'m> Future for AcquireAll<'m> {
    type Output = Result<MultiLease<'m>, AcquireError>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let set = match self.grant_fast() {
            None => ready!(self.gather(context)),
            set => set,
        };
        match set {
            Some(set) => Poll::Ready(Ok(self.guard_of(set))),
            None => self.poll_slow(context),
        }
    }
}

impl fmt::Debug for AcquireAll<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AcquireAll")
            .field(
                "keys",
                &self.keys.iter().map(|key| key.0).collect::<Vec<_>>(),
            )
            .field("owner", &self.owner)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}
