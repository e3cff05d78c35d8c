//! The iterators of a [`SortedMap`].

use std::vec;

use super::{Place, SortedMap};

/// The entries from `front` up to, but not including, `back`.
pub(crate) struct Iter<'a, K, V> {
    map: &'a SortedMap<K, V>,
    front: Place,
    back: Place,
}

impl<'a, K, V> Iter<'a, K, V> {
    pub(super) fn new(map: &'a SortedMap<K, V>, front: Place, back: Place) -> Self {
        debug_assert!(front <= back);
        Self { map, front, back }
    }

    #[inline(never)]
    fn take_front(&mut self) -> &'a (K, V) {
        let entry = &self.map.runs[self.front.run][self.front.index];
        self.front = self.map.after(self.front);
        entry
    }
}

impl<K, V> SortedMap<K, V> {
    /// The place that follows an entry.
    pub(super) fn after(&self, mut place: Place) -> Place {
        place.index += 1;
        if place.index == self.runs[place.run].len() && place.run + 1 < self.runs.len() {
            place.run += 1;
            place.index = 0;
        }
        place
    }
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front == self.back {
            return None;
        }
        let (key, value) = self.take_front();
        Some((key, value))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front == self.back {
            return None;
        }
        if self.back.index == 0 {
            self.back.run -= 1;
            self.back.index = self.map.runs[self.back.run].len();
        }
        self.back.index -= 1;
        let (key, value) = &self.map.runs[self.back.run][self.back.index];
        Some((key, value))
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The entries of a map that is consumed.
pub(crate) struct IntoIter<K, V> {
    run: vec::IntoIter<(K, V)>,
    later_runs: vec::IntoIter<Vec<(K, V)>>,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        if self.run.len() == 0 {
            self.run = self.later_runs.next()?.into_iter();
        }
        self.run.next()
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter {
            run: vec::IntoIter::default(),
            later_runs: self.runs.into_iter(),
        }
    }
}
