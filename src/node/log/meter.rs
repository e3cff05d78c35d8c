//! Measures how long a replica's proposals take to commit.
//!
//! All copies of a proposal have the same bytes. So the commit of a retried one gives no sample:
//! its first copy may have been lost. A second commit shows that the log was only slow, and then
//! the time of the first one counts.

use std::collections::VecDeque;
use std::time::Duration;

use super::format::checksum_of;
use super::proposal::{Proposal, time_limit};
use super::setup::Setup;
use crate::node::pacing::{CopyTimes, LastCommit, Latency};
use crate::types::Timestamp;

/// So many proposals are remembered. One may commit after its replica has gone on to the next.
const REMEMBERED: usize = 8;

#[derive(Default)]
pub(super) struct Meter {
    latency: Latency,
    /// The newest first.
    proposed: VecDeque<Proposed>,
    /// It counts from the first copy, as the wait of a caller does.
    pub(super) last: LastCommit,
}

struct Proposed {
    checksum: u64,
    copies: CopyTimes,
    stage: MeterStage,
}

enum MeterStage {
    UnderWay,
    /// One of several copies has committed, so long after the first was proposed.
    Ambiguous(Duration),
    Measured,
}

impl Meter {
    /// The time after which a commit is overdue.
    pub(super) fn timeout(&self) -> Duration {
        self.latency.timeout()
    }

    /// Notes the time between two commands of another replica, in which the second has committed. A
    /// standby of a busy log proposes nothing, and learns only so that the log is fast again.
    pub(super) fn note_gap(&mut self, setup: &Setup, gap: Duration) {
        self.adjust(setup, |latency| latency.note_upper_bound(gap));
    }

    /// Notes a copy of a proposal for the replica's own log.
    pub(super) fn note_proposal(&mut self, proposal: &Proposal, now: Timestamp) {
        let checksum = checksum_of(&proposal.bytes);
        if (self.proposed.front()).is_none_or(|last| last.checksum != checksum) {
            self.proposed.truncate(REMEMBERED - 1);
            self.proposed.push_front(Proposed {
                checksum,
                copies: CopyTimes::NONE,
                stage: MeterStage::UnderWay,
            });
        }
        self.proposed[0].copies.add(now);
    }

    /// Whether the last proposal was a further copy.
    pub(super) fn has_retried(&self) -> bool {
        (self.proposed.front()).is_some_and(|last| last.copies.count > 1)
    }

    /// Notes an entry of any replica, with or without an effect.
    #[inline]
    pub(super) fn note_entry(&mut self, setup: &Setup, checksum: u64) {
        let Some(at) = (self.proposed.iter()).position(|own| own.checksum == checksum) else {
            return;
        };
        let own = &mut self.proposed[at];
        let now = setup.node.now();
        let throttle = &setup.node.retry_throttle;
        let sample = match std::mem::replace(&mut own.stage, MeterStage::Measured) {
            MeterStage::UnderWay => {
                throttle.lock().note_answer(own.copies, now);
                let elapsed = now.saturating_duration_since(own.copies.first);
                self.last = LastCommit {
                    ended: now,
                    took: elapsed,
                };
                if own.copies.count > 1 {
                    own.stage = MeterStage::Ambiguous(elapsed);
                    return;
                }
                elapsed
            }
            MeterStage::Ambiguous(elapsed) => {
                throttle.lock().note_duplicate(now);
                elapsed
            }
            MeterStage::Measured => return throttle.lock().note_duplicate(now),
        };
        self.adjust(setup, |latency| latency.note(sample, setup.base_timeout));
    }

    /// Changes the estimate, and with it the timeout of the journal's waits.
    fn adjust(&mut self, setup: &Setup, change: impl FnOnce(&mut Latency)) {
        let before = self.timeout();
        change(&mut self.latency);
        if before.max(self.timeout()) > setup.base_timeout {
            let timeout = time_limit(setup.base_timeout, self.timeout());
            setup.journal.log().set_timeout(timeout);
        }
    }
}
