//! The time that the deltas of a journal take to commit, and the age of those that have not.

use std::time::Duration;

use parking_lot::Mutex;

use super::{IfOn, Telemetry};
use crate::types::Timestamp;

/// The changes of a leading journal that have not committed.
pub(in crate::node) struct Backlog {
    /// When the delta in flight was cut.
    pub(in crate::node) cut_at: Option<IfOn<Timestamp>>,
    /// When the oldest wait for a commit began.
    pub(in crate::node) oldest_wait: Option<Timestamp>,
    /// The number of the last round, if there are notes for the next one.
    pub(in crate::node) notes_after: Option<u64>,
}

/// Gives the backlog of one journal its age.
#[derive(Default)]
pub(in crate::node) struct BacklogProbe(IfOn<Mutex<Sampled>>);

#[derive(Default)]
struct Sampled {
    /// A note has no time, which would cost each grant. So it counts from the first sample that
    /// finds it: this has the number of the last round then, and the time.
    notes: Option<(u64, Timestamp)>,
    age: Duration,
}

impl BacklogProbe {
    /// The age of the backlog, or `None` if it is empty.
    pub(in crate::node) fn age(&self, backlog: &Backlog, now: Timestamp) -> Option<Duration> {
        let mut sampled = self.0.get()?.lock();
        let known = sampled.notes;
        sampled.notes = backlog.notes_after.map(|round| match known {
            Some((same, since)) if same == round => (round, since),
            _ => (round, now),
        });
        let starts = [
            backlog.cut_at.and_then(|time| time.get().copied()),
            backlog.oldest_wait,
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
    /// Reports that the delta which was cut at that time is applied. Its cut has asked for a sample.
    #[inline]
    pub(in crate::node) fn committed(&self, cut_at: IfOn<Timestamp>, now: Timestamp) {
        if let (Some(reporter), Some(&cut_at)) = (self.0.get(), cut_at.get()) {
            reporter.note_commit(now.saturating_duration_since(cut_at));
        }
    }
}
