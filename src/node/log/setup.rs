//! The parts of a replica that never change.

use std::time::Duration;

use super::entry::{Body, Message, PeerLog, ReplicaEntry};
use super::format;
use super::proposal::Proposal;
use super::state::ReplicatedState;
use crate::node::telemetry::Telemetry;
use crate::node::{JournalHandle, Node};
use crate::routing::Span;
use crate::types::Epoch;

pub(super) struct Setup {
    pub(super) node: Node,
    pub(super) journal: JournalHandle,
    pub(super) id: u64,
    /// The shards that the log begins with, in their order.
    pub(super) spans: Vec<Span>,
    /// No proposal has this index, or a lower one.
    pub(super) after_index: u64,
    pub(super) above_epoch: Option<Epoch>,
    pub(super) base_timeout: Duration,
    /// A shard with fewer tokens left gets a higher epoch.
    pub(super) token_reserve: u64,
}

impl Setup {
    #[inline(never)]
    pub(super) fn whole(&self) -> Span {
        self.node.routing.whole()
    }

    #[inline]
    pub(super) fn telemetry(&self) -> &Telemetry {
        self.node.locks.engine().telemetry()
    }

    pub(super) fn proposal(&self, body: Body<'_>) -> Proposal {
        self.proposal_for(self.id, body)
    }

    /// A proposal for another log.
    pub(super) fn message(
        &self,
        state: &ReplicatedState,
        to: u64,
        message: Message<'_>,
    ) -> Proposal {
        let from = PeerLog {
            id: self.id,
            identity: state.identity,
        };
        self.proposal_for(to, Body::Message(from, message))
    }

    fn proposal_for(&self, log: u64, body: Body<'_>) -> Proposal {
        let bytes = format::write_entry(&self.node, &ReplicaEntry { log, body });
        Proposal { log, bytes }
    }

    /// Tells the node what the log knows about the span.
    pub(super) fn publish(&self, state: &ReplicatedState, span: &Span) {
        self.node.logs.update(self.id, state, span);
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        self.journal.resign();
        self.node.logs.remove(self.id, &self.spans);
    }
}
