//! Changes that a holder or an operator makes to a lease against the usual rules: an earlier deadline, another owner, or
//! another lease in its place.
//!
//! A transferred lease is held by its key's queue, which marks it for the rest of its life. Transactions and recipes go
//! by that mark and not by the owner: a lease that has come back was another owner's in between, with the same token.

use std::time::Duration;

use scopeguard::ScopeGuard;

use super::Engine;
use super::enqueue::{Arrival, Obstacle};
use super::grant::{Denied, MAX_AT_LEAST};
use super::thread_state::ThreadState;
use crate::error::AcquireError;
use crate::queue::{Acquired, Holder, KeyQueue, LeaveOutcome, Request, Signal};
use crate::sync::Arc;
use crate::table::{BY_TOKEN, Contents, Ended, Layout, Name, Unrenewed};
use crate::types::{Key, Loss};

impl<L: Layout> Engine<L> {
    /// Gives a live lease another deadline, which `ttl` has led to, and returns it. Its token stays.
    pub(crate) fn set_deadline(
        &self,
        name: &Name,
        deadline: u64,
        ttl: Duration,
    ) -> Result<u64, Unrenewed> {
        let _intervention = self.intervene(name);
        self.replace_extension(name, ttl);
        self.with(self.time.now(), |thread| {
            let tick = || self.time.tick_of(self.time.now());
            let changed = self.guarded(thread, (name.key, name.hash), |thread| {
                let changed = self.table.set_deadline(thread, name, deadline, tick);
                if changed.is_some() {
                    self.tell_renewal(thread, name, deadline);
                }
                changed
            });
            if changed.is_some() {
                return Ok(deadline);
            }
            // The queue holds it, its bucket is too long, or others change that all the time.
            self.change_in_queue(thread, name, |thread, queue| {
                let (holder, tick) = (queue.holders.get(name.token), thread.now);
                if holder.is_some_and(|holder| holder.session.is_some()) {
                    return Err(Unrenewed::InSession);
                }
                let lease = (name.key, name.token);
                let changed = self.change_holder(thread, queue, lease, true, |holder| {
                    holder.set_deadline(deadline, tick);
                    holder.deadline()
                });
                changed.ok_or(Unrenewed::Ended(Ended::Expired))
            })
        })
    }

    /// Gives a live lease another owner. Its token and its deadline stay.
    pub(crate) fn transfer(&self, name: &Name, owner: u64) -> Result<(), Unrenewed> {
        let _intervention = self.intervene(name);
        self.with(self.time.now(), |thread| {
            self.change_in_queue(thread, name, |thread, queue| {
                self.change_owner(thread, queue, name, owner)?;
                // Subscribers hear of it as of a renewal.
                self.change_holder(thread, queue, (name.key, name.token), true, |_| ());
                self.admit_reentrants(thread, queue, owner, name.key, name.hash, thread.now);
                Ok(())
            })
        })?;
        self.break_cycles_of(owner);
        Ok(())
    }

    /// Runs `change` under the lock of the key's queue, which takes the lease over if the table holds it.
    fn change_in_queue<R>(
        &self,
        thread: &mut ThreadState,
        name: &Name,
        change: impl FnOnce(&mut ThreadState, &mut KeyQueue) -> Result<R, Unrenewed>,
    ) -> Result<R, Unrenewed> {
        let (key, hash) = (name.key, name.hash);
        loop {
            // If it is over, this is told before anything else about the key.
            let valid = self.guarded(thread, (key, hash), |thread| {
                self.table.validate(thread, name)
            });
            match valid {
                Err(Ended::Queued) => break,
                Err(ended) => return Err(Unrenewed::Ended(ended)),
                Ok(_) => {
                    let mut stripe = self.queues.lock(hash);
                    self.serve(thread, &mut stripe, key, hash);
                    let own = |lease: &Contents| lease.token == name.token;
                    if !self.take_over(thread, &mut stripe, (key, hash), own) {
                        return Err(Unrenewed::NoMemory);
                    }
                }
            }
        }
        let changed = self.with_holder(thread, name, |_, thread, queue| change(thread, queue));
        changed.unwrap_or_else(|| Err(Unrenewed::Ended(self.table.over(thread, name))))
    }

    /// A tick before which the lease, or its named entry, does not expire. `None` if it is over or was transferred.
    pub(crate) fn owned_until(&self, name: &Name) -> Option<u64> {
        let seen = self.validate(name, self.time.now()).ok()?;
        if seen.handle.queued_code().is_none() {
            return Some(seen.contents.deadline);
        }
        let mut stripe = self.queues.lock(name.hash);
        let holder = stripe.get(name.key)?.holders.get(name.token)?;
        let deadline = match name.entry {
            BY_TOKEN => Some(holder.deadline()),
            // Another entry may be left at any time, and takes its deadline along.
            entry => holder.entry_deadline(entry),
        };
        deadline.filter(|_| !holder.was_transferred)
    }

