//! The bytes of the files. A cluster of format 1 has its locks in records too.
//!
//! A *record* is a byte for its format, 8 bytes of a SHA-1, and a value in postcard. A *frame* is a
//! length of 4 bytes and a record.
//!
//! | file | format 2 | format 1 |
//! |---|---|---|
//! | `locks` | a record of a [`LegacySnapshot`] | a record of its journal's number and locks |
//! | `longest` | a record of a [`Manifest`] | the longest TTL in decimal |
//! | `endless-N` | a header, then frames of several changes | a frame for each [`LegacyChange`] |
//!
//! The header of a journal is a record of its synced length. An error within that length is damage,
//! and one beyond it is a write that a crash has cut off.

use postcard::{DecodeError, DeserializerError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The format and the checksum.
const PREFIX: usize = 9;
/// The length of a journal's header.
const HEADER: usize = PREFIX + 8;

/// A lock, as it is saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyLock {
    pub(crate) db: u32,
    pub(crate) name: Vec<u8>,
    pub(crate) value: Vec<u8>,
    /// In milliseconds; `None` if the lock has no TTL.
    pub(crate) left: Option<u64>,
    pub(crate) mode: SavedMode,
}

/// How the lock may be shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SavedMode {
    Exclusive,
    Shared,
    Permit(u32),
}

/// A change of a lock without a TTL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LegacyChange {
    Taken(LegacyLock),
    Gone {
        db: u32,
        name: Vec<u8>,
        value: Vec<u8>,
    },
}

/// All locks of a server.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LegacyLocks {
    pub(crate) held: Vec<LegacyLock>,
    /// Their holders may have lost them before a crash.
    pub(crate) unconfirmed: Vec<LegacyLock>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LegacySnapshot {
    /// The number of the journal that goes on from here.
    pub(crate) journal: u64,
    /// The highest reserved token. A file of tokens with a lower one is an old copy.
    pub(crate) tokens: u64,
    /// It was made at a graceful shutdown: no command has run after it.
    pub(crate) is_final: bool,
    pub(crate) locks: LegacyLocks,
}

impl LegacySnapshot {
    /// Also returns the number of its format.
    pub(crate) fn read(bytes: &[u8]) -> Option<(Self, u8)> {
        if let Some((journal, held)) = decode(bytes) {
            let locks = LegacyLocks {
                held,
                ..LegacyLocks::default()
            };
            return Some((
                Self {
                    journal,
                    locks,
                    ..Self::default()
                },
                1,
            ));
        }
        Some((decode_as(2, bytes)?, 2))
    }
}

/// A summary of the changes since the snapshot.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// No lock that the snapshot lacks has a longer TTL, in milliseconds.
    pub(crate) longest: u64,
    /// No later journal has a change.
    pub(crate) journal: u64,
}

impl Manifest {
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        decode_as(2, bytes).or_else(|| {
            let longest = str::from_utf8(bytes).ok()?.trim().parse().ok()?;
            Some(Self {
                longest,
                journal: 0,
            })
        })
    }
}

/// A record of format 1.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode_as(1, bytes)
}

fn decode_as<T: DeserializeOwned>(format: u8, bytes: &[u8]) -> Option<T> {
    let (head, rest) = bytes.split_at_checked(PREFIX)?;
    let good = head[0] == format && head[1..] == checksum(format, rest)[..8];
    good.then(|| postcard::from_bytes(rest).ok()).flatten()
}

/// After format 1 it covers the format, so that damage can't turn one into another.
fn checksum(format: u8, bytes: &[u8]) -> [u8; 20] {
    let mut sum = sha1_smol::Sha1::from(bytes);
    if format > 1 {
        sum.update(&[format]);
    }
    sum.digest().bytes()
}

/// The content of a journal.
#[derive(Debug)]
pub(crate) struct LegacyJournal {
    pub(crate) has_header: bool,
    /// All that can be read, also behind damage.
    pub(crate) changes: Vec<LegacyChange>,
    /// The offset of the first damaged or missing record.
    pub(crate) damage: Option<usize>,
}

impl LegacyJournal {
    pub(crate) fn read(bytes: &[u8]) -> Self {
        let synced = bytes
            .get(..HEADER)
            .and_then(|header| decode_as(2, header))
            .map(u64::from_le_bytes);
        let mut changes = vec![];
        let mut damage = None;
        let mut at = synced.map_or(0, |_| HEADER);
        while let Some(rest) = bytes.get(at..) {
            if let Some((found, length)) = unframe(rest) {
                changes.extend(found);
                at += length;
            } else if damage.is_none()
                && synced.map_or_else(|| is_cut_off(rest), |synced| at as u64 >= synced)
            {
                break;
            } else {
                damage.get_or_insert(at);
                at += 1;
            }
        }
        Self {
            has_header: synced.is_some(),
            changes,
            damage,
        }
    }
}

/// The changes of the first frame, and its length.
fn unframe(bytes: &[u8]) -> Option<(Vec<LegacyChange>, usize)> {
    let (length, rest) = bytes.split_first_chunk()?;
    let record = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let changes = decode_as(2, record).or_else(|| Some(vec![decode(record)?]))?;
    Some((changes, length.len() + record.len()))
}

/// Whether the end of a journal without a header is the beginning of a frame. A whole change behind
/// a damaged length is not.
fn is_cut_off(bytes: &[u8]) -> bool {
    let Some((length, record @ [format, ..])) = bytes.split_first_chunk() else {
        return true;
    };
    let value = postcard::from_bytes::<LegacyChange>(record.get(PREFIX..).unwrap_or_default());
    record.len() < u32::from_le_bytes(*length) as usize
        && *format == 1
        && matches!(value, Err(DeserializerError::Decode(DecodeError::Pop(_))))
}

#[cfg(test)]
mod tests;
