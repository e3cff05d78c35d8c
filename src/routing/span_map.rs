//! A map from spans that do not overlap.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::Span;
use super::span_tree::SpanTree;
use crate::sync::shrink::shrinks;

/// Making a [`RankIndex`] costs about as much as so many searches, and one for each span.
const INDEX_COST: usize = 16;

/// In the order of the spans. A search takes logarithmic time. An insertion or a removal moves the
/// entries up to the nearer end, 8 bytes each.
#[derive(Debug)]
pub(crate) struct SpanMap<T> {
    entries: VecDeque<Box<(Span, T)>>,
    /// Made once the searches since the last change have cost as much. So a series of changes does
    /// not make one for each.
    index: OnceLock<Box<RankIndex>>,
    searches: AtomicUsize,
}

/// Finds the *rank* of a span: the number of spans before it.
#[derive(Debug)]
struct RankIndex {
    by_position: SpanTree<Option<u32>>,
    /// Each [`Span::identity`] with its rank, at its [`bucket`] or in the first hole behind that.
    by_identity: Box<[Option<(u64, u32)>]>,
    has_slots: bool,
}

#[inline]
fn bucket(identity: u64, buckets: usize) -> usize {
    let hash = identity.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let hash = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((u128::from(hash) * buckets as u128) >> 64) as usize
}

/// The spans of a map by their ranks. So the searches without a [`RankIndex`] are compiled only
/// once, and not for each type of value.
trait RankedSpans {
    fn count(&self) -> usize;
    fn at(&self, rank: usize) -> &Span;
}

/// For a reference, whose vtable needs no drop glue.
impl<T> RankedSpans for &SpanMap<T> {
    fn count(&self) -> usize {
        self.entries.len()
    }

    fn at(&self, rank: usize) -> &Span {
        self.span(rank)
    }
}

/// The first of these ranks for which `is_before` is false, by a binary search.
fn partition_point(mut ranks: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    while !ranks.is_empty() {
        let middle = ranks.start.midpoint(ranks.end);
        if is_before(middle) {
            ranks.start = middle + 1;
        } else {
            ranks.end = middle;
        }
    }
    ranks.start
}

/// The number of spans that end at that position or before it.
#[inline(never)]
fn count_before(spans: &dyn RankedSpans, position: &[u8]) -> usize {
    partition_point(0..spans.count(), |rank| {
        let end = spans.at(rank).end();
        !end.is_empty() && end <= position
    })
}

/// The rank of the span with that position, by a binary search.
#[inline(never)]
fn search(spans: &dyn RankedSpans, position: &[u8]) -> Option<usize> {
    let rank = count_before(spans, position);
    (rank < spans.count() && spans.at(rank).start() <= position).then_some(rank)
}

/// The ranks of the spans that overlap this one.
#[inline(never)]
fn overlapping_ranks(spans: &dyn RankedSpans, span: &Span) -> Range<usize> {
    let first = count_before(spans, span.start());
    let count = spans.count();
    // Most spans overlap one at most.
    for end in first..first + 2 {
        if end == count || !reaches(span, spans.at(end)) {
            return first..end;
        }
    }
    first..partition_point(first + 2..count, |rank| reaches(span, spans.at(rank)))
}

/// Whether `other` starts within `span` or before it.
fn reaches(span: &Span, other: &Span) -> bool {
    other.start() <= span.start() || span.has(other.start())
}

impl RankIndex {
    /// Makes the index of these spans, unless there is one.
    #[inline(never)]
    fn init(index: &OnceLock<Box<Self>>, spans: &dyn RankedSpans) {
        index.get_or_init(|| Box::new(Self::new(spans)));
    }

    fn new(spans: &dyn RankedSpans) -> Self {
        let ranked = (0..spans.count()).map(|rank| (spans.at(rank), rank as u32));
        let mut by_identity = vec![None; 3 * spans.count()].into_boxed_slice();
        let mut has_slots = true;
        for (span, rank) in ranked.clone() {
            has_slots &= span.as_slots().is_some();
            let first = bucket(span.identity(), by_identity.len());
            // The probe does not wrap around. A span that finds no free entry is left out, and is
            // then found by its position.
            if let Some(hole) = by_identity[first..].iter_mut().find(|own| own.is_none()) {
                *hole = Some((span.identity(), rank));
            }
        }
        Self {
            by_position: SpanTree::new(ranked.map(|(span, rank)| (span, Some(rank))), None),
            by_identity,
            has_slots,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn rank_of_clone(&self, span: &Span) -> Option<u32> {
        let mut at = bucket(span.identity(), self.by_identity.len());
        loop {
            let (identity, rank) = (*self.by_identity.get(at)?)?;
            if identity == span.identity() {
                return Some(rank);
            }
            at += 1;
        }
    }

    #[inline]
    fn rank_at(&self, position: &[u8]) -> Option<u32> {
        match position.try_into() {
            // A word just behind the slot's, which no bound has.
            Ok(slot) if self.has_slots => {
                let word = u64::from(u32::from_be_bytes(slot)) << 32 | 1;
                self.by_position.get_fast(word)?
            }
            _ => self.by_position.get(position),
        }
    }
}

impl<T> Default for SpanMap<T> {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            index: OnceLock::new(),
            searches: AtomicUsize::new(0),
        }
    }
}

