//! When each leader was last seen alive. The standbys of one node share that.
//!
//! A standby can't tell an idle leader from a dead one, except by a probe and its answer: two
//! entries. But a node that leads many logs mostly fails as a whole. So a command in any of them
//! shows that the leader of that name lives, and one probe serves all of its logs.
//!
//! | the leader has been silent for | an idle log |
//! |---|---|
//! | half the time for a commit | is probed if it is the first to ask, the *prober* |
//! | the time for a commit | is probed: the prober has had no answer |
//!
//! One replica may also stop alone. So a log is probed by itself too if a caller looks for its
//! leader, and now and then in any case (`candidate.rs`). This only delays probes, so safety does
//! not depend on it.

use std::collections::BTreeSet;

use super::proposal::ProposalTimer;
use crate::types::{SlabMap, Timestamp};

#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// By the name of the leader.
    last: SlabMap<u64, LastSeen>,
    /// The logs whose leader a caller has looked for since it was last seen.
    wanted: BTreeSet<u64>,
}

#[derive(Debug)]
struct LastSeen {
    log: u64,
    at: Timestamp,
    has_prober: bool,
}

impl Liveness {
    /// Notes a command of that leader. `leaders` has those of all logs.
    pub(super) fn note_command(
        &mut self,
        log: u64,
        leader: u64,
        at: Timestamp,
        leaders: &SlabMap<u64, Option<u64>>,
    ) {
        self.wanted.remove(&log);
        let last_seen = LastSeen {
            log,
            at,
            has_prober: false,
        };
        self.last.insert(leader, last_seen);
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

    /// Whether the timer's log has to be probed now. Its last command came at `since`.
    pub(super) fn wants_probe(
        &mut self,
        leader: u64,
        since: Timestamp,
        timer: &mut ProposalTimer,
    ) -> bool {
        let commit_time = timer.commit_time();
        let log = timer.log;
        let Some(last_seen) = self
            .last
            .get_mut(&leader)
            .filter(|last_seen| last_seen.log != log)
        else {
            return timer.has_passed(since, commit_time);
        };
        if self.wanted.contains(&log) && timer.has_passed(since, commit_time) {
            return true;
        }
        if !last_seen.has_prober && timer.has_passed(last_seen.at, commit_time / 2) {
            last_seen.has_prober = true;
            return true;
        }
        // The prober needs two commits.
        let limit = commit_time.max(commit_time / 2 + 2 * timer.timeout);
        timer.has_passed(last_seen.at, limit)
    }
}
