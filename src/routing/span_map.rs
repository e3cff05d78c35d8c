//! A map from spans that do not overlap.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::Span;
use crate::sync::shrink::shrinks;

/// In the order of the spans. A search takes logarithmic time. An insertion or a removal moves the
/// entries up to the nearer end, 48 bytes each.
#[derive(Debug)]
pub(crate) struct SpanMap<T> {
    entries: VecDeque<Entry<T>>,
    /// The index of the span that was last asked for by its bounds. A cut asks for each several
    /// times, and then for the next one.
    last: AtomicUsize,
}

#[derive(Debug)]
struct Entry<T> {
    /// The [`abbreviation`] of the span's start.
    start: u128,
    /// The same of its end, or the highest number.
    end: u128,
    /// That of the span.
    identity: u64,
    pair: Box<(Span, T)>,
}

/// The length in the abbreviation of a position that has more bytes than fit.
const LONG: u8 = 16;

/// The first 15 bytes of a position, and then its length up to [`LONG`]. They are in the order of
/// their positions, and decide most comparisons without a call.
#[inline]
pub(crate) fn abbreviation(position: &[u8]) -> u128 {
    if let Some(first) = position.first_chunk() {
        return u128::from_be_bytes(*first) & !0xff | u128::from(LONG);
    }
    let length = position.len() as u128;
    if let Ok(slot) = position.try_into() {
        return u128::from(u32::from_be_bytes(slot)) << 96 | length;
    }
    let mut bytes = [0; 16];
    bytes[..position.len()].copy_from_slice(position);
    u128::from_be_bytes(bytes) | length
}

impl<T> Default for SpanMap<T> {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            last: AtomicUsize::new(0),
        }
    }
}

impl<T> SpanMap<T> {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(Span, T)> {
        self.entries.iter().map(|entry| &*entry.pair)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.iter_mut().map(|entry| &mut entry.pair.1)
    }

    /// The number of spans that start at that position or before it.
    #[inline]
    fn rank(&self, position: &[u8]) -> usize {
        let (own, (front, back)) = (abbreviation(position), self.entries.as_slices());
        let is_in_back = back.first().is_some_and(|entry| entry.start <= own);
        let (passed, entries) = if is_in_back {
            (front.len(), back)
        } else {
            (0, front)
        };
        let rank = entries.partition_point(|entry| entry.start <= own);
        match rank.checked_sub(1).map(|last| &entries[last]) {
            Some(last) if last.start == own && own as u8 == LONG => {
                self.rank_slow(position, passed + rank)
            }
            _ => passed + rank,
        }
    }

    /// The same if the first bytes of the span before the index `most` are those of the position.
    #[inline(never)]
    fn rank_slow(&self, position: &[u8], most: usize) -> usize {
        let own = abbreviation(position);
        let is_passed = |entry: &Entry<T>| {
            entry.start < own || entry.start == own && entry.pair.0.start() <= position
        };
        if is_passed(&self.entries[most - 1]) {
            return most;
        }
        self.entries.partition_point(is_passed)
    }

    #[inline]
    fn index_at(&self, position: &[u8]) -> Option<usize> {
        let at = self.rank(position).checked_sub(1)?;
        let entry = &self.entries[at];
        let is_inside = abbreviation(position) < entry.end || entry.pair.0.has(position);
        is_inside.then_some(at)
    }

    #[inline]
    fn index_of(&self, span: &Span) -> Option<usize> {
        let (last, identity) = (self.last.load(Relaxed), span.identity());
        let is_clone = |at: usize| {
            self.entries
                .get(at)
                .is_some_and(|entry| entry.identity == identity)
        };
        let at = match (last..last + 3).find(|&at| is_clone(at)) {
            Some(at) => at,
            None => self.search(span)?,
        };
        self.last.store(at, Relaxed);
        Some(at)
    }

