//! Watches detect any change of a name, for `WATCH`.
//!
//! A watched name has a version, which each write raises. A deletion or an expiry does not, but it lowers the number of
//! holders, which only a write can raise again. So a name is unchanged if both numbers are.
//!
//! A watch begins, and a write is recorded, under the mutex of the name's stripe. That mutex orders them, also for the
//! relaxed flag by which writes skip the map while it is empty.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::Key;

/// The watched names of a keyspace.
#[derive(Debug, Default)]
pub(super) struct Watches {
    has_any: AtomicBool,
    names: Mutex<HashMap<Key, Watched>>,
}

#[derive(Debug, Default)]
struct Watched {
    watchers: usize,
    version: u64,
}

impl Watches {
    /// Begins to watch a name that has this number of holders.
    pub(super) fn watch(self: &Arc<Self>, key: Key, holders: usize) -> Watch {
        let mut names = self.names.lock();
        self.has_any.store(true, Ordering::Relaxed);
        let watched = names.entry(key).or_default();
        watched.watchers += 1;
        Watch {
            all: Arc::clone(self),
            key,
            version: watched.version,
            holders,
        }
    }

    /// Records a write.
    pub(super) fn touch(&self, key: Key) {
        if self.has_any.load(Ordering::Relaxed)
            && let Some(watched) = self.names.lock().get_mut(&key)
        {
            watched.version += 1;
        }
    }
}

/// A name as a client has seen it. It is watched until this is dropped.
#[derive(Debug)]
pub(crate) struct Watch {
    all: Arc<Watches>,
    key: Key,
    version: u64,
    holders: usize,
}

impl Watch {
    /// Whether the name has changed between the two watches.
    pub(super) fn differs_from(&self, other: &Self) -> bool {
        (self.version, self.holders) != (other.version, other.holders)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut names = self.all.names.lock();
        match names.get_mut(&self.key) {
            Some(watched) if watched.watchers > 1 => watched.watchers -= 1,
            _ => _ = names.remove(&self.key),
        }
        self.all.has_any.store(!names.is_empty(), Ordering::Relaxed);
    }
}
