//! Detects the entries that a replica has missed.
//!
//! A shard's versions show a gap only at the next delta of that shard, and an idle shard has none.
//! So each delta also has an *index*: one more than the highest that its journal had applied at the
//! cut. A snapshot of the whole journal has that highest index.
//!
//! A delta commits after all that its journal had applied. So in a whole log, no index is more than
//! one above all earlier ones. Deltas that were in flight together have the same index. If one of
//! those is missing, only the versions show it.

use crate::routing::ShardError;

/// How far a journal has followed its log.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    /// The highest index that was applied.
    applied: u64,
    /// The highest index that came too early, with its error. The missing entry may be of any
    /// shard.
    refused: Option<(u64, ShardError)>,
    /// The entry that could not be read. It counts as missing until it comes again, or a new index
    /// shows that none is.
    unread: Option<(EntryEdges, ShardError)>,
}

/// The first and the last bytes of an entry: they have its source and its checksum. Damage in one
/// spot leaves one of them intact.
#[derive(Debug)]
pub(crate) struct EntryEdges {
    head: Vec<u8>,
    tail: Option<[u8; 8]>,
}

impl EntryEdges {
    /// `head` is the number of bytes that identify an entry.
    pub(crate) fn new(bytes: &[u8], head: usize) -> Self {
        Self {
            head: bytes.get(..head).unwrap_or(bytes).to_vec(),
            tail: bytes.last_chunk().copied(),
        }
    }

    fn fit(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(&self.head) || self.tail.as_ref() == bytes.last_chunk()
    }
}

impl Sequence {
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn next(&self) -> u64 {
        self.applied.saturating_add(1)
    }

    /// Counts a delta or a snapshot that is applied.
    pub(super) fn advance(&mut self, index: u64) {
        if index > self.applied {
            self.unread = None;
            self.applied = index;
        }
        self.refused.take_if(|(last, _)| *last <= self.applied);
    }

    pub(super) fn refuse(&mut self, index: u64, gap: ShardError) {
        debug_assert!(index > self.next(), "an entry is missing before it");
        if self.refused.as_ref().is_none_or(|(last, _)| *last < index) {
            self.refused = Some((index, gap));
        }
    }

    pub(super) fn fail_to_read(&mut self, edges: EntryEdges, error: ShardError) {
        self.unread = Some((edges, error));
    }

    /// Notes that these bytes were applied.
    pub(super) fn has_read(&mut self, bytes: &[u8]) {
        self.unread.take_if(|(edges, _)| edges.fit(bytes));
    }

    /// Fails until each delta that was refused has been applied.
    pub(super) fn check_gap(&self) -> Result<(), ShardError> {
        debug_assert!(
            self.refused
                .as_ref()
                .is_none_or(|(index, _)| *index > self.applied),
            "a gap is forgotten once it is filled"
        );
        self.refused.clone().map_or(Ok(()), |(_, gap)| Err(gap))
    }

    pub(super) fn check_last_entry(&self) -> Result<(), ShardError> {
        let unread = self.unread.as_ref();
        unread.map_or(Ok(()), |(_, error)| Err(error.clone()))
    }
}
