//! The one thread that changes shards and extends the authority leases of nodes, in the role of a
//! consensus.
//!
//! Its rules are those of any embedder:
//!
//! - Every change of a shard takes a higher epoch.
//! - An export is imported on one node at most, and not after its move was called off.
//! - The authority lease of the importing node is extended between the export and the import.
//! - A crashed node gets no more extensions. Its shards are opened elsewhere once its own clock has
//!   passed the last one. Until then workers go on calling it, as they would call a node that is
//!   only cut off from the consensus. After that it closes its shards, which sends its waiters
//!   elsewhere.
//! - A merge needs an authority lease, since its epoch may jump.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tenure::Timestamp;
use tenure::node::{Export, ShardError, Span};

use super::cluster::{Cluster, NODES, SLOTS_PER_SHARD};
use crate::stress::checker::CheckedKey;
use crate::stress::tally::{Count, Tally, Violation};

/// The length of an authority lease, which the interface of a node calls its term.
const TERM: Duration = Duration::from_millis(300);
const HEARTBEAT: Duration = Duration::from_millis(30);
/// From the restart of one node to the crash of the next.
const UPTIME: Duration = Duration::from_millis(500);
/// Between two changes, so that the workers get a CPU.
const REST: Duration = Duration::from_micros(200);
/// The time that the nodes may take to reclaim their leases after the last TTL.
const DRAIN: Duration = Duration::from_secs(30);

/// An answer of a node that the rules above don't explain.
type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Debug)]
struct Placed {
    slots: Range<u32>,
    epoch: u64,
    node: usize,
}

#[derive(Debug)]
pub(super) struct Placer {
    cluster: &'static Cluster,
    /// The tables of the checker, which all have the same key numbers.
    checked: Vec<&'static [CheckedKey]>,
    rng: SmallRng,
    /// By their first slot.
    shards: BTreeMap<u32, Placed>,
    /// The end of each node's authority lease, on its own clock.
    terms: [Timestamp; NODES],
    /// The node that has crashed, until it is restarted.
    crashed: Option<usize>,
    tally: Tally,
}

impl Placer {
    pub(super) fn new(
        cluster: &'static Cluster,
        checked: Vec<&'static [CheckedKey]>,
        seed: u64,
    ) -> Self {
        Self {
            cluster,
            checked,
            rng: SmallRng::seed_from_u64(seed),
            shards: BTreeMap::new(),
            terms: [Timestamp::ZERO; NODES],
            crashed: None,
            tally: Tally::new(),
        }
    }

    /// Changes shards for `length`, and longer if some kind of change has not happened by then.
    pub(super) fn run(&mut self, length: Duration, bar: &ProgressBar) -> Outcome {
        for number in 0..self.cluster.slots() / SLOTS_PER_SHARD {
            let first = number * SLOTS_PER_SHARD;
            self.open(first..first + SLOTS_PER_SHARD, 1, number as usize % NODES)?;
        }
        // A change takes two epochs at most. In a long run they are further apart, so that the
        // epochs last.
        let rest = REST.max(length * 4 / self.cluster.node(0).max_epoch() as u32);
        let begun = Instant::now();
        let kinds = [
            Count::Moves,
            Count::Splits,
            Count::Merges,
            Count::NodeCrashes,
        ];
        let mut heartbeat = begun;
        let mut crash = begun + UPTIME;
        while begun.elapsed() < length || kinds.iter().any(|&kind| self.tally[kind] == 0) {
            let now = Instant::now();
            if now >= heartbeat {
                heartbeat = now + HEARTBEAT;
                self.extend_terms();
                bar.set_position(begun.elapsed().as_millis() as u64);
                bar.set_message(format!("{} moves", self.tally[Count::Moves]));
            }
            match self.crashed {
                None if now >= crash => self.crashed = Some(self.rng.random_range(0..NODES)),
                Some(node) if self.has_run_out(node) => {
                    self.take_over(node)?;
                    crash = Instant::now() + UPTIME;
                }
                _ => self.change()?,
            }
            thread::sleep(rest);
        }
        Ok(())
    }

    /// Keeps all shards served until the workers have ended their last calls.
    pub(super) fn serve_until(&mut self, have_ended: impl Fn() -> bool) -> Outcome {
        while self.crashed.is_some() || !have_ended() {
            self.extend_terms();
            if let Some(node) = self.crashed.filter(|node| self.has_run_out(*node)) {
                self.take_over(node)?;
            }
            thread::sleep(REST);
        }
        Ok(())
    }

