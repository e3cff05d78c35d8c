//! Grants: the functions behind `try_acquire`, from the fastest to the slowest.
//!
//! They run in this order, until one gives an answer:
//!
//! 1. [`grant_fast`](Engine::grant_fast): the thread has a *stamp* for this TTL and this reading of the clock, which is
//!    the deadline in all forms that a grant needs. If not, `restamp` reads the clock and makes one.
//! 2. `grant_stamped`: the bucket of the key is empty, and one compare-and-swap grants the lease. Or the first lease in
//!    the bucket is the key's, and the caller is refused.
//! 3. `grant_chain`, or `grant_beside` for a lease that is not exclusive: the bucket has a few leases and no mark.
//! 4. `grant_slow`: everything else that the table can decide, such as expired leases, a resize, or the limit
//!    on leases.
//! 5. [`enter_now`](Engine::enter_now) in `enqueue.rs`: the key has a queue, which decides.
//!
//! Steps 1 and 2 are inlined into the caller. A value that only a later step needs would take one of their registers. So
//! those steps find the time and the TTL in the stamp.

use std::time::Duration;

use super::Engine;
use super::enqueue::{Arrival, Obstacle};
use super::places::Spot;
use super::thread_state::{self, ThreadState};
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::queue::{Acquired, PlainRequest, Request, Shortage};
use crate::table::{
    Ask, Cell, ChainGrant, Contents, Granted, LastStamp, Layout, Local, MAX_TOKEN, Refused, Stamp,
};
use crate::types::{FencingToken, Key, Mode, OwnerId};
use crate::wheel::Wheel;

/// The highest `at_least` that a caller may ask for. A jump of tokens moves the tokens of all keys, so the
/// rest of the range is kept for later grants: 2^56 of the busiest key.
pub(crate) const MAX_AT_LEAST: u64 = FencingToken::MAX.get() - (1 << 56);

/// A lease with the address of its cell, which spares its release the look-up. For a lease that a queue holds, that is
/// the null cell.
pub(crate) type Located<'e> = (Acquired, Cell<'e>);

/// The part of a request that is not in the thread's stamp.
#[derive(Debug)]
struct Unstamped {
    key: Key,
    owner: u64,
    at_least: u64,
}

impl Unstamped {
    #[inline(always)]
    fn with(&self, last: &LastStamp) -> PlainRequest {
        PlainRequest {
            key: self.key,
            owner: self.owner,
            ttl: last.ttl(),
            at_least: self.at_least,
        }
    }
}

/// Why there is no lease.
///
/// All fields are whole words: a caller that passes on half of a word has to wait until that word is written.
#[derive(Clone, Debug)]
pub(crate) enum Denied {
    Held {
        owner: u64,
        token: u64,
        /// In nanoseconds.
        remaining: u64,
    },
    /// No lease holds the key, but it is kept free: no caller is granted it for this many nanoseconds.
    Delayed {
        remaining: u64,
    },
    /// The lease that stood in the way has just ended: ask again. Never leaves the engine.
    Again,
    Other(AcquireError),
}

impl From<Denied> for AcquireError {
    #[inline(always)]
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Held {
                owner,
                token,
                remaining,
            } => Self::Held {
                owner: OwnerId(owner),
                token: FencingToken::granted(token),
                remaining: Duration::from_nanos(remaining),
            },
            Denied::Delayed { remaining } => Self::Delayed {
                remaining: Duration::from_nanos(remaining),
            },
            Denied::Again => Self::TimedOut,
            Denied::Other(error) => error,
        }
    }
}

