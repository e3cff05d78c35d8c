//! The keyspace: its stripes, and the operations on all keys.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::LockError;
use super::record::{Entry, Fields, Record, releases_of, to_saved};
use super::unconfirmed::Unconfirmed;
use super::watch::Watches;
use crate::reservation::Authority;
use crate::server::log::{Change, Directory, Locks, Saved, millis_up};
use crate::{AcquireError, FencingToken, Key, LockManager, Mode, OwnerId, Timestamp};

const STRIPES: usize = 64;
/// The highest number of permits that a manager accepts.
const MAX_PERMITS: u32 = (1 << 30) - 1;

/// A lock without a TTL has a lease of this length, which is renewed in time.
pub(crate) const MAX_LEASE: Duration = Duration::from_secs(360 * 24 * 3600);
/// The lease of a lock with a longer TTL is renewed daily.
const RENEW_ABOVE: Duration = Duration::from_secs(358 * 24 * 3600);

pub(super) type Stripe = HashTable<Entry>;

/// All locks.
#[derive(Debug)]
pub(crate) struct Keyspace {
    pub(crate) manager: LockManager,
    pub(super) stripes: Box<[Mutex<Stripe>]>,
    /// Clients choose the names, so they must not be able to predict collisions.
    hasher: RandomState,
    directory: Option<Directory>,
    pub(super) watches: Arc<Watches>,
    pub(super) unconfirmed: Unconfirmed,
    /// Signals that no client has taken at once, with their deadlines.
    pub(super) signals: Mutex<VecDeque<(Duration, Key)>>,
    /// Clients that wait for a signal.
    pub(super) waiting: Mutex<HashMap<Key, VecDeque<oneshot::Sender<()>>>>,
    /// Until then, clients may hold any lock from before a crash.
    recovery_end: Option<Timestamp>,
    /// A lock is not granted if its lease would be shorter than this and its TTL. That happens
    /// while the authority over a shard can't be renewed.
    pub(crate) min_lease: Duration,
}

impl Keyspace {
    pub(crate) fn new(manager: LockManager, recovery_wait: Duration) -> Self {
        let until = manager.now().saturating_add(recovery_wait);
        let unconfirmed = Unconfirmed::default();
        if !recovery_wait.is_zero() {
            unconfirmed.wake_at(until);
        }
        Self {
            recovery_end: (!recovery_wait.is_zero()).then_some(until),
            manager,
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
            hasher: RandomState::default(),
            signals: Mutex::default(),
            waiting: Mutex::default(),
            directory: None,
            watches: Arc::default(),
            unconfirmed,
            min_lease: Duration::ZERO,
        }
    }

    /// Turns persistence on. The directory already has the present locks.
    pub(crate) fn persist_in(&mut self, directory: Directory) {
        self.directory = Some(directory);
    }

