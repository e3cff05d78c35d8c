//! The options of a log's replica.

use std::time::Duration;

use super::LogReplica;
use super::error::LogError;
use super::proposal::TIMEOUT;
use super::replica::ReplicaCore;
use super::setup::Setup;
use super::shared::SharedReplica;
use crate::node::{JournalHandle, Node};
use crate::routing::{ShardError, ShardState, Span};
use crate::types::Epoch;

/// The options of a [`LogReplica`], made by [`LogReplica::builder`].
#[must_use = "a builder does nothing until `build`"]
#[derive(Debug)]
pub struct LogBuilder {
    node: Node,
    id: u64,
    spans: Vec<Span>,
    base_timeout: Duration,
    after_index: u64,
    above_epoch: Option<Epoch>,
    pub(super) token_reserve: u64,
}

impl LogBuilder {
    pub(super) fn new(node: &Node, id: u64) -> Self {
        Self {
            node: node.clone(),
            id,
            spans: vec![],
            base_timeout: Duration::from_secs(1),
            after_index: 0,
            above_epoch: None,
            token_reserve: node.token_reserve(),
        }
    }

    /// Sets the shards that the log begins with. Default: none, for a log that gets its shards by
    /// [moves](LogReplica::move_to).
    ///
    /// Pass the same ones on each replica and at each start, whatever has become of them. A claim
    /// adds only the keys that the log has never had.
    ///
    /// No other log may begin with any of these keys. A node refuses that among its own replicas
    /// with [`OtherLog`](LogError::OtherLog), and among those of its peers on the
    /// [network](crate::manual::network) with [`RivalLog`](LogError::RivalLog).
    pub fn shards(mut self, spans: impl IntoIterator<Item = impl Into<Span>>) -> Self {
        self.spans = spans.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the *base timeout*: the time within which your log commits an entry, even on a bad day.
    /// Default: 1 s. It counts as 1 ms at least and a day at most, on the node's clock. No value is
    /// unsafe. A low one causes needless failovers, and a high one slow failovers.
    ///
    /// | after so many times the base timeout | |
    /// |---|---|
    /// | a quarter, and then up to 4 | a proposal is retried, within a budget of the node |
    /// | 1 or more | an idle log with locks gets an entry with the time |
    /// | 2 | an [elected](LogReplica::elected) replica takes over from a silent leader |
    /// | 3 | a [hand-over](LogReplica::hand_over) is taken back |
    /// | 10 | waits fail, and a leader without a commit closes its shards |
    ///
    /// The replica measures its commits. On a [slow log](LogReplica#slow-logs), it waits longer
    /// before it retries, takes over or gives up.
    pub fn patience(mut self, timeout: Duration) -> Self {
        self.base_timeout = timeout.clamp(Duration::from_millis(1), Duration::from_hours(24));
        self
    }

    /// Begins after that index, for a log that is older than its locks. Default: 0.
    ///
    /// This is a constant of the log: no entry up to there may be a proposal. It is not the index
    /// that you have applied before a restart. For that, [`install`](LogReplica::install) a
    /// snapshot.
    pub fn after_index(mut self, index: u64) -> Self {
        self.after_index = index;
        self
    }

    /// Lets the [shards](Self::shards) begin above that epoch, so that their tokens are above those
    /// from before this log. Pass the highest epoch that you have ever given one of them, or more.
    ///
    /// Some [stored logs](crate::manual::upgrades#the-log-of-a-journal) need it at each start.
    /// Without it, their replica fails with [`UnknownEpoch`](LogError::UnknownEpoch).
    pub fn above_epoch(mut self, epoch: u64) -> Self {
        self.above_epoch = Some(Epoch(epoch));
        self
    }

    /// Builds the replica. It has applied nothing, and is not elected.
    ///
    /// # Errors
    ///
    /// - [`Duplicate`](LogError::Duplicate) and [`OtherLog`](LogError::OtherLog) if another replica
    ///   on the node was given that id, or one of the keys.
    /// - [`Unjournaled`](LogError::Unjournaled) if the node has a shard without a journal.
    /// - [`Shard`](LogError::Shard) if a span or the epoch is out of range, two spans overlap, or
    ///   the node is that of a cluster.
    pub fn build(mut self) -> Result<LogReplica, LogError> {
        let node = self.node.changer(&[])?;
        node.check_epoch(
            self.above_epoch.unwrap_or(Epoch::NONE).saturating_add(1),
            Epoch::NONE,
        )?;
        for span in &self.spans {
            self.node.routing.check(span)?;
        }
        self.spans.sort_unstable();
        for pair in self.spans.windows(2) {
            if pair[0].overlaps(&pair[1]) {
                return Err(ShardError::bad_span(&pair[1], "it overlaps another one").into());
            }
        }
        // Beside a replica, no such shard can have opened.
        if self.node.logs.is_empty() {
            let map = node.routes.map();
            let mut served = map
                .iter()
                .filter(|record| record.gate.state() != ShardState::Closed);
            if let Some(record) = served.find(|record| record.journal.is_none()) {
                return Err(LogError::Unjournaled {
                    span: record.span.clone(),
                });
            }
        }
        let journal = JournalHandle::new(&self.node);
        journal.log().set_chained();
        journal.log().set_timeout(self.base_timeout * TIMEOUT);
        journal
            .log()
            .let_flushes_commit_from(crate::Timestamp::ZERO);
        journal.log().set_least_pause(self.base_timeout);
        self.node.logs.add(self.id, &self.spans)?;
        self.node.start_coordinating();
        let setup = Setup {
            node: self.node,
            journal,
            id: self.id,
            spans: self.spans,
            after_index: self.after_index,
            above_epoch: self.above_epoch,
            base_timeout: self.base_timeout,
            token_reserve: self.token_reserve,
        };
        let mut replica = ReplicaCore::default();
        replica.state.applied = self.after_index;
        let shared = SharedReplica::new(setup, replica);
        shared.setup.node.logs.attach(&shared);
        // Only now, so that no announcement of a peer is missed in between.
        shared.with(ReplicaCore::check_rivals);
        Ok(LogReplica(shared))
    }
}
