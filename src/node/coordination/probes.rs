//! The last probe of each holder that waits (`coordinator/deadlock.rs`).

use crate::collections::{SortedMap, SortedSet};
use crate::node::coordinator::protocol::{MOST_WAITS, WaitId};
use crate::types::{HolderId, Timestamp};

/// When it came, and the waits on which its holder depends.
#[derive(Default)]
pub(super) struct Probes(SortedMap<HolderId, (Timestamp, Vec<WaitId>)>);

impl Probes {
    pub(super) fn note(&mut self, id: HolderId, waits: &[WaitId], now: Timestamp) {
        self.0.insert(id, (now, waits.to_vec()));
    }

    /// The waits on which these holders depend, from `own` upwards.
    pub(super) fn waits_of(&self, holders: &[HolderId], own: Option<&WaitId>) -> Vec<WaitId> {
        let all = holders
            .iter()
            .filter_map(|id| self.0.get(id))
            .flat_map(|(_, waits)| waits);
        let all: SortedSet<_> = all.filter(|&wait| Some(wait) >= own).copied().collect();
        all.into_iter().take(MOST_WAITS).collect()
    }

    /// Drops the older ones. Returns whether any are left.
    pub(super) fn keep_since(&mut self, oldest: Timestamp) -> bool {
        self.0.retain(|_, (came, _)| *came >= oldest);
        !self.0.is_empty()
    }
}
