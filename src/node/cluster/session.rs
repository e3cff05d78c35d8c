//! What a member has for one session in the store: its shards, its mail, and their blobs.

use std::sync::Arc;

use super::holdings::Holdings;
use super::mail::{Mail, View};
use super::map::Map;
use super::parcel::Blobs;
use super::record::Record;
use super::shared::Shared;
use super::{SessionId, Store};

/// A member that has an entry to append removes blobs only when there are so many.
const BLOBS_TO_REMOVE: u64 = 16;

/// Dropping it closes the shards.
pub(super) struct Session {
    shared: Arc<Shared>,
    pub(super) id: SessionId,
    pub(super) holdings: Holdings,
    pub(super) mail: Mail,
    pub(super) blobs: Blobs,
}

impl Session {
    pub(super) fn new(shared: &Arc<Shared>, id: SessionId, holdings: Holdings) -> Self {
        Self {
            shared: Arc::clone(shared),
            id,
            holdings,
            mail: Mail::new(id, shared.term, Arc::clone(&shared.outbox)),
            blobs: Blobs::new(id),
        }
    }

    pub(super) fn exchange_mail(&mut self, store: &dyn Store, view: View<'_>) {
        // A message that the node refuses may be of a later version. Its sender gives it up in time.
        let receive = |bytes: &[u8]| self.shared.node.receive(bytes).ok().flatten();
        if let Err(error) = self.mail.exchange(store, &mut self.blobs, view, &receive) {
            self.shared.report(error);
        }
    }

    /// Removes the blobs that no member will read.
    pub(super) fn remove_blobs(&mut self, store: &dyn Store, map: &Map, is_in_a_hurry: bool) {
        let arriving = map.shards.unsettled().filter_map(Record::parcel);
        let needed = arriving
            .chain(self.holdings.parcels())
            .chain(self.mail.parcels());
        let at_least = if is_in_a_hurry { BLOBS_TO_REMOVE } else { 1 };
        if let Err(error) = self.blobs.remove(store, needed, at_least) {
            self.shared.report(error);
        }
    }
}
