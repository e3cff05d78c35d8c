//! Unconfirmed locks: a client held them before a crash, and may or may not hold them still.
//!
//! Such a lock has a lease, which keeps other clients out, but no entry. So no command finds its value or its token,
//! and none can renew it. It ends at its deadline, or when it is released or deleted.
//!
//! A client that was refused because of such a lock, or during the recovery wait, may wait for a signal that no release
//! gives. So all those clients are woken when such a lock or the recovery wait ends, and they try again.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::record::{Record, releases_of};
use crate::server::log::Change;
use crate::{Key, LockManager, Timestamp};

/// Wake-ups are repeated for this time: a refused client may not have begun its wait yet.
const WAKE_FOR: Duration = Duration::from_secs(1);

/// The unconfirmed locks of a keyspace. All are inserted before the first client connects.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    /// False once the map is empty: commands skip its mutex then.
    has_any: AtomicBool,
    records: Mutex<HashMap<Key, Vec<Record>>>,
    /// When the clients that wait for a signal are to be woken.
    wake_at: Mutex<Option<Timestamp>>,
}

impl Unconfirmed {
    pub(super) fn insert(&self, key: Key, lock: Record) {
        self.records.lock().entry(key).or_default().push(lock);
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// Adds the log records that end the unconfirmed locks of a name.
    pub(super) fn collect_releases(
        &self,
        key: Key,
        value: Option<&[u8]>,
        changes: &mut Vec<Change>,
    ) {
        if self.has_any.load(Ordering::Relaxed)
            && let Some(records) = self.records.lock().get(&key)
        {
            changes.extend(releases_of(records, value));
        }
    }

    /// Releases the selected unconfirmed locks of a name. True if others remain.
    pub(super) fn remove(
        &self,
        manager: &LockManager,
        key: Key,
        is_selected: impl Fn(&Record) -> bool,
    ) -> bool {
        if !self.has_any.load(Ordering::Relaxed) {
            return false;
        }
        let mut all = self.records.lock();
        let Some(records) = all.get_mut(&key) else {
            return false;
        };
        for lock in records.extract_if(.., |lock| is_selected(lock)) {
            // The lease may have expired.
            let _ = manager.release(key, lock.token());
            self.wake_at(manager.now());
        }
        if !records.is_empty() {
            return true;
        }
        all.remove(&key);
        if all.is_empty() {
            all.shrink_to_fit();
            self.has_any.store(false, Ordering::Relaxed);
        }
        false
    }

    /// Schedules a wake-up, unless a later one is scheduled.
    pub(super) fn wake_at(&self, time: Timestamp) {
        let mut wake_at = self.wake_at.lock();
        *wake_at = Some(time).max(*wake_at);
    }

    /// Whether the clients that wait for a signal have to be woken. Called periodically.
    pub(super) fn should_wake(&self, now: Timestamp) -> bool {
        let mut wake_at = self.wake_at.lock();
        let is_due = wake_at.is_some_and(|time| time <= now);
        wake_at.take_if(|time| is_due && time.saturating_add(WAKE_FOR) <= now);
        is_due
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(Key, &Record)) {
        for (key, records) in &*self.records.lock() {
            for lock in records {
                visit(*key, lock);
            }
        }
    }

    /// The number of names with unconfirmed locks.
    pub(super) fn names(&self) -> usize {
        self.records.lock().len()
    }
}
