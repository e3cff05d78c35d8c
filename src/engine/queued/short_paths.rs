//! The short paths of a key that has a queue: a plain request joins its waiters or its crowd of sharers, and a light lease
//! (`queue/light.rs`) is released.
//!
//! A request may skip `serve` here, because that would change nothing that matters to it:
//!
//! | the request | needs no `serve` if |
//! |---|---|
//! | waits | a live light lease keeps out the first waiter, or the request itself if there is none |
//! | shares the key | there is no waiter, the queue's timer is not due, and no lease is in a session |

use super::admit::Arrival;
use super::{Entered, LockedKey, QueueHandler};
use crate::engine::grant::{Denied, Hindrance};
use crate::queue::{Acquired, PlainRequest, Request};
use crate::table::{Layout, Name};
use crate::types::{Key, Mode};

impl<L: Layout> QueueHandler<'_, L> {
    /// Grants a plain lease in a mode that the table has room for, if that needs no wait. It does not find out which lease
    /// is in the way. The caller holds the pin of the key's name, if it needs one.
    #[inline(never)]
    pub(crate) fn grant_plain(
        self,
        plain: &PlainRequest,
        mode: Mode,
    ) -> Result<Acquired, Hindrance> {
        match self.engine.grant_or_wait(*plain, mode) {
            Err(Hindrance::Queued) if mode != Mode::Exclusive => {
                let shared = self.share(&Request::in_mode(*plain, mode));
                shared.ok_or(Hindrance::Queued)
            }
            answer => answer,
        }
    }

    /// Grants a valid plain request beside the crowd that its key's queue holds. `None` if the case is not that simple.
    fn share(self, request: &Request) -> Option<Acquired> {
        let key = request.plain.key;
        self.with_key(key, self.engine.table.hash(key), |locked| {
            let now = locked.refresh_now();
            locked.changing(|locked| {
                let mut queued = locked.light_queue()?;
                if !queued.queue.is_open_to(request.mode, queued.thread.now) {
                    return None;
                }
                let acquired = queued.admit(request, now, Arrival::Alone).ok()?;
                queued.set_timer_by(acquired.deadline);
                Some(acquired)
            })
        })
    }

    /// Adds a waiter for a valid plain request, which has just met that hindrance. `None` if the case is not that simple.
    pub(super) fn wait_behind(
        self,
        request: &Request,
        hindrance: Hindrance,
    ) -> Option<Result<Entered, Denied>> {
        let (key, now) = (request.plain.key, self.engine.time.now());
        let hash = self.engine.table.hash(key);
        let joined = self.engine.with(now, |thread| {
            let mut locked = self.lock(thread, key, hash);
            let has_to_wait = match locked.stripe.get_light(key) {
                Some(queue) => queue.is_closed_to(request.mode, locked.thread.now),
                None => hindrance == Hindrance::Held,
            };
            if !has_to_wait || locked.stripe.is_closed() || locked.check_served().is_err() {
                return None;
            }
            locked.join(request, now, false).transpose()
        })?;
        Some(joined.and_then(|waiter| self.engine.waits().begin(waiter)))
    }

    /// The deadline of the lease, if it is light.
    #[inline]
    pub(crate) fn light_deadline(self, key: Key, token: u64) -> Option<u64> {
        let mut stripe = self.engine.queues.0.lock(self.engine.table.hash(key));
        Some(stripe.get_light(key)?.holders.lights().get(token)?.deadline)
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Releases a live light lease, and serves the queue. False if the lease is not of that kind.
    pub(in crate::engine) fn release_light(&mut self, name: &Name) -> bool {
        if self.thread.observed || self.check_served().is_err() {
            return false;
        }
        self.refresh_now();
        let Some(queue) = self.stripe.get_light(self.key) else {
            return false;
        };
        let holders = &mut queue.holders;
        if holders.lights().due() <= self.thread.now || !holders.remove_light(name.token) {
            return false;
        }
        self.thread.counters.add_end();
        self.engine.table.uncount(|| name.key);
        if queue.has_waiters() || queue.holders.is_empty() {
            self.thread.vacated += 1;
            self.serve();
        }
        true
    }
}
