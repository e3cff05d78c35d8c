//! The keeper of a reservation: it keeps the manager's authority alive, and reserves blocks of
//! tokens. It is the only caller of the backend.
//!
//! Its states are:
//!
//! - *Without authority*, until a campaign is won. Acquisitions fail with `AuthorityLost`, and one
//!   campaign follows the other.
//! - *Won*, while leases of an earlier term may be live. The authority is kept alive, but nothing
//!   is granted yet.
//! - *With authority*, until that is lost or its term is over. The manager grants. The authority is
//!   renewed every third of the term, and a block is reserved when half of the last one is granted.
//! - *Resigning*, until no lease is held, and then *resigned* for ever. Nothing is granted.
//!
//! [`Keeper::maintain`] runs one round. It calls `campaign` without authority, and `keep` with it.
//! `keep` renews the term (`ask_term`), and then calls `open` for the first block of a term, or
//! `keep_supplied` for the next one.
//!
//! The term counts from before the backend was asked. The manager's limit lies before the end of
//! the term, by a margin for clocks of different speed and by the clock's resolution. No lease is
//! live beyond the limit. So a successor that gets the authority after the term meets no live
//! lease, even if this process is paused meanwhile.

use std::fmt;
use std::num::NonZeroU64;
use std::panic::{self, AssertUnwindSafe};
use std::thread;
use std::time::{Duration, Instant};

use crate::engine::background::BackgroundThread;
use crate::engine::ticks::nanos;
use crate::engine::{Engine, earlier};
use crate::reservation::{Block, Reservation, ReservationError};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::sync::park::park;
use crate::sync::wake::{has_postponed, wake_before_blocking};
use crate::types::{Nanos, Timestamp};

/// How long a campaign waits. Closing a manager may have to wait as long.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause after a campaign that has found another manager with the authority.
const RETRY_HELD: Duration = Duration::from_millis(50);
/// How soon a call that failed is tried again.
const RETRY: Duration = Duration::from_millis(200);
/// How often a resigning manager checks whether its leases are over.
const RESIGNING: Duration = Duration::from_millis(10);

/// A backend, with the state of the authority that it has granted.
pub(crate) struct Keeper {
    backend: Box<dyn Reservation>,
    tokens: NonZeroU64,
    margin: Option<Duration>,
    state: KeeperState,
    /// The latest limit that leases were granted under.
    limit: Timestamp,
    /// The clock reading from which the next block can be asked for again.
    next_block: Timestamp,
    /// The last round has stopped before it called the backend; see [`pauses`](Self::pauses).
    paused: bool,
    /// This round goes on where the last one has stopped.
    resumes: bool,
}

/// The keeper's state. All points in time are readings of the manager's clock, in nanoseconds.
#[derive(Debug)]
enum KeeperState {
    Without,
    With {
        /// `None` if the authority has no end.
        term: Option<AuthorityTerm>,
        /// The engine is open to grants.
        open: bool,
    },
    Resigned,
}

#[derive(Clone, Copy, Debug)]
struct AuthorityTerm {
    ends: Timestamp,
    limit: Timestamp,
    renew: Timestamp,
    length: Nanos,
}

impl Keeper {
    pub(crate) fn new(
        backend: Box<dyn Reservation>,
        tokens: NonZeroU64,
        margin: Option<Duration>,
    ) -> Self {
        Self {
            backend,
            tokens,
            margin,
            state: KeeperState::Without,
            limit: Timestamp::ZERO,
            next_block: Timestamp::ZERO,
            paused: false,
            resumes: false,
        }
    }

    /// Does the work that is due, and waits for the authority for up to `timeout`. Returns how soon
    /// it has to be called again; `None` if only when the thread is woken.
    fn maintain(&mut self, engine: &Engine, timeout: Duration) -> Option<Duration> {
        self.resumes = std::mem::take(&mut self.paused);
        if engine.authority.is_resigning() {
            return self.resign(engine);
        }
        let maintained = match self.state {
            KeeperState::Resigned => return None,
            KeeperState::Without => self.campaign(engine, timeout),
            KeeperState::With { term, open } => self.keep(engine, term, open),
        };
        let next = match maintained {
            Ok(next) => next,
            Err(error) => {
                let retry = match error {
                    ReservationError::Held { .. } => RETRY_HELD,
                    _ => RETRY,
                };
                if error == ReservationError::Lost {
                    self.lose(engine);
                }
                engine.authority.record_result(Some(error));
                Some(retry)
            }
        };
        // The manager may have resigned while the backend was at work. The backend may have parked
        // this thread, and so used up the wake-up.
        if engine.authority.is_resigning() {
            return Some(Duration::ZERO);
        }
        next
    }

