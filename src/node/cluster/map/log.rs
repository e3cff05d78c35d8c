//! A member's copy of the map, and the entries of the store's log that lead to it.
//!
//! | bytes | part of an entry |
//! |---|---|
//! | 8 | `tenureCL` |
//! | 1 | the format, which is 3 |
//! | 1 | flags: 1 a change begins, 2 it ends, 4 a snapshot; or alone, 8 a barrier, 16 a charter |
//! | 8 | the checksum of the entry before, or 0 |
//! | any | a change (`format.rs`), or a piece of it; the two numbers of a barrier or a charter |
//! | 8 | SipHash-2-4 of the index and of all before, under the key 0 |
//!
//! Numbers are little-endian. A change that is too long for one entry takes several in a row. It
//! counts when its last piece is there, and is void if another change begins before that. The last
//! piece of a snapshot removes all entries before its first piece.
//!
//! The checksums form a chain, so a member notices a log that was rolled back and has grown again.
//! Where a snapshot has removed the link, the member compares the epochs.
//!
//! # Barriers
//!
//! A member that notices lost data appends a *barrier* with the highest epoch that it knows. It
//! needs no link. Each member stops at it. The snapshot of a recovery removes it (`recovery.rs`).
//! In a store that needs no founding and has nothing but barriers, so does the snapshot of a new
//! cluster whose first epoch is higher.
//!
//! # The charter
//!
//! A *charter* lets a member append the first snapshot, which removes it (`founding.rs`). It needs
//! no link either. A member that has read a snapshot and then finds a charter is on another store.

use std::hash::Hasher;
use std::sync::Arc;

use siphasher::sip::SipHasher24;

use super::Map;
use super::format::{decode, encode, flag};
use crate::node::cluster::{Changes, ClusterError, MAX_VALUE, SessionId, Store, StoreError};
use crate::types::Epoch;

const MAGIC: &[u8; 8] = b"tenureCL";
/// It also rises with the members' protocol, so that those of an earlier release refuse the log.
/// Format 2 has the same layout, and format 1 only lacks some of its flags and phases.
const FORMAT: u8 = 3;
const BEGINS: u8 = 1;
const ENDS: u8 = 2;
const SNAPSHOT: u8 = 4;
const BARRIER: u8 = 8;
const CHARTER: u8 = 16;
const PIECE: usize = MAX_VALUE - 26;

/// A snapshot is due after so many entries, or after more bytes than `MIN_TAIL` and than the last
/// snapshot.
const MAX_ENTRIES: usize = 128;
/// A large map waits for one entry for each so many shards. So an entry's share of a snapshot does
/// not grow with the map.
const SHARDS_PER_ENTRY: usize = 32;
const MIN_TAIL: usize = 16 << 10;

#[derive(Default)]
#[cfg_attr(test, derive(Debug))]
pub(crate) struct MapLog {
    /// Empty until the cluster has been created.
    pub(crate) map: Arc<Map>,
    /// The index of the entry that has completed the last change.
    pub(crate) version: u64,
    /// The index of the last entry that was read, and its checksum.
    pub(crate) last: u64,
    checksum: u64,
    /// The format of the last change.
    format: u8,
    /// The highest epoch in the barriers that were read before the cluster was created, or 0.
    barrier_epoch: Epoch,
    /// The charter that was read before the cluster was created.
    pub(crate) charter: Option<Charter>,
    /// The pieces of a change that has not ended yet.
    unfinished: Option<Vec<u8>>,
    snapshot_bytes: usize,
    tail_bytes: usize,
    tail_entries: usize,
}

struct MapEntry<'a> {
    format: u8,
    flags: u8,
    previous: u64,
    piece: &'a [u8],
    checksum: u64,
}

/// An entry that says that the store has lost data.
#[derive(Clone, Copy)]
pub(crate) struct Barrier {
    pub(crate) highest_epoch: Epoch,
    /// Lets a recovery find its own barrier. It is 0 in that of a member.
    pub(crate) author: u64,
}

impl Barrier {
    pub(crate) fn all_in(changes: &Changes) -> impl Iterator<Item = Self> {
        let entries = changes.entries.iter();
        entries.filter_map(|(index, bytes)| Self::of(&parse(*index, bytes).ok()?))
    }

    fn of(entry: &MapEntry<'_>) -> Option<Self> {
        let [epoch, author] = entry.numbers(BARRIER)?;
        Some(Self {
            highest_epoch: Epoch(epoch),
            author,
        })
    }

    pub(crate) fn append(self, store: &dyn Store, last: u64) -> Result<(), StoreError> {
        append_numbers(store, last, BARRIER, [self.highest_epoch.0, self.author])
    }
}

/// An entry that says that an operator has founded the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Charter {
    name_hash: u64,
    /// Lets a founding find its own charter.
    author: u64,
}

impl Charter {
    pub(crate) fn new(name: &str, author: u64) -> Self {
        let name_hash = checksum(0, name.as_bytes());
        Self { name_hash, author }
    }

