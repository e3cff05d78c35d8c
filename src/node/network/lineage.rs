//! Which of several clusters with one name and one secret a listener belongs to.
//!
//! A member that starts on an empty store, as after a wrong path, founds a second cluster. Its
//! grants would give a key a second holder, and a lower token. So a node keeps the first lineage
//! that it has met, for good. A member takes no connection until it knows its own.

use crate::node::cluster_id::descends_from;

/// The id of a `Cluster`, or `None` for a listener without a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage(pub(super) Option<u64>);

impl Lineage {
    /// Whether `found` is this cluster, or was recovered from it. It then replaces this one.
    pub(super) fn follow(&mut self, found: Self) -> bool {
        let is_kin = match (self.0, found.0) {
            (Some(known), Some(found)) => descends_from(found, known),
            (known, found) => known == found,
        };
        if is_kin {
            *self = found;
        }
        is_kin
    }
}
