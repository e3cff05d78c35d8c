//! Errors of reading and restoring checkpoints.

use std::fmt;
use std::time::Duration;

use crate::error::BuildError;
use crate::types::{FencingToken, Key, KeyHash};

/// The reason why a checkpoint could not be read or restored. Nothing was built.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreError {
    /// The bytes lack the magic number of a checkpoint.
    NotACheckpoint,
    /// The checkpoint has a format that this version of the crate does not know.
    Format {
        /// That format version.
        found: u32,
        /// The latest known format version.
        known: u32,
    },
    /// The bytes are truncated or corrupt.
    Damaged,
    /// The checksum matches, but the bytes are not a valid checkpoint.
    Malformed {
        /// A description of the fault.
        reason: String,
    },
    /// No manager can have this tick.
    Tick {
        /// The tick that was found.
        tick: Duration,
    },
    /// The floor is so high that hardly any tokens are left above it.
    Floor {
        /// The floor that was found.
        floor: u64,
    },
    /// The token of a lease is invalid, or above the floor.
    Token {
        /// The key of that lease.
        key: Key,
        /// Its token.
        token: u64,
        /// The floor.
        floor: u64,
    },
    /// The keys, or the tokens of one key, are not in ascending order.
    Order {
        /// The key that is out of order, or occurs twice.
        key: Key,
    },
    /// The leases of one key exclude each other, or are more than its permits.
    Modes {
        /// The key.
        key: Key,
    },
    /// A lease is in a state that no lease can be in, for example without any time left.
    Lease {
        /// The key of that lease.
        key: Key,
        /// A description of the fault.
        reason: &'static str,
    },
    /// The builder has another hash seed than the checkpoint. The long keys of the checkpoint were
    /// hashed with its own seed.
    HashSeed,
    /// The checkpoint has more leases, and keys in a lock-delay or minimum hold, than the manager
    /// may hold.
    MaxKeys {
        /// The number of leases and such keys in the checkpoint.
        leases: usize,
        /// The number that the manager may hold.
        limit: usize,
    },
    /// A lease would last longer than the manager can count, with its remaining time and the grace.
    TooLong {
        /// The key of that lease.
        key: Key,
        /// The requested grace.
        grace: Duration,
    },
    /// The checkpoint was taken of a manager, not of a replica.
    NotOfAReplica,
    /// The checkpoint is of a replica, and no replica can be in this state.
    Replica {
        /// A description of the fault.
        reason: &'static str,
    },
    /// There is no memory, or there are no tokens, for the leases.
    NoRoom {
        /// The key of the first lease that could not be restored.
        key: Key,
    },
    /// The manager could not be built.
    Build(BuildError),
    /// The builder has another [hash of names](crate::Builder::key_hash) than the checkpoint.
    KeyHash {
        /// The hash that has made the keys of the checkpoint.
        found: KeyHash,
    },
}

impl From<BuildError> for RestoreError {
    fn from(error: BuildError) -> Self {
        Self::Build(error)
    }
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotACheckpoint => f.write_str(
                "the bytes are no checkpoint in binary form: check which file or field they were \
                 read from",
            ),
            Self::Format { found, known } => write!(
                f,
                "the checkpoint has format {found}, and the latest known format is {known}: \
                 restore it with the version of this crate that wrote it, or a later one"
            ),
            Self::Damaged => f.write_str(
                "the checkpoint is incomplete or was changed: restore an earlier one, and raise \
                 its floor above every token granted since",
            ),
            Self::Malformed { reason } => write!(
                f,
                "the bytes are undamaged, but are no valid checkpoint ({reason}): check what wrote \
                 them"
            ),
            Self::Tick { tick } => write!(
                f,
                "the checkpoint has a tick of {tick:?}, which no manager can have: check what \
                 wrote it"
            ),
            Self::Floor { floor } => write!(
                f,
                "the floor {floor} leaves too few tokens up to the last one, {}: check what wrote \
                 it",
                FencingToken::MAX
            ),
            Self::Token { key, token, floor } => write!(
                f,
                "a lease on {key} has token {token}, which must be from 1 to the floor {floor}: \
                 check what wrote the checkpoint"
            ),
            Self::Order { key } => write!(
                f,
                "key {key} is out of order, or occurs twice: check what wrote the checkpoint"
            ),
            Self::Modes { key } => write!(
                f,
                "the leases on {key} exclude each other: check what wrote the checkpoint"
            ),
            Self::Lease { key, reason } => write!(
                f,
                "a lease on {key} {reason}: check what wrote the checkpoint"
            ),
            Self::HashSeed => f.write_str(
                "the checkpoint has another hash seed: leave `hash_seed` out, and the manager uses \
                 the seed of the checkpoint",
            ),
            Self::KeyHash { found } => write!(
                f,
                "the keys of the checkpoint were made with {found:?}: leave `key_hash` out, and the \
                 manager uses that hash"
            ),
            Self::MaxKeys { leases, limit } => write!(
                f,
                "the checkpoint has {leases} leases, and the manager may hold {limit}: raise \
                 `max_keys`"
            ),
            Self::TooLong { key, grace } => write!(
                f,
                "the lease on {key} would last longer than the manager can count, with a grace of \
                 {grace:?}: give less, or lengthen the tick"
            ),
            Self::NotOfAReplica => f.write_str(
                "the checkpoint is of a manager, and has no log index: restore it with \
                 `Builder::restore`",
            ),
            Self::Replica { reason } => write!(
                f,
                "no replica can have written this checkpoint ({reason}): check what wrote it"
            ),
            Self::NoRoom { key } => write!(
                f,
                "no memory for the leases from {key} on: free some memory, and restore again"
            ),
            Self::Build(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for RestoreError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Build(error) => Some(error),
            _ => None,
        }
    }
}
