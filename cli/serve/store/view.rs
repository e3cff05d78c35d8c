//! What one command does with the locks that it names.

use std::io;
use std::time::Duration;

use hashbrown::hash_table::Entry as Slot;
use parking_lot::MutexGuard;
use smallvec::SmallVec;
use tenure::{FencingToken, Key, Mode, OwnerId, RenewError};

use super::record::{Content, Entry, Record, Text};
use super::{
    ENDLESS, Refused, Shard, Store, WrongType, check, ends_of, gone, lease_length, saved_of,
};
use crate::serve::durable::{Change, Saved, millis_up};

/// The part of the store that one command works with. It is locked until the command has ended.
#[derive(Debug)]
pub(in crate::serve) struct View<'s> {
    pub(super) store: &'s Store,
    db: u32,
    shards: SmallVec<[(usize, MutexGuard<'s, Shard>); 1]>,
    names: SmallVec<[Named<'s>; 1]>,
}

/// A name of the command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Named<'s> {
    name: &'s [u8],
    pub(super) key: Key,
    pub(super) hash: u64,
    /// The command has looked which locks are over. For it, no others end.
    is_swept: bool,
}

impl Store {
    fn named<'s>(&self, db: u32, name: &'s [u8]) -> Named<'s> {
        let key = self.key(db, name);
        Named {
            name,
            key,
            hash: self.hash(key),
            is_swept: false,
        }
    }

    /// Locks what a command needs that has these names.
    pub(in crate::serve) fn at<'s>(
        &'s self,
        db: u32,
        names: impl Iterator<Item = &'s [u8]>,
    ) -> View<'s> {
        let names: SmallVec<[_; 1]> = names.map(|name| self.named(db, name)).collect();
        let mut shards: SmallVec<[usize; 8]> =
            names.iter().map(|it| Self::shard_of(it.hash)).collect();

        // In one order, so that no two commands wait for each other.
        shards.sort_unstable();
        shards.dedup();
        let lock = |at: usize| (at, self.shards[at].lock());
        View {
            store: self,
            db,
            shards: shards.into_iter().map(lock).collect(),
            names,
        }
    }

    /// The same with one name, as most commands have.
    pub(in crate::serve) fn at_one<'s>(&'s self, db: u32, name: &'s [u8]) -> View<'s> {
        let name = self.named(db, name);
        let shard = Self::shard_of(name.hash);
        let mut view = View {
            store: self,
            db,
            shards: SmallVec::new(),
            names: SmallVec::new(),
        };
        view.shards.push((shard, self.shards[shard].lock()));
        view.names.push(name);
        view
    }
}

impl<'s> View<'s> {
    /// The place of a name, and the shard that it is in.
    pub(super) fn find(&mut self, name: &[u8]) -> (Place<'s, '_>, &mut Shard) {
        let same = |known: &&mut Named<'_>| std::ptr::eq(known.name, name) || known.name == name;
        let named = self.names.iter_mut().find(same);
        let named = named.expect("a command says its names first");
        let wanted = Store::shard_of(named.hash);
        let shard = self.shards.iter_mut().find(|shard| shard.0 == wanted);
        let shard = &mut shard.expect("and locks their shards").1;
        let place = Place {
            store: self.store,
            db: self.db,
            named,
        };
        (place, shard)
    }

    /// What the manager knows the name by.
    pub(in crate::serve) fn key(&mut self, name: &[u8]) -> Key {
        self.find(name).0.named.key
    }

    /// Those who have the lock; none if it is free.
    pub(in crate::serve) fn holders(&mut self, name: &[u8]) -> Result<&[Record], WrongType> {
        match self.entry(name) {
            None => Ok(&[]),
            Some(entry) => entry.locks().ok_or(WrongType),
        }
    }

    /// What stands under the name, without the locks that are over.
    pub(super) fn entry(&mut self, name: &[u8]) -> Option<&mut Entry> {
        let (place, shard) = self.find(name);
        let mut found = shard
            .find_entry(place.named.hash, |entry| place.is_of(entry))
            .ok()?;
        if !place.named.is_swept {
            place.named.is_swept = true;
            if !place.sweep(found.get_mut()) {
                found.remove();
                return None;
            }
        }
        Some(found.into_mut())
    }

    /// The one that counts for clients that know of no more than one.
    pub(in crate::serve) fn first(&mut self, name: &[u8]) -> Result<Option<&Record>, WrongType> {
        Ok(self.holders(name)?.first())
    }

    pub(in crate::serve) fn exists(&mut self, name: &[u8]) -> bool {
        self.entry(name).is_some()
    }

