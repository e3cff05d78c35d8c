//! The operations of one command on the keys that it names.

use std::io;
use std::time::Duration;

use hashbrown::hash_table::Entry as Slot;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::error::{LockError, WrongType};
use super::record::{Boxed, Content, Entry, Fields, Record, release_of, releases_of, to_saved};
use super::state::{Keyspace, MAX_LEASE, Stripe, check_deadline, lease_ttl};
use super::watch::Watch;
use crate::server::log::{Change, Saved, millis_up};
use crate::{FencingToken, Key, Lease, Mode, OwnerId, RenewError};

/// The part of the keyspace that one command works with. It is locked until the command has ended.
#[derive(Debug)]
pub(crate) struct View<'s> {
    pub(super) keyspace: &'s Keyspace,
    db: u32,
    stripes: SmallVec<[(usize, MutexGuard<'s, Stripe>); 1]>,
    names: SmallVec<[HashedName<'s>; 1]>,
}

/// A name of the command.
#[derive(Clone, Copy, Debug)]
pub(super) struct HashedName<'s> {
    name: &'s [u8],
    pub(super) key: Key,
    pub(super) hash: u64,
    /// The command has dropped the expired locks of this name. No others expire during it.
    is_swept: bool,
}

impl Keyspace {
    fn hashed<'s>(&self, db: u32, name: &'s [u8]) -> HashedName<'s> {
        let key = self.key(db, name);
        HashedName {
            name,
            key,
            hash: self.hash(key),
            is_swept: false,
        }
    }

    /// Locks the stripes of these names.
    pub(crate) fn view<'s>(&'s self, db: u32, names: impl Iterator<Item = &'s [u8]>) -> View<'s> {
        let names: SmallVec<[_; 1]> = names.map(|name| self.hashed(db, name)).collect();
        let mut stripes: SmallVec<[usize; 8]> =
            names.iter().map(|it| Self::stripe_of(it.hash)).collect();

        // In ascending order, so that commands do not deadlock.
        stripes.sort_unstable();
        stripes.dedup();
        let lock = |at: usize| (at, self.stripes[at].lock());
        View {
            keyspace: self,
            db,
            stripes: stripes.into_iter().map(lock).collect(),
            names,
        }
    }

    /// Locks the stripe of one name: the fast path of most commands.
    pub(crate) fn view_one<'s>(&'s self, db: u32, name: &'s [u8]) -> View<'s> {
        let name = self.hashed(db, name);
        let stripe = Self::stripe_of(name.hash);
        let mut view = View {
            keyspace: self,
            db,
            stripes: SmallVec::new(),
            names: SmallVec::new(),
        };
        view.stripes.push((stripe, self.stripes[stripe].lock()));
        view.names.push(name);
        view
    }

    /// Takes over a lease that was granted to a client which has waited. `None` if it has expired since.
    pub(crate) fn adopt(
        &self,
        (db, name): (u32, &[u8]),
        value: &[u8],
        lease: Lease<'_>,
        ttl: Duration,
    ) -> Result<Option<FencingToken>, LockError> {
        let mut view = self.view_one(db, name);
        self.record_ttl(Some(ttl))?;
        // The TTL begins now.
        let (key, token) = (lease.key(), lease.token());
        let until = self.min_deadline(ttl);
        let Ok(end) = self.manager.set_ttl(key, token, ttl.min(MAX_LEASE)) else {
            return Ok(None);
        };
        check_deadline(until, || end)?;
        let deadline = Some(self.now() + ttl);
        let mode = lease.mode();
        view.insert(name, value, (lease.detach(), mode), deadline);
        Ok(Some(token))
    }

    /// Restores a lock that an earlier process has granted. It gets a new token.
    pub(crate) fn restore(&self, saved: &Saved) -> Result<(), LockError> {
        let lease = self.lease_for(saved)?;
        let deadline = saved.ttl().map(|ttl| self.now() + ttl);
        self.view_one(saved.db, &saved.name).insert(
            &saved.name,
            &saved.value,
            (lease, saved.mode.into()),
            deadline,
        );
        Ok(())
    }
}

