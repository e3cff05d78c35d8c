//! Holders and waiters of keys, as they are reported to the user.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::types::{FencingToken, Interval, Key, Mode, OwnerId, Timestamp, Value};

/// A live lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The key, as the manager stores it.
    pub key: Key,
    /// The owner of the lease.
    pub owner: OwnerId,
    /// The mode of the lease: whether other owners may hold the key at the same time.
    pub mode: Mode,
    /// The fencing token of the grant.
    pub token: FencingToken,
    /// When the lease ends on the manager's clock, if it is not renewed.
    pub deadline: Timestamp,
    /// The time that is left until the deadline.
    pub remaining: Duration,
    /// The number of [permits](crate::Acquire::permits) that it holds; 0 in any other mode.
    pub permits: u32,
    /// The [value](crate::Acquire::value) that its holder has given it.
    pub value: Option<Value>,
}

/// One key, as [`LockManager::snapshot`](crate::LockManager::snapshot) found it at one moment.
///
/// Prints one line for each holder and then for each waiter in order, like PostgreSQL's `pg_locks`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeySnapshot {
    /// The key.
    pub key: Key,
    /// The key's name, if the manager keeps names and the key has one.
    pub name: Option<Arc<str>>,
    /// What the key stands for, if it names a position or a range of a [`Space`](crate::Space).
    pub range: Option<SpaceRange>,
    /// The holders, in the order of their tokens.
    pub holders: Vec<HolderSnapshot>,
    /// The waiters, in the order in which they will be granted the key.
    pub waiters: Vec<WaiterSnapshot>,
    /// The remaining lock-delay or minimum hold after the key's last lease, if any.
    pub delayed: Option<Duration>,
    /// The limit on its permits, if a call has [set](crate::LockManager::set_limit) one.
    pub limit: Option<u32>,
}

impl KeySnapshot {
    /// Whether the key has no holders and no waiters, and has no lock-delay.
    pub(crate) fn is_empty(&self) -> bool {
        self.holders.is_empty()
            && self.waiters.is_empty()
            && self.delayed.is_none()
            && self.limit.is_none()
    }

    /// Writes the most readable name that the key has.
    #[inline(never)]
    fn write_name(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.range, &self.name) {
            (Some(range), _) => write!(f, "{range}"),
            (None, Some(name)) => write!(f, "{name}"),
            (None, None) => write!(f, "{}", self.key),
        }
    }
}

/// A live lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HolderSnapshot {
    /// The owner of the lease.
    pub owner: OwnerId,
    /// The fencing token of the lease.
    pub token: FencingToken,
    /// The mode of the lease.
    pub mode: Mode,
    /// The reentrancy count: holds that the owner has not released. Holds that have outlasted
    /// their own deadline don't count.
    pub entries: u32,
    /// How long ago the lease was granted. For a lease that began without options, known only with
    /// [`introspection`](crate::Builder::introspection).
    pub age: Option<Duration>,
    /// How long the lease lasts if it is not renewed.
    pub remaining: Duration,
    /// Whether the lease belongs to a session.
    pub in_session: bool,
    /// The number of [permits](crate::Acquire::permits) that it holds; 0 in any other mode.
    pub permits: u32,
    /// The [value](crate::Acquire::value) that its holder has given it.
    pub value: Option<Value>,
}

/// An acquisition that waits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaiterSnapshot {
    /// The owner that the key would be granted to.
    pub owner: OwnerId,
    /// The mode that the acquisition asks for.
    pub mode: Mode,
    /// How long it has waited.
    pub age: Duration,
    /// Whether the owner has a lease on the key already, and waits for an upgrade.
    pub upgrades: bool,
    /// The number of [permits](crate::Acquire::permits) that it asks for; 0 in any other mode.
    pub permits: u32,
}

/// A position or a range of a [`Space`](crate::Space): the byte strings from `start` on, and before
/// `end`.
///
/// Prints as `rows[5]`, `rows[10..=19]` or `names["a".."m"]`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceRange {
    /// The name of the space, as a key.
    pub space: Key,
    /// The first string.
    pub start: Vec<u8>,
    /// The first string behind it, if there is one. That of a position is the position and a zero
    /// byte.
    pub end: Option<Vec<u8>>,
    /// The first and the last number, if it was locked by numbers and is not empty.
    pub numbers: Option<RangeInclusive<u64>>,
}

