//! A proposal, and the times at which it is retried.

use std::fmt;
use std::time::Duration;

use crate::node::pacing::{CopyTimes, Throttle, backoff, jitter};
use crate::sync::Mutex;
use crate::types::Timestamp;

/// A wait fails after so many times the base timeout.
pub(super) const TIMEOUT: u32 = 10;
/// On a slow log, it fails after so many times the measured timeout.
const SLOW_TIMEOUT: u32 = 4;
/// A proposal is reviewed so often at least, so that a pause of the process is no timeout.
const LEAST_REVIEWS: u32 = 6;
/// In a long outage, the pauses grow to so many times the base timeout.
const LONGEST_PAUSE: u32 = 4;

/// Limits the retries of all logs of a node, which may share a disk. No other lock is taken under
/// this one.
pub(in crate::node) type SharedThrottle = Mutex<Throttle<8>>;

/// The time without a commit after which waits fail, and a leader closes its shards.
pub(super) fn time_limit(base_timeout: Duration, timeout: Duration) -> Duration {
    (base_timeout * TIMEOUT).max(timeout * SLOW_TIMEOUT)
}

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
pub(super) struct ProposalTimer {
    pub(super) now: Timestamp,
    pub(super) base_timeout: Duration,
    /// The measured time after which a commit is overdue.
    pub(super) timeout: Duration,
    /// The id of the replica's log.
    pub(super) log: u64,
    pub(super) next: Option<Timestamp>,
}

impl ProposalTimer {
    /// The time to allow for a commit of another replica.
    pub(super) fn commit_time(&self) -> Duration {
        self.base_timeout.max(self.timeout)
    }

    /// Whether that much time has passed. If not, the replica is asked again when it has.
    pub(super) fn has_passed(&mut self, since: Timestamp, length: Duration) -> bool {
        let due = since.saturating_add(length);
        if due > self.now {
            self.wake_at(due);
        }
        due <= self.now
    }

    fn wake_at(&mut self, due: Timestamp) {
        self.next = Some(self.next.map_or(due, |next| next.min(due)));
    }
}

/// A proposal that is handed out until its owner drops it.
pub(super) struct PendingProposal {
    proposal: Proposal,
    copies: CopyTimes,
    /// It is reviewed four times in a base timeout, whether or not that yields a copy.
    reviewed: Timestamp,
    reviews: u32,
    has_timed_out: bool,
}

impl PendingProposal {
    pub(super) fn new(proposal: Proposal, timer: &ProposalTimer) -> Self {
        Self {
            proposal,
            copies: CopyTimes::NONE,
            reviewed: timer.now,
            reviews: 0,
            has_timed_out: false,
        }
    }

    /// A copy, if one is due.
    pub(super) fn take(
        &mut self,
        throttle: &SharedThrottle,
        timer: &mut ProposalTimer,
    ) -> Option<Proposal> {
        if self.copies.count > 0 {
            if timer.has_passed(self.reviewed, timer.base_timeout / 4) {
                self.review(timer);
            }
            if self.reviews == 0 || !self.is_due(throttle, timer) {
                return None;
            }
        }
        self.copies.add(timer.now);
        Some(self.proposal.clone())
    }

    /// When its first copy was handed out.
    pub(super) fn proposed_at(&self) -> Option<Timestamp> {
        (self.copies.count > 0).then_some(self.copies.first)
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    #[cold]
    fn review(&mut self, timer: &mut ProposalTimer) {
        self.reviewed = timer.now;
        self.reviews = self.reviews.saturating_add(1);
        let age = timer.now.saturating_duration_since(self.copies.first);
        self.has_timed_out =
            self.reviews >= LEAST_REVIEWS && age >= time_limit(timer.base_timeout, timer.timeout);
        timer.wake_at(timer.now.saturating_add(timer.base_timeout / 4));
    }

    #[cold]
    fn is_due(&self, throttle: &SharedThrottle, timer: &mut ProposalTimer) -> bool {
        let CopyTimes { first, last, count } = self.copies;
        // The answer of another log takes a commit there, and one here.
        let commits = if self.proposal.log == timer.log { 1 } else { 2 };
        let timeout = timer.timeout * commits;
        // So a pause prolongs an outage by a quarter at most.
        let longest = (last.saturating_duration_since(first) / 4)
            .clamp(timer.base_timeout, timer.base_timeout * LONGEST_PAUSE)
            .max(timeout * 2);
        let pause = backoff(timeout.max(timer.base_timeout / 4), count - 1, longest);
        timer.has_passed(last, jitter(pause, timer.log, count))
            && (throttle.lock()).admits(self.copies, timer.now, timeout, timer.base_timeout)
    }
}
