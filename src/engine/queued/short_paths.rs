//! The short paths by which a light lease (`queue/light.rs`) ends, and a key passes on to the next
//! waiter.
//!
//! They hold the lock of the queue, like all others. They skip `serve` where that would change
//! nothing that matters:
//!
//! - A sharer is released, other leases stay, and there is no waiter that they would admit.
//! - A lease ends or a waiter leaves, the next waiters want plain leases, and the queue has nothing
//!   else to do.
//!
//! An engine that is observed takes none of them. One with a limit on leases grants only by
//! `admit`.

use super::hot_key::{HandedOver, add_reader, counted_reader};
use super::{LockedKey, LockedQueue, QueueHandler};
use crate::engine::after_op;
use crate::engine::grant::Conflict;
use crate::engine::session::Sessions;
use crate::engine::thread_state::{self, ThreadState};
use crate::queue::{Acquired, Light, PlainRequest, Request, Seat, Stripe};
use crate::sync::failpoint::failpoint;
use crate::sync::{Arc, MutexGuard, wake};
use crate::table::{Ask, FIRST_HOLD, Given, Handle, InSession, Layout, Refused};
use crate::types::{Key, Mode, Tick, Timestamp, Token};

/// Why a short path has granted nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoGrant {
    /// A live lease is in the way, whose end serves the queue.
    Blocked,
    /// `serve` has to decide.
    NotSimple,
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Like [`with_key`](Self::with_key), if the engine has fast paths. `f` also gets a reading of
    /// the clock, which was taken under the lock. No set gets a session.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn with_key_fast<R>(
        self,
        key: Key,
        f: impl FnOnce(&mut LockedKey<'_, L>, Timestamp) -> Option<R>,
    ) -> Option<R> {
        let engine = self.engine;
        let state = thread_state::take_or_switch(engine.observers.fast_id())?;
        let hash = engine.table.hash(key);
        let stripe = engine.queues.0.lock(hash);
        let now = engine.time.now();
        self.with_locked(state, stripe, key, hash, now, f)
    }

    /// Runs `f` as an operation on a key whose stripe is locked, and then its deferred work. The
    /// clock was read under that lock. `None` if the key's shard is not open.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn with_locked<R>(
        self,
        mut state: Box<ThreadState>,
        stripe: MutexGuard<'_, Stripe>,
        key: Key,
        hash: u64,
        now: Timestamp,
        f: impl FnOnce(&mut LockedKey<'_, L>, Timestamp) -> Option<R>,
    ) -> Option<R> {
        let engine = self.engine;
        let mut locked = self.locked(stripe, &mut state, key, hash);
        let thread = &mut *locked.thread;
        thread.tick = engine.time.tick_of(now);
        thread.reading = now;
        thread.observed = false;
        thread.vacated = 0;
        let result =
            if !engine.shards().is_node() || self.note_if_served(thread, &mut locked.stripe, key) {
                f(&mut locked, now)
            } else {
                None
            };
        drop(locked);
        if state.has_deferred_work() || engine.counts_leases() {
            self.finish_slow(state, now);
        } else if state.has_notifications() || !engine.time.is_coarse() {
            after_op::put(state);
        } else {
            // No user code has run, not even a clock.
            thread_state::put_back(state);
        }
        result
    }

    #[cold]
    #[inline(never)]
    fn finish_slow(self, state: Box<ThreadState>, now: Timestamp) {
        self.engine.with_state(state, now, |_| ());
    }

    /// On a node: whether the key's shard is open. If so, the key is noted for its journal.
    #[inline(never)]
    fn note_if_served(self, thread: &mut ThreadState, stripe: &mut Stripe, key: Key) -> bool {
        if self.is_open(key) {
            return true;
        }
        let is_served = self.engine.shards().check(key).is_ok();
        if is_served && self.engine.table.has_journals() {
            super::recorded::note_locked(&self.engine.table, thread, stripe, key);
        }
        is_served
    }

    /// Grants a plain lease in a mode that the table can hold, if that needs no wait. It does not
    /// find out which lease is in the way.
    #[cfg_attr(not(debug_assertions), inline(always))]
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

    /// Grants a plain lease that is not exclusive, if that needs no wait. It may open a lane.
    #[cfg_attr(not(debug_assertions), inline(always))]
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

    /// Releases a light lease that is live at that reading. If this returns false, nothing has
    /// happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_light(self, handle: Handle, lease: (Key, Token), now: Timestamp) -> bool {
        if handle.seat().is_some() {
            return self.release_seated(handle, lease, now);
        }
        let (key, token) = lease;
        self.release_in_queue(key, token)
    }

    #[inline(never)]
    fn release_seated(self, handle: Handle, lease: (Key, Token), now: Timestamp) -> bool {
        if let Some(mut state) = self.engine.take_fast() {
            let is_released = self.release_in_lane(&mut state, handle, lease, |deadline| {
                self.engine.time.is_before(now, deadline)
            });
            self.engine.finish_release(state);
            if is_released {
                return true;
            }
        }
        let (key, token) = lease;
        self.release_in_queue(key, token)
    }

    /// Releases a light lease under the lock of its queue, and passes the key on. If this returns
    /// false, nothing has happened.
    #[inline(never)]
    pub(crate) fn release_in_queue(self, key: Key, token: Token) -> bool {
        self.release_locking::<false>(key, token)
    }

    /// The same, inlined.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_locking<const TIMELESS: bool>(self, key: Key, token: Token) -> bool {
        let engine = self.engine;
        let Some(mut state) = thread_state::take_or_switch(engine.observers.fast_id()) else {
            return false;
        };
        let hash = engine.table.hash(key);
        let mut stripe = engine.queues.0.lock(hash);
        let now = self.now::<TIMELESS>();
        let next = stripe.queues.get(key).and_then(
            #[inline(always)]
            |queue| self.hand_over_fast::<TIMELESS>(&mut state, queue, hash, token, now),
        );
        let Some(HandedOver { waker }) = next else {
            return self.release_locked(state, stripe, key, hash, token, now);
        };
        drop(stripe);
        if TIMELESS || state.reports.is_empty() && engine.time.is_coarse() {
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

    /// Releases a light lease that [`hand_over_fast`](Self::hand_over_fast) could not pass on.
    #[inline(never)]
    fn release_locked(
        self,
        state: Box<ThreadState>,
        stripe: MutexGuard<'_, Stripe>,
        key: Key,
        hash: u64,
        token: Token,
        now: Timestamp,
    ) -> bool {
        let released = self.with_locked(
            state,
            stripe,
            key,
            hash,
            now,
            #[inline(always)]
            |locked, now| locked.end_light(token, now).then_some(()),
        );
        released.is_some()
    }

    /// Releases the light lease of a set whose record is free.
    pub(in crate::engine) fn release_set_lease(self, (key, token): (Key, Token)) {
        if !self.release_in_queue(key, token) {
            // Taking the lock ends the lease.
            self.serve_key(key);
        }
    }

    /// The deadline of the lease, if it is light. It closes no lane.
    #[inline]
    pub(crate) fn light_deadline(self, handle: Handle, (key, token): (Key, Token)) -> Option<Tick> {
        let queues = &self.engine.queues.0;
        if let Some(seat) = handle.seat()
            && let Some(deadline) = queues.lanes.deadline(key, token, Seat(seat))
        {
            return Some(deadline);
        }
        let mut stripe = queues.lock(self.engine.table.hash(key));
        Some(stripe.get_open(key)?.holders.lights().get(token)?.deadline)
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// [`QueueHandler::release_light`] within another operation.
    pub(super) fn release_light(&mut self, token: Token) -> bool {
        let now = self.refresh_now();
        if self.thread.observed || self.check_served().is_err() {
            return false;
        }
        self.changing(|locked| {
            let Some(mut queued) = locked.open_queue() else {
                return false;
            };
            if !queued.remove_light(token) {
                return false;
            }
            if !queued.is_settled() && !locked.serve_fast(now) {
                locked.thread.vacated += 1;
                locked.serve_slow();
            }
            true
        })
    }

    /// Releases a light lease, and passes the key on. Unlike
    /// [`release_light`](Self::release_light), it looks the queue up only once, and inlines the
    /// hand-over.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end_light(&mut self, token: Token, now: Timestamp) -> bool {
        let sessions = self.sessions;
        self.changing(
            #[inline(always)]
            |locked| {
                let Some(mut queued) = locked.open_queue() else {
                    return false;
                };
                if !queued.remove_light(token) {
                    return false;
                }
                if queued.is_settled() {
                    return true;
                }
                if queued.pass_on(sessions, now) == Err(NoGrant::NotSimple) {
                    locked.thread.vacated += 1;
                    locked.serve_slow();
                } else if queued.queue.is_empty() {
                    queued.drop_timer();
                    locked.drop_queue();
                }
                true
            },
        )
    }

    /// [`serve`](Self::serve) for a queue whose sets may have no session.
    #[inline]
    pub(super) fn serve_any(&mut self) {
        let is_plain =
            !self.thread.observed && !self.base.table.exact && self.check_served().is_ok();
        let is_served = is_plain
            && self.changing(|locked| {
                let now = locked.refresh_now();
                locked.serve_fast(now)
            });
        if is_served {
            self.thread.vacated = 0;
        } else {
            self.serve_slow();
        }
    }

    /// Passes the key on, and drops its queue if that is empty. False if `serve` has to decide.
    #[inline(never)]
    fn serve_fast(&mut self, now: Timestamp) -> bool {
        let sessions = self.sessions;
        let Some(mut queued) = self.open_queue() else {
            return false;
        };
        if queued.pass_on(sessions, now) == Err(NoGrant::NotSimple) {
            return false;
        }
        if queued.queue.is_empty() {
            queued.drop_timer();
            self.drop_queue();
        }
        true
    }

    #[cold]
    fn serve_slow(&mut self) {
        self.open_sets();
        self.serve();
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Takes a light lease out, and counts its end. False if it is not there, or may have expired.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn remove_light(&mut self, token: Token) -> bool {
        let queue = &mut *self.queue;
        // A lease that the queue has held since before its lanes opened leaves them open.
        if queue.lanes.is_some() && queue.holders.lights().get(token).is_none() {
            queue.close_lanes(self.key);
        }
        if queue.holders.lights().due() <= self.thread.tick || !queue.holders.remove_light(token) {
            return false;
        }
        queue.set = None;
        self.thread.counters.add_end();
        self.base.table.uncount(|| self.key);
        true
    }

    /// Whether the queue stays after a release, and no waiter can go on.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_settled(&self) -> bool {
        let queue = &*self.queue;
        if queue.lanes.is_some() {
            return true;
        }
        if queue.holders.is_empty() {
            return false;
        }
        if !queue.has_waiters() {
            return true;
        }
        !queue.has_upgraders()
            && !queue.holders.lights().is_empty()
            && queue.first_mode() == Some(Mode::Exclusive)
    }

    /// Whether a live lease blocks the mode of the `first` waiter, so that a new request has to
    /// wait even if the queue is served.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_closed_to(&mut self, plain: &PlainRequest, first: Mode) -> bool {
        // The leases in lanes end without serving the queue.
        if self.queue.has_upgraders() || self.queue.lanes.is_some() {
            return false;
        }
        self.queue.holders.lights().blocks(first, self.thread.tick)
            || self.is_closed_slow(plain, first)
    }

    #[inline(never)]
    fn is_closed_slow(&mut self, plain: &PlainRequest, first: Mode) -> bool {
        if self.queue.has_reentrants() || matches!(first, Mode::Permit { .. }) {
            return false;
        }
        let holders = &self.queue.holders;
        if let Some(holder) = holders.any()
            && !first.is_compatible(holder.mode)
            && holder.until() > self.thread.tick
            && holders.next_due().is_none_or(|due| due > self.thread.tick)
        {
            return true;
        }
        // The leases that came before the first waiter are still in the table.
        let ask = Ask {
            admitted: true,
            ..plain.ask(self.hash, Tick::ZERO, first)
        };
        let held = self.base.table.conflicting_lease(self.thread, &ask);
        held.is_some()
    }

    /// Grants a new request beside the queue's leases, if that is simple. There is no waiter.
    #[inline(never)]
    pub(super) fn share_light(
        &mut self,
        plain: &PlainRequest,
        mode: Mode,
        now: Timestamp,
    ) -> Option<Acquired> {
        debug_assert!(self.queue.head().is_none(), "it would pass a waiter");
        let is_simple = self.queue.is_simple(self.thread.tick) && !self.base.counts_leases();
        if !is_simple || self.queue.holders.is_empty() {
            return None;
        }
        self.grant_light(plain, mode, now).ok()
    }

    /// Grants a light lease, if the key's leases admit it. The queue is simple.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_light(
        &mut self,
        plain: &PlainRequest,
        mode: Mode,
        now: Timestamp,
    ) -> Result<Acquired, NoGrant> {
        let base = self.base;
        if mode == Mode::Shared
            && base.time.is_timeless()
            && let Some(reader) =
                add_reader(&base.table, self.thread, self.queue, self.key, self.hash)
        {
            return Ok(reader);
        }
        let holders = &self.queue.holders;
        if !holders.is_empty() && (mode == Mode::Exclusive || !holders.admit(mode)) {
            return Err(NoGrant::Blocked);
        }
        let deadline = if base.time.is_timeless() {
            base.time.last_tick()
        } else {
            self.need_timer().map_err(|_| NoGrant::NotSimple)?;
            let deadline = base.time.deadline(now, plain.ttl);
            deadline.map_err(|_| NoGrant::NotSimple)?
        };
        let ask = Ask {
            admitted: true,
            ..plain.ask(self.hash, deadline, mode)
        };
        self.queue.reserved.discard();
        let token = match base.table.issue_fast(self.thread, &ask) {
            Some(token) => token,
            None => self.issue_slow(plain, mode)?,
        };
        let mut acquired = self.hold_light(&ask, token);
        if !base.time.is_timeless() {
            self.set_timer_by(deadline);
        } else if mode == Mode::Shared && self.queue.readers.is_empty() {
            self.queue.readers.enter(token);
            acquired.handle = counted_reader();
        }
        Ok(acquired)
    }

    #[cold]
    #[inline(never)]
    fn issue_slow(&mut self, plain: &PlainRequest, mode: Mode) -> Result<Token, NoGrant> {
        let ask = Ask {
            admitted: true,
            ..plain.ask(self.hash, Tick::ZERO, mode)
        };
        match self.base.table.issue(self.thread, &ask, false) {
            Ok(token) => Ok(token),
            Err(Refused::Held(_)) => Err(NoGrant::Blocked),
            Err(_) => Err(NoGrant::NotSimple),
        }
    }

    /// Holds and counts the lease that the table has issued that token for.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hold_light(&mut self, ask: &Ask, token: Token) -> Acquired {
        debug_assert!(
            !matches!(ask.mode, Mode::Permit { .. }),
            "a permit is not light"
        );
        let light = Light::of(
            &ask.contents(token),
            self.base.table.time_of_grant(self.thread),
        );
        self.queue.holders.insert_light(light);
        self.thread.counters.add_grant();
        Acquired {
            handle: Handle::queued(ask.mode.code(), FIRST_HOLD),
            token,
            deadline: ask.deadline,
        }
    }

    /// Grants the key to the next waiters, as far as that is simple.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn pass_on(&mut self, sessions: &Sessions, now: Timestamp) -> Result<(), NoGrant> {
        if self.base.counts_leases() || !self.queue.is_simple(self.thread.tick) {
            return Err(NoGrant::NotSimple);
        }
        while let Some(head) = self.queue.head() {
            let is_abandoned = Arc::strong_count(head) == 1;
            if is_abandoned || !head.is_plain {
                return Err(NoGrant::NotSimple);
            }
            let Request { plain, mode, .. } = head.request;
            let since = head.since;
            let acquired = match head.set {
                None => self.grant_light(&plain, mode, now)?,
                Some(set) => self.grant_to_set(&plain, sessions, set, now)?,
            };
            failpoint!("handover/granted");
            let head = self.queue.head().ok_or(NoGrant::NotSimple)?;
            if let Some(waker) = head.answer.grant(acquired) {
                self.thread.wakes.push(waker);
            }
            failpoint!("handover/settled");
            self.queues.0.remove_head(self.queue);
            failpoint!("handover/popped");
            if !self.base.time.is_timeless() {
                let waited = now.nanos_since(since);
                self.base.metrics.waited(self.thread, waited);
            }
            if mode == Mode::Exclusive {
                break;
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn grant_to_set(
        &mut self,
        plain: &PlainRequest,
        sessions: &Sessions,
        set: InSession,
        now: Timestamp,
    ) -> Result<Acquired, NoGrant> {
        let granted = sessions.grant_to_set(set, self.key, self.thread.tick, || {
            self.grant_light(plain, Mode::Exclusive, now)
        });
        let acquired = granted.unwrap_or(Err(NoGrant::NotSimple))?;
        self.queue.set = Some((set, acquired.token));
        Ok(acquired)
    }
}
