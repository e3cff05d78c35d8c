//! What operators are told about the connections of one node. `node/telemetry.rs` has the names.

use std::ops::Deref;
use std::sync::Arc;

use super::queue::Dropped;
use crate::node::Node;
pub(super) use crate::node::telemetry::ConnectionRefusal;
use crate::node::telemetry::{ConnectionProbe, Unsent};

/// The node's label for its peers, and its probe. The caller of a report holds no lock.
pub(super) struct NetworkEvents {
    pub(super) label: Arc<str>,
    probe: ConnectionProbe,
}

impl NetworkEvents {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            label: node.label().into(),
            probe: ConnectionProbe::new(node.locks.engine().telemetry()),
        }
    }

    pub(super) fn dropped(&self, reason: Dropped) {
        self.probe.unsent(match reason {
            Dropped::NotConnected => Unsent::NotConnected,
            Dropped::QueueFull => Unsent::QueueFull,
            Dropped::TooLong => Unsent::TooLong,
        });
    }

    /// The node has refused a message, which may be of a later version.
    pub(super) fn bad_message(&self) {
        self.probe.unsent(Unsent::Unreadable);
    }
}

impl Deref for NetworkEvents {
    type Target = ConnectionProbe;

    fn deref(&self) -> &ConnectionProbe {
        &self.probe
    }
}
