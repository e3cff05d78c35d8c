//! Intervals by the kind of their mode, so that a search meets only those that exclude it.

use std::ops::Range;

use interavl::IntervalTree;

use crate::types::{Interval, KINDS, Mode, Point};

type Tree<V> = IntervalTree<(Point, u64), V>;

/// Intervals with values. Equal intervals differ by a serial number.
#[derive(Debug)]
pub(super) struct Index<V>([Tree<V>; KINDS]);

impl<V> Default for Index<V> {
    fn default() -> Self {
        Self(Default::default())
    }
}

fn range(interval: &Interval, serial: u64) -> Range<(Point, u64)> {
    (interval.start.clone(), serial)..(interval.end.clone(), 0)
}

impl<V: Copy> Index<V> {
    pub(super) fn insert(&mut self, mode: Mode, interval: &Interval, serial: u64, value: V) {
        if !interval.is_empty() {
            self.0[mode.kind() as usize].insert(range(interval, serial), value);
        }
    }

    pub(super) fn remove(&mut self, mode: Mode, interval: &Interval, serial: u64) {
        if !interval.is_empty() {
            self.0[mode.kind() as usize].remove(&range(interval, serial));
        }
    }

    /// Shows the values of the intervals that overlap this one, in these kinds of modes, until `look` returns something.
    pub(super) fn find<R>(
        &self,
        kinds: u64,
        interval: &Interval,
        mut look: impl FnMut(V) -> Option<R>,
    ) -> Option<R> {
        if interval.is_empty() {
            return None;
        }
        let range = range(interval, 0);
        let mut trees = (0..).zip(&self.0).filter(|it| kinds >> it.0 & 1 == 1);
        trees.find_map(|(_, tree)| tree.iter_overlaps(&range).find_map(|it| look(*it.1)))
    }
}
