//! Sorts the items of a call into one batch for each node.

use smallvec::SmallVec;

use super::{Calls, Moment};
use crate::node::wire::{Digest, Indexes, LockSummary, MOST_BYTES, MOST_ITEMS, RequestItem};
use crate::types::SharedSort;

/// No less than the bytes of a summary.
const SUMMARY_SIZE: usize = 48;

/// How the items of a batch travel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    Summaries,
    Items,
}

/// The items of one request.
pub(super) struct PackedRequest {
    /// The origin of their node, if it is known.
    pub(super) node: Option<u64>,
    pub(super) form: Form,
    /// Their indexes in the call.
    pub(super) members: Indexes,
    /// The number of its items or summaries.
    pub(super) count: usize,
    /// No less than the size of those in a message.
    pub(super) bytes: usize,
}

impl PackedRequest {
    /// The members for which each of its items or summaries stands.
    #[inline]
    pub(super) fn parts(&self, items: &[RequestItem]) -> impl Iterator<Item = &[usize]> {
        self.members.chunk_by(|&one, &next| {
            self.form == Form::Summaries && (self.count == 1 || items[one].id == items[next].id)
        })
    }
}

impl Calls {
    /// Packs the `chosen` items, in no shorter form than `least`.
    pub(super) fn pack(
        &self,
        items: &[RequestItem],
        chosen: impl Iterator<Item = usize>,
        least: Form,
        moment: Moment<'_>,
        batches: &mut SmallVec<PackedRequest, 4>,
    ) {
        for index in chosen {
            let item = &items[index];
            let (node, form) = match (item.seen, least) {
                (Some(seen), Form::Summaries) => (Some(seen.node), Form::Summaries),
                _ => (self.destination(item, moment), Form::Items),
            };
            let bytes = if form == Form::Summaries {
                SUMMARY_SIZE
            } else {
                item.size()
            };
            let newest = batches
                .iter_mut()
                .rfind(|batch| batch.node == node && batch.form == form);
            match newest {
                // One summary stands for all locks of its holder on the node, so a further lock
                // adds no bytes. If a full request divided them, neither digest would match the
                // node's records.
                Some(batch)
                    if form == Form::Summaries
                        && batch
                            .members
                            .last()
                            .is_some_and(|&before| items[before].id == item.id) =>
                {
                    batch.members.push(index);
                }
                Some(batch) if batch.bytes + bytes <= MOST_BYTES && batch.count < MOST_ITEMS => {
                    batch.count += 1;
                    batch.bytes += bytes;
                    batch.members.push(index);
                }
                _ => batches.push(PackedRequest {
                    node,
                    form,
                    members: Indexes::from(&[index]),
                    count: 1,
                    bytes,
                }),
            }
        }
        // Summaries go first. A commit or an abort by name ends the holder's records on its node. A
        // summary that came after it would not match them any more, and its locks would take a
        // second round trip.
        if batches.len() > 1 {
            batches.order_by_key(|batch| batch.form);
        }
    }

    /// The node of an item that travels by its name.
    fn destination(&self, item: &RequestItem, moment: Moment<'_>) -> Option<u64> {
        let position = item.target.place.start();
        if moment.node.has_shard_at(position) {
            return Some(self.identity.origin);
        }
        // An answer may have named this node for a shard that has left since.
        (self.routes.nodes.at(position)).filter(|&node| node != self.identity.origin)
    }
}

/// The summary of these items, which have one holder and are in the order of their steps.
pub(super) fn summarize(items: &[RequestItem], members: &[usize]) -> LockSummary {
    let first = &items[members[0]];
    let mut summary = LockSummary {
        id: first.id,
        ttl: first.ttl,
        last_step: 0,
        digest: Digest::default(),
    };
    for item in members.iter().map(|&index| &items[index]) {
        debug_assert!(
            item.step > summary.last_step,
            "each piece has a step of its own"
        );
        summary.last_step = item.step;
        let token = item.seen.map_or(item.token, |seen| seen.token);
        summary.digest.add((item.target.key, token), item.step);
    }
    summary
}
