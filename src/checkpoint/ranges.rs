//! The locks of spaces, as checkpoints and exports store them.

use super::RestoreError;
use crate::clock::limits::LONGEST_TTL;
use crate::types::{Interval, Key, Mode, Nanos, OwnerId, Point, Token};

/// The byte strings from `start` on, and before `end` if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Bounds {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Option<Vec<u8>>,
}

impl Bounds {
    #[inline(never)]
    pub(crate) fn of(interval: &Interval) -> Self {
        Self {
            start: interval.start.to_vec().unwrap_or_default(),
            end: interval.end.to_vec(),
        }
    }

    #[inline(never)]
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
    pub(crate) owner: OwnerId,
    pub(crate) token: Token,
    pub(crate) mode: Mode,
    /// In a journal, it counts from the origin of a clock.
    pub(crate) remaining: Nanos,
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
    pub(crate) fn name(&self) -> (Key, Token) {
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
    pub(super) fn check(&self, floor: Token) -> Result<(), RestoreError> {
        let (key, token) = self.name();
        if !(Token(1)..=floor).contains(&token) {
            return Err(RestoreError::Token {
                key,
                token: token.0,
                floor: floor.0,
            });
        }
        check_length(key, self.remaining)?;
        let whole = self.bounds.interval();
        let parts: Vec<_> = self.parts.iter().map(Bounds::interval).collect();
        let are_within = parts
            .iter()
            .all(|part| part.within(&whole).as_ref() == Some(part));
        let are_apart = parts.is_sorted_by(|one, next| one.end <= next.start);
        let reason = match key.as_position() {
            _ if key.space_of_lock().is_none() => "is not the key of a position or a range",
            _ if matches!(self.mode, Mode::Permit { .. }) => "is a permit in a space",
            _ if whole.end < whole.start => "ends before it begins",
            Some(at) if whole != Interval::of_position(at) => "is not at the position of its key",
            _ if !are_apart || !are_within => "has parts that are not of its range",
            _ => return Ok(()),
        };
        Err(RestoreError::Lease { key, reason })
    }
}

pub(super) fn check_length(key: Key, nanos: Nanos) -> Result<(), RestoreError> {
    let reason = if nanos == Nanos::ZERO {
        "has no time left"
    } else if nanos.to_duration() > LONGEST_TTL {
        "has more time left than any can have"
    } else {
        return Ok(());
    };
    Err(RestoreError::Lease { key, reason })
}
