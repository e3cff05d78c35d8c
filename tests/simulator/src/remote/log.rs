//! A replicated log as the simulator drives it, and the faults of the network between its replicas.

use fastrand::Rng;

use super::holders::Tick;

/// One log with a replica on each node. Time passes only by [`tick`](Self::tick).
pub trait Log {
    fn new(nodes: usize, rng: Rng) -> Self;

    /// Lets the running replicas work for one tick, and carries their messages.
    fn tick(&mut self, links: &Links);

    /// Whether the node takes itself for the leader.
    fn is_leader(&self, node: usize) -> bool;

    /// A follower passes the entry on. It may be lost.
    fn propose(&mut self, node: usize, entry: Vec<u8>);

    /// The next thing that the node has to apply, with its index.
    fn next(&mut self, node: usize) -> Option<(u64, Committed)>;

    /// Replaces all that the node has applied by that state.
    fn compact(&mut self, node: usize, state: Vec<u8>);

    /// The node loses all but its disk, and applies its log again from the start.
    fn restart(&mut self, node: usize);

    fn elect(&mut self, node: usize);

    fn transfer(&mut self, from: usize, to: usize);
}

pub enum Committed {
    Entry(Vec<u8>),
    Snapshot(Vec<u8>),
}

/// The state of the network and of the machines.
#[derive(Default)]
pub struct Links {
    pub(super) now: Tick,
    /// By node: it is dead or paused until then.
    pub(super) stopped_until: Vec<Tick>,
    /// By node. The nodes that are cut off reach each other.
    pub(super) cut_off_until: Vec<Tick>,
    /// Percentages of all messages.
    pub(super) losses: u8,
    pub(super) duplicates: u8,
}

impl Links {
    pub fn now(&self) -> u64 {
        self.now
    }

    pub fn is_running(&self, node: usize) -> bool {
        self.stopped_until[node] <= self.now
    }

    /// Whether a message from one node arrives at the other one now.
    pub fn connects(&self, from: usize, to: usize) -> bool {
        let is_cut_off = |node: usize| self.cut_off_until[node] > self.now;
        self.is_running(to) && is_cut_off(from) == is_cut_off(to)
    }

    /// The ticks at which the copies of a message arrive that is sent now. None comes more than
    /// `longest` ticks late.
    pub fn arrivals(&self, rng: &mut Rng, longest: u64) -> Vec<u64> {
        let mut arrivals = vec![];
        if rng.u8(..100) >= self.losses {
            arrivals.push(self.now + 1);
        }
        if rng.u8(..100) < self.duplicates {
            arrivals.push(self.now + rng.u64(1..=longest));
        }
        arrivals
    }
}
