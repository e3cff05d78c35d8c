//! The name of a shard: the range of slots or keys that it has.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::types::{Interval, Point};

/// A range of slots or of keys, with its start and without its end. It names a shard.
///
/// Cheap to clone. A number converts to the span of that one slot, and a `Range<u32>` to that of
/// its slots.
///
/// ```
/// # #[cfg(feature = "node")] {
/// use tenure::node::Span;
///
/// let (left, right) = Span::keys("a", "").split_at_key("m").expect("it is inside");
/// assert_eq!(left.to_string(), r#"keys "a".."m""#);
/// assert_eq!(left.join(&right), Some(Span::keys("a", "")));
/// assert_eq!(Span::from(7), Span::slots(7..8));
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    /// Big-endian, so that slots compare as the bytes of keys do. (In an enum, they would not stay
    /// in registers.)
    slots: ([u8; 4], [u8; 4]),
    /// The slots as numbers, so that a shard's handle converts nothing.
    numbers: (u32, u32),
    /// If there are any, the slots are zero. An empty end is no end.
    keys: Option<Arc<[Box<[u8]>; 2]>>,
}

impl Span {
    /// Returns the span of these slots.
    #[inline]
    #[must_use]
    pub fn slots(slots: Range<u32>) -> Self {
        Self {
            slots: (slots.start.to_be_bytes(), slots.end.to_be_bytes()),
            numbers: (slots.start, slots.end),
            keys: None,
        }
    }

    /// Returns the span of the keys from `start` up to `end`. An empty `end` means that there is no
    /// end, so `Span::keys("", "")` has all keys.
    #[must_use]
    pub fn keys(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        let bounds = [start.as_ref().into(), end.as_ref().into()];
        Self {
            slots: Default::default(),
            numbers: (0, 0),
            keys: Some(Arc::new(bounds)),
        }
    }

    /// Returns the slots, if this is a span of slots.
    #[inline]
    #[must_use]
    pub fn as_slots(&self) -> Option<Range<u32>> {
        self.keys
            .is_none()
            .then_some(self.numbers.0..self.numbers.1)
    }

    /// Returns the start and the end, if this is a span of keys.
    #[must_use]
    pub fn as_keys(&self) -> Option<(&[u8], &[u8])> {
        self.keys.is_some().then(|| (self.start(), self.end()))
    }

    /// Returns the part below `slot` and the rest, unless one of them would be empty.
    #[must_use]
    pub fn split_at_slot(&self, slot: u32) -> Option<(Self, Self)> {
        self.as_slots().and(self.split_at(&slot.to_be_bytes()))
    }

    /// Returns the part below `key` and the rest, unless one of them would be empty.
    #[must_use]
    pub fn split_at_key(&self, key: impl AsRef<[u8]>) -> Option<(Self, Self)> {
        self.as_keys().and_then(|_| self.split_at(key.as_ref()))
    }

    pub(crate) fn split_at(&self, at: &[u8]) -> Option<(Self, Self)> {
        (at > self.start() && self.has(at))
            .then(|| (self.like(self.start(), at), self.like(at, self.end())))
    }

    /// Returns both spans as one, if `right` starts where this one ends.
    #[must_use]
    pub fn join(&self, right: &Self) -> Option<Self> {
        let meet = !self.end().is_empty() && self.end() == right.start();
        (self.is_comparable(right) && meet).then(|| self.like(self.start(), right.end()))
    }

