//! What a node reports to the metrics and the log of its user.

use std::fmt::Display;
use std::time::Duration;

/// Work in the background that can fail without stopping the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftTask {
    Commit,
    Disk,
    HandOver,
    Peer,
    Restore,
}

/// Its methods are called on any thread, and must not wait.
pub(crate) trait RaftObserver: Send + Sync {
    /// Counts a failure.
    fn count(&self, task: RaftTask);

    /// Counts and logs a failure.
    fn fail(&self, task: RaftTask, what: &dyn Display);

    /// A write to the log has taken that time.
    fn synced(&self, time: Duration);
}