    fn of(entry: &MapEntry<'_>) -> Option<Self> {
        let [name_hash, author] = entry.numbers(CHARTER)?;
        Some(Self { name_hash, author })
    }

    pub(crate) fn append(self, store: &dyn Store, last: u64) -> Result<(), StoreError> {
        append_numbers(store, last, CHARTER, [self.name_hash, self.author])
    }
}

impl MapEntry<'_> {
    /// The content of a barrier or a charter, if the entry is of that kind.
    fn numbers(&self, kind: u8) -> Option<[u64; 2]> {
        let (&[first, second], []) = self.piece.as_chunks() else {
            return None;
        };
        (self.flags == kind).then(|| [first, second].map(u64::from_le_bytes))
    }
}

fn append_numbers(
    store: &dyn Store,
    last: u64,
    kind: u8,
    numbers: [u64; 2],
) -> Result<(), StoreError> {
    let index = last.saturating_add(1);
    let piece = numbers.map(u64::to_le_bytes);
    let (entry, _) = write_entry(index, kind, 0, piece.as_flattened());
    store.append(index, &entry, 0)
}

impl MapLog {
    /// As much of a whole log as was written before its first barrier or broken link.
    pub(crate) fn of_lost(changes: &Changes) -> Result<Self, ClusterError> {
        let mut log = Self::default();
        match log.follow(changes) {
            Ok(()) | Err(ClusterError::RolledBack { .. }) => Ok(log),
            Err(error) => Err(error),
        }
    }

    /// Replaces a log whose last index is `last` by a new cluster.
    pub(crate) fn found(store: &dyn Store, last: u64, first: &Map) -> Result<(), StoreError> {
        let log = Self {
            last,
            ..Self::default()
        };
        log.propose(store, first)
    }

    /// Leaves a barrier in a store that has lost a part of this log, or of its cluster's streams.
    pub(crate) fn append_barrier(&self, store: &dyn Store) -> Result<(), StoreError> {
        let changes = store.read(0)?;
        let highest_epoch = self.map.highest_epoch();
        // A cluster that was recovered or created anew is not this member's to stop.
        let is_own = Self::of_lost(&changes).is_ok_and(|found| {
            !found.is_created() || self.map.settings.descends_from(&found.map.settings)
        });
        if !is_own
            || Barrier::all_in(&changes).any(|barrier| barrier.highest_epoch >= highest_epoch)
        {
            return Ok(());
        }
        let barrier = Barrier {
            highest_epoch,
            author: 0,
        };
        barrier.append(store, changes.last)
    }

    /// Fails if the cluster has yet to be created, and a barrier shows that it has had that epoch.
    pub(crate) fn check_first_epoch(&self, epoch: Epoch) -> Result<(), ClusterError> {
        if self.is_created() || epoch > self.barrier_epoch {
            Ok(())
        } else {
            Err(self.rolled_back())
        }
    }

    /// Fails if a barrier was read.
    pub(crate) fn check_no_barrier(&self) -> Result<(), ClusterError> {
        if self.barrier_epoch == Epoch::NONE {
            Ok(())
        } else {
            Err(self.rolled_back())
        }
    }

    /// Fails if the cluster has yet to be created, and has no charter with that name.
    pub(crate) fn check_founded(&self, name: &str) -> Result<(), ClusterError> {
        if self.is_created() {
            return Ok(());
        }
        self.check_no_barrier()?;
        match self.charter {
            Some(charter) if charter == Charter::new(name, charter.author) => Ok(()),
            Some(_) => Err(ClusterError::OtherFingerprint),
            None => Err(ClusterError::NotFounded {
                name: name.to_owned(),
            }),
        }
    }

    pub(crate) fn is_created(&self) -> bool {
        !self.map.shards.is_empty()
    }

    /// Whether a member is to have a journal: as its user has chosen, or else like the cluster. A
    /// new cluster has one.
    pub(crate) fn has_journal(&self, choice: Option<bool>) -> bool {
        choice.unwrap_or(!self.is_created() || self.map.settings.has_journal)
    }

    /// Whether a member is in the middle of a long change, or has failed there.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Applies what the store has answered. The last entry that was read may come again, and is
    /// compared.
    pub(crate) fn follow(&mut self, changes: &Changes) -> Result<(), ClusterError> {
        if changes.last < self.last {
            return Err(self.rolled_back());
        }
        for (index, bytes) in &changes.entries {
            let entry = parse(*index, bytes)?;
            let charter = Charter::of(&entry);
            if charter.is_none() && Barrier::of(&entry).is_none() {
                self.apply(*index, &entry)?;
                continue;
            }
            for barrier in Barrier::all_in(changes) {
                self.barrier_epoch = self.barrier_epoch.max(barrier.highest_epoch);
            }
            if self.is_created() {
                return Err(self.rolled_back());
            }
            self.charter = charter.or(self.charter);
            self.last = *index;
            self.checksum = entry.checksum;
        }
        if changes.last == self.last {
            Ok(())
        } else {
            Err(ClusterError::Damaged {
                index: changes.last,
            })
        }
    }

