//! How long commits take now, for a health check.

use std::time::Duration;

use crate::types::Timestamp;

/// The last commit of a log or a journal.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::node) struct LastCommit {
    pub(in crate::node) ended: Timestamp,
    pub(in crate::node) took: Duration,
}

impl LastCommit {
    /// The longer of its time, and the age of the commit that has been `under_way` since then.
    ///
    /// Its time counts for as long again as it took. So a log whose commits are all slow is slow at
    /// each moment, and one that is idle after a stall is not slow forever.
    pub(in crate::node) fn delay(self, under_way: Option<Timestamp>, now: Timestamp) -> Duration {
        let is_recent = now.saturating_duration_since(self.ended) <= self.took;
        let last = if is_recent { self.took } else { Duration::ZERO };
        last.max(now.saturating_duration_since(under_way.unwrap_or(now)))
    }
}
