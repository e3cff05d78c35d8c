//! A value behind the lock of each key: [`LockMap`], with its futures and guards.

mod all;
mod claim;
mod entries;
mod entry;
mod one;

use std::borrow::Borrow;
use std::fmt;
use std::hash::Hash;
use std::sync::OnceLock;

pub use self::all::{LockAll, MultiGuard};
use self::claim::{Claim, Wanted};
use self::entries::Entries;
use self::entry::{Entry, Id};
pub use self::one::{Guard, Loaded, Lock, ReadGuard, ReadLock, WriteGuard, WriteLock};
use super::Locks;
use super::state::{Access, Usage};
use super::stripes::{self, Stripes};
use crate::sync::Arc;
use crate::types::{HashSeed, Key, Token, token_of_now};

/// A borrowed form of `K` from which a [`LockMap`] can make a key of its own.
///
/// This is `K` itself if that is `Clone`, `str` for a `String` or an `Arc<str>`, `Path` for a
/// `PathBuf`, and so on. For other keys, see [`LockMap::write_key`].
pub trait KeyRef<K>: Hash + Eq {
    /// Returns an equal key.
    fn to_map_key(&self) -> K;
}

impl<K: Borrow<Q>, Q: Hash + Eq + ToOwned<Owned: Into<K>> + ?Sized> KeyRef<K> for Q {
    #[inline]
    fn to_map_key(&self) -> K {
        self.to_owned().into()
    }
}

/// A map with a reader-writer lock for each key, also for a key without a value.
///
/// A [guard](Guard) dereferences to its key's value as an `Option<V>`, and may be held across an
/// `.await`. Callers wait as they do for [`Locks`]: fairly, on any runtime, and
/// without a thread. But keys are compared, so unequal keys never share a lock, whatever their
/// `Hash`. A free key without a value takes no memory.
///
/// Clones share the keys and values. The map, its futures and its guards are `Send` and `Sync` if
/// `K` and `V` are both. A write guard moves the value out and back, so put a large one in a `Box`.
///
/// Each call and each release takes one of 64 mutexes for a moment. The `eq` and `clone` of a key,
/// and the `clone` of a waker, run under that mutex, and must not call the map. Other code of yours
/// may, such as the `drop` of a key or a value. A panic in any of them leaves the map intact.
///
/// Coming from the crate `lockable`: its `value` is `as_ref` here, `remove` is `take`, and `insert`
/// is `replace`. The `insert` of an `Option` drops the old value.
///
/// # Examples
///
/// ```
/// use tenure::LockMap;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let visits = LockMap::<String, u64>::new();
/// *visits.write("home").await.get_or_insert(0) += 1;
/// assert_eq!(*visits.read("home").await, Some(1));
/// assert_eq!(visits.write("home").await.take(), Some(1));
/// assert!(visits.is_empty());
/// # }
/// ```
pub struct LockMap<K, V> {
    shared: Arc<Shared<K, V>>,
}

struct Shared<K, V> {
    entries: stripes::Shared<Entries<K, V>>,
    /// By these locks, callers take turns to load an entry's value. Allocated for the first load.
    turns: OnceLock<Locks<Id>>,
}

/// A key without a value, and the turn to load that.
struct Vacancy<'m, K, V> {
    writing: WriteGuard<'m, K, V>,
    _turn: super::Guard<'m>,
}

impl<'m, K, V> Vacancy<'m, K, V> {
    fn fill(mut self, value: V) -> Loaded<'m, K, V> {
        *self.writing = Some(value);
        Loaded(self.writing.downgrade())
    }
}

