//! Nodes on one manual clock, each with its observer.

use std::time::Duration;

use tenure::node::{Node, NodeBuilder, Routing};
use tenure::{Builder, ManualClock};
use tenure_test_support::setup::{ms, on};

use super::observer::Observer;

pub(super) const TTL: Duration = Duration::from_secs(600);
/// What the lists of an observer are compared with when they have to be empty.
pub(super) const NOTHING: [&str; 0] = [];

#[derive(Default)]
pub(super) struct World {
    clock: ManualClock,
    nodes: Vec<Node>,
}

impl World {
    pub(super) fn locks(&self) -> Builder {
        on(&self.clock)
    }

    /// A node with 16 slots, whose guards are local.
    pub(super) fn node(&mut self, label: &str) -> (Node, Observer) {
        self.node_with(label, NodeBuilder::grant_before_durable)
    }

    pub(super) fn node_with(
        &mut self,
        label: &str,
        options: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> (Node, Observer) {
        let observer = Observer::new(label);
        let builder = Node::builder("bank", Routing::Hashed { slots: 16 }).locks(self.locks());
        let node = observer.build(|label| options(builder).label(label).build().unwrap());
        self.nodes.push(node.clone());
        (node, observer)
    }

    /// Lets so many milliseconds pass. It runs `each_step` after each ten.
    pub(super) fn pass_with(&self, millis: u64, mut each_step: impl FnMut()) {
        for _ in 0..millis / 10 {
            self.clock.advance(ms(10));
            for node in &self.nodes {
                node.advance();
            }
            each_step();
        }
    }

    pub(super) fn pass(&self, millis: u64) {
        self.pass_with(millis, || ());
    }
}
