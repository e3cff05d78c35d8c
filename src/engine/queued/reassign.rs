//! Changes that a holder or an operator makes against the usual rules: an earlier deadline, another
//! owner, another lease in place of the present ones, or the end of a lock-delay.
//!
//! A transferred lease is held by its key's queue, which marks it for the rest of its life.
//! Guards, transactions and recipes go by that mark and not by the owner: a lease that has come
//! back was another owner's in between, with the same token.

use std::time::Duration;

use super::admit::{GrantObstacle, QueueArrival};
use super::{LockedKey, LockedQueue, QueueHandler, RequestHandler};
use crate::engine::grant::{Denied, MAX_AT_LEAST};
use crate::engine::lease_times;
use crate::engine::thread_state::ThreadState;
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Acquired};
use crate::table::{GrantId, Layout, LeaseMiss, RenewalFailure};
use crate::types::{Key, Loss, OwnerId, Tick};

impl<L: Layout> RequestHandler<'_, L> {
    /// Gives a live lease another owner. Its token and its deadline stay.
    pub(crate) fn transfer(self, name: &GrantId, owner: OwnerId) -> Result<(), RenewalFailure> {
        let _intervention = self.engine.leases().intervene(name);
        self.engine.with_cold(self.engine.time.now(), |thread| {
            self.queues().change_in_queue(thread, name, |queued| {
                queued.change_owner(name, owner)?;
                // Subscribers get the event of a renewal.
                queued.change_holder(name.token, true, |_| ());
                queued.admit_reentrants(owner, queued.thread.reading);
                Ok(())
            })
        })?;
        self.engine.waits().break_cycles_of(owner);
        Ok(())
    }

    /// Ends all leases of the key, and grants it to the request, in one step: no waiter and no
    /// other caller is granted the key in between.
    pub(crate) fn replace(self, request: &AcquireRequest) -> Result<Acquired, AcquireError> {
        let engine = self.engine;
        let plain = &request.plain;
        let bad = engine
            .terms()
            .deadline(plain.key, engine.time.now(), plain.ttl)
            .err();
        if bad.is_some() || plain.at_least > MAX_AT_LEAST {
            return Err(engine.shards().refuse(plain, bad));
        }
        let key = plain.key;
        let hash = engine.table.hash(plain.key);
        let acquired = engine.with_cold(engine.time.now(), |thread| {
            let acquired = self.queues().lock(thread, key, hash).replace(request)?;
            if engine.table.has_mark(thread, key, hash) {
                self.queues()
                    .lock(thread, key, hash)
                    .admit_owner(plain.owner);
            }
            Ok::<_, AcquireError>(acquired)
        })?;
        engine.waits().break_cycles_of(plain.owner);
        Ok(acquired)
    }
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Gives a live lease another deadline, and returns it.
    pub(in crate::engine) fn set_deadline(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        deadline: Tick,
    ) -> Result<Tick, RenewalFailure> {
        self.change_in_queue(thread, name, |queued| {
            queued.leave_automatic_part(name.token);
            let holder = queued.queue.holders.get(name.token);
            let tick = queued.thread.tick;
            if holder.is_some_and(|holder| holder.session.is_some()) {
                return Err(RenewalFailure::InSession);
            }
            let changed = queued.change_holder(name.token, true, |holder| {
                holder.set_deadline(deadline, tick);
                holder.has_given_up_part = true;
                holder.deadline()
            });
            changed.ok_or(RenewalFailure::Ended(LeaseMiss::Expired))
        })
    }

    /// Runs `change` under the lock of the key's queue, which takes the lease over if the table
    /// holds it.
    pub(super) fn change_in_queue<R>(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        change: impl FnOnce(&mut LockedQueue<'_, L>) -> Result<R, RenewalFailure>,
    ) -> Result<R, RenewalFailure> {
        self.move_to_queue(thread, name)?;
        match self.with_holder(thread, name, change) {
            Some(changed) => changed,
            None => Err(RenewalFailure::Ended(self.engine.table.over(thread, name))),
        }
    }

    /// Has the key's queue take the lease over, if the table holds it.
    #[inline(never)]
    fn move_to_queue(self, thread: &mut ThreadState, name: &GrantId) -> Result<(), RenewalFailure> {
        loop {
            // If it is over, that event comes before any other of the key.
            let in_table = self.in_event_order(thread, name.key, name.hash, |thread| {
                self.engine.table.validate(thread, name)
            });
            match in_table {
                Err(LeaseMiss::Queued) => return Ok(()),
                Err(ended) => return Err(RenewalFailure::Ended(ended)),
                Ok(_) => {}
            }
            let mut locked = self.lock(thread, name.key, name.hash);
            locked.serve();
            if !locked.take_over(&|lease| lease.token == name.token) {
                return Err(RenewalFailure::NoMemory);
            }
        }
    }

    /// Ends the key's lock-delay or minimum hold, and hands the key to the waiters. Returns the
    /// time that was left of it; `None` if there was none. The options of live leases stay as they
    /// are.
    pub(crate) fn lift_delay(self, key: Key) -> Option<Duration> {
        let time = &self.engine.time;
        self.with_key(key, self.engine.table.hash(key), |locked| {
            // The delay of a lease that is over but not swept yet starts here, so that it can be
            // lifted too.
            locked.serve();
            // Before the waiters are served: the first of them may need that slot.
            let until = locked.queue()?.end_lock_delay()?;
            let lifted = time.until(until, time.now());
            locked.serve();
            Some(lifted)
        })
    }
}

