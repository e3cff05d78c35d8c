//! Leases that enter a part (`session/parts.rs`) after their grant, and that may leave it again.
//!
//! A lease of a coordinator's session enters its part when it is imported. A lease with
//! `auto_renew` enters an *automatic* part, which stands for all such leases of one coordinator and
//! TTL. Then it has no deadline of its own, so a heartbeat does not visit it.
//!
//! No caller can tell that from a lease that is renewed by name. Before a renewal, `set_ttl`, a
//! transfer, a further hold or an upgrade, the lease leaves the automatic part, and keeps the
//! deadline that it has there.
//!
//! A lease that leaves notes its departure, *then* reads the part's deadline. A heartbeat prolongs
//! the part, *then* reads the departures. So the lease has the new deadline, or its coordinator
//! learns that it has left.

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::queue::{QueuedLease, SessionCore};
use crate::sync::Arc;
use crate::table::{GrantId, Layout};
use crate::types::{Loss, Tick, Token};

impl<L: Layout> QueueHandler<'_, L> {
    /// Lets a lease enter a part, if that would not shorten it. True if it is in the part now.
    pub(crate) fn enter_part(self, name: &GrantId, part: &Arc<SessionCore>) -> bool {
        self.with_key(name.key, name.hash, |locked| locked.enter_part(name, part))
    }

    /// The end of the `max_hold` of that hold, if its lease is in the part.
    pub(crate) fn cap_in(self, name: &GrantId, part: &Arc<SessionCore>) -> Option<Tick> {
        let tick = self.engine.time.current_tick();
        self.read_holder(name, |holder| {
            holder
                .cap_of(name.hold, tick)
                .filter(|_| holder.is_in(part))
        })
    }

    /// Notes that the guard of a lease no longer counts on its part. So the release of the lease is
    /// no departure, and no late request makes it enter an automatic part.
    pub(crate) fn give_up_part(self, name: &GrantId) {
        if let Some(queue) = self.engine.queues.0.lock(name.hash).get(name.key) {
            (queue.holders).change(name.token, |holder| holder.has_given_up_part = true);
        }
    }

    /// The same for a lease that is not released. It leaves its automatic part.
    pub(crate) fn leave_part(self, name: &GrantId) {
        self.give_up_part(name);
        self.change_lease(name, |queued| queued.leave_automatic_part(name.token));
    }
}

impl<L: Layout> LockedKey<'_, L> {
    fn enter_part(&mut self, name: &GrantId, part: &Arc<SessionCore>) -> bool {
        self.serve();
        self.take_over(&|lease| lease.token == name.token);
        let has_entered = self
            .queue()
            .is_some_and(|mut own| own.enter_part(name, part));
        self.serve();
        has_entered
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    fn enter_part(&mut self, name: &GrantId, part: &Arc<SessionCore>) -> bool {
        let tick = self.thread.tick;
        let Some(holder) = self.queue.holders.get(name.token) else {
            return false;
        };
        if holder.is_in(part) {
            return true;
        }
        let token = holder.token;
        if !holder.may_enter(part, name.hold, tick) || self.need_timer().is_err() {
            return false;
        }
        self.leave_automatic_part(token);
        // The lease will end with the part. If it lasted longer by itself, entering would shorten
        // it.
        let lasts = |holder: &QueuedLease| holder.until() <= part.until();
        if !self.queue.holders.get(token).is_some_and(lasts)
            || !part.add_lease(tick, self.key, token, self.hash, Tick::ZERO)
        {
            return false;
        }
        part.book.lock().moved.remove(&(self.key, token));
        if let Some(mut holder) = self.queue.holders.remove(token) {
            holder.set_deadline(Tick::ENDLESS, tick);
            holder.session = Some(Arc::clone(part));
            self.queue.holders.insert(holder);
        }
        true
    }

    /// Gives a lease of an automatic part a deadline of its own.
    #[inline]
    pub(super) fn leave_automatic_part(&mut self, token: Token) {
        if self.queue.holders.has_sessions() {
            self.leave_automatic_part_slow(token);
        }
    }

    #[cold]
    fn leave_automatic_part_slow(&mut self, token: Token) {
        let holders = &mut self.queue.holders;
        if !holders
            .get(token)
            .is_some_and(QueuedLease::is_in_automatic_part)
        {
            return;
        }
        if let Some(mut holder) = holders.remove(token) {
            holder.leave_session(self.key, Loss::Released);
            if let Some(part) = holder.session.take() {
                holder.set_deadline(part.deadline(), self.thread.tick);
            }
            holders.insert(holder);
        }
    }
}
