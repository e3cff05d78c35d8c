//! A client that compares each answer with those that the other clients have had.
//!
//! A thread may be stopped between any two instructions, and then sees an answer late. So these
//! rules hold however late that is:
//!
//! - A block has to be above every block that had been handed out before its own reservation began.
//! - Two authorities overlap if both clients were given a term that is not over *now*, and neither
//!   has begun to resign. A client that has only won a campaign has no such promise yet.
//! - A block was handed out without authority if another client had the authority before the call
//!   began, has it after the call returned, and has not begun to resign in between.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Failure, Options};
use crate::reservation::{Block, Reservation, ReservationError};

/// The answers that all clients of a check have had.
#[derive(Debug)]
pub(super) struct SharedHistory<'a> {
    pub(super) options: &'a Options,
    check: &'static str,
    history: Mutex<AnswerHistory>,
}

#[derive(Debug, Default)]
struct AnswerHistory {
    clients: u64,
    /// The last token of each block, by the first.
    blocks: BTreeMap<u64, u64>,
    owner: Option<LastAuthority>,
    /// How many owners have begun to resign, or were dropped.
    resigned: u64,
}

/// The last client that was given authority.
#[derive(Clone, Copy, Debug)]
struct LastAuthority {
    client: u64,
    until: Instant,
}

impl AnswerHistory {
    /// The client that has authority now, if it is not the given one.
    fn rival(&self, client: u64) -> Option<LastAuthority> {
        let live = |owner: &LastAuthority| owner.client != client && Instant::now() < owner.until;
        self.owner.filter(live)
    }
}

impl<'a> SharedHistory<'a> {
    pub(super) fn new(check: &'static str, options: &'a Options) -> Self {
        Self {
            options,
            check,
            history: Mutex::default(),
        }
    }

    /// A failure of the check that this is the witness of.
    pub(super) fn failure(&self, what: impl Into<String>) -> Failure {
        Failure {
            check: self.check,
            what: what.into(),
        }
    }

    /// The term, for checks that make no sense without one.
    pub(super) fn term(&self) -> Result<Duration, Failure> {
        self.options.term().ok_or_else(|| {
            self.failure("this check is for backends with authority: say `Options::elected`")
        })
    }

    pub(super) fn blocks(&self) -> usize {
        self.history.lock().blocks.len()
    }

    /// Opens a client; that it can't be opened is a failure.
    pub(super) fn open<R: Reservation>(
        &self,
        open: impl Fn() -> Result<R, ReservationError>,
    ) -> Result<CheckedClient<'_, 'a, R>, Failure> {
        self.try_open(open)
            .map_err(|error| self.failure(format!("a client could not be opened: {error}")))
    }

    /// Opens a client, which may be refused.
    pub(super) fn try_open<R: Reservation>(
        &self,
        open: impl Fn() -> Result<R, ReservationError>,
    ) -> Result<CheckedClient<'_, 'a, R>, ReservationError> {
        let reservation = open()?;
        let mut history = self.history.lock();
        history.clients += 1;
        Ok(CheckedClient {
            witness: self,
            number: history.clients,
            until: None,
            reservation,
        })
    }

    /// Checks a block that was handed out by a call before which `highest` had been handed out.
    fn hand_out(&self, block: Block, tokens: NonZeroU64, highest: u64) -> Result<(), Failure> {
        let first = block.first().get();
        let last = block.last().get();
        if last.checked_sub(first) != Some(tokens.get() - 1) {
            return Err(self.failure(format!(
                "{tokens} tokens were asked for, and {first}..={last} handed out"
            )));
        }
        if first <= highest {
            return Err(self.failure(format!(
                "{first}..={last} was handed out after {highest} had been: a block has to be above \
                 every block before it, those of other clients too"
            )));
        }
        let mut history = self.history.lock();
        let below = history.blocks.range(..=last).next_back();
        if let Some((other_first, other_last)) =
            below.filter(|(_, other_last)| **other_last >= first)
        {
            return Err(self.failure(format!(
                "{first}..={last} was handed out, and {other_first}..={other_last} as well: they overlap"
            )));
        }
        history.blocks.insert(first, last);
        Ok(())
    }
}

/// A client, and the end of its authority.
#[derive(Debug)]
pub(super) struct CheckedClient<'w, 'a, R> {
    witness: &'w SharedHistory<'a>,
    number: u64,
    /// The end of its term, as `keep_alive` has said.
    until: Option<Instant>,
    reservation: R,
}

/// An answer of the backend. The outer error is a promise that it broke.
pub(super) type CheckedAnswer<T> = Result<Result<T, ReservationError>, Failure>;

impl<R: Reservation> CheckedClient<'_, '_, R> {
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Campaigns, and asks for how long it has won, as a manager does.
    pub(super) fn campaign(&mut self, timeout: Duration) -> CheckedAnswer<()> {
        self.until = None;
        match self.reservation.campaign(timeout) {
            Ok(()) => self.keep_alive(),
            Err(error) => Ok(Err(error)),
        }
    }

