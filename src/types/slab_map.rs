//! An ordered map that is quick to compile.
//!
//! The compiler makes about 12 kB of code for each pair of key and value types of a `BTreeMap`.
//! Here the B-tree holds only indexes into a slab, so all maps with one type of key share its code.
//! A lookup takes one more load. So paths with a budget of instructions use a `BTreeMap` itself.

use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::ops::{Index, RangeBounds};
use std::{fmt, mem};

use slab::Slab;

/// A slab with fewer places is not worth packing.
const SMALL: usize = 64;

/// Its methods are those of [`BTreeMap`].
#[derive(Clone)]
pub(crate) struct SlabMap<K, V> {
    places: BTreeMap<K, usize>,
    values: Slab<V>,
}

impl<K, V> SlabMap<K, V> {
    pub(crate) const fn new() -> Self {
        Self {
            places: BTreeMap::new(),
            values: Slab::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new();
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        SlabEntries {
            places: self.places.iter(),
            values: &self.values,
        }
    }

    pub(crate) fn keys(&self) -> btree_map::Keys<'_, K, usize> {
        self.places.keys()
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> + ExactSizeIterator + Clone {
        self.places.values().map(|&place| &self.values[place])
    }

    /// Allocates a word for each value.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let mut values = Vec::new();
        for (place, value) in &mut self.values {
            values.resize_with(place, || None);
            values.push(Some(value));
        }
        (self.places.iter()).filter_map(move |(key, &place)| Some((key, values[place].take()?)))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    /// Frees the memory of a slab that is mostly empty.
    fn pack(&mut self) {
        if self.values.capacity() > SMALL.max(4 * self.len()) {
            let packed = Slab::with_capacity(self.len());
            let mut old = mem::replace(&mut self.values, packed);
            for place in self.places.values_mut() {
                *place = self.values.insert(old.remove(*place));
            }
        }
    }

    fn take(&mut self, place: usize) -> V {
        let value = self.values.remove(place);
        self.pack();
        value
    }
}

impl<K: Ord, V> SlabMap<K, V> {
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.values.get(*self.places.get(key)?)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.values.get_mut(*self.places.get(key)?)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.places.contains_key(key)
    }

    pub(crate) fn range(
        &self,
        keys: impl RangeBounds<K>,
    ) -> SlabEntries<'_, btree_map::Range<'_, K, usize>, V> {
        SlabEntries {
            places: self.places.range(keys),
            values: &self.values,
        }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.places.insert(key, self.values.insert(value))?;
        Some(self.values.remove(old))
    }

    pub(crate) fn entry(&mut self, key: K) -> SlabEntry<'_, K, V> {
        SlabEntry {
            place: self.places.entry(key),
            values: &mut self.values,
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let place = self.places.remove(key)?;
        Some(self.take(place))
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        let values = &mut self.values;
        retain(&mut self.places, &mut |key, place| {
            let is_kept = keeps(key, &mut values[place]);
            if !is_kept {
                values.remove(place);
            }
            is_kept
        });
        self.pack();
    }
}

/// One instance for each type of key, whatever the closure.
fn retain<K: Ord>(places: &mut BTreeMap<K, usize>, keeps: &mut dyn FnMut(&K, usize) -> bool) {
    places.retain(|key, place| keeps(key, *place));
}

pub(crate) struct SlabEntry<'m, K, V> {
    place: btree_map::Entry<'m, K, usize>,
    values: &'m mut Slab<V>,
}

impl<'m, K: Ord, V> SlabEntry<'m, K, V> {
    pub(crate) fn or_insert_with(self, make: impl FnOnce() -> V) -> &'m mut V {
        let place = match self.place {
            btree_map::Entry::Occupied(place) => *place.get(),
            btree_map::Entry::Vacant(place) => *place.insert(self.values.insert(make())),
        };
        &mut self.values[place]
    }

    pub(crate) fn or_insert(self, value: V) -> &'m mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'m mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// The entries that an iterator of the B-tree leads to.
pub(crate) struct SlabEntries<'m, I, V> {
    places: I,
    values: &'m Slab<V>,
}

pub(crate) type Iter<'m, K, V> = SlabEntries<'m, btree_map::Iter<'m, K, usize>, V>;

impl<'m, K, V, I: Iterator<Item = (K, &'m usize)>> Iterator for SlabEntries<'m, I, V> {
    type Item = (K, &'m V);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, &place) = self.places.next()?;
        Some((key, &self.values[place]))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.places.size_hint()
    }
}

impl<'m, K, V, I> DoubleEndedIterator for SlabEntries<'m, I, V>
where
    I: DoubleEndedIterator<Item = (K, &'m usize)>,
{
    fn next_back(&mut self) -> Option<Self::Item> {
        let (key, &place) = self.places.next_back()?;
        Some((key, &self.values[place]))
    }
}

impl<'m, K, V> IntoIterator for &'m SlabMap<K, V> {
    type Item = (&'m K, &'m V);
    type IntoIter = Iter<'m, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

pub(crate) struct IntoIter<K, V> {
    places: btree_map::IntoIter<K, usize>,
    values: Slab<V>,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        let (key, place) = self.places.next()?;
        Some((key, self.values.remove(place)))
    }
}

impl<K, V> IntoIterator for SlabMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        IntoIter {
            places: self.places.into_iter(),
            values: self.values,
        }
    }
}

impl<K: Ord, V> Extend<(K, V)> for SlabMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

/// Unlike that of a `BTreeMap`, it needs no instance of a sort.
impl<K: Ord, V> FromIterator<(K, V)> for SlabMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V> Index<&K> for SlabMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        &self.values[self.places[key]]
    }
}

impl<K, V> Default for SlabMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SlabMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SlabMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SlabMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
