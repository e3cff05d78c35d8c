//! Carries exports and message batches through the store. A list of items, each after its length,
//! is cut into the blobs of a [`BlobRange`].

use std::collections::{BTreeMap, BTreeSet};

use crate::node::bytes::{Reader, append_string};
use crate::node::cluster::map::record::BlobRange;
use crate::node::cluster::{MAX_VALUE, SessionId, Store, StoreError};
use crate::node::{Export, Span};

/// The bytes of a blob range that has yet to be stored.
#[derive(Default)]
pub(super) struct Items(Vec<u8>);

impl Items {
    pub(super) fn push(&mut self, item: &[u8]) {
        append_string(&mut self.0, item);
    }
}

/// A session counts its blobs from here. Lower numbers are for the first batch to each session.
const FIRST_COUNTED: u64 = 1 << 62;

/// The number under which any session stores its first batch for that one.
pub(super) fn first_number_for(recipient: SessionId) -> u64 {
    recipient.get() >> 1
}

/// The blobs of one session. Those with the lowest numbers are removed first.
pub(super) struct Blobs {
    session: SessionId,
    next: u64,
    /// The numbers that the store may have.
    stored: BTreeSet<u64>,
}

impl Blobs {
    pub(super) fn new(session: SessionId) -> Self {
        Self {
            session,
            next: FIRST_COUNTED,
            stored: BTreeSet::new(),
        }
    }

    /// Sets so many numbers aside, and returns the first. They are above all earlier ones.
    pub(super) fn reserve(&mut self, count: u64) -> u64 {
        self.next += count;
        self.next - count
    }

    /// Stores the items in a blob range. It uses up the numbers even if it fails.
    pub(super) fn send(
        &mut self,
        store: &dyn Store,
        items: &Items,
    ) -> Result<BlobRange, StoreError> {
        let first = self.reserve(items.0.len().div_ceil(MAX_VALUE) as u64);
        self.put(store, first, items)
    }

    /// Stores the items from that number on. The caller has reserved enough, and uses them once.
    pub(super) fn put(
        &mut self,
        store: &dyn Store,
        first: u64,
        items: &Items,
    ) -> Result<BlobRange, StoreError> {
        let mut end = first;
        for blob in items.0.chunks(MAX_VALUE) {
            let is_new = self.stored.insert(end);
            debug_assert!(is_new && end < self.next, "the number is not reserved");
            store.put_blob(self.session, end, blob)?;
            end += 1;
        }
        Ok(BlobRange {
            sender: self.session,
            first,
            end,
        })
    }

    /// Members of earlier versions skip an export with transactions or sessions. So it follows a
    /// copy without them.
    pub(super) fn send_exports(
        &mut self,
        store: &dyn Store,
        exports: &[Export],
    ) -> Result<BlobRange, StoreError> {
        let mut items = Items::default();
        for export in exports {
            let without_holders = export.without_holders();
            if without_holders != *export {
                items.push(&without_holders.to_bytes());
            }
            items.push(&export.to_bytes());
        }
        self.send(store, &items)
    }

    /// Removes the blobs before the first one that is needed, if there are at least so many.
    pub(super) fn remove(
        &mut self,
        store: &dyn Store,
        needed: &mut dyn Iterator<Item = BlobRange>,
        at_least: usize,
    ) -> Result<(), StoreError> {
        if self.stored.len() >= at_least {
            let own = needed.filter(|blob_range| blob_range.sender == self.session);
            let below = own
                .map(|blob_range| blob_range.first)
                .min()
                .unwrap_or(self.next);
            if self.stored.range(..below).take(at_least).count() == at_least {
                store.remove_blobs(self.session, below)?;
                self.stored = self.stored.split_off(&below);
            }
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
    let mut reader = Reader::unframed(bytes);
    std::iter::from_fn(move || reader.whole_string())
}

/// The exports in a blob range. Those that are lost or damaged are missing. Of two for one shard,
/// the later one counts.
pub(super) fn fetch_exports(
    store: &dyn Store,
    blob_range: BlobRange,
) -> Result<BTreeMap<Span, Export>, StoreError> {
    let bytes = fetch(store, blob_range)?;
    let mut exports = BTreeMap::new();
    for item in items(&bytes) {
        if let Ok(export) = Export::from_bytes(item) {
            exports.insert(export.span().clone(), export);
        }
    }
    Ok(exports)
}