    /// Campaigns until it has won. It is a failure if that takes longer than a term and the slack.
    pub(super) fn win(&mut self) -> Result<(), Failure> {
        let options = self.witness.options;
        let limit = options.term().unwrap_or_default() + options.slack;
        let started = Instant::now();
        loop {
            let timeout = limit.saturating_sub(started.elapsed());
            let error = match self.campaign(timeout)? {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            if started.elapsed() >= limit {
                return Err(self.witness.failure(format!(
                    "no client had authority any more, and yet it could not be won in {limit:?}: {error}"
                )));
            }
            pause();
        }
    }

    pub(super) fn keep_alive(&mut self) -> CheckedAnswer<()> {
        let began = Instant::now();
        let answer = match self.reservation.keep_alive() {
            Ok(term) => term,
            Err(error) => return self.refused(error),
        };
        match (answer, self.witness.options.term()) {
            (None, None) => Ok(Ok(())),
            (Some(term), Some(longest)) if term <= longest && !term.is_zero() => {
                self.record_term(began + term)
            }
            (Some(term), Some(longest)) => Err(self.witness.failure(format!(
                "keep_alive said {term:?}; a term is more than nothing, and {longest:?} at the most"
            ))),
            (None, Some(_)) => Err(self.witness.failure(
                "keep_alive said that the authority is for ever, of a backend that has terms",
            )),
            (Some(term), None) => Err(self.witness.failure(format!(
                "keep_alive said {term:?}, of a backend that has no terms: say `Options::elected`"
            ))),
        }
    }

    fn record_term(&mut self, until: Instant) -> CheckedAnswer<()> {
        let mut history = self.witness.history.lock();
        self.until = Some(until);
        // This thread may have slept through its whole term. Then another client may have
        // authority.
        if Instant::now() < until {
            if let Some(rival) = history.rival(self.number) {
                return Err(self.witness.failure(format!(
                    "two clients have authority: one was told so while another's still has {:?} to go",
                    rival.until.saturating_duration_since(Instant::now())
                )));
            }
            history.owner = Some(LastAuthority {
                client: self.number,
                until,
            });
        }
        Ok(Ok(()))
    }

    /// Reserves, with or without authority.
    pub(super) fn reserve(&mut self, tokens: NonZeroU64) -> CheckedAnswer<Block> {
        let (highest, rival, resigned) = {
            let history = self.witness.history.lock();
            let highest = history.blocks.last_key_value().map_or(0, |(_, last)| *last);
            (highest, history.rival(self.number), history.resigned)
        };
        let block = match self.reservation.reserve(tokens) {
            Ok(block) => block,
            Err(error) => return self.refused(error),
        };
        self.witness.hand_out(block, tokens, highest)?;
        let history = self.witness.history.lock();
        let still = history
            .rival(self.number)
            .filter(|_| history.resigned == resigned);
        if let (Some(before), Some(after)) = (rival, still)
            && before.client == after.client
        {
            return Err(self.witness.failure(format!(
                "{}..={} was handed out to a client while another had authority",
                block.first(),
                block.last()
            )));
        }
        Ok(Ok(block))
    }

    /// Does [`reserve_kept`](Self::reserve_kept). It is a failure if no block is handed out.
    pub(super) fn must_reserve(&mut self, tokens: NonZeroU64) -> Result<Block, Failure> {
        self.reserve_kept(tokens)?.map_err(|error| {
            self.witness
                .failure(format!("{tokens} tokens were not to be had: {error}"))
        })
    }

    /// Reserves, keeping its authority alive and winning it again if it has run out meanwhile.
    pub(super) fn reserve_kept(&mut self, tokens: NonZeroU64) -> CheckedAnswer<Block> {
        loop {
            if let Some(term) = self.witness.options.term()
                && self
                    .until
                    .is_none_or(|until| Instant::now() + term / 2 > until)
                && self.keep_alive()?.is_err()
            {
                self.win()?;
            }
            match self.reserve(tokens)? {
                // `refused` has checked that the term was over: this machine is slow.
                Err(ReservationError::Lost) if self.witness.options.term().is_some() => {
                    self.win()?;
                }
                answer => return Ok(answer),
            }
        }
    }

    /// Checks an error: the backend must not answer `Lost` before the end of the term.
    fn refused<T>(&mut self, error: ReservationError) -> CheckedAnswer<T> {
        if error == ReservationError::Lost
            && let Some(until) = self.until.take()
        {
            let left = until.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                return Err(self.witness.failure(format!(
                    "the authority was lost {left:?} before the end of the term that keep_alive had said"
                )));
            }
        }
        Ok(Err(error))
    }

    pub(super) fn resign(&mut self) {
        self.step_down();
        self.reservation.resign();
    }
}

impl<R> CheckedClient<'_, '_, R> {
    /// From here on, others may have authority.
    fn step_down(&mut self) {
        self.until = None;
        let mut history = self.witness.history.lock();
        if history
            .owner
            .is_some_and(|owner| owner.client == self.number)
        {
            history.owner = None;
            history.resigned += 1;
        }
    }
}

impl<R> Drop for CheckedClient<'_, '_, R> {
    /// A backend may give its authority up when it is dropped, which happens right after this.
    fn drop(&mut self) {
        self.step_down();
    }
}

/// So many tokens.
pub(super) const fn tokens(count: u64) -> NonZeroU64 {
    match NonZeroU64::new(count) {
        Some(count) => count,
        None => NonZeroU64::MIN,
    }
}

/// Keeps a loop from using up the processor if the backend refuses at once.
pub(super) fn pause() {
    std::thread::sleep(Duration::from_millis(1));
}
