//! Unconfirmed locks: a client held them before a crash, and may or may not hold them still.
//!
//! Such a lock has a lease, which keeps other clients out, but no entry. So no command finds its value or its token, and
//! none can renew it. It ends at its deadline, or when it is released or deleted.
//!
//! A client that was refused because of such a lock, or during the wait after a crash, may wait for a signal that no
//! release gives. So all such waits are ended when a doubt ends, and the clients try again.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tenure::Key;

use super::record::{Record, Text};
use super::{Refused, Store, ends_of};
use crate::serve::durable::{Change, Saved};

/// A refused client may take so long to begin its wait.
const WAKE_FOR: Duration = Duration::from_secs(1);

/// The unconfirmed locks of a store. All are added before the first client connects.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    /// False once the map is empty: commands skip its mutex then.
    has_any: AtomicBool,
    locks: Mutex<HashMap<Key, Vec<Record>>>,
    /// When the last doubt ends or has ended, until the waiting clients were woken for it.
    doubt_ends: Mutex<Option<Duration>>,
}

impl Unconfirmed {
    pub(super) fn note_end_of_doubt(&self, at: Duration) {
        let mut ends = self.doubt_ends.lock();
        *ends = Some(at).max(*ends);
    }
}

impl Store {
    /// Keeps other clients from the name of that lock for the time that it had left.
    pub(in crate::serve) fn restore_unconfirmed(&self, saved: &Saved) -> Result<(), Refused> {
        let text = Text {
            db: saved.db,
            mode: saved.mode.into(),
            name: &saved.name,
            value: &saved.value,
        };
        let (key, ttl) = (self.key(text.db, text.name), saved.ttl());
        let token = self.lease_for(saved)?;
        let lock = Record::new(text, token, ttl.map(|ttl| self.now() + ttl));
        self.unconfirmed
            .locks
            .lock()
            .entry(key)
            .or_default()
            .push(lock);
        self.unconfirmed.has_any.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether a client may hold the name by a grant from before a crash.
    pub(super) fn is_in_doubt(&self, key: Key) -> bool {
        self.is_quiet() || self.end_unconfirmed(key, |lock| !self.is_live(key, lock))
    }

    /// Adds the changes that end the unconfirmed locks of a name.
    pub(super) fn unconfirmed_ends(
        &self,
        key: Key,
        value: Option<&[u8]>,
        changes: &mut Vec<Change>,
    ) {
        if self.unconfirmed.has_any.load(Ordering::Relaxed)
            && let Some(locks) = self.unconfirmed.locks.lock().get(&key)
        {
            changes.extend(ends_of(locks, value));
        }
    }

    /// Ends some unconfirmed locks of a name. True if others are left.
    pub(super) fn end_unconfirmed(&self, key: Key, is_meant: impl Fn(&Record) -> bool) -> bool {
        if !self.unconfirmed.has_any.load(Ordering::Relaxed) {
            return false;
        }
        let mut all = self.unconfirmed.locks.lock();
        let Some(locks) = all.get_mut(&key) else {
            return false;
        };
        for lock in locks.extract_if(.., |lock| is_meant(lock)) {
            self.release(key, &lock);
            self.unconfirmed.note_end_of_doubt(self.now());
        }
        if !locks.is_empty() {
            return true;
        }
        all.remove(&key);
        if all.is_empty() {
            all.shrink_to_fit();
            self.unconfirmed.has_any.store(false, Ordering::Relaxed);
        }
        false
    }

    /// To be called now and then.
    pub(super) fn wake_after_doubt(&self) {
        let (now, mut ends) = (self.now(), self.unconfirmed.doubt_ends.lock());
        if ends.is_some_and(|ends| ends <= now) {
            ends.take_if(|ends| *ends + WAKE_FOR <= now);
            drop(ends);
            self.wake_all();
        }
    }

    pub(super) fn for_each_unconfirmed(&self, mut visit: impl FnMut(Key, &Record)) {
        for (key, locks) in &*self.unconfirmed.locks.lock() {
            for lock in locks {
                visit(*key, lock);
            }
        }
    }

    /// The number of names with unconfirmed locks.
    pub(in crate::serve) fn unconfirmed_names(&self) -> usize {
        self.unconfirmed.locks.lock().len()
    }
}
