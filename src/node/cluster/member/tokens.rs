//! Gives a shard a new epoch before it runs out of tokens.
//!
//! All shards of a node count with one counter, and a shard that opens later has at least as many
//! tokens left. So the member watches only the gate that had the fewest at its last scan. It scans
//! its shards again when that one is low.

use std::time::Instant;

use super::shared::SharedMember;
use crate::node::ShardInfo;
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::ShardPhase;
use crate::routing::Gate;
use crate::types::Epoch;

#[derive(Default)]
pub(super) struct TokenWatch {
    lowest: Option<Gate>,
    last_scan: Option<Instant>,
}

impl TokenWatch {
    /// The shards of the node that need a new epoch soon, and can get one. It scans once in an idle
    /// pause at most.
    pub(super) fn low_shards(&mut self, shared: &SharedMember) -> Vec<ShardInfo> {
        let node = &shared.node;
        let reserve = shared.token_reserve;
        if self
            .lowest
            .is_some_and(|gate| node.handler().tokens_left(gate) >= reserve)
            || self
                .last_scan
                .is_some_and(|scan| scan.elapsed() < shared.idle_poll())
        {
            return Vec::new();
        }
        self.last_scan = Some(Instant::now());
        let mut shards = node.shards();
        shards.retain(|shard| shard.epoch < node.max_epoch());
        let lowest = shards.iter().min_by_key(|shard| shard.tokens_left);
        let routes = node.handler().routes;
        self.lowest = lowest.and_then(|shard| Some(routes.map().find(shard.span.start())?.gate));
        shards.retain(|shard| shard.tokens_left < reserve);
        shards
    }
}

pub(super) fn raise_epochs(draft: &mut Map, low: &[ShardInfo]) {
    for shard in low {
        if let Some(record) = draft.shards.get(&shard.span)
            && record.epoch == Epoch(shard.epoch)
            && record.phase == ShardPhase::Served
        {
            draft
                .shards
                .put(record.advanced(record.owner, 1, ShardPhase::Changing));
        }
    }
}
