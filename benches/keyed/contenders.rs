//! The keyed locks, behind one trait. Each library has its default settings and hash function.

mod latches;
pub(crate) mod maps;
mod rw_lock_map;

use std::time::Duration;

pub(crate) use lockable::LockPool;
use tenure::{LockManager, Locks};

use crate::script::Key;
pub(crate) use latches::Latches;
pub(crate) use rw_lock_map::RwLockMap;

/// Each future returns a guard, which releases when it is dropped. Each task is one owner.
pub(crate) trait KeyedLock<K: Key>: Default + Send + Sync + 'static {
    fn write(&self, key: &K, owner: u64) -> impl Future<Output = impl Send> + Send;

    /// Without a shared mode, a reader takes the exclusive lock.
    fn read(&self, key: &K, owner: u64) -> impl Future<Output = impl Send> + Send {
        self.write(key, owner)
    }

    /// Without a call for several keys, the caller sorts them to avoid deadlocks. The guards need
    /// no allocation, since their number is known.
    fn write_all(&self, mut keys: [&K; 4], owner: u64) -> impl Future<Output = impl Send> + Send {
        async move {
            keys.sort_unstable();
            let mut guards = [const { None }; 4];
            for at in 0..keys.len() {
                if at == 0 || keys[at] != keys[at - 1] {
                    guards[at] = Some(self.write(keys[at], owner).await);
                }
            }
            guards
        }
    }

    /// Whether the table has no entry, except for values.
    fn is_tidy(&self) -> bool;
}

impl<K: Key> KeyedLock<K> for Locks<K> {
    fn write(&self, key: &K, _: u64) -> impl Future<Output = impl Send> + Send {
        self.write(key)
    }

    fn read(&self, key: &K, _: u64) -> impl Future<Output = impl Send> + Send {
        self.read(key)
    }

    fn write_all(&self, keys: [&K; 4], _: u64) -> impl Future<Output = impl Send> + Send {
        self.write_all(keys)
    }

    fn is_tidy(&self) -> bool {
        self.is_empty()
    }
}

const TTL: Duration = Duration::from_secs(60);

/// Leases also have an owner and a deadline, which no other contender has.
impl<K: Key> KeyedLock<K> for LockManager {
    async fn write(&self, key: &K, owner: u64) -> impl Send {
        self.acquire(key, owner, TTL).await.expect("a grant")
    }

    async fn read(&self, key: &K, owner: u64) -> impl Send {
        self.acquire(key, owner, TTL)
            .shared()
            .await
            .expect("a grant")
    }

    async fn write_all(&self, keys: [&K; 4], owner: u64) -> impl Send {
        self.acquire_all(keys, owner, TTL).await.expect("a grant")
    }

    fn is_tidy(&self) -> bool {
        self.is_empty()
    }
}

/// The pool has no shared mode, and takes keys by value.
impl<K: Key> KeyedLock<K> for LockPool<K> {
    fn write(&self, key: &K, _: u64) -> impl Future<Output = impl Send> + Send {
        self.async_lock(key.clone())
    }

    fn is_tidy(&self) -> bool {
        self.num_locked() == 0
    }
}
