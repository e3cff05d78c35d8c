//! What all messages between nodes share: their version, the check of their frame, and its errors.
//!
//! Each message and each frame of the network's handshake has the version right behind its magic.
//! A receiver checks that first, and refuses any other than its own. So it misreads nothing.

use crate::node::ShardError;
use crate::node::bytes::{ByteReader, FrameKind};

/// The version of the protocol. Raise it with any change of a message that a node of the last
/// release could misread.
pub(in crate::node) const VERSION: u8 = 4;

pub(in crate::node) const UNKNOWN: ShardError =
    bad("pass only the bytes of a `Forwarded`, or those that `receive` has returned");
pub(in crate::node) const DAMAGED: ShardError = bad("it was cut off or changed on its way");
pub(in crate::node) const MALFORMED: ShardError = bad("no node writes this content");
pub(in crate::node) const FOREIGN: ShardError = bad(
    "it is of a cluster with another name, routing, key hash, hash seed or number of epoch bits",
);

impl FrameKind {
    /// That of a message. Its format is the version of the protocol.
    pub(in crate::node) const fn of_protocol(magic: [u8; 8]) -> Self {
        Self {
            magic,
            known: VERSION as u32,
            compact_from: 1,
        }
    }
}

/// Opens a frame [of the protocol](FrameKind::of_protocol).
#[inline]
pub(in crate::node) fn open(frame: FrameKind, bytes: &[u8]) -> Result<ByteReader<'_>, ShardError> {
    match ByteReader::new(bytes, frame) {
        Ok((version, reader)) if version == frame.known => Ok(reader),
        Ok(_) | Err(ShardError::Format { .. }) => Err(ShardError::OtherProtocol),
        Err(ShardError::Damaged) => Err(DAMAGED),
        Err(_) => Err(UNKNOWN),
    }
}

/// Reads a message of this cluster, whose `content` follows the fingerprint.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(in crate::node) fn read_frame<'b, T>(
    frame: FrameKind,
    fingerprint: u128,
    bytes: &'b [u8],
    content: impl FnOnce(&mut ByteReader<'b>) -> Option<T>,
) -> Result<T, ShardError> {
    let mut reader = open(frame, bytes)?;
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