impl<L: Layout> LockedKey<'_, L> {
    fn replace(&mut self, request: &AcquireRequest) -> Result<Acquired, AcquireError> {
        loop {
            if self.stripe.is_closed() {
                return Err(AcquireError::Closed);
            }
            self.check_served()?;
            self.base.shards().check_replace(self.key)?;
            self.serve();
            let granted = self.changing(|locked| {
                let ended = locked.end_all();
                // The new lease takes the slot of one of them, even if the capacity queue has
                // waiters.
                let freed = i64::from(!ended.is_empty());
                locked.thread.vacated = locked.thread.vacated.max(freed);
                let now = locked.refresh_now();
                if let Some(mut queued) = locked.queue() {
                    queued.end_lock_delay();
                    queued.admit_outlined(request, now, QueueArrival::Alone)
                } else {
                    locked.admit_without_queue(request, now)
                }
            });
            self.serve();
            match granted {
                Ok(acquired) => return Ok(acquired),
                Err(GrantObstacle::Wants(want)) => return Err(want.error(&self.base.capacity)),
                Err(GrantObstacle::Denied(Denied::Other(error))) => return Err(error),
                // Another caller was granted the key after its leases had ended, since it had no
                // queue.
                Err(GrantObstacle::Blocked | GrantObstacle::Denied(_)) => {}
            }
        }
    }

    /// The owner of a new lease may wait for the key, and want to enter its own lease again.
    fn admit_owner(&mut self, owner: OwnerId) {
        let now = self.refresh_now();
        if let Some(mut queued) = self.queue() {
            queued.admit_reentrants(owner, now);
        }
        self.serve();
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Gives a lease of the queue another owner. It leaves its session, and keeps the deadline that
    /// it has there.
    fn change_owner(&mut self, name: &GrantId, owner: OwnerId) -> Result<(), RenewalFailure> {
        let time = &self.base.time;
        self.need_timer().map_err(|_| RenewalFailure::NoMemory)?;
        if (self.queue.holders.get(name.token)).is_none_or(|holder| holder.owner == owner) {
            return Ok(());
        }
        if let Some(mut holder) = self.queue.holders.remove(name.token) {
            self.base.table.keep_name_of_lost(name.key);
            let watches = holder.transfer(owner, self.thread.tick);
            self.thread.signal_loss(&watches, Loss::Revoked);
            if holder.session.is_some() {
                // Before the deadline is read: see `groups.rs`.
                let watches = holder.leave_session(name.key, Loss::Revoked);
                self.thread.signal_loss(&watches, Loss::Revoked);
                let deadline = lease_times::reported_deadline(time, &holder);
                holder.session = None;
                holder.set_deadline(deadline, self.thread.tick);
            }
            self.queue.holders.insert(holder);
        }
        Ok(())
    }
}
