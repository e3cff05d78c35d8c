//! The locks of all clients: their names and values. The leases behind them are the manager's.
//!
//! A lock has a name, a value that its client has chosen, and a lease. The manager knows the lease by a key that is
//! made of the database and the name. It decides whether the lock is there: an entry whose lease is over counts for
//! nothing, and goes when the manager hands the lease over, or at the next look.
//!
//! Each command runs under the locks of the shards of its names, so it is one step for all others. Only a client that waits
//! is granted its lease without them ([`Store::adopt`]): until then the key is taken, and has no value.
//!
//! ```text
//! store/record.rs      what stands under a name
//! store/view.rs        what a command does with its names
//! store/signals.rs     how clients of python-redis-lock wait
//! store/watch.rs       watches and pins, for transactions
//! store/unconfirmed.rs locks that may have been lost before a crash
//! ```

mod record;
mod signals;
mod unconfirmed;
mod view;
mod watch;

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use parking_lot::Mutex;
use tenure::reservation::Authority;
use tenure::{AcquireError, FencingToken, Key, LockManager, Mode, OwnerId, RenewError, Timestamp};
use tokio::sync::oneshot;

use super::durable::{Change, Directory, Locks, Saved, millis_up};
use record::Entry;
pub(super) use record::Record;
use unconfirmed::Unconfirmed;
pub(super) use view::View;
pub(super) use watch::Watch;
use watch::Watches;

const SHARDS: usize = 64;
/// The most that a manager accepts.
const MAX_PERMITS: u32 = (1 << 30) - 1;

/// A lock without a TTL has a lease of this length, which is renewed in time.
pub(super) const ENDLESS: Duration = Duration::from_secs(360 * 24 * 3600);
/// What lasts longer is renewed each day.
const LONG: Duration = Duration::from_secs(358 * 24 * 3600);

type Shard = HashTable<Entry>;

/// The name has something else than a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WrongType;

/// Why a lock was not granted, or not changed.
#[derive(Debug)]
pub(super) enum Refused {
    /// Another client has it, or may have it.
    Held,
    Acquire(AcquireError),
    Renew(RenewError),
    Storage(io::Error),
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Self {
        Self::Storage(error)
    }
}

impl From<AcquireError> for Refused {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::Held { .. } | AcquireError::Delayed { .. } => Self::Held,
            error => Self::Acquire(error),
        }
    }
}

/// All locks.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) locks: LockManager,
    shards: Box<[Mutex<Shard>]>,
    /// Clients choose the names: which of them fall together must not be known to them.
    hasher: RandomState,
    directory: Option<Directory>,
    watches: Arc<Watches>,
    unconfirmed: Unconfirmed,
    /// Signals that nobody has taken at once, and when they end.
    signals: Mutex<VecDeque<(Duration, Key)>>,
    /// Clients that wait for a signal.
    waiting: Mutex<HashMap<Key, VecDeque<oneshot::Sender<()>>>>,
    /// Until then, any lock may be out that the process before this one has granted.
    quiet: Option<Timestamp>,
    /// A lock is not granted if its lease would be shorter than this and its TTL. That may be so while the authority
    /// over a shard can't be kept alive.
    pub(super) least: Duration,
}

impl Store {
    pub(super) fn new(locks: LockManager, quiet: Duration) -> Self {
        let until = locks.now().saturating_add(quiet);
        let unconfirmed = Unconfirmed::default();
        if !quiet.is_zero() {
            unconfirmed.note_end_of_doubt(Duration::from_nanos(until.as_nanos()));
        }
        Self {
            quiet: (!quiet.is_zero()).then_some(until),
            locks,
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher: RandomState::default(),
            signals: Mutex::default(),
            waiting: Mutex::default(),
            directory: None,
            watches: Arc::default(),
            unconfirmed,
            least: Duration::ZERO,
        }
    }

    /// From now on, locks outlive the process. Those that are there already are in the directory.
    pub(super) fn keep_in(&mut self, directory: Directory) {
        self.directory = Some(directory);
    }

