//! Sessions: how they open and end, and how the session of an `acquire_all` is kept alive
//! (`manager/acquire_all.rs`).

mod deferred;
mod leases;
mod map;
mod options;
mod parts;
mod renewal;

use std::collections::{BTreeSet, HashMap};
use std::sync::Weak;
use std::task::Waker;
use std::time::Duration;

use foldhash::fast::RandomState;
use scopeguard::{ScopeGuard, guard};

use self::deferred::Deferred;
pub(super) use self::leases::LeaseBacking;
use super::hooks::PartHooks;
use super::thread_state::ThreadState;
use super::ticks::{BadTtl, nanos};
use super::{Engine, after_op};
use crate::error::AcquireError;
use crate::queue::{PlainRequest, SessionCore};
use crate::sync::failpoint::failpoint;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex};
use crate::table::{Due, Layout};
use crate::types::{HolderId, OwnerId, Tick, Timestamp, Token};

/// The least number of ticks for which an `acquire_all` keeps its keys without a poll. Its future
/// is woken three times in that time, and each needs a tick.
const MIN_POLL_TICKS: u64 = 3;

type SessionStripe = HashMap<u64, Arc<SessionCore>, RandomState>;

/// A power of two. The release of a session's lease locks one of them.
const SHARDS: usize = 16;

type ById = HashMap<HolderId, Arc<SessionCore>, RandomState>;

/// The sessions that have not been wound up yet.
#[derive(Debug)]
pub(crate) struct LiveSessions {
    shards: super::LazyStripes<Mutex<SessionStripe>, SHARDS>,
    deferred: Deferred,
    by_id: super::LazyStripes<Mutex<ById>, SHARDS>,
    /// The owners and numbers of those of which a lease was exported.
    exported: Mutex<BTreeSet<(OwnerId, u64)>>,
    has_exported: AtomicBool,
    next_id: AtomicU64,
    is_used: AtomicBool,
}

struct SessionHooks;

impl<L: Layout> PartHooks<L> for SessionHooks {
    fn timer_fired(&self, engine: &Engine<L>, thread: &mut ThreadState, id: u64) {
        if deferred::is_list(id) {
            engine.sessions().list_timer_fired(thread, id);
        } else {
            engine.sessions().session_timer_fired(thread, id);
        }
    }

    fn trim(&self, engine: &Engine<L>) {
        engine.sessions.trim();
    }

    fn close(&self, engine: &Engine<L>) -> Vec<Waker> {
        engine.sessions.close()
    }
}

/// The operations on sessions and on their leases.
#[derive(Clone, Copy)]
pub(crate) struct SessionHandler<'e, L: Layout> {
    pub(crate) engine: &'e Engine<L>,
}

impl<'e, L: Layout> SessionHandler<'e, L> {
    #[inline]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// Called before a session is opened, and before a set is granted, which may get one.
    #[inline]
    fn install_hooks(self) {
        if self.engine.session_hooks.get().is_none() {
            self.install_hooks_slow();
        }
    }

    #[cold]
    #[inline(never)]
    fn install_hooks_slow(self) {
        // First, so that a thread that finds the hooks need not do it.
        self.engine.sessions.note_use();
        self.engine.session_hooks.install(&SessionHooks);
    }

    /// Opens a session that lasts for `ttl` from now. If it `gathers` keys for an `acquire_all`, it
    /// lasts for `ttl` after each call of [`keep_gathering`](Self::keep_gathering).
    pub(crate) fn open(
        self,
        owner: OwnerId,
        ttl: Duration,
        gathers: bool,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        let now = self.engine.time.now();
        let plain = PlainRequest {
            key: crate::Key::from_raw(0),
            owner,
            ttl,
            at_least: Token::NONE,
        };
        let deadline = match self.engine.terms().deadline_within(Tick::ENDLESS, now, ttl) {
            // Without an authority, its acquisitions wait for one, or are refused each by itself.
            Err(BadTtl::NoAuthority) if gathers => self.poll_deadline(now, ttl),
            Ok(deadline) => deadline,
            Err(bad) => return Err(plain.refused(Some(bad))),
        };
        self.open_until(owner, ttl, deadline, gathers)
    }

