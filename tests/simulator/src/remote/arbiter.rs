//! The simulator's own log. An arbiter orders the entries, and picks the leaders.
//!
//! It allows more than Raft does. Any node may be elected at once, a deposed leader that is cut off
//! never steps down, and an entry may commit twice, out of order, or under the next leader.

use fastrand::Rng;

use super::holders::Tick;
use super::log::{Committed, Links, Log};

/// A leader is replaced after so many ticks without a majority.
const ELECTION_TIMEOUT: Tick = 8;

pub struct Arbiter {
    entries: Vec<Vec<u8>>,
    term: u64,
    leader: usize,
    /// The last tick at which the leader had a majority.
    heard: Tick,
    /// Those of the last tick, which have no time of arrival yet.
    proposed: Vec<Proposal>,
    under_way: Vec<(Tick, Proposal)>,
    replicas: Vec<Replica>,
    now: Tick,
    rng: Rng,
}

#[derive(Clone)]
struct Proposal {
    node: usize,
    term: u64,
    bytes: Vec<u8>,
}

#[derive(Clone, Default)]
struct Replica {
    term_led: Option<u64>,
    /// The number of entries that it knows to have committed.
    known: usize,
    applied: usize,
    /// The number of entries that it replaces, and the state.
    snapshot: Option<(usize, Vec<u8>)>,
    /// It hears nothing from the arbiter until then.
    deaf_until: Tick,
}

impl Arbiter {
    fn has_majority(&self, links: &Links, node: usize) -> bool {
        let nodes = self.replicas.len();
        let reached = (0..nodes).filter(|&other| links.connects(node, other));
        links.is_running(node) && reached.count() > nodes / 2
    }

    fn commit_arrivals(&mut self, links: &Links) {
        for proposal in std::mem::take(&mut self.proposed) {
            if self.has_majority(links, proposal.node) {
                let arrivals = links.arrivals(&mut self.rng, 8).into_iter();
                self.under_way
                    .extend(arrivals.map(|arrival| (arrival, proposal.clone())));
            }
        }
        for (_, proposal) in self
            .under_way
            .extract_if(.., |(arrival, _)| *arrival <= self.now)
        {
            if proposal.term == self.term || self.rng.u8(..3) == 0 {
                self.entries.push(proposal.bytes);
            }
        }
    }

    fn inform(&mut self, links: &Links, node: usize) {
        let lags = node != self.leader && self.rng.u8(..3) == 0;
        if lags || !self.has_majority(links, node) || self.replicas[node].deaf_until > self.now {
            return;
        }
        let others = self
            .replicas
            .iter()
            .filter_map(|other| other.snapshot.as_ref());
        let newest = others.max_by_key(|(length, _)| *length);
        let is_far_behind = |(length, _): &&(usize, _)| *length > self.replicas[node].known + 4;
        let sent = newest
            .filter(is_far_behind)
            .filter(|_| node != self.leader)
            .cloned();
        let replica = &mut self.replicas[node];
        replica.snapshot = sent.or(replica.snapshot.take());
        replica.known = self.entries.len();
        replica.term_led.take_if(|term| *term < self.term);
    }
}

impl Log for Arbiter {
    fn new(nodes: usize, rng: Rng) -> Self {
        Self {
            entries: vec![],
            term: 0,
            leader: 0,
            heard: 0,
            proposed: vec![],
            under_way: vec![],
            replicas: vec![Replica::default(); nodes],
            now: 0,
            rng,
        }
    }

    fn tick(&mut self, links: &Links) {
        self.now = links.now;
        self.commit_arrivals(links);
        let leads = self.replicas[self.leader].term_led == Some(self.term);
        if leads && self.has_majority(links, self.leader) {
            self.heard = self.now;
        }
        let candidate = self.rng.usize(..self.replicas.len());
        if self.now > self.heard + ELECTION_TIMEOUT && self.has_majority(links, candidate) {
            self.elect(candidate);
        }
        for node in 0..self.replicas.len() {
            self.inform(links, node);
        }
    }

    fn is_leader(&self, node: usize) -> bool {
        self.replicas[node].term_led.is_some()
    }

    fn propose(&mut self, node: usize, bytes: Vec<u8>) {
        let term = self.replicas[node].term_led.unwrap_or(self.term);
        self.proposed.push(Proposal { node, term, bytes });
    }

    fn next(&mut self, node: usize) -> Option<(u64, Committed)> {
        let replica = &mut self.replicas[node];
        if let Some((length, state)) = &replica.snapshot
            && *length > replica.applied
        {
            replica.applied = *length;
            return Some((*length as u64, Committed::Snapshot(state.clone())));
        }
        let bytes = self.entries[..replica.known].get(replica.applied)?.clone();
        replica.applied += 1;
        Some((replica.applied as u64, Committed::Entry(bytes)))
    }

    fn compact(&mut self, node: usize, state: Vec<u8>) {
        let replica = &mut self.replicas[node];
        replica.snapshot = Some((replica.applied, state));
    }

    fn restart(&mut self, node: usize) {
        let replica = &mut self.replicas[node];
        replica.applied = 0;
        replica.term_led = None;
    }

    fn elect(&mut self, node: usize) {
        self.replicas[self.leader].deaf_until = self.now + self.rng.u64(..16);
        self.term += 1;
        self.leader = node;
        self.heard = self.now;
        self.entries.push(vec![]);
        self.replicas[node].term_led = Some(self.term);
        self.replicas[node].deaf_until = 0;
    }

    fn transfer(&mut self, from: usize, to: usize) {
        if self.replicas[from].term_led == Some(self.term) {
            self.elect(to);
        }
    }
}
