//! The names that a node keeps for operators: the labels of its clients, and the names of keys that
//! may have been in a deadlock. Both are bounded, and forget what was used longest ago.

use std::collections::BTreeMap;

use crate::node::label::default_label;
use crate::sync::Arc;
use crate::types::{HolderId, Key};

/// A coordinator makes fewer ids than this: eight years of a thousand a second.
const MOST_IDS: u64 = 1 << 38;

/// A map that keeps the last `N` keys that were put in, and up to as many before those.
struct Recent<K, V, const N: usize> {
    newer: BTreeMap<K, V>,
    older: BTreeMap<K, V>,
}

impl<K, V, const N: usize> Default for Recent<K, V, N> {
    fn default() -> Self {
        Self {
            newer: BTreeMap::new(),
            older: BTreeMap::new(),
        }
    }
}

impl<K: Ord, V, const N: usize> Recent<K, V, N> {
    fn put(&mut self, key: K, value: impl FnOnce() -> V) {
        if self.newer.contains_key(&key) {
            return;
        }
        if self.newer.len() == N {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, value());
    }
}

/// See the head of this file.
pub(super) struct Names {
    /// The origin and the label of this node's own coordinator.
    own: (u64, Option<Box<str>>),
    /// By their origins. One without a label has the default.
    clients: Recent<u64, Option<Box<str>>, 8192>,
    awaited: Recent<Key, Arc<[u8]>, 1024>,
}

impl Names {
    pub(super) fn new(origin: u64, label: Option<&str>) -> Self {
        Self {
            own: (origin, label.map(Into::into)),
            clients: Recent::default(),
            awaited: Recent::default(),
        }
    }

    pub(super) fn note_client(&mut self, origin: u64, label: Option<&str>) {
        if origin != self.own.0 {
            self.clients.put(origin, || label.map(Into::into));
        }
    }

    /// The label of the coordinator that has made the id. Its numbers count up from half of its
    /// origin, which is random. So the origin right below is the one, if it is near.
    pub(super) fn client_of(&self, id: HolderId) -> Option<String> {
        let highest = id.number().saturating_mul(2);
        let near = id.number().saturating_sub(MOST_IDS).checked_mul(2)?..=highest;
        let maps = [&self.clients.newer, &self.clients.older].into_iter();
        let nearest = maps.filter_map(|map| map.range(near.clone()).next_back());
        let own = near
            .contains(&self.own.0)
            .then_some((&self.own.0, &self.own.1));
        let (&origin, label) = nearest.chain(own).max_by_key(|(origin, _)| **origin)?;
        Some(
            label
                .as_deref()
                .map_or_else(|| default_label(origin), Into::into),
        )
    }

    pub(super) fn note_awaited(&mut self, key: Key, name: &Arc<[u8]>) {
        self.awaited.put(key, || Arc::clone(name));
    }

    pub(super) fn awaited(&self, key: Key) -> Option<Arc<[u8]>> {
        let Recent { newer, older } = &self.awaited;
        newer.get(&key).or_else(|| older.get(&key)).cloned()
    }
}
