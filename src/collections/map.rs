//! An ordered map with the methods of `BTreeMap`: a B-tree of two levels.
//!
//! The entries lie in *runs*: sorted vectors, which are themselves in order. No run is empty,
//! unless it is the only one. A lookup is two binary searches. An insertion or a removal also
//! shifts the rest of one run.
//!
//! Splitting or joining runs shifts the list of runs. To keep that short, runs get longer in a
//! large map: they have up to 32 entries in a map of thousands, and up to 2,048 in one of 2²⁴,
//! which is the limit on leases.

mod entry;
mod iter;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{Bound, Index, RangeBounds};

pub(crate) use self::entry::Entry;
pub(crate) use self::iter::{IntoIter, Iter};
use crate::sync::shrink::{SMALL, shrinks};

/// A shorter run is joined with its neighbour.
const MIN_RUN: usize = 8;
/// In a small map, a run of this length is split.
const MAX_RUN: usize = 32;
/// A large map has about this many runs for each entry of a full run.
const RUNS_PER_ENTRY: usize = 16;

/// A map in the order of its keys.
#[derive(Clone)]
pub(crate) struct SortedMap<K, V> {
    runs: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The place of an entry, or the end of the map. Only in the last run may `index` be past the last
/// entry, so each place has one form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    run: usize,
    index: usize,
}

impl<K, V> SortedMap<K, V> {
    pub(crate) const fn new() -> Self {
        Self {
            runs: Vec::new(),
            len: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new();
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        Iter::new(self, Place::default(), self.end())
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let entries = self.runs.iter_mut().flatten();
        entries.map(|(key, value)| (&*key, value))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.runs.first()?.first()?;
        Some((key, value))
    }

    pub(crate) fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.runs.last()?.last()?;
        Some((key, value))
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        (!self.is_empty()).then(|| self.remove_at(Place::default()))
    }

    /// Removes the first entry, if its key meets the condition.
    pub(crate) fn pop_first_if(&mut self, condition: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        let (key, _) = self.first_key_value()?;
        condition(key).then(|| self.remove_at(Place::default()))
    }

    /// Visits the entries in order.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_dyn(&mut keep);
    }

    #[inline(never)]
    fn retain_dyn(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        let len = &mut self.len;
        self.runs.retain_mut(|run| {
            run.retain_mut(|(key, value)| {
                let stays = keep(key, value);
                *len -= usize::from(!stays);
                stays
            });
            trim(run);
            !run.is_empty()
        });
        trim(&mut self.runs);
    }

    fn end(&self) -> Place {
        Place {
            run: self.runs.len().saturating_sub(1),
            index: self.runs.last().map_or(0, Vec::len),
        }
    }

    fn value_at(&mut self, place: Place) -> &mut V {
        &mut self.runs[place.run][place.index].1
    }

    fn max_run(&self) -> usize {
        MAX_RUN.max((self.runs.len() / RUNS_PER_ENTRY).next_power_of_two())
    }

    #[inline(never)]
    fn insert_at(&mut self, mut place: Place, key: K, value: V) -> &mut V {
        if self.runs.is_empty() {
            self.runs = vec![Vec::with_capacity(MIN_RUN)];
        } else if self.runs[place.run].len() >= MAX_RUN {
            self.split_if_full(place.run);
            let kept = self.runs[place.run].len();
            if place.index > kept {
                place.run += 1;
                place.index -= kept;
            }
        }
        self.runs[place.run].insert(place.index, (key, value));
        self.len += 1;
        self.value_at(place)
    }

    #[inline(never)]
    fn remove_at(&mut self, place: Place) -> (K, V) {
        let entry = self.runs[place.run].remove(place.index);
        self.len -= 1;
        if self.runs.len() > 1 && self.runs[place.run].len() < MIN_RUN {
            self.join_with_next(place.run.saturating_sub(1));
        } else if self.runs[place.run].capacity() > SMALL {
            trim(&mut self.runs[place.run]);
        }
        entry
    }

    #[cold]
    fn split_if_full(&mut self, run: usize) {
        let len = self.runs[run].len();
        if len >= self.max_run() {
            let upper_half = self.runs[run].split_off(len / 2);
            self.runs.insert(run + 1, upper_half);
        }
    }

    #[cold]
    fn join_with_next(&mut self, run: usize) {
        let mut next = self.runs.remove(run + 1);
        self.runs[run].append(&mut next);
        self.split_if_full(run);
        trim(&mut self.runs[run]);
        trim(&mut self.runs);
    }
}