    /// Releases a lease unless it was transferred. False if it was, or was over. `dropped` means that its guard was
    /// dropped, maybe by a panic.
    #[inline(never)]
    pub(crate) fn release_if_owned(&self, name: &Name, dropped: bool) -> bool {
        self.with(self.time.now(), |thread| {
            let released = self.guarded(thread, (name.key, name.hash), |thread| {
                self.table.release_by_key(thread, name)
            });
            if released != Err(Ended::Queued) {
                return released.is_ok();
            }
            let left = self.with_holder(thread, name, |engine, thread, queue| {
                let holder = queue.holders.get(name.token);
                holder.is_some_and(|it| !it.was_transferred)
                    && engine.leave_entry(thread, queue, name, dropped) != LeaveOutcome::Lapsed
            });
            left == Some(true)
        })
    }

    /// Has a transfer of the lease set the signal, too.
    pub(crate) fn watch_transfer(&self, name: &Name, signal: &Arc<Signal>) {
        self.with(self.time.now(), |thread| {
            let watched = self.change_in_queue(thread, name, |_, queue| {
                let watch = |holder: &mut Holder| holder.watch_transfer(signal);
                Ok(queue.holders.change(name.token, watch))
            });
            let loss = match watched {
                Ok(Some(false)) => Loss::Revoked,
                Err(Unrenewed::NoMemory) => Loss::Unwatched,
                _ => return,
            };
            thread.wakes.extend(signal.set(loss));
        });
    }

    /// The new owner may wait for the key, and want to enter its own lease again.
    fn greet_owner(&self, thread: &mut ThreadState, owner: u64, (key, hash): (Key, u64)) {
        if !self.table.has_mark(thread, key, hash) {
            return;
        }
        let mut stripe = self.queues.lock(hash);
        let now = self.refresh_now(thread);
        if let Some(queue) = stripe.get(key) {
            self.admit_reentrants(thread, queue, owner, key, hash, now);
        }
        self.serve(thread, &mut stripe, key, hash);
    }

    /// Gives a lease of the queue another owner. It leaves its session, and keeps the deadline that it has there.
    fn change_owner(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        name: &Name,
        owner: u64,
    ) -> Result<(), Unrenewed> {
        self.need_timer(thread, queue, name.key, name.hash)
            .map_err(|_| Unrenewed::NoMemory)?;
        let holder = queue.holders.get(name.token).filter(|it| it.owner != owner);
        if let Some(deadline) = holder.map(|holder| self.told_deadline(holder))
            && let Some(mut holder) = queue.holders.remove(name.token)
        {
            self.cancel_extension(name);
            Self::tell_loss(thread, &holder.transfer(owner), Loss::Revoked);
            if let Some(session) = holder.session.take() {
                // An unfinished `acquire_all` has no deadline that the authority has allowed.
                let limit = if session.deadline() < self.time.last_tick() {
                    deadline
                } else {
                    self.time.limit_tick()
                };
                holder.set_deadline(deadline.min(limit), thread.now);
                let watches = session
                    .book
                    .lock()
                    .lose_lease(name.key, holder.token, Loss::Revoked);
                Self::tell_loss(thread, &watches, Loss::Revoked);
            }
            queue.holders.insert(holder);
        }
        Ok(())
    }

    /// Ends all leases of the key, and grants it to the request, in one step: no waiter and no other caller is granted the
    /// key in between.
    pub(crate) fn replace(&self, request: &Request) -> Result<Acquired, AcquireError> {
        let plain = &request.plain;
        let bad = self.time.deadline(self.time.now(), plain.ttl).err();
        if bad.is_some() || plain.at_least > MAX_AT_LEAST {
            return Err(plain.refused(bad));
        }
        let (key, hash) = (plain.key, self.table.hash(plain.key));

        let acquired = self.with(self.time.now(), |thread| {
            let mut stripe = self.queues.lock(hash);
            self.keep_name(request);
            loop {
                if stripe.is_closed() {
                    return Err(AcquireError::Closed);
                }
                self.serve(thread, &mut stripe, key, hash);
                let mut unserved = Self::unserved(thread, key, hash);
                let ended = self.end_all(&mut unserved, &mut stripe, key, hash);
                // The new lease takes the place of one of them, also if waiters of other keys stand in line.
                unserved.vacated = unserved.vacated.max(i64::from(!ended.is_empty()));

                let now = self.refresh_now(&mut unserved);
                let granted = if let Some(queue) = stripe.get(key) {
                    if queue.quarantine.take().is_some() {
                        self.count_kept(&mut unserved, -1);
                    }
                    let arrival = Arrival::Alone;
                    self.admit(&mut unserved, queue, request, hash, now, arrival)
                } else {
                    let (mut none, arrival) = (KeyQueue::default(), Arrival::Plain);
                    self.admit(&mut unserved, &mut none, request, hash, now, arrival)
                };
                ScopeGuard::into_inner(unserved);
                self.serve(thread, &mut stripe, key, hash);
                if granted.is_err() {
                    self.forget_name(thread, &mut stripe, key, hash);
                }
                match granted {
                    Ok(acquired) => {
                        drop(stripe);
                        self.greet_owner(thread, plain.owner, (key, hash));
                        return Ok(acquired);
                    }
                    Err(Obstacle::Wants(want)) => return Err(self.shortage_error(want)),
                    Err(Obstacle::Denied(Denied::Other(error))) => return Err(error),
                    // Another caller was granted the key after its leases had ended, since it had no queue.
                    Err(Obstacle::Denied(_)) => self.keep_name(request),
                }
            }
        })?;
        self.break_cycles_of(plain.owner);
        Ok(acquired)
    }
}