    /// Returns `true` if a slot or key is in both spans.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.is_comparable(other) && (self.has(other.start()) || other.has(self.start()))
    }

    /// Returns `true` if `other` is not empty, and all of it is in this span.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        let beyond = !self.end().is_empty() && other.has(self.end());
        self.is_comparable(other) && self.has(other.start()) && !beyond
    }

    /// Whether both are of one kind, and neither is empty.
    fn is_comparable(&self, other: &Self) -> bool {
        let same_kind = self.as_slots().is_some() == other.as_slots().is_some();
        same_kind && !self.is_empty() && !other.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has(self.start())
    }

    /// A number that a span shares with its clones. Any other span of its kind that exists
    /// meanwhile has another.
    #[inline]
    pub(super) fn identity(&self) -> u64 {
        match &self.keys {
            Some(keys) => Arc::as_ptr(keys).addr() as u64,
            None => u64::from(self.numbers.0) << 32 | u64::from(self.numbers.1),
        }
    }

    /// Whether that position is in the span: the bytes of a key, or those of a slot.
    pub(crate) fn has(&self, position: &[u8]) -> bool {
        self.start() <= position && (self.end().is_empty() || position < self.end())
    }

    #[inline]
    pub(crate) fn start(&self) -> &[u8] {
        self.keys.as_ref().map_or(&self.slots.0, |keys| &keys[0])
    }

    #[inline]
    pub(crate) fn end(&self) -> &[u8] {
        self.keys.as_ref().map_or(&self.slots.1, |keys| &keys[1])
    }

    /// The part that is in the other span too, if there is one.
    pub(crate) fn within(&self, other: &Self) -> Option<Self> {
        if other.contains(self) {
            return Some(self.clone());
        }
        let end = match (self.end(), other.end()) {
            ([], end) | (end, []) => end,
            (own, other) => own.min(other),
        };
        self.overlaps(other)
            .then(|| self.like(self.start().max(other.start()), end))
    }

    /// The parts before and behind the other span.
    pub(crate) fn without(&self, other: &Self) -> Vec<Self> {
        self.without_all([other])
    }

    /// The parts that are in none of these spans, which are sorted and do not overlap.
    pub(crate) fn without_all<'s>(
        &'s self,
        others: impl IntoIterator<Item = &'s Self>,
    ) -> Vec<Self> {
        self.parts_between(&mut others.into_iter())
    }

    /// One copy of [`without_all`](Self::without_all) for all kinds of iterators.
    #[inline(never)]
    fn parts_between<'s>(&'s self, others: &mut dyn Iterator<Item = &'s Self>) -> Vec<Self> {
        let mut parts = vec![];
        let mut next = self.start();
        for other in others.filter(|other| self.overlaps(other)) {
            if next < other.start() {
                parts.push(self.like(next, other.start()));
            }
            if other.end().is_empty() || !self.has(other.end()) {
                return parts;
            }
            next = other.end();
        }
        let is_whole = next == self.start();
        parts.push(if is_whole {
            self.clone()
        } else {
            self.like(next, self.end())
        });
        parts
    }

    /// All positions that it [has](Self::has).
    pub(crate) fn positions(&self) -> Interval {
        Interval {
            start: Point::new(self.start()),
            end: match self.end() {
                [] => Point::END,
                end => Point::new(end),
            },
        }
    }

    /// The span of keys with these positions.
    pub(crate) fn of_positions(interval: &Interval) -> Self {
        let start = interval.start.to_vec().unwrap_or_default();
        let end = interval.end.to_vec().unwrap_or_default();
        Self::keys(start.as_slice(), end.as_slice())
    }

    /// A span of the same kind, between bounds of such spans.
    pub(crate) fn like(&self, start: &[u8], end: &[u8]) -> Self {
        match (&self.keys, start.try_into(), end.try_into()) {
            (None, Ok(start), Ok(end)) => {
                Self::slots(u32::from_be_bytes(start)..u32::from_be_bytes(end))
            }
            _ => Self::keys(start, end),
        }
    }
}

/// Small enough to be inlined even where a panic unwinds. So the span of a shard's handle needs no
/// address, and stays in registers.
impl Drop for Span {
    #[inline]
    fn drop(&mut self) {
        #[inline(never)]
        fn drop_keys(keys: Arc<[Box<[u8]>; 2]>) {
            drop(keys);
        }
        if let Some(keys) = self.keys.take() {
            drop_keys(keys);
        }
    }
}

impl From<u32> for Span {
    #[inline]
    fn from(slot: u32) -> Self {
        Self::slots(slot..slot.wrapping_add(1))
    }
}

impl From<Range<u32>> for Span {
    #[inline]
    fn from(slots: Range<u32>) -> Self {
        Self::slots(slots)
    }
}

impl From<&Self> for Span {
    #[inline]
    fn from(span: &Self) -> Self {
        span.clone()
    }
}

/// `slots 0..16`, `keys "a".."m"` or `keys "m"..`. Bytes that are not printable ASCII are escaped,
/// and a bound is cut off after 256 bytes.
impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(slots) = self.as_slots() {
            return write!(f, "slots {slots:?}");
        }
        write!(f, "keys {}..", PrintedBound(self.start()))?;
        match self.end() {
            [] => Ok(()),
            end => PrintedBound(end).fmt(f),
        }
    }
}

struct PrintedBound<'a>(&'a [u8]);

impl fmt::Display for PrintedBound<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.split_at_checked(256) {
            Some((shown, [_, ..])) => write!(f, "\"{}…\"", shown.escape_ascii()),
            _ => write!(f, "\"{}\"", self.0.escape_ascii()),
        }
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Span({self})")
    }
}