    /// Whether the name shows no lock, although a client may hold it by a grant from before a crash.
    pub(in crate::serve) fn is_in_doubt(&mut self, name: &[u8]) -> bool {
        self.holders(name).unwrap_or_default().is_empty() && self.store.is_in_doubt(self.key(name))
    }

    /// How many milliseconds the name's value lasts, rounded down. `None` if it has no TTL, or is not there.
    pub(in crate::serve) fn left(&mut self, name: &[u8]) -> Option<i64> {
        let ends = match &*self.entry(name)? {
            Entry::Rare(rare) if rare.ends.is_some() => rare.ends,
            entry => entry
                .locks()?
                .iter()
                .map(Record::ends)
                .max_by_key(|ends| (ends.is_none(), *ends))?,
        };
        Some(i64::try_from(self.store.left(ends)?.as_millis()).unwrap_or(i64::MAX))
    }

    /// Grants a lock, to a client that does not wait.
    pub(in crate::serve) fn grant(
        &mut self,
        name: &[u8],
        value: &[u8],
        owner: OwnerId,
        ttl: Option<Duration>,
        mode: Mode,
    ) -> Result<FencingToken, Refused> {
        self.store.cover(ttl)?;
        let (place, shard) = self.find(name);
        let slot = place.slot(shard);
        if let Slot::Occupied(found) = &slot
            && found.get().locks().is_none()
            && place.store.is_there(found.get())
        {
            return Err(Refused::Held);
        }
        let (locks, key) = (&place.store.locks, place.named.key);
        let length = lease_length(ttl);
        let until = place.store.least_end(length);
        let lease = if mode == Mode::Exclusive {
            locks.try_acquire(key, owner, length)?
        } else {
            locks.acquire(key, owner, length).mode(mode).try_now()?
        };
        // If one of these fails, the lease ends with its guard.
        check(until, || lease.deadline())?;
        if ttl.is_none() {
            place.store.note(|| taken(place.db, name, value, mode))?;
        }
        let ends = ttl.map(|ttl| place.store.now() + ttl);
        let token = lease.detach();
        place.put(slot, value, (token, mode), ends);
        Ok(token)
    }

    /// Takes over a lease.
    pub(super) fn insert(
        &mut self,
        name: &[u8],
        value: &[u8],
        lease: (FencingToken, Mode),
        ends: Option<Duration>,
    ) {
        let (place, shard) = self.find(name);
        place.put(place.slot(shard), value, lease, ends);
    }

    /// Grants a lock, and ends those of all who have it.
    pub(in crate::serve) fn replace(
        &mut self,
        name: &[u8],
        value: &[u8],
        owner: OwnerId,
        ttl: Option<Duration>,
    ) -> Result<FencingToken, Refused> {
        self.store.cover(ttl)?;
        let length = lease_length(ttl);
        self.store.check_authority(length)?;
        let (place, shard) = self.find(name);
        let store = place.store;
        let old = shard.find(place.named.hash, |entry| place.is_of(entry));
        if ttl.is_none() {
            // This ends the old locks, too, for those who read it. With two records, a crash could come between them.
            store.note(|| taken(place.db, name, value, Mode::Exclusive))?;
        } else {
            let old = old.and_then(Entry::locks).unwrap_or_default();
            store.note_all(|| ends_of(old, None).collect())?;
        }
        let lease = match store.locks.replace(place.named.key, owner, length) {
            Ok(lease) => lease,
            Err(error) => {
                self.take_back(name, value, ttl)?;
                return Err(error.into());
            }
        };
        let ends = ttl.map(|ttl| store.now() + ttl);
        let token = lease.detach();
        place.put(place.slot(shard), value, (token, Mode::Exclusive), ends);
        Ok(token)
    }

    /// Notes what is the case, after a change that was noted and has failed.
    fn take_back(&mut self, name: &[u8], value: &[u8], ttl: Option<Duration>) -> io::Result<()> {
        let (store, db) = (self.store, self.db);
        if ttl.is_none() {
            store.note(|| Change::Gone {
                db,
                name: name.to_vec(),
                value: value.to_vec(),
            })?;
        }
        self.find(name).0.named.is_swept = false;
        let left = self.holders(name).unwrap_or_default().iter();
        for lock in left.filter(|lock| lock.ends().is_none()) {
            store.note(|| Change::Taken(saved_of(lock)))?;
        }
        Ok(())
    }

