//! Logs and counts the failures of a member's Raft node.

use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;

use crate::node::Node;
use crate::raft::{Observer, Task};

pub(super) struct Reporter {
    label: Box<str>,
    /// The last failure of a call to another member that was logged.
    pub(super) of_peer: Mutex<Option<String>>,
}

impl Reporter {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            label: node.label().into(),
            of_peer: Mutex::default(),
        }
    }
}

impl Observer for Reporter {
    fn count(&self, _: Task) {}

    fn fail(&self, task: Task, what: &dyn Display) {
        self.count(task);
        if task == Task::Peer {
            *self.of_peer.lock() = Some(what.to_string());
        }
        tracing::warn!(target: "tenure", node = &*self.label, "{what}");
    }

    fn synced(&self, _: Duration) {}
}
