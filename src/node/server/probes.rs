//! The last probe of each holder that waits (`client/probes.rs`).

use std::collections::BTreeMap;

use crate::node::wire::{MOST_WAITS, WaitId};
use crate::types::{HolderId, Timestamp};

#[derive(Default)]
pub(super) struct Probes(BTreeMap<HolderId, Probe>);

struct Probe {
    arrived: Timestamp,
    /// The waits on which its holder depends.
    waits: Vec<WaitId>,
}

impl Probes {
    pub(super) fn note(&mut self, id: HolderId, waits: &[WaitId], now: Timestamp) {
        self.0.insert(
            id,
            Probe {
                arrived: now,
                waits: waits.to_vec(),
            },
        );
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether that holder relies on others to pass on its probes.
    pub(super) fn has(&self, id: HolderId) -> bool {
        self.0.contains_key(&id)
    }

    /// The waits on which these holders depend, from `own` upwards.
    pub(super) fn waits_of(&self, holders: &[HolderId], own: Option<&WaitId>) -> Vec<WaitId> {
        let mut all = vec![];
        for id in holders {
            if let Some(probe) = self.0.get(id) {
                all.extend_from_slice(&probe.waits);
            }
        }
        all.retain(|wait| Some(wait) >= own);
        all.sort_unstable();
        all.dedup();
        all.truncate(MOST_WAITS);
        all
    }

    /// Drops the older ones. Returns whether any are left.
    pub(super) fn keep_since(&mut self, oldest: Timestamp) -> bool {
        self.0.retain(|_, probe| probe.arrived >= oldest);
        !self.0.is_empty()
    }
}
