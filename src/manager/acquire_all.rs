//! Acquiring several keys, all or nothing.
//!
//! All callers acquire their keys one after the other, in the order of the keys' identities. So two
//! callers that want the same keys can't each hold a key that the other one waits for (Havender,
//! 1968). The keys are held in a session of their own. It gets its deadline when the last key has
//! been granted: one deadline for all.
//!
//! If no key is in use, all are granted at once, and the session is made only when something needs
//! it (`engine/session/deferred.rs`).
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

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::coordinator;
use crate::engine::Member;
use crate::engine::Op;
use crate::engine::block_on::block_on;
use crate::engine::ticks::BadTtl;
use crate::error::{AcquireError, RenewError, SessionError};
use crate::manager::Lost;
use crate::manager::Session;
use crate::manager::coordinated::{self, Pending};
use crate::manager::durable::{Durable, Losses};
use crate::manager::engine_ref::EngineRef;
use crate::manager::lease::bad_ttl;
use crate::manager::remote::{Wait, blocking};
use crate::manager::{Acquire, LockManager};
use crate::queue::{PlainRequest, Request, WaitPolicy};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::table::{self, BY_TOKEN, InSession};
use crate::types::{FencingToken, Key, Mode, OwnerId, Timestamp, ToKey};

impl LockManager {
    /// Waits until all `keys` are free, and then acquires all of them for `owner`: all or nothing.
    ///
    /// Returns an [`AcquireAll`]: `.await` it, or block with [`AcquireAll::wait_timeout`]. The
    /// result is one guard with one deadline, which counts from the last grant, and a fencing token
    /// for each key.
    ///
    /// Every call acquires its keys in the same internal order, whatever the order of `keys`. So
    /// callers of this method never deadlock with each other.
    ///
    /// Keys that have been granted are held while others are missing, however long that takes, so
    /// bound the wait. Meanwhile the future is woken three times in a TTL. If it is not polled for
    /// a TTL, all its keys are free for others, and it starts over when it is polled again. If one
    /// of its keys is revoked meanwhile, it gives all of them back and starts over. To others, its
    /// keys seem to be held for a full TTL from the moment at which they ask.
    ///
    /// Does not wait for capacity under [`max_keys`](crate::Builder::max_keys): two callers that
    /// have half of their slots each would wait for each other.
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire), and
    /// [`CapacityExceeded`](AcquireError::CapacityExceeded) if there is no capacity for one of the
    /// keys. [`Deadlock`](AcquireError::Deadlock) if `owner` holds one of the keys already, unless
    /// by an `acquire_all` of another thread or task, which is waited for. After an error, the
    /// acquisition holds none of the keys.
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
    pub fn acquire_all<K: ToKey>(
        &self,
        keys: impl IntoIterator<Item = K>,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> AcquireAll<'_> {
        let (seed, mut names) = (&self.engine.seed, Vec::new());
        let given = keys.into_iter();
        let mut keys = Vec::with_capacity(given.size_hint().0);
        for asked in given {
            let key = asked.to_key(seed);
            if let Some(name) = self.engine.shards().name_of(key, &asked) {
                names.push((key, name));
            }
            keys.push((key, FencingToken::MIN));
        }
        keys.sort_unstable_by_key(|key| key.0);
        keys.dedup_by_key(|key| key.0);
        names.sort_unstable_by_key(|name| name.0);
        AcquireAll {
            engine: EngineRef::Borrowed(&self.engine, None),
            keys,
            names,
            owner: owner.into(),
            ttl,
            state: State::Untried,
            thread: None,
        }
    }
}

/// A pending acquisition of several keys, made by
/// [`LockManager::acquire_all`](crate::LockManager::acquire_all): a future that resolves to the
/// [`MultiLease`].
///
/// # Cancel safety
///
/// May be dropped at any time. All keys that have been granted are then released.
#[must_use = "an acquisition does nothing until it is awaited or waited for"]
pub struct AcquireAll<'m> {
    engine: EngineRef<'m>,
    /// Sorted, without duplicates, and with space for their tokens.
    keys: Vec<(Key, FencingToken)>,
    /// Sorted. Empty unless the manager keeps names.
    names: Vec<(Key, table::Pin)>,
    owner: OwnerId,
    ttl: Duration,
    state: State<'m>,
    /// The number of the thread that blocks on it. A task is known by the address of its waker
    /// instead.
    thread: Option<usize>,
}

