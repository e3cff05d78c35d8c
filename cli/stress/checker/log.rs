//! The history of one key, as far as later checks need it. The parent module has the arguments.

use std::time::Instant;

use tenure::{Mode, OwnerId};

use super::modes::may_be_beside;

#[derive(Debug)]
pub(super) struct Log {
    /// The last stamp.
    pub(super) stamp: u64,
    /// The greatest token of the grants that have returned, and its transaction.
    pub(super) highest: (u64, Option<OwnerId>),
    pub(super) interruptions: Interruptions,
    pub(super) promise: Option<Promise>,
    /// The intervals that have not ended, each with whether another transaction has written the row
    /// since it began.
    open: Vec<(Interval, bool)>,
    /// The intervals that have ended, and may still overlap one that has not.
    past: Vec<Interval>,
}

/// The numbers of interruptions at some moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Interruptions {
    pub(super) begun: u64,
    pub(super) ended: u64,
}

impl Interruptions {
    /// The number of those that were under way at the earlier moment, or have begun since.
    pub(super) fn since(self, earlier: Self) -> u64 {
        self.begun - earlier.ended
    }
}

/// The earliest end of an exclusive lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promise {
    /// The begin of the lease's interval.
    pub(super) begin: u64,
    pub(super) until: Instant,
    /// Those before the lease was requested.
    pub(super) interruptions: Interruptions,
}

/// A lease was in force in this mode from the stamp `begin` to the stamp `end`, if that is the
/// greater one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub(super) begin: u64,
    pub(super) end: u64,
    mode: Mode,
    transaction: Option<OwnerId>,
}

/// The other leases that were live during an interval.
#[derive(Debug)]
pub(super) enum Overlap {
    /// None, as far as it is proven.
    Alone,
    /// Some, which the modes allow.
    Allowed,
    /// Some, which the modes forbid.
    Forbidden(String),
}

impl Log {
    pub(super) fn new() -> Self {
        Self {
            stamp: 0,
            highest: (0, None),
            interruptions: Interruptions::default(),
            promise: None,
            // Allocated now, or it would count as the manager's memory.
            open: Vec::with_capacity(2),
            past: Vec::new(),
        }
    }

    pub(super) fn next_stamp(&mut self) -> u64 {
        self.stamp += 1;
        self.stamp
    }

    /// Begins an interval.
    pub(super) fn enter(&mut self, mode: Mode, transaction: Option<OwnerId>) -> Interval {
        let interval = Interval {
            begin: self.next_stamp(),
            end: 0,
            mode,
            transaction,
        };
        self.open.push((interval, false));
        interval
    }

    /// Ends an interval, and compares it with those that ended before. If two overlap, the second
    /// to end finds it.
    pub(super) fn leave(&mut self, interval: Interval) -> Overlap {
        self.open.retain(|(open, _)| open.begin != interval.begin);
        let mut overlap = Overlap::Alone;
        if interval.end > interval.begin {
            if !self.past.is_empty() {
                overlap = interval.overlap(&self.past);
            }
            if !self.open.is_empty() {
                self.past.push(interval);
            }
        }
        // No interval that is open, or begins later, begins before this.
        let horizon = self.open.first().map_or(u64::MAX, |(open, _)| open.begin);
        self.past.retain(|past| past.end > horizon);
        overlap
    }

    /// Writes the row, if that transaction has the greatest token. Returns whether it has.
    pub(super) fn write(&mut self, transaction: Option<OwnerId>) -> bool {
        let is_accepted = self.highest.1 == transaction;
        for (open, is_overwritten) in &mut self.open {
            *is_overwritten |= is_accepted && open.transaction != transaction;
        }
        is_accepted
    }

    pub(super) fn is_overwritten(&self, interval: &Interval) -> bool {
        let mut open = self.open.iter();
        open.any(|&(open, is_overwritten)| is_overwritten && open.begin == interval.begin)
    }
}

impl Interval {
    fn overlaps(&self, other: &Self) -> bool {
        let is_own = self.transaction.is_some() && self.transaction == other.transaction;
        self.begin < other.end && other.begin < self.end && !is_own
    }

    fn overlap(&self, past: &[Self]) -> Overlap {
        let others: Vec<&Self> = past.iter().filter(|other| self.overlaps(other)).collect();
        if others.is_empty() {
            return Overlap::Alone;
        }
        if let Some(other) = others
            .iter()
            .find(|other| !may_be_beside(self.mode, other.mode))
        {
            return Overlap::Forbidden(format!("live beside {:?}", other.mode));
        }
        if let Mode::Permit { of } = self.mode {
            // The number of permits is highest where one of them begins.
            let begins = others.iter().map(|other| other.begin.max(self.begin));
            let permits_at = |stamp| {
                let has_stamp = |other: &&&Self| (other.begin..other.end).contains(&stamp);
                1 + others.iter().filter(has_stamp).count()
            };
            let most = begins.map(permits_at).max().unwrap_or(1);
            if most > of as usize {
                return Overlap::Forbidden(format!("{most} permits of {of} at once"));
            }
        }
        Overlap::Allowed
    }
}
