//! What replies have said about other nodes. It only decides which items travel together, and
//! how soon: the transport finds the node, and a wrong route costs one more request.

use crate::node::wire::{Reply, Verdict};
use crate::routing::{Span, SpanMap};

/// With more routes, all are forgotten.
const CAPACITY: usize = 1 << 17;

#[derive(Default)]
pub(super) struct Routes {
    /// Nodes by their origins.
    pub(super) nodes: Names,
    /// Nodes by the names under which they lead logs.
    pub(super) leaders: Names,
}

impl Routes {
    /// Takes the routes of a reply.
    pub(super) fn learn(&mut self, reply: &Reply) {
        let (Some(node), Some(said)) = (reply.node, &reply.routes) else {
            return;
        };
        // A deposed leader names itself.
        if !reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Later))
        {
            for (span, leader) in &said.leaders {
                self.leaders.learn(span, *leader);
            }
        }
        for span in &said.serves {
            self.nodes.learn(span, node);
        }
    }
}

/// Each span with a name of its node.
#[derive(Default)]
pub(super) struct Names(SpanMap<u64>);

impl Names {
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

    pub(super) fn learn(&mut self, span: &Span, node: u64) {
        if self
            .0
            .find(span.start())
            .is_some_and(|known| known.1 == node && known.0.contains(span))
        {
            return;
        }
        if self.0.len() >= CAPACITY {
            self.0 = SpanMap::default();
        }
        self.0.take(span, |other, _| *other);
        self.0.insert(span.clone(), node);
    }
}