enum State<'m> {
    Untried,
    /// The keys have to be acquired one by one.
    New,
    Under(Box<Underway<'m>>),
    Coordinated(Pending<(Arc<coordinator::Holder>, Vec<FencingToken>)>),
    Done,
}

/// Some keys are held, and the acquisition waits for one. The fields are dropped in this order.
struct Underway<'m> {
    next: Acquire<'m>,
    held: Vec<(Key, FencingToken)>,
    session: Session<'m>,
}

impl<'m> AcquireAll<'m> {
    /// Blocks the thread until all keys are granted.
    ///
    /// # Errors
    ///
    /// See [`LockManager::acquire_all`](crate::LockManager::acquire_all).
    pub fn wait(mut self) -> Result<MultiLease<'m>, AcquireError> {
        self.block(None)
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
        if self.engine.get().coordinator().is_some()
            && timeout.is_zero()
            && matches!(self.state, State::Untried)
        {
            let granted = self.coordinate(false).block(self.engine.get());
            return Ok(self.guard(granted.map_err(super::as_timeout)?));
        }
        self.block(Some(timeout))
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
        if let State::Done = self.state {
            return Err(AcquireError::TimedOut);
        }
        self.block(Some(timeout))
    }

    /// Returns the lease that this acquisition waits for, on the first key that is missing.
    /// [`Holder::key`](crate::Holder::key) is that key.
    ///
    /// Returns `None` before the acquisition has begun, and in the cases of
    /// [`Acquire::holder`](crate::Acquire::holder).
    #[must_use]
    pub fn holder(&self) -> Option<Holder> {
        match &self.state {
            State::Under(underway) => underway.next.holder(),
            _ => None,
        }
    }

    fn block(&mut self, timeout: Option<Duration>) -> Result<MultiLease<'m>, AcquireError> {
        // Counts down, so that no waker has such an address. A thread's own addresses pass to later
        // threads.
        static NEXT: AtomicUsize = AtomicUsize::new(usize::MAX);
        thread_local!(static THREAD: usize = NEXT.fetch_sub(1, Ordering::Relaxed));
        let caller = *self.thread.insert(THREAD.with(|number| *number));
        if let Some(all) = self.grant_fast(caller) {
            return Ok(all);
        }
        let engine = self.engine.clone();
        // `None` if the sum overflows: then there is no limit.
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let answer = block_on(self, deadline, Some(engine.get()));
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Grants all keys at once, if this is the first attempt and none of them is in use.
    #[inline]
    fn grant_fast(&mut self, caller: usize) -> Option<MultiLease<'m>> {
        if !matches!(self.state, State::Untried) {
            return None;
        }
        self.state = State::New;
        if self.engine.is_closed() {
            return None;
        }
        let (plain, sessions) = (self.plain(Key::from_raw(0)), self.engine.get().sessions());
        let record = sessions.grant_set(&plain, &mut self.keys, caller)?;
        self.state = State::Done;
        let set = DeferredSet {
            engine: self.engine.clone(),
            record: Some(record),
            unwinding: std::thread::panicking(),
        };
        Some(MultiLease {
            backing: Backing::Deferred(set),
            owner: self.owner,
            held: std::mem::take(&mut self.keys),
        })
    }

    /// Returns the same acquisition without the borrow of the manager, for a task of its own.
    ///
    /// If it has begun already, it releases its keys and starts over.
    pub fn into_owned(mut self) -> AcquireAll<'static> {
        self.state = State::Done;
        AcquireAll {
            names: std::mem::take(&mut self.names),
            engine: self.engine.to_owned_ref(),
            keys: std::mem::take(&mut self.keys),
            owner: self.owner,
            ttl: self.ttl,
            state: State::Untried,
            thread: None,
        }
    }

    fn begin(&self, caller: usize) -> Result<Underway<'m>, AcquireError> {
        if self.engine.is_closed() {
            return Err(AcquireError::Closed);
        }
        let engine = self.engine.get();
        // Only this future has the session, and its drop ends it.
        let core = engine.sessions().open(self.owner, self.ttl, true)?;
        core.book.lock().caller = Some(caller);
        let session = Session::new(self.engine.clone(), core);
        self.refuse_own(0..self.keys.len(), caller)?;
        Ok(Underway {
            next: self.ask(&session, 0),
            held: Vec::with_capacity(self.keys.len()),
            session,
        })
    }

    /// Fails if the owner holds one of the keys at these indices: it would wait for itself.
    fn refuse_own(&self, indices: Range<usize>, caller: usize) -> Result<(), AcquireError> {
        let mut keys = self.keys.get(indices).into_iter().flatten();
        keys.try_for_each(|key| {
            self.engine
                .get()
                .queues()
                .refuse_own(self.plain(key.0), caller)
        })
    }

    fn plain(&self, key: Key) -> PlainRequest {
        PlainRequest {
            key,
            owner: self.owner.0,
            ttl: self.ttl,
            at_least: 0,
        }
    }

    /// Returns the acquisition of the key at index `at`.
    fn ask(&self, session: &Session<'m>, at: usize) -> Acquire<'m> {
        let key = self.keys.get(at).map_or(Key::from_raw(0), |key| key.0);
        let name = self.names.binary_search_by_key(&key, |name| name.0).ok();
        let mut request = Request::plain(self.plain(key));
        request.name = name.map(|at| self.names[at].1.clone());
        request.session = Some(Arc::clone(session.core()));
        request.waits = WaitPolicy::ForNoSlot;
        Acquire::of_request(self.engine.clone(), request)
    }

    /// Sets the deadline, once all keys are held. Returns `None` if one of them has been revoked
    /// meanwhile.
    fn complete(&self, underway: Underway<'m>) -> Result<Option<MultiLease<'m>>, AcquireError> {
        let engine = self.engine.get();
        let Underway { session, held, .. } = underway;
        let now = engine.time.now();
        let term = engine.authority().term_end_of(session.core());
        let deadline = match engine.terms().deadline_within(term, now, self.ttl) {
            Ok(deadline) => deadline,
            // The acquisition starts over, and waits for the authority with its first key, or fails
            // there.
            Err(BadTtl::NoAuthority) => return Ok(None),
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
        // A journal's delta has left them out until now.
        for (key, _) in &held {
            engine.note_renewal(*key);
        }
        // An export leaves out the keys of an unfinished set. It records them before it reads the
        // session.
        let noted = session.core().moved();
        if noted
            .iter()
            .any(|lease| engine.shards().is_exported(lease.0))
        {
            return Ok(None);
        }
        // Until now, the timer was set near the end of the manager's time.
        engine.sessions().set_timer(session.core());
        Ok(Some(MultiLease {
            backing: Backing::Session(session),
            owner: self.owner,
            held,
        }))
    }

    fn finish(
        &mut self,
        result: Result<MultiLease<'m>, AcquireError>,
    ) -> Poll<Result<MultiLease<'m>, AcquireError>> {
        self.state = State::Done;
        Poll::Ready(result)
    }
}

/// On a coordinating node.
impl<'m> AcquireAll<'m> {
    #[cold]
    fn coordinate(&self, may_wait: bool) -> Pending<(Arc<coordinator::Holder>, Vec<FencingToken>)> {
        let engine = self.engine.get();
        let mut request =
            coordinated::lease_request(&self.plain(Key::from_raw(0)), Mode::Exclusive);
        request.may_wait = may_wait;
        let targets = self
            .keys
            .iter()
            .map(|key| coordinated::target(engine, key.0, table::Given::Pinned));
        let targets: Result<Vec<_>, _> =
            coordinated::check(engine, self.ttl, request.mode).and_then(|()| targets.collect());
        let coordinator = engine.coordinator().cloned().ok_or(AcquireError::Closed);
        Pending::new(async move { coordinator?.acquire_all(&targets?, &request).await })
    }

    fn guard(
        &self,
        (holder, tokens): (Arc<coordinator::Holder>, Vec<FencingToken>),
    ) -> MultiLease<'m> {
        MultiLease {
            backing: Backing::Coordinated(CoordinatedSet {
                engine: self.engine.clone(),
                holder,
            }),
            owner: self.owner,
            held: self.keys.iter().map(|key| key.0).zip(tokens).collect(),
        }
    }

    #[cold]
    #[inline(never)]
    fn poll_coordinated(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Result<MultiLease<'m>, AcquireError>> {
        if let State::New = self.state {
            self.state = State::Coordinated(self.coordinate(true));
        }
        let State::Coordinated(pending) = &mut self.state else {
            return Poll::Pending;
        };
        let granted = std::task::ready!(pending.poll(context));
        self.finish(granted.map(|granted| self.guard(granted)))
    }
}

