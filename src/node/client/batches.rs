//! One call in the background for the items of many holders or shards. Each node has a call of its
//! own, so a slow one holds up no other.

use std::ops::Range;

use super::Coordinator;
use super::calls::CallArguments;
use super::calls::ItemOutcome;
use crate::node::wire::{RequestItem, RequestOp};
use crate::sync::Arc;

/// The items for one node. A `T` says what some of them stand for.
pub(super) struct NodeBatch<T> {
    node: Option<u64>,
    entries: Vec<(T, Range<usize>)>,
    items: Vec<RequestItem>,
}

/// The outcomes of a batch.
pub(super) struct BatchOutcomes<'a, T> {
    entries: &'a [(T, Range<usize>)],
    items: &'a [RequestItem],
    outcomes: &'a [ItemOutcome],
    /// Otherwise the call timeout of a renewal has passed, and these are the outcomes so far.
    pub(super) is_final: bool,
}

impl<T> BatchOutcomes<'_, T> {
    pub(super) fn each(&self) -> impl Iterator<Item = (&T, &[RequestItem], &[ItemOutcome])> {
        (self.entries.iter())
            .map(|(entry, own)| (entry, &self.items[own.clone()], &self.outcomes[own.clone()]))
    }
}

impl<T: Send + Sync + 'static> NodeBatch<T> {
    /// Sorts the entries by the node that is likely to have their first item.
    pub(super) fn for_each_node(
        coordinator: &Coordinator,
        entries: impl IntoIterator<Item = (T, Vec<RequestItem>)>,
    ) -> Vec<Self> {
        // In the order of their first entries: origins are random, and a simulation has to replay.
        let mut batches: Vec<Self> = vec![];
        for (entry, mut items) in entries {
            let Some(first) = items.first() else { continue };
            let node = coordinator.node_at(first.target.place.start());
            let at = batches.iter().position(|batch| batch.node == node);
            let at = at.unwrap_or_else(|| {
                batches.push(Self {
                    node,
                    entries: vec![],
                    items: vec![],
                });
                batches.len() - 1
            });
            let batch = &mut batches[at];
            let first = batch.items.len();
            batch.items.append(&mut items);
            batch.entries.push((entry, first..batch.items.len()));
        }
        batches
    }

    /// Calls `take` with the final answers, and before that if a renewal is overdue.
    pub(super) fn send(
        self,
        coordinator: &Arc<Coordinator>,
        op: RequestOp,
        take: impl Fn(&Arc<Coordinator>, &BatchOutcomes<'_, T>) + Send + Sync + 'static,
    ) {
        let order = CallArguments {
            timeout: coordinator.timeout_for(&op),
            op,
            earlier: None,
            items: self.items,
            cleans_up_since: None,
        };
        let entries = self.entries;
        let take = move |coordinator: &Arc<_>,
                         items: &[RequestItem],
                         outcomes: &[ItemOutcome],
                         is_final| {
            let answers = BatchOutcomes {
                entries: &entries,
                items,
                outcomes,
                is_final,
            };
            take(coordinator, &answers);
        };
        let take = Arc::new(take);
        let early = Arc::clone(&take);
        coordinator.begin_heartbeat(
            order,
            move |coordinator, items, outcomes| early(coordinator, items, outcomes, false),
            move |coordinator, items, outcomes| take(coordinator, &items, &outcomes, true),
        );
    }
}
