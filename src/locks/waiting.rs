//! How threads and tasks poll a lock.

use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use crate::sync::Arc;
use crate::sync::park::{Parker, time_left};
use crate::sync::wake::wake_before_blocking;

/// Polls a request once. Without a waker, it joins no queue.
pub(super) fn poll_now<T>(poll: impl FnOnce(Option<&Waker>) -> Poll<T>) -> Option<T> {
    match poll(None) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Blocks the thread until a request is ready, for that time at most.
pub(super) fn poll_within<T>(
    timeout: Duration,
    mut poll: impl FnMut(Option<&Waker>) -> Poll<T>,
) -> Option<T> {
    // The waker of a thread takes an allocation.
    poll_now(&mut poll).or_else(|| block(timeout, |waker| poll(Some(waker))))
}

/// Blocks the thread until a request is ready.
pub(super) fn poll_until_ready<T>(poll: impl FnMut(Option<&Waker>) -> Poll<T>) -> T {
    poll_within(Duration::MAX, poll).expect("that timeout never ends")
}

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