impl<'m> Future for AcquireAll<'m> {
    type Output = Result<MultiLease<'m>, AcquireError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let caller = self.thread.unwrap_or(context.waker().data().addr());
        if let Some(all) = self.grant_fast(caller) {
            return Poll::Ready(Ok(all));
        }
        if self.engine.get().coordinator().is_some() {
            return self.poll_coordinated(context);
        }
        'anew: loop {
            let (mut underway, begins) = match std::mem::replace(&mut self.state, State::Done) {
                State::Coordinated(_) | State::Done => return Poll::Pending,
                State::Under(underway) => (underway, false),
                State::Untried | State::New => match self.begin(caller) {
                    Ok(underway) => (Box::new(underway), true),
                    Err(error) => return self.finish(Err(error)),
                },
            };
            let engine = self.engine.get();
            if !begins && !engine.sessions().keep_gathering(underway.session.core()) {
                self.state = State::New;
                continue;
            }
            while underway.held.len() < self.keys.len() {
                match Pin::new(&mut underway.next).poll(context) {
                    Poll::Pending => {
                        if begins {
                            // From now on, the manager wakes the future to see if it is still
                            // polled.
                            engine.sessions().set_timer(underway.session.core());
                        }
                        self.state = State::Under(underway);
                        return Poll::Pending;
                    }
                    // Either the authority was lost, and all keys with it, or the thread was paused
                    // for a TTL.
                    Poll::Ready(Err(AcquireError::SessionOver)) => {
                        self.state = State::New;
                        continue 'anew;
                    }
                    Poll::Ready(Err(error)) => return self.finish(Err(error)),
                    Poll::Ready(Ok(lease)) => {
                        // The session holds the lease.
                        let key = lease.key();
                        underway.held.push((key, lease.detach()));
                        let at = underway.held.len();
                        // The owner may have got the next key during the wait.
                        if !begins && let Err(error) = self.refuse_own(at..at + 1, caller) {
                            return self.finish(Err(error));
                        }
                        underway.next = self.ask(&underway.session, at);
                    }
                }
            }
            match self.complete(*underway) {
                Ok(Some(all)) => return self.finish(Ok(all)),
                Err(error) => return self.finish(Err(error)),
                // The session has released the remaining keys, and all are acquired again.
                Ok(None) => self.state = State::New,
            }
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

/// Leases on several keys with one deadline, as one guard: dropping it releases all of them.
///
/// If one lease is revoked, replaced, transferred or released by its token, the set is lost:
/// [`is_live`](Self::is_live), [`lost`](Self::lost), [`renew`](Self::renew) and
/// [`release`](Self::release) report it. The other keys stay held until the guard is dropped or the
/// deadline passes.
#[must_use = "dropping it releases the leases"]
pub struct MultiLease<'m> {
    backing: Backing<'m>,
    owner: OwnerId,
    held: Vec<(Key, FencingToken)>,
}

