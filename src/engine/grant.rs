//! Grants: the functions behind `try_acquire`, from the fastest to the slowest.
//!
//! They run in this order, until one gives an answer:
//!
//! 1. [`grant_fast`](Engine::grant_fast): the thread has a *stamp* for this TTL and this reading of
//!    the clock, which is the deadline in all forms that a grant needs. If it has none, `restamp`
//!    reads the clock and makes one.
//! 2. `grant_stamped`: the word of the bucket rules out the key, and one compare-and-swap grants
//!    the lease. Or the first lease in the bucket is the key's, and the caller is refused.
//! 3. `grant_chain`, or `grant_beside` for a lease that is not exclusive: the bucket has a few
//!    leases and no mark.
//! 4. `grant_slow` in `slow.rs`: everything else that the table can decide, such as expired leases,
//!    a resize, or a thread that has no slot left under the limit on leases.
//! 5. `enter_now` in `queued/enter.rs`: the key has a queue, which decides.
//!
//! Steps 1 and 2 are inlined into the caller. A value that only a later step needs would take one
//! of their registers. So those steps find the time and the TTL in the stamp. Gates and limits are
//! checked within steps 2 and 3 (`table/admission.rs`).
//!
//! A grant that has to store the name of its key begins at step 3, with
//! [`grant_named`](Engine::grant_named).

mod batches;
mod denied;
mod slow;

use std::time::Duration;

pub(crate) use self::denied::Denied;
pub(super) use self::slow::GrantHandler;
use super::Engine;
use super::observe::FastPath;
use super::thread_state::{self, ThreadState};
use crate::error::AcquireError;
use crate::queue::{Acquired, PlainRequest};
use crate::routing::KnownGate;
pub(crate) use crate::table::CHUNK;
use crate::table::{
    Cell, ChainGrant, DeadlineStamp, GateChecks, Given, GrantAsk, LastStamp, Layout, TableGrant,
    TableLocal,
};
use crate::types::{FencingToken, Key, Mode, Nanos, OwnerId, Tick, Timestamp, Token};
use crate::wheel::Wheel;

/// The highest `at_least` that a caller may ask for. A jump of tokens moves the tokens of all keys,
/// so the rest of the range is kept for later grants: 2^56 of the busiest key.
pub(crate) const MAX_AT_LEAST: Token = Token(FencingToken::MAX.get() - (1 << 56));

/// A lease with the address of its cell, which spares its release the look-up. For a lease that a
/// queue holds, that is the null cell.
pub(crate) type LocatedLease<'e> = (Acquired, Cell<'e>);

/// The part of a request that is not in the thread's stamp.
#[derive(Debug)]
struct Unstamped {
    key: Key,
    owner: OwnerId,
    at_least: Token,
}

impl Unstamped {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn to_request(&self, last: &LastStamp) -> PlainRequest {
        PlainRequest {
            key: self.key,
            owner: self.owner,
            ttl: last.ttl(),
            at_least: self.at_least,
        }
    }
}

