//! The wait for a change of a log's shards.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::error::LogError;
use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::node::Node;
use crate::node::one_shot::OneShot;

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
    outcome: OneShot<Result<(), LogError>>,
}

/// The replica's end of a [`Change`]. Its sender has postponed wakers.
pub(super) type ChangeReply = OneShot<Result<(), LogError>>;

impl Change {
    pub(super) fn new(node: &Node) -> (Self, ChangeReply) {
        let (reply, outcome) = OneShot::pair();
        let engine = node.locks.engine().share();
        (Self { engine, outcome }, reply)
    }

    /// Returns the outcome, if it is known.
    #[must_use]
    pub fn now(&self) -> Option<Result<(), LogError>> {
        self.outcome.get()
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
        ready!(self.outcome.poll_ready(context));
        self.now().map_or(Poll::Pending, Poll::Ready)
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