    pub(crate) fn open_until(
        self,
        owner: OwnerId,
        ttl: Duration,
        deadline: Tick,
        gathers: bool,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        self.install_hooks();
        let id = self.engine.sessions.next_id();
        let now = self.engine.time.now();
        let core = if gathers {
            let until = self.poll_deadline(now, ttl);
            let last = self.engine.time.last_tick();
            SessionCore::gathering(id, owner, ttl, until, last)
        } else {
            SessionCore::new(id, owner, ttl, deadline)
        };
        let core = Arc::new(core);
        let sessions = &self.engine.sessions;
        if !sessions.insert(&core, || self.engine.is_closed()) {
            return Err(AcquireError::Closed);
        }
        let untimed = guard(sessions, |sessions| sessions.remove(id));
        failpoint!("session/opened");
        let timed = self.engine.with(now, |thread| {
            let mut book = core.book.lock();
            let timer = self.engine.table.timer(thread, Due::Session(id), deadline);
            if let Some((cell, word)) = timer {
                book.timer = Some(cell);
                self.engine.schedule(cell, word, deadline);
            }
            timer.is_some()
        });
        ScopeGuard::into_inner(untimed);
        if timed {
            return Ok(core);
        }
        self.close(&core);
        let capacity = self.engine.capacity.max();
        Err(AcquireError::CapacityExceeded { capacity })
    }

    /// Ends a session. False if it was over before.
    pub(crate) fn close(self, core: &Arc<SessionCore>) -> bool {
        self.end(core, false)
    }

    /// Ends a session, and returns false if it was over before. If the session has `failed`, it
    /// ends uncleanly, as if it had expired.
    pub(crate) fn end(self, core: &Arc<SessionCore>, failed: bool) -> bool {
        let now = self.engine.time.now();
        self.engine.with(now, |thread| {
            let closed = if core.is_over(thread.tick) {
                false
            } else if failed {
                core.fail(thread.tick)
            } else {
                core.close()
            };
            self.wind_up(thread, core);
            closed
        })
    }

    /// Ends the session of each `acquire_all` that has some of its keys, and waits for others. (One
    /// that is granted its last key at this moment stays.)
    pub(super) fn close_gathering(self) {
        self.open_gathering_sets();
        for core in self.engine.sessions.all() {
            let holds = core.book.lock().leases() > 0;
            if holds && core.close_gathering() {
                self.engine
                    .with_cold(self.engine.time.now(), |thread| self.wind_up(thread, &core));
            }
        }
    }

    /// Ends all sessions as if they had expired. An `acquire_all` that has no key yet keeps its
    /// position in the queue.
    pub(super) fn expire_all(self) {
        for core in &self.engine.sessions.all() {
            if !core.gathers() {
                self.end(core, true);
            }
        }
    }

    /// Called when the future of an `acquire_all` is polled: it keeps its keys for another TTL.
    /// False if it has lost them.
    pub(crate) fn keep_gathering(self, core: &SessionCore) -> bool {
        let now = self.engine.time.now();
        let until = self.poll_deadline(now, core.ttl);
        core.keep_alive(self.engine.time.tick_of(now), until)
            .is_some()
    }

    /// The tick until which an `acquire_all` keeps its keys, if it was polled at the clock reading
    /// `now`. An authority matters only for the last grant, so its limit does not count here. An
    /// automatic renewal reaches as far.
    fn poll_deadline(self, now: Timestamp, ttl: Duration) -> Tick {
        let last = self.engine.time.last_tick();
        let until = self.engine.time.resumed(now, nanos(ttl)).unwrap_or(last);
        until
            .max(self.engine.time.tick_of(now) + MIN_POLL_TICKS)
            .min(last)
    }

    /// Called when the timer of a session, or of a list of sets, has fired.
    pub(super) fn timer_fired(self, thread: &mut ThreadState, id: u64) {
        if let Some(sessions) = self.engine.session_hooks.get() {
            sessions.timer_fired(self.engine, thread, id);
        }
    }

