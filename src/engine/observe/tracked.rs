//! What introspection keeps beside the leases: the names of keys, and when each lease in the table was granted.

use dashmap::DashMap;
use foldhash::fast::RandomState;

use crate::sync::Arc;
use crate::sync::shrink::shrinks;
use crate::table::Contents;
use crate::types::{Key, Mode};

#[derive(Debug, Default)]
pub(super) struct Tracked {
    /// The keys that are held or waited for, as far as anything is kept of them here.
    keys: DashMap<Key, TrackedKey, RandomState>,
    /// When each shareable lease in the table was granted, by key and token.
    shared: DashMap<(Key, u64), u64, RandomState>,
}

#[derive(Debug, Default)]
struct TrackedKey {
    name: Option<Arc<str>>,
    /// The token of its exclusive lease in the table, and when that was granted.
    granted: Option<(u64, u64)>,
}

impl Tracked {
    pub(super) fn granted(&self, lease: &Contents, now: u64) {
        let Contents { key, token, .. } = *lease;
        if lease.mode.get() == Mode::Exclusive {
            self.keys.entry(key).or_default().granted = Some((token, now));
        } else {
            self.shared.insert((key, token), now);
        }
    }

    /// Keeps the name of a key that was not in use, and the time of its first lease. Returns the key's name.
    pub(super) fn begin(
        &self,
        lease: &Contents,
        name: Option<&Arc<str>>,
        now: u64,
    ) -> Option<Arc<str>> {
        let is_exclusive = lease.mode.get() == Mode::Exclusive;
        if is_exclusive || name.is_some() {
            let (name, granted) = (name.cloned(), is_exclusive.then_some((lease.token, now)));
            self.keys.insert(lease.key, TrackedKey { name, granted });
        }
        if !is_exclusive {
            self.granted(lease, now);
        }
        name.cloned()
    }

    /// Forgets a key whose last lease has ended. Returns its name, and when that lease was granted.
    pub(super) fn finish(&self, lease: &Contents) -> (Option<Arc<str>>, Option<u64>) {
        let TrackedKey { name, granted } = self
            .keys
            .remove(&lease.key)
            .map(|it| it.1)
            .unwrap_or_default();
        let exclusive = granted.filter(|it| it.0 == lease.token).map(|it| it.1);
        let shared = || Some(self.shared.remove(&(lease.key, lease.token))?.1);
        (name, exclusive.or_else(shared))
    }

    /// When the table's lease with that token was granted, if that is known.
    pub(super) fn granted_at(&self, key: Key, token: u64) -> Option<u64> {
        let exclusive = self.keys.get(&key).and_then(|it| it.granted);
        match exclusive {
            Some((of, granted)) if of == token => Some(granted),
            _ => self.shared.get(&(key, token)).map(|granted| *granted),
        }
    }

    /// Forgets when that lease was granted, and returns it.
    pub(super) fn ended(&self, key: Key, token: u64) -> Option<u64> {
        let granted = self.granted_at(key, token)?;
        if self.shared.remove(&(key, token)).is_none() {
            if let Some(mut it) = self.keys.get_mut(&key) {
                it.granted = None;
            }
            self.keys.remove_if(&key, |_, it| it.name.is_none());
        }
        Some(granted)
    }

    pub(super) fn keep_name(&self, key: Key, name: &Arc<str>) {
        self.keys.entry(key).or_default().name = Some(Arc::clone(name));
    }

    pub(super) fn name_of(&self, key: Key) -> Option<Arc<str>> {
        self.keys.get(&key)?.name.clone()
    }

    /// Forgets a key that is no longer in use, and returns its name.
    pub(super) fn forget(&self, key: Key) -> Option<Arc<str>> {
        self.keys.remove(&key)?.1.name
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Gives back the memory that the maps do not need.
    pub(super) fn trim(&self) {
        if shrinks(self.keys.len(), self.keys.capacity()).is_some() {
            self.keys.shrink_to_fit();
        }
        if shrinks(self.shared.len(), self.shared.capacity()).is_some() {
            self.shared.shrink_to_fit();
        }
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn capacity(&self) -> usize {
        self.keys.capacity() + self.shared.capacity()
    }
}
