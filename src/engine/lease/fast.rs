//! The fast paths of a lease that exists: the table answers at once, or nothing has happened.
//!
//! # Releases
//!
//! There are three ways to release a lease through its handle. Its state decides which one works:
//!
//! | state of the lease | way | function |
//! |---|---|---|
//! | its bucket is as its grant left it | by word: rule `word-release` | `release_by_word` |
//! | its cell is as the handle saw it | in place: rule `handle-release` | `release_in_place` |
//! | moved, over, observed, in a session, or queued | general | `release_any` |
//!
//! Each kind of caller has one function, which tries these ways from left to right. One without
//! the general way leaves that to its caller.
//!
//! | caller | function | by word | in place | general |
//! |---|---|---|---|---|
//! | `Lease::release`, where it is inlined | `release_simple` | yes | no | no |
//! | its fallback | `release_guarded` | unless the clock is coarse | yes | yes |
//! | the drop of a guard | `release_dropped` | yes | yes | yes |
//! | a batch of guards | `release_in_chunk` | yes | yes | yes |
//! | a transaction, for one lock | `release_fast` | yes | yes | no |
//! | a transaction, for a run of locks | `release_unchanged` | yes, or in a lane | no | no |
//! | a record on a node | `release_recorded` | yes | yes | no |
//!
//! Each has a `#[cold]` fallback of its own where it needs one, so that the code that is inlined
//! into the user's has few calls. A release by token has no handle: it begins with
//! `release_by_key_fast`.

use std::time::Duration;

use super::ReleaseFailure;
use crate::engine::Engine;
use crate::engine::thread_state::{self, ThreadState};
use crate::routing::SlotGate;
use crate::sync::hint::unlikely;
use crate::table::{
    Cell, CellContents, FEW, Given, GrantId, Handle, Layout, Table, WantedDeadline,
};
use crate::types::{Key, Tick, Timestamp, Token};

