//! The fast paths of a hot key: one whose queue stays, because a light lease passes from one plain
//! waiter to the next.
//!
//! They hold the lock of the queue, and leave no deferred work. If one returns `None`, nothing has
//! happened, and `join.rs` or `short_paths.rs` decides.
//!
//! An exclusive lease of a queue is the only lease of its key, and the mark keeps it so. Hence its
//! successor needs no walk of the bucket, only a token, and takes its place in the queue.
//!
//! A caller that knows its engine to be `TIMELESS` gets them without the checks of time and gates.
//! Such an engine has no lanes, so its readers come and go here too, as a count
//! ([`Readers`](crate::queue::Readers)).

use std::task::Waker;
use std::time::Duration;

use super::{Joined, QueueHandler};
use crate::engine::grant::MAX_AT_LEAST;
use crate::engine::thread_state::ThreadState;
use crate::queue::{Acquired, KeyQueue, Light, PlainRequest, Reserved, Waiter};
use crate::sync::Arc;
use crate::table::{Checks, FIRST_HOLD, Handle, Layout, Table, UNKNOWN_TIME};
use crate::types::{Key, Mode, Tick, Timestamp, Token};

/// A key has passed to its first waiter, which may have a waker.
pub(super) struct HandedOver {
    pub(super) waker: Option<Waker>,
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Adds a plain waiter behind a light lease. `new` makes it with the waker, as a
    /// [`NewWaiter`](super::NewWaiter) does. Only a timeless engine grants here.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn join_fast<const TIMELESS: bool>(
        self,
        (plain, mode): (&PlainRequest, Mode),
        waker: &Waker,
        new: impl FnOnce((u64, Timestamp), Waker) -> Arc<Waiter>,
    ) -> Option<Joined> {
        let engine = self.engine;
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
        let mut waker = Some(waker.clone());
        let stripe = &mut *engine.queues.0.lock(hash);
        let queue = stripe.queues.get(plain.key)?;
        let lights = queue.holders.lights();
        let held = lights.oldest()?;
        let is_blocked = held.is_exclusive()
            || match queue.first_mode() {
                Some(first) => first == Mode::Exclusive && !queue.has_upgraders(),
                None if TIMELESS && mode == Mode::Shared => {
                    let reader = engine.with_fast(|thread| {
                        add_reader(&engine.table, thread, queue, plain.key, hash)
                    });
                    return reader.map(Joined::Granted);
                }
                None => TIMELESS,
            };
        let is_in_force =
            TIMELESS || engine.time.is_before(now, lights.due()) && self.is_open(plain.key);
        if !is_blocked || !is_in_force {
            return None;
        }
        let has_joined = engine.queues.0.push_plain(
            queue,
            #[inline(always)]
            || new((hash, now), waker.take().expect("it is used once")),
        );
        has_joined.then_some(Joined::Blocked)
    }

    /// Takes the lease of a plain waiter, if it is light, and surely in force.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn take_in_force(self, waiter: &Waiter) -> Option<Acquired> {
        if !waiter.is_plain {
            return None;
        }
        let time = &self.engine.time;
        let now = time.now();
        let mut stripe = self.engine.queues.0.lock(waiter.hash);
        let lights = stripe.queues.get(waiter.key())?.holders.lights();
        waiter.answer.take_if(
            #[inline(always)]
            |acquired| {
                time.is_before(now, acquired.deadline)
                    && time.vouches_for_all(now)
                    && lights.get(acquired.token).is_some()
            },
        )
    }

    /// Ends a [counted](counted_reader) reader. The last one has yet to release the lease with the
    /// returned token.
    #[inline(never)]
    pub(crate) fn leave_readers(self, key: Key) -> Option<Token> {
        let engine = self.engine;
        let mut stripe = engine.queues.0.lock(engine.table.hash(key));
        let last = stripe.queues.get(key)?.readers.leave();
        drop(stripe);
        if last.is_none() {
            let count_end = |thread: &mut ThreadState| {
                thread.counters.add_end();
                Some(())
            };
            engine
                .with_fast(count_end)
                .or_else(|| engine.with(Timestamp::ZERO, count_end));
        }
        last
    }

    /// Releases the exclusive light lease with that token, and grants a new one to the first
    /// waiter. The clock was read under the lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hand_over_fast<const TIMELESS: bool>(
        self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        hash: u64,
        token: Token,
        now: Timestamp,
    ) -> Option<HandedOver> {
        let engine = self.engine;
        let next = queue.head()?;
        let held = queue.holders.lights().oldest()?;
        let is_simple = held.token == token
            && held.is_exclusive()
            && next.request.mode == Mode::Exclusive
            && Arc::strong_count(next) > 1;
        let is_plain = TIMELESS
            || engine.time.is_before(now, held.deadline)
                && next.is_plain
                && next.set.is_none()
                && !queue.has_upgraders()
                && !queue.has_reentrants()
                && !engine.counts_leases()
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
        let ask = plain.ask(hash, deadline, Mode::Exclusive);
        let since = next.since;
        let token = if TIMELESS {
            reserved_token(&engine.table, thread, queue, ask.key, hash)?
        } else {
            // The gate refuses if the shard is frozen or has a journal.
            (engine.table).issue_unopposed(thread, &ask, Checks::Unnoted, 1)?
        };
        let lease = Light::of(&ask.contents(token), UNKNOWN_TIME);
        // The caller may take it at once, but needs this lock to do anything with it.
        let waker = queue.head()?.answer.grant(Acquired {
            handle: Handle::queued(Mode::Exclusive.code(), FIRST_HOLD),
            token,
            deadline,
        });
        queue.holders.replace_exclusive(lease);
        engine.queues.0.remove_head(queue);
        if !TIMELESS {
            queue.set = None;
            thread.counters.add_end();
            thread.counters.add_grant();
            engine.metrics.waited(thread, now.nanos_since(since));
        }
        Some(HandedOver { waker })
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

/// The handle of a reader that is only counted. A timeless engine has no other use for a seat.
#[inline]
pub(super) fn counted_reader() -> Handle {
    Handle::queued(Mode::Shared.code(), FIRST_HOLD).with_seat(1)
}

#[inline]
pub(crate) fn is_counted_reader(handle: Handle) -> bool {
    handle.location == counted_reader().location
}

/// In a timeless engine: the next token of a key, for a grant that no lease conflicts with.
#[cfg_attr(not(debug_assertions), inline(always))]
fn reserved_token<L: Layout>(
    table: &Table<L>,
    thread: &ThreadState,
    queue: &mut KeyQueue,
    key: Key,
    hash: u64,
) -> Option<Token> {
    queue.reserved.next(
        #[inline(always)]
        || {
            let ask = PlainRequest::timeless(key).ask(hash, Tick::ZERO, Mode::Exclusive);
            table.issue_unopposed(thread, &ask, Checks::Ungated, Reserved::AT_ONCE)
        },
    )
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
    let token = reserved_token(table, thread, queue, key, hash)?;
    if queue.readers.enter(token) {
        let lease = Light::of(&ask.contents(token), UNKNOWN_TIME);
        queue.holders.insert_light(lease);
    }
    thread.counters.add_grant();
    Some(Acquired {
        handle: counted_reader(),
        token,
        deadline: ask.deadline,
    })
}