impl<'s> View<'s> {
    /// The cursor of a name, and its stripe.
    pub(super) fn find(&mut self, name: &[u8]) -> (Cursor<'s, '_>, &mut Stripe) {
        let same =
            |known: &&mut HashedName<'_>| std::ptr::eq(known.name, name) || known.name == name;
        let hashed = self.names.iter_mut().find(same);
        let hashed = hashed.expect("the view was made with this name");
        let wanted = Keyspace::stripe_of(hashed.hash);
        let stripe = self.stripes.iter_mut().find(|stripe| stripe.0 == wanted);
        let stripe = &mut stripe.expect("its stripe is locked").1;
        let cursor = Cursor {
            keyspace: self.keyspace,
            db: self.db,
            hashed,
        };
        (cursor, stripe)
    }

    /// The key of the name's lease.
    pub(crate) fn key(&mut self, name: &[u8]) -> Key {
        self.find(name).0.hashed.key
    }

    /// The holders of the lock; none if it is free.
    pub(crate) fn holders(&mut self, name: &[u8]) -> Result<&[Record], WrongType> {
        match self.entry(name) {
            None => Ok(&[]),
            Some(entry) => entry.locks().ok_or(WrongType),
        }
    }

    /// The name's value, without expired locks.
    pub(super) fn entry(&mut self, name: &[u8]) -> Option<&mut Entry> {
        let (cursor, stripe) = self.find(name);
        let mut found = stripe
            .find_entry(cursor.hashed.hash, |entry| cursor.matches(entry))
            .ok()?;
        if !cursor.hashed.is_swept {
            cursor.hashed.is_swept = true;
            if !cursor.sweep(found.get_mut()) {
                found.remove();
                return None;
            }
        }
        Some(found.into_mut())
    }

    /// The first holder, which is the one that Redis commands see.
    pub(crate) fn first(&mut self, name: &[u8]) -> Result<Option<&Record>, WrongType> {
        Ok(self.holders(name)?.first())
    }

    pub(crate) fn exists(&mut self, name: &[u8]) -> bool {
        self.entry(name).is_some()
    }

    /// Whether the name shows no lock, although a client may hold it by a grant from before a crash.
    pub(crate) fn is_unconfirmed(&mut self, name: &[u8]) -> bool {
        self.holders(name).unwrap_or_default().is_empty()
            && self.keyspace.is_unconfirmed(self.key(name))
    }

    /// The name's remaining TTL in milliseconds, rounded down. `None` if it has no TTL, or does not exist.
    pub(crate) fn remaining(&mut self, name: &[u8]) -> Option<i64> {
        let deadline = match &*self.entry(name)? {
            Entry::Boxed(boxed) if boxed.deadline.is_some() => boxed.deadline,
            entry => entry
                .locks()?
                .iter()
                .map(Record::deadline)
                .max_by_key(|deadline| (deadline.is_none(), *deadline))?,
        };
        Some(i64::try_from(self.keyspace.remaining(deadline)?.as_millis()).unwrap_or(i64::MAX))
    }

