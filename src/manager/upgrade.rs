//! Upgrades that wait for their turn: the state machine of `acquire.rs`, for a lease that there is already.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::acquire::State;
use crate::engine::Entered;
use crate::engine::block_on::block_on;
use crate::error::{AcquireError, Remedy};
use crate::manager::Lease;
use crate::manager::away::Wait;
use crate::queue::{Acquired, PlainRequest, Request};
use crate::types::Mode;

/// A pending upgrade of a lease to a stronger mode, made by [`Lease::upgrade`] or
/// [`Lease::upgrade_to`].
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
    state: State,
    /// For the verdict on a lease that has left. Without one, the upgrade is not served.
    wait: Wait,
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
    pub fn wait(self) -> Result<(), AcquireError> {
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
    pub fn wait_timeout(self, timeout: Duration) -> Result<(), AcquireError> {
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(mut self, deadline: Option<Instant>) -> Result<(), AcquireError> {
        self.upgrading.wait = Wait::Block;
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
            state: State::New,
            wait: Wait::Skip,
        }
    }

    fn poll(
        &mut self,
        lease: &mut Lease<'_>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), AcquireError>> {
        if let State::New = self.state {
            if lease.covers(self.mode, self.wait) {
                self.state = State::Done;
                return Poll::Ready(Ok(()));
            }
            match self.begin(lease) {
                Ok(Entered::Waiting(waiter)) => self.state = State::Waiting(waiter),
                Ok(Entered::Granted(acquired)) => {
                    self.state = State::Done;
                    lease.become_upgraded(&acquired);
                    return Poll::Ready(Ok(()));
                }
                Err(error) => {
                    self.state = State::Done;
                    return Poll::Ready(Err(explain(lease, error)));
                }
            }
        }
        let State::Waiting(waiter) = &self.state else {
            return Poll::Pending;
        };
        match waiter.poll(context) {
            Poll::Ready(answer) => {
                self.state = State::Done;
                Poll::Ready(learn(lease, answer, self.wait).map_err(|error| explain(lease, error)))
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn begin(&self, lease: &Lease<'_>) -> Result<Entered, AcquireError> {
        let request = self.request(lease)?;
        lease.engine_ref().get().queues().enter_upgrade(&request)
    }

    fn request(&self, lease: &Lease<'_>) -> Result<Request, AcquireError> {
        if lease.engine_ref().is_closed() {
            return Err(AcquireError::Closed);
        }
        let plain = PlainRequest {
            key: lease.key(),
            owner: lease.owner().0,
            ttl: self.ttl,
            at_least: 0,
        };
        let mut request = Request::in_mode(plain, self.mode);
        request.upgrade = Some(lease.token().get());
        request.entry = lease.entry();
        Ok(request)
    }

    /// Gives up. If the upgrade was granted at this very moment, the lease has its new mode.
    fn leave(&mut self, lease: &mut Lease<'_>) {
        let State::Waiting(waiter) = &self.state else {
            return;
        };
        if lease.engine_ref().is_closed() {
            return;
        }
        lease.engine_ref().get().queues().leave_queue(waiter, None);
        if let Some(Ok(acquired)) = waiter.take() {
            lease.become_upgraded(&acquired);
        }
        self.state = State::Done;
    }
}

/// A shard that was closed without an export has ended the lease, so no other node has it.
fn explain(lease: &Lease<'_>, error: AcquireError) -> AcquireError {
    let (shards, key) = (lease.engine_ref().get().shards(), lease.key());
    let is_closed = || {
        shards
            .check(key)
            .is_err_and(|refusal| refusal.remedy() != Remedy::Retry)
    };
    if matches!(error, AcquireError::NotServed { .. })
        && shards.for_holder(key, is_closed) == Some(true)
    {
        let token = lease.token();
        return AcquireError::Lapsed { token };
    }
    error
}

/// Takes the waiter's answer. If the stronger lease is over by now, the old one is over as well, and
/// another owner may have had the key since. So nothing is left to upgrade or to wait for.
fn learn(
    lease: &mut Lease<'_>,
    answer: Result<Acquired, AcquireError>,
    wait: Wait,
) -> Result<(), AcquireError> {
    let acquired = answer?;
    let old = lease.token();
    lease.become_upgraded(&acquired);
    if lease.is_confirmed(wait) {
        Ok(())
    } else if lease.engine_ref().is_closed() {
        Err(AcquireError::Closed)
    } else if let Some(refusal) = lease.engine_ref().get().shards().refusal(lease.key()) {
        Err(refusal.into())
    } else {
        Err(AcquireError::Lapsed { token: old })
    }
}
