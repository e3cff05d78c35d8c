//! Three nodes that forward calls to each other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tenure::Builder;
use tenure::node::Forwarded;

use super::*;

/// Each call goes to all nodes, and twice: so each test also shows that a duplicate or misrouted
/// call does no harm.
pub(crate) struct Net {
    pub(crate) clock: ManualClock,
    wire: Arc<Wire>,
    epoch: AtomicU64,
}

struct Wire {
    nodes: [Node; 3],
    is_cut: AtomicBool,
    sent: Mutex<Vec<Forwarded>>,
}

impl Wire {
    fn deliver(&self, call: &Forwarded) {
        for to in self.nodes.iter().chain(&self.nodes) {
            let answer = to.receive(call.bytes()).unwrap().expect("it is a call");
            for node in &self.nodes {
                assert_eq!(node.receive(&answer), Ok(None));
            }
        }
    }
}

impl Net {
    /// The first node has that shard.
    pub(crate) fn new(routing: Routing, shard: impl Into<Span>) -> Self {
        Self::with(routing, shard, |locks| locks)
    }

    pub(crate) fn with(
        routing: Routing,
        shard: impl Into<Span>,
        options: fn(Builder) -> Builder,
    ) -> Self {
        let net = Self::closed(routing, options);
        net[0].open(shard, 1).unwrap();
        net
    }

    /// No node has a shard.
    pub(crate) fn closed(routing: Routing, options: fn(Builder) -> Builder) -> Self {
        Self::of(|clock| {
            Node::builder("test", routing)
                .locks(options(LockManager::builder().clock(clock.clone())))
        })
    }

    pub(crate) fn of(node: impl Fn(&ManualClock) -> tenure::node::NodeBuilder) -> Self {
        let clock = ManualClock::new();
        let wire = Arc::new(Wire {
            nodes: [(); 3].map(|()| node(&clock).build().unwrap()),
            is_cut: AtomicBool::new(false),
            sent: Mutex::default(),
        });
        for node in &wire.nodes {
            let wire = Arc::downgrade(&wire);
            node.forward_with(Duration::ZERO, move |call| {
                if let Some(wire) = wire.upgrade() {
                    wire.sent.lock().unwrap().push(call.clone());
                    if !wire.is_cut.load(Ordering::Relaxed) {
                        wire.deliver(&call);
                    }
                }
            });
        }

        let epoch = AtomicU64::new(10);
        Self { clock, wire, epoch }
    }

    pub(crate) fn hand_over(&self, shard: impl Into<Span>, from: usize, to: usize) {
        move_shard(
            &self[from],
            &self[to],
            shard,
            self.epoch.fetch_add(1, Ordering::Relaxed),
        );
    }

    /// Loses all calls, or no longer.
    pub(crate) fn cut(&self, is_cut: bool) {
        self.wire.is_cut.store(is_cut, Ordering::Relaxed);
    }

    pub(crate) fn sent(&self) -> Vec<Forwarded> {
        self.wire.sent.lock().unwrap().clone()
    }

    /// Delivers all calls again that were ever sent.
    pub(crate) fn replay(&self) {
        self.sent().iter().for_each(|call| self.wire.deliver(call));
    }

    /// Lets that many seconds pass, and calls `each` after each.
    pub(crate) fn pass(&self, seconds: u32, mut each: impl FnMut()) {
        for _ in 0..seconds {
            self.clock.advance(SECOND);
            self.wire.nodes.iter().for_each(|node| _ = node.advance());
            each();
        }
    }

    /// The number of locks on each node.
    pub(crate) fn lens(&self) -> [usize; 3] {
        self.wire.nodes.each_ref().map(|node| node.len())
    }
}

impl std::ops::Index<usize> for Net {
    type Output = Node;

    fn index(&self, at: usize) -> &Node {
        &self.wire.nodes[at]
    }
}
