//! Queued keys: everything that happens under the lock of a key's queue.
//!
//! `src/queue` has the data structures and the order of locks. This module keeps a key's queue and
//! its mark in the table in step (rule `queue-mark`). Other modules lock a key through
//! [`QueueHandler::lock`], and can change its queue only by the methods of [`LockedKey`].
//!
//! | type | stands for |
//! |---|---|
//! | [`QueuedKeys`] | the state: the queues of all keys |
//! | [`RequestHandler`] | acquisitions, upgrades and transfers |
//! | [`QueueHandler`] | the other operations, for a caller that holds no lock of a queue |
//! | [`LockedKey`] | one key whose lock is held. The key may have no queue |
//! | [`LockedQueue`] | one key whose lock is held, and its queue |
//!
//! A change that may let a waiter go on ends with [`LockedKey::serve`]. That ends the leases that
//! are over, grants the key to the next waiters in their order, and sets the timer for the next
//! deadline.
//!
//! The files:
//!
//! - `enter.rs`, `leave.rs`: an acquisition is granted the key or joins the queue; a waiter leaves.
//! - `join.rs`: an acquisition joins the queue behind a lease that surely blocks it.
//! - `hot_key.rs`: the fast path of a hand-over, on a key whose queue stays.
//! - `sharing.rs`: grants and releases in the lanes of a busy key, without the lock of its queue.
//! - `admit.rs`: a queue grants its key, to a new acquisition or to its first waiter.
//! - `hand_over.rs`: `serve`.
//! - `release.rs`: a guard releases a lease of a queue or a lane.
//! - `holders.rs`, `holds.rs`: the leases in a queue, and their holds.
//! - `leases.rs`, `reassign.rs`, `upgrade.rs`, `watch.rs`: operations on a lease by its token.
//! - `attributes.rs`: the value and the permits of a lease, and the limit of a semaphore.
//! - `sets.rs`: the waiters and leases of an `acquire_all` that has no session yet.
//! - `take_over.rs`: a lease moves into a queue.
//! - `waits.rs`: the blockers of a waiter, for deadlock detection.
//! - `shortages.rs`: waiters for a slot, for tokens or for the authority.
//! - `frozen.rs`: the keys of a shard that is exported or closed, or whose term is lost.
//! - `observed.rs`: the order of a key's events, and its leases for a scan.

mod admit;
mod attributes;
mod enter;
mod frozen;
mod groups;
mod hand_over;
mod holders;
mod holds;
mod hot_key;
mod join;
mod leases;
mod leave;
mod observed;
mod reassign;
mod recorded;
mod release;
mod sets;
mod sharing;
mod shortages;
mod take_over;
mod upgrade;
mod waits;
mod watch;

use std::task::Waker;

pub(crate) use self::join::{Glance, JoinRequest};
use super::observe::{FastPath, ObservedChange};
use super::session::LiveSessions;
use super::thread_state::{self, ThreadState};
use super::{Engine, EngineBase};
use crate::error::AcquireError;
use crate::queue::{KeyQueue, QueueStripe, Queues, WaitLimits, Waiter};
use crate::sync::MutexGuard;
use crate::table::{Due, Layout, Marked};
use crate::types::{Key, Timestamp};

/// The queues of all keys.
#[derive(Debug)]
pub(crate) struct QueuedKeys(Queues);

impl QueuedKeys {
    pub(super) fn new(per_key: usize, in_all: usize) -> Self {
        Self(Queues::new(WaitLimits { per_key, in_all }))
    }

    /// The lane of a new thread.
    pub(super) fn new_lane(&self) -> u32 {
        self.0.lanes.assign()
    }

    /// Counts a waiter of a space, and gives it its number. This many `others` wait for the same.
    pub(super) fn count_waiter(&self, waiter: &Waiter, others: usize) -> Result<(), AcquireError> {
        self.0.admit(waiter, others)
    }

    pub(super) fn uncount_waiter(&self) {
        self.0.uncount();
    }

    /// Returns when every operation that holds the lock of a queue now has released it.
    pub(crate) fn synchronize(&self) {
        for stripe in self.0.stripes() {
            drop(stripe.lock());
        }
    }

    /// Adds the keys with a queue that `is_selected` picks.
    pub(crate) fn keys(&self, is_selected: impl Fn(Key) -> bool, keys: &mut Vec<Key>) {
        for stripe in self.0.stripes() {
            for (key, _) in stripe.lock().queues.iter() {
                if is_selected(key) {
                    keys.push(key);
                }
            }
        }
    }