    /// The time of the manager's clock. Not a [`Timestamp`], which ends after 584 years: clients may ask for more.
    fn now(&self) -> Duration {
        Duration::from_nanos(self.locks.now().as_nanos())
    }

    /// The time until a deadline, if there is one.
    fn left(&self, ends: Option<Duration>) -> Option<Duration> {
        ends.map(|ends| ends.saturating_sub(self.now()))
    }

    /// Whether it is too early for new locks.
    pub(super) fn is_quiet(&self) -> bool {
        !self.quiet_for().is_zero()
    }

    fn quiet_for(&self) -> Duration {
        let left = |until: Timestamp| until.saturating_duration_since(self.locks.now());
        self.quiet.map_or(Duration::ZERO, left)
    }

    /// What the manager knows a lock by.
    pub(super) fn key(&self, db: u32, name: &[u8]) -> Key {
        match db {
            // No key of one part is one of several.
            0 => self.locks.key(name),
            _ => self.locks.key((db, name)),
        }
    }

    fn hash(&self, key: Key) -> u64 {
        self.hasher.hash_one(key.as_raw())
    }

    fn hash_of(&self, entry: &Entry) -> u64 {
        let (db, name) = entry.name();
        self.hash(self.key(db, name))
    }

    /// The tables take the other bits.
    fn shard_of(hash: u64) -> usize {
        (hash >> 40) as usize % SHARDS
    }

    /// Refuses a lock that would end too early, before anything has changed.
    fn check_authority(&self, length: Duration) -> Result<(), Refused> {
        let least = length.min(self.least);
        let standing = (!least.is_zero()).then(|| self.locks.standing()).flatten();
        match standing.map(|standing| standing.authority) {
            Some(Authority::For(left)) if left < least => {
                Err(Refused::Acquire(AcquireError::AuthorityLost))
            }
            _ => Ok(()),
        }
    }

    /// Until when a lease that is asked for now has to last at least, if that is known.
    fn least_end(&self, length: Duration) -> Option<Timestamp> {
        let least = length.min(self.least);
        (!least.is_zero()).then(|| self.locks.now().saturating_add(least))
    }

    /// Takes over a lease that was granted to a client which has waited. `None` if it is over by now.
    pub(super) fn adopt(
        &self,
        (db, name): (u32, &[u8]),
        value: &[u8],
        lease: tenure::Lease<'_>,
        ttl: Duration,
    ) -> Result<Option<FencingToken>, Refused> {
        let mut view = self.at_one(db, name);
        self.cover(Some(ttl))?;
        // The time of the lock begins now.
        let (key, token) = (lease.key(), lease.token());
        let until = self.least_end(ttl);
        let Ok(end) = self.locks.set_ttl(key, token, ttl.min(ENDLESS)) else {
            return Ok(None);
        };
        check(until, || end)?;
        let ends = Some(self.now() + ttl);
        let mode = lease.mode();
        view.insert(name, value, (lease.detach(), mode), ends);
        Ok(Some(token))
    }

    /// Has all clients that wait for a signal look again.
    pub(super) fn wake_all(&self) {
        self.waiting.lock().clear();
    }

    /// Drops the entries of leases that have expired. To be called now and then.
    pub(super) fn sweep(&self) {
        for lease in self.locks.take_expired() {
            let hash = self.hash(lease.key);
            let mut shard = self.shards[Self::shard_of(hash)].lock();
            let is_meant = |lock: &Record| lock.token() == lease.token;
            self.end_unconfirmed(lease.key, is_meant);
            let found = shard.find_entry(hash, |entry| {
                let (db, name) = entry.name();
                entry
                    .locks()
                    .is_some_and(|locks| locks.iter().any(is_meant))
                    && self.key(db, name) == lease.key
            });
            if let Ok(mut found) = found
                && !found.get_mut().retain(|lock| !is_meant(lock))
            {
                found.remove();
            }
        }
        self.forget_signals();
        self.wake_after_doubt();
    }

