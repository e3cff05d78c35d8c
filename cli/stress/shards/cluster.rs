//! The nodes, and the directory by which workers find them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tenure::node::{Forwarded, NodeBuilder, Routing, Span};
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
    /// The coordinator of all transactions across nodes.
    client: Node,
    /// For each slot, the number of its node.
    directory: Vec<AtomicUsize>,
    /// With transactions, shards are ranges of keys, and a slot stands for so many keys.
    width: Option<u32>,
    options: Options,
}

/// The options that the nodes and the client share.
#[derive(Debug)]
struct Options {
    routing: Routing,
    prevention: Option<Prevention>,
}

impl Options {
    fn builder(&self) -> NodeBuilder {
        let mut locks = LockManager::builder().tick(TICK);
        if let Some(prevention) = self.prevention {
            locks = locks.deadlock_prevention(prevention);
        }
        let builder = Node::builder("stress", self.routing).locks(locks);
        builder.epoch_bits(EPOCH_BITS)
    }

    fn start(&self) -> Result<Node, BuildError> {
        self.builder().with_term().build()
    }
}

impl Cluster {
    /// Nodes that have no shards yet.
    pub(super) fn new(args: &Args, shards: u32, seed: u64) -> Result<&'static Self, BuildError> {
        let slots = shards * SLOTS_PER_SHARD;
        let prevention = [Prevention::WaitDie, Prevention::WoundWait][(seed % 2) as usize];
        let options = Options {
            routing: args
                .mode
                .map_or(Routing::Hashed { slots }, |_| Routing::Ranges),
            prevention: args.mode.map(|_| prevention),
        };
        let start = |_| options.start().map(ArcSwap::from_pointee);
        let cluster = &*Box::leak(Box::new(Self {
            nodes: (0..NODES).map(start).collect::<Result<_, _>>()?,
            client: options.builder().coordinating().build()?,
            directory: (0..slots).map(|_| AtomicUsize::new(0)).collect(),
            width: args.mode.map(|_| args.keys().div_ceil(slots).max(2)),
            options,
        }));
        // The client retries a call that is lost.
        let deliver = |call| _ = cluster.deliver(call);
        cluster.client.forward_with(STUCK, deliver);
        Ok(cluster)
    }

    /// Takes a call of the client to the node in the directory, on the caller's thread.
    fn deliver(&self, call: Forwarded) -> Option<()> {
        let (start, _) = call.span().as_keys()?;
        let row = u64::from_be_bytes(*start.first_chunk()?);
        let slot = self.slot_of(row.try_into().ok()?);
        let node = self.node(self.directory.get(slot as usize)?.load(SeqCst));
        let bytes = call.bytes().to_vec();
        let reply = move |answer: Vec<u8>| _ = call.answer(&answer);
        node.receive_with(&bytes, reply).ok()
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

    pub(super) fn client(&self) -> &Node {
        &self.client
    }

    /// The time until the first authority lease ends.
    pub(super) fn shortest_term(&self) -> Duration {
        let left = |node: &ArcSwap<Node>| node.load().term_left().unwrap_or_default();
        self.nodes.iter().map(left).min().unwrap_or_default()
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
    pub(super) fn restart(&self, number: usize) -> Result<(), BuildError> {
        self.nodes[number].store(Arc::new(self.options.start()?));
        Ok(())
    }
}

/// Each node has a clock of its own, so the checker goes by real time.
impl Clock for Cluster {
    /// That of the clock that lags most. Besides, each node rounds a deadline to its own ticks.
    fn lag(&self, _: Option<Timestamp>, _: Instant) -> Duration {
        let lag = |node: &Node| {
            let lagging = node.now();
            node.precise_now().saturating_duration_since(lagging)
        };
        let of_nodes = self.nodes.iter().map(|node| lag(&node.load()));
        of_nodes.fold(lag(&self.client), Duration::max) + 2 * TICK
    }
}