impl SpaceRange {
    pub(crate) fn new(space: Key, interval: &Interval, is_numeric: bool) -> Self {
        let numbers = if is_numeric {
            interval.as_numbers()
        } else {
            None
        };
        Self {
            space,
            start: interval.start.to_vec().unwrap_or_default(),
            end: interval.end.to_vec(),
            numbers: numbers.map(|(first, last)| first..=last),
        }
    }
}

impl fmt::Display for SpaceRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = self.space;
        let start = self.start.escape_ascii();
        match (&self.numbers, self.end.as_deref()) {
            (Some(numbers), _) if numbers.start() == numbers.end() => {
                write!(f, "{space}[{}]", numbers.start())
            }
            (Some(numbers), _) => write!(f, "{space}[{numbers:?}]"),
            (None, Some([last @ .., 0])) if *last == self.start => {
                write!(f, "{space}[\"{start}\"]")
            }
            (None, Some([last @ .., 0])) => {
                write!(f, "{space}[\"{start}\"..=\"{}\"]", last.escape_ascii())
            }
            (None, Some(end)) => write!(f, "{space}[\"{start}\"..\"{}\"]", end.escape_ascii()),
            (None, None) => write!(f, "{space}[\"{start}\"..]"),
        }
    }
}

/// One owner waits for another: an edge of the wait-for graph, as
/// [`LockManager::waits_for`](crate::LockManager::waits_for) found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct WaitEdge {
    /// The owner that waits.
    pub waiter: OwnerId,
    /// The owner of a lease that excludes the waiter, or of the waiter right before it.
    pub waits_for: OwnerId,
    /// The key that it waits for.
    pub key: Key,
    /// The mode that it asks for. A waiter for a permit can go on once *any* holder has left.
    pub mode: Mode,
    /// Distinguishes this wait from all others on the manager; see
    /// [`fail_waiter`](crate::LockManager::fail_waiter).
    pub number: u64,
    /// How long it has waited.
    pub age: Duration,
}

impl fmt::Display for KeySnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for holder in &self.holders {
            self.write_name(f)?;
            let mode = with_permits(holder.mode, holder.permits);
            write!(f, " held {mode} by {}", holder.owner)?;
            write!(
                f,
                " token {} for another {:?}",
                holder.token, holder.remaining
            )?;
            if let Some(age) = holder.age {
                write!(f, ", since {age:?}")?;
            }
            if let Some(value) = &holder.value {
                write!(f, ", with the value {value}")?;
            }
            writeln!(f)?;
        }
        for waiter in &self.waiters {
            self.write_name(f)?;
            let WaiterSnapshot { owner, age, .. } = waiter;
            let mode = with_permits(waiter.mode, waiter.permits);
            writeln!(f, " wanted {mode} by {owner}, since {age:?}")?;
        }
        if let Some(limit) = self.limit {
            self.write_name(f)?;
            writeln!(f, " limited to {limit} permits")?;
        }
        if let Some(delayed) = self.delayed {
            self.write_name(f)?;
            writeln!(f, " kept free for another {delayed:?}")?;
        }
        Ok(())
    }
}

/// Prints the mode, with the number of permits if there are several.
fn with_permits(mode: Mode, permits: u32) -> impl fmt::Display {
    fmt::from_fn(move |f| match mode {
        Mode::Permit { of } if permits > 1 => write!(f, "as {permits} of {of}"),
        _ => write!(f, "{mode}"),
    })
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => f.write_str("exclusively"),
            Self::Shared => f.write_str("shared"),
            Self::Permit { of } => write!(f, "as one of {of}"),
            Self::IntentionShared => f.write_str("for shared parts"),
            Self::IntentionExclusive => f.write_str("for exclusive parts"),
            Self::SharedIntentionExclusive => f.write_str("shared, for exclusive parts"),
        }
    }
}
