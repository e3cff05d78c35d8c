//! What all messages between nodes share: the check of their frame, and its errors.

use crate::node::ShardError;
use crate::node::bytes::{Frame, Reader};

pub(in crate::node) const UNKNOWN: ShardError =
    bad("pass only the bytes of a `Forwarded`, or those that `receive` has returned");
pub(in crate::node) const DAMAGED: ShardError = bad("it was cut off or changed on its way");
pub(in crate::node) const MALFORMED: ShardError = bad("no node writes this content");
pub(in crate::node) const FOREIGN: ShardError = bad(
    "it is of a cluster with another name, routing, key hash, hash seed or number of epoch bits",
);

/// Reads a message of this cluster, whose `content` follows the fingerprint.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(in crate::node) fn read_frame<'b, T>(
    frame: Frame,
    fingerprint: u128,
    bytes: &'b [u8],
    content: impl FnOnce(&mut Reader<'b>) -> Option<T>,
) -> Result<T, ShardError> {
    let (_, mut reader) = Reader::new(bytes, frame).map_err(|error| match error {
        ShardError::Format { .. } => bad("it is of a later version: upgrade this node"),
        ShardError::Damaged => DAMAGED,
        _ => UNKNOWN,
    })?;
    if reader.take().map(u128::from_le_bytes) != Some(fingerprint) {
        return Err(FOREIGN);
    }
    match content(&mut reader) {
        Some(message) if reader.len() == 0 => Ok(message),
        _ => Err(MALFORMED),
    }
}

const fn bad(reason: &'static str) -> ShardError {
    ShardError::BadMessage { reason }
}