    fn campaign(
        &mut self,
        engine: &Engine,
        timeout: Duration,
    ) -> Result<Option<Duration>, ReservationError> {
        self.backend.campaign(timeout)?;
        let asked = self.ask_term(engine);
        if asked.is_err() {
            // The backend has granted the authority, but did not say for how long. Nothing was
            // granted under it.
            self.backend.resign();
        }
        let term = asked?;
        engine.authority.record_result(None);
        self.state = KeeperState::With { term, open: false };
        self.keep(engine, term, false)
    }

    /// Renews the authority, and returns its new term.
    fn ask_term(&mut self, engine: &Engine) -> Result<Option<AuthorityTerm>, ReservationError> {
        let asked = engine.time.precise_now();
        failpoint!("reservation/renewing");
        let Some(length) = self.backend.keep_alive()? else {
            return Ok(None);
        };
        // A clock reading has 64 bits, so a longer term is cut to that.
        let length = length.min(Duration::from_nanos(u64::MAX));
        let margin = self.margin.unwrap_or(length / 10);
        let margin = margin.saturating_add(engine.time.resolution());
        // A third of the term may pass before it is renewed.
        if margin.saturating_mul(2) >= length {
            let term = length;
            return Err(ReservationError::TermTooShort { term, margin });
        }
        let ends = asked.saturating_plus(nanos(length));
        Ok(Some(AuthorityTerm {
            ends,
            limit: ends.minus(nanos(margin)),
            renew: asked.saturating_plus(nanos(length) / 3),
            length: nanos(length),
        }))
    }

    fn keep(
        &mut self,
        engine: &Engine,
        mut term: Option<AuthorityTerm>,
        open: bool,
    ) -> Result<Option<Duration>, ReservationError> {
        let now = engine.time.precise_now();
        if let Some(known) = &mut term {
            if now >= known.ends {
                return Err(ReservationError::Lost);
            }
            if now >= known.renew {
                match self.ask_term(engine) {
                    Ok(Some(renewed)) => {
                        engine.authority.record_result(None);
                        *known = renewed;
                        if open {
                            self.limit = self.limit.max(renewed.limit);
                            engine.authority().extend_limit(renewed.limit);
                        }
                    }
                    Ok(None) => {
                        engine.authority.record_result(None);
                        term = None;
                        if open {
                            self.limit = Timestamp::MAX;
                            engine.authority().extend_limit(Timestamp::MAX);
                        }
                    }
                    Err(ReservationError::Lost) => return Err(ReservationError::Lost),
                    Err(error) => {
                        // The old term still holds, and leaves time for more than one other try.
                        known.renew = now.saturating_plus(known.length / 20);
                        engine.authority.record_result(Some(error));
                    }
                }
            }
        }
        self.state = KeeperState::With { term, open };
        if open {
            self.keep_supplied(engine, now)?;
        } else if engine.authority().is_idle() || now >= self.limit {
            if self.pauses() {
                return Ok(Some(Duration::ZERO));
            }
            self.open(engine, term)?;
        }
        let mut next = term.map(|term| term.renew);
        if !self.is_open() {
            // Leases of an earlier term may still be live: check again soon.
            next = earlier(next, Some(now.saturating_plus(nanos(RESIGNING))));
        } else if engine.authority.wants_block() {
            next = earlier(next, Some(self.next_block));
        }
        let now = engine.time.precise_now();
        Ok(next.map(|next| next.saturating_duration_since(now)))
    }

