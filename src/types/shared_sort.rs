//! Sorts that are quick to compile.
//!
//! The compiler makes about 7 kB of code for each call of a slice's sort with a closure. These all
//! share one instance, which sorts positions, and calls the comparison through a pointer. That is
//! a few times slower. So paths with a budget of instructions, and sorts of a whole table, use the
//! slice's own methods.

use std::cmp::Ordering;
use std::mem;

use smallvec::SmallVec;

type Positions = SmallVec<usize, 16>;

/// Stable sorts.
pub(crate) trait SharedSort<T> {
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|one, other| key(one).cmp(&key(other)));
    }

    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }
}

impl<T> SharedSort<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            let sources = sorted(self.len(), &mut |one, other| {
                compare(&self[one], &self[other])
            });
            permute(sources, &mut |one, other| self.swap(one, other));
        }
    }
}

#[inline(never)]
fn sorted(count: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Positions {
    let mut positions: Positions = (0..count).collect();
    positions.sort_by(|&one, &other| compare(one, other));
    positions
}

/// Brings the item at `sources[i]` to `i`, one cycle after another.
#[inline(never)]
fn permute(mut sources: Positions, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            let source = mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
