//! Signals that are set when a lease is lost. A watched key has a queue, so that the end of its
//! lease is noticed.

use super::{LockedKey, QueueHandler};
use crate::queue::Signal;
use crate::sync::Arc;
use crate::table::{Layout, Marked, Name, RenewalFailure};
use crate::types::{Loss, Tick};

impl<L: Layout> QueueHandler<'_, L> {
    /// Returns a signal that is set when the lease ends. It is set at once if the lease is over.
    pub(crate) fn signal(self, name: &Name, deadline: Tick) -> Arc<Signal> {
        let signal = Signal::new();
        self.with_key(name.key, name.hash, |locked| {
            locked.watch(name, deadline, &signal);
            // After the signal is there: an export or the end of the term sets it, or is seen here.
            if self.engine.shards().is_exported(name.key) {
                signal.set(Loss::Moved);
            } else if self.engine.terms().has_lapsed(name.key) {
                signal.set(Loss::Expired);
            }
        });
        signal
    }

    /// Has a transfer of the lease set the signal, too.
    pub(crate) fn watch_transfer(self, name: &Name, signal: &Arc<Signal>) {
        self.engine.with_cold(self.engine.time.now(), |thread| {
            let watched = self.change_in_queue(thread, name, |queued| {
                let holders = &mut queued.queue.holders;
                Ok(holders.change(name.token, |holder| holder.watch_transfer(signal)))
            });
            let loss = match watched {
                Ok(Some(false)) => Loss::Revoked,
                Err(RenewalFailure::NoMemory) => Loss::Unwatched,
                _ => return,
            };
            if let Some(waker) = signal.set(loss) {
                thread.wakes.push(waker);
            }
        });
    }
}

impl<L: Layout> LockedKey<'_, L> {
    fn watch(&mut self, name: &Name, deadline: Tick, signal: &Arc<Signal>) {
        if self.stripe.is_closed() {
            signal.set(Loss::Closed);
            return;
        }
        self.serve();
        let tick = self.thread.tick;
        if let Some(queue) = self.stripe.get(self.key)
            && let Some(holder) = queue.holders.get(name.token)
        {
            if holder.is_good(name.hold, tick) {
                queue
                    .holders
                    .change(name.token, |holder| holder.watch(name.hold, signal));
            } else if holder.is_transferred(name.hold) {
                signal.set(Loss::Revoked);
            } else {
                signal.set(Loss::Expired);
            }
            return;
        }
        let marked = if self.has_queue() {
            Marked::Yes
        } else {
            self.mark()
        };
        if marked == Marked::Full {
            signal.set(Loss::Unwatched);
            return;
        }
        if let Some(queue) = self.stripe.get(self.key) {
            queue.watch(name.token, name.hold, signal);
        }
        // Checked after the mark is there: a thread that ends the lease later sees the mark, and
        // sets the signal.
        if marked == Marked::Free || self.base.table.validate(self.thread, name).is_err() {
            let expired = deadline <= self.thread.tick;
            signal.set(if self.base.shards().is_exported(self.key) {
                Loss::Moved
            } else if expired {
                Loss::Expired
            } else {
                Loss::Revoked
            });
            if let Some(queue) = self.stripe.get(self.key) {
                queue.unwatch(signal);
            }
        }
        self.serve();
    }
}