    /// Checks that nothing is left on the nodes after the last TTL. The workers have ended.
    pub(super) fn finish(mut self, outcome: Outcome, ttl: Duration) -> Tally {
        if let Err(error) = outcome {
            self.tally.unexpected("a change of shards", error);
        }
        let begun = Instant::now();
        for number in 0..NODES {
            let node = self.cluster.node(number);
            while !node.is_empty() && begun.elapsed() < ttl + DRAIN {
                thread::sleep(HEARTBEAT);
            }
            let leases = node.len();
            let waiters = node.waiting();
            if leases + waiters > 0 {
                let detail =
                    format!("node {number} is left with {leases} leases and {waiters} waiters");
                self.tally.violate(Violation::Ghost, detail);
            }
        }
        self.tally
    }

    fn span(&self, shard: &Placed) -> Span {
        self.cluster.span(&shard.slots)
    }

    fn extend_terms(&mut self) {
        (0..NODES).for_each(|node| self.extend_term(node));
    }

    fn extend_term(&mut self, number: usize) {
        if self.crashed != Some(number) {
            let node = self.cluster.node(number);
            self.terms[number] = node.precise_now().saturating_add(TERM);
            node.extend_term(self.terms[number]);
        }
    }

    /// Calls a node that needs its authority for the call. This thread may be stopped for longer
    /// than an authority lease.
    fn with_authority(
        &mut self,
        node: usize,
        call: impl Fn() -> Result<(), ShardError>,
    ) -> Result<(), ShardError> {
        loop {
            self.extend_term(node);
            match call() {
                Err(ShardError::NoAuthority) if self.term_has_ended(node) => {}
                result => return result,
            }
        }
    }

    fn has_run_out(&self, node: usize) -> bool {
        self.cluster.node(node).now() > self.terms[node]
    }

    fn term_has_ended(&self, node: usize) -> bool {
        let soon = self.cluster.node(node).precise_now();
        soon.saturating_add(HEARTBEAT) > self.terms[node]
    }

    fn open(&mut self, slots: Range<u32>, epoch: u64, node: usize) -> Outcome {
        let shard = Placed { slots, epoch, node };
        self.cluster.node(node).open(self.span(&shard), epoch)?;
        self.record(shard);
        Ok(())
    }

    fn record(&mut self, shard: Placed) {
        self.cluster.publish(shard.slots.clone(), shard.node);
        self.shards.insert(shard.slots.start, shard);
    }

    fn take_over(&mut self, crashed: usize) -> Outcome {
        let old = self.cluster.node(crashed);
        let lost = self.shards.values().filter(|shard| shard.node == crashed);
        let lost: Vec<_> = lost.cloned().collect();
        for key in self.checked.iter().copied().flatten() {
            if self.cluster.home_of(key.number) == crashed {
                key.interrupt(|| ());
            }
        }
        self.cluster.restart(crashed)?;
        self.crashed = None;
        for shard in &lost {
            // Thousands of shards take long.
            self.extend_terms();
            let node = self.rng.random_range(0..NODES);
            self.open(shard.slots.clone(), shard.epoch + 1, node)?;
        }
        old.close_all(
            &lost
                .iter()
                .map(|shard| self.span(shard))
                .collect::<Vec<_>>(),
        )?;
        self.tally[Count::NodeCrashes] += 1;
        Ok(())
    }

    fn shard_of(&self, slot: u32) -> Option<Placed> {
        let (_, shard) = self.shards.range(..=slot).next_back()?;
        (shard.slots.contains(&slot) && self.crashed != Some(shard.node)).then(|| shard.clone())
    }

    fn change(&mut self) -> Outcome {
        // With many shards and few keys, most shards have no lease.
        let slot = if self.rng.random_ratio(3, 4) {
            let keys = self.checked[0].len() as u32;
            self.cluster.slot_of(self.rng.random_range(0..keys))
        } else {
            self.rng.random_range(0..self.cluster.slots())
        };
        let Some(shard) = self.shard_of(slot) else {
            return Ok(());
        };
        // The number of shards stays near that of the start.
        let is_crowded = self.shards.len() as u32 > self.cluster.slots() / SLOTS_PER_SHARD;
        match self.rng.random_range(0..10) {
            0..4 => {
                let to = (shard.node + self.rng.random_range(1..NODES)) % NODES;
                self.move_to(shard, to).map(drop)
            }
            4 => self.call_off(shard),
            5 => self.raise_epoch(shard),
            _ if is_crowded => self.merge(&shard),
            _ => self.split(shard),
        }
    }

