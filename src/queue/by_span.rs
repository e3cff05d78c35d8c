//! Values by span, so that the move of a shard finds its own without a look at the others.

use std::collections::{BTreeMap, HashSet};
use std::hash::Hash;

use foldhash::fast::RandomState;

use super::IntervalIndex;
use crate::routing::Span;
use crate::types::Mode;

/// A [`SmallBySpan`] keeps so many values without their spans.
const UNINDEXED: usize = 16;

/// The spans may overlap, and a value may have several.
#[derive(Debug)]
pub(crate) struct BySpan<V> {
    /// Each span has a number, which the index finds by its positions. The mode there means nothing.
    numbers: BTreeMap<Span, u64>,
    index: IntervalIndex<u64>,
    values: BTreeMap<u64, HashSet<V, RandomState>>,
}

impl<V> Default for BySpan<V> {
    fn default() -> Self {
        Self {
            numbers: BTreeMap::new(),
            index: IntervalIndex::default(),
            values: BTreeMap::new(),
        }
    }
}

impl<V: Copy + Eq + Hash> BySpan<V> {
    pub(crate) fn insert(&mut self, span: &Span, value: V) {
        let number = *self.numbers.entry(span.clone()).or_insert_with(|| {
            let number = self.values.last_key_value().map_or(0, |(last, _)| last + 1);
            (self.index).insert(Mode::Exclusive, &span.positions(), number, number);
            number
        });
        self.values.entry(number).or_default().insert(value);
    }

    pub(crate) fn remove(&mut self, span: &Span, value: V) {
        if let Some(&number) = self.numbers.get(span)
            && let Some(values) = self.values.get_mut(&number)
            && values.remove(&value)
            && values.is_empty()
        {
            self.numbers.remove(span);
            self.values.remove(&number);
            (self.index).remove(Mode::Exclusive, &span.positions(), number);
        }
    }

    /// A value may come several times.
    pub(crate) fn overlapping(&self, span: &Span) -> Vec<V> {
        let mut found = vec![];
        self.index.find(u64::MAX, &span.positions(), |number| {
            found.extend(self.values.get(&number).into_iter().flatten());
            None::<()>
        });
        found
    }
}

/// The same for a set that is mostly small and only grows. Its first values, and those without a span, count for all spans.
#[derive(Debug)]
pub(crate) struct SmallBySpan<V> {
    anywhere: Vec<V>,
    indexed: Option<Box<BySpan<V>>>,
}

impl<V> Default for SmallBySpan<V> {
    fn default() -> Self {
        Self {
            anywhere: vec![],
            indexed: None,
        }
    }
}

impl<V: Copy + Ord + Hash> SmallBySpan<V> {
    /// Whether [`insert`](Self::insert) has a use for a span.
    pub(crate) fn is_large(&self) -> bool {
        self.anywhere.len() >= UNINDEXED
    }

    pub(crate) fn insert(&mut self, span: Option<&Span>, value: V) {
        match span.filter(|_| self.is_large()) {
            Some(span) => self.indexed.get_or_insert_default().insert(span, value),
            None => self.anywhere.push(value),
        }
    }

    /// The values that may be in that span, sorted.
    pub(crate) fn overlapping(&self, span: &Span) -> Vec<V> {
        let mut found = self.anywhere.clone();
        found.extend(
            self.indexed
                .iter()
                .flat_map(|index| index.overlapping(span)),
        );
        found.sort_unstable();
        found.dedup();
        found
    }
}
