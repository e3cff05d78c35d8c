//! A subscription to events.

use std::future::poll_fn;
use std::sync::Weak;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::events::{Event, Missed, Stream};
use crate::sync::Arc;

/// A subscription to the events of leases, made by
/// [`LockManager::events`](crate::LockManager::events).
///
/// Dropping it ends the subscription.
#[derive(Debug)]
pub struct Events {
    stream: Arc<Stream>,
    /// A blocked thread advances this engine if it has no driver.
    engine: Weak<Engine>,
}

impl Events {
    pub(crate) fn new(stream: Arc<Stream>, engine: Weak<Engine>) -> Self {
        Self { stream, engine }
    }

    /// Waits for the next event, and returns `None` once the manager is gone.
    ///
    /// If events were dropped because the subscriber was too slow, the next item is [`Missed`],
    /// with their number.
    ///
    /// # Cancel safety
    ///
    /// No event is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Event, Missed>> {
        poll_fn(|context| self.stream.next(Some(context.waker()))).await
    }

    /// Blocks the thread for the next event, for `timeout` of real time at most.
    ///
    /// Returns `None` if there is no event by then, or if the manager is gone.
    #[must_use]
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<Result<Event, Missed>> {
        let deadline = Instant::now().checked_add(timeout);
        let engine = self.engine.upgrade();
        block_on(self.next(), deadline, engine.as_deref()).flatten()
    }

    /// Returns the next event if there is one already. Never waits.
    #[must_use]
    pub fn try_next(&mut self) -> Option<Result<Event, Missed>> {
        match self.stream.next(None) {
            Poll::Ready(next) => next,
            Poll::Pending => None,
        }
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.stream.leave();
    }
}
