//! Upgrades that wait for their turn: the state machine of `acquire.rs`, for an existing lease.

mod distributed;

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use self::distributed::explain;
use super::Lease;
use super::acquire::AcquireState;
use super::coordinated::{self, CoordinatedRequest, as_timeout};
use super::remote::{WaitForAnswer, blocking};
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::Patience;
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Acquired, EnterResult, PlainRequest};
use crate::types::{Mode, Token};

/// # Upgrading
impl<'m> Lease<'m> {
    /// Upgrades a shared lease to an exclusive one, once no other owner shares the key.
    ///
    /// Returns an [`Upgrade`]: `.await` it, or block with [`Upgrade::wait`]. The upgrade comes
    /// before all waiters of the key. The lease gets a new token. It then lasts for `ttl` from the
    /// upgrade, or until its old deadline if that is later. In a session, it lasts as long as the
    /// session.
    ///
    /// The shared lease stays in force meanwhile, up to its deadline, and the upgrade does not
    /// prolong it. If the other holders may take longer, renew the lease by its token
    /// ([`LockManager::renew`](crate::LockManager::renew)), or acquire it with
    /// [`auto_renew`](crate::Acquire::auto_renew).
    ///
    /// The other [holds](Self#holds) of a reentrant lease stay, with their modes and their
    /// token.
    ///
    /// An exclusive lease stays as it is.
    ///
    /// # Errors
    ///
    /// [`Deadlock`](crate::AcquireError::Deadlock) if another holder of the key already waits for
    /// its own upgrade. That upgrade can only proceed once this lease is released.
    /// [`Lapsed`](crate::AcquireError::Lapsed) if the shared lease is over. After any error, the
    /// lease is as it was.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let mut lease = locks.acquire("a", 1, ttl).shared().try_now()?;
    /// let shared = lease.token();
    /// lease.upgrade(ttl).wait()?;
    /// assert_eq!(lease.mode(), Mode::Exclusive);
    /// assert!(lease.token() > shared);
    /// lease.downgrade()?;
    /// assert_eq!(lease.mode(), Mode::Shared);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn upgrade(&mut self, ttl: Duration) -> Upgrade<'_, 'm> {
        self.upgrade_to(Mode::Exclusive, ttl)
    }

    /// Upgrades a lease to the weakest mode that covers both its own mode and `mode`.
    ///
    /// Like [`upgrade`](Self::upgrade), for the intention modes: a lease that is
    /// [`Shared`](Mode::Shared) and is asked for [`IntentionExclusive`](Mode::IntentionExclusive)
    /// becomes [`SharedIntentionExclusive`](Mode::SharedIntentionExclusive). A lease that covers
    /// `mode` already stays as it is, with its token.
    ///
    /// # Errors
    ///
    /// See [`upgrade`](Self::upgrade).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let mut table = locks.acquire("orders", 1, ttl).shared().try_now()?;
    /// table.upgrade_to(Mode::IntentionExclusive, ttl).wait()?;
    /// assert_eq!(table.mode(), Mode::SharedIntentionExclusive);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn upgrade_to(&mut self, mode: Mode, ttl: Duration) -> Upgrade<'_, 'm> {
        let engine = self.engine_ref().get();
        let lease = (self.key(), self.token().to_token());
        // A session's lease that has left and come back has a deadline of its own, which follows
        // that of the session.
        let is_in_session =
            engine.shards().has_exported() && engine.sessions().has_moved(self.owner(), lease);
        let ttl = if is_in_session {
            engine.time.shortest_ttl()
        } else {
            ttl
        };
        Upgrade::new(self, mode, ttl)
    }
}

/// A pending upgrade of a lease to a stronger mode, made by [`Lease::upgrade`] or
/// [`Lease::upgrade_to`].
///
/// It has the same calls to wait, to try and to time out as an [`Acquire`](crate::Acquire). It
/// borrows the lease, so for a task of its own, move the [owned lease](Lease::into_owned) there.
///
/// # Cancel safety
///
/// May be dropped at any time. The lease then keeps its mode, unless the upgrade was granted at
/// that very moment. [`Lease::mode`] returns the result.
#[must_use = "an upgrade does nothing until it is awaited or waited for"]
#[derive(Debug)]
pub struct Upgrade<'a, 'm> {
    lease: &'a mut Lease<'m>,
    upgrading: Upgrading,
}

