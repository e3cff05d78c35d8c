//! Logs the failures of a member's Raft node, and reports its metrics.

use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::node::Node;
use crate::node::telemetry::GroupProbe;
use crate::raft::{POLL_INTERVAL, RaftMember, RaftObserver, RaftTask};

pub(super) struct GroupReporter {
    label: Box<str>,
    probe: GroupProbe,
    /// The last failure of a call to another member that was logged.
    pub(super) of_peer: Mutex<Option<String>>,
}

impl GroupReporter {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            label: node.label().into(),
            probe: GroupProbe::new(node.label()),
            of_peer: Mutex::default(),
        }
    }

    /// Keeps the gauges current. They are 0 once this is dropped.
    pub(super) async fn follow(&self, member: &RaftMember) {
        scopeguard::defer!(self.probe.close());
        if cfg!(feature = "metrics") {
            loop {
                self.probe.sample(member);
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

impl RaftObserver for GroupReporter {
    fn count(&self, task: RaftTask) {
        self.probe.failed(task);
    }

    fn fail(&self, task: RaftTask, what: &dyn Display) {
        self.count(task);
        if task == RaftTask::Peer {
            *self.of_peer.lock() = Some(what.to_string());
        }
        tracing::warn!(target: "tenure", node = &*self.label, "{what}");
    }

    fn synced(&self, time: Duration) {
        self.probe.synced(time);
    }
}
