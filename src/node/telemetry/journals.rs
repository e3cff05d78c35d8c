//! The time that the deltas of a journal take to commit, and the age of those that have not.

use std::time::Duration;

use parking_lot::Mutex;

use super::{IfOn, Telemetry};
use crate::types::Timestamp;

/// The changes of a leading journal that have not committed.
pub(in crate::node) struct UncommittedChanges {
    /// When the delta in flight was cut.
    pub(in crate::node) cut_at: Option<IfOn<Timestamp>>,
    /// When the oldest wait for a commit began.
    pub(in crate::node) oldest_wait: Option<Timestamp>,
    /// The number of the last round of cuts.
    pub(in crate::node) round: u64,
    /// There are changes that no cut has read.
    pub(in crate::node) has_notes: bool,
}

/// Gives the backlog of one journal its age.
#[derive(Default)]
pub(in crate::node) struct BacklogProbe(IfOn<Mutex<Sampled>>);

#[derive(Default)]
struct Sampled {
    /// A note has no time, which would cost each grant. So it counts from the first sample that
    /// finds it: this has the number of the round that will take it, and the time.
    notes: Option<(u64, Timestamp)>,
    /// The same for the notes that the round in flight has taken.
    taken: Option<(u64, Timestamp)>,
    age: Duration,
}

impl BacklogProbe {
    /// The age of the backlog, or `None` if it is empty.
    pub(in crate::node) fn age(
        &self,
        backlog: &UncommittedChanges,
        now: Timestamp,
    ) -> Option<Duration> {
        let mut sampled = self.0.get()?.lock();
        let is_in_flight = |&(round, _): &_| round == backlog.round && backlog.cut_at.is_some();
        sampled.taken = (sampled.taken.filter(is_in_flight)).or(sampled.notes.filter(is_in_flight));
        let next = backlog.round + 1;
        let known = sampled.notes.filter(|&(round, _)| round == next);
        sampled.notes = backlog.has_notes.then(|| known.unwrap_or((next, now)));
        let starts = [
            backlog.cut_at.and_then(|time| time.get().copied()),
            backlog.oldest_wait,
            sampled.taken.map(|(_, since)| since),
            sampled.notes.map(|(_, since)| since),
        ];
        let start = starts.into_iter().flatten().min();
        let age = start.map(|start| now.saturating_duration_since(start));
        sampled.age = age.unwrap_or_default();
        age
    }

    /// The age at the last sample, for a journal that is too busy to be read.
    pub(in crate::node) fn last_age(&self) -> Option<Duration> {
        Some(self.0.get()?.lock().age)
    }
}

impl Telemetry {
    /// Reports that a delta is applied, so long after its cut. A sample follows each cut.
    #[inline]
    pub(in crate::node) fn committed(&self, took: Duration) {
        if let Some(reporter) = self.0.get() {
            reporter.note_commit(took);
        }
    }
}
