//! The entries of one stripe of a map. The caller holds the stripe's mutex.
//!
//! The only user code that runs here is a key's `eq` and `to_owned`, before anything has changed.
//! The key of an entry that goes is returned, so that the caller drops it without the mutex.

use std::borrow::Borrow;

use hashbrown::HashTable;
use hashbrown::hash_table::OccupiedEntry;

use super::entry::{Counters, Id, KeyEntry, Number, StoredValue};
use super::loads::{LoadTurn, Loads};
use crate::locks::state::{Access, Wakes};
use crate::locks::stripes::{Tokens, shrink};

/// Side by side in the table, the entries of different threads would share cache lines: calls on
/// two threads then take a third longer.
type Boxed<K, V> = Box<KeyEntry<K, V>>;

/// With its mutex, it fills one cache line.
pub(super) struct MapStripe<K, V> {
    table: HashTable<Boxed<K, V>>,
    counters: Counters,
    pub(super) loads: Loads<V>,
}

/// An entry, with the counters of its stripe.
pub(super) type Found<'e, K, V> = (&'e mut KeyEntry<K, V>, &'e mut Counters);

#[inline]
fn has_key<K: Borrow<Q>, V, Q: Eq + ?Sized>(hash: u64, key: &Q) -> impl Fn(&Boxed<K, V>) -> bool {
    move |entry| entry.id.hash == hash && entry.key.borrow() == key
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn pinned<K, V>(table: &mut HashTable<Boxed<K, V>>, id: Id) -> OccupiedEntry<'_, Boxed<K, V>> {
    match table.find_entry(id.hash, |entry| entry.id.number == id.number) {
        Ok(entry) => entry,
        Err(_) => unreachable!("an entry with a pin stays (rule 1)"),
    }
}

impl<K, V> MapStripe<K, V> {
    pub(super) fn new(tokens: Tokens) -> Self {
        Self {
            table: HashTable::new(),
            counters: Counters::new(tokens),
            loads: Loads::new(),
        }
    }

    pub(super) fn values(&self) -> usize {
        self.counters.values
    }

    pub(super) fn find<Q: Eq + ?Sized>(&self, hash: u64, key: &Q) -> Option<&KeyEntry<K, V>>
    where
        K: Borrow<Q>,
    {
        self.table.find(hash, has_key(hash, key)).map(Box::as_ref)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KeyEntry<K, V>> {
        self.table.iter().map(Box::as_ref)
    }

    /// Pins the entry of `key`. If there is none, makes one with the key that `own` returns.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn pin<Q: Eq + ?Sized>(
        &mut self,
        hash: u64,
        key: &Q,
        own: impl FnOnce(&Q) -> K,
    ) -> Found<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let entry = match self.table.find_entry(hash, has_key(hash, key)) {
            Ok(entry) => entry.into_mut(),
            Err(absent) => insert(absent.into_table(), hash, own(key)),
        };
        entry.pins += 1;
        (entry, &mut self.counters)
    }

    /// The same for a key of the caller's own, which is taken only for a new entry.
    pub(super) fn pin_own(&mut self, hash: u64, key: &mut Option<K>) -> Option<Id>
    where
        K: Eq,
    {
        let entry = match self.table.find_mut(hash, has_key(hash, key.as_ref()?)) {
            Some(entry) => entry,
            None => insert(&mut self.table, hash, key.take()?),
        };
        entry.pins += 1;
        Some(entry.id)
    }

    /// Pins each entry.
    pub(super) fn pin_all(&mut self) -> Vec<Id> {
        let mut ids = Vec::with_capacity(self.table.len());
        for entry in &mut self.table {
            entry.pins += 1;
            ids.push(entry.id);
        }
        ids
    }

    /// The entry of a caller with a pin.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn get(&mut self, id: Id) -> Found<'_, K, V> {
        (pinned(&mut self.table, id).into_mut(), &mut self.counters)
    }

    /// Takes back a pin, after the caller's `last` step. Returns the key if the entry goes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn unpin(&mut self, id: Id, last: impl FnOnce(Found<'_, K, V>)) -> Option<K> {
        let mut found = pinned(&mut self.table, id);
        let entry = found.get_mut();
        last((entry, &mut self.counters));
        entry.pins -= 1;
        if entry.pins > 0 || entry.has_value {
            return None;
        }
        let (idle, _) = found.remove();
        self.shrink();
        Some(idle.key)
    }

    /// Makes a reader of a member that holds the key with that `access` and `value`. If it has the
    /// turn, the members that have missed get the value too.
    pub(super) fn publish(
        &mut self,
        id: Id,
        member: LoadTurn,
        access: Access,
        value: &mut StoredValue<V>,
        wakes: &mut Wakes,
    ) {
        let entry = pinned(&mut self.table, id).into_mut();
        let round = self.loads.get(id);
        match access {
            Access::Read => {}
            Access::Write if round.is_evicted() => {
                entry.downgrade(None, &mut self.counters, wakes);
            }
            Access::Write => {
                *value = entry.downgrade(value.take().into_own(), &mut self.counters, wakes);
            }
        }
        round.publish(member, wakes, || {
            entry.state.add_reader();
            value.share()
        });
    }

    /// Moves out the entries without a pin, which all have a value, and evicts the running loads.
    pub(super) fn drain_into(&mut self, drained: &mut Vec<Boxed<K, V>>) {
        self.loads.evict();
        let before = drained.len();
        drained.extend(self.table.extract_if(|entry| entry.pins == 0));
        self.counters.values -= drained.len() - before;
        self.shrink();
    }

    #[inline]
    fn shrink(&mut self) {
        shrink(&mut self.table, |entry| entry.id.hash);
    }
}

#[inline]
fn insert<K, V>(table: &mut HashTable<Boxed<K, V>>, hash: u64, key: K) -> &mut Boxed<K, V> {
    let number = Number::unique();
    let entry = Box::new(KeyEntry::new(Id { hash, number }, key));
    let inserted = table.insert_unique(hash, entry, |entry| entry.id.hash);
    inserted.into_mut()
}
