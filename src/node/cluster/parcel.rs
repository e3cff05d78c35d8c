//! Carries exports through the store. A parcel is some exports, each after its length, cut into blobs.

use std::collections::HashMap;

use super::format::{Reader, put_bytes};
use super::record::Parcel;
use super::{MAX_VALUE, SessionId, Store, StoreError};
use crate::node::{Export, Span};

/// Stores the exports in blobs with numbers from `next` on. It uses up the numbers even if it fails.
pub(super) fn send(
    store: &dyn Store,
    sender: SessionId,
    next: &mut u64,
    exports: &[Export],
) -> Result<Parcel, StoreError> {
    let mut bytes = Vec::new();
    for export in exports {
        put_bytes(&mut bytes, &export.to_bytes());
    }
    let first = *next;
    for blob in bytes.chunks(MAX_VALUE) {
        *next += 1;
        store.put_blob(sender, *next - 1, blob)?;
    }
    Ok(Parcel {
        sender,
        first,
        end: *next,
    })
}

/// The exports of a parcel. Those that are lost or damaged are missing.
pub(super) fn receive(
    store: &dyn Store,
    parcel: Parcel,
) -> Result<HashMap<Span, Export>, StoreError> {
    let mut bytes = Vec::new();
    for number in parcel.first..parcel.end {
        match store.blob(parcel.sender, number)? {
            Some(blob) => bytes.extend(blob),
            None => break,
        }
    }
    let mut reader = Reader(&bytes);
    let exports =
        std::iter::from_fn(|| reader.bytes()).filter_map(|it| Export::from_bytes(it).ok());
    Ok(exports.map(|it| (it.span().clone(), it)).collect())
}
