//! A member's state for one registration in the store, which [`Store`] calls a session: its shards,
//! its forwarded messages, and their blobs.

use std::sync::Arc;
use std::time::Duration;

use super::blobs::Blobs;
use super::local_shards::LocalShards;
use super::relay::{Relay, View};
use super::shared::Shared;
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::Record;
use crate::node::cluster::{SessionId, Store};

/// A busy member removes blobs only when there are so many.
const BLOBS_TO_REMOVE: usize = 16;
/// It counts as busy for so long after a batch, and while it has an entry to append.
const BUSY_TIME: Duration = Duration::from_secs(1);

/// Dropping it closes the shards.
pub(super) struct Registration {
    shared: Arc<Shared>,
    pub(super) id: SessionId,
    pub(super) local_shards: LocalShards,
    pub(super) relay: Relay,
    pub(super) blobs: Blobs,
}

impl Registration {
    pub(super) fn new(shared: &Arc<Shared>, id: SessionId, local_shards: LocalShards) -> Self {
        Self {
            shared: Arc::clone(shared),
            id,
            local_shards,
            relay: Relay::new(id, shared.term, Arc::clone(&shared.outbox)),
            blobs: Blobs::new(id),
        }
    }

    pub(super) fn exchange_messages(&mut self, store: &dyn Store, view: View<'_>) {
        let exchanged = self
            .relay
            .exchange(store, &mut self.blobs, view, &|from, bytes| {
                receive(&self.shared, from, bytes);
            });
        if let Err(error) = exchanged {
            self.shared.report(error);
        }
    }

    /// Removes the blobs that no member will read.
    pub(super) fn remove_blobs(&mut self, store: &dyn Store, map: &Map, has_entry_to_append: bool) {
        let arriving = map.shards.unsettled().filter_map(Record::blob_range);
        let mut needed = arriving
            .chain(self.local_shards.blob_ranges())
            .chain(self.relay.blob_ranges());
        let at_least = if has_entry_to_append || self.relay.was_active_within(BUSY_TIME) {
            BLOBS_TO_REMOVE
        } else {
            1
        };
        if let Err(error) = self.blobs.remove(store, &mut needed, at_least) {
            self.shared.report(error);
        }
    }
}

/// Passes a message to the node. Its answer goes into the outbox, at once or later.
fn receive(shared: &Arc<Shared>, from: SessionId, bytes: &[u8]) {
    let weak = Arc::downgrade(shared);
    // A message that the node refuses may be of a later version. Its sender gives it up in time.
    let _ = shared.node.receive_with(bytes, move |answer| {
        if let Some(shared) = weak.upgrade()
            && shared.outbox.push_answer(from, answer)
        {
            shared.wake_relay();
        }
    });
}
