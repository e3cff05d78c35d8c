//! Operations on the leases of a key that has a queue. `engine/lease` calls them when the table has
//! answered that it does.

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::engine::SeenLease;
use crate::engine::thread_state::ThreadState;
use crate::queue::{AcquireRequest, KeyQueue, LeaveOutcome, QueuedLease};
use crate::table::{BY_TOKEN, CellContents, GrantId, Handle, Layout, LeaseMiss, RenewalFailure};
use crate::types::{Loss, SharedSort, Tick, Token};

impl<L: Layout> QueueHandler<'_, L> {
    /// Runs `f` on a live lease that the queue holds, and then serves the queue. `None` if the
    /// lease is not there, or is over.
    pub(super) fn with_holder<R>(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        f: impl FnOnce(&mut LockedQueue<'_, L>) -> R,
    ) -> Option<R> {
        let mut locked = self.lock(thread, name.key, name.hash);
        let result = f(&mut locked.queue_holding(name.token)?);
        locked.serve();
        Some(result)
    }

    /// Runs [`with_holder`](Self::with_holder) as an operation of its own.
    pub(super) fn change_lease<R>(
        self,
        name: &GrantId,
        f: impl FnOnce(&mut LockedQueue<'_, L>) -> R,
    ) -> Option<R> {
        self.engine.with(self.engine.time.now(), |thread| {
            self.with_holder(thread, name, f)
        })
    }

    /// Reads a lease that the queue holds, even if it is over.
    pub(in crate::engine) fn read_holder<R>(
        self,
        name: &GrantId,
        f: impl FnOnce(&QueuedLease) -> Option<R>,
    ) -> Option<R> {
        let mut stripe = self.engine.queues.0.lock(name.hash);
        f(stripe.get(name.key)?.holders.get(name.token)?)
    }

    /// Leaves one hold of a lease. Leaving the last one frees the key.
    pub(in crate::engine) fn release(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        dropped: bool,
    ) -> Result<(), LeaseMiss> {
        let left = self.with_holder(thread, name, |queued| {
            if !self.engine.shards().is_exported(name.key) || name.hold == BY_TOKEN {
                return queued.leave_hold(name, dropped);
            }
            // A guard can't try again after a thaw, so its hold ends. But the export has that hold.
            queued.leave_hold(name, dropped);
            LeaveOutcome::Lapsed
        });
        match left {
            Some(LeaveOutcome::StillHeld | LeaveOutcome::Last) => Ok(()),
            Some(LeaveOutcome::Lapsed) => Err(LeaseMiss::Expired),
            None => Err(self.engine.table.over(thread, name)),
        }
    }

    /// Leaves one hold of a lease, unless the lease was transferred. False if it was, or was over.
    pub(in crate::engine) fn release_if_owned(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        dropped: bool,
    ) -> bool {
        let left = self.with_holder(thread, name, |queued| {
            let holder = queued.queue.holders.get(name.token);
            let is_exported = self.engine.shards().is_exported(name.key);
            if holder.is_none_or(|holder| holder.was_transferred) {
                return false;
            }
            queued.leave_hold(name, dropped) != LeaveOutcome::Lapsed && !is_exported
        });
        left == Some(true)
    }

    pub(in crate::engine) fn renew(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        deadline: Tick,
    ) -> Result<(Tick, Handle), RenewalFailure> {
        let renewed = self.with_holder(thread, name, |queued| {
            let tick = queued.thread.tick;
            queued.leave_automatic_part(name.token);
            let holder = queued.queue.holders.get(name.token);
            if holder.is_some_and(|holder| holder.session.is_some()) {
                return Err(RenewalFailure::InSession);
            }
            let good = holder.is_some_and(|holder| holder.is_good(name.hold, tick));
            let renewed = queued.change_holder(name.token, good, |holder| {
                let until = holder.renew(name.hold, deadline, tick)?;
                Some((until, Handle::queued(holder.mode.code(), name.hold)))
            });
            renewed
                .flatten()
                .ok_or(RenewalFailure::Ended(LeaseMiss::Expired))
        });
        renewed.unwrap_or_else(|| Err(RenewalFailure::Ended(self.engine.table.over(thread, name))))
    }

    /// The queue's lease with that token.
    pub(in crate::engine) fn find(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
    ) -> Option<SeenLease> {
        let mut locked = self.lock(thread, name.key, name.hash);
        locked.serve();
        let holder = locked.stripe.get(name.key)?.holders.get(name.token)?;
        if !holder.is_good(name.hold, locked.thread.tick) {
            return None;
        }
        let seen = SeenLease::reported(&self.engine.time, name.key, holder);
        Some(match name.hold {
            BY_TOKEN => seen,
            // The guard that asks gets the number of its own hold back.
            hold => SeenLease {
                handle: Handle::queued(holder.mode.code(), hold),
                ..seen
            },
        })
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Ends the key's leases that are over, and returns its queue if that holds the one with that
    /// token.
    #[inline(never)]
    fn queue_holding(&mut self, token: Token) -> Option<LockedQueue<'_, L>> {
        self.refresh_now();
        let tick = self.thread.tick;
        let is_due = |queue: &mut KeyQueue| queue.holders.may_be_due(tick);
        if self.thread.observed || self.stripe.get(self.key).is_none_or(is_due) {
            self.serve();
        }
        let queued = self.queue()?;
        queued.queue.holders.get(token)?;
        Some(queued)
    }

    /// Whether a reentrant request would enter a live lease that the queue holds.
    pub(in crate::engine) fn is_entered_by(&mut self, request: &AcquireRequest) -> bool {
        self.serve();
        let queue = self.stripe.get(self.key);
        queue.is_some_and(|queue| queue.holders.entered_by(request).is_some())
    }

    /// The key's live leases, in the order of their tokens.
    pub(in crate::engine) fn all_live(&mut self) -> Vec<SeenLease> {
        self.serve();
        self.list_leases()
    }

    /// The leases in the queue and those in the table. The key is locked, so there are no others.
    fn list_leases(&mut self) -> Vec<SeenLease> {
        let base = self.base;
        let key = self.key;
        let found = loop {
            let queue = self.stripe.get(key).map(|queue| &*queue);
            let (found, ..) = base.all_in_table(self.thread, key, self.hash, queue);
            base.events().emit_ends(self.thread);
            if queue.is_none_or(|queue| queue.holders.over(self.thread.tick).is_empty()) {
                break found;
            }
            self.serve();
        };
        let mut seen: Vec<SeenLease> = found.iter().map(SeenLease::in_table).collect();
        if let Some(queue) = self.stripe.get(key) {
            for holder in queue.holders.iter() {
                seen.push(SeenLease::reported(&base.time, key, holder));
            }
            seen.order_by_key(|seen| seen.contents.token);
        }
        seen
    }

    /// Ends all leases of a key that has a queue, or that several may share, and returns them.
    ///
    /// All end at one moment: meanwhile the key has a mark, so that none of them is upgraded, and
    /// no other one is granted. (Without memory for a mark, a lease may be granted or upgraded in
    /// between, and stay.)
    pub(in crate::engine) fn revoke(&mut self) -> Vec<SeenLease> {
        self.serve();
        let seen = self.end_all();
        self.serve();
        seen
    }

    /// Revokes the lease with that token. False if there is none.
    pub(in crate::engine) fn revoke_token(&mut self, token: Token) -> bool {
        self.serve();
        if !self.has_queue() && !self.stripe.is_closed() {
            self.mark();
        }
        let mut leases = self.list_leases().into_iter();
        let lease = leases.find(|lease| lease.contents.token == token);
        let was_live = lease.is_some_and(|lease| self.revoke_one(&lease.contents));
        self.serve();
        was_live
    }

    /// Revokes all leases of the key, and returns them. The caller serves the queue before and
    /// afterwards.
    pub(super) fn end_all(&mut self) -> Vec<SeenLease> {
        if !self.has_queue() && !self.stripe.is_closed() {
            self.mark();
        }
        let mut seen = self.list_leases();
        seen.retain(|lease| self.revoke_one(&lease.contents));
        seen
    }

    /// False if its holder has released the lease first.
    fn revoke_one(&mut self, lease: &CellContents) -> bool {
        let base = self.base;
        let _intervention = base.interventions.begin(lease.owner, self.key);
        if let Some(mut queued) = self.queue()
            && queued.queue.holders.get(lease.token).is_some()
        {
            queued.end_holder(lease.token, Loss::Revoked);
            return true;
        }
        base.table
            .revoke(self.thread, (self.key, self.hash), lease.token)
            .is_ok()
    }
}
