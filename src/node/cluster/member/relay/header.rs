//! The first item of a batch. To a member of release 0.3.0 or earlier it is a message that its node
//! refuses, and so it is skipped.
//!
//! | bytes | part |
//! |---|---|
//! | 8 | `tenureRL` |
//! | 1 | flags: 1 acknowledge this batch, 2 announce your next one |
//! | 8 | the number of the blob with the sender's next batch |
//! | 8 | the number of the last batch that the sender has read, plus 1; or 0 |
//!
//! Numbers are little-endian. Further flags and bytes are ignored.

use crate::node::cluster::map::format::flag;

const MAGIC: &[u8; 8] = b"tenureRL";
const WANTS_ACKNOWLEDGEMENT: u8 = 1;
const WANTS_ANNOUNCEMENT: u8 = 2;

pub(super) const HEADER_BYTES: usize = 25;

#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) wants_acknowledgement: bool,
    /// The sender may have lost track of the recipient's batches.
    pub(super) wants_announcement: bool,
    pub(super) next: u64,
    pub(super) read_below: u64,
}

impl Header {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let flags = flag(WANTS_ACKNOWLEDGEMENT, self.wants_acknowledgement)
            | flag(WANTS_ANNOUNCEMENT, self.wants_announcement);
        let numbers = [self.next, self.read_below].map(u64::to_le_bytes);
        [MAGIC, &[flags][..], numbers.as_flattened()].concat()
    }

    /// `None` if the item is no header.
    pub(super) fn parse(item: &[u8]) -> Option<Self> {
        let (&flags, numbers) = item.strip_prefix(MAGIC)?.split_first()?;
        let (&[next, read_below, ..], _) = numbers.as_chunks() else {
            return None;
        };
        Some(Self {
            wants_acknowledgement: flags & WANTS_ACKNOWLEDGEMENT != 0,
            wants_announcement: flags & WANTS_ANNOUNCEMENT != 0,
            // A store has no blob with a higher number.
            next: Some(u64::from_le_bytes(next)).filter(|next| next >> 63 == 0)?,
            read_below: u64::from_le_bytes(read_below),
        })
    }
}
