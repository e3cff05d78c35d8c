//! Chooses the departing shards that a member freezes together: a *batch*.
//!
//! No shard of a batch is served until all are exported. So a batch is bounded by its locks, and
//! the next one waits until the targets serve it. The other departing shards stay open meanwhile.
//!
//! Each freeze reads the node's whole table. So the bound grows with the node's locks: with a fixed
//! one, a spread would take quadratic time.

use super::shared::SharedMember;
use crate::Timestamp;
use crate::node::cluster::SessionId;
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::{MapRecord, ShardPhase};
use crate::node::{Node, Span};
use crate::types::{Epoch, SlabMap};

/// A batch may have the node's locks divided by this.
const BATCHES_PER_NODE: usize = 30;

/// A batch may always have so many locks. They take less time than the calls of the store do.
const SMALL_BATCH: usize = 4096;

#[derive(Default)]
pub(super) struct Pacing {
    /// The most locks of the node since the moves began. Its table shrinks only later.
    node_locks: usize,
    /// The locks of the shards that are about to leave, when they were counted.
    counts: SlabMap<Span, usize>,
    in_transit: Vec<Transit>,
}

/// A shard that was frozen here, and that its target does not serve yet.
struct Transit {
    span: Span,
    epoch: Epoch,
    locks: usize,
    /// From then on it holds up no other shard. A hook may take any time.
    overdue: Timestamp,
}

impl Pacing {
    /// The first of the `waiting` shards, as far as they may be frozen now. A shard above the bound
    /// is a batch by itself.
    pub(super) fn next_batch(
        &mut self,
        shared: &SharedMember,
        map: &Map,
        session: SessionId,
        waiting: &[&MapRecord],
    ) -> Vec<Span> {
        let node = &shared.node;
        let now = shared.node.precise_now();
        (self.in_transit).retain(|transit| now < transit.overdue && transit.is_under_way(map));
        if waiting.is_empty() {
            if outgoing(map, session).next().is_none() {
                self.node_locks = 0;
                self.counts.clear();
            }
            return Vec::new();
        }
        self.node_locks = self.node_locks.max(node.len());
        let bound = SMALL_BATCH.max(self.node_locks / BATCHES_PER_NODE);
        let mut total: usize = self.in_transit.iter().map(|transit| transit.locks).sum();
        // Otherwise each shard that arrives would cause a freeze.
        if total > bound / 2 {
            return Vec::new();
        }
        if self.node_locks > bound
            && !waiting
                .iter()
                .all(|record| self.counts.contains_key(&record.span))
        {
            self.count(node, outgoing(map, session));
        }
        let mut batch = Vec::new();
        for &MapRecord { span, epoch, .. } in waiting {
            let locks = self.counts.get(span).copied().unwrap_or(0);
            let is_alone = total == 0 && batch.is_empty();
            total += locks;
            if total > bound && !is_alone {
                break;
            }
            self.counts.remove(span);
            self.in_transit.push(Transit {
                span: span.clone(),
                epoch: *epoch,
                locks,
                overdue: now.saturating_add(shared.term),
            });
            batch.push(span.clone());
        }
        batch
    }

    /// Reads the table once for all these shards. A key with several holders counts once.
    fn count<'m>(&mut self, node: &Node, records: impl Iterator<Item = &'m MapRecord>) {
        let mut spans = Vec::new();
        for record in records {
            spans.push(record.span.clone());
        }
        let locks = node.handler().sizes(&spans);
        self.counts = spans.into_iter().zip(locks).collect();
    }
}

impl Transit {
    fn is_under_way(&self, map: &Map) -> bool {
        map.shards
            .get(&self.span)
            .is_some_and(|record| match record.phase {
                ShardPhase::Departing(_) => record.epoch == self.epoch,
                ShardPhase::Arriving(_) | ShardPhase::Opening => {
                    record.epoch == self.epoch + 1 && !map.is_orphan(record)
                }
                _ => false,
            })
    }
}

/// The shards that the session is asked to hand over, in the order of their spans.
fn outgoing(map: &Map, session: SessionId) -> impl Iterator<Item = &MapRecord> {
    map.shards.unsettled().filter(move |record| {
        record.owner == session
            && matches!(
                record.phase,
                ShardPhase::Offered(_) | ShardPhase::Departing(_)
            )
    })
}
