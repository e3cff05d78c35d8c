//! How leases expire: one turn of the wheel ends all leases that are past their deadline.
//!
//! 1. The driver thread, a blocked thread, or the user calls [`ExpiryHandler::advance`].
//! 2. `turn` has the wheel go on to the present tick. The wheel calls back for each cell that is
//!    due by then.
//! 3. `Table::visit` ends the lease of that cell if its deadline has passed, or returns the tick of
//!    its later deadline.
//! 4. If the key has a queue, `do_deferred_work` (`after_op.rs`) passes the key on to the next
//!    waiter.
//!
//! `advance` also moves a share of a resize that is under way. On a node, it drops names that are
//! no longer needed (`trim.rs`).

use scopeguard::guard;

use crate::engine::thread_state::ThreadState;
use crate::engine::{Engine, after_op, earlier};
use crate::sync::Ordering;
use crate::table::{GROUPS_PER_CALL, Layout, WheelVisit};
use crate::types::Tick;

/// The number of cells that a turn visits between two readings of the clock. Each visit takes some
/// hundred nanoseconds.
const VISITS_PER_READING: u64 = 256;

/// Turns the wheel.
#[derive(Clone, Copy)]
pub(crate) struct ExpiryHandler<'e, L: Layout> {
    pub(super) engine: &'e Engine<L>,
}

impl<'e, L: Layout> ExpiryHandler<'e, L> {
    #[inline]
    pub(in crate::engine) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// Ends every lease that is past its deadline, and moves a share of a resize that is under way.
    /// Returns how many leases it has ended. Returns at once if another thread is turning the
    /// wheel.
    pub(crate) fn advance(self) -> u64 {
        let now = self.engine.time.precise_now();
        let (ended, buckets) = self.engine.with(now, |thread| {
            self.engine.timers.advances.begin();
            let _under_way = guard(&self.engine.timers.advances, |advances| advances.end());
            let before = thread.counters.expired.load(Ordering::Relaxed);
            self.turn(thread);
            self.engine.table.tend_size(thread, GROUPS_PER_CALL);
            // The deferred work may have registered leases that are due already.
            while thread.has_deferred_work() {
                after_op::do_deferred_work(self.engine, thread);
                self.turn(thread);
            }
            // Hands on the slots of a thread that died of a second panic before it could.
            after_op::hand_on_slots(self.engine, thread);
            let ended = thread.counters.expired.load(Ordering::Relaxed) - before;
            (ended, self.engine.table.catch_up(thread))
        });
        self.engine.trim_if_smaller(buckets);
        self.trim_some(now);
        ended
    }

    /// Turns the wheel to the thread's now.
    pub(in crate::engine) fn turn(self, thread: &mut ThreadState) {
        let current_tick = thread.tick;
        let turned = self.engine.table.turned_by(thread);
        let mut visits = VISITS_PER_READING;
        let wheel = &self.engine.timers.wheel;
        let advanced = wheel.advance_to(&turned, current_tick, |cell, tick| {
            // Another thread has asked this turn to go on to a later tick, and left the rest to it.
            thread.tick = thread.tick.max(tick);
            visits -= 1;
            if visits == 0 {
                visits = VISITS_PER_READING;
                self.read_clock(thread);
            }
            match self.engine.table.visit(thread, cell) {
                WheelVisit::Nothing => None,
                WheelVisit::At(tick) => Some(tick),
            }
        });
        if advanced.is_some_and(|advanced| advanced.wake) {
            self.engine.timers.wake_driver();
        }
    }

    /// Reads the clock again during a long turn. The last leases of such a turn are reported late,
    /// and the lag that is counted for them has to show that.
    #[cold]
    #[inline(never)]
    fn read_clock(self, thread: &mut ThreadState) {
        let now = self.engine.time.precise_now();
        thread.tick = thread.tick.max(self.engine.time.tick_of(now));
    }

    /// The tick at which [`advance`](Self::advance) next has something to do.
    pub(crate) fn next_due(self) -> Option<Tick> {
        let resize = self.engine.table.resize_due();
        if resize == Some(Tick::ZERO) {
            return resize;
        }
        let trim = earlier(resize, self.trim_due());
        let turn = self.engine.timers.wheel.next_due();
        earlier(turn, trim)
    }

    /// Like [`next_due`](Self::next_due), for a caller that is not woken when an earlier tick is
    /// registered. While another thread is turning the wheel, the answer is "now": the cells that
    /// it is visiting are in no list.
    pub(crate) fn next_wakeup(self) -> Option<Tick> {
        let advances = &self.engine.timers.advances;
        let due = advances.unless_under_way(|| self.next_due());
        due.unwrap_or_else(|| Some(self.engine.time.current_tick()))
    }
}
