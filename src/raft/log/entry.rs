//! The types that the log stores: format 3 of the data directory. These types do not change with
//! those of `openraft`.
//!
//! A stored value is a CRC-32 and then its bytes, in postcard. The checksum of an entry covers its
//! index too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A single server has Raft term 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// The index of the entry after `last`, or of the first entry.
pub(crate) fn index_after(last: Option<LogPosition>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RaftEntry {
    pub(crate) position: LogPosition,
    pub(crate) content: EntryContent,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EntryContent {
    /// The first entry of a leader.
    Blank,
    Batch(Bytes),
    Members(LoggedMembers),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoggedMembers {
    /// Two sets during a change, and else one.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    pub(crate) addresses: BTreeMap<u64, String>,
}

/// All that the log stores beside its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogMetadata {
    /// Rises with each change of the state, and with each truncation.
    pub(crate) version: u64,
    pub(crate) group: Option<GroupState>,
    pub(crate) vote: Option<Vote>,
    pub(crate) base: Option<LogBase>,
    /// The entries up to this one are deleted, or will be.
    pub(crate) purged: Option<LogPosition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupState {
    pub(crate) name: String,
    /// A random ID, chosen when the directory is created. So a node with a wiped disk is another
    /// node, and has no vote.
    pub(crate) node: u64,
    /// The node that has founded the group. It distinguishes two groups of one name.
    pub(crate) founder: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) is_committed: bool,
}

/// The entry before a complete rewrite. Recovery applies the entries after it to an empty table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogBase {
    pub(crate) position: LogPosition,
    /// The members at that position, and the entry that has them.
    pub(crate) members: (Option<LogPosition>, LoggedMembers),
}

impl LogMetadata {
    /// The index of the first entry that the log has.
    pub(crate) fn first(&self) -> u64 {
        index_after(self.purged)
    }

    /// The index of the first entry that recovery applies.
    pub(crate) fn start(&self) -> u64 {
        self.base.as_ref().map_or(0, |base| base.position.index + 1)
    }
}

impl RaftEntry {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        seal(self.position.index, &(self.position.term, &self.content))
    }

    pub(crate) fn from_bytes(index: u64, bytes: &[u8]) -> Option<Self> {
        let (term, content) = unseal(index, bytes)?;
        Some(Self {
            position: LogPosition { term, index },
            content,
        })
    }

    pub(crate) fn batch(&self) -> Option<&[u8]> {
        match &self.content {
            EntryContent::Batch(batch) => Some(batch),
            EntryContent::Blank | EntryContent::Members(_) => None,
        }
    }

    /// About the bytes that it takes in memory.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.batch().map_or(0, <[u8]>::len)
    }
}

fn checksum(index: u64, bytes: &[u8]) -> [u8; 4] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&index.to_le_bytes());
    sum.update(bytes);
    sum.finalize().to_le_bytes()
}

pub(super) fn seal(index: u64, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    postcard::to_extend(value, &mut bytes).expect("these types all serialize");
    let sum = checksum(index, &bytes[4..]);
    bytes[..4].copy_from_slice(&sum);
    bytes
}

/// Ignores bytes after the value, so a later version may append fields.
pub(super) fn unseal<T: DeserializeOwned>(index: u64, bytes: &[u8]) -> Option<T> {
    let (sum, rest) = bytes.split_first_chunk()?;
    (*sum == checksum(index, rest)).then(|| postcard::from_bytes(rest).ok())?
}
