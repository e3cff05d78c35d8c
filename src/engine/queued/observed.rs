//! The work for observers under a key's lock (`engine/observe`): events in the order of the
//! changes, and the leases of a key at one moment.
//!
//! Plain leases have a short path. A lease that is alone in its bucket, of a key without a queue,
//! is granted and released by the table's fast paths. The event is emitted before the key's lock is
//! free again. Everything else takes the slow path.

use super::{LockedKey, QueueHandler};
use crate::engine::observe::{ObservedChange, Scanned};
use crate::engine::thread_state::{self, ThreadState};
use crate::engine::{EngineBase, MAX_AT_LEAST, after_op};
use crate::events::EventKind;
use crate::queue::{Acquired, PlainRequest, QueueStripe};
use crate::table::{DeadlineStamp, GateChecks, Given, Handle, Layout};
use crate::types::{Key, Mode, Tick, Timestamp, Token};

impl<L: Layout> QueueHandler<'_, L> {
    /// Runs `f`, which may change a plain lease of the key. If the engine is observed, `f` runs
    /// under the key's lock, and the event is emitted before the lock is free again.
    pub(in crate::engine) fn in_event_order<R>(
        self,
        thread: &mut ThreadState,
        key: Key,
        hash: u64,
        f: impl FnOnce(&mut ThreadState) -> R,
    ) -> R {
        if !thread.observed {
            return f(thread);
        }
        let locked = self.lock(thread, key, hash);
        let result = f(locked.thread);
        locked.emit_and_unlock();
        result
    }

    /// [`grant_observed`](Self::grant_observed) as an operation of its own, for a key that may have
    /// a name.
    pub(crate) fn grant_named(
        self,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
    ) -> Option<Acquired> {
        let engine = self.engine;
        let hash = engine.table.hash(plain.key);
        let now = engine.time.now();
        let deadline = engine.time.deadline(now, plain.ttl).ok()?;
        if plain.at_least > MAX_AT_LEAST {
            return None;
        }
        let mut state = thread_state::take(engine);
        let granted = self.grant_observed(&mut state, plain, mode, given, hash, (now, deadline));
        after_op::put(state);
        granted
    }

    /// Grants a lease, and emits its event. `None` if the case is not that simple; then nothing has
    /// happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::engine) fn grant_observed(
        self,
        thread: &mut ThreadState,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
        hash: u64,
        (now, deadline): (Timestamp, Tick),
    ) -> Option<Acquired> {
        let engine = self.engine;
        if engine.counts_leases() || engine.table.exact {
            return None;
        }
        // A short grant notes its key for a journal by itself.
        let locked = self.lock_unnoted(thread, plain.key, hash);
        if locked.stripe.is_closed() || locked.has_queue() {
            return None;
        }
        let stamp = DeadlineStamp::new::<L>(deadline).of_mode(mode);
        let ask = plain.ask(hash, deadline, mode);
        locked.thread.reading = now;
        let granted =
            engine
                .table
                .grant_if_empty(locked.thread, &ask, GateChecks::All(given), &stamp)?;
        engine.schedule(granted.handle.cell(), granted.wheel, deadline);
        let lease = ask.contents(granted.token);
        engine.events().emit_first(locked.thread, &lease);
        Some(Acquired::new(&granted, deadline))
    }

    /// Releases a lease that is in the state in which its guard saw it last, and emits its events.
    /// False if the case is not that simple; then nothing has happened.
    #[inline]
    pub(in crate::engine) fn release_observed(
        self,
        thread: &mut ThreadState,
        handle: Handle,
        (key, token): (Key, Token),
    ) -> bool {
        let engine = self.engine;
        if engine.counts_leases() {
            return false;
        }
        // Rule `word-release` needs no note.
        let locked = self.lock_unnoted(thread, key, engine.table.hash(key));
        // Without observers no renewal or end needs that lock. None is under way any more, except
        // those that began before the first observer came.
        let Some(lease) = engine.table.unchanged_lease(handle, key, token) else {
            return false;
        };
        let live = engine.time.is_before(engine.time.now(), lease.deadline);
        let label = (
            engine.events().name_of(key),
            engine.table.granted_in(handle.cell()),
        );
        if !live
            || !handle.was_alone()
            || locked.has_queue()
            || !engine.table.release_fast(locked.thread, handle, token)
        {
            return false;
        }
        // The bucket is empty now, so the key is no longer in use.
        engine.events().emit_last(locked.thread, &lease, label);
        true
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Calls `visit` for all leases of the key, with the clock reading at which they were seen.
    /// Serves no waiter.
    #[inline(never)]
    pub(crate) fn scan(&mut self, visit: &mut dyn FnMut(Scanned<'_>, Timestamp)) {
        let base = self.base;
        let key = self.key;
        let queue = self.stripe.get(key).map(|queue| &*queue);
        let (found, _, now) = base.all_in_table(self.thread, key, self.hash, queue);
        base.events().emit_ends(self.thread);
        // Read after the others, so that it is the key's only lease if it is found.
        let in_session = if queue.is_none() && found.is_empty() {
            self.sessions.as_queue(base, self.thread, key, self.hash)
        } else {
            None
        };
        for found in &found {
            visit(Scanned::Lease(&found.contents), now);
        }
        if let Some(queue) = queue.or(in_session.as_ref()) {
            visit(Scanned::Queue(key, queue), now);
        }
    }

    /// Ends a change [in the order of events](QueueHandler::in_event_order).
    #[inline(never)]
    fn emit_and_unlock(mut self) {
        self.base.events().emit_ends(self.thread);
        self.serve();
    }

    /// Emits the ends of leases so far, and `Reclaimed` if the key is no longer in use. This runs
    /// before the key's lock is free: afterwards the events of another thread could come first.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn finish_events(&mut self) {
        if self.thread.observed {
            finish_events(
                self.base,
                self.thread,
                &mut self.stripe,
                self.key,
                self.hash,
            );
        }
    }
}

#[cold]
fn finish_events<L: Layout>(
    base: &EngineBase<L>,
    thread: &mut ThreadState,
    stripe: &mut QueueStripe,
    key: Key,
    hash: u64,
) {
    base.events().emit_ends(thread);
    let Some(last) = thread.last_end.take() else {
        return;
    };
    if let Some(queue) = stripe.get_open(key) {
        queue.last = Some(last);
    } else if base.table.find(thread, key, hash).is_err() {
        let reclaimed = ObservedChange::of_plain(EventKind::Reclaimed, last);
        base.events().emit(thread, &reclaimed);
    }
}