/// The holder of a [`MultiLease`]'s leases. Dropping it releases them.
enum Backing<'m> {
    Session(Session<'m>),
    Deferred(DeferredSet<'m>),
    Coordinated(CoordinatedSet<'m>),
}

struct CoordinatedSet<'m> {
    engine: EngineRef<'m>,
    holder: Arc<coordinator::Holder>,
}

impl Drop for CoordinatedSet<'_> {
    fn drop(&mut self) {
        self.holder.abandon();
    }
}

/// Leases that were granted at once.
struct DeferredSet<'m> {
    engine: EngineRef<'m>,
    /// `None` once they are released.
    record: Option<InSession>,
    /// The thread was panicking already when it asked.
    unwinding: bool,
}

impl DeferredSet<'_> {
    /// Returns `false` if only the session can release the leases.
    #[inline]
    fn release_fast(&mut self) -> bool {
        let engine = &self.engine;
        let release =
            |&mut set: &mut _| !engine.is_closed() && engine.get().sessions().release_set(set);
        self.record.take_if(release).is_some()
    }

    #[cold]
    fn end(&mut self) {
        let has_failed = std::thread::panicking() && !self.unwinding;
        if self.engine.is_closed() || !has_failed && self.release_fast() {
            return;
        }
        if let Some(set) = self.record {
            let sessions = self.engine.get().sessions();
            // An error says that it has expired, which is as good.
            let _ = sessions.end_everywhere(&sessions.session_of_set(set), has_failed);
            sessions.forget_set(set);
        }
    }
}

