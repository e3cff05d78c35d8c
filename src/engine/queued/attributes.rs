//! Changes of a lease's value or permits, and of the limit of a semaphore.
//!
//! The table knows only leases with one permit and no value, and only the limits that their
//! requests have named. So the queue takes a lease over before such a change.
//!
//! A limit that a call has *set* counts in place of all limits that requests name. It stays while
//! the key is free: no journal has the waiters, so after a failover a busy key may seem free. A
//! key with such a limit keeps its queue, which holds all its leases. So the table is asked only
//! for their tokens.
//!
//! A freeze closes the gate of a shard, *then* looks for its keys. A call puts the mark of a free
//! key, *then* reads the gate. So the limit is in the export, or the call fails.

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::engine::SeenLease;
use crate::error::{AcquireError, LimitError};
use crate::queue::{AcquireRequest, EndSignal, PlainRequest, QueuedLease};
use crate::sync::Arc;
use crate::table::{GrantId, Layout, LeaseMiss, Marked, RenewalFailure};
use crate::types::{Amendment, Key, Loss, Mode, Tick};

impl<L: Layout> QueueHandler<'_, L> {
    /// Changes a live lease, and returns it. Waiters get the permits that it has given back.
    ///
    /// A guard names a hold, and fails if a transfer has taken that. A coordinator's guard names
    /// the first hold, which may have been left.
    pub(crate) fn amend(
        self,
        name: &GrantId,
        amendment: &Amendment,
    ) -> Result<SeenLease, RenewalFailure> {
        let time = &self.engine.time;
        self.engine.with_cold(time.now(), |thread| {
            self.change_in_queue(thread, name, |queued| {
                let tick = queued.thread.tick;
                if (queued.queue.holders.get(name.token)).is_some_and(|holder| {
                    holder.was_transferred && !holder.is_good(name.hold, tick)
                }) {
                    return Err(RenewalFailure::Ended(LeaseMiss::Expired));
                }
                // Subscribers get the event of a renewal.
                let changed = queued.change_holder(name.token, true, |holder| {
                    let watches = holder.amend(amendment);
                    (watches, SeenLease::reported(time, name.key, holder))
                });
                let (watches, seen) = changed.ok_or(RenewalFailure::Ended(LeaseMiss::Expired))?;
                queued.thread.signal_loss(&watches, Loss::Over);
                Ok(seen)
            })
        })
    }

    /// Has a transfer of the lease or a change of its value set the signal, too. That happens at
    /// once unless the lease still `is_as_seen`.
    pub(crate) fn watch_change(
        self,
        name: &GrantId,
        signal: &Arc<EndSignal>,
        is_as_seen: impl FnOnce(&QueuedLease) -> bool,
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

    /// Sets or clears the limit of a key.
    pub(crate) fn set_limit(self, key: Key, limit: Option<u32>) -> Result<(), LimitError> {
        self.with_key(key, self.engine.table.hash(key), |locked| {
            locked.changing(|locked| {
                locked.serve();
                let changed = match limit {
                    Some(limit) => locked.set_limit(limit),
                    None => locked.clear_limit(),
                };
                locked.serve();
                changed
            })
        })
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Gives the key a mark and a queue, whether it is held or free.
    fn need_queue(&mut self) -> Result<(), LimitError> {
        let ask = PlainRequest::blank(self.key).ask(self.hash, Tick::ZERO, Mode::Exclusive);
        while !self.has_queue() {
            let marked = match self.base.table.put_lone_mark(self.thread, &ask) {
                Marked::Yes => self.mark(),
                lone => lone,
            };
            match marked {
                Marked::Yes | Marked::Ended => _ = self.stripe.get_or_insert(self.key),
                Marked::Full => return Err(LimitError::OutOfMemory),
                // Its lease has just ended.
                Marked::Free => {}
            }
        }
        Ok(())
    }

    /// No manager could restore more permits than their requests have allowed.
    fn clear_limit(&mut self) -> Result<(), LimitError> {
        let Some(queued) = self.queue() else {
            return Ok(());
        };
        let holders = &mut queued.queue.holders;
        let is_exceeded = |lowest: u32| holders.permits() > lowest.into();
        if holders.set_limit.is_some() && holders.permit_limit().is_some_and(is_exceeded) {
            return Err(LimitError::InUse);
        }
        holders.set_limit = None;
        Ok(())
    }

    fn set_limit(&mut self, limit: u32) -> Result<(), LimitError> {
        // A manager that is closed grants nothing.
        if self.stripe.is_closed() {
            return Ok(());
        }
        self.take_over_session_lease();
        self.need_queue()?;
        if let Some(refusal) = self.base.shards().refusal(self.key) {
            return Err(refusal.into());
        }
        let now = self.refresh_now();
        let mut queued = self.queue_or_new();
        if !queued.take_over(&|_| true) {
            return Err(LimitError::OutOfMemory);
        }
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
        Ok(())
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Fails for a request that would wait for ever, and hold up all others.
    #[inline]
    pub(super) fn check_set_limit(&self, request: &AcquireRequest) -> Result<(), AcquireError> {
        match self.queue.holders.set_limit {
            Some(of) if request.permits() > of => {
                let count = request.permits();
                Err(AcquireError::PermitCount { count, of })
            }
            _ => Ok(()),
        }
    }
}