impl<K, V> LockMap<K, V> {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self::above(HashSeed::random(), token_of_now())
    }

    /// Creates an empty map with a fixed seed, for [simulations](super::Locks::with_seed).
    #[must_use]
    pub fn with_seed(seed: HashSeed) -> Self {
        Self::above(seed, Token::NONE)
    }

    fn above(seed: HashSeed, floor: Token) -> Self {
        let shared = Arc::new(Shared {
            entries: stripes::Shared::new(seed, floor, Entries::new),
            turns: OnceLock::new(),
        });
        Self { shared }
    }

    /// Returns the number of keys that have a value. It waits for no lock: a writer's change counts
    /// once its guard is dropped or downgraded.
    #[must_use]
    pub fn len(&self) -> usize {
        self.stripes().each().map(|entries| entries.values()).sum()
    }

    /// Returns `true` if no key has a value, even if some are [in use](Self::keys_in_use).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the keys that [`len`](Self::len) counts, in no order. Lock one after the other to
    /// visit or evict their values.
    #[must_use]
    pub fn keys(&self) -> Vec<K>
    where
        K: Clone,
    {
        self.keys_of(|entry| entry.has_value)
    }

    /// Returns the keys that have a guard or a waiter, with a value or without, in no order. An
    /// owned future, or one that has taken its key, counts from its creation.
    #[must_use]
    pub fn keys_in_use(&self) -> Vec<K>
    where
        K: Clone,
    {
        self.keys_of(|entry| entry.pins > 0)
    }

    fn keys_of(&self, is_selected: fn(&Entry<K, V>) -> bool) -> Vec<K>
    where
        K: Clone,
    {
        let mut keys = Vec::new();
        for entries in self.stripes().each() {
            let selected = entries.iter().filter(|entry| is_selected(entry));
            keys.extend(selected.map(|entry| entry.key.clone()));
        }
        keys
    }

    /// Removes the values, and returns them with their keys, in no order. It skips the
    /// [keys in use](Self::keys_in_use). To get all values at a shutdown, start no new calls, and
    /// wait until there are none. One round is not enough: a future may join its queue later.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() {
    /// # let map = tenure::LockMap::<u64, &str>::new();
    /// let mut guard = map.write_owned(&7).await;
    /// tokio::spawn(async move { *guard = Some("late") });
    /// while let keys @ [_, ..] = &map.keys_in_use()[..] {
    ///     for key in keys {
    ///         drop(map.write(key).await);
    ///     }
    ///     tokio::task::yield_now().await;
    /// }
    /// assert_eq!(map.drain(), [(7, "late")]);
    /// # }
    /// ```
    #[must_use = "the values are dropped otherwise"]
    pub fn drain(&self) -> Vec<(K, V)> {
        let mut entries = Vec::new();
        for mut stripe in self.stripes().each() {
            stripe.drain_into(&mut entries);
        }
        (entries.into_iter())
            .filter_map(|entry| Some((entry.key, entry.value.into_own()?)))
            .collect()
    }

    #[inline]
    fn stripes(&self) -> &Stripes<Entries<K, V>> {
        &self.shared.entries.stripes
    }
}

