//! One sort for all types. Only the comparison and the swap are compiled for each.
//!
//! Both are indirect calls. So a hot path, or a list of all keys, is better served by
//! `slice::sort_unstable`.

use std::cmp::Ordering;

/// Slices up to this length are sorted in place, without an allocation.
const SHORT: usize = 12;

/// Stable sorts of a slice, in O(n log n). They may panic if the order changes meanwhile: for keys
/// that other threads write, use [`in_key_order`].
pub(crate) trait CompactSort<T> {
    fn compact_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    fn compact_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.compact_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let len = self.len();
        if len > 1 {
            let items = self;
            sort(&mut Typed { items, compare }, len);
        }
    }
}

/// Pairs, such as the entries of a hash map, in the order of their keys.
pub(crate) fn in_key_order<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> Vec<(K, V)> {
    let mut entries: Vec<_> = entries.into_iter().collect();
    entries.compact_sort_by(|one, other| one.0.cmp(&other.0));
    entries
}

/// A slice whose items are known only by their indices.
trait Items {
    fn compare(&self, one: usize, other: usize) -> Ordering;
    fn swap(&mut self, one: usize, other: usize);
}

struct Typed<'a, T, F> {
    items: &'a mut [T],
    compare: F,
}

impl<T, F: Fn(&T, &T) -> Ordering> Items for Typed<'_, T, F> {
    fn compare(&self, one: usize, other: usize) -> Ordering {
        (self.compare)(&self.items[one], &self.items[other])
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.items.swap(one, other);
    }
}

#[inline(never)]
fn sort(items: &mut dyn Items, len: usize) {
    if len <= SHORT {
        return insertion_sort(items, len);
    }
    // For each index, the index of the item that belongs there.
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|&one, &other| items.compare(one, other));
    // Follows each cycle of that permutation. An index that is done becomes its own source.
    for start in 0..len {
        let mut index = start;
        loop {
            let source = std::mem::replace(&mut sources[index], index);
            if source == start {
                break;
            }
            items.swap(index, source);
            index = source;
        }
    }
}

fn insertion_sort(items: &mut dyn Items, len: usize) {
    for mut index in 1..len {
        while index > 0 && items.compare(index - 1, index).is_gt() {
            items.swap(index - 1, index);
            index -= 1;
        }
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
