//! The nodes, and the directory by which workers find them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tenure::node::{Forwarded, Routing, Span};
use tenure::{BuildError, LockManager, Node, Prevention, Timestamp};

use crate::stress::args::{Args, TICK};
use crate::stress::checker::Clock;
use crate::stress::ranges::STUCK;

pub(super) const NODES: usize = 3;
/// The slots of a shard at the start.
pub(super) const SLOTS_PER_SHARD: u32 = 4;
/// The most that a node allows.
const EPOCH_BITS: u32 = 24;

/// The state that the workers share with the placer. The directory may be out of date, as a
/// client's cache is.
#[derive(Debug)]
pub(super) struct Cluster {
    nodes: Vec<ArcSwap<Node>>,
    /// For each slot, the number of its node.
    directory: Vec<AtomicUsize>,
    /// With transactions, shards are ranges of keys, and a slot stands for so many keys.
    width: Option<u32>,
    prevention: Prevention,
}

impl Cluster {
    /// Nodes that have no shards yet.
    pub(super) fn new(args: &Args, shards: u32, seed: u64) -> Result<&'static Self, BuildError> {
        let slots = shards * SLOTS_PER_SHARD;
        let mut cluster = Self {
            nodes: vec![],
            directory: (0..slots).map(|_| AtomicUsize::new(0)).collect(),
            width: args.mode.map(|_| args.keys().div_ceil(slots).max(2)),
            prevention: [Prevention::WaitDie, Prevention::WoundWait][(seed % 2) as usize],
        };
        for _ in 0..NODES {
            cluster.nodes.push(ArcSwap::from_pointee(cluster.start()?));
        }
        let cluster = &*Box::leak(Box::new(cluster));
        (0..NODES).for_each(|number| cluster.connect(&cluster.node(number)));
        Ok(cluster)
    }

    /// Makes a node forward its calls to the node in the directory, on the caller's thread.
    fn connect(&'static self, node: &Arc<Node>) {
        let sender = Arc::downgrade(node);
        let deliver = move |call: Forwarded| {
            let slot = self.directory.get(self.first_slot(call.span())? as usize)?;
            let answer = self.node(slot.load(SeqCst)).receive(call.bytes()).ok()??;
            sender.upgrade()?.receive(&answer).ok()
        };
        // The node retries a call that is lost.
        node.forward_with(STUCK, move |call| drop(deliver(call)));
    }

    fn first_slot(&self, span: &Span) -> Option<u32> {
        let Some((start, _)) = span.as_keys() else {
            return span.as_slots().map(|slots| slots.start);
        };
        Some(self.slot_of(u64::from_be_bytes(*start.first_chunk()?).try_into().ok()?))
    }

    fn start(&self) -> Result<Node, BuildError> {
        let locks = LockManager::builder().tick(TICK);
        let slots = self.slots();
        let (routing, locks) = match self.width {
            Some(_) => (Routing::Ranges, locks.deadlock_prevention(self.prevention)),
            None => (Routing::Hashed { slots }, locks),
        };
        let builder = Node::builder("stress", routing).locks(locks);
        builder.epoch_bits(EPOCH_BITS).with_term().build()
    }

    pub(super) fn span(&self, slots: &Range<u32>) -> Span {
        let key = |slot, width| (u64::from(slot) * u64::from(width)).to_be_bytes();
        match self.width {
            Some(width) => Span::keys(key(slots.start, width), key(slots.end, width)),
            None => Span::slots(slots.clone()),
        }
    }

    pub(super) fn slots(&self) -> u32 {
        self.directory.len() as u32
    }

    pub(super) fn node(&self, number: usize) -> Arc<Node> {
        self.nodes[number].load_full()
    }

    pub(super) fn slot_of(&self, key: u32) -> u32 {
        let slot = self.width.map(|width| key / width);
        let slot = slot.or_else(|| self.nodes[0].load().slot_of(key));
        slot.expect("hashed routing has a slot for every key")
    }

    /// The number of the node that the directory has for a key.
    pub(super) fn home_of(&self, key: u32) -> usize {
        self.directory[self.slot_of(key) as usize].load(SeqCst)
    }

    /// That node.
    pub(super) fn home(&self, key: u32) -> Arc<Node> {
        self.node(self.home_of(key))
    }

    pub(super) fn publish(&self, slots: Range<u32>, node: usize) {
        for slot in slots {
            self.directory[slot as usize].store(node, SeqCst);
        }
    }

    /// Replaces a node by one that knows nothing. Workers may still be calling the old one.
    pub(super) fn restart(&'static self, number: usize) -> Result<(), BuildError> {
        let node = Arc::new(self.start()?);
        self.connect(&node);
        self.nodes[number].store(node);
        Ok(())
    }
}

/// Each node has a clock of its own, so the checker goes by real time.
impl Clock for Cluster {
    /// That of the clock that lags most. Besides, each node rounds a deadline to its own ticks.
    fn lag(&self, _: Option<Timestamp>, _: Instant) -> Duration {
        let lag = |node: &ArcSwap<Node>| {
            let node = node.load();
            let lagging = node.now();
            node.precise_now().saturating_duration_since(lagging)
        };
        self.nodes.iter().map(lag).max().unwrap_or_default() + 2 * TICK
    }
}