    fn session_timer_fired(self, thread: &mut ThreadState, id: u64) {
        let Some(core) = self.engine.sessions.get(id) else {
            return;
        };
        if core.is_over(thread.tick) {
            self.wind_up(thread, &core);
            return;
        }
        if core.gathers() {
            self.enlist_waiter(thread, &core);
            let waiters = core.book.lock().waiters.clone();
            for waiter in waiters.iter().filter_map(Weak::upgrade) {
                thread.wake_later(waiter.ask());
                // The acquisition may be dropped meanwhile. Then this is the last reference to its
                // waiter, which drops a waker and so must be kept until no lock is held.
                thread.waiters.push(waiter);
            }
        } else if core.is_renewed() {
            self.renew_after(thread, Arc::clone(&core));
        }
        self.set_timer(&core);
    }

    /// Sets the session's timer, if it still has one: to its deadline, to its next automatic
    /// renewal, or to the tick at which the future of an `acquire_all` is woken next.
    pub(crate) fn set_timer(self, core: &SessionCore) {
        let book = core.book.lock();
        if let Some(timer) = book.timer {
            // Set even if the session is over: the thread that has found it over may leave the rest
            // to the timer.
            let due = if core.gathers() || core.is_renewed() {
                self.next_poll(core, self.engine.time.current_tick())
            } else {
                core.deadline()
            };
            let word = self.engine.table.set_timer(timer, due);
            self.engine.schedule(timer, word, due);
        }
    }

    /// The tick after `tick` at which the future of an `acquire_all` is woken, or the manager
    /// renews the session.
    #[inline(never)]
    fn next_poll(self, core: &SessionCore, tick: Tick) -> Tick {
        let until = core.until().max(tick + 1);
        self.engine.time.part(tick, core.ttl, 3).min(until)
    }

    /// Brings the waiter of an `acquire_all` into the book of its session.
    fn enlist_waiter(self, thread: &mut ThreadState, core: &SessionCore) {
        let awaited = core.book.lock().awaited;
        if let Some(key) = awaited {
            let hash = self.engine.table.hash(key);
            drop(self.engine.queues().lock(thread, key, hash));
        }
    }

    /// Ends the leases of a session, and refuses the acquisitions that wait in it. The session is
    /// over.
    fn wind_up(self, thread: &mut ThreadState, core: &Arc<SessionCore>) {
        if core.is_unfinished() {
            self.enlist_waiter(thread, core);
        }
        let (mut held, mut waiters, mut watches) = {
            let mut book = core.book.lock();
            // A session that is closed while it opens gets its timer afterwards.
            if book.closed && book.is_empty() && book.timer.is_none() {
                return;
            }
            book.closed = true;
            if let Some(timer) = book.timer.take() {
                self.engine.table.stop_timer(thread, timer);
            }
            (
                book.take_leases(),
                std::mem::take(&mut book.waiters),
                std::mem::take(&mut book.watches),
            )
        };
        // If a panic interrupts the rest, all that is left goes back for another attempt.
        let mut left = guard(
            (&mut *thread, &mut held, &mut waiters, &mut watches),
            |(thread, held, waiters, watches)| {
                let mut book = core.book.lock();
                book.return_leases(held.drain(..), |key| self.engine.table.hash(key));
                book.waiters.append(waiters);
                book.watches.append(watches);
                thread.due.push(Due::Session(core.id));
            },
        );
        let (thread, held, waiters, watches) = &mut *left;
        let queues = self.engine.queues();
        failpoint!("session/over");
        while let Some(waiter) = waiters.last() {
            if let Some(waiter) = waiter.upgrade() {
                // Kept for the same reason as in `session_timer_fired`.
                thread.waiters.push(Arc::clone(&waiter));
                queues
                    .lock(thread, waiter.key(), waiter.hash)
                    .end_session_waiter(&waiter);
            }
            waiters.pop();
        }
        while let Some(&((key, token), place)) = held.last() {
            if !self.end_in_table(thread, core, (key, token), place) {
                let hash = self.engine.table.hash(key);
                queues.lock(thread, key, hash).end_session_lease(token);
                after_op::between_keys(self.engine, thread);
            }
            held.pop();
        }
        for signal in watches.drain(..) {
            if let Some(signal) = signal.upgrade() {
                thread.wake_later(signal.set(core.loss()));
            }
        }
        ScopeGuard::into_inner(left);
        self.engine.sessions.remove(core.id);
    }
}