    /// Reserves another block, if one is wanted.
    fn keep_supplied(&mut self, engine: &Engine, now: Timestamp) -> Result<(), ReservationError> {
        debug_assert!(self.is_open(), "a term has its first block already");
        if !engine.authority.wants_block() || now < self.next_block {
            return Ok(());
        }
        let tokens = engine.authority().tokens_of_next_block(self.tokens);
        match self.backend.reserve(tokens) {
            Ok(block) if engine.authority().follows(block) => {
                failpoint!("reservation/reserved");
                engine.authority.record_result(None);
                engine.authority().add_block(block);
            }
            Ok(block) => {
                // The backend has handed out other tokens in between: to a manager that shares
                // them, or by hand.
                engine.authority.record_result(None);
                if !engine.authority().change_block(block) && !engine.authority.is_resigning() {
                    self.next_block = now.saturating_plus(nanos(RETRY));
                    return Err(no_table());
                }
            }
            Err(ReservationError::Lost) => return Err(ReservationError::Lost),
            Err(error) => {
                self.next_block = now.saturating_plus(nanos(RETRY));
                engine.authority.record_result(Some(error));
            }
        }
        Ok(())
    }

    /// Starts to grant. No lease of an earlier term is live.
    fn open(
        &mut self,
        engine: &Engine,
        term: Option<AuthorityTerm>,
    ) -> Result<(), ReservationError> {
        debug_assert!(!self.is_open(), "a term opens once");
        let mut block = self.backend.reserve(self.tokens)?;
        // The block has to reach above the manager's floor: the date, or a checkpoint's tokens.
        if let Some(short) = engine.authority().floor().0.checked_sub(block.last().get()) {
            block = self.backend.reserve(self.tokens.saturating_add(short))?;
        }
        self.enter(engine, block, term)
    }

    fn enter(
        &mut self,
        engine: &Engine,
        block: Block,
        term: Option<AuthorityTerm>,
    ) -> Result<(), ReservationError> {
        self.state = KeeperState::With { term, open: false };
        let limit = term.map_or(Timestamp::MAX, |term| term.limit);
        if !engine.authority().close_to_grants() || !engine.authority().open_to_grants(block, limit)
        {
            if engine.authority.is_resigning() {
                return Ok(());
            }
            return Err(no_table());
        }
        self.limit = self.limit.max(limit);
        self.state = KeeperState::With { term, open: true };
        Ok(())
    }

    /// Whether the round has to stop here, before it calls the backend. That may take long, and the
    /// wakers that the round has postponed must not wait for it. A round that resumes does not stop
    /// again, even with postponed wakers: a busy manager may always have some.
    fn pauses(&mut self) -> bool {
        self.paused = !self.resumes && has_postponed();
        self.paused
    }

    fn is_open(&self) -> bool {
        matches!(self.state, KeeperState::With { open: true, .. })
    }

    fn lose(&mut self, engine: &Engine) {
        if self.is_open() {
            engine.authority().close_to_grants();
        }
        self.state = KeeperState::Without;
    }

    /// Gives the authority up as soon as no lease is held, and not before.
    fn resign(&mut self, engine: &Engine) -> Option<Duration> {
        let KeeperState::With { term, .. } = self.state else {
            self.state = KeeperState::Resigned;
            return None;
        };
        // Once more, because the first time there may have been no memory for it.
        engine.authority().close_to_grants();
        self.state = KeeperState::With { term, open: false };
        let over = term.is_some_and(|term| engine.time.precise_now() >= term.ends);
        if over || engine.authority().is_idle() {
            if !over {
                if self.pauses() {
                    return Some(Duration::ZERO);
                }
                self.backend.resign();
            }
            self.state = KeeperState::Resigned;
            return None;
        }
        Some(RESIGNING)
    }

    /// Called when the manager is gone: nothing is granted any more. Some holders may not know that
    /// yet.
    pub(crate) fn finish(mut self, engine: &Engine) {
        // This also stops grants that are under way.
        if let KeeperState::With { .. } = self.state
            && engine.authority().close_to_grants()
            && engine.authority().is_idle()
        {
            self.backend.resign();
        }
    }
}

/// The error if the table can't be replaced.
fn no_table() -> ReservationError {
    let reason = "no memory for another table, or no tokens left for one".to_owned();
    ReservationError::Unavailable { reason }
}

impl fmt::Debug for Keeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keeper")
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

