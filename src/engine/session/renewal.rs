//! The automatic renewal of a session, and so of a set.
//!
//! The session's own timer is due each time that a third of the TTL has passed, until the deadline
//! has reached the cap. It makes the heartbeat that the guard would make. That is an operation of
//! its own, and on a coordinating node a call. So it runs when the timer's operation is over.

use std::time::Duration;

use super::SessionHandler;
use crate::engine::Engine;
use crate::engine::seam::GuardOp;
use crate::engine::seam::coordination::SessionOp;
use crate::engine::thread_state::ThreadState;
use crate::error::SessionError;
use crate::queue::SessionCore;
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::Tick;

impl<L: Layout> SessionHandler<'_, L> {
    /// The end of a `max_hold` that begins now.
    pub(crate) fn cap_after(self, max_hold: Duration) -> Tick {
        let time = &self.engine.time;
        time.after(time.current_tick() + 1, max_hold)
    }

    pub(super) fn renew_after(self, thread: &mut ThreadState, core: Arc<SessionCore>) {
        let job = move |engine: &Engine<L>| engine.renew_session(&core);
        self.engine.expiry().run_after(thread, job);
    }
}

/// A heartbeat needs the handlers of both sessions and leases.
impl<L: Layout> Engine<L> {
    /// Makes the manager keep the session alive up to the `cap`. A later deadline stays.
    pub(crate) fn renew_session_until(&self, core: &Arc<SessionCore>, cap: Tick) {
        core.set_cap(cap);
        // It may have less than a third of its TTL left.
        self.renew_session(core);
        self.sessions().set_timer(core);
    }

    fn renew_session(&self, core: &Arc<SessionCore>) {
        // The guard could not renew it either: after a resignation, or if its set has lost a lease.
        let is_refused = self.authority.has_resigned() || core.book.lock().lost.is_some();
        if is_refused || !core.is_renewed() {
            return;
        }
        let now = self.time.now();
        // Also while the term has lapsed: no holder sees the new deadline before the next term.
        let deadline = self.sessions().poll_deadline(now, core.ttl);
        if let Some(coordinator) = self.coordinator() {
            // The session gets the deadline when its shards have answered.
            drop(coordinator.on_session(core, SessionOp::KeepAlive(deadline)));
        } else if core.keep_alive(self.time.tick_of(now), deadline).is_some() {
            // The guard reports a lease that has left.
            let _ = self.pass_on_heartbeat(core, core.ttl);
        }
    }

    /// Brings the new deadline of a session to the journals, and to its leases that have moved and
    /// are back. Fails if one is not back.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn pass_on_heartbeat(
        &self,
        core: &Arc<SessionCore>,
        ttl: Duration,
    ) -> Result<(), SessionError> {
        self.sessions().note(core);
        self.leases().apply_to_moved(core, GuardOp::Renew(ttl))
    }
}
