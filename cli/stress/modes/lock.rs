//! One lock of a transaction; every answer about it is checked here.

use std::time::Duration;

use tenure::{FencingToken, Mode, OwnerId, Timestamp, ValidateError};

use super::worker::WaitingWorker;
use crate::stress::key::{Before, KeyCheck};
use crate::stress::occupancy::OpenInterval;
use crate::stress::resource::Refusal;
use crate::stress::state::SharedState;
use crate::stress::tally::{Tally, Violation};

/// What the worker knows of a lock.
#[derive(Debug)]
pub(super) struct Lock<'w> {
    state: &'w SharedState,
    key: u32,
    owner: OwnerId,
    pub(super) mode: Mode,
    pub(super) token: FencingToken,
    /// The shared words of the key before the lock was asked for.
    before: Before,
    /// It lasts at least until then.
    until: Timestamp,
    /// The interval in which it has had this mode. `None` while it may be getting another one.
    interval: Option<OpenInterval>,
    /// The number that was read under this token, and is to be written back with one added.
    seen: Option<u64>,
    /// The resource has seen a later token.
    pub(super) is_stale: bool,
}

/// What was read before a lock was asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    before: Before,
    clock: Timestamp,
}

impl Asked {
    /// Whether a lock on `key` that was granted since may have expired or been revoked.
    pub(super) fn may_be_over(self, state: &SharedState, key: u32, ttl: Duration) -> bool {
        state.setup.manager.now() >= self.clock.saturating_add(ttl)
            || state.setup.checked[key as usize].may_be_revoked(self.before.revocations)
    }

    pub(super) fn new(state: &SharedState, key: u32) -> Self {
        Self {
            before: state.setup.checked[key as usize].before(),
            clock: state.setup.manager.now(),
        }
    }
}

impl<'w> Lock<'w> {
    /// Takes notice of a new lock, or of a stronger one in place of an old one.
    pub(super) fn new(
        (state, key, owner): (&'w SharedState, u32, OwnerId),
        (mode, token): (Mode, FencingToken),
        asked: Asked,
        ttl: Duration,
        tally: &mut Tally,
    ) -> Self {
        tally.counts.grants += 1;
        state.setup.granted(key, token, asked.before, tally);
        Self {
            state,
            key,
            owner,
            mode,
            token,
            before: asked.before,
            until: asked.clock.saturating_add(ttl),
            interval: Some(state.history(key).occupancy.enter(mode, token)),
            seen: None,
            is_stale: false,
        }
    }

    fn check(&self) -> &'w KeyCheck {
        &self.state.setup.checked[self.key as usize]
    }

    /// Ends the interval in which the lock has had its mode, before the manager may change that or end the lock.
    pub(super) fn leave_mode(&mut self, worker: &mut WaitingWorker<'_>) {
        self.confirm(&mut worker.tally);
        if let Some(interval) = self.interval.take() {
            worker.leave(self.key, interval);
        }
    }

    /// The lock goes on in that mode.
    pub(super) fn enter_mode(&mut self, mode: Mode) {
        if mode != Mode::Exclusive {
            self.seen = None;
        }
        self.mode = mode;
        let occupancy = &self.state.history(self.key).occupancy;
        self.interval = Some(occupancy.enter(mode, self.token));
    }

    /// Records that the lock lasts at least until then.
    pub(super) fn lasts_until(&mut self, until: Timestamp) {
        self.until = self.until.max(until);
    }

    /// Asks the manager whether the lock is in force, and checks the answer.
    pub(super) fn confirm(&mut self, tally: &mut Tally) -> bool {
        let manager = &self.state.setup.manager;
        let (key, token) = (self.key, self.token);
        let begun = manager.now();
        let mut answer = Err(ValidateError::Expired { token });
        let mut ask = || {
            answer = manager.validate(key, token);
            answer.is_ok()
        };
        let live = match &mut self.interval {
            Some(interval) => self.state.history(key).occupancy.confirm(interval, ask),
            None => ask(),
        };
        match answer {
            Ok(holder) => {
                if (holder.owner, holder.mode) != (self.owner, self.mode) {
                    tally.violate(Violation::UnexpectedError, || {
                        format!("key {key}: {holder:?} instead of {self}")
                    });
                }
                if begun >= holder.deadline {
                    tally.violate(Violation::Resurrection, || {
                        format!("key {key}: live at {begun}, past {}", holder.deadline)
                    });
                }
            }
            Err(ValidateError::Expired { .. }) => self.is_over("not live", tally),
            Err(error) => tally.unexpected(key, &error),
        }
        live
    }

    /// The manager says that the lock is over, which the transaction has not ended: its time must have passed, or the
    /// key was revoked.
    pub(super) fn is_over(&self, what: &str, tally: &mut Tally) {
        let now = self.state.setup.manager.now();
        let left = self.until.saturating_duration_since(now);
        if !left.is_zero() && !self.check().may_be_revoked(self.before.revocations) {
            tally.violate(Violation::EarlyExpiry, || {
                format!("key {}: {what} with {left:?} left for {self}", self.key)
            });
        }
    }

    /// The transaction has ended the lock, so nothing of it may be left.
    pub(super) fn is_gone(&self, tally: &mut Tally) {
        if let Ok(holder) = self.state.setup.manager.validate(self.key, self.token) {
            tally.violate(Violation::Ghost, || {
                format!("key {}: {holder:?} after the end of {self}", self.key)
            });
        }
    }

    /// Reads the number of the key if the lock is exclusive. Locks in other modes leave the numbers alone: their
    /// holders would use their tokens in any order.
    pub(super) fn read(&mut self, tally: &mut Tally) {
        if self.mode == Mode::Exclusive && self.seen.is_none() && !self.is_stale {
            match self.check().read(self.token) {
                Ok(seen) => self.seen = Some(seen),
                Err(refusal) => self.refused(&refusal, tally),
            }
        }
    }

    /// Writes back what was read, with one added.
    pub(super) fn write(&mut self, tally: &mut Tally) {
        if let Some(seen) = self.seen.take() {
            match self.check().write(self.token, seen + 1) {
                Ok(()) => tally.counts.accepted_writes += 1,
                Err(refusal) => self.refused(&refusal, tally),
            }
        }
    }

    /// If the resource has seen a later token, a later exclusive lock was granted. So this one can't be in force.
    fn refused(&mut self, refusal: &Refusal, tally: &mut Tally) {
        if refusal.stale().is_none() {
            return tally.unexpected(self.key, refusal);
        }
        tally.counts.rejected_writes += 1;
        self.is_stale = true;
        if self.confirm(tally) {
            tally.violate(Violation::Exclusion, || {
                format!("key {}: a write was rejected under {self}", self.key)
            });
        }
    }
}

impl std::fmt::Display for Lock<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            mode, token, owner, ..
        } = self;
        write!(f, "the {mode:?} lock of {owner} with token {token}")
    }
}

#[cfg(test)]
mod tests;
