//! The keys and values of one stripe of a map. The caller holds the stripe's mutex.
//!
//! The only user code that runs here is a key's `eq` and `to_owned`, before anything has changed.
//! An entry that goes is returned, so that the caller drops it after it has unlocked the mutex.

use std::borrow::Borrow;
use std::mem;

use hashbrown::HashTable;
use hashbrown::hash_table::OccupiedEntry;

use super::STRIPES;
use crate::locks::Access;
use crate::sync::Arc;
use crate::types::{FencingToken, Key, Token};

/// A table of more buckets shrinks when it is nearly empty.
const KEPT_BUCKETS: usize = 8;
/// It shrinks when it is filled to less than this part.
const FILLED: usize = 8;

/// Names an entry without its key. The order is that in which a call locks several keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id {
    pub(super) hash: u64,
    /// No other entry of the map ever has it.
    number: u64,
}

impl Id {
    /// The key of the entry's lock.
    #[inline]
    pub(super) fn lock(self) -> Key {
        Key::from_raw(self.number.into())
    }

    /// The key of the lock by which callers take turns to load the entry's value.
    pub(super) fn loaders(self) -> Key {
        Key::from_raw(1 << u64::BITS | u128::from(self.number))
    }
}

/// A key's value, in the form that its last holder has needed.
pub(super) enum Value<V> {
    Own(Option<V>),
    /// Never `None`.
    Shared(Arc<Option<V>>),
}

impl<V> Default for Value<V> {
    fn default() -> Self {
        Self::Own(None)
    }
}

impl<V> Value<V> {
    #[inline]
    pub(super) fn into_own(self) -> Option<V> {
        match self {
            Self::Own(value) => value,
            Self::Shared(value) => Arc::into_inner(value).expect("readers have let go (rule 3)"),
        }
    }

    #[inline]
    fn share(&mut self) -> Self {
        if let Self::Own(value @ Some(_)) = self {
            *self = Self::Shared(Arc::new(value.take()));
        }
        match self {
            Self::Own(_) => Self::Own(None),
            Self::Shared(value) => Self::Shared(Arc::clone(value)),
        }
    }

    fn has_readers(&self) -> bool {
        matches!(self, Self::Shared(value) if Arc::strong_count(value) > 1)
    }
}

pub(super) struct Entry<K, V> {
    id: Id,
    pub(super) key: K,
    /// Empty while a writer has the value.
    pub(super) value: Value<V>,
    /// As the last writer has left the key.
    has_value: bool,
    pins: usize,
}

/// What a new holder gets from its entry.
pub(super) struct Loan<V> {
    pub(super) token: FencingToken,
    /// While this is `Own`, the holder has a pin.
    pub(super) value: Value<V>,
}

/// The answer of [`Entries::enter`].
pub(super) enum Entered<T, V> {
    Pinned,
    Locked(T, Loan<V>),
}

pub(super) struct Entries<K, V> {
    table: HashTable<Entry<K, V>>,
    /// The number of entries with `has_value`.
    values: usize,
    /// The number of the newest entry. Its remainder is the index of the stripe.
    number: u64,
    token: Token,
}

impl<K, V> Entry<K, V> {
    /// Turns a pin into a loan. The caller holds the entry's lock.
    #[inline]
    fn lend(&mut self, access: Access, last: &mut Token) -> Loan<V> {
        let value = match access {
            Access::Write => Value::Own(mem::take(&mut self.value).into_own()),
            Access::Read => self.share(),
        };
        last.0 += 1;
        let token = FencingToken::granted(*last);
        Loan { token, value }
    }

    /// A reader of a value needs no pin (rule 1), and so no mutex for its release.
    #[inline]
    fn share(&mut self) -> Value<V> {
        self.pins -= usize::from(self.has_value);
        self.value.share()
    }

    #[inline]
    fn store(&mut self, value: Option<V>, values: &mut usize) {
        *values = *values + usize::from(value.is_some()) - usize::from(self.has_value);
        self.has_value = value.is_some();
        // The writer has left nothing to drop.
        mem::forget(mem::replace(&mut self.value, Value::Own(value)));
    }

    #[inline]
    fn is<Q: Eq + ?Sized>(&self, hash: u64, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.id.hash == hash && self.key.borrow() == key
    }
}

#[inline]
fn pinned<K, V>(table: &mut HashTable<Entry<K, V>>, id: Id) -> OccupiedEntry<'_, Entry<K, V>> {
    match table.find_entry(id.hash, |entry| entry.id.number == id.number) {
        Ok(entry) => entry,
        Err(_) => unreachable!("an entry with a pin stays (rule 1)"),
    }
}

