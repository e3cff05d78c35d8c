//! An index of a transaction's locks by position. An export finds the locks of its shard in it,
//! however the shards have split since.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::RandomState;

use super::IntervalIndex;
use crate::routing::Span;
use crate::types::{Interval, Mode};

/// This many values are kept without their positions. So a small transaction needs no index.
const UNINDEXED: usize = 16;

/// A set that only grows. Its first values, and those without positions, count for all spans.
#[derive(Debug)]
pub(crate) struct ByPosition<V> {
    anywhere: Vec<V>,
    /// The index's mode is unused. The serial number is a hash of the entry.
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
    /// Whether [`insert`](Self::insert) uses positions.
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