impl<T> SpanMap<T> {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(Span, T)> {
        self.entries.iter().map(|entry| &**entry)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.iter_mut().map(|entry| &mut entry.1)
    }

    /// The [rank](Self::rank_of) of the span with that position.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn rank_at(&self, position: &[u8]) -> Option<usize> {
        match self.index.get() {
            Some(index) => Some(index.rank_at(position)? as usize),
            None => self.rank_at_slow(position),
        }
    }

    #[cold]
    fn rank_at_slow(&self, position: &[u8]) -> Option<usize> {
        if self.searches.fetch_add(1, Relaxed) == INDEX_COST + self.entries.len() {
            RankIndex::init(&self.index, &self);
        }
        search(&self, position)
    }

    /// The number of spans before exactly that one. It is quickest for a clone of the map's own.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn rank_of(&self, span: &Span) -> Option<usize> {
        let index = self.index.get();
        match index.and_then(|index| index.rank_of_clone(span)) {
            Some(rank) => Some(rank as usize),
            None => self.rank_of_slow(span),
        }
    }

    #[inline(never)]
    fn rank_of_slow(&self, span: &Span) -> Option<usize> {
        let rank = self.rank_at(span.start())?;
        (self.entries[rank].0 == *span).then_some(rank)
    }

    /// The span with that [rank](Self::rank_of).
    pub(crate) fn span(&self, rank: usize) -> &Span {
        &self.entries[rank].0
    }

    /// The entry with that position in its span.
    #[inline]
    pub(crate) fn find(&self, position: &[u8]) -> Option<&(Span, T)> {
        Some(&self.entries[self.rank_at(position)?])
    }

    /// The entry with that [rank](Self::rank_of).
    pub(crate) fn at_mut(&mut self, rank: usize) -> (&Span, &mut T) {
        let (span, value) = &mut *self.entries[rank];
        (span, value)
    }

    /// The value of exactly that span.
    #[inline]
    pub(crate) fn get(&self, span: &Span) -> Option<&T> {
        Some(&self.entries[self.rank_of(span)?].1)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, span: &Span) -> Option<&mut T> {
        let rank = self.rank_of(span)?;
        Some(&mut self.entries[rank].1)
    }

    /// The ranks of the spans that overlap this one.
    pub(crate) fn ranks_in(&self, span: &Span) -> Range<usize> {
        match self.rank_of(span) {
            Some(rank) => rank..rank + 1,
            None => overlapping_ranks(&self, span),
        }
    }

    /// In the order of their spans.
    pub(crate) fn overlapping<'m>(&'m self, span: &'m Span) -> impl Iterator<Item = &'m (Span, T)> {
        self.entries
            .range(self.ranks_in(span))
            .map(|entry| &**entry)
    }

    /// Whether its spans together have all of this one.
    pub(crate) fn covers(&self, span: &Span) -> bool {
        self.missing(span).is_empty()
    }

    pub(crate) fn spans_in(&self, span: &Span) -> Vec<Span> {
        let mut spans = vec![];
        for (other, _) in self.overlapping(span) {
            spans.push(other.clone());
        }
        spans
    }

    /// Changes the value of each entry that overlaps the span.
    pub(crate) fn change_in(&mut self, span: &Span, change: impl Fn(&mut T)) {
        for entry in self.entries.range_mut(self.ranks_in(span)) {
            change(&mut entry.1);
        }
    }

    #[inline(never)]
    fn drop_index(&mut self) {
        self.index.take();
        *self.searches.get_mut() = 0;
    }

    /// `None` unless the spans are in their order, and apart.
    pub(crate) fn of_sorted(entries: Vec<(Span, T)>) -> Option<Self> {
        let are_apart =
            entries.is_sorted_by(|one, next| one.0 < next.0 && !one.0.overlaps(&next.0));
        are_apart.then(|| Self {
            entries: entries.into_iter().map(Box::new).collect(),
            ..Self::default()
        })
    }

    pub(crate) fn overlaps(&self, span: &Span) -> bool {
        self.overlapping(span).next().is_some()
    }

    /// The parts of the span that are in no entry.
    pub(crate) fn missing(&self, span: &Span) -> Vec<Span> {
        span.without_all(self.overlapping(span).map(|(own, _)| own))
    }

    /// Adds an entry that overlaps no other.
    #[inline(never)]
    pub(crate) fn insert(&mut self, span: Span, value: T) {
        debug_assert!(overlapping_ranks(&&*self, &span).is_empty());
        self.drop_index();
        let rank = count_before(&&*self, span.start());
        self.entries.insert(rank, Box::new((span, value)));
    }

    /// Removes the entries that overlap the span, each as a whole.
    #[inline(never)]
    pub(crate) fn remove(&mut self, span: &Span) -> Vec<(Span, T)> {
        self.drop_index();
        let ranks = overlapping_ranks(&&*self, span);
        let mut removed = Vec::with_capacity(ranks.len());
        for entry in self.entries.drain(ranks) {
            removed.push(*entry);
        }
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

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
