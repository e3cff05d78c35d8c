//! A future that resolves when a lease or a session is over.

use std::future::Future;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::queue::EndSignal;
use crate::sync::Arc;
use crate::table::GrantId;
use crate::types::Loss;

/// A future that resolves when a lease or a session is over, to the way in which it ended.
///
/// Made by [`Lease::lost`](crate::Lease::lost), [`Session::lost`](crate::Session::lost) and
/// [`LockManager::lost`](crate::LockManager::lost). It resolves at once when the lease is revoked
/// or released. After an expiry it resolves within a tick of the deadline, provided that the driver
/// thread is scheduled, or [`advance`](crate::LockManager::advance) is called.
///
/// The future works on every async runtime. It keeps neither the lease nor the manager alive, and
/// may outlive both.
///
/// # Cancel safety
///
/// May be polled and dropped at any time. A new call of `lost` returns another future of the same
/// end.
#[derive(Debug)]
#[must_use = "it tells nothing until it is awaited, waited for or asked"]
pub struct Lost {
    signal: Arc<EndSignal>,
    /// A blocked thread advances this engine if it has no driver.
    engine: Weak<Engine>,
}

impl Lost {
    pub(crate) fn new(signal: Arc<EndSignal>) -> Self {
        Self {
            signal,
            engine: Weak::new(),
        }
    }

    /// For a loss that is known already.
    pub(crate) fn after(loss: Loss) -> Self {
        let signal = EndSignal::new();
        signal.set(loss);
        Self::new(signal)
    }

    /// For a new watch of a token. The engine calls any lease revoked that it does not find.
    pub(crate) fn by_token(self) -> Self {
        match self.now() {
            Some(Loss::Revoked) => Self::after(Loss::Over),
            _ => self,
        }
    }

    /// Sets the engine that the signal belongs to.
    pub(crate) fn of(self, engine: &Engine) -> Self {
        Self {
            engine: engine.weak_share(),
            ..self
        }
    }

    /// Makes a transfer of the watched lease count as its revocation.
    pub(crate) fn or_transferred(self, engine: &Engine, name: &GrantId) -> Self {
        engine.queues().watch_transfer(name, &self.signal);
        self
    }

    /// Returns how the lease or session ended, or `None` if it is still in force.
    #[must_use]
    pub fn now(&self) -> Option<Loss> {
        self.signal.get()
    }

    /// Blocks the thread until the lease or session is over, and returns how it ended.
    #[must_use]
    pub fn wait(mut self) -> Loss {
        // Without a deadline, `block_on` always returns an answer.
        self.block(None).unwrap_or(Loss::Closed)
    }

    /// Blocks the thread for `timeout` of real time at most, and returns `None` if the lease or
    /// session is still in force.
    #[must_use]
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<Loss> {
        // `None` if the sum overflows: then there is no limit.
        self.block(Instant::now().checked_add(timeout))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    #[must_use]
    pub fn wait_until(&mut self, deadline: Instant) -> Option<Loss> {
        self.block(Some(deadline))
    }

    fn block(&mut self, deadline: Option<Instant>) -> Option<Loss> {
        let engine = self.engine.upgrade();
        block_on(self, deadline, engine.as_deref())
    }
}

impl Future for Lost {
    type Output = Loss;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Loss> {
        self.signal.poll(context)
    }
}