    fn apply(&mut self, index: u64, entry: &MapEntry<'_>) -> Result<(), ClusterError> {
        let damaged = ClusterError::Damaged { index };
        match index.checked_sub(self.last) {
            // The last entry has come again.
            Some(0) if entry.checksum == self.checksum => return Ok(()),
            Some(1) if entry.previous == self.checksum => {}
            Some(0 | 1) => return Err(self.rolled_back()),
            // A snapshot has removed the entries in between.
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
                self.snapshot_bytes = change.len();
                self.tail_bytes = 0;
                self.tail_entries = 0;
                decode(&Map::default(), &change)
            };
            let map = map.filter(|map| !map.shards.is_empty()).ok_or(damaged)?;
            if self.is_created() && !map.follows(&self.map) {
                return Err(self.rolled_back());
            }
            self.map = Arc::new(map);
            self.version = index;
            self.format = entry.format;
        }
        self.last = index;
        self.checksum = entry.checksum;
        Ok(())
    }

    /// Whether members of an earlier release have one of these sessions. No member of this release
    /// writes while they do.
    pub(crate) fn has_earlier_members(&self, sessions: &[SessionId]) -> bool {
        let is_member = |session| self.map.members.contains_key(session);
        self.format < FORMAT && sessions.iter().any(is_member)
    }

    pub(crate) fn rolled_back(&self) -> ClusterError {
        ClusterError::RolledBack {
            highest_epoch: self.map.highest_epoch().max(self.barrier_epoch).0,
        }
    }

    /// Appends the change from the current map to `next`. The member learns the new map by reading,
    /// like all others.
    pub(crate) fn propose(&self, store: &dyn Store, next: &Map) -> Result<(), StoreError> {
        let is_snapshot = !self.is_created()
            || self.tail_entries >= MAX_ENTRIES.max(self.map.shards.len() / SHARDS_PER_ENTRY)
            || self.tail_bytes > self.snapshot_bytes.max(MIN_TAIL);
        if is_snapshot && self.is_created() {
            self.compare_last(store)?;
        }
        let empty = Map::default();
        let change = encode(if is_snapshot { &empty } else { &self.map }, next);
        let first = self.last.saturating_add(1);
        let mut index = first;
        let mut previous = self.checksum;
        let mut pieces = change.chunks(PIECE).peekable();
        while let Some(piece) = pieces.next() {
            let ends = pieces.peek().is_none();
            let flags =
                flag(BEGINS, index == first) | flag(ENDS, ends) | flag(SNAPSHOT, is_snapshot);
            let (entry, sum) = write_entry(index, flags, previous, piece);
            let keep_from = if is_snapshot && ends { first } else { 0 };
            store.append(index, &entry, keep_from)?;
            previous = sum;
            index = index.saturating_add(1);
        }
        Ok(())
    }

    /// Fails if the store has another entry at the last index. A snapshot would remove that sign.
    fn compare_last(&self, store: &dyn Store) -> Result<(), StoreError> {
        let entries = store.read(self.last.saturating_sub(1))?.entries;
        for (index, bytes) in &entries {
            if *index == self.last && !bytes.ends_with(&self.checksum.to_le_bytes()) {
                return Err(StoreError::RolledBack);
            }
        }
        Ok(())
    }
}

/// An entry with those flags, and its checksum.
fn write_entry(index: u64, flags: u8, previous: u64, piece: &[u8]) -> (Vec<u8>, u64) {
    let mut entry = [MAGIC, &[FORMAT, flags][..], &previous.to_le_bytes(), piece].concat();
    let sum = checksum(index, &entry);
    entry.extend_from_slice(&sum.to_le_bytes());
    debug_assert!(entry.len() <= MAX_VALUE, "the entry is too long");
    (entry, sum)
}

pub(crate) fn checksum(index: u64, bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher24::new();
    hasher.write(&index.to_le_bytes());
    hasher.write(bytes);
    hasher.finish()
}

fn parse(index: u64, bytes: &[u8]) -> Result<MapEntry<'_>, ClusterError> {
    // This comes first, since a later format may have another checksum.
    if let Some(&[found, ..]) = bytes.strip_prefix(MAGIC)
        && !(1..=FORMAT).contains(&found)
    {
        return Err(ClusterError::Format { found });
    }
    parse_known_format(index, bytes).ok_or(ClusterError::Damaged { index })
}

/// `None` if the entry is damaged.
fn parse_known_format(index: u64, bytes: &[u8]) -> Option<MapEntry<'_>> {
    let (summed, sum) = bytes.split_last_chunk()?;
    let (&[format, flags], rest) = summed.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (previous, piece) = rest.split_first_chunk()?;
    let sum = u64::from_le_bytes(*sum);
    if sum != checksum(index, summed) || (flags > BARRIER && flags != CHARTER) {
        return None;
    }
    Some(MapEntry {
        format,
        flags,
        previous: u64::from_le_bytes(*previous),
        piece,
        checksum: sum,
    })
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
