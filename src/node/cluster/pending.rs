//! An answer that a member's thread gives later.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use super::{ClusterError, StoreError};
use crate::engine::block_on::block_on;
use crate::node::one_shot::OneShot;

/// The pause between two steps of [`PendingReply::poll_store`].
const POLL: Duration = Duration::from_millis(50);

/// The answer to a call of a [`Cluster`](super::Cluster). Await it on any runtime, or
/// [`wait`](Self::wait) for it.
///
/// # Cancel safety
///
/// The member's own thread does the work, and begins at the call. A change continues when this is
/// dropped. Only a [founding](super::Cluster::found), a [`join`](super::ClusterBuilder::join) or a
/// [recovery](super::ClusterBuilder::recover) is given up.
#[must_use = "the call has not finished: await this, or call `wait`"]
pub struct Pending<T>(OneShot<Result<T, ClusterError>>);

/// The sending side. If it is dropped unused, the answer is [`ClusterError::Stopped`].
pub(super) struct PendingReply<T>(OneShot<Result<T, ClusterError>>);

pub(super) fn channel<T>() -> (PendingReply<T>, Pending<T>) {
    let (reply, answer) = OneShot::pair();
    (PendingReply(reply), Pending(answer))
}

impl<T> Pending<T> {
    pub(super) fn ready(answer: Result<T, ClusterError>) -> Self {
        Self(OneShot::ready(answer))
    }

    /// Blocks the thread until the answer is there.
    ///
    /// # Errors
    ///
    /// Those of the call.
    pub fn wait(self) -> Result<T, ClusterError> {
        self.wait_timeout(Duration::MAX)
    }

    /// Blocks the thread until the answer is there, for `timeout` at most.
    ///
    /// # Errors
    ///
    /// Those of the call, or [`ClusterError::TimedOut`].
    pub fn wait_timeout(self, timeout: Duration) -> Result<T, ClusterError> {
        block_on(self, Instant::now().checked_add(timeout), None)
            .unwrap_or(Err(ClusterError::TimedOut))
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, ClusterError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(self.0.poll_ready(context));
        Poll::Ready(self.0.close().unwrap_or(Err(ClusterError::Stopped)))
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

impl<T> PendingReply<T> {
    /// Only the first answer counts.
    pub(super) fn send(&self, answer: Result<T, ClusterError>) {
        self.0.send(answer);
    }

    /// Whether the caller has dropped its side.
    pub(super) fn is_abandoned(&self) -> bool {
        self.0.is_abandoned()
    }
}

impl PendingReply<()> {
    /// Repeats the step until it returns `true`, and answers. It gives up when the store refuses,
    /// has failed for `timeout`, or the caller has gone.
    pub(super) fn poll_store(
        &self,
        timeout: Duration,
        mut step: impl FnMut() -> Result<bool, ClusterError>,
    ) {
        let mut failing_since = None;
        while !self.is_abandoned() {
            match step() {
                Ok(true) => return self.send(Ok(())),
                Ok(false) => failing_since = None,
                Err(ClusterError::Store(error)) if !matches!(*error, StoreError::Refused(_)) => {
                    let since = failing_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= timeout {
                        return self.send(Err(ClusterError::Store(error)));
                    }
                }
                Err(error) => return self.send(Err(error)),
            }
            thread::sleep(POLL);
        }
    }
}

impl<T> Drop for PendingReply<T> {
    fn drop(&mut self) {
        self.send(Err(ClusterError::Stopped));
    }
}

/// Drops the waker here, so that the member's thread never runs it under a lock of its own.
impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        self.0.close();
    }
}
