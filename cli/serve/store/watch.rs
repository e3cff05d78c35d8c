//! Watches, which notice any change of a name, and pins, which keep its locks from expiring during a transaction.
//!
//! A watched name has a version, which each write raises. A deletion or an expiry does not, but it lowers the number of
//! holders, which only a write can raise again. So a name is unchanged if both numbers are.
//!
//! A watch begins, and a write is noted, under the lock of the name's shard. That lock orders them, also for the relaxed
//! flag by which writes skip the map while it is empty.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tenure::Key;

use super::{Store, View};

/// Far longer than a transaction runs.
const PIN: Duration = Duration::from_secs(3600);

/// The watched names of a store.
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
    /// Notes a write.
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
pub(in crate::serve) struct Watch {
    all: Arc<Watches>,
    key: Key,
    version: u64,
    holders: usize,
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

impl View<'_> {
    pub(in crate::serve) fn watch(&mut self, name: &[u8]) -> Watch {
        let holders = self.holders(name).map_or(1, <[_]>::len);
        let (all, key) = (&self.store.watches, self.key(name));
        let mut names = all.names.lock();
        all.has_any.store(true, Ordering::Relaxed);
        let watched = names.entry(key).or_default();
        watched.watchers += 1;
        Watch {
            all: Arc::clone(all),
            key,
            version: watched.version,
            holders,
        }
    }

    pub(in crate::serve) fn has_changed(&mut self, name: &[u8], watch: &Watch) -> bool {
        let now = self.watch(name);
        (now.version, now.holders) != (watch.version, watch.holders)
    }

    /// Notes a write.
    pub(in crate::serve) fn touch(&mut self, name: &[u8]) {
        self.store.watches.touch(self.key(name));
    }
}

/// The leases of a name outlast their locks' deadlines until this is dropped.
#[derive(Debug)]
pub(in crate::serve) struct Pin<'s> {
    store: &'s Store,
    db: u32,
    name: &'s [u8],
}

impl Store {
    pub(in crate::serve) fn pin<'s>(&'s self, db: u32, name: &'s [u8]) -> Pin<'s> {
        let mut view = self.at_one(db, name);
        let key = view.key(name);
        for lock in view.holders(name).unwrap_or_default() {
            // If the lease is over, so is the lock.
            let _ = self.locks.renew(key, lock.token(), PIN);
        }
        Pin {
            store: self,
            db,
            name,
        }
    }
}

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        let mut view = self.store.at_one(self.db, self.name);
        view.fit_leases(self.name);
    }
}

#[cfg(test)]
mod tests {
    use tenure::{LockManager, ManualClock, Mode, OwnerId};

    use super::*;

    #[test]
    fn a_pinned_lock_outlasts_its_deadline_only_until_the_pin_is_dropped() {
        let (clock, second) = (ManualClock::new(), Duration::from_secs(1));
        let locks = LockManager::builder().clock(clock.clone()).build();
        let store = Store::new(locks.expect("the defaults"), Duration::ZERO);
        let names: [&[u8]; 2] = [b"renewed", b"left"];
        let held = || names.map(|name| store.at_one(0, name).exists(name));
        let pins = names.map(|name| {
            let granted =
                store
                    .at_one(0, name)
                    .grant(name, b"v", OwnerId(1), Some(second), Mode::Exclusive);
            granted.expect("it is free");
            store.pin(0, name)
        });
        clock.advance(2 * second);
        assert_eq!(held(), [true, true]);
        let renewed = store
            .at_one(0, names[0])
            .set_ttl(names[0], b"v", Some(second));
        assert!(renewed.expect("nothing is stored"));
        drop(pins);
        assert_eq!(held(), [true, false]);
        clock.advance(2 * second);
        assert_eq!(held(), [false, false]);
    }
}
