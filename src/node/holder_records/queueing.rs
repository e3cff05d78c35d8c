//! The options of a coordinator's request that only a queue needs.

use crate::node::wire::leases::AskOptions;
use crate::queue::{Published, RangeOrder, VictimStanding};

/// A request takes so many later ids for those of its coordinator. Their leases may be granted
/// while it waits. Origins are random, so another coordinator has none of them.
const LATER_IDS: u64 = 1 << 28;

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Queueing {
    pub(in crate::node) options: Option<AskOptions>,
    /// That of the coordinator.
    pub(in crate::node) origin: Option<u64>,
    /// Its number among the waiters, unless it is a newcomer.
    pub(in crate::node) position: Option<u64>,
    pub(in crate::node) standing: Option<VictimStanding>,
    /// Set for a piece of a range that waits across shards.
    pub(in crate::node) piece: Option<RangeOrder>,
    /// From now on, a wait of the transaction does not renew its locks here.
    pub(in crate::node) is_coordinated: bool,
}

impl Queueing {
    /// Notes what other threads have to know of the request.
    pub(super) fn publish(&self, state: &mut Published) -> RangeOrder {
        state.is_coordinated |= self.is_coordinated;
        if let Some(origin) = self.origin {
            // See `Coordinator::new_id`.
            let siblings = origin >> 1..state.number.saturating_add(LATER_IDS);
            state.remote.get_or_insert_default().siblings = Some(siblings);
        }
        if self.standing.is_some() {
            state.remote.get_or_insert_default().standing = self.standing;
        }
        let passing = state.remote.as_ref().and_then(|remote| remote.passing);
        if self.piece.is_some() && passing.is_some() && passing == self.position {
            RangeOrder::Passing
        } else {
            self.piece.unwrap_or_default()
        }
    }
}
