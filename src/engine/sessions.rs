//! Sessions: how they open and end, and how the session of an `acquire_all` is kept alive
//! (`manager/acquire_all.rs`).

use std::sync::Weak;
use std::time::Duration;

use scopeguard::{ScopeGuard, guard};

use super::Engine;
use super::restore::nanos;
use super::thread_state::ThreadState;
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::queue::{PlainRequest, SessionCore};
use crate::sync::failpoint::failpoint;
use crate::sync::{Arc, Ordering};
use crate::table::{Due, Layout};
use crate::types::{Loss, OwnerId};

/// The least number of ticks for which an `acquire_all` keeps its keys without a poll. Its future is woken
/// three times in that time, and each needs a tick.
const LEAST_PATIENCE: u64 = 3;

impl<L: Layout> Engine<L> {
    /// Opens a session that lasts for `ttl` from now. If it `gathers` keys for an `acquire_all`, it lasts for
    /// `ttl` after each call of [`keep_gathering`](Self::keep_gathering).
    pub(crate) fn open_session(
        &self,
        owner: OwnerId,
        ttl: Duration,
        gathers: bool,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        let now = self.time.now();
        let plain = PlainRequest {
            key: crate::Key::from_raw(0),
            owner: owner.0,
            ttl,
            at_least: 0,
        };
        let deadline = match self.time.deadline(now, ttl) {
            // Without an authority, its acquisitions wait for one, or are refused each by itself.
            Err(BadTtl::NoAuthority) if gathers => self.patience(now, ttl),
            Ok(deadline) => deadline,
            Err(bad) => return Err(plain.refused(Some(bad))),
        };
        let id = self.next_session.fetch_add(1, Ordering::Relaxed);
        let core = if gathers {
            let (until, last) = (self.patience(now, ttl), self.time.last_tick());
            SessionCore::gathering(id, owner.0, ttl, until, last)
        } else {
            SessionCore::new(id, owner.0, ttl, deadline)
        };
        let core = Arc::new(core);
        if !self.sessions.insert(&core, || self.is_closed()) {
            return Err(AcquireError::Closed);
        }
        let untimed = guard(&self.sessions, |sessions| sessions.remove(id));
        failpoint!("session/opened");
        let timed = self.with(now, |thread| {
            let mut book = core.book.lock();
            let timer = self.table.timer(thread, Due::Session(id), deadline);
            if let Some((cell, word)) = timer {
                book.timer = Some(cell);
                self.schedule(cell, word, deadline);
            }
            timer.is_some()
        });
        ScopeGuard::into_inner(untimed);
        if timed {
            if !gathers {
                self.extend_session(&core, now, ttl);
            }
            return Ok(core);
        }
        self.close_session(&core);
        let capacity = self.most_leases();
        Err(AcquireError::CapacityExceeded { capacity })
    }

    /// Ends a session. False if it was over before.
    pub(crate) fn close_session(&self, core: &Arc<SessionCore>) -> bool {
        self.end_session(core, false)
    }

    /// The same. If the session has `failed`, it ends uncleanly, as if it had expired.
    pub(crate) fn end_session(&self, core: &Arc<SessionCore>, failed: bool) -> bool {
        let now = self.time.now();
        self.with(now, |thread| {
            let closed = !core.is_over(thread.now)
                && if failed {
                    core.fail(thread.now)
                } else {
                    core.close()
                };
            self.wind_up(thread, core);
            closed
        })
    }

    /// Ends the session of an `acquire_all` that still waits for keys. (One that is granted its last key at
    /// this moment stays.)
    pub(super) fn close_endless(&self, core: &Arc<SessionCore>) {
        if core.close_gathering() {
            self.with(self.time.now(), |thread| self.wind_up(thread, core));
        }
    }

    /// Called when the future of an `acquire_all` is polled: it keeps its keys for another TTL. False if it
    /// has lost them.
    pub(crate) fn keep_gathering(&self, core: &SessionCore) -> bool {
        let now = self.time.now();
        let until = self.patience(now, core.ttl);
        core.keep_alive(self.time.tick_of(now), until).is_some()
    }

    /// The tick until which an `acquire_all` keeps its keys, if it was polled at the clock reading `now`. An
    /// authority matters only for the last grant, so its limit does not count here.
    fn patience(&self, now: u64, ttl: Duration) -> u64 {
        let last = self.time.last_tick();
        let until = self.time.resumed(now, nanos(ttl)).unwrap_or(last);
        until.max(self.time.tick_of(now) + LEAST_PATIENCE).min(last)
    }

