//! Grants and releases in the lanes of a key (`queue/lanes.rs`), and when a queue opens them.
//!
//! Opening and closing cost about as much as ten grants. So lanes open for a key that has many
//! sharers, and for one in every few intention locks that find another lease of their key. A busy
//! key has them soon, and a key that keeps changing its mode seldom pays for them. They close after
//! a short time, so that an idle key needs no memory (I9).
//!
//! An engine that is observed, or has a limit on leases, opens none.

use std::time::Duration;

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::engine::grant::Conflict;
use crate::engine::thread_state::ThreadState;
use crate::queue::{Acquired, OpenLanes, PlainRequest, Seat, Sharing};
use crate::table::{FIRST_HOLD, GateChecks, Given, Handle, Layout, Marked, Unissued};
use crate::types::{Key, Mode, Tick, Token};

/// Lanes stay open for so long at most.
const OPEN_FOR: Duration = Duration::from_millis(250);

impl<L: Layout> QueueHandler<'_, L> {
    /// Grants a plain lease in a mode that the table can hold, if that needs no wait. It may open a
    /// lane. It does not find out which lease is in the way.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_plain(
        self,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        if mode == Mode::Exclusive {
            return self.engine.grant_exclusive_or_wait(plain, given);
        }
        match self.engine.grant_shared_or_wait(plain, mode, given) {
            Err(Conflict::Shared) => self.open_and_grant(plain, mode, given),
            answer => answer,
        }
    }

    #[cold]
    #[inline(never)]
    fn open_and_grant(
        self,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        if !self.open_lane(plain, mode) {
            return Err(Conflict::Queued);
        }
        let answer = self.engine.grant_shared_or_wait(plain, mode, given);
        answer.map_err(|_| Conflict::Other)
    }

    /// Grants a lease with the thread's stamp, if the key is open for it in the thread's lane.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::engine) fn grant_in_lane(
        self,
        thread: &mut ThreadState,
        plain: &PlainRequest,
        hash: u64,
        mode: Mode,
        checks: GateChecks<'_>,
    ) -> Option<Acquired> {
        let table = &self.engine.table;
        let deadline = thread.last.stamp.deadline;
        let mut lane = self.engine.queues.0.lanes.lock(thread.lane)?;
        let open = lane.open_for(plain.key, mode, deadline)?;
        if !(self.engine.time).is_before(thread.last.now, open.sharing.until) {
            return None;
        }
        // Rule `labels`: the gate is chosen by the caller's name.
        if let (Some(name), GateChecks::All(Given::Bytes(own))) = (&open.name, checks)
            && **name != *own
        {
            return None;
        }
        let ask = plain.ask(hash, deadline, mode);
        let token = loop {
            match table.issue_unopposed(thread, &ask, checks) {
                Ok(token) => break token,
                Err(Unissued::Raced) => {}
                Err(Unissued::NotSimple) => return None,
            }
        };
        let lease = (ask.contents(token), table.time_of_grant(thread));
        let Seat(seat) = open.hold(thread.lane, lease);
        drop(lane);
        thread.counters.add_grant();
        Some(Acquired {
            handle: Handle::queued(mode.code(), FIRST_HOLD).with_seat(seat),
            token,
            deadline,
        })
    }

    /// Releases a lease whose deadline `is_live`, if it is still in the seat of its handle. May
    /// leave deferred work.
    #[inline(never)]
    pub(in crate::engine) fn release_in_lane(
        self,
        thread: &mut ThreadState,
        handle: Handle,
        lease: (Key, Token),
        is_live: impl Fn(Tick) -> bool,
    ) -> bool {
        let lanes = &self.engine.queues.0.lanes;
        let (key, token) = lease;
        let is_released = handle
            .seat()
            .is_some_and(|seat| lanes.release(key, token, Seat(seat), is_live));
        if is_released {
            thread.counters.add_end();
            self.engine.table.note_change(thread, key);
        }
        is_released
    }

    /// Opens the key in the thread's lane for a valid request in that mode. False if it can't be
    /// shared so simply.
    #[inline(never)]
    fn open_lane(self, plain: &PlainRequest, mode: Mode) -> bool {
        let time = &self.engine.time;
        if self.engine.counts_leases() {
            return false;
        }
        let opened = self.with_key_fast(plain.key, |locked, now| {
            let deadline = time.deadline(now, plain.ttl).ok()?;
            locked.changing(|locked| locked.open_lane(mode, deadline))
        });
        opened.is_some()
    }
}

impl<L: Layout> LockedKey<'_, L> {
    fn open_lane(&mut self, mode: Mode, deadline: Tick) -> Option<()> {
        let base = self.base;
        let key = self.key;
        let open = self
            .stripe
            .get_open(key)
            .and_then(|queue| queue.lanes.as_ref());
        if !open.is_some_and(|lanes| lanes.sharing.allows(mode, deadline)) {
            let is_new = !self.has_queue();
            if is_new
                && (self.stripe.is_closed() || !matches!(self.mark(), Marked::Yes | Marked::Ended))
            {
                return None;
            }
            if self.queue()?.open_lanes(mode, deadline, is_new).is_none() {
                // A queue that is new, or has just closed its lanes, may be empty.
                self.tidy();
                return None;
            }
        }
        let name = if base.table.needs_name(key) {
            base.table.with_name(key, |name| name.into())
        } else {
            None
        };
        let lanes = self.stripe.get_open(key)?.lanes.as_mut()?;
        lanes.open(key, self.thread.lane, name);
        Some(())
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Lets lanes grant that mode, if no waiter comes first and no lease is in the way.
    fn open_lanes(&mut self, mode: Mode, deadline: Tick, is_new: bool) -> Option<()> {
        debug_assert!(self.queue.lanes.is_none(), "their leases would be lost");
        let base = self.base;
        let tick = self.thread.tick;
        // Readers and writers often alternate on a key, so a few readers do not justify lanes.
        let is_worth_it = is_new || mode != Mode::Shared || self.queue.is_crowded();
        if !is_worth_it || !self.queue.is_quiescent(tick) {
            return None;
        }
        let mode = self.mode_of_lanes(mode)?;
        self.need_timer().ok()?;
        // The end of a lease in the table would serve the queue, and so close the lanes.
        self.take_over_crowd();
        // The end of one of its leases may begin a lock-delay.
        let due = self.queue.next_due().unwrap_or(deadline).min(deadline);
        let until = base.time.after(tick, OPEN_FOR).min(due);
        let lanes = OpenLanes::new(&self.queues.0.lanes, Sharing { mode, until });
        self.queue.lanes = Some(lanes);
        self.set_timer();
        Some(())
    }

    /// The strongest mode of lanes that grant the `wanted` one, if the key's leases allow that.
    fn mode_of_lanes(&mut self, wanted: Mode) -> Option<Mode> {
        let (in_table, _) = self.base.table.all_live(self.thread, self.key, self.hash);
        for mode in [Mode::IntentionExclusive, Mode::Shared] {
            let mut held = in_table.iter().map(|found| found.contents.mode.get());
            if (wanted == mode || wanted == Mode::IntentionShared)
                && self.queue.holders.admit(mode, 1)
                && held.all(|held| mode.is_compatible(held))
            {
                return Some(mode);
            }
        }
        None
    }
}
