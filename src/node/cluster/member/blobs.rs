//! Carries the locks of moving shards through the store. A list of items, each after its length, is
//! cut into the blobs of a [`BlobRange`].

use crate::node::bytes::{ByteReader, append_string};
use crate::node::cluster::map::record::BlobRange;
use crate::node::cluster::{MAX_VALUE, SessionId, Store, StoreError};
use crate::node::{Export, Span};
use crate::types::SlabMap;

/// The bytes of a blob range that has yet to be stored.
#[derive(Default)]
pub(super) struct Items(Vec<u8>);

impl Items {
    pub(super) fn push(&mut self, item: &[u8]) {
        append_string(&mut self.0, item);
    }
}

/// The blobs of one session. Those with the lowest numbers are removed first.
pub(super) struct Blobs {
    session: SessionId,
    /// The store may have the numbers from this one on, and below `next`.
    first: u64,
    next: u64,
}

impl Blobs {
    pub(super) fn new(session: SessionId) -> Self {
        Self {
            session,
            first: 0,
            next: 0,
        }
    }

    /// Stores the items in a blob range. It uses up each number that it has tried.
    pub(super) fn send(
        &mut self,
        store: &dyn Store,
        items: &Items,
    ) -> Result<BlobRange, StoreError> {
        let first = self.next;
        for blob in items.0.chunks(MAX_VALUE) {
            let number = self.next;
            self.next += 1;
            store.put_blob(self.session, number, blob)?;
        }
        Ok(BlobRange {
            sender: self.session,
            first,
            end: self.next,
        })
    }

    pub(super) fn send_exports(
        &mut self,
        store: &dyn Store,
        exports: &[Export],
    ) -> Result<BlobRange, StoreError> {
        let mut items = Items::default();
        for export in exports {
            items.push(&export.to_bytes());
        }
        self.send(store, &items)
    }

    /// Removes the blobs before the first one that is needed, if there are at least so many.
    pub(super) fn remove(
        &mut self,
        store: &dyn Store,
        needed: &mut dyn Iterator<Item = BlobRange>,
        at_least: u64,
    ) -> Result<(), StoreError> {
        if self.next - self.first < at_least {
            return Ok(());
        }
        let own = needed.filter(|blob_range| blob_range.sender == self.session);
        let below = own
            .map(|blob_range| blob_range.first)
            .min()
            .unwrap_or(self.next);
        if below.saturating_sub(self.first) >= at_least {
            store.remove_blobs(self.session, below)?;
            self.first = below;
        }
        Ok(())
    }
}

/// The bytes of a blob range, up to the first blob that is lost.
pub(super) fn fetch(store: &dyn Store, blob_range: BlobRange) -> Result<Vec<u8>, StoreError> {
    let mut bytes = Vec::new();
    for number in blob_range.first..blob_range.end {
        match store.blob(blob_range.sender, number)? {
            Some(blob) => bytes.extend_from_slice(&blob),
            None => break,
        }
    }
    Ok(bytes)
}

/// The whole items in the bytes of a blob range.
pub(super) fn items(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut reader = ByteReader::unframed(bytes);
    std::iter::from_fn(move || reader.whole_string())
}

/// The exports in a blob range. Those that are lost or damaged are missing. Of two for one shard,
/// the later one counts.
pub(super) fn fetch_exports(
    store: &dyn Store,
    blob_range: BlobRange,
) -> Result<SlabMap<Span, Export>, StoreError> {
    let bytes = fetch(store, blob_range)?;
    let mut exports = SlabMap::new();
    for item in items(&bytes) {
        if let Ok(export) = Export::from_bytes(item) {
            exports.insert(export.span().clone(), export);
        }
    }
    Ok(exports)
}
