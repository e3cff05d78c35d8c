//! The wait for a change of a log's shards.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::error::LogError;
use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::node::Node;
use crate::sync::Mutex;
use crate::sync::wake::wake_all;

/// A future for the outcome of a takeover, split, merge, hand-over or move of a
/// [`LogReplica`](crate::node::LogReplica).
///
/// It needs commits, so do not block the thread that proposes or applies. It fails if the change
/// makes no progress for about ten times the replica's base timeout.
///
/// # Cancel safety
///
/// May be dropped at any time. The change continues.
#[must_use = "the change may fail"]
pub struct Change {
    engine: Arc<Engine>,
    outcome: Arc<Mutex<Outcome>>,
}

#[derive(Default)]
struct Outcome {
    result: Option<Result<(), LogError>>,
    waker: Option<Waker>,
}

/// The replica's end of a [`Change`].
pub(super) struct Reply(Arc<Mutex<Outcome>>);

impl Reply {
    /// Only the first result counts. The caller has postponed wakers.
    pub(super) fn send(&self, result: Result<(), LogError>) {
        let mut outcome = self.0.lock();
        outcome.result.get_or_insert(result);
        let waker = outcome.waker.take();
        drop(outcome);
        if let Some(waker) = waker {
            wake_all(vec![waker]);
        }
    }
}

impl Change {
    pub(super) fn new(node: &Node) -> (Self, Reply) {
        let outcome = Arc::default();
        let reply = Reply(Arc::clone(&outcome));
        let engine = node.locks.engine().share();
        (Self { engine, outcome }, reply)
    }

    /// Returns the outcome, if it is known.
    #[must_use]
    pub fn now(&self) -> Option<Result<(), LogError>> {
        self.outcome.lock().result.clone()
    }

    /// Blocks the thread until the outcome is known.
    ///
    /// # Errors
    ///
    /// See the call that has made it.
    pub fn wait(self) -> Result<(), LogError> {
        // Without a deadline there is always an answer.
        self.block(None).unwrap_or(Err(LogError::NotCommitted))
    }

    /// Blocks the thread for `timeout` of real time at most. `None` if the outcome is not known by
    /// then.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Result<(), LogError>> {
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(&self, deadline: Option<Instant>) -> Option<Result<(), LogError>> {
        let outcome = poll_fn(|context| self.poll_ref(context));
        block_on(outcome, deadline, Some(&self.engine))
    }

    fn poll_ref(&self, context: &Context<'_>) -> Poll<Result<(), LogError>> {
        // Wakers are cloned and dropped outside of the lock.
        let mut waker = Some(context.waker().clone());
        let mut outcome = self.outcome.lock();
        if let Some(result) = &outcome.result {
            return Poll::Ready(result.clone());
        }
        std::mem::swap(&mut outcome.waker, &mut waker);
        Poll::Pending
    }
}

impl Future for Change {
    type Output = Result<(), LogError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_ref(context)
    }
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Change").field(&self.now()).finish()
    }
}
