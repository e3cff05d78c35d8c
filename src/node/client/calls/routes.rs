//! What answers have said about other nodes. It only decides which items travel together, and
//! how soon: the transport finds the node, and a wrong route costs one more request.

use crate::node::wire;
use crate::routing::{Span, SpanMap};

/// With more routes, all are forgotten.
const CAPACITY: usize = 1 << 17;

#[derive(Default)]
pub(super) struct LearnedRoutes {
    /// Nodes by their origins.
    pub(super) nodes: NodesBySpan,
    /// Nodes by the names under which they lead logs.
    pub(super) leaders: NodesBySpan,
}

impl LearnedRoutes {
    /// Takes what a node has said. Returns whether that has changed a leader.
    pub(super) fn learn(
        &mut self,
        node: u64,
        said: &wire::AnnouncedRoutes,
        takes_leaders: bool,
    ) -> bool {
        let mut has_new_leader = false;
        for (span, leader) in said.leaders.iter().filter(|_| takes_leaders) {
            has_new_leader |= self.leaders.learn(span, *leader);
        }
        for span in &said.serves {
            self.nodes.learn(span, node);
        }
        has_new_leader
    }
}

/// Each span with a name of its node.
#[derive(Default)]
pub(super) struct NodesBySpan(SpanMap<u64>);

impl NodesBySpan {
    pub(super) fn at(&self, position: &[u8]) -> Option<u64> {
        Some(self.0.find(position)?.1)
    }

    pub(super) fn to_vec(&self) -> Vec<(Span, u64)> {
        self.0.iter().cloned().collect()
    }

    /// Notes that the node does not serve the position.
    pub(super) fn forget(&mut self, position: &[u8], node: u64) {
        if let Some((span, _)) = self
            .0
            .find(position)
            .filter(|entry| entry.1 == node)
            .cloned()
        {
            self.0.remove(&span);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// False if that is no news.
    fn learn(&mut self, span: &Span, node: u64) -> bool {
        if self
            .0
            .find(span.start())
            .is_some_and(|known| known.1 == node && known.0.contains(span))
        {
            return false;
        }
        if self.0.len() >= CAPACITY {
            self.0 = SpanMap::default();
        }
        self.0.take(span, |other, _| *other);
        self.0.insert(span.clone(), node);
        true
    }
}
