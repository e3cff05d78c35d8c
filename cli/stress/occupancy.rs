//! Which leases of a key were live at the same time, in any mode: intervals that are proven, and compared.
//!
//! A thread can be stopped for longer than its lease at any point, so a guard in its hands proves nothing about now. An
//! interval can be proven. It begins at a stamp taken *after* the grant had returned. It ends at a stamp taken *before*
//! the manager was asked whether the lease is live, if the answer was yes. A lease that is over stays over, so it was
//! in force from the first stamp to the second.
//!
//! Stamps come from one counter for each key. If two intervals overlap in them, each of the two grants had returned
//! before the other's question was asked. So both leases were in force from the later grant to the earlier question,
//! whatever the scheduler did. If their modes don't go together, the manager has broken its word. An interval that is
//! shorter than its lease can only hide a violation, never make one up.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use tenure::{FencingToken, Mode};

use super::lock_modes::may_be_beside;

/// The intervals of one key.
#[derive(Debug, Default)]
pub(super) struct Occupancy {
    stamps: AtomicU64,
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
struct Log {
    /// The begins of the intervals that have not ended.
    open: Vec<u64>,
    /// The intervals that have ended, and may still overlap one that has not.
    past: Vec<Interval>,
}

/// The lease with this token was in force from `begin` to `end`.
#[derive(Clone, Copy, Debug)]
struct Interval {
    begin: u64,
    end: u64,
    mode: Mode,
    token: FencingToken,
    /// The owner, if its locks don't exclude each other.
    owner: Option<u64>,
}

/// The interval of a lease that has begun and not ended.
#[derive(Debug)]
#[must_use = "an interval that never ends makes the log grow"]
pub(super) struct OpenInterval(Interval);

impl OpenInterval {
    /// The lease was found live after that stamp was taken.
    pub(super) fn reach(&mut self, stamp: u64) {
        self.0.end = stamp;
    }
}

/// The other leases that were live during a finished interval.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Overlap {
    /// None, as far as it is proven.
    Alone,
    /// Some, which the modes allow.
    Allowed,
    /// Some, which the modes forbid.
    Forbidden(String),
}

impl Occupancy {
    pub(super) fn stamp(&self) -> u64 {
        self.stamps.fetch_add(1, SeqCst) + 1
    }

    /// To be called once a grant has returned.
    pub(super) fn enter(&self, mode: Mode, token: FencingToken) -> OpenInterval {
        let mut log = self.log.lock();
        // Under the lock: a thread that prunes the log must see every interval that has its stamp.
        let begin = self.stamp();
        log.open.push(begin);
        OpenInterval(Interval {
            begin,
            end: 0,
            mode,
            token,
            owner: None,
        })
    }

    /// The same for a lock that may overlap others of its owner.
    pub(super) fn enter_for(&self, owner: u64, mode: Mode, token: FencingToken) -> OpenInterval {
        let mut interval = self.enter(mode, token);
        interval.0.owner = Some(owner);
        interval
    }

    /// Asks whether the lease is live; if so, its interval reaches up to the question.
    pub(super) fn confirm(
        &self,
        interval: &mut OpenInterval,
        is_live: impl FnOnce() -> bool,
    ) -> bool {
        let stamp = self.stamp();
        let live = is_live();
        if live {
            interval.reach(stamp);
        }
        live
    }

    /// Ends an interval, and compares it with those that ended before. (If two overlap, the one that ends
    /// later finds it.)
    #[expect(clippy::needless_pass_by_value, reason = "an interval ends once")]
    pub(super) fn leave(&self, interval: OpenInterval) -> Overlap {
        let OpenInterval(interval) = interval;
        let mut log = self.log.lock();
        if let Some(at) = log.open.iter().position(|&begin| begin == interval.begin) {
            log.open.swap_remove(at);
        }
        let mut overlap = Overlap::Alone;
        if interval.end > interval.begin {
            overlap = interval.overlap(&log.past);
            log.past.push(interval);
        }
        // Every later interval begins after all of these have ended.
        let horizon = log.open.iter().min().copied().unwrap_or(u64::MAX);
        log.past.retain(|past| past.end > horizon);
        overlap
    }
}

impl Interval {
    fn overlaps(&self, other: &Self) -> bool {
        let is_own = self.owner.is_some() && self.owner == other.owner;
        self.begin < other.end && other.begin < self.end && !is_own
    }

    fn overlap(&self, past: &[Self]) -> Overlap {
        let others: Vec<&Self> = past.iter().filter(|other| self.overlaps(other)).collect();
        if others.is_empty() {
            return Overlap::Alone;
        }
        let foreign = |other: &&&Self| !may_be_beside(self.mode, other.mode);
        if let Some(other) = others.iter().find(foreign) {
            return Overlap::Forbidden(format!(
                "{:?} with token {} beside {:?} with token {}",
                self.mode, self.token, other.mode, other.token
            ));
        }
        if let Mode::Permit { of } = self.mode {
            // The number of those inside is highest where one of them begins.
            let begins = others.iter().map(|other| other.begin.max(self.begin));
            let inside = |at: u64| {
                others
                    .iter()
                    .filter(|o| o.begin <= at && at < o.end)
                    .count()
            };
            let most = begins.chain([self.begin]).map(inside).max().unwrap_or(0) + 1;
            if most > of as usize {
                return Overlap::Forbidden(format!("{most} permits of {of} at once"));
            }
        }
        Overlap::Allowed
    }
}

#[cfg(test)]
mod tests;
