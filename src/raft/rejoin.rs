//! The rules for a node that *rejoins* its group with a directory that may be an old copy.
//!
//! Such a node may have lost entries that it has acknowledged, and votes that it has cast. Each of
//! them counted in a majority, so the other nodes of that majority still have them. The node asks
//! enough voters to intersect every majority in another node that is [sure](Freshness::Sure). The
//! answers of copies do not count, since all of them may lack the same locks. The highest Raft term
//! and the longest log among the answers are the node's *floor*.
//!
//! - Until enough voters have answered, it has no floor. It follows no leader, and does not vote,
//!   not even for itself.
//! - With a floor, it follows a leader of the floor's term or a later one. It votes only in a later
//!   term, for a log as long as the floor's.
//! - The rejoin ends when its own log and vote have reached the floor.
//!
//! `tests/spin/clusters/restore.pml` fails if one of these conditions is left out.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::call::RaftCall;
use super::log::{KnownProgress, LogPosition, LoggedMembers, RunHistory, Vote};
use super::types::{position, to_vote};

/// The end of a log as elections compare it: its term, and then its index.
pub(super) type LogEnd = Option<(u64, u64)>;

pub(super) fn log_end(last: Option<LogPosition>) -> LogEnd {
    last.map(|last| (last.term, last.index))
}

/// Whether a node's directory is known to be up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Freshness {
    /// The directory is the original, and no peer has shown it to be old.
    Sure,
    /// Its files are copies, which may be complete.
    Copied,
    /// A peer has seen more progress of the node than the directory has.
    Behind,
}

/// A node's Raft state, as it reports it to others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RaftReport {
    pub(super) standing: Freshness,
    pub(super) vote: Option<Vote>,
    pub(super) last: LogEnd,
    /// The members, with the entry that has set them.
    pub(super) members: (LogEnd, LoggedMembers),
}

impl RaftReport {
    fn term(&self) -> u64 {
        self.vote.map_or(0, |vote| vote.term)
    }
}

/// A peer's answer to a rejoining node.
#[derive(Debug)]
pub(super) struct RejoinAnswer {
    pub(super) account: RaftReport,
    pub(super) runs: RunHistory,
    pub(super) known: KnownProgress,
}

#[derive(Clone, Copy, Debug)]
struct Floor {
    term: u64,
    last: LogEnd,
}

#[derive(Debug, Default)]
pub(super) struct Rejoin {
    /// The answers that have arrived since the rejoin began, by node.
    answers: BTreeMap<u64, RejoinAnswer>,
    floor: Option<Floor>,
}

impl Rejoin {
    pub(super) fn note(&mut self, node: u64, answer: RejoinAnswer) {
        self.answers.insert(node, answer);
    }

    fn accounts(&self) -> impl Iterator<Item = &RaftReport> {
        self.answers.values().map(|answer| &answer.account)
    }

    /// `None` if the node has not answered. It may be behind without knowing it, so the other
    /// answers are checked too.
    fn standing_of(&self, node: u64) -> Option<Freshness> {
        let RejoinAnswer { account, runs, .. } = self.answers.get(&node)?;
        let mut known = self
            .answers
            .values()
            .filter_map(|answer| answer.known.get(&node));
        // Its present run may have gone on since its answer.
        let is_whole = known
            .all(|progress| runs.include(progress) || progress.is_of_same_run(&runs.present()));
        Some(if is_whole {
            account.standing
        } else {
            Freshness::Behind
        })
    }

    pub(super) fn has_floor(&self) -> bool {
        self.floor.is_some()
    }

    /// The latest members that are known. The node's own may be as old as its directory.
    pub(super) fn members<'a>(&'a self, own: &'a RaftReport) -> &'a LoggedMembers {
        let all = self.accounts().map(|account| &account.members);
        let latest = all.fold(&own.members, |a, b| if b.0 > a.0 { b } else { a });
        &latest.1
    }

    /// Fixes the floor once enough voters have answered. It does not rise afterwards, or the node
    /// might never reach it.
    pub(super) fn find_floor(&mut self, node: u64, own: &RaftReport) {
        let sets = &self.members(own).voters;
        let is_enough = sets.iter().all(|voters| {
            let others = voters.iter().filter(|voter| **voter != node);
            let sure = others.filter(|voter| self.standing_of(**voter) == Some(Freshness::Sure));
            2 * sure.count() >= voters.len()
        });
        // A copy that was made before the node joined has no members.
        if is_enough && (!sets.is_empty() || own.standing != Freshness::Behind) {
            let floor = Floor {
                term: self.accounts().map(RaftReport::term).max().unwrap_or(0),
                last: self.accounts().filter_map(|account| account.last).max(),
            };
            self.floor.get_or_insert(floor);
        }
    }

    /// Whether the node may answer this call, or make it.
    pub(super) fn permits(&self, call: &RaftCall) -> bool {
        let Some(floor) = self.floor else {
            return matches!(call, RaftCall::Query(_));
        };
        match call {
            RaftCall::Append(request) | RaftCall::Heartbeat(request, _) => {
                to_vote(&request.vote).term >= floor.term
            }
            RaftCall::Snapshot(vote, _) => to_vote(vote).term >= floor.term,
            // A pre-vote commits no node to anything, and lets a candidate with an old Raft term
            // find the present one.
            RaftCall::Vote(request) | RaftCall::PreVote(request) => {
                log_end(request.last_log_id.map(position)) >= floor.last
                    && (to_vote(&request.vote).term > floor.term
                        || matches!(call, RaftCall::PreVote(_)))
            }
            RaftCall::Transfer(_) => false,
            RaftCall::Query(_) => true,
        }
    }

    pub(super) fn may_campaign(&self, own: &RaftReport) -> bool {
        self.floor.is_some_and(|floor| own.last >= floor.last)
    }

    /// Whether Raft's own rules now refuse all that the floor refuses. A node that follows a leader
    /// casts no more votes in that term.
    pub(super) fn is_over(&self, own: &RaftReport) -> bool {
        let is_decided = own.vote.is_none_or(|vote| vote.is_committed);
        let has_term = |floor: Floor| (own.term(), is_decided) > (floor.term, false);
        self.may_campaign(own) && self.floor.is_some_and(has_term)
    }
}

#[cfg(test)]
mod tests;
