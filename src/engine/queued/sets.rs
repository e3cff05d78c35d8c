//! The waiters and the lease of a key that belong to sets (`session/deferred/sets.rs`). Only the
//! short paths know the record of a set. For all other code, each set first gets its session.

use super::{LockedKey, QueueHandler};
use crate::sync::Arc;
use crate::table::Layout;

impl<L: Layout> QueueHandler<'_, L> {
    /// Whether a set may wait without a session. A limit on leases and the search for the
    /// deadlocks of owners need one.
    #[inline]
    pub(crate) fn lets_sets_wait(self) -> bool {
        !self.engine.counts_leases() && !self.engine.detector.is_on()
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
            let is_abandoned = Arc::strong_count(&waiter) == 2;
            if !is_abandoned && let Some(set) = waiter.record() {
                let session = sessions.session_of_set(queued.base, set);
                // If the session is over, the waiter is refused when its turn comes.
                session.book.lock().add_waiter(&waiter);
                waiter.enter_session(session);
            }
        }
        queued.inflate_set_lease(sessions);
    }
}
