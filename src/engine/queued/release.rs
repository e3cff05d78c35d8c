//! How a guard releases a lease that a queue or a lane holds.
//!
//! Its handle says that the table does not have the lease, so this takes the lock of the queue at
//! once. It only handles a release that ends a live lease, on an engine that is not observed. If it
//! declines, nothing has happened, and the lease is released by its name (`leases.rs`).

use super::hot_key::HandedOver;
use super::{LockedKey, QueueHandler};
use crate::engine::after_op;
use crate::engine::observe::FastPath;
use crate::engine::thread_state::{self, ThreadState};
use crate::queue::{QueueStripe, QueuedLease, Releasing, Seat};
use crate::sync::{MutexGuard, wake};
use crate::table::{FIRST_HOLD, Handle, Layout};
use crate::types::{Key, Loss, Tick, Timestamp, Token};

impl Releasing {
    fn ends(self, holder: &QueuedLease, handle: Handle) -> bool {
        match self {
            Self::Plain => holder.is_plain(),
            // A guard that a panic drops begins its lock-delay.
            Self::Any => {
                holder.ends_with(handle.hold()) && !(holder.may_delay() && std::thread::panicking())
            }
        }
    }
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Releases a lease that is live at that reading, and passes its key on.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_queued(
        self,
        handle: Handle,
        lease: (Key, Token),
        now: Timestamp,
        which: Releasing,
    ) -> bool {
        handle.seat().is_some() && self.release_seated(handle, lease, now)
            || self.release_in_queue(lease, (handle, which))
    }

    #[inline(never)]
    fn release_seated(self, handle: Handle, lease: (Key, Token), now: Timestamp) -> bool {
        let Some(mut state) = self.engine.take_fast() else {
            return false;
        };
        let is_released = self.release_in_lane(&mut state, handle, lease, |deadline| {
            self.engine.time.is_before(now, deadline)
        });
        self.engine.finish_release(state);
        is_released
    }

    #[inline(never)]
    pub(super) fn release_in_queue(
        self,
        (key, token): (Key, Token),
        which: (Handle, Releasing),
    ) -> bool {
        let engine = self.engine;
        let Some(mut state) =
            thread_state::take_or_switch(engine.observers.id_for(FastPath::General))
        else {
            return false;
        };
        let hash = engine.table.hash(key);
        let mut stripe = engine.queues.0.lock(hash);
        let now = engine.time.now();
        let next = stripe.queues.get(key).and_then(
            #[inline(always)]
            |queue| self.hand_over_fast(&mut state, queue, hash, token, now),
        );
        let Some(HandedOver { waker }) = next else {
            return self.release_locked(state, stripe, (key, hash), (token, which), now);
        };
        drop(stripe);
        if state.reports.is_empty() && engine.time.is_coarse() {
            thread_state::put_back(state);
            if let Some(waker) = waker {
                wake::wake_one(waker);
            }
        } else {
            state.wakes.extend(waker);
            after_op::put(state);
        }
        true
    }

    #[inline(never)]
    fn release_locked(
        self,
        state: Box<ThreadState>,
        stripe: MutexGuard<'_, QueueStripe>,
        key: (Key, u64),
        (token, which): (Token, (Handle, Releasing)),
        now: Timestamp,
    ) -> bool {
        let released = self.with_locked(state, stripe, key, now, |locked, now| {
            locked.changing(|locked| locked.end_released(token, which, now))
        });
        released.is_some()
    }

    /// The deadline of a plain lease whose mode is still that of the handle. It closes no lane.
    #[inline]
    pub(crate) fn plain_deadline(self, handle: Handle, (key, token): (Key, Token)) -> Option<Tick> {
        let code = handle
            .queued_code()
            .filter(|_| handle.hold() == FIRST_HOLD)?;
        self.read_until(handle, (key, token), |holder| {
            (holder.is_plain() && holder.mode.code() == code).then_some(holder.deadline)
        })
    }

    /// The tick until which the guard with that handle has its lease. It closes no lane.
    #[inline]
    pub(crate) fn held_until(self, handle: Handle, lease: (Key, Token)) -> Option<Tick> {
        handle.queued_code()?;
        self.read_until(handle, lease, |holder| Some(holder.until_of(handle)))
    }

    #[inline]
    fn read_until(
        self,
        handle: Handle,
        (key, token): (Key, Token),
        read: impl FnOnce(&QueuedLease) -> Option<Tick>,
    ) -> Option<Tick> {
        if let Some(seat) = handle.seat()
            && let Some(lease) = self.engine.queues.0.lanes.lease(key, token, Seat(seat))
        {
            return Some(lease.deadline);
        }
        self.peek_at_queue(key, |queue| read(queue.holders.with_present_token(token)?))
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Ends a lease of the queue, and serves that unless no waiter can go on.
    #[inline]
    fn end_released(
        &mut self,
        token: Token,
        (handle, which): (Handle, Releasing),
        now: Timestamp,
    ) -> Option<()> {
        let mut queued = self.open_queue()?;
        let queue = &mut *queued.queue;
        // A plain lease that the queue has held since before its lanes opened leaves them open.
        if queue.lanes.is_some() && !(queue.holders.get(token)).is_some_and(QueuedLease::is_plain) {
            queue.close_lanes(queued.key);
        }
        let holder = queue.holders.with_present_token(token)?;
        if !which.ends(holder, handle) || queue.holders.may_be_due(queued.thread.tick) {
            return None;
        }
        let is_plain = holder.is_plain();
        queue.set = None;
        queued.end_present(token, Loss::Released);
        let queue = &*queued.queue;
        let has_others = queue.lanes.is_some() || !queue.holders.is_empty();
        // The end of a plain lease needs no serving if other leases remain and no caller waits, or
        // if the first waiter is a writer that the remaining ones still block.
        if queue.is_empty() {
            queued.drop_timer();
            self.drop_queue();
        } else if !is_plain
            || !(has_others && !queue.has_waiters() || queue.has_writer_behind_sharers())
        {
            self.serve_at(Some(now));
        }
        self.thread.vacated = 0;
        Some(())
    }
}