    /// Renews the leases of locks that last longer than their leases. To be called now and then.
    pub(super) fn renew_endless(&self) {
        self.renew_longer_than(LONG);
    }

    /// Has the leases of locks that last longer than `time` last as long as they do, or as long as a lease may.
    pub(super) fn renew_longer_than(&self, time: Duration) {
        let renew = |key, lock: &Record| {
            let left = self.left(lock.ends());
            if left.is_none_or(|left| left > time) {
                // If the lease is over, so is the lock.
                let _ = self.locks.renew(key, lock.token(), lease_length(left));
            }
        };
        self.for_each_lock(renew);
        self.for_each_unconfirmed(renew);
    }

    fn for_each_lock(&self, mut visit: impl FnMut(Key, &Record)) {
        for shard in &self.shards {
            for entry in &*shard.lock() {
                let (db, name) = entry.name();
                for lock in entry.locks().unwrap_or_default() {
                    visit(self.key(db, name), lock);
                }
            }
        }
    }

    /// Saves all locks. If this snapshot `is_final`, no command may run any more.
    pub(super) fn save(&self, is_final: bool) -> io::Result<()> {
        let collect = || {
            let mut unconfirmed = vec![];
            self.for_each_unconfirmed(|key, lock| unconfirmed.extend(self.saved(key, lock)));
            Locks {
                held: self.collect(),
                unconfirmed,
            }
        };
        match &self.directory {
            Some(directory) => directory.save(collect, self.quiet_for(), is_final),
            None => Ok(()),
        }
    }

    pub(super) fn collect(&self) -> Vec<Saved> {
        let mut saved = vec![];
        self.for_each_lock(|key, lock| saved.extend(self.saved(key, lock)));
        saved
    }

    /// `None` if the lock is over.
    fn saved(&self, key: Key, lock: &Record) -> Option<Saved> {
        self.is_live(key, lock).then(|| Saved {
            left: self.left(lock.ends()).map(millis_up),
            ..saved_of(lock)
        })
    }

    /// Takes a lock again that an earlier process has granted. It gets a new token.
    pub(super) fn restore(&self, saved: &Saved) -> Result<(), Refused> {
        let lease = self.lease_for(saved)?;
        let ends = saved.ttl().map(|ttl| self.now() + ttl);
        self.at_one(saved.db, &saved.name).insert(
            &saved.name,
            &saved.value,
            (lease, saved.mode.into()),
            ends,
        );
        Ok(())
    }

    fn lease_for(&self, saved: &Saved) -> Result<FencingToken, Refused> {
        // Clients may differ in the number of permits. Checked again, and in another order, some would be refused.
        let mode = match saved.mode.into() {
            Mode::Permit { .. } => Mode::Permit { of: MAX_PERMITS },
            mode => mode,
        };
        let acquire = self.locks.acquire(
            self.key(saved.db, &saved.name),
            OwnerId(0),
            lease_length(saved.ttl()),
        );
        Ok(acquire.mode(mode).try_now()?.detach())
    }

    fn is_live(&self, key: Key, lock: &Record) -> bool {
        self.locks.validate(key, lock.token()).is_ok()
    }

    /// The names of a database, and whether each is a lock. Takes time in their number.
    pub(super) fn names(&self, db: u32) -> Vec<Box<[u8]>> {
        let mut names = vec![];
        for shard in &self.shards {
            for entry in &*shard.lock() {
                let (of, name) = entry.name();
                if of == db && self.is_there(entry) {
                    names.push(name.into());
                }
            }
        }
        names
    }

    /// Whether something stands under the entry's name.
    fn is_there(&self, entry: &Entry) -> bool {
        if let Entry::Rare(rare) = entry
            && let Some(ends) = rare.ends
        {
            return self.now() < ends;
        }
        let (db, name) = entry.name();
        let key = self.key(db, name);
        let locks = entry.locks();
        locks.is_none_or(|locks| locks.iter().any(|lock| self.is_live(key, lock)))
    }