    /// Grants a lock, to a client that does not wait.
    pub(crate) fn grant(
        &mut self,
        name: &[u8],
        value: &[u8],
        owner: OwnerId,
        ttl: Option<Duration>,
        mode: Mode,
    ) -> Result<FencingToken, LockError> {
        self.keyspace.record_ttl(ttl)?;
        let (cursor, stripe) = self.find(name);
        let slot = cursor.slot(stripe);
        if let Slot::Occupied(found) = &slot
            && found.get().locks().is_none()
            && cursor.keyspace.is_present(found.get())
        {
            return Err(LockError::Held);
        }
        let (manager, key) = (&cursor.keyspace.manager, cursor.hashed.key);
        let length = lease_ttl(ttl);
        let until = cursor.keyspace.min_deadline(length);
        let lease = if mode == Mode::Exclusive {
            manager.try_acquire(key, owner, length)?
        } else {
            manager.acquire(key, owner, length).mode(mode).try_now()?
        };
        // If one of these fails, the lease ends with its guard.
        check_deadline(until, || lease.deadline())?;
        if ttl.is_none() {
            cursor
                .keyspace
                .log(|| taken(cursor.db, name, value, mode))?;
        }
        let deadline = ttl.map(|ttl| cursor.keyspace.now() + ttl);
        let token = lease.detach();
        cursor.put(slot, value, (token, mode), deadline);
        Ok(token)
    }

    /// Takes over a lease.
    pub(super) fn insert(
        &mut self,
        name: &[u8],
        value: &[u8],
        lease: (FencingToken, Mode),
        deadline: Option<Duration>,
    ) {
        let (cursor, stripe) = self.find(name);
        cursor.put(cursor.slot(stripe), value, lease, deadline);
    }

    /// Grants a lock, and revokes those of all holders.
    pub(crate) fn replace(
        &mut self,
        name: &[u8],
        value: &[u8],
        owner: OwnerId,
        ttl: Option<Duration>,
    ) -> Result<FencingToken, LockError> {
        self.keyspace.record_ttl(ttl)?;
        let length = lease_ttl(ttl);
        self.keyspace.check_authority(length)?;
        let (cursor, stripe) = self.find(name);
        let keyspace = cursor.keyspace;
        let old = stripe.find(cursor.hashed.hash, |entry| cursor.matches(entry));
        if ttl.is_none() {
            // This ends the old locks, too, when the log is replayed. With two records, a crash could come between
            // them.
            keyspace.log(|| taken(cursor.db, name, value, Mode::Exclusive))?;
        } else {
            let old = old.and_then(Entry::locks).unwrap_or_default();
            keyspace.log_all(|| releases_of(old, None).collect())?;
        }
        let lease = match keyspace.manager.replace(cursor.hashed.key, owner, length) {
            Ok(lease) => lease,
            Err(error) => {
                self.roll_back_log(name, value, ttl)?;
                return Err(error.into());
            }
        };
        let deadline = ttl.map(|ttl| keyspace.now() + ttl);
        let token = lease.detach();
        cursor.put(
            cursor.slot(stripe),
            value,
            (token, Mode::Exclusive),
            deadline,
        );
        Ok(token)
    }

