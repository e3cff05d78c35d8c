//! The short paths of a key that has a queue: a plain request joins its waiters, and a light lease
//! (`queue/light.rs`) passes on to the next waiter.
//!
//! They hold the lock of the queue, like all others. They skip `serve` where that would change
//! nothing that matters:
//!
//! - A request waits, and a live lease blocks the first waiter, or the request itself if there is
//!   none.
//! - A sharer is released, there is no waiter, and other leases stay.
//! - The last lease is released, the first waiter wants a plain exclusive lease, and the queue has
//!   nothing else to do.
//!
//! An engine that is observed takes none of them. One with a limit on leases grants only by
//! `admit`.

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::engine::after_op;
use crate::engine::grant::{Conflict, Denied};
use crate::engine::thread_state::ThreadState;
use crate::queue::{Acquired, Entered, Light, PlainRequest, Request, Seat, Waiter};
use crate::routing::Routes;
use crate::sync::failpoint::failpoint;
use crate::table::{Ask, FIRST_ENTRY, Given, Handle, Layout};
use crate::types::{Key, Mode};

impl<L: Layout> QueueHandler<'_, L> {
    /// Like [`with_key`](Self::with_key), if the engine has fast paths. `f` also gets a reading of
    /// the clock, which was taken under the lock.
    #[inline(always)]
    pub(super) fn with_key_fast<R>(
        self,
        key: Key,
        f: impl FnOnce(&mut LockedKey<'_, L>, u64) -> Option<R>,
    ) -> Option<R> {
        let engine = self.engine;
        let mut state = engine.take_fast()?;
        let mut locked = self.lock_unnoted(&mut state, key, engine.table.hash(key));
        let now = engine.time.now();
        let thread = &mut *locked.thread;
        (thread.now, thread.reading) = (engine.time.tick_of(now), now);
        (thread.observed, thread.vacated) = (false, 0);
        let result = if !engine.shards().is_node() || self.note_if_served(thread, key) {
            f(&mut locked, now)
        } else {
            None
        };
        drop(locked);
        if state.has_deferred_work() || engine.counts_leases() {
            engine.with_state(state, now, |_| ());
        } else {
            after_op::put(state);
        }
        result
    }

    /// On a node: whether the key's shard is open. If so, the key is noted for its journal.
    #[inline(never)]
    fn note_if_served(self, thread: &mut ThreadState, key: Key) -> bool {
        let table = &self.engine.table;
        // Only a shard without a journal has a fast gate that is open.
        let is_plain = |routes: &Routes| routes.fast_gate(key).load().is_open();
        if table.routes.as_ref().is_some_and(is_plain) {
            return true;
        }
        let is_served = self.engine.shards().check(key).is_ok();
        if is_served {
            table.note_change(thread, key);
        }
        is_served
    }

    /// Grants a plain lease in a mode that the table can hold, if that needs no wait. It does not
    /// find out which lease is in the way.
    #[inline(always)]
    pub(crate) fn grant_plain(
        self,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        match mode {
            Mode::Exclusive => self.engine.grant_exclusive_or_wait(plain, given),
            _ => self.share(plain, mode, given),
        }
    }

    /// The same for a lease that is not exclusive.
    #[inline(always)]
    fn share(
        self,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        match self.engine.grant_shared_or_wait(plain, mode, given) {
            Err(Conflict::Shared) => self.share_slow(plain, mode, given),
            answer => answer,
        }
    }

    #[cold]
    #[inline(never)]
    fn share_slow(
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

    /// [`enter`](Self::enter) for a plain lease and a caller that may wait. The whole `request` is
    /// built only if it is needed.
    #[inline(always)]
    pub(crate) fn enter_plain(
        self,
        plain: &PlainRequest,
        mode: Mode,
        request: impl Fn() -> Request,
    ) -> Result<Entered, Denied> {
        let conflict = match self.grant_plain(plain, mode, Given::Pinned) {
            Ok(acquired) => return Ok(Entered::Granted(acquired)),
            Err(Conflict::Other) => return self.enter_slow(&request(), true),
            Err(conflict) => conflict,
        };
        self.join_plain(plain, (mode, conflict), request)
    }

    /// The rest of that, after [`grant_plain`](Self::grant_plain) has found that conflict.
    #[inline(always)]
    pub(crate) fn join_plain(
        self,
        plain: &PlainRequest,
        (mode, conflict): (Mode, Conflict),
        request: impl Fn() -> Request,
    ) -> Result<Entered, Denied> {
        let joined = self.with_key_fast(plain.key, |locked, now| {
            let has_to_wait = locked.blocks(plain, mode, conflict);
            let waiter = has_to_wait.then(|| Waiter::new(request(), locked.hash, now))?;
            let joined = locked.join(&waiter, false);
            joined.map(|waits| waits.then_some(waiter)).transpose()
        });
        match joined {
            Some(waiter) => self.engine.waits().begin(waiter?),
            None => self.enter_slow(&request(), true),
        }
    }

    /// Releases a light lease that is live at that reading. If this returns false, nothing has
    /// happened.
    #[inline(never)]
    pub(crate) fn release_light(self, handle: Handle, lease: (Key, u64), now: u64) -> bool {
        let is_live = |deadline| self.engine.time.is_before(now, deadline);
        if handle.seat().is_some()
            && let Some(mut state) = self.engine.take_fast()
        {
            let is_released = self.release_in_lane(&mut state, handle, lease, is_live);
            self.engine.finish_release(state);
            if is_released {
                return true;
            }
        }
        self.release_in_queue(lease)
    }

    #[inline(never)]
    fn release_in_queue(self, (key, token): (Key, u64)) -> bool {
        let release =
            |locked: &mut LockedKey<'_, L>, now| locked.end_light(token, now).then_some(());
        self.with_key_fast(key, release).is_some()
    }

    /// The deadline of the lease, if it is light. It closes no lane.
    #[inline]
    pub(crate) fn light_deadline(self, handle: Handle, (key, token): (Key, u64)) -> Option<u64> {
        let queues = &self.engine.queues.0;
        let in_lane = handle
            .seat()
            .and_then(|seat| queues.lanes.deadline((key, token), Seat(seat)));
        in_lane.or_else(|| {
            let mut stripe = queues.lock(self.engine.table.hash(key));
            Some(stripe.get_open(key)?.holders.lights().get(token)?.deadline)
        })
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Whether a new request has to wait, even if the queue is served.
    #[inline(always)]
    fn blocks(&mut self, plain: &PlainRequest, mode: Mode, conflict: Conflict) -> bool {
        let first = match self.stripe.get_light(self.key) {
            Some(queue) if queue.is_closed_to(mode, self.thread.now) => return true,
            Some(queue) if queue.has_upgraders() || queue.has_reentrants() => return false,
            Some(queue) => queue.head().map_or(mode, |head| head.request.mode),
            None if conflict == Conflict::Held => return !self.stripe.is_closed(),
            None => return false,
        };
        // The leases that came before the first waiter are still in the table.
        let ask = Ask {
            admitted: true,
            ..plain.ask(self.hash, 0, first)
        };
        !matches!(first, Mode::Permit { .. })
            && self
                .base
                .table
                .conflicting_lease(self.thread, &ask)
                .is_some()
    }

    /// [`QueueHandler::release_light`] within another operation.
    pub(super) fn release_light(&mut self, token: u64) -> bool {
        let now = self.refresh_now();
        !self.thread.observed && self.check_served().is_ok() && self.end_light(token, now)
    }

    #[inline(always)]
    fn end_light(&mut self, token: u64, now: u64) -> bool {
        self.changing(|locked| {
            let Some(queue) = locked.stripe.get_open(locked.key) else {
                return false;
            };
            // A lease that the queue has held since before its lanes opened leaves them open.
            if queue.lanes.is_some() && queue.holders.lights().get(token).is_none() {
                queue.close_lanes(locked.key);
            }
            let mut queued = LockedQueue {
                base: locked.base,
                queues: locked.queues,
                thread: locked.thread,
                queue,
                key: locked.key,
                hash: locked.hash,
            };
            let holders = &mut queued.queue.holders;
            if holders.lights().due() <= queued.thread.now || !holders.remove_light(token) {
                return false;
            }
            queued.thread.counters.add_end();
            queued.base.table.uncount(|| queued.key);
            let is_settled = if queued.queue.lanes.is_some() {
                true
            } else if queued.queue.holders.is_empty() {
                queued.pass_on(now).is_some()
            } else {
                !queued.queue.has_waiters()
            };
            if !is_settled {
                locked.thread.vacated += 1;
                locked.serve();
            }
            true
        })
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Grants a light lease that the queue admits. `None` if the table or the manager does not;
    /// then nothing has happened.
    #[inline(always)]
    fn grant_light(&mut self, plain: &PlainRequest, mode: Mode, now: u64) -> Option<Acquired> {
        let base = self.base;
        if base.counts_leases() || self.queue.timer.is_none() {
            return None;
        }
        let deadline = base.time.deadline(now, plain.ttl).ok()?;
        let ask = Ask {
            admitted: true,
            ..plain.ask(self.hash, deadline, mode)
        };
        let token = match base.table.issue_fast(self.thread, &ask) {
            Some(token) => token,
            // A copy: the original stays in registers.
            None => base.table.issue(self.thread, &{ ask }, false).ok()?,
        };
        let acquired = self.hold_light(&ask, token);
        self.set_timer_by(deadline);
        Some(acquired)
    }

    /// Holds and counts the lease that the table has issued that token for.
    #[inline(always)]
    pub(super) fn hold_light(&mut self, ask: &Ask, token: u64) -> Acquired {
        let light = Light::of(
            &ask.contents(token),
            self.base.table.time_of_grant(self.thread),
        );
        self.queue.holders.insert_light(light);
        self.thread.counters.add_grant();
        Acquired {
            handle: Handle::queued(ask.mode.code(), FIRST_ENTRY),
            token,
            deadline: ask.deadline,
        }
    }

    /// Hands a key without leases to its first waiter. `None` if the case is not that simple; then
    /// nothing has happened.
    #[inline(always)]
    fn pass_on(&mut self, now: u64) -> Option<()> {
        let plain = self.queue.plain_head()?.request.plain;
        let acquired = self.grant_light(&plain, Mode::Exclusive, now)?;
        failpoint!("handover/granted");
        let head = self.queue.head()?;
        let waited = now.saturating_sub(head.since);
        if let Some(waker) = head.answer(Ok(acquired)) {
            self.thread.wakes.push(waker);
        }
        failpoint!("handover/settled");
        self.queues.0.remove_head(self.queue);
        self.base.metrics.waited(self.thread, waited);
        Some(())
    }
}