    /// Deletes everything in a database, or in all.
    pub(super) fn clear(&self, db: Option<u32>) -> Result<(), Refused> {
        // In the order in which every command locks them.
        let mut shards: Vec<_> = self.shards.iter().map(Mutex::lock).collect();
        let is_meant = |of: u32| db.is_none_or(|db| db == of);
        let (mut changes, mut unconfirmed) = (vec![], vec![]);
        self.for_each_unconfirmed(|key, lock| {
            if is_meant(lock.text().db) {
                changes.extend(ends_of(std::slice::from_ref(lock), None));
                unconfirmed.push(key);
            }
        });
        let entries = shards.iter().flat_map(|shard| shard.iter());
        for entry in entries.filter(|entry| is_meant(entry.name().0)) {
            changes.extend(ends_of(entry.locks().unwrap_or_default(), None));
        }
        self.note_all(|| changes)?;
        for key in unconfirmed {
            self.end_unconfirmed(key, |_| true);
        }
        for shard in &mut shards {
            for entry in shard.extract_if(|entry| is_meant(entry.name().0)) {
                let (db, name) = entry.name();
                for lock in entry.locks().unwrap_or_default() {
                    self.release(self.key(db, name), lock);
                }
            }
        }
        Ok(())
    }

    /// False if it was over already.
    fn release(&self, key: Key, lock: &Record) -> bool {
        self.locks.release(key, lock.token()).is_ok()
    }

    /// Called before a lock is granted or prolonged, under the lock of its name's shard.
    fn cover(&self, ttl: Option<Duration>) -> io::Result<()> {
        match (&self.directory, ttl) {
            (Some(directory), Some(ttl)) => directory.cover(ttl),
            _ => Ok(()),
        }
    }

    fn note(&self, change: impl FnOnce() -> Change) -> io::Result<()> {
        self.note_all(|| vec![change()])
    }

    /// To be called before the changes are made: if it fails, nothing has happened.
    fn note_all(&self, changes: impl FnOnce() -> Vec<Change>) -> io::Result<()> {
        match self
            .directory
            .as_ref()
            .map(|directory| (directory, changes()))
        {
            Some((directory, changes)) if !changes.is_empty() => directory.note(changes),
            _ => Ok(()),
        }
    }

    /// Runs commands of which a crash leaves all changes or none. No other command may run meanwhile.
    pub(super) fn atomically(&self, commands: impl FnOnce()) {
        match &self.directory {
            Some(directory) => directory.atomically(commands),
            None => commands(),
        }
    }
}

/// The changes that end the locks without a TTL, of the client with that value or of all.
fn ends_of(locks: &[Record], value: Option<&[u8]>) -> impl Iterator<Item = Change> {
    let is_meant = move |lock: &&Record| {
        lock.ends().is_none() && value.is_none_or(|value| value == lock.value())
    };
    locks.iter().filter(is_meant).map(gone)
}

/// Refuses a lease that ends too early.
fn check(least: Option<Timestamp>, ends: impl FnOnce() -> Timestamp) -> Result<(), Refused> {
    match least {
        Some(least) if ends() < least => Err(Refused::Acquire(AcquireError::AuthorityLost)),
        _ => Ok(()),
    }
}

/// Without its TTL.
fn saved_of(lock: &Record) -> Saved {
    let text = lock.text();
    Saved {
        db: text.db,
        name: text.name.to_vec(),
        value: text.value.to_vec(),
        left: None,
        mode: text.mode.into(),
    }
}

fn gone(lock: &Record) -> Change {
    let text = lock.text();
    Change::Gone {
        db: text.db,
        name: text.name.to_vec(),
        value: text.value.to_vec(),
    }
}

/// The TTL of the lease for a lock with that TTL.
fn lease_length(ttl: Option<Duration>) -> Duration {
    ttl.map_or(ENDLESS, |ttl| ttl.min(ENDLESS))
}