impl Drop for DeferredSet<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.record.is_some() {
            self.end();
        }
    }
}

impl MultiLease<'_> {
    /// The session of the leases, which is made now if there is none.
    fn session(&self) -> Session<'_> {
        let (engine, core) = match &self.backing {
            Backing::Coordinated(_) => unreachable!("each caller asks the holder instead"),
            Backing::Session(session) => (session.engine_ref(), Arc::clone(session.core())),
            Backing::Deferred(DeferredSet { engine, record, .. }) => {
                let set = record.expect("a guard has its record until it is consumed");
                (engine, engine.get().sessions().session_of_set(set))
            }
        };
        Session::new(engine.clone(), core).kept_open()
    }

    /// Returns the deadline, if the leases are in force and have no session.
    fn deadline_fast(&self) -> Option<Timestamp> {
        if let Backing::Coordinated(CoordinatedSet { holder, .. }) = &self.backing {
            return Some(
                holder
                    .deadline()
                    .unwrap_or_else(|| holder.coordinator.now()),
            );
        }

        let Backing::Deferred(set) = &self.backing else {
            return None;
        };
        let (engine, now) = (set.engine.get(), set.engine.get().time.now());
        let deadline = engine.sessions().deadline_of_set(set.record?)?;
        let is_live = !set.engine.is_closed() && engine.time.is_before(now, deadline);
        (is_live && engine.time.vouches_for_all(now))
            .then(|| engine.time.start_of(deadline.min(engine.time.safe_tick())))
    }

    /// Returns the keys with their fencing tokens, in the order in which they were acquired.
    #[must_use]
    pub fn tokens(&self) -> &[(Key, FencingToken)] {
        &self.held
    }

    /// Returns the fencing token of a key, or `None` if the key is not among them.
    ///
    /// `key` is the result of [`LockManager::key`](crate::LockManager::key). Takes time in the
    /// logarithm of the number of keys.
    #[must_use]
    pub fn token(&self, key: Key) -> Option<FencingToken> {
        let at = self.held.binary_search_by_key(&key, |held| held.0).ok()?;
        Some(self.held[at].1)
    }

    /// Waits until all leases are durable, like [`Lease::durable`](crate::Lease::durable).
    pub fn durable(&self) -> Durable {
        if let Backing::Coordinated(CoordinatedSet { engine, holder }) = &self.backing {
            return Durable::coordinated(engine.get(), holder.spawn_confirm(None));
        }

        let session = self.session();
        let leases: Vec<_> = self
            .held
            .iter()
            .map(|(key, token)| (*key, token.get()))
            .collect();
        Durable::of_guard(
            session.engine_ref().get(),
            &leases,
            &[],
            session.core().deadline(),
            (Member::Guard(BY_TOKEN), Losses::Fail),
        )
    }

    /// Returns the owner that the leases were granted to.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        self.owner
    }

    /// Returns the deadline of all leases on the manager's clock: when they end unless they are
    /// renewed.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        self.deadline_fast().unwrap_or_else(|| {
            let session = self.session();
            let time = &session.engine_ref().get().time;
            // On a node the deadline says how long all keys are safe.
            let is_lost = || time.is_confined() && lost_token(&session).is_some();
            let elsewhere = blocking(session.ask_moved(Op::Check, Wait::Block)).ok();
            let elsewhere = elsewhere
                .filter(|_| !is_lost())
                .unwrap_or(time.tick_of(time.now()));
            session
                .deadline()
                .min(time.start_of(elsewhere.min(time.last_tick())))
        })
    }

    /// Returns `true` if all leases are in force; see [`Lease::is_live`](crate::Lease::is_live).
    #[must_use]
    pub fn is_live(&self) -> bool {
        if let Backing::Coordinated(CoordinatedSet { engine, holder }) = &self.backing {
            return coordinated::live_until(engine.get(), holder, Wait::Block).is_some();
        }

        if self.deadline_fast().is_some() {
            return true;
        }
        let session = self.session();
        session.is_live()
            && blocking(session.ask_moved(Op::Check, Wait::Block)).is_ok()
            && lost_token(&session).is_none()
    }

    /// Renews all leases: makes them last for `ttl` from now at least, and returns their deadline.
    ///
    /// Never shortens them. Takes constant time after the first call, whatever the number of
    /// leases. The term of a reservation applies as in [`Session::keep_alive`].
    ///
    /// # Errors
    ///
    /// Those of [`Lease::renew`](crate::Lease::renew), with the token of the lease that was lost,
    /// or else of the first key.
    pub fn renew(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        blocking(self.renew_with(ttl, Wait::Block))
    }

    /// Like [`renew`](Self::renew), but awaits the answers for locks that have
    /// [moved](crate::Node::forward_with).
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A call that was polled continues.
    pub async fn renew_async(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        self.renew_with(ttl, Wait::Yield).await
    }

    async fn renew_with(&self, ttl: Duration, wait: Wait) -> Result<Timestamp, RenewError> {
        if let Backing::Coordinated(CoordinatedSet { engine, holder }) = &self.backing {
            let (engine, token) = (
                engine.get(),
                self.held.first().map_or(FencingToken::MIN, |held| held.1),
            );
            engine
                .time
                .renewal(engine.time.now(), ttl)
                .map_err(|bad| bad_ttl(ttl, bad))?;
            return coordinated::renew(engine, holder, token, ttl, wait).await;
        }
        let session = &self.session();
        let engine = session.engine_ref();
        if engine.is_closed() {
            return Err(RenewError::Closed);
        }
        let expired =
            || lost_token(session).map_or(Ok(()), |token| Err(RenewError::Expired { token }));
        expired()?;
        let deadline = session
            .prolong(ttl, wait)
            .await
            .map_err(|bad| bad_ttl(ttl, bad))?;
        expired()?;
        deadline.map_err(|error| match error {
            SessionError::AuthorityLost => RenewError::AuthorityLost,
            SessionError::Unanswered => RenewError::Unanswered,
            SessionError::NotServed { state, epoch } => RenewError::NotServed { state, epoch },
            SessionError::Over | SessionError::Closed => RenewError::Expired {
                token: self.held.first().map_or(FencingToken::MIN, |held| held.1),
            },
        })
    }

    /// Returns a future that resolves when the first of the leases is lost. A transfer counts as
    /// [`Revoked`](crate::Loss::Revoked).
    pub fn lost(&self) -> Lost {
        if let Backing::Coordinated(CoordinatedSet { engine, holder }) = &self.backing {
            return Lost::new(holder.signal()).of(engine.get());
        }

        self.session().lost()
    }

    /// Releases all leases.
    ///
    /// # Errors
    ///
    /// Those of [`Session::close`]. [`SessionError::Over`] also if only one lease was lost before.
    #[inline]
    pub fn release(mut self) -> Result<(), SessionError> {
        if self.release_fast() {
            return Ok(());
        }
        blocking(self.release_slow(Wait::Block))
    }

    /// Like [`release`](Self::release), but awaits the answers for locks that have
    /// [moved](crate::Node::forward_with).
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// Dropping it is like dropping the guard.
    pub async fn release_async(mut self) -> Result<(), SessionError> {
        if self.release_fast() {
            return Ok(());
        }
        self.release_slow(Wait::Yield).await
    }

    #[inline]
    fn release_fast(&mut self) -> bool {
        match &mut self.backing {
            Backing::Deferred(set) => set.release_fast(),
            Backing::Coordinated(_) | Backing::Session(_) => false,
        }
    }

    async fn release_slow(&self, wait: Wait) -> Result<(), SessionError> {
        if let Backing::Coordinated(CoordinatedSet { engine, holder }) = &self.backing {
            return coordinated::await_ending(engine.get(), holder.end(), wait)
                .await
                .map_err(coordinated::session_error);
        }

        let session = self.session();
        // After the end, a lease that is over could not be distinguished from one that has ended
        // with the session.
        let checked = session.ask_moved(Op::Check, wait).await;
        session.end(wait).await?;
        checked?;
        lost_token(&session).map_or(Ok(()), |_| Err(SessionError::Over))
    }
}

/// Returns the token of a lease that was lost before the others.
fn lost_token(session: &Session<'_>) -> Option<FencingToken> {
    let (token, _) = session.core().book.lock().lost?;
    Some(FencingToken::granted(token))
}

impl fmt::Debug for MultiLease<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiLease")
            .field("held", &self.held)
            .field(
                "deadline",
                &self
                    .deadline_fast()
                    .unwrap_or_else(|| self.session().deadline()),
            )
            .finish_non_exhaustive()
    }
}