    /// Refuses all waiters and all later acquisitions. The caller wakes the returned wakers.
    pub(super) fn close(&self) -> Vec<Waker> {
        self.0.close()
    }

    #[cfg(all(test, not(tenure_loom)))]
    pub(super) fn stripes(&self) -> impl Iterator<Item = &crate::sync::Mutex<QueueStripe>> {
        self.0.stripes()
    }
}

/// Acquisitions, upgrades and transfers by way of a queue. They may begin a wait or close a cycle,
/// so this handler lies above the search for deadlocks, which in turn reads the queues.
#[derive(Clone, Copy)]
pub(crate) struct RequestHandler<'e, L: Layout> {
    pub(super) engine: &'e Engine<L>,
}

impl<'e, L: Layout> RequestHandler<'e, L> {
    #[inline]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    #[inline]
    fn queues(self) -> QueueHandler<'e, L> {
        self.engine.queues()
    }
}

/// The operations on queued keys. The caller holds no lock of a queue.
#[derive(Clone, Copy)]
pub(crate) struct QueueHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
}

impl<'e, L: Layout> QueueHandler<'e, L> {
    #[inline]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// Locks the key's queue within an operation, and [opens](LockedKey::open_sets) its sets.
    /// `hash` is the table's hash of the key.
    #[inline(never)]
    pub(super) fn lock<'a>(
        self,
        thread: &'a mut ThreadState,
        key: Key,
        hash: u64,
    ) -> LockedKey<'a, L>
    where
        'e: 'a,
    {
        let mut locked = self.lock_to_serve(thread, key, hash);
        locked.open_sets();
        locked
    }

    /// Locks the key's queue, and notes the key for its journal. Its sets get no session, so the
    /// caller only goes on with [`LockedKey::serve`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn lock_to_serve<'a>(
        self,
        thread: &'a mut ThreadState,
        key: Key,
        hash: u64,
    ) -> LockedKey<'a, L>
    where
        'e: 'a,
    {
        let mut locked = self.lock_unnoted(thread, key, hash);
        locked.note_change();
        if locked.thread.observed {
            self.remember_name(locked.thread, key);
        }
        locked
    }

    #[cold]
    #[inline(never)]
    fn remember_name(self, thread: &mut ThreadState, key: Key) {
        thread.named = self.engine.events().name_of(key).map(|name| (key, name));
    }

    /// Locks the key's queue without a note for its journal.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock_unnoted<'a>(self, thread: &'a mut ThreadState, key: Key, hash: u64) -> LockedKey<'a, L>
    where
        'e: 'a,
    {
        self.locked(self.engine.queues.0.lock(hash), thread, key, hash)
    }

    /// Makes the guard of a key whose stripe the caller has locked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn locked<'a>(
        self,
        stripe: MutexGuard<'a, QueueStripe>,
        thread: &'a mut ThreadState,
        key: Key,
        hash: u64,
    ) -> LockedKey<'a, L>
    where
        'e: 'a,
    {
        LockedKey {
            stripe,
            base: self.engine,
            queues: &self.engine.queues,
            sessions: &self.engine.sessions,
            thread,
            key,
            hash,
            is_changing: false,
        }
    }

    /// Runs `f` as an operation of its own, under the lock of the key's queue.
    #[inline]
    pub(crate) fn with_key<R>(
        self,
        key: Key,
        hash: u64,
        f: impl FnOnce(&mut LockedKey<'_, L>) -> R,
    ) -> R {
        let now = self.engine.time.now();
        self.engine
            .with(now, |thread| f(&mut self.lock(thread, key, hash)))
    }

    /// Like [`with_key`](Self::with_key), if the engine has fast paths. `f` also gets a reading of
    /// the clock, which was taken under the lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn with_key_fast<R>(
        self,
        key: Key,
        f: impl FnOnce(&mut LockedKey<'_, L>, Timestamp) -> Option<R>,
    ) -> Option<R> {
        let engine = self.engine;
        let state = thread_state::take_or_switch(engine.observers.id_for(FastPath::General))?;
        let hash = engine.table.hash(key);
        let stripe = engine.queues.0.lock(hash);
        self.with_locked(state, stripe, (key, hash), engine.time.now(), f)
    }

    /// Runs `f` as an operation on a key whose stripe is locked. The clock was read under that
    /// lock. `None` if the key's shard is not open.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn with_locked<R>(
        self,
        state: Box<ThreadState>,
        stripe: MutexGuard<'_, QueueStripe>,
        (key, hash): (Key, u64),
        now: Timestamp,
        f: impl FnOnce(&mut LockedKey<'_, L>, Timestamp) -> Option<R>,
    ) -> Option<R> {
        self.engine.with_state(state, now, |thread| {
            thread.observed = false;
            let mut locked = self.locked(stripe, thread, key, hash);
            if !self.is_open(key) {
                self.engine.shards().check(key).ok()?;
                locked.note_change();
            }
            f(&mut locked, now)
        })
    }

    /// Serves the key's queue, as an operation of its own.
    #[inline(never)]
    fn serve_key(self, key: Key) {
        self.with_key(key, self.engine.table.hash(key), |locked| {
            locked.serve();
        });
    }

    /// The number of waiters.
    pub(crate) fn waiting(self) -> usize {
        self.engine.queues.0.waiting()
    }
}

