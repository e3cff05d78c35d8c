//! A `DashMap` with one of Tokio's `RwLock`s for each key that is in use.
//!
//! A guard borrows the caller's key, and has no fencing token. Both are in its favour.

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::RwLock;

use super::KeyedLock;
use crate::script::Key;

pub(crate) struct RwLockMap<K>(DashMap<K, Arc<RwLock<()>>>);

impl<K: Key> Default for RwLockMap<K> {
    fn default() -> Self {
        Self(DashMap::new())
    }
}

impl<K: Key> RwLockMap<K> {
    /// A `get` before `entry` would hash a free key twice. It would save a clone of a held key, but
    /// those are integers here.
    fn lock_of(&self, key: &K) -> Arc<RwLock<()>> {
        Arc::clone(&self.0.entry(key.clone()).or_default())
    }
}

// A tuple drops its fields in order, so Tokio's guard gives up its `Arc` before the clean-up.
impl<K: Key> KeyedLock<K> for RwLockMap<K> {
    async fn write(&self, key: &K, _: u64) -> impl Send {
        let clean_up = CleanUp { map: self, key };
        let guard = self.lock_of(key).write_owned().await;
        (guard, clean_up)
    }

    async fn read(&self, key: &K, _: u64) -> impl Send {
        let clean_up = CleanUp { map: self, key };
        let guard = self.lock_of(key).read_owned().await;
        (guard, clean_up)
    }

    fn is_tidy(&self) -> bool {
        self.0.is_empty()
    }
}

/// Removes an entry without holders or waiters, after a release or a cancelled wait.
struct CleanUp<'m, 'k, K: Key> {
    map: &'m RwLockMap<K>,
    key: &'k K,
}

impl<K: Key> Drop for CleanUp<'_, '_, K> {
    fn drop(&mut self) {
        // `lock_of` clones under the same shard's lock, so the count can't rise meanwhile.
        self.map
            .0
            .remove_if(self.key, |_, lock| Arc::strong_count(lock) == 1);
    }
}
