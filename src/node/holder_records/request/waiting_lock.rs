//! A request that may wait, as the task that serves it polls it.

use std::task::{Context, Poll, ready};

use super::{LockArguments, LockProgress, PendingLock};
use crate::error::AcquireError;
use crate::node::holder_records::{Addressee, Queueing};
use crate::queue::Waiter;
use crate::sync::Arc;
use crate::types::FencingToken;

/// See the head of this file. If it is dropped, the transaction leaves the queue, and keeps the
/// locks that it has.
pub(in crate::node) struct WaitingLock<'n> {
    address: Addressee<'n>,
    asked: LockArguments,
    queueing: Queueing,
    /// Set while it is in a queue.
    pending: Option<PendingLock>,
}

impl<'n> WaitingLock<'n> {
    pub(in crate::node) fn new(
        address: Addressee<'n>,
        asked: LockArguments,
        queueing: Queueing,
    ) -> Self {
        Self {
            address,
            asked,
            queueing,
            pending: None,
        }
    }

    pub(in crate::node) fn waiter(&self) -> Option<&Arc<Waiter>> {
        self.pending.as_ref().map(PendingLock::waiter)
    }

    /// A poll after the answer is a retry of the request.
    pub(in crate::node) fn poll_answer(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Result<FencingToken, AcquireError>> {
        loop {
            let attempt = if let Some(pending) = &self.pending {
                ready!(pending.waiter().poll_answered(context));
                self.address.finish(pending, false)
            } else {
                let waker = Some(context.waker());
                self.address.ask(&self.asked, waker, &self.queueing)
            };
            self.pending = None;
            match attempt? {
                LockProgress::Granted(token) => return Poll::Ready(Ok(token)),
                LockProgress::Waits(pending) => self.pending = Some(pending),
                LockProgress::Behind => return Poll::Pending,
                LockProgress::Again => {}
            }
        }
    }
}

impl Drop for WaitingLock<'_> {
    fn drop(&mut self) {
        if let Some(pending) = &self.pending {
            // No caller asks for the answer.
            let _ = self.address.finish(pending, true);
        }
    }
}
