//! A log behind a careless embedder. It keeps the order of the entries, and nothing else.
//!
//! It tells followers that they lead, and hides depositions. It drops proposals, and proposes old
//! ones again, from any node and any time. It holds committed entries back from a leader.

use fastrand::Rng;

use super::holders::Tick;
use super::log::{Committed, Links, Log};
use crate::Notes;

pub(super) struct Liar<L> {
    log: L,
    /// By node: it is told until then that it leads.
    pub(super) leads_until: Vec<Tick>,
    /// By node: it gets no entry until then.
    pub(super) lags_until: Vec<Tick>,
    /// A node that has led is told so until it restarts.
    pub(super) hides_depositions: bool,
    /// The percentage of proposals that are dropped, and of those that an old one follows.
    pub(super) mistakes: u8,
    proposals: Vec<Vec<u8>>,
    now: Tick,
    rng: Rng,
    pub(super) notes: Notes,
}

impl<L: Log> Log for Liar<L> {
    fn new(nodes: usize, mut rng: Rng) -> Self {
        Self {
            log: L::new(nodes, rng.fork()),
            leads_until: vec![0; nodes],
            lags_until: vec![0; nodes],
            hides_depositions: false,
            mistakes: 0,
            proposals: vec![],
            now: 0,
            rng,
            notes: Notes::new(),
        }
    }

    fn tick(&mut self, links: &Links) {
        self.now = links.now;
        self.log.tick(links);
        for (node, until) in self.leads_until.iter_mut().enumerate() {
            if self.hides_depositions && self.log.is_leader(node) {
                *until = Tick::MAX;
            }
        }
    }

    fn is_leader(&self, node: usize) -> bool {
        self.log.is_leader(node) || self.leads_until[node] > self.now
    }

    fn propose(&mut self, node: usize, entry: Vec<u8>) {
        self.proposals.push(entry.clone());
        if self.rng.u8(..100) >= self.mistakes {
            self.log.propose(node, entry);
        }
        if self.rng.u8(..100) < self.mistakes {
            let age = self.rng.choice([4, 40, usize::MAX]).unwrap_or(1);
            let recent = &self.proposals[self.proposals.len().saturating_sub(age)..];
            self.log
                .propose(node, recent[self.rng.usize(..recent.len())].clone());
            self.notes.insert("old proposal repeated");
        }
        if self.is_leader(node) && !self.log.is_leader(node) {
            self.notes.insert("proposal of a false leader");
        }
    }

    fn next(&mut self, node: usize) -> Option<(u64, Committed)> {
        if self.lags_until[node] > self.now {
            return None;
        }
        let next = self.log.next(node);
        if let Some((_, Committed::Snapshot(_))) = next {
            self.notes.insert("snapshot installed");
        }
        next
    }

    fn compact(&mut self, node: usize, state: Vec<u8>) {
        self.log.compact(node, state);
    }

    fn restart(&mut self, node: usize) {
        self.leads_until[node] = 0;
        self.log.restart(node);
    }

    fn elect(&mut self, node: usize) {
        self.log.elect(node);
    }

    fn transfer(&mut self, from: usize, to: usize) {
        self.notes.insert("transfer of the lead");
        self.log.transfer(from, to);
    }
}
