//! The signs of life of leaders, which the standbys of one node share.
//!
//! A standby can't tell an idle leader from a dead one, except by a probe and its answer: two
//! entries. But a node that leads many logs mostly fails as a whole. So a step in any of them is a
//! *sign* for all that have a leader of that name, and one probe serves them all.
//!
//! | the last sign is older than | an idle log |
//! |---|---|
//! | half the time for a commit | is probed if it is the first to ask, the *scout* |
//! | the time for a commit | is probed: the scout has had no answer |
//!
//! One replica may also stop alone. So a log is probed by itself too if a caller looks for its
//! leader, and now and then in any case (`candidate.rs`). Signs only delay probes, so safety does
//! not depend on them.

use std::collections::{BTreeMap, BTreeSet};

use super::proposal::Timer;
use crate::types::Timestamp;

#[derive(Debug, Default)]
pub(super) struct Signs {
    /// By the name of the leader.
    last: BTreeMap<u64, Sign>,
    /// The logs whose leader a caller has looked for since their last sign.
    wanted: BTreeSet<u64>,
}

#[derive(Debug)]
struct Sign {
    log: u64,
    at: Timestamp,
    has_scout: bool,
}

impl Signs {
    /// Notes a step of that leader. `leaders` has those of all logs.
    pub(super) fn note_step(
        &mut self,
        log: u64,
        leader: u64,
        at: Timestamp,
        leaders: &BTreeMap<u64, Option<u64>>,
    ) {
        self.wanted.remove(&log);
        let sign = Sign {
            log,
            at,
            has_scout: false,
        };
        self.last.insert(leader, sign);
        // Each election may have a name of its own.
        if self.last.len() > 2 * leaders.len() {
            let names: BTreeSet<_> = leaders.values().flatten().collect();
            self.last.retain(|name, _| names.contains(name));
        }
    }

    pub(super) fn note_caller(&mut self, log: u64) {
        self.wanted.insert(log);
    }

    pub(super) fn forget(&mut self, log: u64) {
        self.wanted.remove(&log);
    }

    /// Whether the timer's log has to be probed now. Its last step came at `since`.
    pub(super) fn wants_probe(&mut self, leader: u64, since: Timestamp, timer: &mut Timer) -> bool {
        let commit_time = timer.commit_time();
        let log = timer.log;
        let Some(sign) = self.last.get_mut(&leader).filter(|sign| sign.log != log) else {
            return timer.has_passed(since, commit_time);
        };
        if self.wanted.contains(&log) && timer.has_passed(since, commit_time) {
            return true;
        }
        if !sign.has_scout && timer.has_passed(sign.at, commit_time / 2) {
            sign.has_scout = true;
            return true;
        }
        // The scout needs two commits.
        let limit = commit_time.max(commit_time / 2 + 2 * timer.timeout);
        timer.has_passed(sign.at, limit)
    }
}