impl<K: Hash + Eq, V> LockMap<K, V> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn identity(&self, key: &(impl Hash + ?Sized)) -> Key {
        self.stripes().identity::<K>(key)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wanted<'k, Q: KeyRef<K> + ?Sized>(
        &self,
        key: &'k Q,
        identity: Key,
    ) -> Wanted<'_, 'k, K, V, Q> {
        Wanted {
            map: &self.shared.entries,
            hash: self.stripes().hash(identity),
            key,
            own: Q::to_map_key,
        }
    }

    fn claim(&self, key: K, access: Access) -> Claim<'_, K, V> {
        let hash = self.stripes().hash(self.identity(&key));
        let mut key = Some(key);
        let id = self.stripes().stripe(hash).pin_own(hash, &mut key);
        let claim = id.map_or_else(Claim::none, |id| {
            Claim::new(&self.shared.entries, id, access)
        });
        // If this panics, the claim is dropped. As the value that is returned, it would leak.
        drop(key);
        claim
    }

    /// Returns `true` if `key` has a value. Like [`len`](Self::len), it waits for no lock.
    #[must_use]
    pub fn contains_key<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.look(key, |entry| entry.has_value).unwrap_or(false)
    }

    /// Returns how many callers hold `key`, and how many wait for it. Other threads may have
    /// changed that by the time it returns.
    #[must_use]
    pub fn usage<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Usage
    where
        K: Borrow<Q>,
    {
        let Some((id, mut usage)) = self.look(key, |entry| (entry.id, entry.state.usage())) else {
            return Usage::default();
        };
        if let Some(turns) = self.shared.turns.get() {
            usage.waiters += turns.usage(&id).waiters;
        }
        usage
    }

    fn look<Q: Hash + Eq + ?Sized, R>(&self, key: &Q, f: fn(&Entry<K, V>) -> R) -> Option<R>
    where
        K: Borrow<Q>,
    {
        let hash = self.stripes().hash(self.identity(key));
        self.stripes().stripe(hash).find(hash, key).map(f)
    }

    /// Waits until `key` has no other holder, and locks it for writing.
    ///
    /// A task that holds the key already waits for ever, as with any `RwLock`.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time; see [`Lock`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn write<'k, Q: KeyRef<K> + ?Sized>(&self, key: &'k Q) -> WriteLock<'_, 'k, K, V, Q>
    where
        K: Borrow<Q>,
    {
        Lock::new(self.wanted(key, self.identity(key)))
    }

    /// Waits until no writer holds `key` or has asked for it before, and locks it for reading.
    ///
    /// So a task that reads a key twice waits for ever if a writer comes in between.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time; see [`Lock`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn read<'k, Q: KeyRef<K> + ?Sized>(&self, key: &'k Q) -> ReadLock<'_, 'k, K, V, Q>
    where
        K: Borrow<Q>,
    {
        Lock::new(self.wanted(key, self.identity(key)))
    }

    /// Like [`write`](Self::write), but takes the key itself, which need not be `Clone`. [`Lock`]
    /// has the owned, blocking and `try` forms.
    pub fn write_key(&self, key: K) -> WriteLock<'_, '_, K, V> {
        Lock::of_claim(self.claim(key, Access::Write))
    }

    /// Like [`write_key`](Self::write_key), for reading.
    pub fn read_key(&self, key: K) -> ReadLock<'_, '_, K, V> {
        Lock::of_claim(self.claim(key, Access::Read))
    }

    /// Like [`write`](Self::write), but future and guard borrow nothing, and so can move into
    /// another task.
    pub fn write_owned<Q: KeyRef<K> + ?Sized>(&self, key: &Q) -> WriteLock<'static, 'static, K, V>
    where
        K: Borrow<Q>,
    {
        self.write(key).into_owned()
    }

    /// Like [`read`](Self::read), with an [owned](Self::write_owned) guard.
    pub fn read_owned<Q: KeyRef<K> + ?Sized>(&self, key: &Q) -> ReadLock<'static, 'static, K, V>
    where
        K: Borrow<Q>,
    {
        self.read(key).into_owned()
    }

    /// Locks `key` for writing, unless that would have to wait.
    #[inline]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_write<Q: KeyRef<K> + ?Sized>(&self, key: &Q) -> Option<WriteGuard<'_, K, V>>
    where
        K: Borrow<Q>,
    {
        self.write(key).try_now()
    }

    /// Locks `key` for reading, unless a writer holds it or waits for it.
    #[inline]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_read<Q: KeyRef<K> + ?Sized>(&self, key: &Q) -> Option<ReadGuard<'_, K, V>>
    where
        K: Borrow<Q>,
    {
        self.read(key).try_now()
    }

    /// Like [`try_write`](Self::try_write), with an [owned](Self::write_owned) guard.
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_write_owned<Q: KeyRef<K> + ?Sized>(
        &self,
        key: &Q,
    ) -> Option<WriteGuard<'static, K, V>>
    where
        K: Borrow<Q>,
    {
        self.try_write(key).map(Guard::into_owned)
    }

    /// Like [`try_read`](Self::try_read), with an [owned](Self::write_owned) guard.
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_read_owned<Q: KeyRef<K> + ?Sized>(&self, key: &Q) -> Option<ReadGuard<'static, K, V>>
    where
        K: Borrow<Q>,
    {
        self.try_read(key).map(Guard::into_owned)
    }

    /// Like [`write`](Self::write), but blocks the thread; see [`Lock::wait`].
    #[inline]
    pub fn blocking_write<Q: KeyRef<K> + ?Sized>(&self, key: &Q) -> WriteGuard<'_, K, V>
    where
        K: Borrow<Q>,
    {
        self.write(key).wait()
    }

    /// Like [`read`](Self::read), but blocks the thread; see [`Lock::wait`].
    #[inline]
    pub fn blocking_read<Q: KeyRef<K> + ?Sized>(&self, key: &Q) -> ReadGuard<'_, K, V>
    where
        K: Borrow<Q>,
    {
        self.read(key).wait()
    }

    /// Locks `key` for reading. If it has no value, first inserts that of `load`, under the write
    /// lock. So other callers wait for the value, and don't load it again.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. If it was loading, the next caller loads instead.
    pub async fn get_or_load<Q: KeyRef<K> + ?Sized, F: Future<Output = V>>(
        &self,
        key: &Q,
        load: impl FnOnce() -> F,
    ) -> Loaded<'_, K, V>
    where
        K: Borrow<Q>,
    {
        match self.read_or_reserve(key).await {
            Ok(loaded) => loaded,
            Err(vacancy) => vacancy.fill(load().await),
        }
    }

    /// Like [`get_or_load`](Self::get_or_load), with a loader that may fail.
    ///
    /// # Errors
    ///
    /// Returns the error of `load`. The key has no value then, and the next caller loads again.
    pub async fn get_or_try_load<Q: KeyRef<K> + ?Sized, E, F: Future<Output = Result<V, E>>>(
        &self,
        key: &Q,
        load: impl FnOnce() -> F,
    ) -> Result<Loaded<'_, K, V>, E>
    where
        K: Borrow<Q>,
    {
        match self.read_or_reserve(key).await {
            Ok(loaded) => Ok(loaded),
            Err(vacancy) => Ok(vacancy.fill(load().await?)),
        }
    }

    async fn read_or_reserve<Q: KeyRef<K> + ?Sized>(
        &self,
        key: &Q,
    ) -> Result<Loaded<'_, K, V>, Vacancy<'_, K, V>>
    where
        K: Borrow<Q>,
    {
        let reading = self.read(key).await;
        if reading.is_some() {
            return Ok(Loaded(reading));
        }
        // If all callers that miss the value queued as writers, the later ones would wait for the
        // guard of the first. So they take turns, and each looks again.
        let pin = self.wanted(key, self.identity(key)).pin(Access::Read);
        drop(reading);
        let new = || Locks::with_seed(self.stripes().seed());
        let turn = self.shared.turns.get_or_init(new).write(&pin.id).await;
        let reading = self.read(key).await;
        if reading.is_some() {
            return Ok(Loaded(reading));
        }
        drop(reading);
        let writing = self.write(key).await;
        if writing.is_some() {
            return Ok(Loaded(writing.downgrade()));
        }
        Err(Vacancy {
            writing,
            _turn: turn,
        })
    }

    /// Locks all `keys` for writing. A key may occur more than once.
    ///
    /// Such calls never deadlock with each other; see
    /// [`Locks::write_all`](super::Locks::write_all). [`LockAll`] has the owned, blocking and `try`
    /// forms.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. That releases the keys that it has.
    ///
    /// ```
    /// let files = tenure::LockMap::<String, Vec<u8>>::from_iter([("old".into(), vec![7])]);
    /// let mut both = files.write_all(["old", "new"]).wait(); // or `.await`
    /// *both.slot("new").unwrap() = both.slot("old").unwrap().take();
    /// assert_eq!(both.get("new"), Some(&vec![7]));
    /// ```
    pub fn write_all<'k, Q: KeyRef<K> + ?Sized>(
        &self,
        keys: impl IntoIterator<Item = &'k Q>,
    ) -> LockAll<'_, 'k, K, V, Q>
    where
        K: Borrow<Q>,
    {
        self.lock_all(keys.into_iter().map(|key| (key, Access::Write)))
    }

    /// Like [`write_all`](Self::write_all), for reading.
    pub fn read_all<'k, Q: KeyRef<K> + ?Sized>(
        &self,
        keys: impl IntoIterator<Item = &'k Q>,
    ) -> LockAll<'_, 'k, K, V, Q>
    where
        K: Borrow<Q>,
    {
        self.lock_all(keys.into_iter().map(|key| (key, Access::Read)))
    }

    /// Like [`write_all`](Self::write_all), with an access for each key. A key that occurs with
    /// both is locked for writing.
    pub fn lock_all<'k, Q: KeyRef<K> + ?Sized>(
        &self,
        keys: impl IntoIterator<Item = (&'k Q, Access)>,
    ) -> LockAll<'_, 'k, K, V, Q>
    where
        K: Borrow<Q>,
    {
        LockAll::new((keys.into_iter()).map(|(key, access)| {
            let identity = self.identity(key);
            (identity, self.wanted(key, identity), access)
        }))
    }
}

impl<K, V> Clone for LockMap<K, V> {
    fn clone(&self) -> Self {
        let shared = Arc::clone(&self.shared);
        Self { shared }
    }
}

impl<K, V> Default for LockMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Hash + Eq, V> FromIterator<(K, V)> for LockMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let map = Self::new();
        for (key, value) in pairs {
            *map.write_key(key).wait() = Some(value);
        }
        map
    }
}

impl<K, V> fmt::Debug for LockMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockMap")
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