impl<L: Layout> Engine<L> {
    /// Whether the lease is still in the state in which the handle saw it, and lasts until that
    /// tick at least.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_unchanged(&self, handle: Handle, key: Key, token: Token, until: Tick) -> bool {
        self.table.is_unchanged(handle, key, token, until)
    }

    /// Renews a lease that is still in that state, to a later deadline.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renew_unchanged(
        &self,
        handle: Handle,
        key: Key,
        token: Token,
        wanted: &impl WantedDeadline,
    ) -> Option<(Tick, Handle)> {
        self.table.renew_unchanged(handle, key, token, wanted)
    }

    /// Renews through a handle, if the lease is still in the cell that the handle names. Needs no
    /// thread state. If this returns `None`, `renew_by_key` decides.
    #[inline]
    pub(crate) fn renew_fast(
        &self,
        handle: Handle,
        name: &GrantId,
        wanted: &impl WantedDeadline,
    ) -> Option<(Tick, Handle)> {
        self.table.renew_fast(handle, name, wanted)
    }

    /// Renews by token, if that is simple, and returns the new deadline. If this returns `None`,
    /// `renew_by_key` decides.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renew_by_key_fast(
        &self,
        name: &GrantId,
        wanted: &impl WantedDeadline,
    ) -> Option<Tick> {
        self.with_fast(
            #[inline(always)]
            |thread| self.table.renew_by_key_fast(thread, name, wanted),
        )
    }

    /// Renews by token on a node, if the key's shard is open throughout, and has neither a journal
    /// nor a term of its own. The caller may know the key's fast gate. `bytes` are those of its
    /// name. Returns the tick until which the lease is safe.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renew_on_node_fast(
        &self,
        name: &GrantId,
        gate: Option<SlotGate<'_>>,
        bytes: Option<&[u8]>,
        ttl: Duration,
    ) -> Option<Tick> {
        let routes = self.table.routes.as_ref()?;
        let time = &self.time;
        let now = time.now();
        let generation = routes.generation();
        if !time.grants_all(now) || time.has_shard_terms() {
            return None;
        }
        let wanted = time.renewal(now, ttl).ok()?;
        let safe = time.safe_tick();
        let deadline = self.with_fast(
            #[inline(always)]
            |thread| {
                let is_known = match gate {
                    Some(gate) => gate.load().is_open(),
                    None => routes.settled_generation() == generation,
                };
                if !is_known {
                    unlikely();
                    let given = bytes.map_or(Given::Pinned, Given::Bytes);
                    if !self.table.is_gate_open(thread, name.key, given) {
                        return None;
                    }
                }
                self.table.renew_by_key_fast(thread, name, &wanted)
            },
        )?;
        // An export raises this number, and then reads the leases. So it has the new deadline, or
        // the caller renews again. An import raises it before it adds any (`routing/settled.rs`).
        (routes.generation() == generation).then_some(deadline.min(safe))
    }

    /// Releases by token, if that is simple. If this returns false, `release_by_key`
    /// decides.
    #[inline(never)]
    pub(crate) fn release_by_key_fast(&self, name: &GrantId, now: Timestamp) -> bool {
        let Some(mut state) = self.take_fast() else {
            return false;
        };
        let released = self
            .table
            .release_by_key_fast(&mut state, name, |deadline| {
                self.time.is_before(now, deadline)
            });
        self.finish(state, now);
        released
    }

    /// The lease of the key that is live at the clock reading `now`, if it is found simply. If this
    /// returns `None`, `live` decides.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn live_fast(&self, key: Key, hash: u64, now: Timestamp) -> Option<CellContents> {
        self.with_fast(
            #[inline(always)]
            |thread| {
                self.table.live_fast(thread, (key, hash), FEW, |deadline| {
                    self.time.is_before(now, deadline)
                })
            },
        )
    }

    /// Releases through a handle. The caller knows that the lease lasts until `deadline` or longer,
    /// unless it was ended. It may know the cell that the lease was granted in. If this returns
    /// false, [`release_guarded`](Self::release_guarded) decides. It reads no clock but a coarse
    /// one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_simple(
        &self,
        located: (Handle, Option<Cell<'_>>),
        deadline: Tick,
        token: Token,
    ) -> bool {
        let (handle, cell) = located;
        let now = self.time.now_at_most();
        self.time.vouches_for_all(now) && self.release_by_word(now, handle, cell, deadline, token)
    }

    /// All other releases of a guard that is not dropped. The caller is not inlined.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_guarded(
        &self,
        handle: Handle,
        deadline: Tick,
        key: Key,
        token: Token,
    ) -> Result<(), ReleaseFailure> {
        let now = self.time.now_for(deadline);
        if handle.is_plain() {
            // With a coarse clock, `release_simple` has tried this. It reads no other clock.
            if !self.time.is_coarse()
                && self.time.vouches_for_all(now)
                && self.release_by_word(now, handle, None, deadline, token)
            {
                return Ok(());
            }
            if !self.observers.is_on()
                && self.leases().is_sure(key, now)
                && self.release_in_place(self.take_fast(), handle, token, now)
            {
                if self.leases().released_in_table(key) {
                    return Ok(());
                }
                return Err(ReleaseFailure::Exported);
            }
        }
        self.release_any(handle, key, token, now, false)
    }

    /// Releases for a guard that is dropped. If a panic drops it, its hold has ended uncleanly.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_dropped(
        &self,
        (handle, cell): (Handle, Option<Cell<'_>>),
        deadline: Tick,
        key: Key,
        token: Token,
    ) {
        let now = self.time.now_for(deadline);
        if !self.release_by_word(now, handle, cell, deadline, token) {
            unlikely();
            // Each branch is one call. A second one after it would cost the caller registers.
            if !handle.is_plain() || self.observers.is_on() {
                self.drop_slow(handle, key, token, now);
            } else {
                self.drop_in_place_or_slow(handle, key, token, now);
            }
        }
    }

    /// Releases if that is simple, at a time that is not after `now`. If this returns false, the
    /// lease is as it was, or is exported. Like any release, it may serve the queue of the key, and
    /// so run wakers. The term of the lease lasts until `deadline`, too.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_fast(
        &self,
        now: Timestamp,
        handle: Handle,
        cell: Option<Cell<'_>>,
        deadline: Tick,
        (key, token): (Key, Token),
    ) -> bool {
        self.release_by_word(now, handle, cell, deadline, token)
            || self.release_in_place_only(handle, key, token, now)
    }

    /// Releases like [`release_fast`](Self::release_fast), for a caller that knows that the shard
    /// is not exported.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_recorded(
        &self,
        now: Timestamp,
        handle: Handle,
        deadline: Tick,
        token: Token,
    ) -> bool {
        if self.time.is_before(now, deadline)
            && let Some(state) = self.take_recorded()
            && self.release_by_word_with(state, handle, None, token)
        {
            return true;
        }
        self.release_in_place(self.take_recorded(), handle, token, now)
    }

    /// Releases the first of these live leases, as long as each is in its lane, or its bucket is as
    /// its grant left it, and no token is 0. Returns their number.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_unchanged<T>(
        &self,
        leases: std::slice::Iter<'_, T>,
        parts: impl Fn(&T) -> (Handle, &Key, Token),
    ) -> usize {
        let Some(mut state) = self.take_fast() else {
            return 0;
        };
        let mut released = 0;
        // Under a limit on leases, each release has to be uncounted. This loop does not do that.
        if !state.is_limited {
            for (handle, key, token) in leases.map(parts) {
                let cell = self.table.cell(handle.cell());
                let is_released = token != Token::NONE
                    && (Table::<L>::release_by_grant_word(&mut state, handle, token, cell) || {
                        unlikely();
                        self.queues()
                            .release_in_lane(&mut state, handle, (*key, token), |_| true)
                    });
                if !is_released {
                    break;
                }
                released += 1;
            }
        }
        self.finish_release(state);
        released
    }

    /// Puts back the state after releases that have read no clock, or only a bound of it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::engine) fn finish_release(&self, state: Box<ThreadState>) {
        if state.may_be_unfinished() {
            self.finish_slow(state, self.time.now());
        } else {
            thread_state::put_back(state);
        }
    }

    /// The part of a release that is inlined: its bucket is as its grant left it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_by_word(
        &self,
        now: Timestamp,
        handle: Handle,
        cell: Option<Cell<'_>>,
        deadline: Tick,
        token: Token,
    ) -> bool {
        if self.time.is_before(now, deadline)
            && let Some(state) = self.take_fast()
        {
            return self.release_by_word_with(state, handle, cell, token);
        }
        false
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_by_word_with(
        &self,
        mut state: Box<ThreadState>,
        handle: Handle,
        cell: Option<Cell<'_>>,
        token: Token,
    ) -> bool {
        let cell = cell.unwrap_or_else(
            #[inline(always)]
            || self.table.cell(handle.cell()),
        );
        if Table::<L>::release_by_grant_word(&mut state, handle, token, cell) {
            if state.is_limited {
                unlikely();
                self.finish_limited(state, cell);
            } else {
                thread_state::put_back(state);
            }
            return true;
        }
        unlikely();
        thread_state::put_back(state);
        false
    }

    /// Takes a lease off the counts that has just been released from that cell, which is the
    /// thread's now.
    #[inline(never)]
    fn finish_limited(&self, state: Box<ThreadState>, cell: Cell<'_>) {
        match self.table.uncount_fast(&state, cell) {
            Ok(()) => thread_state::put_back(state),
            Err(counted) => self.finish_limited_slow(state, counted),
        }
    }

    #[cold]
    #[inline(never)]
    fn finish_limited_slow(&self, state: Box<ThreadState>, counted: Option<Key>) {
        if let Some(key) = counted {
            self.table.uncount(|| key);
        }
        self.finish_slow(state, self.time.now());
    }

    /// The drop of a plain lease whose bucket has changed.
    #[cold]
    #[inline(never)]
    fn drop_in_place_or_slow(&self, handle: Handle, key: Key, token: Token, now: Timestamp) {
        if !self.release_in_place(self.take_fast(), handle, token, now) {
            self.drop_slow(handle, key, token, now);
        }
    }

    /// The general way for a drop. On a coordinating node, it goes to the coordinator if that has
    /// the guard.
    #[cold]
    #[inline(never)]
    fn drop_slow(&self, handle: Handle, key: Key, token: Token, now: Timestamp) {
        if let Some(coordinator) = self.coordinator()
            && let Some(guard) = coordinator.guard(handle.hold())
        {
            let unclean = std::thread::panicking();
            drop(guard.call(crate::engine::seam::GuardOp::Drop { unclean }));
            return;
        }
        // An error says that the lease has expired, which frees the key too.
        let _ = self.release_any(handle, key, token, now, true);
    }

    /// The general way for a batch, out of line.
    #[cold]
    #[inline(never)]
    fn release_slow(
        &self,
        handle: Handle,
        key: Key,
        token: Token,
        now: Timestamp,
    ) -> Result<(), ReleaseFailure> {
        self.release_any(handle, key, token, now, false)
    }

    /// The general way, for a lease in any state.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_any(
        &self,
        handle: Handle,
        key: Key,
        token: Token,
        now: Timestamp,
        dropped: bool,
    ) -> Result<(), ReleaseFailure> {
        let leases = self.leases();
        // A drop has no result, so it need not know whether its lease was in force.
        if dropped || leases.is_sure(key, now) {
            match leases.release_slow(handle, key, token, now, dropped) {
                // The lease may have left with its shard, which is another error than its end.
                Err(_) if self.shards().has_exported() => {}
                released => return released.map_err(ReleaseFailure::Ended),
            }
        }
        leases.release_in_doubt(handle, key, token, dropped)
    }

    /// The fallback of [`release_fast`](Self::release_fast). Unlike a release by word, it has to
    /// check for an export (`holder.rs`).
    #[cold]
    #[inline(never)]
    fn release_in_place_only(
        &self,
        handle: Handle,
        key: Key,
        token: Token,
        now: Timestamp,
    ) -> bool {
        let leases = self.leases();
        leases.is_sure(key, now)
            && self.release_in_place(self.take_fast(), handle, token, now)
            && leases.released_in_table(key)
    }

    /// Releases a live lease whose cell is as the handle saw it, anywhere in its bucket. `state` is
    /// `None` while the caller's fast paths are off.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_in_place(
        &self,
        state: Option<Box<ThreadState>>,
        handle: Handle,
        token: Token,
        now: Timestamp,
    ) -> bool {
        let Some(mut state) = state else {
            return false;
        };
        let released = self
            .table
            .release_in_place(&mut state, handle, token, |deadline| {
                self.time.is_before(now, deadline)
            });
        self.finish_release(state);
        released
    }

    /// Loads the memory that the releases of these leases will read. Takes at most
    /// [`CHUNK`](crate::table::CHUNK) handles.
    pub(crate) fn fetch_leases(&self, handles: impl Iterator<Item = Handle>) {
        let state = thread_state::take(self);
        self.table.fetch_leases(&state.local, handles);
        thread_state::put(state);
    }

    /// Releases like a guard, but one reading of the clock serves all releases that are simple.
    #[inline]
    pub(crate) fn release_in_chunk(
        &self,
        now: &mut Timestamp,
        handle: Handle,
        cell: Option<Cell<'_>>,
        deadline: Tick,
        key: Key,
        token: Token,
    ) -> Result<(), ReleaseFailure> {
        if self.time.vouches_for_all(*now)
            && self.release_fast(*now, handle, cell, deadline, (key, token))
        {
            return Ok(());
        }
        let released = self.release_slow(handle, key, token, *now);
        *now = self.time.now();
        released
    }
}