    /// Takes away the lock of the client with that value, or of all. The number of holders that have lost it.
    pub(in crate::serve) fn remove(
        &mut self,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<usize, Refused> {
        self.note_ends(&[name], value)?;
        Ok(self.remove_noted(name, value))
    }

    /// The same for all these names, or after an error for none. The number of names that have lost a holder.
    pub(in crate::serve) fn remove_all(
        &mut self,
        names: &[&[u8]],
        value: Option<&[u8]>,
    ) -> Result<i64, Refused> {
        self.note_ends(names, value)?;
        Ok(names
            .iter()
            .map(|name| i64::from(self.remove_noted(name, value) > 0))
            .sum())
    }

    fn note_ends(&mut self, names: &[&[u8]], value: Option<&[u8]>) -> io::Result<()> {
        let store = self.store;
        store.note_all(|| {
            let mut changes = vec![];
            for name in names {
                let (place, shard) = self.find(name);
                let entry = shard.find(place.named.hash, |entry| place.is_of(entry));
                changes.extend(ends_of(
                    entry.and_then(Entry::locks).unwrap_or_default(),
                    value,
                ));
                store.unconfirmed_ends(place.named.key, value, &mut changes);
            }
            changes
        })
    }

    fn remove_noted(&mut self, name: &[u8], value: Option<&[u8]>) -> usize {
        let (place, shard) = self.find(name);
        let is_meant = |lock: &Record| value.is_none_or(|value| value == lock.value());
        // These are not counted: the client would take that as proof that it has held the lock until now.
        place.store.end_unconfirmed(place.named.key, is_meant);
        let found = shard.find_entry(place.named.hash, |entry| place.is_of(entry));
        let Ok(mut found) = found else {
            return 0;
        };
        if found.get().locks().is_none() {
            // The others have no value of a client's.
            let is_gone = value.is_none() && place.store.is_there(found.get());
            if is_gone {
                found.remove();
            }
            return usize::from(is_gone);
        }
        let mut count = 0;
        let is_left = found.get_mut().retain(|lock| {
            let is_meant = is_meant(lock);
            if is_meant && place.store.release(place.named.key, lock) {
                count += 1;
            }
            !is_meant
        });
        if !is_left {
            found.remove();
        }
        count
    }

    /// Makes the lock of the client with that value last for exactly `ttl` from now, or without a TTL. False if it has
    /// none.
    pub(in crate::serve) fn set_ttl(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<bool, Refused> {
        Ok(self.set_ttls(&[(name, value)], ttl)? == 1)
    }

    /// The same for several names and values, or for none if that can't be stored. The number of locks that are there.
    pub(in crate::serve) fn set_ttls(
        &mut self,
        locks: &[(&[u8], &[u8])],
        ttl: Option<Duration>,
    ) -> Result<usize, Refused> {
        let store = self.store;
        if !locks.iter().any(|lock| self.lock(*lock).is_some()) {
            return Ok(0);
        }
        store.cover(ttl)?;
        let ends = ttl.map(|ttl| store.now() + ttl);
        // The journal must not show a lock that can expire: its end is noted before the change, its beginning after.
        if ends.is_some() {
            store.note_all(|| {
                let end = |lock: &_| {
                    self.lock(*lock)
                        .filter(|it| it.ends().is_none())
                        .map(|it| gone(it))
                };
                locks.iter().filter_map(end).collect()
            })?;
        }
        let (length, mut changed) = (lease_length(ttl), SmallVec::<[_; 1]>::new());
        let least = store.least_end(length);
        for &(name, value) in locks {
            let key = self.key(name);
            let Some(lock) = self.lock((name, value)) else {
                continue;
            };
            let is_longer = |was| ends.is_none_or(|ends| millis_up(ends) >= millis_up(was));
            let end = if lock.ends().is_some_and(is_longer) {
                store.locks.renew(key, lock.token(), length)
            } else {
                store.locks.set_ttl(key, lock.token(), length)
            };
            let Ok(end) = end else { continue };
            check(least, || end)?;
            if ends.is_some() {
                lock.set_ends(ends);
                store.watches.touch(key);
            }
            changed.push((name, value));
        }
        if ends.is_none() {
            self.make_endless(&changed)?;
        }
        Ok(changed.len())
    }

    /// Takes the TTLs off locks whose leases were prolonged for that.
    fn make_endless(&mut self, locks: &[(&[u8], &[u8])]) -> io::Result<()> {
        let store = self.store;
        let noted = store.note_all(|| {
            let beginning = |lock: &_| {
                let lock = self.lock(*lock).filter(|it| it.ends().is_some())?;
                Some(Change::Taken(saved_of(lock)))
            };
            locks.iter().filter_map(beginning).collect()
        });
        if noted.is_err() {
            for of_one_name in locks.chunk_by(|one, other| one.0 == other.0) {
                self.fit_leases(of_one_name[0].0);
            }
            return noted;
        }
        for &(name, value) in locks {
            if let Some(lock) = self.lock((name, value)) {
                lock.set_ends(None);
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

    /// The same for all holders, or for a value that is no lock. False if the name is free.
    pub(in crate::serve) fn set_ttl_of_all(
        &mut self,
        name: &[u8],
        ttl: Option<Duration>,
    ) -> Result<bool, Refused> {
        let Ok(held) = self.holders(name) else {
            let ends = ttl.map(|ttl| self.store.now() + ttl);
            if let Some(Entry::Rare(rare)) = self.entry(name) {
                rare.ends = ends;
            }
            self.touch(name);
            return Ok(true);
        };
        let values: Vec<Vec<u8>> = held.iter().map(|held| held.value().to_vec()).collect();
        let locks: Vec<_> = values.iter().map(|value| (name, &**value)).collect();
        Ok(self.set_ttls(&locks, ttl)? > 0)
    }

    /// Makes leases that were prolonged end at the deadlines of their locks again.
    pub(super) fn fit_leases(&mut self, name: &[u8]) {
        let (store, key) = (self.store, self.key(name));
        for lock in self.holders(name).unwrap_or_default() {
            match store.left(lock.ends()) {
                None => {}
                Some(Duration::ZERO) => _ = store.release(key, lock),
                // If the lease is over, so is the lock.
                Some(left) => _ = store.locks.set_ttl(key, lock.token(), left.min(ENDLESS)),
            }
        }
        // Drops the records of those that were released.
        self.find(name).0.named.is_swept = false;
        self.entry(name);
    }

    /// Renews the lock of the client with that value, if it has the first of the `tokens`. All later ones are above the
    /// second.
    pub(in crate::serve) fn raise(
        &mut self,
        name: &[u8],
        value: &[u8],
        (token, least): (FencingToken, FencingToken),
        ttl: Duration,
    ) -> Result<bool, Refused> {
        let mut locks = self.holders(name).unwrap_or_default().iter();
        if !locks.any(|lock| lock.value() == value && lock.token() == token) {
            return Ok(false);
        }
        let key = self.key(name);
        self.store.cover(Some(ttl))?;
        let length = ttl.min(ENDLESS);
        let raised = self.store.locks.renew_at_least(key, token, length, least);
        match raised {
            Ok(_) => self.set_ttl(name, value, Some(ttl)),
            Err(RenewError::Expired { .. } | RenewError::NeverGranted { .. }) => Ok(false),
            Err(error) => Err(Refused::Renew(error)),
        }
    }

    /// Adds members to a set, and returns how many are new.
    pub(in crate::serve) fn add_members(
        &mut self,
        name: &[u8],
        members: &[&[u8]],
    ) -> Result<usize, WrongType> {
        if self.entry(name).is_none() {
            let (place, shard) = self.find(name);
            place.put_rare(shard, Content::Set([].into()), None);
        }
        match self.entry(name) {
            Some(Entry::Rare(rare)) => match &mut rare.content {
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

/// Where the entry of a name is, or would be.
#[derive(Debug)]
pub(super) struct Place<'s, 'v> {
    pub(super) store: &'s Store,
    pub(super) db: u32,
    pub(super) named: &'v mut Named<'s>,
}

impl Place<'_, '_> {
    pub(super) fn is_of(&self, entry: &Entry) -> bool {
        entry.name() == (self.db, self.named.name)
    }

    pub(super) fn slot<'t>(&self, shard: &'t mut Shard) -> Slot<'t, Entry> {
        let rehash = |entry: &Entry| self.store.hash_of(entry);
        shard.entry(self.named.hash, |entry| self.is_of(entry), rehash)
    }

    /// Drops the locks that are over. False if nothing is left.
    fn sweep(&self, entry: &mut Entry) -> bool {
        match entry.locks() {
            Some(_) => entry.retain(|lock| self.store.is_live(self.named.key, lock)),
            None => self.store.is_there(entry),
        }
    }

    /// Puts a new lock there. Others that are live share it.
    fn put(
        &self,
        slot: Slot<'_, Entry>,
        value: &[u8],
        (token, mode): (FencingToken, Mode),
        ends: Option<Duration>,
    ) {
        let text = Text {
            db: self.db,
            mode,
            name: self.named.name,
            value,
        };
        let lock = Record::new(text, token, ends);
        self.store.watches.touch(self.named.key);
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

    /// Puts something else there, where nothing is.
    pub(super) fn put_rare(&self, shard: &mut Shard, content: Content, ends: Option<Duration>) {
        let rare = super::record::Rare {
            db: self.db,
            name: self.named.name.into(),
            content,
            ends,
        };
        let rehash = |entry: &Entry| self.store.hash_of(entry);
        shard.insert_unique(self.named.hash, Entry::Rare(Box::new(rare)), rehash);
    }
}
