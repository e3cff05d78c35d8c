//! The bytes of the files. Format 2 is written; formats 1 and 2 are read.
//!
//! A *record* is a byte for its format, 8 bytes of a SHA-1, and a value in postcard. A *frame* is a length of 4
//! bytes and a record.
//!
//! | file | format 2 | format 1 |
//! |---|---|---|
//! | `locks` | a record of a [`Snapshot`] | a record of its journal's number and its held locks |
//! | `longest` | a record of a [`Manifest`] | the longest TTL in decimal |
//! | `endless-N` | a header, then frames of several changes | a frame for each [`Change`] |
//!
//! The header of a journal is a record of its synced length. Whatever is wrong within that length is damage, and
//! whatever is wrong beyond it is a write that a crash has cut off.

use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Mode;

/// The format and the checksum.
const PREFIX: usize = 9;
/// The length of a journal's header.
pub(crate) const HEADER: usize = PREFIX + 8;

/// A lock, as it is saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved {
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

impl From<Mode> for SavedMode {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Shared => Self::Shared,
            Mode::Permit { of } => Self::Permit(of),
            _ => Self::Exclusive,
        }
    }
}

impl From<SavedMode> for Mode {
    fn from(mode: SavedMode) -> Self {
        match mode {
            SavedMode::Exclusive => Self::Exclusive,
            SavedMode::Shared => Self::Shared,
            SavedMode::Permit(of) => Self::Permit { of },
        }
    }
}

/// A change of a lock without a TTL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Taken(Saved),
    Gone {
        db: u32,
        name: Vec<u8>,
        value: Vec<u8>,
    },
}

impl Saved {
    /// A lock that was about to end is there for a moment.
    pub(crate) fn ttl(&self) -> Option<Duration> {
        self.left.map(|left| Duration::from_millis(left.max(1)))
    }
}

/// All locks of a server.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Locks {
    pub(crate) held: Vec<Saved>,
    /// Their holders may have lost them before a crash.
    pub(crate) unconfirmed: Vec<Saved>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// The number of the journal that goes on from here.
    pub(crate) journal: u64,
    /// The highest reserved token. A file of tokens with a lower one is an old copy.
    pub(crate) tokens: u64,
    /// It was made at a graceful shutdown: no command has run after it.
    pub(crate) is_final: bool,
    pub(crate) locks: Locks,
}

impl Snapshot {
    /// With its format.
    pub(crate) fn read(bytes: &[u8]) -> Option<(Self, u8)> {
        if let Some((journal, held)) = decode(bytes) {
            let locks = Locks {
                held,
                ..Locks::default()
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

/// What has happened since the snapshot.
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

/// Rounded up, so that no lock ends early.
pub(crate) fn millis_up(time: Duration) -> u64 {
    let part = time.subsec_nanos().div_ceil(1_000_000);
    time.as_secs()
        .saturating_mul(1000)
        .saturating_add(part.into())
}

/// A record of format 1.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode_as(1, bytes)
}

pub(crate) fn encode_as(format: u8, value: &impl Serialize) -> io::Result<Vec<u8>> {
    let bytes = postcard::to_allocvec(value).map_err(io::Error::other)?;
    Ok([&[format], &checksum(format, &bytes)[..8], &bytes].concat())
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

pub(crate) fn header(synced: u64) -> io::Result<Vec<u8>> {
    encode_as(2, &synced.to_le_bytes())
}

/// Changes as a journal has them.
pub(crate) fn frame(changes: &[Change]) -> io::Result<Vec<u8>> {
    let record = encode_as(2, &changes)?;
    let length = u32::try_from(record.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes()[..], &record].concat())
}

/// The content of a journal.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) has_header: bool,
    /// All that can be read, also behind damage.
    pub(crate) changes: Vec<Change>,
    /// The offset of the first damaged or missing record.
    pub(crate) damage: Option<usize>,
}

impl Replay {
    pub(crate) fn read(bytes: &[u8]) -> Self {
        let synced = bytes
            .get(..HEADER)
            .and_then(|it| decode_as(2, it))
            .map(u64::from_le_bytes);
        let (mut changes, mut damage) = (vec![], None);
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
fn unframe(bytes: &[u8]) -> Option<(Vec<Change>, usize)> {
    let (length, rest) = bytes.split_first_chunk()?;
    let record = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let changes = decode_as(2, record).or_else(|| Some(vec![decode(record)?]))?;
    Some((changes, length.len() + record.len()))
}

/// Whether the end of a journal without a header is the beginning of a frame. A whole change behind a damaged length is
/// not.
fn is_cut_off(bytes: &[u8]) -> bool {
    let Some((length, record @ [format, ..])) = bytes.split_first_chunk() else {
        return true;
    };
    let value = postcard::from_bytes::<Change>(record.get(PREFIX..).unwrap_or_default());
    record.len() < u32::from_le_bytes(*length) as usize
        && *format == 1
        && value == Err(postcard::Error::DeserializeUnexpectedEnd)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(format: u8) -> Vec<u8> {
        let gone = |db| Change::Gone {
            db,
            name: b"name".into(),
            value: b"\xff\0".into(),
        };
        (0..3)
            .flat_map(|db| {
                if format == 2 {
                    return frame(&[gone(db)]).expect("in memory");
                }
                let record = encode_as(1, &gone(db)).expect("in memory");
                [&(record.len() as u32).to_le_bytes()[..], &record].concat()
            })
            .collect()
    }

    /// A journal of which so many bytes of frames are synced.
    fn journal(synced: usize) -> Vec<u8> {
        [
            header((HEADER + synced) as u64).expect("in memory"),
            frames(2),
        ]
        .concat()
    }

    #[test]
    fn every_flipped_bit_of_a_journal_is_damage_and_costs_one_change_at_most() {
        for whole in [frames(1), journal(frames(2).len())] {
            assert_eq!(Replay::read(&whole).damage, None);
            for bit in 0..8 * whole.len() {
                let mut bytes = whole.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                let read = Replay::read(&bytes);
                assert!(read.damage.is_some_and(|at| at <= bit / 8), "{bit}");
                assert!(read.changes.len() >= 2, "{bit}");
            }
        }
    }

    #[test]
    fn a_change_may_be_cut_off_only_before_it_is_synced() {
        let one = frames(2).len() / 3;
        for (whole, is_damage) in [
            (frames(1), false),
            (journal(2 * one), false),
            (journal(3 * one), true),
        ] {
            for cut in 1..one {
                let read = Replay::read(&whole[..whole.len() - cut]);
                assert_eq!(
                    (read.changes.len(), read.damage.is_some()),
                    (2, is_damage),
                    "{cut}"
                );
            }
        }
    }
}
