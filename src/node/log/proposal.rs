//! A proposal, and the times at which it is repeated.

use std::fmt;
use std::time::Duration;

use crate::types::Timestamp;

/// A wait fails after so many times the patience.
pub(super) const TIMEOUT: u32 = 10;
/// A proposal is handed out so often at least, so that a pause of the process is no timeout.
const LEAST_COPIES: u32 = 4;

/// An entry that a [`LogReplica`](crate::node::LogReplica) wants to have in a log.
///
/// It may be lost, or commit late, twice or after a later one.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal {
    pub(super) log: u64,
    pub(super) bytes: Vec<u8>,
}

impl Proposal {
    /// Returns the id of the log to propose it to. That is the replica's own one, but for the parts
    /// of a [move](crate::node::LogReplica::move_to).
    #[must_use]
    pub fn log(&self) -> u64 {
        self.log
    }

    /// Returns the entry, with a version and a checksum.
    ///
    /// It has about 512 KiB at most, unless one key, space or holder has more changes than that, or
    /// a log begins with tens of thousands of shards.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the [bytes](Self::bytes) of the entry without a copy.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Proposal({} bytes for log {})",
            self.bytes.len(),
            self.log
        )
    }
}

/// The time of one call, and the first later time at which the replica has work.
pub(super) struct Timer {
    pub(super) now: Timestamp,
    pub(super) patience: Duration,
    pub(super) next: Option<Timestamp>,
}

impl Timer {
    /// Whether that much time has passed. If not, the replica is asked again when it has.
    pub(super) fn has_passed(&mut self, since: Timestamp, length: Duration) -> bool {
        let due = since.saturating_add(length);
        if due > self.now {
            self.next = Some(self.next.map_or(due, |next| next.min(due)));
        }
        due <= self.now
    }
}

/// A proposal that is handed out until its owner drops it.
pub(super) struct Repeated {
    proposal: Proposal,
    first: Timestamp,
    last: Timestamp,
    copies: u32,
}

impl Repeated {
    pub(super) fn new(proposal: Proposal, timer: &Timer) -> Self {
        Self {
            proposal,
            first: timer.now,
            last: timer.now,
            copies: 0,
        }
    }

    /// A copy, if one is due. The pauses grow, so that a slow log is not flooded.
    pub(super) fn take(&mut self, timer: &mut Timer) -> Option<Proposal> {
        debug_assert!(self.first <= self.last, "a copy comes after the first");
        let pause = timer.patience / 4 * self.copies.min(4);
        if !timer.has_passed(self.last, pause) {
            return None;
        }
        self.last = timer.now;
        self.copies = self.copies.saturating_add(1);
        Some(self.proposal.clone())
    }

    pub(super) fn has_timed_out(&self, patience: Duration) -> bool {
        self.copies >= LEAST_COPIES && self.first.saturating_add(patience * TIMEOUT) <= self.last
    }
}