impl<L: Layout> Engine<L> {
    /// Grants a lease in any mode that the table can hold, or says why not. Never waits. `None` if
    /// there is no fast path for it: then the caller goes on with [`GrantHandler::grant`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_fast(
        &self,
        plain: PlainRequest,
        mode: Mode,
        checks: GateChecks<'_>,
    ) -> Option<Result<LocatedLease<'_>, AcquireError>> {
        let id = match checks {
            GateChecks::Ungated => self.observers.id_for(FastPath::Ungated),
            _ => self.observers.id_for(FastPath::Unlabelled),
        };
        let state = self.take_for(&plain, id)?;
        Some(self.grant_stamped(state, self.table.hash(plain.key), plain, mode, checks))
    }

    /// Grants like [`grant_fast`](Self::grant_fast), and falls back on `slow`. The caller holds the
    /// pin of the key's name, if it needs one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_in_mode(
        &self,
        plain: PlainRequest,
        mode: Mode,
        slow: impl FnOnce(&Self, &PlainRequest, Mode) -> Result<Acquired, AcquireError>,
    ) -> Result<LocatedLease<'_>, AcquireError> {
        match self.grant_fast(plain, mode, GateChecks::Inlined) {
            Some(answer) => answer,
            // The braces make a copy. A reference to the original would force it out of registers
            // on the fast path too.
            None => Ok(self.locate(slow(self, &{ plain }, mode)?)),
        }
    }

    /// Reads the clock, and makes a stamp: for the first grant of a tick, and for all grants with a
    /// clock that is not coarse.
    #[cold]
    #[inline(never)]
    fn restamp(&self, state: Box<ThreadState>, ttl: Duration) -> Option<Box<ThreadState>> {
        // The clock may be user code.
        thread_state::put_back(state);
        let now = self.time.now();
        self.stamped(self.take_fast()?, now, ttl)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn locate(&self, acquired: Acquired) -> LocatedLease<'_> {
        let cell = self.table.cell(acquired.handle.cell());
        (acquired, cell)
    }

    /// Gives the thread's state a stamp for that TTL. It puts the state back if that is invalid.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn stamped(
        &self,
        mut state: Box<ThreadState>,
        now: Timestamp,
        ttl: Duration,
    ) -> Option<Box<ThreadState>> {
        if state.last.is_of(now, ttl) || self.stamp(&mut state, now, ttl) {
            return Some(state);
        }
        thread_state::put_back(state);
        None
    }

    /// Converts a TTL to a deadline, for this grant and for the next ones with the same TTL at the
    /// same reading of the clock. False if the TTL is not valid.
    #[inline]
    pub(super) fn stamp(&self, thread: &mut ThreadState, now: Timestamp, ttl: Duration) -> bool {
        let deadline = self.time.deadline(now, ttl);
        if let Ok(deadline) = deadline {
            thread.last = LastStamp::new(
                now,
                ttl,
                DeadlineStamp::new::<L>(deadline),
                self.timers.wheel().bound(deadline),
            );
        }
        deadline.is_ok()
    }

    /// Grants or refuses a request that the thread has the stamp for.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_stamped(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        plain: PlainRequest,
        mode: Mode,
        checks: GateChecks<'_>,
    ) -> Result<LocatedLease<'_>, AcquireError> {
        debug_assert!(plain.at_least <= MAX_AT_LEAST, "`take_for` has checked it");
        let ask = plain.ask(hash, state.last.stamp.deadline, mode);
        let answer = self.table.grant_fast(
            &mut state,
            &ask,
            checks,
            |local: &TableLocal| local.last.stamp.of_mode(mode),
            |local: &TableLocal, deadline| self.time.is_before(local.last.now, deadline),
        );
        match self.conclude(state, answer, false) {
            Ok(answer) => answer,
            Err(state) => {
                let rest = &Unstamped {
                    key: plain.key,
                    owner: plain.owner,
                    at_least: plain.at_least,
                };
                // Taken apart and put together again, so that the answer above stays in registers.
                Ok(if mode == Mode::Exclusive {
                    self.locate(self.grant_chain(state, hash, rest)?)
                } else {
                    self.locate(self.grant_beside(state, hash, rest, mode)?)
                })
            }
        }
    }

    /// Ends an operation that a short path of the table has answered by the thread's stamp. If it
    /// has not, the state comes back. If the attempt `is_second`, the first may have left a slot. A
    /// grant has used that one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn conclude<'e>(
        &self,
        state: Box<ThreadState>,
        answer: ChainGrant<'e>,
        is_second: bool,
    ) -> Result<Result<LocatedLease<'e>, AcquireError>, Box<ThreadState>> {
        match answer {
            ChainGrant::Granted(granted, cell) => {
                let deadline = state.last.stamp.deadline;
                let bound = state.last.wheel_bound;
                let is_watched = Wheel::is_within(granted.wheel, bound);
                thread_state::put_back(state);
                if !is_watched {
                    self.schedule_slow(granted.handle.cell(), granted.wheel, deadline);
                }
                Ok(Ok((Acquired::new(&granted, deadline), cell)))
            }
            ChainGrant::Held(held) => {
                let now = state.last.now;
                // The table has found it live at that reading.
                let end = self.time.start_of(held.deadline);
                debug_assert!(now < end);
                let denied =
                    Denied::held_for(&held, Nanos(end.as_nanos().wrapping_sub(now.as_nanos())));
                if is_second && state.is_limited {
                    self.finish_slow(state, now);
                } else {
                    thread_state::put_back(state);
                }
                Ok(Err(denied.into()))
            }
            ChainGrant::Neither => Err(state),
        }
    }

    /// Asks the table for an exclusive lease with the thread's stamp, by a short walk.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask_chain(
        &self,
        thread: &mut ThreadState,
        hash: u64,
        plain: &PlainRequest,
        given: Given<'_>,
    ) -> ChainGrant<'_> {
        let LastStamp { now, stamp, .. } = thread.last;
        let ask = plain.ask(hash, stamp.deadline, Mode::Exclusive);
        self.table.grant_chain(
            thread,
            &ask,
            given,
            |local: &TableLocal| local.last.stamp,
            move |deadline| self.time.is_before(now, deadline),
        )
    }

    /// Grants the lease or refuses it, in a bucket with a few leases. Falls back on `grant_slow`.
    /// (Called more often than `#[cold]` says. The attribute makes the compiler favour the caller's
    /// other branch.)
    #[cold]
    #[inline(never)]
    fn grant_chain(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        rest: &Unstamped,
    ) -> Result<Acquired, AcquireError> {
        let plain = rest.to_request(&state.last);
        let answer = self.ask_chain(&mut state, hash, &plain, Given::Pinned);
        match self.conclude(state, answer, true) {
            Ok(answer) => Ok(answer?.0),
            Err(state) => {
                let now = state.last.now;
                let plain = rest.to_request(&state.last);
                let grants = self.grants();
                Ok(grants.grant_slow(state, now, hash, &plain, Mode::Exclusive)?)
            }
        }
    }

    /// Grants a lease that is not exclusive, in a bucket with a few leases. Falls back on
    /// `grant_slow`.
    #[cold]
    #[inline(never)]
    fn grant_beside(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        rest: &Unstamped,
        mode: Mode,
    ) -> Result<Acquired, AcquireError> {
        debug_assert!(mode != Mode::Exclusive, "`grant_chain` grants that mode");
        let now = state.last.now;
        let plain = &rest.to_request(&state.last);
        match self.try_beside(&mut state, plain, hash, mode, Given::Pinned, || true) {
            Some(acquired) => {
                self.finish(state, now);
                Ok(acquired)
            }
            None => Ok(self.grants().grant_slow(state, now, hash, plain, mode)?),
        }
    }

    /// Grants a lease that is not exclusive with the thread's stamp, by a short walk. It joins
    /// other leases of its key only if it `may_join`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn try_beside(
        &self,
        thread: &mut TableLocal,
        plain: &PlainRequest,
        hash: u64,
        mode: Mode,
        given: Given<'_>,
        may_join: impl FnOnce() -> bool,
    ) -> Option<Acquired> {
        let now = thread.last.now;
        let stamp = thread.last.stamp.of_mode(mode);
        let ask = plain.ask(hash, stamp.deadline, mode);
        let asked = (&ask, GateChecks::All(given));
        let granted = self.table.grant_beside(
            thread,
            asked,
            &stamp,
            |deadline| self.time.is_before(now, deadline),
            may_join,
        )?;
        self.schedule(granted.handle.cell(), granted.wheel, ask.deadline);
        Some(Acquired::new(&granted, ask.deadline))
    }

    /// Takes the thread's state with a stamp for a valid request. `None` if there is no short path
    /// for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take_for(&self, plain: &PlainRequest, id: u64) -> Option<Box<ThreadState>> {
        if plain.at_least > MAX_AT_LEAST {
            return None;
        }
        let state = thread_state::take_or_switch(id)?;
        if state.last.is_of(self.time.now_at_most(), plain.ttl) {
            return Some(state);
        }
        self.restamp(state, plain.ttl)
    }

    /// Grants an exclusive lease with that name by a short walk, or says why not. `None` if the
    /// case is not that simple: then the caller pins the name, and goes on with
    /// [`GrantHandler::grant`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_named(
        &self,
        plain: &PlainRequest,
        given: Given<'_>,
    ) -> Option<Result<LocatedLease<'_>, AcquireError>> {
        let mut state = self.take_for(plain, self.observers.id_for(FastPath::General))?;
        let answer = self.ask_chain(&mut state, self.table.hash(plain.key), plain, given);
        match self.conclude(state, answer, false) {
            Ok(answer) => Some(answer),
            Err(state) => {
                self.finish_stamped(state);
                None
            }
        }
    }

    /// Grants a record's exclusive lock at that reading of the clock, if its key is free and the
    /// case is simple. The caller notes the key in its records.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_recorded(
        &self,
        now: Timestamp,
        plain: &PlainRequest,
        given: Given<'_>,
        gate: &KnownGate,
    ) -> Option<Acquired> {
        let mut state = self.stamped(self.take_recorded()?, now, plain.ttl)?;
        let hash = self.table.hash(plain.key);
        let ask = plain.ask(hash, state.last.stamp.deadline, Mode::Exclusive);
        let checks = GateChecks::Recorded(given, gate);
        let answer = self.table.grant_if_free(&mut state, &ask, checks);
        match self.conclude(state, answer, false) {
            Ok(answer) => Some(answer.ok()?.0),
            Err(state) => {
                self.finish_stamped(state);
                // The most common reason. The caller's next attempt then needs no pin of the name.
                self.with(now, |thread| self.table.restock(thread));
                None
            }
        }
    }

    /// Puts back the state after a short grant that may have left deferred work.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn finish_stamped(&self, state: Box<ThreadState>) {
        let now = state.last.now;
        self.finish(state, now);
    }

    /// Grants the lease if the word of its bucket rules out the key: the first attempt of an
    /// acquisition that would wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_if_idle(
        &self,
        plain: PlainRequest,
        mode: Mode,
    ) -> Option<LocatedLease<'_>> {
        let mut state = self.take_for(&plain, self.observers.id_for(FastPath::Unlabelled))?;
        let ask = plain.ask(self.table.hash(plain.key), state.last.stamp.deadline, mode);
        // The caller has no use for a refusal, so the last closure keeps the table from making one.
        let answer = self.table.grant_fast(
            &mut state,
            &ask,
            GateChecks::Inlined,
            |local: &TableLocal| local.last.stamp.of_mode(mode),
            |_, _| false,
        );
        match self.conclude(state, answer, false) {
            Ok(answer) => answer.ok(),
            Err(state) => {
                self.finish_stamped(state);
                None
            }
        }
    }

    /// Grants a lease on a key without a name, if the key is open in the thread's lane.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_if_open(&self, plain: &PlainRequest, mode: Mode) -> Option<Acquired> {
        let mut state = self.take_for(plain, self.observers.id_for(FastPath::General))?;
        let hash = self.table.hash(plain.key);
        let acquired =
            self.queues()
                .grant_in_lane(&mut state, plain, hash, mode, GateChecks::Inlined);
        thread_state::put_back(state);
        acquired
    }

    /// Grants an exclusive lease if the table can, for an acquisition that would wait.
    #[inline(never)]
    pub(super) fn grant_exclusive_or_wait(
        &self,
        plain: &PlainRequest,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        let Some(mut state) = self.take_for(plain, self.observers.id_for(FastPath::General)) else {
            return self.grant_general(plain, Mode::Exclusive, given);
        };
        let hash = self.table.hash(plain.key);
        let answer = self.ask_chain(&mut state, hash, plain, given);
        match self.conclude(state, answer, false) {
            Ok(answer) => answer
                .map(|(acquired, _)| acquired)
                .map_err(|_| Conflict::Held),
            Err(state) => self.grant_unless_queued(state, plain, hash, Mode::Exclusive, given),
        }
    }

    /// Grants a lease that is not exclusive if the thread's lane or the table can, for an
    /// acquisition that would wait.
    #[inline(never)]
    pub(super) fn grant_shared_or_wait(
        &self,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        let Some(mut state) = self.take_for(plain, self.observers.id_for(FastPath::General)) else {
            return self.grant_general(plain, mode, given);
        };
        let hash = self.table.hash(plain.key);
        if let Some(acquired) =
            self.queues()
                .grant_in_lane(&mut state, plain, hash, mode, GateChecks::All(given))
        {
            // A short grant leaves no deferred work, and an engine with lanes has no limit.
            thread_state::put_back(state);
            return Ok(acquired);
        }
        self.share_in_table(state, plain, hash, mode, given)
    }

    #[inline(never)]
    fn share_in_table(
        &self,
        mut state: Box<ThreadState>,
        plain: &PlainRequest,
        hash: u64,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        let thread = &mut *state;
        let mut wants_lanes = false;
        let granted = self.try_beside(&mut thread.local, plain, hash, mode, given, || {
            wants_lanes = mode.is_intention() && !self.counts_leases() && thread.contention.count();
            !wants_lanes
        });
        let answer = match granted {
            Some(acquired) => Ok(acquired),
            None if wants_lanes => Err(Conflict::Shared),
            None => return self.grant_unless_queued(state, plain, hash, mode, given),
        };
        self.finish_stamped(state);
        answer
    }

    /// Goes on for an acquisition that would wait, if the short walk has no answer. A key with a
    /// queue is left to that, and any other takes the slow grant.
    #[cold]
    #[inline(never)]
    fn grant_unless_queued(
        &self,
        mut state: Box<ThreadState>,
        plain: &PlainRequest,
        hash: u64,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        let is_queued = self.table.has_mark(&mut state, plain.key, hash);
        self.finish_stamped(state);
        match mode {
            _ if !is_queued => self.grant_general(plain, mode, given),
            Mode::Shared | Mode::IntentionShared | Mode::IntentionExclusive => {
                Err(Conflict::Shared)
            }
            _ => Err(Conflict::Queued),
        }
    }

    #[cold]
    #[inline(never)]
    fn grant_general(
        &self,
        plain: &PlainRequest,
        mode: Mode,
        given: Given<'_>,
    ) -> Result<Acquired, Conflict> {
        if let Given::Bytes(_) = given {
            return Err(Conflict::Other);
        }
        let granted = self.grants().grant(plain, mode);
        granted.map_err(|_| Conflict::Other)
    }
}

/// Why the table has not granted a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// The request is valid, and a live lease is in the way.
    Held,
    /// The request is valid, and the key has a queue.
    Queued,
    /// The request is valid, and lanes of the key may be able to grant it (`queue/lanes.rs`).
    Shared,
    Other,
}

impl PlainRequest {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn ask(&self, hash: u64, deadline: Tick, mode: Mode) -> GrantAsk {
        GrantAsk {
            key: self.key,
            hash,
            owner: self.owner,
            deadline,
            at_least: self.at_least,
            admitted: false,
            mode,
            permits_held: 0,
            permit_limit: u32::MAX,
        }
    }
}

impl Acquired {
    #[inline]
    pub(super) fn new(granted: &TableGrant, deadline: Tick) -> Self {
        Self {
            handle: granted.handle,
            token: granted.token,
            deadline,
        }
    }
}