    fn search(&self, span: &Span) -> Option<usize> {
        let own = abbreviation(span.start());
        let most = self.entries.partition_point(|entry| entry.start <= own);
        let last = self.entries.get(most.checked_sub(1)?)?;
        if last.identity == span.identity() {
            return Some(most - 1);
        }
        let at = self.rank_slow(span.start(), most).checked_sub(1)?;
        (self.entries[at].pair.0 == *span).then_some(at)
    }

    /// The entry with that position in its span.
    #[inline]
    pub(crate) fn find(&self, position: &[u8]) -> Option<&(Span, T)> {
        Some(&self.entries[self.index_at(position)?].pair)
    }

    pub(crate) fn find_mut(&mut self, position: &[u8]) -> Option<(&Span, &mut T)> {
        let at = self.index_at(position)?;
        let (span, value) = &mut *self.entries[at].pair;
        Some((span, value))
    }

    /// The value of exactly that span.
    pub(crate) fn get(&self, span: &Span) -> Option<&T> {
        Some(&self.entries[self.index_of(span)?].pair.1)
    }

    pub(crate) fn get_mut(&mut self, span: &Span) -> Option<&mut T> {
        let at = self.index_of(span)?;
        Some(&mut self.entries[at].pair.1)
    }

    /// In the order of their spans.
    pub(crate) fn overlapping<'m>(&'m self, span: &'m Span) -> impl Iterator<Item = &'m (Span, T)> {
        let rank = self.rank(span.start());
        let first = rank.checked_sub(1).map(|at| &*self.entries[at].pair);
        let first = first.filter(|(own, _)| own.has(span.start()));
        let later = self.entries.range(rank..).map(|entry| &*entry.pair);
        let later = later.take_while(|(own, _)| span.has(own.start()));
        first.into_iter().chain(later)
    }

    /// Whether its spans together have all of this one.
    pub(crate) fn covers(&self, span: &Span) -> bool {
        let own = self.overlapping(span).map(|(own, _)| own);
        span.without_all(own).is_empty()
    }

    pub(crate) fn spans_in(&self, span: &Span) -> Vec<Span> {
        let overlapping = self.overlapping(span);
        overlapping.map(|(other, _)| other.clone()).collect()
    }

    /// Changes the value of each entry that overlaps the span.
    pub(crate) fn change_in(&mut self, span: &Span, change: impl Fn(&mut T)) {
        for own in self.spans_in(span) {
            self.get_mut(&own).into_iter().for_each(&change);
        }
    }

    /// Adds an entry that overlaps no other.
    pub(crate) fn insert(&mut self, span: Span, value: T) {
        debug_assert!(self.overlapping(&span).next().is_none());
        let at = self.rank(span.start());
        let entry = Entry {
            start: abbreviation(span.start()),
            end: if span.end().is_empty() {
                u128::MAX
            } else {
                abbreviation(span.end())
            },
            identity: span.identity(),
            pair: Box::new((span, value)),
        };
        self.entries.insert(at, entry);
    }

    /// Removes the entries that overlap the span, each as a whole.
    pub(crate) fn remove(&mut self, span: &Span) -> Vec<(Span, T)> {
        let count = self.overlapping(span).count();
        let first = self.index_at(span.start());
        let first = first.unwrap_or_else(|| self.rank(span.start()));
        let removed = self.entries.drain(first..first + count);
        let removed = removed.map(|entry| *entry.pair).collect();
        if let Some(capacity) = shrinks(self.entries.len(), self.entries.capacity()) {
            self.entries.shrink_to(capacity);
        }
        removed
    }

    /// Removes the parts of entries that lie within the span. `part` makes the value of a part of
    /// an entry.
    pub(crate) fn take(&mut self, span: &Span, part: impl Fn(&T, &Span) -> T) -> Vec<(Span, T)> {
        let mut taken = self.remove(span);
        for (own, value) in &mut taken {
            for rest in own.without(span) {
                let value = part(value, &rest);
                self.insert(rest, value);
            }
            if let Some(within) = own.within(span).filter(|within| within != own) {
                *value = part(value, &within);
                *own = within;
            }
        }
        taken
    }
}
