//! The locks of spaces, as checkpoints and exports store them.

use std::time::Duration;

use super::RestoreError;
use crate::clock::limits::LONGEST_TTL;
use crate::types::{Interval, Key, Mode, Point};

/// The byte strings from `start` on, and before `end` if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Bounds {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Option<Vec<u8>>,
}

impl Bounds {
    pub(crate) fn of(interval: &Interval) -> Self {
        Self {
            start: interval.start.to_vec().unwrap_or_default(),
            end: interval.end.to_vec(),
        }
    }

    pub(crate) fn interval(&self) -> Interval {
        Interval {
            start: Point::new(&self.start),
            end: self.end.as_deref().map_or(Point::END, Point::new),
        }
    }
}

/// A lock on a position or a range.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct SavedRange {
    /// The name of the space.
    pub(crate) space: Key,
    pub(crate) key: Key,
    pub(crate) owner: u64,
    pub(crate) token: u64,
    pub(crate) mode: Mode,
    pub(crate) remaining: u64,
    /// Its bounds were given as numbers.
    pub(crate) is_numeric: bool,
    pub(crate) was_transferred: bool,
    /// The bounds of the grant.
    pub(crate) bounds: Bounds,
    /// The parts that are saved, in order, if the others are in other shards. None if it is saved
    /// as a whole.
    pub(crate) parts: Vec<Bounds>,
}

impl SavedRange {
    /// The key and the token, by which locks are sorted.
    pub(crate) fn name(&self) -> (Key, u64) {
        (self.key, self.token)
    }

    /// The intervals that are saved.
    pub(crate) fn intervals(&self) -> Vec<Interval> {
        match self.parts.as_slice() {
            [] => vec![self.bounds.interval()],
            parts => parts.iter().map(Bounds::interval).collect(),
        }
    }

    /// Checks that a manager with that floor can have this lock.
    pub(super) fn check(&self, floor: u64) -> Result<(), RestoreError> {
        let (key, token) = self.name();
        if !(1..=floor).contains(&token) {
            return Err(RestoreError::Token { key, token, floor });
        }
        check_length(key, self.remaining)?;
        let whole = self.bounds.interval();
        let parts: Vec<_> = self.parts.iter().map(Bounds::interval).collect();
        let is_part = |part: &Interval| part.within(&whole).as_ref() == Some(part);
        let are_apart = parts.is_sorted_by(|one, next| one.end <= next.start);
        let reason = match key.as_position() {
            _ if key.space_of_lock().is_none() => "is not the key of a position or a range",
            _ if matches!(self.mode, Mode::Permit { .. }) => "is a permit in a space",
            _ if whole.end < whole.start => "ends before it begins",
            Some(at) if whole != Interval::of_position(at) => "is not at the position of its key",
            _ if !are_apart || !parts.iter().all(is_part) => "has parts that are not of its range",
            _ => return Ok(()),
        };
        Err(RestoreError::Lease { key, reason })
    }
}

pub(super) fn check_length(key: Key, nanos: u64) -> Result<(), RestoreError> {
    let reason = if nanos == 0 {
        "has no time left"
    } else if Duration::from_nanos(nanos) > LONGEST_TTL {
        "has more time left than any can have"
    } else {
        return Ok(());
    };
    Err(RestoreError::Lease { key, reason })
}
