//! The short path by which a plain request joins the waiters of a key, and gives it a queue if it
//! has none.
//!
//! It skips `serve`, since a live lease blocks the first waiter, or the request itself if there is
//! none. An engine that is observed does not take it.

use super::{LockedKey, QueueHandler, RequestHandler};
use crate::engine::grant::{Conflict, Denied, MAX_AT_LEAST};
use crate::queue::{Acquired, Entered, PlainRequest, Request, Waiter};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{Given, Layout, Marked};
use crate::types::{Key, Mode, Tick, Timestamp};

/// The answer to a plain request for a key that is in use.
#[derive(Debug)]
pub(crate) enum Joined {
    /// A caller that may wait is in the queue now.
    Blocked,
    Granted(Acquired),
}

/// Makes the waiter of a request, from the hash of its key and the time.
///
/// It runs under the lock of the queue, once it is certain that the waiter joins. So a caller that
/// keeps its reference in there can't lose it by a panic. It must run no user code: the caller
/// clones its waker before, and drops an unused one afterwards.
pub(crate) type NewWaiter<'a> = &'a mut dyn FnMut(u64, Timestamp) -> Arc<Waiter>;

impl<L: Layout> RequestHandler<'_, L> {
    /// [`enter`](Self::enter) for a plain lease and a caller that may wait.
    #[inline(never)]
    pub(super) fn enter_plain(self, request: &Request) -> Result<Entered, Denied> {
        let queues = self.queues();
        let Request { plain, mode, .. } = request;
        match queues.ask_table(plain, *mode) {
            Ok(acquired) => return Ok(Entered::Granted(acquired)),
            Err(_) if !request.is_plain() => return self.enter_slow(request, true),
            Err(_) => {}
        }
        let mut waiter = None;
        let new: NewWaiter<'_> =
            &mut |hash, now| Arc::clone(waiter.insert(Waiter::for_request(request, hash, now)));
        match (queues.join(plain, *mode, Some(new)), waiter) {
            (Some(Joined::Granted(acquired)), _) => Ok(Entered::Granted(acquired)),
            (_, Some(waiter)) => self.engine.waits().begin(waiter),
            (_, None) => self.enter_slow(request, true),
        }
    }
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Grants a plain lease, unless the table would surely refuse it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn ask_table(self, plain: &PlainRequest, mode: Mode) -> Result<Acquired, Conflict> {
        // A lane may grant the other modes although the key has a queue.
        let has_no_lane = mode == Mode::Exclusive || self.engine.time.is_timeless();
        if has_no_lane && self.seems_queued(plain.key) {
            return Err(Conflict::Queued);
        }
        self.grant_plain(plain, mode, Given::Pinned)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn seems_queued(self, key: Key) -> bool {
        let table = &self.engine.table;
        let hash = table.hash(key);
        let word = self.engine.with_fast(
            #[inline(always)]
            |thread| table.mark_in_front(thread, key, hash),
        );
        word.is_some()
    }

    /// Asks for a key that is in use. If it is blocked, the `new` waiter joins the queue. `None` if
    /// the case is not that simple; then nothing has happened.
    #[inline(never)]
    pub(crate) fn join(
        self,
        plain: &PlainRequest,
        mode: Mode,
        new: Option<NewWaiter<'_>>,
    ) -> Option<Joined> {
        debug_assert!(!matches!(mode, Mode::Permit { .. }));
        self.with_key_fast(
            plain.key,
            #[inline(always)]
            |locked, now| {
                let time = &locked.base.time;
                let is_valid = time.is_timeless()
                    || time.deadline(now, plain.ttl).is_ok() && plain.at_least <= MAX_AT_LEAST;
                if !is_valid {
                    return None;
                }
                locked.join_plain(plain, mode, now, new)
            },
        )
    }
}

impl<L: Layout> LockedKey<'_, L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn join_plain(
        &mut self,
        plain: &PlainRequest,
        mode: Mode,
        now: Timestamp,
        new: Option<NewWaiter<'_>>,
    ) -> Option<Joined> {
        let mut marked = None;
        let mut queued = loop {
            if let Some(queued) = self.open_queue() {
                break queued;
            }
            if new.is_none() || marked.is_some() {
                return None;
            }
            marked = Some(self.make_queue(plain, mode)?);
            failpoint!("wait/marked");
        };
        if marked.is_none() {
            queued.queue.close_lanes(plain.key);
            let first = queued.queue.first_mode();
            if !queued.is_closed_to(plain, first.unwrap_or(mode)) {
                if first.is_some() || mode == Mode::Exclusive {
                    return None;
                }
                return queued.share_light(plain, mode, now).map(Joined::Granted);
            }
        }
        let Some(new) = new else {
            return Some(Joined::Blocked);
        };
        let hash = queued.hash;
        if !(queued.queues.0).push_plain(queued.queue, || new(hash, now)) {
            self.tidy();
            return None;
        }
        if marked == Some(Marked::Ended) {
            self.serve_any();
        }
        failpoint!("wait/queued");
        Some(Joined::Blocked)
    }

    /// Gives the key a queue and a mark, if a lease in the table blocks the request.
    #[inline(never)]
    fn make_queue(&mut self, plain: &PlainRequest, mode: Mode) -> Option<Marked> {
        if self.stripe.is_closed() {
            return None;
        }
        if self.sessions.is_used() && self.take_over_set_lease() {
            return Some(Marked::Yes);
        }
        if mode != Mode::Exclusive {
            let ask = plain.ask(self.hash, Tick::ZERO, mode);
            self.base.table.conflicting_lease(self.thread, &ask)?;
        }
        match self.mark() {
            marked @ (Marked::Yes | Marked::Ended) => Some(marked),
            Marked::Free | Marked::Full => None,
        }
    }
}
