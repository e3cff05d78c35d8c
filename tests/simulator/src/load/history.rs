//! The requests of all transactions and their answers, as the callers have seen them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tenure::{Key, Mode, OwnerId};

use super::{Cluster, Millis, SECOND};

/// For so long after a fault, a server may still go by a request that is over: the manual gives a
/// waiter whose cancellation is lost six seconds to leave its queue.
const AFTERMATH: Millis = 6 * SECOND;
/// With `receive`, an answer waits for the next request, which comes within about a second.
const LONGEST_POLL: Millis = 1500;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// The keys are dealt to the shards in turn.
    Key(usize),
    /// Positions of one space, with both ends. Each shard has ten in a row.
    Range(usize, usize),
}

/// A lock that a caller has asked for.
#[derive(Clone, Copy)]
pub struct Lock {
    pub target: Target,
    /// Shared or exclusive.
    pub mode: Mode,
    /// `None` for a range, which has a key in each shard.
    pub key: Option<Key>,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.mode, self.target)
    }
}

impl Lock {
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        match (self.target, other.target) {
            (Target::Range(first, last), Target::Range(from, to)) => first <= to && from <= last,
            (one, other) => one == other,
        }
    }

    pub(super) fn excludes(&self, other: &Self) -> bool {
        self.overlaps(other) && (self.mode == Mode::Exclusive || other.mode == Mode::Exclusive)
    }
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) locks: Vec<Lock>,
    pub(super) asked: Millis,
    pub(super) granted: Option<Millis>,
    /// When it failed or was given up, or when the caller began to release its locks.
    pub(super) ended: Option<Millis>,
}

impl Request {
    pub(super) fn excludes(&self, other: &Self) -> bool {
        let is_excluded = |lock| self.locks.iter().any(|own| own.excludes(lock));
        other.locks.iter().any(is_excluded)
    }
}

/// An owner, and the index of one of its requests.
pub type RequestId = (OwnerId, usize);

struct Commit {
    confirmed: Millis,
    requests: Vec<RequestId>,
}

#[derive(Default)]
pub struct History {
    pub now: Millis,
    /// The longest time that a server may need at present to learn of a caller's action.
    pub(super) lag: Millis,
    pub(super) requests: BTreeMap<OwnerId, Vec<Request>>,
    /// The waits of each cycle that has had a victim, in ascending order.
    pub(super) broken: BTreeSet<Vec<RequestId>>,
    pub(super) findings: Vec<String>,
    commits: Vec<Commit>,
    pub(super) deadlocks: usize,
}

impl History {
    pub fn commits(&self) -> usize {
        self.commits.len()
    }

    pub fn deadlocks(&self) -> usize {
        self.deadlocks
    }

    /// Of all requests, also those that still wait.
    pub fn longest_wait(&self) -> Millis {
        let wait = |it: &Request| it.granted.or(it.ended).unwrap_or(self.now) - it.asked;
        self.requests
            .values()
            .flatten()
            .map(wait)
            .max()
            .unwrap_or(0)
    }

    /// A line for each request that waits or is held.
    pub fn open_requests(&self) -> String {
        let mut lines = vec![format!("at {} ms:", self.now)];
        for (owner, requests) in &self.requests {
            let open = requests.iter().filter(|request| request.ended.is_none());
            lines.extend(open.map(|request| format!("    owner {owner}: {request:?}")));
        }
        lines.join("\n")
    }

    /// The faults that the judges have found.
    pub fn findings(&self) -> &[String] {
        &self.findings
    }

    pub(super) fn observe(&mut self, cluster: &Cluster) {
        self.now = cluster.now;
        let setting = &cluster.setting;
        self.lag = match cluster.disturbed_until {
            Some(end) if self.now <= end + AFTERMATH => AFTERMATH,
            _ if setting.polls => LONGEST_POLL,
            _ => {
                let queued = setting.message_time * cluster.traffic.longest_queue as u64;
                2 * setting.latency + setting.commit_time + queued
            }
        };
    }

    pub(super) fn request(&self, (owner, index): RequestId) -> &Request {
        &self.requests[&owner][index]
    }

    fn request_mut(&mut self, (owner, index): RequestId) -> &mut Request {
        &mut self.requests.get_mut(&owner).unwrap()[index]
    }

    pub fn new_owner(&mut self) -> OwnerId {
        let owner = OwnerId::from(self.requests.len() as u64 + 1);
        self.requests.insert(owner, vec![]);
        owner
    }

    pub fn ask(&mut self, owner: OwnerId, locks: Vec<Lock>) -> RequestId {
        let requests = self.requests.get_mut(&owner).unwrap();
        requests.push(Request {
            locks,
            asked: self.now,
            granted: None,
            ended: None,
        });
        (owner, requests.len() - 1)
    }

    pub fn grant(&mut self, id: RequestId) {
        self.request_mut(id).granted = Some(self.now);
    }

    pub fn end(&mut self, id: RequestId) {
        self.request_mut(id).ended = Some(self.now);
    }

    /// A commit says that each lock was in force from its grant to its release. So no other commit
    /// may say that of a lock that excludes it (I1).
    pub fn commit(&mut self, requests: Vec<RequestId>) {
        let mut findings = vec![];
        for own in requests.iter().map(|&id| self.request(id)) {
            let is_recent = |commit: &&Commit| Some(commit.confirmed) > own.granted;
            let recent = self.commits.iter().rev().take_while(is_recent);
            for other in recent.flat_map(|commit| &commit.requests) {
                let other = self.request(*other);
                if own.granted < other.ended && other.granted < own.ended && own.excludes(other) {
                    findings.push(format!("two holders: {own:?} and {other:?}"));
                }
            }
        }
        self.findings.append(&mut findings);
        self.commits.push(Commit {
            confirmed: self.now,
            requests,
        });
    }
}
