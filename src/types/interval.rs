//! Intervals of byte strings: the extent of a lock in a space.
//!
//! Every interval is half-open. The string right behind `b` is `b` with a zero byte added, so each
//! kind of bound has an exact form, and two intervals overlap only if a string is in both. A number
//! counts as its 8 bytes, big-endian.

use std::ops::Bound;
use std::sync::Arc;

/// Strings up to this length need no memory of their own.
const SHORT: usize = 15;

/// A byte string, or the end behind all of them. Ordered as the strings are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Point {
    /// The first 15 bytes, filled up with zeros, and then the length; 16 for all that are longer.
    head: (u64, u64),
    /// All bytes, if there are more.
    long: Option<Arc<[u8]>>,
}

impl Point {
    pub(crate) const END: Self = Self {
        head: (u64::MAX, u64::MAX),
        long: None,
    };

    pub(crate) fn new(bytes: &[u8]) -> Self {
        let mut head = [0; 16];
        let length = bytes.len().min(SHORT);
        head[..length].copy_from_slice(&bytes[..length]);
        head[SHORT] = bytes.len().min(SHORT + 1) as u8;
        let head = u128::from_be_bytes(head);
        Self {
            head: ((head >> 64) as u64, head as u64),
            long: (bytes.len() > SHORT).then(|| bytes.into()),
        }
    }

    /// The string right behind that one.
    fn behind(bytes: &[u8]) -> Self {
        if bytes.len() >= SHORT {
            return Self::new(&[bytes, &[0]].concat());
        }
        let mut point = Self::new(bytes);
        point.head.1 += 1;
        point
    }

    /// The 8 bytes of that number.
    #[inline]
    fn of_number(number: u64) -> Self {
        Self {
            head: (number, 8),
            long: None,
        }
    }

    /// The string right behind that number: its 8 bytes and a zero byte.
    #[inline]
    fn behind_number(number: u64) -> Self {
        Self {
            head: (number, 9),
            long: None,
        }
    }

    /// `None` for the end.
    pub(crate) fn bytes<'a>(&'a self, buffer: &'a mut [u8; 16]) -> Option<&'a [u8]> {
        *buffer = (u128::from(self.head.0) << 64 | u128::from(self.head.1)).to_be_bytes();
        match &self.long {
            Some(long) => Some(long),
            None => buffer.get(..usize::from(buffer[SHORT])),
        }
    }

    #[inline(never)]
    pub(crate) fn to_vec(&self) -> Option<Vec<u8>> {
        self.bytes(&mut [0; 16]).map(<[u8]>::to_vec)
    }
}

/// The strings from `start` on and before `end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Interval {
    pub(crate) start: Point,
    pub(crate) end: Point,
}

impl Interval {
    pub(crate) fn all() -> Self {
        Self::of_bytes(Bound::Unbounded, Bound::Unbounded)
    }

    pub(crate) fn of_bytes(start: Bound<&[u8]>, end: Bound<&[u8]>) -> Self {
        let start = match start {
            Bound::Included(start) => Point::new(start),
            Bound::Excluded(before) => Point::behind(before),
            Bound::Unbounded => Point::new(&[]),
        };
        let end = match end {
            Bound::Included(last) => Point::behind(last),
            Bound::Excluded(end) => Point::new(end),
            Bound::Unbounded => Point::END,
        };
        // One form for all that are empty at that position.
        let end = if end < start { start.clone() } else { end };
        Self { start, end }
    }

    /// From the first number to the last one. So `..6` and `Excluded(5)..` do not meet, although
    /// there are strings between 5 and 6.
    pub(crate) fn of_numbers(start: Bound<u64>, end: Bound<u64>) -> Self {
        let first = match start {
            Bound::Included(first) => Some(first),
            Bound::Excluded(before) => before.checked_add(1),
            Bound::Unbounded => Some(0),
        };
        let last = match end {
            Bound::Included(last) => Some(last),
            Bound::Excluded(behind) => behind.checked_sub(1),
            Bound::Unbounded => Some(u64::MAX),
        };
        let start = Point::of_number(first.unwrap_or(u64::MAX));
        let end = match (first, last) {
            (Some(first), Some(last)) if first <= last => Point::behind_number(last),
            _ => start.clone(),
        };
        Self { start, end }
    }

    pub(crate) fn of_position(position: u64) -> Self {
        Self::of_numbers(Bound::Included(position), Bound::Included(position))
    }

    /// Its first and last number, if it begins and ends as an interval of numbers does.
    pub(crate) fn as_numbers(&self) -> Option<(u64, u64)> {
        let start = self.start.head;
        let end = self.end.head;
        (start.1 == 8 && end.1 == 9).then_some((start.0, end.0))
    }

    /// The bytes of its longer bound, without the zero that may stand behind a string. A short one
    /// counts as 0.
    pub(crate) fn longest_bound(&self) -> usize {
        let length = |point: &Point| {
            let bytes = point.long.as_deref().unwrap_or_default();
            bytes.strip_suffix(&[0]).unwrap_or(bytes).len()
        };
        length(&self.start).max(length(&self.end))
    }

    /// Whether it has exactly one string.
    pub(crate) fn is_position(&self) -> bool {
        let mut one = [0; 16];
        let mut other = [0; 16];
        match (self.start.bytes(&mut one), self.end.bytes(&mut other)) {
            (Some(start), Some(end)) => end.strip_prefix(start) == Some(&[0]),
            _ => false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end <= self.start
    }

    /// The strings that are in both, if there are any.
    pub(crate) fn within(&self, other: &Self) -> Option<Self> {
        let start = (&self.start).max(&other.start);
        let end = (&self.end).min(&other.end);
        (start < end).then(|| Self {
            start: start.clone(),
            end: end.clone(),
        })
    }

    /// The parts before and behind the other one, as far as there are any.
    pub(crate) fn without(&self, other: &Self) -> impl Iterator<Item = Self> + use<> {
        let before = Self {
            start: self.start.clone(),
            end: (&self.end).min(&other.start).clone(),
        };
        let behind = Self {
            start: (&self.start).max(&other.end).clone(),
            end: self.end.clone(),
        };
        [before, behind].into_iter().filter(|part| !part.is_empty())
    }

    /// Whether it begins within the other one. An empty interval has a position too.
    pub(crate) fn starts_in(&self, other: &Self) -> bool {
        other.start <= self.start && self.start < other.end
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