/// An upgrade without its lease, which each call gets.
#[derive(Debug)]
struct Upgrading {
    mode: Mode,
    ttl: Duration,
    state: AcquireState,
    /// The request, on a coordinating node. The state stays `New` meanwhile.
    coordinated: Option<CoordinatedRequest<Acquired>>,
}

impl<'a, 'm> Upgrade<'a, 'm> {
    pub(crate) fn new(lease: &'a mut Lease<'m>, mode: Mode, ttl: Duration) -> Self {
        let upgrading = Upgrading::new(mode, ttl);
        Self { lease, upgrading }
    }

    /// Blocks the thread until no lease of another owner is in the way, and the lease has its new
    /// mode.
    ///
    /// # Errors
    ///
    /// See [`Lease::upgrade`].
    pub fn wait(mut self) -> Result<(), AcquireError> {
        self.block(None)
    }

    /// Blocks the thread until the lease has its new mode, for `timeout` of real time at most.
    ///
    /// With a `timeout` of zero the call tries once, and never waits.
    ///
    /// # Errors
    ///
    /// Those of [`Lease::upgrade`], and [`AcquireError::TimedOut`].
    /// [`LockManager::holders`](crate::LockManager::holders) then returns the leases that still
    /// share the key.
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<(), AcquireError> {
        if timeout.is_zero() && self.lease.is_coordinated() && self.upgrading.is_new() {
            return self.try_now().map_err(as_timeout);
        }
        self.wait_for(timeout)
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(self, deadline: Instant) -> Result<(), AcquireError> {
        self.wait_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Blocks the thread for `timeout` of real time at most, and stays in the queue at the timeout.
    ///
    /// # Errors
    ///
    /// Those of [`wait_timeout`](Self::wait_timeout). After any other result, each later call
    /// returns `TimedOut` at once.
    pub fn wait_for(&mut self, timeout: Duration) -> Result<(), AcquireError> {
        if let AcquireState::Done = self.upgrading.state {
            return Err(AcquireError::TimedOut);
        }
        self.upgrading.lift_max_wait(self.lease);
        // `None` if the sum overflows: then there is no limit.
        self.block(Instant::now().checked_add(timeout))
    }

    /// Upgrades the lease now, or returns why that is not possible. Never waits.
    ///
    /// # Errors
    ///
    /// Those of [`Lease::upgrade`], and [`AcquireError::Held`] with a lease that is in the way.
    /// [`AcquireError::TimedOut`] if the upgrade was polled before: it then leaves the queue.
    pub fn try_now(self) -> Result<(), AcquireError> {
        blocking(self.try_with(WaitForAnswer::Block))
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
    /// That of this type.
    pub async fn try_async(self) -> Result<(), AcquireError> {
        self.try_with(WaitForAnswer::Yield).await
    }

    async fn try_with(mut self, wait: WaitForAnswer) -> Result<(), AcquireError> {
        let Self { lease, upgrading } = &mut self;
        if !upgrading.is_new() {
            return Err(AcquireError::TimedOut);
        }
        let acquired = if lease.is_coordinated() {
            let pending = upgrading.coordinate(lease, Patience::None);
            pending.answer(lease.engine_ref().get(), wait).await?
        } else if lease.covers(upgrading.mode) {
            return Ok(());
        } else {
            (upgrading.try_here(lease)).map_err(|error| explain(lease, error))?
        };
        lease.become_upgraded(&acquired);
        Ok(())
    }

    fn block(&mut self, deadline: Option<Instant>) -> Result<(), AcquireError> {
        let engine = self.lease.engine_ref().clone();
        let answer = block_on(self, deadline, Some(engine.get()));
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }
}

impl Future for Upgrade<'_, '_> {
    type Output = Result<(), AcquireError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { lease, upgrading } = &mut *self;
        upgrading.poll(lease, context)
    }
}

impl Drop for Upgrade<'_, '_> {
    fn drop(&mut self) {
        self.upgrading.leave(self.lease);
    }
}

impl Upgrading {
    fn new(mode: Mode, ttl: Duration) -> Self {
        Self {
            mode,
            ttl,
            state: AcquireState::New,
            coordinated: None,
        }
    }

    fn is_new(&self) -> bool {
        matches!(self.state, AcquireState::New) && self.coordinated.is_none()
    }

    /// The answer of this manager without a wait.
    fn try_here(&self, lease: &Lease<'_>) -> Result<Acquired, AcquireError> {
        let request = self.request(lease)?;
        let engine = lease.engine_ref().get();
        if let Some(acquired) = engine.leases().upgrade_in_table(&request) {
            return Ok(acquired);
        }
        coordinated::check(engine, self.ttl, self.mode)?;
        if let Some(deadlock) = engine.queues().deadlock_of_upgrade(&request) {
            return Err(deadlock);
        }
        let acquired = engine.queues().upgrade_now(&request)?;
        engine.waits().break_cycles_of(lease.owner());
        Ok(acquired)
    }

    fn poll(
        &mut self,
        lease: &mut Lease<'_>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), AcquireError>> {
        if let AcquireState::New = self.state {
            if self.coordinated.is_some() || lease.is_coordinated() {
                return self.poll_coordinated(lease, context);
            }
            if lease.covers(self.mode) {
                self.state = AcquireState::Done;
                return Poll::Ready(Ok(()));
            }
            match self.begin(lease) {
                Ok(EnterResult::Waiting(waiter)) => self.state = AcquireState::Waiting(waiter),
                Ok(EnterResult::Granted(acquired)) => {
                    self.state = AcquireState::Done;
                    lease.become_upgraded(&acquired);
                    return Poll::Ready(Ok(()));
                }
                Err(error) => {
                    self.state = AcquireState::Done;
                    return Poll::Ready(Err(explain(lease, error)));
                }
            }
        }
        let AcquireState::Waiting(waiter) = &self.state else {
            return Poll::Pending;
        };
        match waiter.poll(context) {
            Poll::Ready(answer) => {
                self.state = AcquireState::Done;
                Poll::Ready(take_answer(lease, answer).map_err(|error| explain(lease, error)))
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn begin(&self, lease: &Lease<'_>) -> Result<EnterResult, AcquireError> {
        let request = self.request(lease)?;
        lease.engine_ref().get().requests().enter_upgrade(&request)
    }

    fn request(&self, lease: &Lease<'_>) -> Result<AcquireRequest, AcquireError> {
        if lease.engine_ref().is_closed() {
            return Err(AcquireError::Closed);
        }
        let plain = PlainRequest {
            key: lease.key(),
            owner: lease.owner(),
            ttl: self.ttl,
            at_least: Token::NONE,
        };
        let mut request = AcquireRequest::in_mode(plain, self.mode);
        request.upgrade = Some(lease.token().to_token());
        request.hold = lease.hold();
        Ok(request)
    }

    /// Gives up. If the upgrade was granted at this very moment, the lease has its new mode.
    fn leave(&mut self, lease: &mut Lease<'_>) {
        let AcquireState::Waiting(waiter) = &self.state else {
            return;
        };
        if lease.engine_ref().is_closed() {
            return;
        }
        lease.engine_ref().get().queues().leave_queue(waiter, None);
        if let Some(Ok(acquired)) = waiter.take() {
            lease.become_upgraded(&acquired);
        }
        self.state = AcquireState::Done;
    }
}

/// Takes the waiter's answer. If the stronger lease is over by now, the old one is over as well,
/// and another owner may have had the key since. So nothing is left to upgrade or to wait for.
fn take_answer(
    lease: &mut Lease<'_>,
    answer: Result<Acquired, AcquireError>,
) -> Result<(), AcquireError> {
    let acquired = answer?;
    let old = lease.token();
    lease.become_upgraded(&acquired);
    if lease.is_live() {
        Ok(())
    } else if lease.engine_ref().is_closed() {
        Err(AcquireError::Closed)
    } else if let Some(refusal) = lease.engine_ref().get().shards().refusal(lease.key()) {
        Err(refusal.into())
    } else {
        Err(AcquireError::Lapsed { token: old })
    }
}
