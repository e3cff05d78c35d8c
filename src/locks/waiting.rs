//! How threads and tasks poll a lock.

use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use crate::sync::Arc;
use crate::sync::park::{Parker, time_left};
use crate::sync::wake::wake_before_blocking;

/// Blocks the thread until `poll` is ready, for that time at most.
#[inline(never)]
pub(super) fn block<T>(timeout: Duration, mut poll: impl FnMut(&Waker) -> Poll<T>) -> Option<T> {
    // `None` if the sum overflows: then there is no limit.
    let deadline = Instant::now().checked_add(timeout);
    let parker = Parker::new();
    let waker = Waker::from(Arc::clone(&parker));
    loop {
        if let Poll::Ready(output) = poll(&waker) {
            return Some(output);
        }
        let left = time_left(deadline);
        if left == Some(Duration::ZERO) {
            return None;
        }
        wake_before_blocking();
        parker.sleep(left);
        parker.take_wake();
    }
}

/// Runs a poll within the budget of the Tokio task, so that a loop of free locks lets other tasks
/// run.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn cooperate<T>(
    context: &mut Context<'_>,
    poll: impl FnOnce(&Waker) -> Poll<T>,
) -> Poll<T> {
    #[cfg(feature = "tokio")]
    let budget = ready!(tokio::task::coop::poll_proceed(context));
    let output = ready!(poll(context.waker()));
    #[cfg(feature = "tokio")]
    budget.made_progress();
    Poll::Ready(output)
}
