//! The outcomes of commands.

use std::fmt;
use std::time::Duration;

use crate::types::{FencingToken, MAX_PERMITS, Mode, OwnerId, Timestamp};

/// The outcome of a command: the same on every replica.
///
/// With the feature `serde`, it can be sent to the client.
///
/// ```
/// use tenure::replica::{Command, Outcome, Replica};
/// use tenure::{FencingToken, HashSeed, Timestamp};
///
/// let mut replica = Replica::new(HashSeed::new(7))?;
/// let release = Command::release(replica.key("a"), FencingToken::MIN);
/// assert_eq!(replica.apply(&release, Timestamp::ZERO, 1)?, Outcome::NotHeld);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum Outcome {
    /// The lease was granted, or a shared lease became exclusive.
    Granted {
        /// The fencing token of the lease: the log index.
        token: FencingToken,
        /// When the lease ends unless it is renewed.
        deadline: Timestamp,
    },
    /// The owner's own lease was entered once more, and has to be released once more.
    Entered {
        /// The fencing token of that lease.
        token: FencingToken,
        /// When the lease ends unless it is renewed.
        deadline: Timestamp,
    },
    /// The lease was renewed.
    Renewed {
        /// When the lease ends unless it is renewed again.
        deadline: Timestamp,
    },
    /// The lease was released, or left once if it had been entered several times.
    Released,
    /// All leases of the key were revoked.
    Revoked {
        /// The owners and tokens of these leases, in the order of their tokens.
        leases: Vec<(OwnerId, FencingToken)>,
    },
    /// The lease is now a shared one.
    Downgraded,
    /// The time has advanced, unless it was later already.
    Advanced,
    /// The lease that the command names is over, or never existed.
    NotHeld,
    /// The command was refused, and changed nothing.
    Refused(Refusal),
    /// The key's lock-delay or minimum hold was ended.
    DelayLifted {
        /// How long it would have lasted from the time of the command.
        remaining: Duration,
    },
    /// The key had no lock-delay or minimum hold, so there was nothing to lift.
    NotDelayed,
}

/// The reason why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum Refusal {
    /// A live lease is in the way. Of several, this is the one that lasts longest.
    ///
    /// It is no grant, not even if the owner is the command's own: see
    /// [`AcquireError::Held`](crate::AcquireError::Held).
    Held {
        /// The owner of that lease.
        owner: OwnerId,
        /// The fencing token of that lease.
        token: FencingToken,
        /// How long that lease lasts from the time of the command, unless it is renewed or
        /// released.
        remaining: Duration,
    },
    /// The key is in a lock-delay or minimum hold after its last lease.
    Delayed {
        /// How long that lasts from the time of the command.
        remaining: Duration,
    },
    /// The replicas are at capacity.
    CapacityExceeded {
        /// The number of leases that may be held.
        capacity: u64,
    },
    /// The lease has reached the largest number of holds.
    TooManyEntries {
        /// That number.
        most: u32,
    },
    /// The TTL is zero.
    TtlTooShort {
        /// The requested TTL.
        ttl: Duration,
        /// The shortest TTL.
        min: Duration,
    },
    /// The TTL is too long.
    TtlTooLong {
        /// The requested TTL.
        ttl: Duration,
        /// The longest TTL.
        max: Duration,
    },
    /// The lock-delay or the minimum hold is too long.
    TermTooLong {
        /// The requested length.
        length: Duration,
        /// The longest one.
        max: Duration,
    },
    /// The number of permits is out of range.
    Permits {
        /// The requested number.
        of: u32,
    },
    /// A lease of this mode can't be upgraded or downgraded.
    Mode {
        /// The mode of the lease.
        mode: Mode,
    },
    /// The lease would end after the latest time that a replica can count; see
    /// [`Replica::end`](super::Replica::end).
    EndOfTime {
        /// That time.
        end: Timestamp,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held {
                owner,
                token,
                remaining,
            } => write!(
                f,
                "the key is held by owner {owner} with token {token} for another {remaining:?}: \
                 try again then"
            ),
            Self::Delayed { remaining } => write!(
                f,
                "the key is blocked for another {remaining:?} after its last lease: try again \
                 then"
            ),
            Self::CapacityExceeded { capacity } => write!(
                f,
                "all {capacity} places for leases are taken, by leases or by keys that are kept \
                 free: release some, wait, or build the replicas with a higher `max_leases`"
            ),
            Self::TooManyEntries { most } => write!(
                f,
                "the lease has {most} holds, which is the limit: release it as often as it was \
                 entered"
            ),
            Self::TtlTooShort { ttl, min } => {
                write!(f, "a TTL of {ttl:?} is too short: ask for at least {min:?}")
            }
            Self::TtlTooLong { ttl, max } => write!(
                f,
                "a TTL of {ttl:?} is too long: ask for at most {max:?}, and renew"
            ),
            Self::TermTooLong { length, max } => write!(
                f,
                "a lock-delay or minimum hold of {length:?} is too long: ask for at most {max:?}"
            ),
            Self::Permits { of } => write!(
                f,
                "a semaphore can't have {of} permits: choose from 1 to {MAX_PERMITS}"
            ),
            Self::Mode { mode } => write!(
                f,
                "a lease of mode {mode:?} can't be changed in this way: upgrade shared leases, and \
                 downgrade exclusive ones"
            ),
            Self::EndOfTime { end } => write!(
                f,
                "a lease can't last beyond {end} on the replicas' clock, which never goes back: \
                 make new replicas with a later origin of time, or with a longer tick"
            ),
        }
    }
}

impl std::error::Error for Refusal {}

/// The reason why a command was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaError {
    /// A command with this index or a later one was applied before.
    Applied {
        /// The index of the command.
        log_index: u64,
        /// The index of the last applied command.
        last_applied: u64,
    },
    /// The index can't be a fencing token of a replica: it is 0, or 2^63 - 2^56 or more.
    LogIndex {
        /// The index of the command.
        log_index: u64,
    },
    /// This replica has no memory for the command.
    OutOfMemory,
    /// The log was written by a replica with other settings. This one applies no more commands.
    Mismatch {
        /// The setting that differs.
        setting: &'static str,
    },
}

impl fmt::Display for ReplicaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied {
                log_index,
                last_applied,
            } => write!(
                f,
                "the command of index {log_index} was applied before, and the last applied index \
                 is {last_applied}: go on with the next one"
            ),
            Self::LogIndex { log_index } => write!(
                f,
                "index {log_index} can't be a fencing token of a replica: the log has to begin at \
                 1, and to end before 2^63 - 2^56"
            ),
            Self::Mismatch { setting } => write!(
                f,
                "the log is of replicas with another {setting}: build this replica as those, or \
                 from a checkpoint of one"
            ),
            Self::OutOfMemory => f.write_str(
                "no memory for the command, which was not applied: free some memory and apply it \
                 again, or stop this replica",
            ),
        }
    }
}

impl std::error::Error for ReplicaError {}
