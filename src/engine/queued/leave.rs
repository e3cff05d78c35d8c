//! How a waiter leaves its queue without the key: it gives up, is the victim of a deadlock, or its
//! session ends.

use super::{LockedKey, QueueHandler};
use crate::error::AcquireError;
use crate::queue::{Acquired, Waiter};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{GrantId, Layout};
use crate::types::Key;

impl<L: Layout> QueueHandler<'_, L> {
    /// Gives up waiting. A lease that has been granted meanwhile passes on to the next waiter; that
    /// of a set's record does so with the set.
    pub(crate) fn leave(self, waiter: &Arc<Waiter>) {
        let key = waiter.key();
        failpoint!("cancel/leaving");
        self.leave_queue(waiter, None);
        // The answer is taken last: no caller has seen this lease.
        if let Some(acquired) = waiter.untaken()
            && waiter.record().is_none()
        {
            failpoint!("cancel/returning");
            let name = GrantId {
                hold: acquired.handle.hold(),
                ..self.engine.name(key, acquired.token)
            };
            if !acquired.handle.is_queued() || !self.cancel_hold(&name) {
                self.release_untaken(key, &acquired);
            }
            waiter.take();
        }
    }

    /// Releases a lease that was granted to a caller that has given up.
    #[inline(never)]
    fn release_untaken(self, key: Key, acquired: &Acquired) {
        let handle = (acquired.handle, None);
        self.engine
            .release_dropped(handle, acquired.deadline, key, acquired.token);
    }

    /// Takes a waiter out of the queue, and answers it with that error, if there is one. It may
    /// have been granted the lease meanwhile: then its answer stays, and the result is false.
    pub(crate) fn leave_queue(self, waiter: &Arc<Waiter>, error: Option<AcquireError>) -> bool {
        self.engine.with(self.engine.time.now(), |thread| {
            let mut locked = self.lock_to_serve(thread, waiter.key(), waiter.hash);
            if !waiter.is_plain {
                locked.open_sets();
            }
            locked.remove_waiter(waiter, error)
        })
    }
}

impl<L: Layout> LockedKey<'_, L> {
    fn remove_waiter(&mut self, waiter: &Arc<Waiter>, error: Option<AcquireError>) -> bool {
        let Some(queue) = self.stripe.get(self.key) else {
            return false;
        };
        if !queue.has(waiter) {
            return false;
        }
        self.queues.0.remove(queue, waiter);
        if let Some(error) = error {
            waiter.answer_into(Err(error), &mut self.thread.wakes);
        }
        self.changing(|locked| {
            failpoint!("cancel/left");
            locked.base.metrics.gave_up(locked.thread);
            if waiter.request.upgrade.is_some()
                && let Some(mut queued) = locked.queue()
            {
                let now = queued.refresh_now();
                queued.admit_reentrants(waiter.request.plain.owner, now);
            }
            // The next waiter may be admitted where this one was not.
            locked.serve();
        });
        true
    }

    /// Answers a waiter with `SessionOver`, if it still waits.
    pub(in crate::engine) fn end_session_waiter(&mut self, waiter: &Arc<Waiter>) {
        if let Some(queue) = self.stripe.get(self.key)
            && self.queues.0.remove(queue, waiter)
        {
            waiter.answer_into(Err(AcquireError::SessionOver), &mut self.thread.wakes);
            let nanos = self.base.time.now().nanos_since(waiter.since);
            self.base.metrics.waited(self.thread, nanos);
            self.serve();
        }
    }
}
