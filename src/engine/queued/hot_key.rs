//! The fast paths of a hot key: one whose queue stays, because a light lease passes from one light
//! waiter to the next.
//!
//! They hold the lock of the queue, and leave no deferred work. If one returns `None`, nothing has
//! happened, and `light_waiters.rs` or `short_paths.rs` decides.
//!
//! An exclusive lease of a queue is the only lease of its key, and the mark keeps it so. Hence its
//! successor needs no walk of the bucket, only a token, and takes its place in the queue.
//!
//! A caller that knows its engine to be `TIMELESS` gets them without the checks of time and gates.
//! Such an engine has no lanes, so its readers come and go here too.

use std::task::Waker;
use std::time::Duration;

use super::QueueHandler;
use crate::engine::grant::MAX_AT_LEAST;
use crate::engine::thread_state::ThreadState;
use crate::queue::{
    Acquired, KeyQueue, Light, LightRequest, PlainRequest, Queues, Ticket, TicketState, Tickets,
};
use crate::table::{Checks, FIRST_ENTRY, Handle, Layout, Table, UNKNOWN_TIME};
use crate::types::{Key, Mode, Tick, Timestamp, Token};

/// The answer of [`QueueHandler::join_fast`].
pub(crate) enum Placed {
    InLine(Ticket),
    /// Only in a timeless engine.
    BesideReaders(Acquired),
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Adds a light waiter behind a light lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn join_fast<const TIMELESS: bool>(
        self,
        request: &LightRequest,
        waker: &Waker,
    ) -> Option<Placed> {
        debug_assert!(self.has_light_waiters());
        let engine = self.engine;
        let plain = &request.plain;
        let now = self.now::<TIMELESS>();
        let hash = engine.table.hash(plain.key);
        // A key without a queue must not take the lock.
        engine.with_fast(
            #[inline(always)]
            |thread| {
                engine.table.mark_in_front(thread, plain.key, hash)?;
                self.deadline_fast::<TIMELESS>(thread, plain, now)
            },
        )?;
        // Cloning and dropping a waker runs user code, so it is declared before the guard.
        let waker = waker.clone();
        let stripe = &mut *engine.queues.0.lock(hash);
        let queue = stripe.queues.get_mut(&plain.key)?;
        let lights = queue.holders.lights();
        let held = lights.oldest()?;
        let is_blocked = held.is_exclusive()
            || match queue.first_mode(&stripe.tickets) {
                Some(first) => first == Mode::Exclusive && !queue.has_upgraders(),
                None if TIMELESS && request.mode == Mode::Shared => {
                    let reader = engine.with_fast(|thread| {
                        add_reader(&engine.table, thread, queue, plain.key, hash)
                    });
                    return reader.map(Placed::BesideReaders);
                }
                None => TIMELESS,
            };
        let is_in_force =
            TIMELESS || engine.time.is_before(now, lights.due()) && self.is_open(plain.key);
        if !is_blocked || !is_in_force {
            return None;
        }
        let number = if TIMELESS {
            None
        } else {
            Some(engine.queues.0.admit_light(queue)?)
        };
        Some(Placed::InLine(Ticket {
            stripe: Queues::stripe_of(hash),
            slot: (stripe.tickets).push(&mut queue.line, request, now, number, waker),
        }))
    }

    /// Releases the exclusive light lease with that token, grants a new one to the first waiter,
    /// and returns its waker. The clock was read under the lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hand_over_fast<const TIMELESS: bool>(
        self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        tickets: &mut Tickets,
        hash: u64,
        token: Token,
        now: Timestamp,
    ) -> Option<Waker> {
        let engine = self.engine;
        let next = tickets.first(&queue.line)?;
        let held = queue.holders.lights().oldest()?;
        let is_simple = held.token == token
            && held.is_exclusive()
            && queue.head().is_none()
            && next.request.mode == Mode::Exclusive;
        let is_plain = TIMELESS
            || engine.time.is_before(now, held.deadline)
                && next.request.set.is_none()
                && !engine.table.labels_all();
        if !is_simple || !is_plain {
            return None;
        }
        debug_assert!(queue.is_simple(engine.time.tick_of(now)));
        let plain = &next.request.plain;
        let deadline = self.deadline_fast::<TIMELESS>(thread, plain, now)?;
        // A timer that fires too early is set again then. A timeless engine has none, so a caller
        // that does not know it to be timeless stops here, before it would count a waiter.
        if !TIMELESS && queue.timer?.set_to > deadline {
            return None;
        }
        // The gate refuses if the shard is frozen or has a journal.
        let checks = if TIMELESS {
            Checks::Ungated
        } else {
            Checks::Unnoted
        };
        let ask = plain.ask(hash, deadline, Mode::Exclusive);
        let token = engine.table.issue_unopposed(thread, &ask, checks)?;
        let lease = Light::of(&ask.contents(token), UNKNOWN_TIME);
        queue.holders.replace_exclusive(lease);
        debug_assert_eq!(next.number.is_none(), TIMELESS);
        if !TIMELESS {
            queue.set = None;
            thread.counters.add_end();
            thread.counters.add_grant();
            engine.queues.0.uncount();
            engine.metrics.waited(thread, now.nanos_since(next.since));
        }
        let acquired = Acquired {
            handle: Handle::queued(Mode::Exclusive.code(), FIRST_ENTRY),
            token,
            deadline,
        };
        Some(tickets.pop(&mut queue.line, TicketState::Granted(acquired)))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn now<const TIMELESS: bool>(self) -> Timestamp {
        debug_assert!(!TIMELESS || self.engine.time.is_timeless());
        if TIMELESS {
            Timestamp::ZERO
        } else {
            self.engine.time.now()
        }
    }

    /// The deadline of the request at that reading, if it is valid and the manager may grant it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn deadline_fast<const TIMELESS: bool>(
        self,
        thread: &mut ThreadState,
        plain: &PlainRequest,
        now: Timestamp,
    ) -> Option<Tick> {
        if TIMELESS {
            return Some(self.engine.time.last_tick());
        }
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

/// In a timeless engine: grants one more reader a key that has light readers.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn add_reader<L: Layout>(
    table: &Table<L>,
    thread: &ThreadState,
    queue: &mut KeyQueue,
    key: Key,
    hash: u64,
) -> Option<Acquired> {
    let other = queue
        .holders
        .lights()
        .oldest()
        .filter(|other| !other.is_exclusive())?;
    let ask = PlainRequest::timeless(key).ask(hash, other.deadline, Mode::Shared);
    let token = table.issue_unopposed(thread, &ask, Checks::Ungated)?;
    queue
        .holders
        .insert_light(Light::of(&ask.contents(token), UNKNOWN_TIME));
    thread.counters.add_grant();
    Some(Acquired {
        handle: Handle::queued(Mode::Shared.code(), FIRST_ENTRY),
        token,
        deadline: ask.deadline,
    })
}

/// In a timeless engine: releases a light reader that is not the last. That lets no waiter go on.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn remove_reader(thread: &ThreadState, queue: &mut KeyQueue, token: Token) -> bool {
    let is_released = queue.holders.lights().len() > 1 && queue.holders.remove_light(token);
    if is_released {
        thread.counters.add_end();
    }
    is_released
}
