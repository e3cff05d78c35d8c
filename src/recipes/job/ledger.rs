//! The *ledger* of a job: the shared leases of its key. The owner of each says what it means.
//!
//! | entry | owner | means | ends |
//! |---|---|---|---|
//! | claim | 10^15 + date | a caller is at work on that run, or wants to be | with its guard |
//! | finished | 2 · 10^15 + date | that run is finished | when a floor covers it |
//! | floor | 3 · 10^15 + date | no run up to that date is left to do | when a higher one comes |
//!
//! These numbers are stored data: checkpoints and journals have them. The last two kinds are
//! *marks*. They have no guard.
//!
//! # The rules
//!
//! 1. A caller adds its claim, *then* reads the ledger. It has the run unless that is finished, or
//!    a claim with a lower token is in the way. Tokens rise (I2), so of two callers with a live
//!    claim on one run, the second sees the first.
//! 2. A caller adds the marks of its run, *then* ends its claim and the marks that they cover. So
//!    each reader finds one or the other.
//! 3. A mark only says that runs are done, and the highest floor counts. So a caller that was
//!    paused, and writes from an old reading, undoes nothing.
//!
//! One key has all entries, so a reading, a move, a journal and a checkpoint each have a state that
//! the ledger once had. One key also gives the runs tokens that rise.

use std::collections::BTreeSet;
use std::time::Duration;

use super::JobError;
use super::schedule::{Date, Schedule};
use crate::{FencingToken, Holder, OwnerId};

/// A power of ten, so that an operator can read the date in a list of leases.
const KIND: u64 = 10_u64.pow(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LedgerEntry {
    Claim(Date),
    Finished(Date),
    Floor(Date),
}

impl LedgerEntry {
    pub(super) fn owner(self) -> OwnerId {
        OwnerId(match self {
            Self::Claim(date) => KIND + date.0,
            Self::Finished(date) => 2 * KIND + date.0,
            Self::Floor(date) => 3 * KIND + date.0,
        })
    }

    fn of(owner: OwnerId) -> Option<Self> {
        let date = Some(Date(owner.0 % KIND)).filter(|&date| date <= Date::LAST)?;
        match owner.0 / KIND {
            1 => Some(Self::Claim(date)),
            2 => Some(Self::Finished(date)),
            3 => Some(Self::Floor(date)),
            _ => None,
        }
    }
}

/// The lease of an entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Line {
    date: Date,
    pub(super) token: FencingToken,
    pub(super) remaining: Duration,
}

/// One reading of the ledger.
#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) claims: Vec<Line>,
    pub(super) marks: Vec<Line>,
    /// Of several with the highest date, the one with the highest token. So all callers keep the
    /// same one.
    floor: Line,
    finished: BTreeSet<Date>,
}

/// The changes of the ledger that finish a run.
#[derive(Debug)]
pub(super) struct Completion {
    pub(super) marks: Vec<LedgerEntry>,
    /// The marks that are no longer needed once those are there.
    pub(super) covered: Vec<FencingToken>,
}

impl Ledger {
    /// `None` without a floor: the job is new, or forgotten.
    pub(super) fn of(holders: &[Holder]) -> Option<Self> {
        let mut claims = vec![];
        let mut marks = vec![];
        let mut floors = vec![];
        let mut finished = BTreeSet::new();
        for holder in holders {
            let line = |date| Line {
                date,
                token: holder.token,
                remaining: holder.remaining,
            };
            match LedgerEntry::of(holder.owner) {
                Some(LedgerEntry::Claim(date)) => claims.push(line(date)),
                Some(LedgerEntry::Finished(date)) => {
                    marks.push(line(date));
                    finished.insert(date);
                }
                Some(LedgerEntry::Floor(date)) => floors.push(line(date)),
                None => {}
            }
        }
        let floor = *floors.iter().max_by_key(|line| (line.date, line.token))?;
        marks.append(&mut floors);
        Some(Self {
            claims,
            marks,
            floor,
            finished,
        })
    }

    pub(super) fn floor(&self) -> Date {
        self.floor.date
    }

    pub(super) fn is_finished(&self, due: Date) -> bool {
        due <= self.floor() || self.finished.contains(&due)
    }

    pub(super) fn is_claimed(&self, due: Date) -> bool {
        self.claims.iter().any(|claim| claim.date == due)
    }

    /// Whether the claim with that token has its run (rule 1).
    pub(super) fn admits(&self, due: Date, token: FencingToken, is_one_at_a_time: bool) -> bool {
        let rivals = (self.claims.iter()).filter(|claim| is_one_at_a_time || claim.date == due);
        !self.is_finished(due) && rivals.map(|claim| claim.token).min() == Some(token)
    }

    /// The oldest run before `first` that is neither finished nor under way.
    pub(super) fn first_skipped(
        &self,
        schedule: &Schedule,
        first: Date,
    ) -> Result<Option<Date>, JobError> {
        let mut last = self.floor();
        while let Some(due) = schedule.after(last)?.filter(|&due| due < first) {
            if !self.is_finished(due) && !self.is_claimed(due) {
                return Ok(Some(due));
            }
            last = due;
        }
        Ok(None)
    }

    /// The changes that finish the run `due`. It is one of the `latest`, and all runs before those
    /// are left out.
    pub(super) fn completion(&self, due: Date, latest: &[Date]) -> Completion {
        let done = (latest.iter()).take_while(|&&run| run == due || self.is_finished(run));
        let floor = done.last().copied().unwrap_or(latest[0].minus(1));
        let mut marks = vec![];
        if floor < due {
            marks.push(LedgerEntry::Finished(due));
        }
        let mut kept = Some(self.floor.token);
        if floor > self.floor() {
            marks.push(LedgerEntry::Floor(floor));
            kept = None;
        }
        let floor = floor.max(self.floor());
        let is_covered = |mark: &&Line| mark.date <= floor && Some(mark.token) != kept;
        let covered = self.marks.iter().filter(is_covered);
        Completion {
            marks,
            covered: covered.map(|mark| mark.token).collect(),
        }
    }
}
