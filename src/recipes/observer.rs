//! Observing an election: how changes of the leader become known.
//!
//! The manager reports the end of a lease to its holder only. So an observer of an election holds a
//! lease too, a *watch*: a shared lease on a companion key. Each change of the leadership revokes
//! all watches. Like a watch of `ZooKeeper`, it reports one change, and is placed before the leader
//! is looked up:
//!
//! ```text
//!   observer                          candidate
//!   place a watch  (1)                is granted the key  (a)
//!   look up the leader  (2)           revoke the watches  (b)
//!   sleep until the watch is over
//! ```
//!
//! If (1) comes before (b), the watch is revoked and the observer reads the leader again. If (1)
//! comes after (b), then (2) comes after (a), and sees the new leader. Either way, the observer
//! sees the newest leader.
//!
//! A leader that dies revokes no watch. So a watch ends with the lease of the leader that was seen,
//! and no later than [`RECHECK`] after it was placed. That also bounds the delay if a lease on the
//! key is granted, released or revoked without the election.
//!
//! On a coordinating node, an observer's request waits on the node of the key instead
//! (`node/server/watches.rs`).

use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::election::{Election, Leader};
use super::keys::{holders_of, unanswered, unknown};
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{GuardFuture, KeyResult, SeenHolder};
use crate::manager::Acquire;
use crate::manager::by_key::Named;
use crate::manager::engine_ref::EngineRef;
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::queue::{AcquireRequest, PlainRequest};
use crate::types::Token;
use crate::{AcquireError, Lease, Lost, OwnerId};

/// The longest time for which an observer relies on its watch, on the manager's clock.
const RECHECK: Duration = Duration::from_secs(1);

/// # Following the leader
impl Election {
    /// Returns an observer that follows the leader from now on.
    #[must_use]
    pub fn observe(&self) -> Observer {
        Observer::new(self)
    }
}

/// A watch: at its end the observer reads the leader again.
#[derive(Debug)]
struct Watch {
    over: Lost,
    /// Released when the observer is dropped.
    _lease: Lease<'static>,
}

impl Watch {
    /// Places a watch that ends with the leader's lease, or after a second.
    fn place(election: &Election, leader: Option<&Leader>) -> Result<Self, AcquireError> {
        let ttl = leader.map_or(RECHECK, |leader| leader.remaining.min(RECHECK));
        let lease = match Self::acquire(election, ttl) {
            Err(AcquireError::TtlTooShort { min, .. }) => Self::acquire(election, min)?,
            Err(AcquireError::TtlTooLong { max, .. }) => Self::acquire(election, max)?,
            placed => placed?,
        };
        Ok(Self {
            over: lease.lost(),
            _lease: lease.into_owned(),
        })
    }

    /// Takes a shared lease on the key that the election revokes at each change of its leader.
    fn acquire(election: &Election, ttl: Duration) -> Result<Lease<'_>, AcquireError> {
        let plain = PlainRequest {
            key: election.watched,
            owner: OwnerId(0),
            ttl,
            at_least: Token::NONE,
        };
        let engine = EngineRef::Borrowed(election.locks.engine(), None);
        let mut request = AcquireRequest::plain(plain);
        request.name = engine.get().shards().pin(plain.key, &plain.key);
        Acquire::of_request(engine, request).shared().try_now_slow()
    }
}

/// The parts of a leader whose change is reported. A transfer changes the owner, and keeps the
/// token.
fn identity(leader: Option<&Leader>) -> SeenHolder {
    leader.map_or_default(|own| (own.token.to_token(), own.owner, own.value.clone()))
}

/// The last leader that an observer has returned.
#[derive(Debug)]
struct Reported(SeenHolder);

impl Reported {
    /// No lease has the token 0 and an owner, so the first lookup finds a change.
    const NOTHING: Self = Self((Token::NONE, OwnerId(1), None));

    /// Notes that leader, and returns `true` if it is news. The caller then has to report it.
    fn update(&mut self, leader: Option<&Leader>) -> bool {
        let before = std::mem::replace(&mut self.0, identity(leader));
        before != self.0
    }
}

/// Follows the leader of an election, made by [`Election::observe`].
///
/// An observer returns the newest leader, not each one: a leader between two reads may be skipped.
/// The tokens that it returns never fall. After the last change, it returns the leader since then.
///
/// A change is reported:
///
/// - at once after a campaign, a resignation, [`Election::depose`], or a new
///   [value](super::Leadership::set_value) of the leader;
/// - within a tick of the deadline if the leader's lease expires, provided that the driver thread
///   is scheduled, or [`advance`](crate::LockManager::advance) is called;
/// - within a second if a lease on the key is granted, transferred, released, revoked or given a
///   value without the election.
///
/// A coordinating node is told of each change at once, by the node of the key.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
/// use tenure::recipes::Election;
///
/// let election = Election::new(&LockManager::new(), "indexer");
/// let mut observer = election.observe();
/// assert_eq!(observer.wait()?, None, "the first answer comes at once");
///
/// let leadership = election.campaign(1, Duration::from_secs(10)).wait()?;
/// assert_eq!(observer.wait()?.map(|leader| leader.token), Some(leadership.token()));
/// drop(leadership);
/// assert_eq!(observer.wait()?, None);
/// # Ok::<(), tenure::AcquireError>(())
/// ```
#[derive(Debug)]
pub struct Observer {
    election: Election,
    reported: Reported,
    watch: Option<Watch>,
    /// On a coordinating node, this takes the place of a watch.
    lookup: LeaderLookup,
}