    /// Logs the actual state, after a logged change has failed.
    fn roll_back_log(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> io::Result<()> {
        let (keyspace, db) = (self.keyspace, self.db);
        if ttl.is_none() {
            keyspace.log(|| Change::Gone {
                db,
                name: name.to_vec(),
                value: value.to_vec(),
            })?;
        }
        self.find(name).0.hashed.is_swept = false;
        let holders = self.holders(name).unwrap_or_default().iter();
        for lock in holders.filter(|lock| lock.deadline().is_none()) {
            keyspace.log(|| Change::Taken(to_saved(lock)))?;
        }
        Ok(())
    }

    /// Removes the lock of the client with that value, or of all. The number of holders that have lost it.
    pub(crate) fn remove(&mut self, name: &[u8], value: Option<&[u8]>) -> Result<usize, LockError> {
        self.log_releases(&[name], value)?;
        Ok(self.remove_logged(name, value))
    }

    /// Removes the locks of all these names, or after an error of none. The number of names that have lost a holder.
    pub(crate) fn remove_all(
        &mut self,
        names: &[&[u8]],
        value: Option<&[u8]>,
    ) -> Result<i64, LockError> {
        self.log_releases(names, value)?;
        Ok(names
            .iter()
            .map(|name| i64::from(self.remove_logged(name, value) > 0))
            .sum())
    }

    fn log_releases(&mut self, names: &[&[u8]], value: Option<&[u8]>) -> io::Result<()> {
        let keyspace = self.keyspace;
        keyspace.log_all(|| {
            let mut changes = vec![];
            for name in names {
                let (cursor, stripe) = self.find(name);
                let entry = stripe.find(cursor.hashed.hash, |entry| cursor.matches(entry));
                changes.extend(releases_of(
                    entry.and_then(Entry::locks).unwrap_or_default(),
                    value,
                ));
                keyspace
                    .unconfirmed
                    .collect_releases(cursor.hashed.key, value, &mut changes);
            }
            changes
        })
    }

    fn remove_logged(&mut self, name: &[u8], value: Option<&[u8]>) -> usize {
        let (cursor, stripe) = self.find(name);
        let is_selected = |lock: &Record| value.is_none_or(|value| value == lock.value());
        // These are not counted: the client would take that as proof that it has held the lock until now.
        cursor.keyspace.unconfirmed.remove(
            &cursor.keyspace.manager,
            cursor.hashed.key,
            is_selected,
        );
        let found = stripe.find_entry(cursor.hashed.hash, |entry| cursor.matches(entry));
        let Ok(mut found) = found else {
            return 0;
        };
        if found.get().locks().is_none() {
            // The others have no value of a client's.
            let is_gone = value.is_none() && cursor.keyspace.is_present(found.get());
            if is_gone {
                found.remove();
            }
            return usize::from(is_gone);
        }
        let mut count = 0;
        let has_rest = found.get_mut().retain(|lock| {
            let is_selected = is_selected(lock);
            if is_selected && cursor.keyspace.release(cursor.hashed.key, lock) {
                count += 1;
            }
            !is_selected
        });
        if !has_rest {
            found.remove();
        }
        count
    }

    /// Makes the lock of the client with that value last for exactly `ttl` from now, or without a TTL. False if it has
    /// none.
    pub(crate) fn set_ttl(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<bool, LockError> {
        Ok(self.set_ttls(&[(name, value)], ttl)? == 1)
    }

    /// Sets the TTL of several locks, or of none if that can't be stored. The number of locks that exist.
    pub(crate) fn set_ttls(
        &mut self,
        locks: &[(&[u8], &[u8])],
        ttl: Option<Duration>,
    ) -> Result<usize, LockError> {
        let keyspace = self.keyspace;
        if !locks.iter().any(|lock| self.lock(*lock).is_some()) {
            return Ok(0);
        }
        keyspace.record_ttl(ttl)?;
        let deadline = ttl.map(|ttl| keyspace.now() + ttl);
        // The journal must not show a lock that can expire: its release is logged before the change, its grant after.
        if deadline.is_some() {
            keyspace.log_all(|| {
                let end = |lock: &_| {
                    self.lock(*lock)
                        .filter(|it| it.deadline().is_none())
                        .map(|it| release_of(it))
                };
                locks.iter().filter_map(end).collect()
            })?;
        }
        let (length, mut changed) = (lease_ttl(ttl), SmallVec::<[_; 1]>::new());
        let minimum = keyspace.min_deadline(length);
        for &(name, value) in locks {
            let key = self.key(name);
            let Some(lock) = self.lock((name, value)) else {
                continue;
            };
            let is_longer =
                |was| deadline.is_none_or(|deadline| millis_up(deadline) >= millis_up(was));
            let end = if lock.deadline().is_some_and(is_longer) {
                keyspace.manager.renew(key, lock.token(), length)
            } else {
                keyspace.manager.set_ttl(key, lock.token(), length)
            };
            let Ok(end) = end else { continue };
            check_deadline(minimum, || end)?;
            if deadline.is_some() {
                lock.set_deadline(deadline);
                keyspace.watches.touch(key);
            }
            changed.push((name, value));
        }
        if deadline.is_none() {
            self.persist(&changed)?;
        }
        Ok(changed.len())
    }

    /// Removes the TTLs of locks whose leases were renewed for that.
    fn persist(&mut self, locks: &[(&[u8], &[u8])]) -> io::Result<()> {
        let keyspace = self.keyspace;
        let logged = keyspace.log_all(|| {
            let grant = |lock: &_| {
                let lock = self.lock(*lock).filter(|it| it.deadline().is_some())?;
                Some(Change::Taken(to_saved(lock)))
            };
            locks.iter().filter_map(grant).collect()
        });
        if logged.is_err() {
            for of_one_name in locks.chunk_by(|one, other| one.0 == other.0) {
                self.reset_deadlines(of_one_name[0].0);
            }
            return logged;
        }
        for &(name, value) in locks {
            if let Some(lock) = self.lock((name, value)) {
                lock.set_deadline(None);
                self.touch(name);
            }
        }
        Ok(())
    }

    /// The lock with that name and value.
    fn lock(&mut self, (name, value): (&[u8], &[u8])) -> Option<&mut Record> {
        let mut locks = self.entry(name)?.locks_mut()?.iter_mut();
        locks.find(|lock| lock.value() == value)
    }

    /// Sets the TTL for all holders, or of a value that is no lock. False if the name is free.
    pub(crate) fn set_ttl_of_all(
        &mut self,
        name: &[u8],
        ttl: Option<Duration>,
    ) -> Result<bool, LockError> {
        let Ok(held) = self.holders(name) else {
            let deadline = ttl.map(|ttl| self.keyspace.now() + ttl);
            if let Some(Entry::Boxed(boxed)) = self.entry(name) {
                boxed.deadline = deadline;
            }
            self.touch(name);
            return Ok(true);
        };
        let values: Vec<Vec<u8>> = held.iter().map(|held| held.value().to_vec()).collect();
        let locks: Vec<_> = values.iter().map(|value| (name, &**value)).collect();
        Ok(self.set_ttls(&locks, ttl)? > 0)
    }

    /// Resets renewed leases to the deadlines of their locks.
    pub(super) fn reset_deadlines(&mut self, name: &[u8]) {
        let (keyspace, key) = (self.keyspace, self.key(name));
        for lock in self.holders(name).unwrap_or_default() {
            match keyspace.remaining(lock.deadline()) {
                None => {}
                Some(Duration::ZERO) => _ = keyspace.release(key, lock),
                // If the lease has ended, so has the lock.
                Some(remaining) => {
                    _ = keyspace
                        .manager
                        .set_ttl(key, lock.token(), remaining.min(MAX_LEASE));
                }
            }
        }
        // Drops the records of those that were released.
        self.find(name).0.hashed.is_swept = false;
        self.entry(name);
    }

    /// Renews the lock of the client with that value, if it has the first of the `tokens`. All later ones are above the
    /// second.
    pub(crate) fn raise(
        &mut self,
        name: &[u8],
        value: &[u8],
        (token, minimum): (FencingToken, FencingToken),
        ttl: Duration,
    ) -> Result<bool, LockError> {
        let mut locks = self.holders(name).unwrap_or_default().iter();
        if !locks.any(|lock| lock.value() == value && lock.token() == token) {
            return Ok(false);
        }
        let key = self.key(name);
        self.keyspace.record_ttl(Some(ttl))?;
        let length = ttl.min(MAX_LEASE);
        let raised = self
            .keyspace
            .manager
            .renew_at_least(key, token, length, minimum);
        match raised {
            Ok(_) => self.set_ttl(name, value, Some(ttl)),
            Err(RenewError::Expired { .. } | RenewError::NeverGranted { .. }) => Ok(false),
            Err(error) => Err(LockError::Renew(error)),
        }
    }

    pub(crate) fn watch(&mut self, name: &[u8]) -> Watch {
        let holders = self.holders(name).map_or(1, <[_]>::len);
        self.keyspace.watches.watch(self.key(name), holders)
    }

    pub(crate) fn has_changed(&mut self, name: &[u8], watch: &Watch) -> bool {
        self.watch(name).differs_from(watch)
    }

    /// Tells the watches of the name about a write.
    pub(crate) fn touch(&mut self, name: &[u8]) {
        self.keyspace.watches.touch(self.key(name));
    }

    /// Adds members to a set, and returns how many are new.
    pub(crate) fn add_members(
        &mut self,
        name: &[u8],
        members: &[&[u8]],
    ) -> Result<usize, WrongType> {
        if self.entry(name).is_none() {
            let (cursor, stripe) = self.find(name);
            cursor.put_boxed(stripe, Content::Set([].into()), None);
        }
        match self.entry(name) {
            Some(Entry::Boxed(boxed)) => match &mut boxed.content {
                Content::Set(set) => {
                    let new = members
                        .iter()
                        .filter(|member| set.insert((**member).into()));
                    let new = new.count();
                    if new > 0 {
                        self.touch(name);
                    }
                    Ok(new)
                }
                _ => Err(WrongType),
            },
            _ => Err(WrongType),
        }
    }
}

fn taken(db: u32, name: &[u8], value: &[u8], mode: Mode) -> Change {
    Change::Taken(Saved {
        db,
        name: name.to_vec(),
        value: value.to_vec(),
        left: None,
        mode: mode.into(),
    })
}

/// Finds or inserts the entry of a name in its stripe.
#[derive(Debug)]
pub(super) struct Cursor<'s, 'v> {
    pub(super) keyspace: &'s Keyspace,
    pub(super) db: u32,
    pub(super) hashed: &'v mut HashedName<'s>,
}

impl Cursor<'_, '_> {
    pub(super) fn matches(&self, entry: &Entry) -> bool {
        entry.name() == (self.db, self.hashed.name)
    }

    pub(super) fn slot<'t>(&self, stripe: &'t mut Stripe) -> Slot<'t, Entry> {
        let rehash = |entry: &Entry| self.keyspace.hash_of(entry);
        stripe.entry(self.hashed.hash, |entry| self.matches(entry), rehash)
    }

