//! When a collection gives capacity back. Those of `std` grow by themselves, and never shrink.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Collections with no more capacity than this are left as they are.
pub(crate) const SMALL: usize = 64;
/// Others shrink if they are filled to less than this part.
const FILLED: usize = 4;

/// The capacity to shrink to, if a collection with `len` entries has too much. It is twice the
/// entries: so they have to double before it grows, and to halve before it shrinks again.
pub(crate) fn shrinks(len: usize, capacity: usize) -> Option<usize> {
    (capacity > SMALL && len < capacity / FILLED).then_some(2 * len)
}

/// Shrinks a map that is nearly empty.
pub(crate) fn shrink<K: Eq + Hash, V, S: BuildHasher>(map: &mut HashMap<K, V, S>) {
    if let Some(capacity) = shrinks(map.len(), map.capacity()) {
        shrink_slow(map, capacity);
    }
}

#[cold]
#[inline(never)]
fn shrink_slow<K: Eq + Hash, V, S: BuildHasher>(map: &mut HashMap<K, V, S>, capacity: usize) {
    map.shrink_to(capacity);
}

/// A pass over all stripes of a collection, in steps that take a few milliseconds at most.
///
/// It has the number of stripes that are left. That orders nothing: each stripe has its own lock.
#[derive(Debug, Default)]
pub(crate) struct TrimRound(AtomicUsize);

impl TrimRound {
    /// A step ends with the stripe in which it has passed this many entries.
    pub(crate) const BATCH: usize = 4096;

    pub(crate) fn begin(&self, stripes: usize) {
        self.0.store(stripes, Ordering::Relaxed);
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Runs `visit` on the numbers of the next stripes. It returns the number of entries that it
    /// has passed.
    pub(crate) fn step(&self, mut visit: impl FnMut(usize) -> usize) {
        let mut passed = 0;
        while passed < Self::BATCH
            && let Some(stripe) = self.take_stripe()
        {
            passed += visit(stripe);
        }
    }

    /// Takes the number of a stripe that is left.
    fn take_stripe(&self) -> Option<usize> {
        let left = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(1)
            });
        Some(left.ok()? - 1)
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
