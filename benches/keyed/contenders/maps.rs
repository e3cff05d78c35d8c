//! Maps with a value behind each lock. A reader reads its value, and a writer [changes](change) it.

use std::hint::black_box;
use std::sync::Arc;

use dashmap::DashMap;
use lockable::{AsyncLimit, InfallibleUnwrap, LockableHashMap, SyncLimit};
use tenure::LockMap;
use tokio::sync::RwLock;

use super::KeyedLock;
use crate::script::Key;

/// A value that `STAYS` counts its writes. Any other is inserted and removed in turn.
fn change<const STAYS: bool>(value: &mut Option<u64>) {
    *value = match *value {
        None => Some(1),
        Some(count) => STAYS.then_some(count + 1),
    };
}

pub(crate) struct LockMapOf<K, const STAYS: bool>(LockMap<K, u64>);

impl<K, const STAYS: bool> Default for LockMapOf<K, STAYS> {
    fn default() -> Self {
        Self(LockMap::new())
    }
}

impl<K: Key, const STAYS: bool> KeyedLock<K> for LockMapOf<K, STAYS> {
    async fn write(&self, key: &K, _: u64) -> impl Send {
        let mut guard = self.0.write(key).await;
        change::<STAYS>(&mut guard);
        guard
    }

    async fn read(&self, key: &K, _: u64) -> impl Send {
        let guard = self.0.read(key).await;
        black_box(*guard);
        guard
    }

    async fn write_all(&self, keys: [&K; 4], _: u64) -> impl Send {
        let mut guard = self.0.write_all(keys).await;
        guard.slots().for_each(change::<STAYS>);
        guard
    }

    /// It does not show its entries, but `drain` leaves those that are in use.
    fn is_tidy(&self) -> bool {
        drop(self.0.drain());
        self.0.is_empty()
    }
}

/// The map has no shared mode, and takes keys by value.
pub(crate) struct LockableOf<K: Key, const STAYS: bool>(LockableHashMap<K, u64>);

impl<K: Key, const STAYS: bool> Default for LockableOf<K, STAYS> {
    fn default() -> Self {
        Self(LockableHashMap::new())
    }
}

impl<K: Key, const STAYS: bool> KeyedLock<K> for LockableOf<K, STAYS> {
    async fn write(&self, key: &K, _: u64) -> impl Send {
        let locking = self.0.async_lock(key.clone(), AsyncLimit::no_limit());
        let mut guard = locking.await.infallible_unwrap();
        if STAYS {
            *guard.value_or_insert(0) += 1;
        } else if guard.remove().is_none() {
            guard.insert(1);
        }
        guard
    }

    async fn read(&self, key: &K, _: u64) -> impl Send {
        let locking = self.0.async_lock(key.clone(), AsyncLimit::no_limit());
        let guard = locking.await.infallible_unwrap();
        black_box(guard.value().copied());
        guard
    }

    fn is_tidy(&self) -> bool {
        self.0.keys_with_entries_or_locked().into_iter().all(|key| {
            let guard = self.0.try_lock(key, SyncLimit::no_limit());
            (guard.infallible_unwrap()).is_some_and(|guard| guard.value().is_some())
        })
    }
}

/// One of Tokio's `RwLock`s for each value. If values stay, it never looks for an entry to remove.
pub(crate) struct DashMapOf<K, const STAYS: bool>(DashMap<K, Arc<RwLock<Option<u64>>>>);

impl<K: Key, const STAYS: bool> Default for DashMapOf<K, STAYS> {
    fn default() -> Self {
        Self(DashMap::new())
    }
}

impl<K: Key, const STAYS: bool> DashMapOf<K, STAYS> {
    /// A `get` spares the clone of the key, but hashes a missing key twice.
    fn lock_of(&self, key: &K) -> Arc<RwLock<Option<u64>>> {
        if STAYS && let Some(lock) = self.0.get(key) {
            return Arc::clone(&lock);
        }
        Arc::clone(&self.0.entry(key.clone()).or_default())
    }

    fn clean_up<'m, 'k>(&'m self, key: &'k K) -> CleanUp<'m, 'k, K, STAYS> {
        CleanUp {
            map: self,
            key,
            has_value: false,
        }
    }
}

// A tuple drops its fields in order, so Tokio's guard gives up its `Arc` before the clean-up.
impl<K: Key, const STAYS: bool> KeyedLock<K> for DashMapOf<K, STAYS> {
    async fn write(&self, key: &K, _: u64) -> impl Send {
        let mut clean_up = self.clean_up(key);
        let mut guard = self.lock_of(key).write_owned().await;
        change::<STAYS>(&mut guard);
        clean_up.has_value = guard.is_some();
        (guard, clean_up)
    }

    async fn read(&self, key: &K, _: u64) -> impl Send {
        let mut clean_up = self.clean_up(key);
        let guard = self.lock_of(key).read_owned().await;
        clean_up.has_value = black_box(*guard).is_some();
        (guard, clean_up)
    }

    fn is_tidy(&self) -> bool {
        STAYS || self.0.iter().all(|lock| !is_vacant(&lock))
    }
}

fn is_vacant(lock: &RwLock<Option<u64>>) -> bool {
    lock.try_read().is_ok_and(|value| value.is_none())
}

/// Removes an entry without a value, holders or waiters, after a release or a cancelled wait.
struct CleanUp<'m, 'k, K: Key, const STAYS: bool> {
    map: &'m DashMapOf<K, STAYS>,
    key: &'k K,
    /// The guard has left a value, so the holder that removes it cleans up.
    has_value: bool,
}

impl<K: Key, const STAYS: bool> Drop for CleanUp<'_, '_, K, STAYS> {
    fn drop(&mut self) {
        if !STAYS && !self.has_value {
            let is_idle = |_: &K, lock: &Arc<_>| Arc::strong_count(lock) == 1 && is_vacant(lock);
            self.map.0.remove_if(self.key, is_idle);
        }
    }
}
