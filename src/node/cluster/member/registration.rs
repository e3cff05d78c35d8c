//! A member's state for one registration in the store, which [`Store`] calls a session: its shards,
//! and the blobs of their exports.

use std::sync::Arc;

use super::blobs::Blobs;
use super::local_shards::LocalShards;
use super::shared::SharedMember;
use super::shared::in_process::InProcessListing;
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::MapRecord;
use crate::node::cluster::{SessionId, Store};

/// A member that has an entry to append removes blobs only when there are so many.
const BLOBS_TO_REMOVE: u64 = 16;

/// Dropping it closes the shards.
pub(super) struct Registration {
    shared: Arc<SharedMember>,
    pub(super) id: SessionId,
    _listing: InProcessListing,
    pub(super) local_shards: LocalShards,
    pub(super) blobs: Blobs,
}

impl Registration {
    pub(super) fn new(
        shared: &Arc<SharedMember>,
        id: SessionId,
        local_shards: LocalShards,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            id,
            _listing: InProcessListing::new(shared, id),
            local_shards,
            blobs: Blobs::new(id),
        }
    }

    /// Removes the blobs that no member will read.
    pub(super) fn remove_blobs(&mut self, store: &dyn Store, map: &Map, has_entry_to_append: bool) {
        let arriving = map.shards.unsettled().filter_map(MapRecord::blob_range);
        let mut needed = arriving.chain(self.local_shards.blob_ranges());
        let at_least = if has_entry_to_append {
            BLOBS_TO_REMOVE
        } else {
            1
        };
        if let Err(error) = self.blobs.remove(store, &mut needed, at_least) {
            self.shared.report(error);
        }
    }
}