/// The lookup of the next leader on the node of the key, while it is under way.
#[derive(Default)]
struct LeaderLookup(AssertUnwindSafe<Option<GuardFuture<'static, KeyResult>>>);

impl fmt::Debug for LeaderLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lookup").field(&self.0.is_some()).finish()
    }
}

impl Observer {
    pub(super) fn new(election: &Election) -> Self {
        Self {
            election: election.clone(),
            reported: Reported::NOTHING,
            watch: None,
            lookup: LeaderLookup::default(),
        }
    }

    /// Returns a future that resolves when the leader or its value differs from the last one
    /// returned, or when there is no leader any more. The first future resolves at once.
    ///
    /// # Errors
    ///
    /// [`AcquireError::CapacityExceeded`] if the manager has no capacity for the lease of an
    /// observer. With a [`reservation`](crate::Builder::reservation),
    /// [`AcquireError::AuthorityLost`] and [`AcquireError::TokensNotReserved`] while the manager
    /// can't grant leases. Call it again once
    /// [`wait_for_authority`](crate::LockManager::wait_for_authority) returns `true`.
    ///
    /// On a coordinating node, [`AcquireError::Unanswered`] if the node of the key does not answer.
    /// On another node, [`AcquireError::NotServed`] unless it serves the key. These may come at
    /// once, so pause before the next call.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. The next one reports the same change.
    pub fn changed(&mut self) -> Changed<'_> {
        Changed(self)
    }

    /// Blocks the thread until the leader changes, as [`changed`](Self::changed) does for a task.
    ///
    /// # Errors
    ///
    /// Those of [`changed`](Self::changed).
    pub fn wait(&mut self) -> Result<Option<Leader>, AcquireError> {
        self.wait_timeout(Duration::MAX)
    }

    /// Blocks the thread until the leader changes, for up to `timeout` of real time. The observer
    /// goes on watching at the timeout.
    ///
    /// # Errors
    ///
    /// Those of [`changed`](Self::changed), and [`AcquireError::TimedOut`].
    pub fn wait_timeout(&mut self, timeout: Duration) -> Result<Option<Leader>, AcquireError> {
        // `None` if the sum overflows: then there is no limit.
        self.block(Instant::now().checked_add(timeout))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), until `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(&mut self, deadline: Instant) -> Result<Option<Leader>, AcquireError> {
        self.block(Some(deadline))
    }

    /// Looks the leader up, and returns it if it has changed. Never waits for a change.
    ///
    /// On a coordinating node it blocks for the answer, like [`Election::leader`]. So it finds a
    /// change whose report is still on its way.
    ///
    /// # Errors
    ///
    /// Those of [`changed`](Self::changed), and [`AcquireError::TimedOut`] if there is no change.
    pub fn try_now(&mut self) -> Result<Option<Leader>, AcquireError> {
        blocking(self.try_with(WaitForAnswer::Block))
    }

    /// Like [`try_now`](Self::try_now), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn try_async(&mut self) -> Result<Option<Leader>, AcquireError> {
        self.try_with(WaitForAnswer::Yield).await
    }

    async fn try_with(&mut self, wait: WaitForAnswer) -> Result<Option<Leader>, AcquireError> {
        let key = [self.election.key()];
        let holder = holders_of(&self.election.locks, &key, wait).await?.pop();
        let found = holder.flatten().map(Leader::from);
        // Its answer may be older than this one.
        *self.lookup.0 = None;
        let is_news = self.reported.update(found.as_ref());
        is_news.then_some(found).ok_or(AcquireError::TimedOut)
    }

    fn block(&mut self, deadline: Option<Instant>) -> Result<Option<Leader>, AcquireError> {
        let engine = self.election.locks.engine().share();
        let changed = block_on(self.changed(), deadline, Some(&engine));
        changed.unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Polls the next change on a coordinating node.
    fn poll_elsewhere(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Leader>, AcquireError>> {
        let engine = self.election.locks.engine();
        let coordinator = engine.coordinator().ok_or(AcquireError::Closed)?;
        loop {
            let lookup = if let Some(lookup) = &mut *self.lookup.0 {
                lookup
            } else {
                let named = Named {
                    key: self.election.key(),
                    bytes: None,
                };
                let target = named.target(engine, coordinator);
                let target = target.ok_or(AcquireError::Unroutable)?;
                let seen = self.reported.0.clone();
                self.lookup.0.insert(coordinator.await_change(target, seen))
            };
            let reply = ready!(lookup.as_mut().poll(context));
            *self.lookup.0 = None;
            let found = reply.map_err(unanswered)?.leases.pop().map(Leader::from);
            if self.reported.update(found.as_ref()) {
                return Poll::Ready(Ok(found));
            }
        }
    }

    /// Polls the next change on any other manager. While it is pending, a watch is in place that is
    /// older than the last read of the leader.
    fn poll_here(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Leader>, AcquireError>> {
        loop {
            let found = self.election.leader().map_err(unknown)?;
            if self.reported.update(found.as_ref()) {
                return Poll::Ready(Ok(found));
            }
            if let Some(watch) = &mut self.watch {
                ready!(Pin::new(&mut watch.over).poll(context));
            }
            self.watch = None;
            self.watch = Some(Watch::place(&self.election, found.as_ref())?);
        }
    }
}

/// A future that resolves to the next leader, made by [`Observer::changed`].
#[derive(Debug)]
#[must_use = "it tells nothing until it is awaited"]
pub struct Changed<'o>(&'o mut Observer);

impl Future for Changed<'_> {
    type Output = Result<Option<Leader>, AcquireError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.0.election.locks.engine().coordinator().is_some() {
            self.0.poll_elsewhere(context)
        } else {
            self.0.poll_here(context)
        }
    }
}
