//! Changes that a holder or an operator makes to a lease against the usual rules: an earlier deadline, another owner, or
//! another lease in its place.

use scopeguard::ScopeGuard;

use super::enqueue::{Arrival, Obstacle};
use super::grant::{Denied, MAX_AT_LEAST};
use super::thread_state::ThreadState;
use super::{Engine, Seen};
use crate::error::AcquireError;
use crate::queue::{Acquired, Holder, KeyQueue, Request};
use crate::table::{Contents, Ended, Layout, Name, Unrenewed};
use crate::types::{Key, Loss};

/// What a lease gets; `None` for what stays.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reassigned {
    /// In ticks. May be earlier than the present one.
    pub(crate) deadline: Option<u64>,
    pub(crate) owner: Option<u64>,
}

impl<L: Layout> Engine<L> {
    /// Gives a live lease another deadline or owner, and returns its deadline. Its token stays.
    pub(crate) fn reassign(&self, name: &Name, new: Reassigned) -> Result<u64, Unrenewed> {
        let _intervention = self.intervene(name);
        let stays = |seen: Seen| new.owner == Some(seen.contents.owner);
        if self.time.has_limit() && !self.find(name, self.time.now()).is_some_and(stays) {
            self.cancel_extension(name);
        }
        let deadline = self.rewrite(name, new)?;
        if let Some(owner) = new.owner {
            self.break_cycles_of(owner);
        }
        Ok(deadline)
    }

    fn rewrite(&self, name: &Name, new: Reassigned) -> Result<u64, Unrenewed> {
        let (key, hash) = (name.key, name.hash);
        self.with(self.time.now(), |thread| {
            loop {
                let tick = || self.time.tick_of(self.time.now());
                let changed = self.guarded(thread, (key, hash), |thread| {
                    let to = (new.deadline, new.owner);
                    let changed = self.table.reassign(thread, name, to, tick);
                    if let Some((lease, _)) = &changed {
                        self.tell_renewal(thread, name, lease.deadline);
                    }
                    changed
                });
                if let Some((lease, _)) = changed {
                    if let Some(owner) = new.owner {
                        self.greet_owner(thread, owner, (key, hash));
                    }
                    return Ok(lease.deadline);
                }
                // If it is over, this is told before anything else about the key.
                let valid = self.guarded(thread, (key, hash), |thread| {
                    self.table.validate(thread, name)
                });
                match valid {
                    Err(Ended::Queued) => return self.reassign_queued(thread, name, new),
                    Err(ended) => return Err(Unrenewed::Ended(ended)),
                    // Its bucket is too long, or others change it all the time. Its queue takes it.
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
        })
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

    fn reassign_queued(
        &self,
        thread: &mut ThreadState,
        name: &Name,
        new: Reassigned,
    ) -> Result<u64, Unrenewed> {
        let lease = (name.key, name.token);
        let changed = self.with_holder(thread, name, |engine, thread, queue| {
            let tick = thread.now;
            let in_session = |holder: &Holder| holder.session.is_some();
            if new.deadline.is_some() && queue.holders.get(name.token).is_some_and(in_session) {
                return Err(Unrenewed::InSession);
            }
            if let Some(owner) = new.owner {
                engine.change_owner(thread, queue, name, owner)?;
            }
            let deadline = engine.change_holder(thread, queue, lease, true, |holder| {
                if let Some(deadline) = new.deadline {
                    holder.set_deadline(deadline, tick);
                }
                holder.deadline()
            });
            if let Some(owner) = new.owner {
                engine.admit_reentrants(thread, queue, owner, name.key, name.hash, tick);
            }
            deadline.ok_or(Unrenewed::Ended(Ended::Expired))
        });
        changed.unwrap_or_else(|| Err(Unrenewed::Ended(self.table.over(thread, name))))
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
            holder.owner = owner;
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