/// A key whose lock is held. No other thread can make or change its queue, or grant the key while
/// it has one.
pub(crate) struct LockedKey<'a, L: Layout> {
    base: &'a EngineBase<L>,
    queues: &'a QueuedKeys,
    sessions: &'a LiveSessions,
    thread: &'a mut ThreadState,
    stripe: MutexGuard<'a, QueueStripe>,
    key: Key,
    hash: u64,
    /// A change is under way: see [`changing`](Self::changing).
    is_changing: bool,
}

impl<L: Layout> LockedKey<'_, L> {
    #[inline]
    fn has_queue(&self) -> bool {
        self.stripe.queues.has(self.key)
    }

    /// The key's queue, with the leases of its lanes.
    #[inline]
    fn queue(&mut self) -> Option<LockedQueue<'_, L>> {
        Some(LockedQueue {
            queue: self.stripe.get(self.key)?,
            base: self.base,
            queues: self.queues,
            thread: self.thread,
            key: self.key,
            hash: self.hash,
        })
    }

    /// The key's queue as it is, for a caller that handles lanes too.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn open_queue(&mut self) -> Option<LockedQueue<'_, L>> {
        Some(LockedQueue {
            queue: self.stripe.queues.get(self.key)?,
            base: self.base,
            queues: self.queues,
            thread: self.thread,
            key: self.key,
            hash: self.hash,
        })
    }

    /// The key's queue, or a new one. The caller puts the mark, or drops the queue again with
    /// `tidy`.
    #[inline]
    fn queue_or_new(&mut self) -> LockedQueue<'_, L> {
        LockedQueue {
            queue: self.stripe.get_or_insert(self.key),
            base: self.base,
            queues: self.queues,
            thread: self.thread,
            key: self.key,
            hash: self.hash,
        }
    }

    /// Gives a key that has no queue a mark and an empty queue, if the table holds a lease of it.
    fn mark(&mut self) -> Marked {
        debug_assert!(!self.has_queue(), "a key has one mark");
        let marked = self.base.table.put_mark(self.thread, self.key, self.hash);
        if matches!(marked, Marked::Yes | Marked::Ended) {
            self.stripe.get_or_insert(self.key);
        }
        marked
    }

    /// Runs a change of the queue. If a panic cuts it off, the key is noted as due, so that the
    /// thread serves the queue while it unwinds.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn changing<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let outer = std::mem::replace(&mut self.is_changing, true);
        let result = change(self);
        self.is_changing = outer;
        result
    }

    /// Reads the clock again. The thread may have waited for the lock, and a TTL counts from the
    /// grant.
    fn refresh_now(&mut self) -> Timestamp {
        self.thread.refresh_now(&self.base.time)
    }
}

impl<L: Layout> Drop for LockedKey<'_, L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        // Still set only if a panic has interrupted the change.
        if self.is_changing {
            note_due(self.thread, self.key, self.hash);
        } else if !self.thread.lease_ends.is_empty() && !std::thread::panicking() {
            self.finish_events();
        }
    }
}

#[cold]
fn note_due(thread: &mut ThreadState, key: Key, hash: u64) {
    thread.add_due(Due::KeyQueue { key, hash });
}

/// The queue of a [`LockedKey`].
struct LockedQueue<'a, L: Layout> {
    base: &'a EngineBase<L>,
    queues: &'a QueuedKeys,
    thread: &'a mut ThreadState,
    queue: &'a mut KeyQueue,
    key: Key,
    hash: u64,
}

impl<L: Layout> LockedQueue<'_, L> {
    /// See [`LockedKey::refresh_now`].
    fn refresh_now(&mut self) -> Timestamp {
        self.thread.refresh_now(&self.base.time)
    }

    #[inline]
    fn emit(&mut self, change: &ObservedChange) {
        self.base.events().emit(self.thread, change);
    }

    #[inline]
    fn emit_ends(&mut self) {
        if self.thread.observed {
            self.base.events().emit_ends(self.thread);
        }
    }
}
