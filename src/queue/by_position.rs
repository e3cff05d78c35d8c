//! What a part knows of its locks, by their positions. So an export finds its share, however the shards have split since.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::RandomState;

use super::IntervalIndex;
use crate::routing::Span;
use crate::types::{Interval, Mode};

/// So many values are kept without their positions. That spares a small transaction the index.
const UNINDEXED: usize = 16;

/// A set that only grows. Its first values, and those without positions, count for all spans.
#[derive(Debug)]
pub(crate) struct ByPosition<V> {
    anywhere: Vec<V>,
    /// The mode there means nothing. The serial number is a hash of the entry.
    indexed: Option<Box<(IntervalIndex<V>, RandomState)>>,
}

impl<V> Default for ByPosition<V> {
    fn default() -> Self {
        Self {
            anywhere: vec![],
            indexed: None,
        }
    }
}

impl<V: Copy + Ord + Hash> ByPosition<V> {
    /// Whether [`insert`](Self::insert) has a use for positions.
    pub(crate) fn is_large(&self) -> bool {
        self.anywhere.len() >= UNINDEXED
    }

    pub(crate) fn insert(&mut self, positions: Option<&Interval>, value: V) {
        let Some(positions) = positions.filter(|_| self.is_large()) else {
            return self.anywhere.push(value);
        };
        let (index, hasher) = &mut **self.indexed.get_or_insert_default();
        let serial = hasher.hash_one((positions, value));
        // A shard that comes back brings the same entries again.
        index.remove(Mode::Exclusive, positions, serial);
        index.insert(Mode::Exclusive, positions, serial, value);
    }

    /// The values that may be in that span, sorted.
    pub(crate) fn overlapping(&self, span: &Span) -> Vec<V> {
        let mut found = self.anywhere.clone();
        if let Some((index, _)) = self.indexed.as_deref() {
            found.extend(index.overlapping(&span.positions()));
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}