/// A binary search. That of `std` avoids branches, which takes more instructions for a key of
/// several words.
fn bisect<T>(items: &[T], compare: impl Fn(&T) -> Ordering) -> Result<usize, usize> {
    let mut low = 0;
    let mut high = items.len();
    while low < high {
        let middle = low + (high - low) / 2;
        match compare(&items[middle]) {
            Ordering::Less => low = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => high = middle,
        }
    }
    Err(low)
}

/// Frees the memory of a vector that is nearly empty.
#[inline(never)]
fn trim<T>(items: &mut Vec<T>) {
    if let Some(capacity) = shrinks(items.len(), items.capacity()) {
        items.shrink_to(capacity);
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// The place of the key, or else the place where it belongs.
    #[inline(never)]
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        // Most keys are numbers, tokens or deadlines that rise. So the end is tried first.
        let end = self.end();
        let Some((last, _)) = self.last_key_value() else {
            return Err(end);
        };
        match last.borrow().cmp(key) {
            Ordering::Less => return Err(end),
            Ordering::Equal => {
                return Ok(Place {
                    index: end.index - 1,
                    ..end
                });
            }
            Ordering::Greater => {}
        }
        let (Ok(run) | Err(run)) = bisect(&self.runs[..end.run], |run| {
            run[run.len() - 1].0.borrow().cmp(key)
        });
        match bisect(&self.runs[run], |(other, _)| other.borrow().cmp(key)) {
            Ok(index) => Ok(Place { run, index }),
            Err(index) => Err(Place { run, index }),
        }
    }

    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let place = self.search(key).ok()?;
        Some(&self.runs[place.run][place.index].1)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let place = self.search(key).ok()?;
        Some(self.value_at(place))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(place) => Some(std::mem::replace(self.value_at(place), value)),
            Err(place) => {
                self.insert_at(place, key, value);
                None
            }
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let place = self.search(key).ok()?;
        Some(self.remove_at(place).1)
    }

    pub(crate) fn remove_below(&mut self, end: &K) {
        while self.pop_first_if(|key| key < end).is_some() {}
    }

    /// Takes out the entries from `first` on, one by one.
    pub(crate) fn split_off(&mut self, first: &K) -> Self {
        let mut later = Self::new();
        while let place = self.first_from(first)
            && place != self.end()
        {
            let (key, value) = self.remove_at(place);
            later.insert_at(later.end(), key, value);
        }
        later
    }

    /// A range that ends before it starts is empty.
    pub(crate) fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let front = match range.start_bound() {
            Bound::Included(key) => self.first_from(key),
            Bound::Excluded(key) => self.first_above(key),
            Bound::Unbounded => Place::default(),
        };
        let back = match range.end_bound() {
            Bound::Included(key) => self.first_above(key),
            Bound::Excluded(key) => self.first_from(key),
            Bound::Unbounded => self.end(),
        };
        Iter::new(self, front, back.max(front))
    }

    fn first_from<Q: Ord + ?Sized>(&self, key: &Q) -> Place
    where
        K: Borrow<Q>,
    {
        let (Ok(place) | Err(place)) = self.search(key);
        place
    }

    fn first_above<Q: Ord + ?Sized>(&self, key: &Q) -> Place
    where
        K: Borrow<Q>,
    {
        match self.search(key) {
            Ok(place) => self.after(place),
            Err(place) => place,
        }
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Ord, V> Index<&K> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
