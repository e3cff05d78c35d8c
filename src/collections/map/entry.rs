//! A lookup that may be followed by an insertion.

use super::{Place, SortedMap};

/// The result of [`SortedMap::entry`].
pub(crate) enum Entry<'a, K, V> {
    Occupied(&'a mut V),
    Vacant(Vacant<'a, K, V>),
}

/// A key that the map lacks, with the place where it belongs.
pub(crate) struct Vacant<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    place: Place,
    key: K,
}

impl<K: Ord, V> SortedMap<K, V> {
    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        match self.search(&key) {
            Ok(place) => Entry::Occupied(self.value_at(place)),
            Err(place) => Entry::Vacant(Vacant {
                map: self,
                place,
                key,
            }),
        }
    }
}

impl<'a, K, V> Vacant<'a, K, V> {
    pub(crate) fn insert(self, value: V) -> &'a mut V {
        self.map.insert_at(self.place, self.key, value)
    }
}

impl<'a, K, V> Entry<'a, K, V> {
    pub(crate) fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        self.or_insert_with_key(|_| make())
    }

    pub(crate) fn or_insert_with_key(self, make: impl FnOnce(&K) -> V) -> &'a mut V {
        match self {
            Self::Occupied(value) => value,
            Self::Vacant(vacant) => {
                let value = make(&vacant.key);
                vacant.insert(value)
            }
        }
    }

    pub(crate) fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}