/// The thread that runs the keeper. When this is dropped, the thread ends, and the backend is
/// dropped.
#[derive(Debug)]
pub(crate) struct KeeperThread {
    _thread: BackgroundThread,
}

impl KeeperThread {
    pub(crate) fn spawn(engine: &Arc<Engine>) -> std::io::Result<Self> {
        let name = "tenure-reservation".to_owned();
        let thread = BackgroundThread::spawn(engine, name, keep, |engine, thread| {
            engine.authority.set_thread(thread);
        })?;
        Ok(Self { _thread: thread })
    }
}

fn keep(engine: &Engine) {
    while !engine.is_closed() {
        let next = run_round(engine);
        if engine.is_closed() {
            // This must come before `park`: the backend may park too, and may have used up the
            // wake-up.
            break;
        }
        park(next);
    }
    end(engine);
}

/// The work of the keeper's thread between two sleeps. Returns how long it may sleep; `None` for
/// ever.
fn run_round(engine: &Engine) -> Option<Duration> {
    run_round_within(engine, CAMPAIGN_TIMEOUT)
}

/// Runs a [`run_round`] in which a campaign may block for `timeout`.
pub(crate) fn run_round_within(engine: &Engine, timeout: Duration) -> Option<Duration> {
    let began = Instant::now();
    engine.authority.start_round();
    let maintained = maintain(engine, timeout);
    // If this runs within a waker, the round has only noted which tasks to wake.
    wake_before_blocking();
    match maintained {
        // A waker may park this thread, and so use up an unpark, but not the flag.
        Ok(_) if engine.authority.is_woken() => Some(Duration::ZERO),
        Ok(next) => next.map(|next| engine.time.max_sleep(next)),
        Err(_) => {
            let reason = "its backend has panicked".to_owned();
            let error = ReservationError::Unavailable { reason };
            engine.authority.record_result(Some(error));
            Some(RETRY.saturating_sub(began.elapsed()))
        }
    }
}

/// Runs a round of the keeper, and wakes the tasks that it has answered. Returns how soon to call
/// this again; `None` if only when the keeper's thread is woken. The error is a panic of the
/// backend.
pub(crate) fn maintain(engine: &Engine, timeout: Duration) -> thread::Result<Option<Duration>> {
    loop {
        let Some(mut maintenance) = engine.authority.maintain() else {
            return Ok(Some(Duration::ZERO));
        };
        let Some(keeper) = maintenance.keeper.as_mut() else {
            return Ok(None);
        };
        // Caught here, so that the wakers do not run while the thread panics: a guard that they
        // drop would end uncleanly.
        let next = panic::catch_unwind(AssertUnwindSafe(|| {
            let next = keeper.maintain(engine, timeout);
            engine.authority().serve_waiters();
            next
        }));
        let paused = keeper.paused;
        drop(maintenance);
        if !paused || next.is_err() {
            return next;
        }
    }
}

/// Drops the backend, and gives the authority up if no lease is held.
pub(crate) fn end(engine: &Engine) {
    if let Some(keeper) = engine.authority.hooks.get() {
        keeper.end(engine);
    }
}

/// Runs a [`run_round`] for the keeper's thread, while a waker blocks it.
pub(crate) fn run_round_in_waker(engine: &Engine) -> Option<Duration> {
    engine.authority.hooks.get()?.run_round(engine)
}

/// The calls into the keeper from code that every manager has (`engine/hooks.rs`).
pub(super) trait KeeperHooks: Sync {
    /// See [`run_round_in_waker`].
    fn run_round(&self, engine: &Engine) -> Option<Duration>;
    /// See [`end`].
    fn end(&self, engine: &Engine);
}

pub(super) struct InstalledKeeperHooks;

impl KeeperHooks for InstalledKeeperHooks {
    fn run_round(&self, engine: &Engine) -> Option<Duration> {
        run_round(engine)
    }

    fn end(&self, engine: &Engine) {
        let Some(mut maintenance) = engine.authority.maintain() else {
            return;
        };
        let keeper = maintenance.keeper.take();
        drop(maintenance);
        if let Some(keeper) = keeper {
            let _ = panic::catch_unwind(AssertUnwindSafe(|| keeper.finish(engine)));
        }
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