    /// Drops expired locks. False if nothing is left.
    fn sweep(&self, entry: &mut Entry) -> bool {
        match entry.locks() {
            Some(_) => entry.retain(|lock| self.keyspace.is_live(self.hashed.key, lock)),
            None => self.keyspace.is_present(entry),
        }
    }

    /// Inserts a new lock. In a shared mode, the live holders stay.
    fn put(
        &self,
        slot: Slot<'_, Entry>,
        value: &[u8],
        (token, mode): (FencingToken, Mode),
        deadline: Option<Duration>,
    ) {
        let fields = Fields {
            db: self.db,
            mode,
            name: self.hashed.name,
            value,
        };
        let lock = Record::new(fields, token, deadline);
        self.keyspace.watches.touch(self.hashed.key);
        match slot {
            Slot::Vacant(slot) => {
                slot.insert(Entry::Lock(lock));
            }
            Slot::Occupied(mut found) => {
                let entry = found.get_mut();
                if mode != Mode::Exclusive && entry.locks().is_some() && self.sweep(entry) {
                    entry.share(lock);
                } else {
                    *entry = Entry::Lock(lock);
                }
            }
        }
    }

    /// Inserts a set or a signal under a free name.
    pub(super) fn put_boxed(
        &self,
        stripe: &mut Stripe,
        content: Content,
        deadline: Option<Duration>,
    ) {
        let boxed = Boxed {
            db: self.db,
            name: self.hashed.name.into(),
            content,
            deadline,
        };
        let rehash = |entry: &Entry| self.keyspace.hash_of(entry);
        stripe.insert_unique(self.hashed.hash, Entry::Boxed(Box::new(boxed)), rehash);
    }
}
