//! Changes of a lease's value or permits, and of the limit of a semaphore.
//!
//! The table knows only leases with one permit and no value, and only the limits that their
//! requests have named. So the queue takes a lease over before such a change.
//!
//! A limit that a call has *set* counts in place of all limits that requests name. While a key has
//! one, its queue holds all its permits. So the table is asked only for their tokens, and each
//! stored permit carries that limit to the next manager.

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::engine::Seen;
use crate::error::AcquireError;
use crate::queue::{Holder, Request, Signal};
use crate::sync::Arc;
use crate::table::{Ended, Layout, Name, RenewalFailure};
use crate::types::{Amendment, Key, Loss, Mode};

impl<L: Layout> QueueHandler<'_, L> {
    /// Changes a live lease, and returns it. Waiters get the permits that it has given back.
    ///
    /// A guard names a hold, and fails if a transfer has taken that. A coordinator's guard names
    /// the first hold, which may have been left.
    pub(crate) fn amend(self, name: &Name, amendment: &Amendment) -> Result<Seen, RenewalFailure> {
        let time = &self.engine.time;
        self.engine.with_cold(time.now(), |thread| {
            self.change_in_queue(thread, name, |queued| {
                let tick = queued.thread.tick;
                if (queued.queue.holders.get(name.token)).is_some_and(|holder| {
                    holder.was_transferred && !holder.is_good(name.hold, tick)
                }) {
                    return Err(RenewalFailure::Ended(Ended::Expired));
                }
                // Subscribers get the event of a renewal.
                let changed = queued.change_holder(name.token, true, |holder| {
                    let watches = holder.amend(amendment);
                    (watches, Seen::reported(time, name.key, holder))
                });
                let (watches, seen) = changed.ok_or(RenewalFailure::Ended(Ended::Expired))?;
                queued.thread.signal_loss(&watches, Loss::Over);
                Ok(seen)
            })
        })
    }

    /// Has a transfer of the lease or a change of its value set the signal, too. That happens at
    /// once unless the lease still `is_as_seen`.
    pub(crate) fn watch_change(
        self,
        name: &Name,
        signal: &Arc<Signal>,
        is_as_seen: impl FnOnce(&Holder) -> bool,
    ) {
        self.add_watch(name, signal, |holder| {
            holder.watch_change(signal);
            is_as_seen(holder)
        });
    }

    /// The limit that a call has set for the key.
    pub(crate) fn limit_of(self, key: Key) -> Option<u32> {
        self.peek_at_queue(key, |queue| queue.holders.set_limit)
    }

    /// Sets the limit of a key that has permits. False if it has none.
    pub(crate) fn set_limit(self, key: Key, limit: u32) -> Result<bool, RenewalFailure> {
        self.with_key(key, self.engine.table.hash(key), |locked| {
            locked.changing(|locked| locked.set_limit(limit))
        })
    }
}

impl<L: Layout> LockedKey<'_, L> {
    fn set_limit(&mut self, limit: u32) -> Result<bool, RenewalFailure> {
        self.serve();
        if !self.take_over(&|lease| lease.mode.get().permit_limit().is_some()) {
            return Err(RenewalFailure::NoMemory);
        }
        let now = self.refresh_now();
        let Some(mut queued) = self.queue().filter(|own| own.queue.holders.permits() > 0) else {
            return Ok(false);
        };
        queued.queue.holders.set_limit = Some(limit);
        let mut waiters = vec![];
        queued.queue.copy_waiters(&mut waiters);
        for waiter in waiters {
            if let Err(error) = queued.check_set_limit(&waiter.request) {
                queued.answer(&waiter, Err(error), now);
            }
            // The last reference to a waiter drops a waker, which is user code.
            queued.thread.waiters.push(waiter);
        }
        self.serve();
        Ok(true)
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Fails for a request that would wait for ever, and hold up all others.
    #[inline]
    pub(super) fn check_set_limit(&self, request: &Request) -> Result<(), AcquireError> {
        match self.queue.holders.set_limit {
            Some(of) if request.permits() > of => {
                let count = request.permits();
                Err(AcquireError::PermitCount { count, of })
            }
            _ => Ok(()),
        }
    }

    /// Forgets the limit that was set, unless permits are held, or are to be granted next.
    #[cold]
    pub(super) fn review_set_limit(&mut self) {
        let holders = &self.queue.holders;
        let next = self.queue.first_mode().filter(|_| holders.is_empty());
        if holders.permits() == 0 && next.and_then(Mode::permit_limit).is_none() {
            self.queue.holders.set_limit = None;
        }
    }
}
