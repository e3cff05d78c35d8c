//! The keys of a shard that is frozen or closed (`engine/shards`).
//!
//! A freeze moves each lease into its key's queue. From then on the table's fast paths find nothing there, and every
//! change of the lease reads the gate under the key's lock. An export reads the lease under the same lock. So a change
//! that has succeeded is in the export. One that is refused answers as if the lease were over, and
//! [`ShardHandler::in_shard`](crate::engine::shards::ShardHandler::in_shard) finds the reason.
//!
//! A keep-alive of a session takes no such lock. So the freeze first notes the lease in the session's book, *then* gives
//! it the session's present deadline as its own. A keep-alive changes the deadline, *then* reads the book. If the note
//! comes first, the keep-alive reports the lease. If the keep-alive does, the lease gets the new deadline.
//!
//! Once a lease is exported, another node may end or transfer it. So a freeze is an intervention in each lease
//! (`lease/interventions.rs`): it closes the gate, *then* changes the owner's counter, and both before any export. A
//! transaction reads the counter, *then* the gate. So it finds the gate closed, or it validates again at its next grant.

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::error::AcquireError;
use crate::queue::{KeyQueue, SessionCore};
use crate::routing::{NotServed, ShardState};
use crate::sync::Arc;
use crate::table::{Ended, Layout, Unrenewed};
use crate::types::{Key, Loss};

/// A session, and the token of one of its leases.
pub(in crate::engine) type InSession = (Arc<SessionCore>, u64);

impl<L: Layout> QueueHandler<'_, L> {
    /// Shows the queue of a key whose shard is frozen, if it has one. The table has no lease of such a key.
    pub(in crate::engine) fn read_frozen(self, key: Key, read: impl FnOnce(&KeyQueue)) {
        let mut stripe = self.engine.queues.0.lock(self.engine.table.hash(key));
        if let Some(queue) = stripe.get(key) {
            read(queue);
        }
    }
}

impl<L: Layout> LockedKey<'_, L> {
    #[inline]
    pub(super) fn check_served(&self) -> Result<(), AcquireError> {
        Ok(self.engine.shards().check(self.key)?)
    }

    /// Refuses the key's waiters, and moves its leases into its queue. Its gate is closed, and the table was swept.
    /// Returns its leases in sessions. False if there is no memory for it.
    pub(in crate::engine) fn freeze(&mut self, refusal: NotServed) -> (Vec<InSession>, bool) {
        // Most keys have one plain lease, and nothing to serve.
        if self.has_queue() || self.engine.sessions.is_used() {
            self.serve();
        }
        let is_taken = self.take_over(|_| true);
        let Some(mut queued) = self.queue() else {
            return (vec![], is_taken);
        };
        for holder in queued.queue.holders.iter() {
            drop(queued.engine.interventions.begin(holder.owner, queued.key));
        }
        let in_sessions = queued.leave_sessions(refusal);
        if in_sessions.is_empty() {
            return (in_sessions, is_taken);
        }
        let is_timed = queued.need_timer().is_ok();
        for (session, token) in &in_sessions {
            // With what a term has cut off its TTL.
            let (deadline, tick) = (session.deadline().max(session.want(0)), queued.thread.now);
            let holders = &mut queued.queue.holders;
            holders.change(*token, |holder| holder.set_deadline(deadline, tick));
        }
        self.serve();
        (in_sessions, is_taken && is_timed)
    }

    /// Lets a lease last as long as its session again. If it has ended meanwhile, the session goes on reporting it.
    pub(in crate::engine) fn thaw(&mut self, (session, token): &InSession) {
        self.serve();
        let lasts = self.queue().and_then(|queued| {
            let (holders, tick) = (&mut queued.queue.holders, queued.thread.now);
            holders.change(*token, |holder| holder.set_deadline(u64::MAX, tick))
        });
        let leaving = &mut session.book.lock().leaving;
        if lasts.is_some() {
            leaving.remove(&(self.key, *token));
        } else if let Some(refusal) = leaving.get_mut(&(self.key, *token)) {
            refusal.state = ShardState::Closed;
        }
    }

    /// Marks an imported lease as transferred (`reassign.rs`). False if there is no memory for it.
    pub(in crate::engine) fn mark_transferred(&mut self, token: u64) -> bool {
        let is_taken = self.take_over(|lease| lease.token == token);
        if let Some(queued) = self.queue() {
            queued
                .queue
                .holders
                .change(token, |holder| holder.was_transferred = true);
        }
        is_taken
    }

    /// Ends the key's leases and refuses its waiters, and leaves no lock-delay. Its gate is closed, and the table was
    /// swept. Returns the last deadline, and the leases in sessions. Needs no memory of the table.
    pub(in crate::engine) fn evict(&mut self, refusal: NotServed) -> (u64, Vec<InSession>) {
        let (engine, key, hash) = (self.engine, self.key, self.hash);
        self.serve();
        let (mut last, mut in_sessions) = (0, vec![]);
        if let Some(mut queued) = self.queue() {
            // So that their watchers are told why they end.
            queued.take_over(|_| true);
            in_sessions = queued.leave_sessions(refusal);
            let holders = queued.queue.holders.iter();
            let holders: Vec<_> = holders.map(|it| (it.token, it.owner, it.until())).collect();
            for (token, owner, until) in holders {
                let _intervention = engine.interventions.begin(owner, key);
                engine
                    .authority()
                    .cancel_extension(&engine.name(key, token));
                queued.end_holder(token, Loss::Moved);
                last = last.max(until);
            }
            queued.end_quarantine();
        }
        while let Ok(found) = engine.table.live(self.thread, key, hash) {
            let lease = found.contents;
            let _intervention = engine.interventions.begin(lease.owner, key);
            // Its guard may be faster.
            let _ = engine.table.revoke(self.thread, (key, hash), lease.token);
            last = last.max(lease.deadline);
        }
        self.serve();
        (last, in_sessions)
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    #[inline]
    pub(super) fn is_served(&self) -> bool {
        self.engine.shards().check(self.key).is_ok()
    }

    #[inline]
    pub(super) fn may_change(&self) -> Result<(), Unrenewed> {
        let served = self.is_served().then_some(());
        served.ok_or(Unrenewed::Ended(Ended::Expired))
    }

    /// Answers all waiters, upgrades included.
    #[cold]
    pub(super) fn refuse_waiters(&mut self, refusal: NotServed, now: u64) {
        let waiters: Vec<_> = self.queue.waiters().cloned().collect();
        for waiter in waiters {
            self.answer(&waiter, Err(refusal.into()), now);
            // The last reference to a waiter drops a waker, which must not happen under the lock.
            self.thread.waiters.push(waiter);
        }
    }

    /// Notes in each session that its lease of this key is leaving, and returns these. An unfinished `acquire_all`
    /// starts again instead: no caller knows its tokens yet.
    fn leave_sessions(&mut self, refusal: NotServed) -> Vec<InSession> {
        let mut in_sessions = vec![];
        for holder in self.queue.holders.iter() {
            let Some(session) = &holder.session else {
                continue;
            };
            // Races with the last key of the `acquire_all`. If that comes first, it is a session like any other.
            if !session.close_gathering() {
                let lease = (self.key, holder.token);
                session.book.lock().leaving.insert(lease, refusal);
            }
            in_sessions.push((Arc::clone(session), holder.token));
        }
        in_sessions
    }
}
