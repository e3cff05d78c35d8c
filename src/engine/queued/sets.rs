//! The waiters and the lease of a key that belong to sets (`session/deferred/sets.rs`).
//!
//! Only a join, a release and the grant to the first waiter know the record of a set. For all other
//! code, each set first gets its session.

use super::admit::{GrantObstacle, QueueArrival};
use super::{JoinRequest, LockedKey, LockedQueue, QueueHandler};
use crate::engine::session::LiveSessions;
use crate::queue::{Acquired, LeaseHold, PlainRequest, Releasing, Waiter};
use crate::sync::Arc;
use crate::table::{FIRST_HOLD, Handle, Layout};
use crate::types::{Key, Loss, Mode, Tick, Timestamp, Token};

impl<L: Layout> QueueHandler<'_, L> {
    /// Whether a set may wait without a session. A limit on leases and the search for the
    /// deadlocks of owners need one.
    #[inline]
    pub(crate) fn lets_sets_wait(self) -> bool {
        !self.engine.counts_leases() && !self.engine.detector.is_on()
    }

    /// Adds the `new` waiter of a set, if a lease surely blocks it (`join.rs`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn join_for_set(
        self,
        plain: &PlainRequest,
        mut new: impl FnMut(u64, Timestamp) -> Option<Arc<Waiter>>,
    ) -> Option<()> {
        let joining = JoinRequest::new(plain, Mode::Exclusive, false);
        let glance = self.glance(joining)?;
        if glance.seems_queued() && self.join_behind_queue(joining, glance, &mut new).is_some() {
            return Some(());
        }
        self.join_behind_table(joining, &mut new)
    }

    /// Releases the lease that a queue holds for a set whose record is free.
    pub(in crate::engine) fn release_set_lease(self, lease: (Key, Token)) {
        let handle = Handle::queued(Mode::Exclusive.code(), FIRST_HOLD);
        if !self.release_in_queue(lease, (handle, Releasing::Plain)) {
            // Taking the lock ends the lease.
            self.serve_key(lease.0);
        }
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Gives a session to each set that holds the key or waits for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn open_sets(&mut self) {
        if self.sessions.is_used() {
            self.open_sets_slow();
        }
    }

    #[inline(never)]
    fn open_sets_slow(&mut self) {
        let sessions = self.sessions;
        let Some(mut queued) = self.open_queue() else {
            return;
        };
        for waiter in queued.queue.take_new_sets() {
            // If a panic has kept its caller from taking it out, its record is gone. The queue and
            // this list then have the only references.
            if Arc::strong_count(&waiter) > 2 {
                queued.open_waiter(sessions, &waiter);
            }
        }
        queued.open_lease(sessions);
    }

    /// If the table holds the lease of a set that has no session, makes a queue that holds it as a
    /// plain one. The key has no queue.
    #[inline(never)]
    pub(super) fn take_over_set_lease(&mut self) -> Option<()> {
        debug_assert!(!self.has_queue(), "a set's lease is alone in its queue");
        let base = self.base;
        let key = self.key;
        let lease = base.table.session_lease(self.thread, key, self.hash)?;
        let contents = (self.sessions).mark_set_lease(base, key, &lease, self.thread.tick)?;
        let mut queued = self.queue_or_new();
        let hold = LeaseHold::plain(contents.deadline);
        (queued.queue.holders).begin((lease.token, contents.owner, None), hold, None);
        queued.queue.set = Some((lease.holder, lease.token));
        queued.set_timer_by(contents.deadline);
        Some(())
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// [`admit`](Self::admit) for the first waiter, which is that of a set.
    #[inline(never)]
    pub(super) fn admit_set(
        &mut self,
        sessions: &LiveSessions,
        head: &Arc<Waiter>,
        now: Timestamp,
    ) -> Result<Acquired, GrantObstacle> {
        let arrival = QueueArrival::Next(head.number());
        // A subscriber gets the events of a session's lease, and no other waiter may enter one.
        if let Some(set) = head.record()
            && !self.thread.observed
            && !self.queue.has_reentrants()
            && let Some(admitted @ (Ok(_) | Err(GrantObstacle::Blocked))) =
                sessions.grant_to_set(set, self.key, self.thread.tick, || {
                    self.admit_outlined(&head.request, now, arrival)
                })
        {
            return admitted.inspect(|acquired| self.queue.set = Some((set, acquired.token)));
        }
        self.open_waiter(sessions, head);
        let request = head.request_in_session();
        self.check_session(&request)?;
        self.admit_outlined(&request, now, arrival)
    }

    /// From now on the waiter of a set waits in its session.
    fn open_waiter(&self, sessions: &LiveSessions, waiter: &Arc<Waiter>) {
        if let Some(set) = waiter.record() {
            let session = sessions.session_of_set(self.base, set);
            // If the session is over, the waiter is refused when its turn comes.
            session.book.lock().add_waiter(waiter);
            waiter.enter_session(session);
        }
    }

    /// Gives the lease of a set to its session, or ends it if the set is gone.
    #[inline]
    pub(super) fn open_lease(&mut self, sessions: &LiveSessions) {
        if self.queue.set.is_some() {
            self.open_lease_slow(sessions);
        }
    }

    #[inline(never)]
    fn open_lease_slow(&mut self, sessions: &LiveSessions) {
        let Some((set, token)) = self.queue.set.take() else {
            return;
        };
        let Some((session, slot)) = sessions.set_of_lease(self.base, set, (self.key, token)) else {
            // The thread that has released the set serves the queue.
            return self.end_holder(token, Loss::Released);
        };
        if let Some(plain) = self.queue.holders.remove(token) {
            (session.book.lock()).queue_lease(slot, self.key, token, self.hash);
            let hold = LeaseHold::plain(Tick::ENDLESS);
            let holder = LiveSessions::holder_in(self.base, session, token, plain.deadline, hold);
            self.queue.holders.insert(holder);
        }
    }
}