impl<L: Layout> Engine<L> {
    /// Grants a lease in any mode that the table has room for, or says why not. Never waits. `None` if there is
    /// no fast path for it: then the caller goes on with [`grant`](Self::grant).
    #[inline(always)]
    pub(crate) fn grant_fast(
        &self,
        plain: PlainRequest,
        mode: Mode,
    ) -> Option<Result<Located<'_>, AcquireError>> {
        if plain.at_least > MAX_AT_LEAST {
            return None;
        }
        let mut state = self.take_fast()?;
        if !state.last.is_of(self.time.now_at_most(), plain.ttl) {
            state = self.restamp(state, plain.ttl)?;
        }
        Some(self.grant_stamped(state, self.table.hash(plain.key), plain, mode))
    }

    /// The same with its fallback.
    #[inline(always)]
    pub(crate) fn grant_in_mode(
        &self,
        plain: PlainRequest,
        mode: Mode,
    ) -> Result<Located<'_>, AcquireError> {
        match self.grant_fast(plain, mode) {
            Some(answer) => answer,
            // A copy: the original stays in registers.
            None => Ok(self.locate(self.grant(&{ plain }, mode)?)),
        }
    }

    /// Reads the clock, and makes a stamp: for the first grant of a tick, and for all grants with a clock that is not
    /// coarse.
    #[cold]
    #[inline(never)]
    fn restamp(&self, state: Box<ThreadState>, ttl: Duration) -> Option<Box<ThreadState>> {
        // The clock may be the user's code.
        thread_state::put_back(state);
        self.take_stamped(self.time.now(), ttl)
    }

    /// Grants or refuses without the fast paths.
    #[cold]
    #[inline(never)]
    pub(crate) fn grant(&self, plain: &PlainRequest, mode: Mode) -> Result<Acquired, AcquireError> {
        let (now, hash) = (self.time.now(), self.table.hash(plain.key));
        Ok(self.grant_slow(thread_state::take(self), (now, hash), plain, mode)?)
    }

    #[inline(always)]
    pub(crate) fn locate(&self, acquired: Acquired) -> Located<'_> {
        let cell = self.table.cell(acquired.handle.cell());
        (acquired, cell)
    }

    /// Takes the thread's state, with a stamp for that TTL. `None` if there is no fast path for it.
    #[inline(always)]
    pub(super) fn take_stamped(&self, now: u64, ttl: Duration) -> Option<Box<ThreadState>> {
        let mut state = self.take_fast()?;
        if state.last.is_of(now, ttl) || self.stamp(&mut state, now, ttl) {
            return Some(state);
        }
        thread_state::put_back(state);
        None
    }

    /// Converts a TTL to a deadline, for this grant and for the next ones with the same TTL at the same
    /// reading of the clock. False if the TTL is not valid.
    #[inline]
    pub(super) fn stamp(&self, thread: &mut ThreadState, now: u64, ttl: Duration) -> bool {
        let deadline = self.time.deadline(now, ttl);
        if let Ok(deadline) = deadline {
            thread.last = LastStamp::new(
                now,
                ttl,
                Stamp::new::<L>(deadline),
                self.wheel.bound(deadline),
            );
        }
        deadline.is_ok()
    }

    /// Grants or refuses a request that the thread has the stamp for.
    #[inline(always)]
    fn grant_stamped(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        plain: PlainRequest,
        mode: Mode,
    ) -> Result<Located<'_>, AcquireError> {
        let ask = plain.ask(hash, state.last.stamp.deadline, mode);
        let stamp = |local: &Local| local.last.stamp.of_mode(mode);
        let is_live = |local: &Local, deadline| self.time.is_before(local.last.now, deadline);
        let answer = self.table.grant_fast(&mut state, &ask, stamp, is_live);
        match self.conclude(state, answer) {
            Ok(answer) => answer,
            Err(state) => {
                let rest = &Unstamped {
                    key: plain.key,
                    owner: plain.owner,
                    at_least: plain.at_least,
                };
                // Taken apart and put together again, so that the answer above stays in registers.
                Ok(if mode == Mode::Exclusive {
                    self.grant_chain(state, hash, rest)?
                } else {
                    self.locate(self.grant_beside(state, hash, rest, mode)?)
                })
            }
        }
    }

    /// Ends an operation that a short path of the table has answered by the thread's stamp. If it has not, the state
    /// comes back.
    #[inline(always)]
    pub(super) fn conclude<'e>(
        &self,
        state: Box<ThreadState>,
        answer: ChainGrant<'e>,
    ) -> Result<Result<Located<'e>, AcquireError>, Box<ThreadState>> {
        match answer {
            ChainGrant::Granted(granted, cell) => {
                let (deadline, bound) = (state.last.stamp.deadline, state.last.wheel_bound);
                let is_watched = Wheel::is_within(granted.wheel, bound);
                thread_state::put_back(state);
                if !is_watched {
                    self.schedule_slow(granted.handle.cell(), granted.wheel, deadline);
                }
                Ok(Ok((Acquired::new(&granted, deadline), cell)))
            }
            ChainGrant::Held(held) => {
                let now = state.last.now;
                thread_state::put_back(state);
                Ok(Err(self.held(&held, now).into()))
            }
            ChainGrant::Neither => Err(state),
        }
    }

    /// Asks the table for an exclusive lease with the thread's stamp, by a short walk.
    #[inline(always)]
    pub(super) fn ask_chain(
        &self,
        thread: &mut ThreadState,
        hash: u64,
        plain: &PlainRequest,
    ) -> ChainGrant<'_> {
        let LastStamp { now, stamp, .. } = thread.last;
        let ask = plain.ask(hash, stamp.deadline, Mode::Exclusive);
        let is_live = |deadline| self.time.is_before(now, deadline);
        self.table.grant_chain(thread, &ask, &stamp, is_live)
    }

    /// Grants the lease or refuses it, in a bucket with a few leases. Falls back on `grant_slow`. (Called
    /// more often than `#[cold]` says. The attribute makes the compiler favour the caller's other branch.)
    #[cold]
    #[inline(never)]
    fn grant_chain(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        rest: &Unstamped,
    ) -> Result<Located<'_>, AcquireError> {
        let plain = rest.with(&state.last);
        let answer = self.ask_chain(&mut state, hash, &plain);
        self.conclude(state, answer).unwrap_or_else(|state| {
            let (now, plain) = (state.last.now, rest.with(&state.last));
            Ok(self.locate(self.grant_slow(state, (now, hash), &plain, Mode::Exclusive)?))
        })
    }

    /// The same for a lease that others may stand beside.
    #[cold]
    #[inline(never)]
    fn grant_beside(
        &self,
        state: Box<ThreadState>,
        hash: u64,
        rest: &Unstamped,
        mode: Mode,
    ) -> Result<Acquired, Denied> {
        let (now, plain) = (state.last.now, &rest.with(&state.last));
        self.try_beside(state, hash, plain, mode)
            .or_else(|state| self.grant_slow(state, (now, hash), plain, mode))
    }

    /// Grants such a lease with the thread's stamp, by a short walk. If that fails, the state comes back.
    #[inline(always)]
    fn try_beside(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        plain: &PlainRequest,
        mode: Mode,
    ) -> Result<Acquired, Box<ThreadState>> {
        let (now, stamp) = (state.last.now, state.last.stamp.of_mode(mode));
        let ask = plain.ask(hash, stamp.deadline, mode);
        let is_live = |deadline| self.time.is_before(now, deadline);
        let Some(granted) = self.table.grant_beside(&mut state, &ask, &stamp, is_live) else {
            return Err(state);
        };
        self.schedule(granted.handle.cell(), granted.wheel, ask.deadline);
        if state.has_chores() {
            self.with_state(state, now, |_| ());
        } else {
            thread_state::put_back(state);
        }
        Ok(Acquired::new(&granted, ask.deadline))
    }

    /// Grants the lease if that is simple, for an acquisition that would wait. `Err(true)` if a live lease is in
    /// the way, and the key has no queue yet.
    pub(crate) fn grant_or_wait(&self, plain: PlainRequest, mode: Mode) -> Result<Acquired, bool> {
        let (now, hash) = (self.time.now(), self.table.hash(plain.key));
        if plain.at_least > MAX_AT_LEAST {
            return Err(false);
        }
        let mut state = self.take_stamped(now, plain.ttl).ok_or(false)?;
        let answer = if mode == Mode::Exclusive {
            let answer = self.ask_chain(&mut state, hash, &plain);
            self.conclude(state, answer)
                .map(|answer| Some(answer.ok()?.0))
        } else {
            self.try_beside(state, hash, &plain, mode).map(Some)
        };
        match answer {
            Ok(acquired) => acquired.ok_or(true),
            Err(state) => {
                thread_state::put_back(state);
                Err(false)
            }
        }
    }

    #[inline(always)]
    pub(super) fn held(&self, lease: &Contents, now: u64) -> Denied {
        Denied::Held {
            owner: lease.owner,
            token: lease.token,
            remaining: self.time.nanos_until(lease.deadline, now),
        }
    }

    #[inline(never)]
    pub(super) fn grant_slow(
        &self,
        state: Box<ThreadState>,
        (now, hash): (u64, u64),
        plain: &PlainRequest,
        mode: Mode,
    ) -> Result<Acquired, Denied> {
        let deadline = match self.time.deadline(now, plain.ttl) {
            Ok(deadline) if plain.at_least <= MAX_AT_LEAST => deadline,
            refused => {
                thread_state::put(state);
                return Err(Denied::Other(plain.refused(refused.err())));
            }
        };
        if self.is_observed() {
            let mut state = state;
            let granted = self.grant_observed(&mut state, (plain, mode), hash, deadline);
            Self::put_observed(state);
            return match granted {
                Some(acquired) => Ok(acquired),
                None => self.enter_now(&Request::in_mode(*plain, mode)),
            };
        }

        let ask = plain.ask(hash, deadline, mode);
        let granted = if self.capacity.is_some() {
            thread_state::put(state);
            self.grant_within_capacity(&ask, now)
        } else {
            self.with_state(state, now, |thread| self.grant_or_mark(thread, &ask))
                .or_else(|refused| self.grant_after_sweep(refused, &ask, now))
        };
        match granted {
            Ok(Some(granted)) => Ok(Acquired::new(&granted, deadline)),
            // The key has a queue, which decides.
            Ok(None) => self.enter_now(&Request::in_mode(*plain, mode)),
            Err(denied) => Err(denied),
        }
    }

    /// Grants the lease in the table. `None` if the key has a queue: then the queue has to be asked.
    fn grant_or_mark(
        &self,
        thread: &mut ThreadState,
        ask: &Ask,
    ) -> Result<Option<Granted>, Refused> {
        match self.table.grant(thread, ask) {
            Ok(granted) => {
                self.schedule(granted.handle.cell(), granted.wheel, ask.deadline);
                Ok(Some(granted))
            }
            Err(Refused::Marked | Refused::Crowded | Refused::InSession) => Ok(None),
            Err(refused) => Err(refused),
        }
    }

    /// If all cells were taken, advances the wheel and tries once more: expired leases that are not swept yet
    /// hold cells.
    fn grant_after_sweep(
        &self,
        refused: Refused,
        ask: &Ask,
        now: u64,
    ) -> Result<Option<Granted>, Denied> {
        let mut refused = refused;
        if refused == Refused::NoCell {
            self.advance();
            match self.with(now, |thread| self.grant_or_mark(thread, ask)) {
                Ok(granted) => return Ok(granted),
                Err(again) => refused = again,
            }
        }
        Err(self.refused(refused, L::MAX_LEASES, now))
    }

    pub(super) fn refused(&self, refused: Refused, capacity: usize, now: u64) -> Denied {
        Denied::Other(match refused {
            Refused::Held(lease) => return self.held(&lease, now),
            // The next round finds that the key needs a queue.
            Refused::Crowded | Refused::InSession => return Denied::Again,
            Refused::NoToken { wanted } => match self.table.last_allowed() {
                MAX_TOKEN => AcquireError::TokensExhausted { wanted },
                // The table is shut.
                0 => self.shut_error(wanted, now),
                last => AcquireError::TokensNotReserved { wanted, last },
            },
            // `Marked` does not occur here: an acquisition by way of the queue passes the mark, and all others
            // have gone to the queue by now.
            Refused::Marked | Refused::NoCell => AcquireError::CapacityExceeded { capacity },
        })
    }

    /// Grants within a limit on the number of leases. Counts the lease before it exists, so that there are
    /// never too many.
    #[cold]
    fn grant_within_capacity(&self, ask: &Ask, now: u64) -> Result<Option<Granted>, Denied> {
        let Some(capacity) = &self.capacity else {
            return Err(self.refused(Refused::NoCell, L::MAX_LEASES, now));
        };
        let mut swept = false;
        loop {
            if capacity.reserve() {
                let granted = self.with(now, |thread| {
                    thread.reserved += 1;
                    self.grant_or_mark(thread, ask)
                });
                return granted.map_err(|refused| self.refused(refused, capacity.max, now));
            }
            // Ends the key's own leases if they have expired, which makes room.
            let held = self.with(now, |thread| {
                let held = self.table.in_the_way(thread, ask);
                let marked = held.is_none() && self.table.has_mark(thread, ask.key, ask.hash);
                held.map(Some).or_else(|| marked.then_some(None))
            });
            match held {
                Some(Some(held)) => return Err(self.held(&held, now)),
                // The key has a queue, which may have a place for this caller.
                Some(None) => return Ok(None),
                None => {}
            }
            if swept {
                return Err(self.refused(Refused::NoCell, capacity.max, now));
            }
            self.advance();
            swept = true;
        }
    }

    pub(super) fn most_leases(&self) -> usize {
        let limited = self.capacity.as_ref().map(|capacity| capacity.max);
        limited.unwrap_or(L::MAX_LEASES)
    }

    /// Finds a place for a new lease within the limit on the number of leases (`places.rs`). Returns true if
    /// it is the place of a lease of this very key that has just ended: so a key that passes on to its next
    /// waiter is never short of a place.
    ///
    /// `in_line` is the number under which the key's queue stands in the line for places, if it does.
    pub(super) fn find_place(
        &self,
        thread: &mut ThreadState,
        in_line: &mut Option<u64>,
        ask: &Ask,
        arrival: Arrival,
        now: u64,
    ) -> Result<bool, Obstacle> {
        let Some(capacity) = &self.capacity else {
            return Ok(false);
        };
        let spare = Self::has_place(thread);
        let Arrival::Next(number) = arrival else {
            if spare && (thread.vacated > 0 || !capacity.is_awaited()) {
                return Ok(thread.vacated > 0);
            }
            if capacity.reserve() {
                thread.reserved += 1;
                return Ok(false);
            }
            return Err(match self.table.in_the_way(thread, ask) {
                Some(held) => Obstacle::Denied(self.held(&held, now)),
                None => Obstacle::Wants(Shortage::Place),
            });
        };
        if spare && thread.vacated > 0 {
            return Ok(true);
        }
        // While the key is held, its next waiter waits for the end of that lease, and does not stand in line.
        if let Some(held) = self.table.in_the_way(thread, ask) {
            return Err(Obstacle::Denied(self.held(&held, now)));
        }
        let spot = Spot {
            key: ask.key,
            hash: ask.hash,
        };
        let spare = Self::has_place(thread);
        let taken = capacity.take_turn(number, spot, spare, in_line);
        let counted = taken.ok_or(Obstacle::Wants(Shortage::Place))?;
        thread.reserved += i64::from(counted);
        Ok(false)
    }

    /// Counts `by` more keys that are kept free after a lease. Each takes the place of a lease: that of one
    /// which this operation has ended, if there is one.
    pub(super) fn count_kept(&self, thread: &mut ThreadState, by: i64) {
        if self.capacity.is_some() {
            thread.accounted -= by;
            thread.vacated -= by;
        }
    }

    /// Whether this operation has a place to spare: it has ended or reserved more leases than it has granted.
    fn has_place(thread: &Local) -> bool {
        let leases = thread.counters.leases();
        leases - thread.accounted - thread.reserved < 0
    }
}

impl PlainRequest {
    #[inline(always)]
    pub(super) fn ask(&self, hash: u64, deadline: u64, mode: Mode) -> Ask {
        Ask {
            key: self.key,
            hash,
            owner: self.owner,
            deadline,
            at_least: self.at_least,
            admitted: false,
            mode,
            permits_out: 0,
        }
    }

    /// The error of a request that is refused whatever the state of its key.
    pub(crate) fn refused(&self, bad: Option<BadTtl>) -> AcquireError {
        let ttl = self.ttl;
        match bad {
            Some(BadTtl::TooShort { min }) => AcquireError::TtlTooShort { ttl, min },
            Some(BadTtl::TooLong { max }) => AcquireError::TtlTooLong { ttl, max },
            Some(BadTtl::NoAuthority) => AcquireError::AuthorityLost,
            None => AcquireError::TokensExhausted {
                wanted: self.at_least,
            },
        }
    }
}

impl Acquired {
    #[inline(always)]
    pub(super) fn new(granted: &Granted, deadline: u64) -> Self {
        Self {
            handle: granted.handle,
            token: granted.token,
            deadline,
        }
    }
}