    /// The time of the manager's clock. Not a [`Timestamp`], which ends after 584 years: clients may ask for more.
    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.manager.now().as_nanos())
    }

    /// The time until a deadline, if there is one.
    pub(super) fn remaining(&self, deadline: Option<Duration>) -> Option<Duration> {
        deadline.map(|deadline| deadline.saturating_sub(self.now()))
    }

    /// Whether the recovery wait lasts: no lock may be granted.
    pub(crate) fn is_recovering(&self) -> bool {
        !self.recovery_wait().is_zero()
    }

    fn recovery_wait(&self) -> Duration {
        let remaining = |until: Timestamp| until.saturating_duration_since(self.manager.now());
        self.recovery_end.map_or(Duration::ZERO, remaining)
    }

    /// The key of a lock's lease.
    pub(crate) fn key(&self, db: u32, name: &[u8]) -> Key {
        match db {
            // A key of one part never equals a key of two.
            0 => self.manager.key(name),
            _ => self.manager.key((db, name)),
        }
    }

    pub(super) fn hash(&self, key: Key) -> u64 {
        self.hasher.hash_one(key.as_raw())
    }

    pub(super) fn hash_of(&self, entry: &Entry) -> u64 {
        let (db, name) = entry.name();
        self.hash(self.key(db, name))
    }

    /// The tables take the other bits.
    pub(super) fn stripe_of(hash: u64) -> usize {
        (hash >> 40) as usize % STRIPES
    }

    /// Refuses a lock that would end too early, before anything has changed.
    pub(super) fn check_authority(&self, length: Duration) -> Result<(), LockError> {
        let minimum = length.min(self.min_lease);
        let standing = (!minimum.is_zero())
            .then(|| self.manager.standing())
            .flatten();
        match standing.map(|standing| standing.authority) {
            Some(Authority::For(remaining)) if remaining < minimum => {
                Err(LockError::Acquire(AcquireError::AuthorityLost))
            }
            _ => Ok(()),
        }
    }

    /// The earliest acceptable deadline of a lease that is granted now, if there is one.
    pub(super) fn min_deadline(&self, length: Duration) -> Option<Timestamp> {
        let minimum = length.min(self.min_lease);
        (!minimum.is_zero()).then(|| self.manager.now().saturating_add(minimum))
    }

    /// Wakes all clients that wait for a signal.
    pub(crate) fn wake_all(&self) {
        self.waiting.lock().clear();
    }

    /// Drops the entries of leases that have expired. Called periodically.
    pub(crate) fn sweep(&self) {
        for lease in self.manager.take_expired() {
            let hash = self.hash(lease.key);
            let mut stripe = self.stripes[Self::stripe_of(hash)].lock();
            let is_selected = |lock: &Record| lock.token() == lease.token;
            self.unconfirmed
                .remove(&self.manager, lease.key, is_selected);
            let found = stripe.find_entry(hash, |entry| {
                let (db, name) = entry.name();
                entry
                    .locks()
                    .is_some_and(|locks| locks.iter().any(is_selected))
                    && self.key(db, name) == lease.key
            });
            if let Ok(mut found) = found
                && !found.get_mut().retain(|lock| !is_selected(lock))
            {
                found.remove();
            }
        }
        self.expire_signals();
        if self.unconfirmed.should_wake(self.manager.now()) {
            self.wake_all();
        }
    }

    /// Drops expired signals. Called periodically.
    fn expire_signals(&self) {
        loop {
            let now = self.now();
            let next = {
                let mut queue = self.signals.lock();
                let is_over = queue.front().is_some_and(|(until, _)| *until <= now);
                if is_over { queue.pop_front() } else { None }
            };
            let Some((_, key)) = next else {
                return;
            };
            let hash = self.hash(key);
            let mut stripe = self.stripes[Self::stripe_of(hash)].lock();
            let found = stripe.find_entry(hash, |entry| {
                let (db, name) = entry.name();
                entry.is_signal() && self.key(db, name) == key
            });
            if let Ok(found) = found
                && !self.is_present(found.get())
            {
                found.remove();
            }
        }
    }

    /// Blocks the name of that lock for its remaining TTL.
    pub(crate) fn restore_unconfirmed(&self, saved: &Saved) -> Result<(), LockError> {
        let fields = Fields {
            db: saved.db,
            mode: saved.mode.into(),
            name: &saved.name,
            value: &saved.value,
        };
        let token = self.lease_for(saved)?;
        let lock = Record::new(fields, token, saved.ttl().map(|ttl| self.now() + ttl));
        self.unconfirmed
            .insert(self.key(fields.db, fields.name), lock);
        Ok(())
    }

    /// Whether a client may hold the name by a grant from before a crash.
    pub(super) fn is_unconfirmed(&self, key: Key) -> bool {
        self.is_recovering()
            || self
                .unconfirmed
                .remove(&self.manager, key, |lock| !self.is_live(key, lock))
    }

    /// The number of names with unconfirmed locks.
    pub(crate) fn unconfirmed_names(&self) -> usize {
        self.unconfirmed.names()
    }

    /// Renews the leases of locks that last longer than their leases. Called periodically.
    pub(crate) fn renew_long_leases(&self) {
        self.renew_longer_than(RENEW_ABOVE);
    }

    /// Renews the lease of each lock that has more than `time` left, up to the lock's deadline or the longest lease.
    pub(crate) fn renew_longer_than(&self, time: Duration) {
        let renew = |key, lock: &Record| {
            let remaining = self.remaining(lock.deadline());
            if remaining.is_none_or(|remaining| remaining > time) {
                // If the lease has ended, so has the lock.
                let _ = self.manager.renew(key, lock.token(), lease_ttl(remaining));
            }
        };
        self.for_each_lock(renew);
        self.unconfirmed.for_each(renew);
    }

    fn for_each_lock(&self, mut visit: impl FnMut(Key, &Record)) {
        for stripe in &self.stripes {
            for entry in &*stripe.lock() {
                let (db, name) = entry.name();
                for lock in entry.locks().unwrap_or_default() {
                    visit(self.key(db, name), lock);
                }
            }
        }
    }

    /// Saves all locks. If this snapshot `is_final`, no command may run any more.
    pub(crate) fn save(&self, is_final: bool) -> io::Result<()> {
        let collect = || {
            let mut unconfirmed = vec![];
            self.unconfirmed
                .for_each(|key, lock| unconfirmed.extend(self.saved(key, lock)));
            Locks {
                held: self.collect(),
                unconfirmed,
            }
        };
        match &self.directory {
            Some(directory) => directory.save(collect, self.recovery_wait(), is_final),
            None => Ok(()),
        }
    }

    pub(crate) fn collect(&self) -> Vec<Saved> {
        let mut saved = vec![];
        self.for_each_lock(|key, lock| saved.extend(self.saved(key, lock)));
        saved
    }

    /// `None` if the lock has ended.
    fn saved(&self, key: Key, lock: &Record) -> Option<Saved> {
        self.is_live(key, lock).then(|| Saved {
            left: self.remaining(lock.deadline()).map(millis_up),
            ..to_saved(lock)
        })
    }

    pub(super) fn lease_for(&self, saved: &Saved) -> Result<FencingToken, LockError> {
        // Clients may differ in the number of permits. Checked again, and in another order, some would be refused.
        let mode = match saved.mode.into() {
            Mode::Permit { .. } => Mode::Permit { of: MAX_PERMITS },
            mode => mode,
        };
        let acquire = self.manager.acquire(
            self.key(saved.db, &saved.name),
            OwnerId(0),
            lease_ttl(saved.ttl()),
        );
        Ok(acquire.mode(mode).try_now()?.detach())
    }

    pub(super) fn is_live(&self, key: Key, lock: &Record) -> bool {
        self.manager.validate(key, lock.token()).is_ok()
    }

    /// The names of a database. Takes linear time.
    pub(crate) fn names(&self, db: u32) -> Vec<Box<[u8]>> {
        let mut names = vec![];
        for stripe in &self.stripes {
            for entry in &*stripe.lock() {
                let (of, name) = entry.name();
                if of == db && self.is_present(entry) {
                    names.push(name.into());
                }
            }
        }
        names
    }

    /// Whether the entry has a value that has not expired.
    pub(super) fn is_present(&self, entry: &Entry) -> bool {
        if let Entry::Boxed(boxed) = entry
            && let Some(deadline) = boxed.deadline
        {
            return self.now() < deadline;
        }
        let (db, name) = entry.name();
        let key = self.key(db, name);
        let locks = entry.locks();
        locks.is_none_or(|locks| locks.iter().any(|lock| self.is_live(key, lock)))
    }

    /// Deletes everything in a database, or in all.
    pub(crate) fn clear(&self, db: Option<u32>) -> Result<(), LockError> {
        // In the order in which every command locks them.
        let mut stripes: Vec<_> = self.stripes.iter().map(Mutex::lock).collect();
        let is_selected = |of: u32| db.is_none_or(|db| db == of);
        let (mut changes, mut unconfirmed) = (vec![], vec![]);
        self.unconfirmed.for_each(|key, lock| {
            if is_selected(lock.fields().db) {
                changes.extend(releases_of(std::slice::from_ref(lock), None));
                unconfirmed.push(key);
            }
        });
        let entries = stripes.iter().flat_map(|stripe| stripe.iter());
        for entry in entries.filter(|entry| is_selected(entry.name().0)) {
            changes.extend(releases_of(entry.locks().unwrap_or_default(), None));
        }
        self.log_all(|| changes)?;
        for key in unconfirmed {
            self.unconfirmed.remove(&self.manager, key, |_| true);
        }
        for stripe in &mut stripes {
            for entry in stripe.extract_if(|entry| is_selected(entry.name().0)) {
                let (db, name) = entry.name();
                for lock in entry.locks().unwrap_or_default() {
                    self.release(self.key(db, name), lock);
                }
            }
        }
        Ok(())
    }

    /// False if the lease had already ended.
    pub(super) fn release(&self, key: Key, lock: &Record) -> bool {
        self.manager.release(key, lock.token()).is_ok()
    }

    /// Called before a lock is granted or renewed, under the mutex of its name's stripe.
    pub(super) fn record_ttl(&self, ttl: Option<Duration>) -> io::Result<()> {
        match (&self.directory, ttl) {
            (Some(directory), Some(ttl)) => directory.record_ttl(ttl),
            _ => Ok(()),
        }
    }

    pub(super) fn log(&self, change: impl FnOnce() -> Change) -> io::Result<()> {
        self.log_all(|| vec![change()])
    }

    /// Called before the changes are made: if it fails, nothing has happened.
    pub(super) fn log_all(&self, changes: impl FnOnce() -> Vec<Change>) -> io::Result<()> {
        match self
            .directory
            .as_ref()
            .map(|directory| (directory, changes()))
        {
            Some((directory, changes)) if !changes.is_empty() => directory.append(changes),
            _ => Ok(()),
        }
    }

    /// Runs commands of which a crash leaves all changes or none. No other command may run meanwhile.
    /// After an error, no client may see the keyspace again.
    pub(crate) fn atomically(&self, commands: impl FnOnce()) -> io::Result<()> {
        if let Some(directory) = &self.directory {
            return directory.atomically(commands);
        }
        commands();
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn fail_commits(&self) {
        self.directory.iter().for_each(Directory::fail_commits);
    }
}

/// Refuses a lease that ends too early.
pub(super) fn check_deadline(
    minimum: Option<Timestamp>,
    deadline: impl FnOnce() -> Timestamp,
) -> Result<(), LockError> {
    match minimum {
        Some(minimum) if deadline() < minimum => {
            Err(LockError::Acquire(AcquireError::AuthorityLost))
        }
        _ => Ok(()),
    }
}

/// The TTL of the lease for a lock with that TTL.
pub(super) fn lease_ttl(ttl: Option<Duration>) -> Duration {
    ttl.map_or(MAX_LEASE, |ttl| ttl.min(MAX_LEASE))
}
