//! Timeouts on a manager's clock, which need no async runtime.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::engine::Engine;
use crate::queue::EndSignal;
use crate::sync::Arc;
use crate::sync::wake::wake_all;
use crate::{AcquireError, LockManager, Loss, Lost};

/// Resolves to the output of the future, unless that takes longer than `limit`.
///
/// Fails with `TimedOut` then, and with `Closed` as soon as the manager's client is closed, or
/// its member leaves.
pub(super) async fn within<T>(
    locks: &LockManager,
    limit: Duration,
    future: impl Future<Output = T>,
) -> Result<T, AcquireError> {
    let mut future = pin!(future);
    let mut timeout = pin!(timeout(locks.engine(), limit));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => timeout.as_mut().poll(context).map(Err),
    })
    .await
}

async fn timeout(engine: &Engine, length: Duration) -> AcquireError {
    let time = &engine.time;
    let Some(end) = time.now().checked_add(length) else {
        return pending().await;
    };
    if let Some(coordinator) = engine.coordinator() {
        if !coordinator.pause_until(end).await {
            return AcquireError::Closed;
        }
    } else {
        let signal = EndSignal::new();
        // An alarm can't be cancelled, so it must not keep the caller's waker.
        let watched = Arc::downgrade(&signal);
        let tick = time.tick_of(end);
        let tick = time.after(tick, end.saturating_duration_since(time.start_of(tick)));
        engine.expiry().alarm(tick, move |_| {
            let mut wakes = vec![];
            EndSignal::set_if_watched(&watched, Loss::Expired, &mut wakes);
            wake_all(wakes);
        });
        Lost::new(signal).await;
    }
    AcquireError::TimedOut
}
