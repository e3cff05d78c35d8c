//! How a request joins the waiters of a key if a live lease surely keeps it, and all of them, from
//! going on. Then the queue need not be served first.
//!
//! That lease is in the queue, or else in the table, and then the key may need a queue. If this
//! declines, nothing has happened, and `enter.rs` decides. It always does for an engine that is
//! observed.

use super::{LockedKey, QueueHandler};
use crate::queue::{AcquireRequest, KeyQueue, PlainRequest, Waiter};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{GrantAsk, Layout, Marked, Seems};
use crate::types::{Key, Mode, Tick, Timestamp};

/// The parts of a request that decide whether it has to wait.
#[derive(Clone, Copy)]
pub(crate) struct JoinRequest<'r> {
    pub(crate) plain: &'r PlainRequest,
    pub(crate) mode: Mode,
    pub(crate) reentrant: bool,
    pub(crate) permits: u32,
}

impl<'r> JoinRequest<'r> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn new(plain: &'r PlainRequest, mode: Mode, reentrant: bool) -> Self {
        Self {
            plain,
            mode,
            reentrant,
            permits: 1,
        }
    }

    #[inline]
    pub(crate) fn of(request: &'r AcquireRequest) -> Self {
        Self {
            permits: request.permits(),
            ..Self::new(&request.plain, request.mode, request.reentrant)
        }
    }
}

/// What a key looks like before its queue is locked.
#[derive(Clone, Copy)]
pub(crate) struct Glance {
    hash: u64,
    now: Timestamp,
    seems: Seems,
}

impl Glance {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn seems_queued(self) -> bool {
        self.seems == Seems::Queued
    }

    #[inline]
    pub(crate) fn seems_free(self) -> bool {
        self.seems == Seems::Free
    }

    /// Whether it is of no use to ask the table. A lane may grant a mode that is not exclusive
    /// although the key has a queue.
    #[inline]
    pub(crate) fn is_closed_to(self, mode: Mode) -> bool {
        mode == Mode::Exclusive && matches!(self.seems, Seems::Held | Seems::Queued)
    }
}

impl<L: Layout> QueueHandler<'_, L> {
    /// `None` unless the request is valid, and the engine has fast paths. It takes no lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn glance(self, joining: JoinRequest<'_>) -> Option<Glance> {
        let plain = joining.plain;
        let engine = self.engine;
        let now = engine.time.now();
        let hash = engine.table.hash(plain.key);
        engine.with_fast(
            #[inline(always)]
            |thread| {
                self.deadline_fast(thread, plain, now)
                    .filter(|_| joining.mode.allows(joining.permits))?;
                let seems = engine.table.peek(thread, plain.key, hash);
                Some(Glance { hash, now, seems })
            },
        )
    }

    /// Whether the key probably has a queue. It takes no lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn seems_queued(self, key: Key) -> bool {
        let table = &self.engine.table;
        let mark = self.engine.with_fast(
            #[inline(always)]
            |thread| table.mark_in_front(thread, key, table.hash(key)),
        );
        mark.is_some()
    }

    /// Adds a waiter behind the leases of a queue.
    ///
    /// `new` makes it from the hash of its key and the time, or declines. It runs under the lock of
    /// the queue, once it is certain that the waiter joins. So a caller that keeps its reference in
    /// there can't lose it by a panic. It must run no user code.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn join_behind_queue(
        self,
        joining: JoinRequest<'_>,
        Glance { hash, now, .. }: Glance,
        new: impl FnOnce(u64, Timestamp) -> Option<Arc<Waiter>>,
    ) -> Option<()> {
        let engine = self.engine;
        let key = joining.plain.key;
        let stripe = &mut *engine.queues.0.lock(hash);
        let queue = stripe.queues.get(key)?;
        let holders = &queue.holders;
        let is_blocked = match holders.exclusive() {
            Some(holder) => !joining.reentrant || holder.owner != joining.plain.owner,
            None => first_request(queue, joining)
                .is_some_and(|(mode, permits)| !holders.admit(mode, permits)),
        };
        // A lease that is due has to be ended first, and that may free the key. This path does not
        // serve the queue, so it declines then.
        let is_in_force = engine.time.is_before(now, holders.due())
            && !(holders.has_sessions() && holders.may_be_due(engine.time.tick_of(now)));
        // No limit is below one permit, so the usual request need not read it.
        let is_refused =
            joining.permits > 1 && (holders.set_limit).is_some_and(|limit| joining.permits > limit);
        if !is_blocked || !is_in_force || is_refused || !self.is_open(key) {
            return None;
        }
        let pushed = (engine.queues.0).push(
            queue,
            #[inline(always)]
            || new(hash, now),
        );
        (pushed == Ok(true)).then_some(())
    }

    /// Adds a waiter behind a lease of the table. `new` is as in
    /// [`join_behind_queue`](Self::join_behind_queue).
    #[inline(never)]
    pub(crate) fn join_behind_table(
        self,
        joining: JoinRequest<'_>,
        new: &mut dyn FnMut(u64, Timestamp) -> Option<Arc<Waiter>>,
    ) -> Option<()> {
        if joining.reentrant || joining.mode.permit_limit().is_some() {
            return None;
        }
        self.with_key_fast(
            joining.plain.key,
            #[inline(always)]
            |locked, now| {
                let marked = locked.mark_if_blocked(joining)?;
                failpoint!("wait/marked");
                let queue = locked.stripe.get_open(locked.key)?;
                let has_joined =
                    (locked.queues.0).push(queue, || new(locked.hash, now)) == Ok(true);
                if !has_joined || marked == Marked::Ended {
                    locked.serve();
                }
                failpoint!("wait/queued");
                has_joined.then_some(())
            },
        )
    }
}

/// The mode and the permits of the request that the queue would grant next. `None` if more than its
/// leases may decide about it, or about the new one.
#[inline(never)]
fn first_request(queue: &KeyQueue, joining: JoinRequest<'_>) -> Option<(Mode, u32)> {
    let is_simple = !joining.reentrant
        && !queue.has_upgraders()
        && queue.lanes.is_none()
        && queue.wants.is_none();
    if !is_simple {
        return None;
    }
    Some(match queue.head() {
        Some(head) => (head.request.mode, head.request.permits()),
        None => (joining.mode, joining.permits),
    })
}

impl<L: Layout> LockedKey<'_, L> {
    /// Makes sure that the key has a queue and a mark, if a lease in the table is in the way.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn mark_if_blocked(&mut self, joining: JoinRequest<'_>) -> Option<Marked> {
        if self.stripe.is_closed() {
            return None;
        }
        let queue = self.stripe.get_open(self.key);
        let is_new = queue.is_none();
        let first = match queue {
            Some(queue) => first_request(queue, joining)?.0,
            None => joining.mode,
        };
        if is_new && self.sessions.is_used() && self.take_over_set_lease().is_some() {
            return Some(Marked::Yes);
        }
        // A new mark finds out by itself whether the key has a lease.
        if !is_new || first != Mode::Exclusive {
            // The number of permits depends on all of their leases.
            if first.permit_limit().is_some() {
                return None;
            }
            let ask = GrantAsk {
                admitted: !is_new,
                ..joining.plain.ask(self.hash, Tick::ZERO, first)
            };
            self.base.table.conflicting_lease(self.thread, &ask)?;
        }
        let marked = if is_new { self.mark() } else { Marked::Yes };
        matches!(marked, Marked::Yes | Marked::Ended).then_some(marked)
    }
}
