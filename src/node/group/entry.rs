//! The batches of a group's log: format 1 of its directory.
//!
//! A batch is a [`BatchHead`] in postcard, and then the bytes that it carries, if any. The log has
//! a checksum for each. A later format may add variants at the end.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::raft::wire::encode;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum BatchHead {
    /// With a proposal of the replica.
    Proposal,
    /// Begins a rewrite. The leader makes a snapshot of the replica after it has applied this.
    Rewrite,
    /// With the bytes of that snapshot from this offset on.
    Piece { offset: u64, is_last: bool },
    /// Skips so many epochs after the higher of `above` and the present one, since lost entries may
    /// have used them. It acts as a claim with that nonce, which no replica takes for its own.
    Skip { nonce: u64, above: u64, epochs: u64 },
}

impl BatchHead {
    pub(super) fn write(self, bytes: &[u8]) -> Bytes {
        [&encode(&self), bytes].concat().into()
    }

    /// `None` for an entry of Raft itself.
    pub(super) fn read(batch: &Bytes) -> io::Result<Option<(Self, Bytes)>> {
        if batch.is_empty() {
            return Ok(None);
        }
        let (entry, bytes) = postcard::take_from_bytes(batch)
            .map_err(|_| io::Error::other("an entry is of a later version: upgrade this member"))?;
        Ok(Some((entry, batch.slice_ref(bytes))))
    }
}