    /// Called when the session's timer has rung.
    pub(super) fn look_at_session(&self, thread: &mut ThreadState, id: u64) {
        let Some(core) = self.sessions.get(id) else {
            return;
        };
        if core.is_over(thread.now) {
            self.wind_up(thread, &core);
            return;
        }
        if core.gathers() {
            let waiters = core.book.lock().waiters.clone();
            for waiter in waiters.iter().filter_map(Weak::upgrade) {
                thread.wakes.extend(waiter.ask());
                // The acquisition may be dropped meanwhile. Then this is the last reference to its waiter,
                // which drops a waker and so must be kept until no lock is held.
                thread.waiters.push(waiter);
            }
        }
        self.set_session_timer(&core);
    }

    /// Sets the session's timer, if it still has one: to its deadline, or to the tick at which the future of
    /// an `acquire_all` is woken next.
    pub(crate) fn set_session_timer(&self, core: &SessionCore) {
        let book = core.book.lock();
        if let Some(timer) = book.timer {
            // Set even if the session is over: the thread that has found it over may leave the rest to the
            // timer.
            let due = if core.gathers() {
                let now = self.time.tick_of(self.time.now());
                let until = core.until().max(now + 1);
                self.time.part(now, core.ttl, 3).min(until)
            } else {
                core.deadline()
            };
            let word = self.table.set_timer(timer, due);
            self.schedule(timer, word, due);
        }
    }

    /// Frees what a session has held, and refuses the acquisitions that wait in it. The session is over.
    fn wind_up(&self, thread: &mut ThreadState, core: &Arc<SessionCore>) {
        let (mut held, mut waiters, mut watches) = {
            let mut book = core.book.lock();
            // A session that is closed while it opens gets its timer afterwards.
            if book.closed && book.is_empty() && book.timer.is_none() {
                return;
            }
            book.closed = true;
            if let Some(timer) = book.timer.take() {
                self.table.stop_timer(thread, timer);
            }
            (
                book.take_leases(),
                std::mem::take(&mut book.waiters),
                std::mem::take(&mut book.watches),
            )
        };
        let mut left = guard(
            (&mut *thread, &mut held, &mut waiters, &mut watches),
            |(thread, held, waiters, watches)| {
                let mut book = core.book.lock();
                book.return_leases(held.drain(..));
                book.waiters.append(waiters);
                book.watches.append(watches);
                thread.due.push(Due::Session(core.id));
            },
        );
        let (thread, held, waiters, watches) = &mut *left;
        failpoint!("session/over");
        while let Some(waiter) = waiters.last() {
            if let Some(waiter) = waiter.upgrade() {
                // Kept for the same reason as in `look_at_session`.
                thread.waiters.push(Arc::clone(&waiter));
                let mut stripe = self.queues.lock(waiter.hash);
                if let Some(queue) = stripe.get(waiter.key())
                    && self.queues.remove(queue, &waiter)
                {
                    let over = Err(AcquireError::SessionOver);
                    thread.wakes.extend(waiter.answer(over));
                    let waited = self.time.now().saturating_sub(waiter.since);
                    self.metrics.waited(thread, waited);
                    self.serve(thread, &mut stripe, waiter.key(), waiter.hash);
                }
            }
            waiters.pop();
        }
        while let Some(&((key, token), hash)) = held.last() {
            if self.end_with_session(thread, core, (key, token), hash) {
                held.pop();
                continue;
            }
            let mut stripe = self.queues.lock(hash);
            self.take_in_session_lease(thread, &mut stripe, key, hash);
            if let Some(queue) = stripe.get(key) {
                // It may have been transferred since it was taken out of the book.
                if queue
                    .holders
                    .get(token)
                    .is_some_and(|it| it.session.is_some())
                {
                    self.end_holder(thread, queue, key, token, Loss::SessionOver);
                }
                failpoint!("session/winding");
                self.serve(thread, &mut stripe, key, hash);
            }
            drop(stripe);
            self.between_keys(thread);
            held.pop();
        }
        for signal in watches.drain(..) {
            let signal = signal.upgrade();
            thread
                .wakes
                .extend(signal.and_then(|signal| signal.set(Loss::SessionOver)));
        }
        ScopeGuard::into_inner(left);
        self.sessions.remove(core.id);
    }
}
