//! A member's copy of the map, and the entries of the store's log that lead to it.
//!
//! | bytes | part of an entry |
//! |---|---|
//! | 8 | `tenureCL` |
//! | 1 | the format: 1 or 2 |
//! | 1 | flags: 1 the change begins here, 2 it ends here, 4 it is a snapshot |
//! | 8 | the checksum of the entry before, or 0 |
//! | any | a change (`format.rs`), or a piece of it |
//! | 8 | SipHash-2-4 of the index and of all before, under the key 0 |
//!
//! Numbers are little-endian. A change that is too long for one entry takes several in a row. It
//! counts when its last piece is there, and is void if another change begins before that. The last
//! piece of a snapshot removes all entries before its first piece.
//!
//! The checksums form a chain, so a member notices a log that was rolled back and has grown again.
//! Where a snapshot has removed the link, the member compares the epochs.

use std::hash::Hasher;
use std::ops::RangeInclusive;
use std::sync::Arc;

use siphasher::sip::SipHasher24;

use super::format::{decode, encode, flag, format_of};
use super::map::Map;
use super::{Changes, ClusterError, MAX_VALUE, Store, StoreError};

const MAGIC: &[u8; 8] = b"tenureCL";
const FORMATS: RangeInclusive<u8> = 1..=2;
const BEGINS: u8 = 1;
const ENDS: u8 = 2;
const SNAPSHOT: u8 = 4;
const PIECE: usize = MAX_VALUE - 26;

/// A snapshot is due after so many entries, or after more bytes than `MIN_TAIL` and than the last
/// snapshot.
const MAX_ENTRIES: usize = 128;
/// A large map waits for one entry for each so many shards. So an entry's share of a snapshot does
/// not grow with the map.
const SHARDS_PER_ENTRY: usize = 32;
const MIN_TAIL: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Log {
    /// Empty until the cluster has been created.
    pub(super) map: Arc<Map>,
    /// The index of the last entry that may have changed more than the message batches.
    pub(super) version: u64,
    /// The index of the last entry that was read, and its checksum.
    pub(super) last: u64,
    checksum: u64,
    /// The pieces of a change that has not ended yet.
    unfinished: Option<Vec<u8>>,
    snapshot_bytes: usize,
    tail_bytes: usize,
    tail_entries: usize,
}

struct Entry<'a> {
    flags: u8,
    previous: u64,
    piece: &'a [u8],
    checksum: u64,
}

impl Log {
    pub(super) fn is_created(&self) -> bool {
        !self.map.shards.is_empty()
    }

    /// Whether a member is in the middle of a long change, or has failed there.
    pub(super) fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Applies what the store has answered. The last entry that was read may come again, and is
    /// compared.
    pub(super) fn follow(&mut self, changes: &Changes) -> Result<(), ClusterError> {
        if changes.last < self.last {
            return Err(self.rolled_back());
        }
        for (index, bytes) in &changes.entries {
            self.apply(*index, &parse(*index, bytes)?)?;
        }
        if changes.last == self.last {
            Ok(())
        } else {
            Err(ClusterError::Damaged {
                index: changes.last,
            })
        }
    }

    fn apply(&mut self, index: u64, entry: &Entry<'_>) -> Result<(), ClusterError> {
        let damaged = ClusterError::Damaged { index };
        match index.checked_sub(self.last) {
            Some(0) if entry.checksum == self.checksum => return Ok(()),
            Some(1) if entry.previous == self.checksum => {}
            Some(0 | 1) => return Err(self.rolled_back()),
            Some(_) if entry.flags & (BEGINS | SNAPSHOT) == BEGINS | SNAPSHOT => {}
            _ => return Err(damaged),
        }
        let mut change = match self.unfinished.take() {
            _ if entry.flags & BEGINS != 0 => Vec::new(),
            Some(change) => change,
            None => return Err(damaged),
        };
        change.extend_from_slice(entry.piece);
        self.tail_bytes += entry.piece.len();
        self.tail_entries += 1;
        if entry.flags & ENDS == 0 {
            self.unfinished = Some(change);
        } else {
            let map = if entry.flags & SNAPSHOT == 0 {
                decode(&self.map, &change)
            } else {
                (self.snapshot_bytes, self.tail_bytes, self.tail_entries) = (change.len(), 0, 0);
                decode(&Map::default(), &change)
            };
            let (map, kept) = map
                .filter(|(map, _)| !map.shards.is_empty())
                .ok_or(damaged)?;
            if self.is_created() && !map.follows(&self.map) {
                return Err(self.rolled_back());
            }
            self.map = Arc::new(map);
            self.version = kept.unwrap_or(index).clamp(self.version, index);
        }
        (self.last, self.checksum) = (index, entry.checksum);
        Ok(())
    }

    fn rolled_back(&self) -> ClusterError {
        ClusterError::RolledBack {
            highest_epoch: self.map.highest_epoch(),
        }
    }

    /// Appends the change from the current map to `next`. The member learns the new map by reading,
    /// like all others.
    pub(super) fn propose(&self, store: &dyn Store, next: &Map) -> Result<(), StoreError> {
        let is_snapshot = !self.is_created()
            || self.tail_entries >= MAX_ENTRIES.max(self.map.shards.len() / SHARDS_PER_ENTRY)
            || self.tail_bytes > self.snapshot_bytes.max(MIN_TAIL);
        let empty = Map::default();
        let kept = next.has_routes_of(&self.map).then_some(self.version);
        let change = encode(if is_snapshot { &empty } else { &self.map }, next, kept);
        let format = format_of(next);
        let first = self.last.saturating_add(1);
        let (mut index, mut previous) = (first, self.checksum);
        let mut pieces = change.chunks(PIECE).peekable();
        while let Some(piece) = pieces.next() {
            let ends = pieces.peek().is_none();
            let flags =
                flag(BEGINS, index == first) | flag(ENDS, ends) | flag(SNAPSHOT, is_snapshot);
            let mut entry = [MAGIC, &[format, flags][..], &previous.to_le_bytes(), piece].concat();
            previous = checksum(index, &entry);
            entry.extend(previous.to_le_bytes());
            store.append(index, &entry, if is_snapshot && ends { first } else { 0 })?;
            index = index.saturating_add(1);
        }
        Ok(())
    }
}

pub(super) fn checksum(index: u64, bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher24::new();
    hasher.write(&index.to_le_bytes());
    hasher.write(bytes);
    hasher.finish()
}

fn parse(index: u64, bytes: &[u8]) -> Result<Entry<'_>, ClusterError> {
    // This comes first, since a later format may have another checksum.
    if let Some(&[found, ..]) = bytes.strip_prefix(MAGIC)
        && !FORMATS.contains(&found)
    {
        return Err(ClusterError::Format { found });
    }
    let entry = || {
        let (summed, sum) = bytes.split_last_chunk()?;
        let (&[_, flags], rest) = summed.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (previous, piece) = rest.split_first_chunk()?;
        let sum = u64::from_le_bytes(*sum);
        (sum == checksum(index, summed) && flags <= BEGINS | ENDS | SNAPSHOT).then_some(Entry {
            flags,
            previous: u64::from_le_bytes(*previous),
            piece,
            checksum: sum,
        })
    };
    entry().ok_or(ClusterError::Damaged { index })
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
