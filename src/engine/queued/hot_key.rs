//! The fast paths of a hot key: one whose queue stays, because its lease passes from one waiter to
//! the next. The lease passes on, and the waiter takes it.
//!
//! They hold the lock of the queue, and leave no deferred work. If one declines, nothing has
//! happened, and `serve` decides.
//!
//! An exclusive lease of a queue is the only lease of its key, and the mark keeps it so. Hence its
//! successor needs no walk of the bucket, only a token. If both are plain, the `QueuedLease` stays,
//! and gets the new token, owner and deadline.

use std::hint::cold_path;
use std::task::Waker;
use std::time::Duration;

use super::QueueHandler;
use crate::engine::grant::MAX_AT_LEAST;
use crate::engine::thread_state::ThreadState;
use crate::queue::{Acquired, KeyQueue, PlainRequest, Waiter};
use crate::sync::Arc;
use crate::table::{FIRST_HOLD, GateChecks, Handle, Layout};
use crate::types::{Key, Mode, Tick, Timestamp, Token};

/// A key has passed to its first waiter, which may have a waker.
pub(super) struct HandedOver {
    pub(super) waker: Option<Waker>,
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Takes the lease of a waiter, if its queue holds it, and it is surely in force. One that the
    /// manager `renews` has to have half of its TTL left, or its caller renews it first.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn take_in_force(self, waiter: &Waiter, renews: bool) -> Option<Acquired> {
        let time = &self.engine.time;
        let now = time.now();
        let end = if renews {
            time.halfway(now, waiter.request.plain.ttl)
        } else {
            now
        };
        let mut stripe = self.engine.queues.0.lock(waiter.hash);
        let holders = &mut stripe.queues.get(waiter.key())?.holders;
        waiter.answer.take_if(
            #[inline(always)]
            |granted| {
                time.vouches_for_all(now)
                    && holders.hand_out(granted, |until| time.is_before(end, until))
            },
        )
    }

    /// Releases the plain exclusive lease with that token, and grants a new one to the first
    /// waiter. The clock was read under the lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hand_over_fast(
        self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        hash: u64,
        token: Token,
        now: Timestamp,
    ) -> Option<HandedOver> {
        let engine = self.engine;
        let held = queue.holders.exclusive().filter(|held| held.is_plain())?;
        let next = queue.head()?;
        // If the queue has the only reference to the waiter, its caller is gone, and no one would
        // release the new lease. `serve` handles that, and all the other cases.
        let is_simple = held.token == token
            && next.is_plain
            && matches!(next.request.mode, Mode::Exclusive)
            && Arc::strong_count(next) > 1
            && engine.time.is_before(now, held.deadline)
            && !queue.has_upgraders()
            && !queue.has_reentrants()
            && queue.delayed_until.is_none()
            && queue.wants.is_none()
            && !engine.counts_leases()
            && !engine.table.labels_all();
        if !is_simple {
            return None;
        }
        let plain = &next.request.plain;
        // This path does not move the queue's timer. One that fires before the new deadline is set
        // again when it fires. A later one would end the lease late.
        let is_timed = |deadline: &Tick| queue.timer.is_some_and(|own| own.set_to <= *deadline);
        let Some(deadline) = self.deadline_fast(thread, plain, now).filter(is_timed) else {
            cold_path();
            return None;
        };
        let (owner, since, set) = (plain.owner, next.since, next.set);
        let issued = match set {
            None => self.issue_next(thread, plain, hash, deadline),
            Some(_) => self.issue_to_set(thread, next, deadline, now),
        };
        let Some(acquired) = issued else {
            cold_path();
            return None;
        };
        // The caller may take it at once, but needs this lock to do anything with it.
        let waker = next.answer.grant(acquired);
        queue
            .holders
            .pass_exclusive(acquired.token, owner, deadline);
        queue.set = set.map(|set| (set, acquired.token));
        engine.queues.0.remove_head(queue);
        thread.counters.add_end();
        thread.counters.add_grant();
        engine.metrics.waited(thread, now.nanos_since(since));
        Some(HandedOver { waker })
    }

    /// The lease that follows an exclusive one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn issue_next(
        self,
        thread: &ThreadState,
        plain: &PlainRequest,
        hash: u64,
        deadline: Tick,
    ) -> Option<Acquired> {
        let ask = plain.ask(hash, deadline, Mode::Exclusive);
        // The gate refuses if the shard is frozen or has a journal.
        let token = (self.engine.table).issue_unopposed(thread, &ask, GateChecks::Unnoted);
        let token = token.ok()?;
        Some(Acquired {
            handle: Handle::queued(Mode::Exclusive.code(), FIRST_HOLD),
            token,
            deadline,
        })
    }

    /// The same for the waiter of a set, unless that has a session or is over.
    #[inline(never)]
    fn issue_to_set(
        self,
        thread: &ThreadState,
        next: &Waiter,
        deadline: Tick,
        now: Timestamp,
    ) -> Option<Acquired> {
        let plain = &next.request.plain;
        let tick = self.engine.time.tick_of(now);
        let issue = || {
            self.issue_next(thread, plain, next.hash, deadline)
                .ok_or(())
        };
        (self
            .engine
            .sessions
            .grant_to_set(next.record()?, plain.key, tick, issue))?
        .ok()
    }

    /// The deadline of the request at that reading, if it is valid and the manager may grant it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn deadline_fast(
        self,
        thread: &mut ThreadState,
        plain: &PlainRequest,
        now: Timestamp,
    ) -> Option<Tick> {
        let is_stamped =
            thread.last.is_of(now, plain.ttl) || self.stamp_slow(thread, plain.ttl, now);
        let is_valid = plain.at_least <= MAX_AT_LEAST && self.engine.time.grants_all(now);
        (is_stamped && is_valid).then_some(thread.last.stamp.deadline)
    }

    #[cold]
    #[inline(never)]
    fn stamp_slow(self, thread: &mut ThreadState, ttl: Duration, now: Timestamp) -> bool {
        self.engine.stamp(thread, now, ttl)
    }

    /// Whether the key has no shard, or an open one with a fast gate and no journal.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_open(self, key: Key) -> bool {
        let routes = self.engine.table.routes.as_ref();
        routes.is_none_or(|routes| routes.fast_gate(key).load().is_open())
    }
}
