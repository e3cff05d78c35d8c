//! The nodes, and the directory by which workers find them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use arc_swap::ArcSwap;
use tenure::node::Routing;
use tenure::{BuildError, LockManager, Node};

use crate::stress::args::TICK;

pub(super) const NODES: usize = 3;
/// The slots of a shard at the start.
pub(super) const SLOTS_PER_SHARD: u32 = 4;
/// The most that a node allows.
const EPOCH_BITS: u32 = 24;

/// The state that the workers share with the placer. The directory may be out of date, as a client's cache is.
#[derive(Debug)]
pub(super) struct Cluster {
    nodes: Vec<ArcSwap<Node>>,
    /// For each slot, the number of its node.
    directory: Vec<AtomicUsize>,
}

impl Cluster {
    /// Nodes that have no shards yet.
    pub(super) fn new(shards: u32) -> Result<Self, BuildError> {
        let slots = shards * SLOTS_PER_SHARD;
        let nodes = (0..NODES).map(|_| start(slots).map(ArcSwap::from_pointee));
        Ok(Self {
            nodes: nodes.collect::<Result<_, _>>()?,
            directory: (0..slots).map(|_| AtomicUsize::new(0)).collect(),
        })
    }

    pub(super) fn slots(&self) -> u32 {
        self.directory.len() as u32
    }

    pub(super) fn node(&self, number: usize) -> Arc<Node> {
        self.nodes[number].load_full()
    }

    pub(super) fn slot_of(&self, key: u32) -> u32 {
        let slot = self.nodes[0].load().slot_of(key);
        slot.expect("hashed routing has a slot for every key")
    }

    /// The number of the node that the directory has for a key.
    pub(super) fn home_of(&self, key: u32) -> usize {
        self.directory[self.slot_of(key) as usize].load(SeqCst)
    }

    pub(super) fn publish(&self, slots: Range<u32>, node: usize) {
        for slot in slots {
            self.directory[slot as usize].store(node, SeqCst);
        }
    }

    /// Replaces a node by one that knows nothing. Workers may still be calling the old one.
    pub(super) fn restart(&self, number: usize) -> Result<(), BuildError> {
        self.nodes[number].store(Arc::new(start(self.slots())?));
        Ok(())
    }
}

fn start(slots: u32) -> Result<Node, BuildError> {
    Node::builder("stress", Routing::Hashed { slots })
        .locks(LockManager::builder().tick(TICK))
        .epoch_bits(EPOCH_BITS)
        .with_term()
        .build()
}