impl<K, V> Entries<K, V> {
    pub(super) fn new(stripe: usize) -> Self {
        Self {
            table: HashTable::new(),
            values: 0,
            number: stripe as u64,
            token: Token::NONE,
        }
    }

    pub(super) fn values(&self) -> usize {
        self.values
    }

    /// The id of the key's entry, and whether the key has a value.
    pub(super) fn find<Q: Eq + ?Sized>(&self, hash: u64, key: &Q) -> Option<(Id, bool)>
    where
        K: Borrow<Q>,
    {
        let entry = self.table.find(hash, |entry| entry.is(hash, key))?;
        Some((entry.id, entry.has_value))
    }

    /// The keys that have a value.
    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        let entries = self.table.iter().filter(|entry| entry.has_value);
        entries.map(|entry| &entry.key)
    }

    /// Pins the key's entry, which is made if there is none. If it had no pin, `lock` may lock it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn enter<Q: Eq + ?Sized, T>(
        &mut self,
        hash: u64,
        key: &Q,
        own: impl FnOnce(&Q) -> K,
        access: Access,
        lock: impl FnOnce(Id) -> Option<T>,
    ) -> (Id, Entered<T, V>)
    where
        K: Borrow<Q>,
    {
        let entry = match self.table.find_mut(hash, |entry| entry.is(hash, key)) {
            Some(entry) => entry,
            None => Self::insert(&mut self.table, &mut self.number, hash, own(key)),
        };
        entry.pins += 1;
        if entry.pins == 1
            && let Some(held) = lock(entry.id)
        {
            let loan = entry.lend(access, &mut self.token);
            return (entry.id, Entered::Locked(held, loan));
        }
        (entry.id, Entered::Pinned)
    }

    /// Pins the key's entry. It takes the key only if it has to make that.
    pub(super) fn pin(&mut self, hash: u64, key: &mut Option<K>) -> Option<Id>
    where
        K: Eq,
    {
        let wanted = key.as_ref()?;
        let entry = match self.table.find_mut(hash, |entry| entry.is(hash, wanted)) {
            Some(entry) => entry,
            None => Self::insert(&mut self.table, &mut self.number, hash, key.take()?),
        };
        entry.pins += 1;
        Some(entry.id)
    }

    #[inline]
    fn insert<'e>(
        table: &'e mut HashTable<Entry<K, V>>,
        last: &mut u64,
        hash: u64,
        key: K,
    ) -> &'e mut Entry<K, V> {
        *last += STRIPES as u64;
        let number = *last;
        let entry = Entry {
            id: Id { hash, number },
            key,
            value: Value::default(),
            has_value: false,
            pins: 0,
        };
        let inserted = table.insert_unique(hash, entry, |entry| entry.id.hash);
        inserted.into_mut()
    }

    /// Turns a pin into a loan. The caller holds the entry's lock.
    #[inline]
    pub(super) fn lend(&mut self, id: Id, access: Access) -> Loan<V> {
        let entry = pinned(&mut self.table, id).into_mut();
        entry.lend(access, &mut self.token)
    }

    /// Takes a writer's value back, and returns that of a reader.
    pub(super) fn downgrade(&mut self, id: Id, value: Option<V>) -> Value<V> {
        let entry = pinned(&mut self.table, id).into_mut();
        entry.store(value, &mut self.values);
        entry.share()
    }

    /// Takes back a pin, and the value if the caller was the writer.
    #[inline]
    pub(super) fn unpin(&mut self, id: Id, written: Option<&mut Option<V>>) -> Option<K> {
        let mut found = pinned(&mut self.table, id);
        let entry = found.get_mut();
        if let Some(value) = written {
            entry.store(value.take(), &mut self.values);
        }
        entry.pins -= 1;
        if entry.pins > 0 || entry.has_value {
            return None;
        }
        let (idle, _) = found.remove();
        self.shrink();
        Some(idle.key)
    }

    /// Moves out the entries that have neither a pin nor a reader. All of them have a value.
    pub(super) fn drain_into(&mut self, drained: &mut Vec<Entry<K, V>>) {
        let before = drained.len();
        let is_idle = |entry: &mut Entry<K, V>| entry.pins == 0 && !entry.value.has_readers();
        drained.extend(self.table.extract_if(is_idle));
        self.values -= drained.len() - before;
        self.shrink();
    }

    #[inline]
    fn shrink(&mut self) {
        let (len, buckets) = (self.table.len(), self.table.num_buckets());
        if buckets > KEPT_BUCKETS && len < buckets / FILLED {
            self.table.shrink_to(2 * len, |entry| entry.id.hash);
        }
    }
}