    /// Returns the shard as it is afterwards. It stays where it is if the other node has crashed.
    fn move_to(&mut self, mut shard: Placed, to: usize) -> Outcome<Placed> {
        if to == shard.node || self.crashed == Some(to) {
            return Ok(shard);
        }
        let source = self.cluster.node(shard.node);
        let target = self.cluster.node(to);
        let epoch = shard.epoch + 1;
        source.freeze(self.span(&shard))?;
        let mut bytes = source.export(self.span(&shard), epoch)?.to_bytes();
        if self.rng.random_ratio(1, 4) {
            // The bytes are on their way, and the workers call the frozen shard.
            thread::sleep(REST);
        }
        let export = Export::from_bytes(&bytes)?;
        self.with_authority(to, || target.import(&export, epoch))?;
        shard.node = to;
        shard.epoch = epoch;
        self.record(shard.clone());
        source.close(self.span(&shard))?;
        self.tally[Count::Moves] += 1;
        self.tally[Count::MovedLeases] += export.len() as u64;
        if self.rng.random_ratio(1, 8) {
            self.expect_refusal("repeated", &target.import(&export, epoch))?;
            let at = self.rng.random_range(0..bytes.len());
            bytes[at] ^= 1 << self.rng.random_range(0..8);
            self.expect_refusal("damaged", &Export::from_bytes(&bytes))?;
        }
        Ok(shard)
    }

    /// Freezes a shard and thaws it. Half of the time an export is made in between, and gets lost.
    fn call_off(&mut self, mut shard: Placed) -> Outcome {
        let node = self.cluster.node(shard.node);
        node.freeze(self.span(&shard))?;
        let mut lost = None;
        if self.rng.random() {
            lost = Some(node.export(self.span(&shard), shard.epoch + 1)?);
            shard.epoch += 2;
        }
        node.thaw(self.span(&shard), shard.epoch)?;
        if let Some(export) = lost {
            self.expect_refusal("stale", &node.import(&export, export.epoch()))?;
        }
        self.record(shard);
        self.tally[Count::CalledOffMoves] += 1;
        Ok(())
    }

    fn expect_refusal<T>(&mut self, kind: &str, answer: &Result<T, ShardError>) -> Outcome {
        if answer.is_ok() {
            return Err(format!("a {kind} export was accepted").into());
        }
        self.tally[Count::RefusedExports] += 1;
        Ok(())
    }

    fn raise_epoch(&mut self, mut shard: Placed) -> Outcome {
        shard.epoch += 1;
        let node = self.cluster.node(shard.node);
        node.raise_epoch(self.span(&shard), shard.epoch)?;
        self.record(shard);
        self.tally[Count::RaisedEpochs] += 1;
        Ok(())
    }

    fn split(&mut self, mut left: Placed) -> Outcome {
        if left.slots.len() < 2 {
            return Ok(());
        }
        left.epoch += 1;
        let mut right = left.clone();
        left.slots.end = self.rng.random_range(left.slots.start + 1..left.slots.end);
        right.slots.start = left.slots.end;
        let node = self.cluster.node(left.node);
        node.split(self.span(&left), self.span(&right), left.epoch)?;
        self.record(left);
        self.record(right);
        self.tally[Count::Splits] += 1;
        Ok(())
    }

    /// Merges a shard with the next one, which moves to the same node first.
    fn merge(&mut self, left: &Placed) -> Outcome {
        let Some(right) = self.shard_of(left.slots.end) else {
            return Ok(());
        };
        let right = self.move_to(right, left.node)?;
        let epoch = left.epoch.max(right.epoch) + 1;
        let node = self.cluster.node(left.node);
        self.extend_term(left.node);
        node.merge(self.span(left), self.span(&right), epoch)?;
        self.shards.remove(&right.slots.start);
        self.record(Placed {
            slots: left.slots.start..right.slots.end,
            epoch,
            node: left.node,
        });
        self.tally[Count::Merges] += 1;
        Ok(())
    }
}
