//! A value behind the lock of each key: [`LockMap`], with its futures and guards.

mod all;
mod claim;
mod entries;
mod entry;
mod loads;
mod lookup;
mod member;
mod one;
mod retain;

use std::borrow::Borrow;
use std::fmt;
use std::hash::Hash;

pub use self::all::{LockAll, MultiGuard};
use self::claim::{EntryClaim, MapRef, UnresolvedKey};
use self::entries::MapStripe;
use self::entry::KeyEntry;
use self::loads::Round;
pub use self::lookup::{Found, Lookup, Vacancy};
pub use self::one::{Guard, Loaded, Lock, ReadGuard, ReadLock, WriteGuard, WriteLock};
pub use self::retain::Retain;
use super::state::{Access, Usage};
use super::stripes::{SharedStripes, Stripes};
use crate::sync::Arc;
use crate::types::{HashSeed, Key, Token, token_of_now};

/// Reads an entry, and its round if it has one.
type Look<K, V, R> = fn(&KeyEntry<K, V>, Option<&Round<V>>) -> R;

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
/// `.await`. Callers wait as they do for [`Locks`](super::Locks): fairly, on any runtime, and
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
    shared: Arc<SharedStripes<MapStripe<K, V>>>,
}

/// # Creating a map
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
        let shared = Arc::new(SharedStripes::new(seed, floor, MapStripe::new));
        Self { shared }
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
    ) -> UnresolvedKey<'_, 'k, K, V, Q> {
        UnresolvedKey {
            map: &self.shared,
            hash: self.stripes().hash(identity),
            key,
            own: Q::to_map_key,
        }
    }

    fn claim(&self, key: K, access: Access) -> EntryClaim<'_, K, V> {
        let hash = self.stripes().hash(self.identity(&key));
        let mut key = Some(key);
        let id = self.stripes().stripe(hash).pin_own(hash, &mut key);
        let claim = id.map_or_else(EntryClaim::none, |id| {
            EntryClaim::new(MapRef::Borrowed(&self.shared), id, access)
        });
        // If this panics, the claim is dropped. As the value that is returned, it would leak.
        drop(key);
        claim
    }
}

/// # Locking a key
impl<K: Hash + Eq, V> LockMap<K, V> {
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
}

/// # Loading a value once
impl<K: Hash + Eq, V> LockMap<K, V> {
    /// Locks `key` for reading. If it has no value, first inserts that of `load`, under the write
    /// lock. So other callers wait for the value, and don't load it again.
    ///
    /// If a load ends without a value, a waiting caller runs its own. The newest caller follows the
    /// oldest, since it has most of its timeout left. The oldest follows any other, so that
    /// none starves.
    ///
    /// [`lookup`](Self::lookup) has the owned, blocking and `try` forms.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. If it was loading, another caller loads instead.
    pub async fn get_or_load<Q: KeyRef<K> + ?Sized, F: Future<Output = V>>(
        &self,
        key: &Q,
        load: impl FnOnce() -> F,
    ) -> Loaded<'_, K, V>
    where
        K: Borrow<Q>,
    {
        match self.lookup(key).await {
            Found::Value(loaded) => loaded,
            Found::Vacancy(vacancy) => vacancy.fill(load().await),
        }
    }

    /// Like [`get_or_load`](Self::get_or_load), with a loader that may fail.
    ///
    /// # Errors
    ///
    /// Returns the error of `load`. The key has no value then, and another caller loads again. So
    /// waiting callers fail one by one, unlike in [the shared form](Self::get_or_try_load_shared).
    pub async fn get_or_try_load<Q: KeyRef<K> + ?Sized, E, F: Future<Output = Result<V, E>>>(
        &self,
        key: &Q,
        load: impl FnOnce() -> F,
    ) -> Result<Loaded<'_, K, V>, E>
    where
        K: Borrow<Q>,
    {
        match self.lookup(key).await {
            Found::Value(loaded) => Ok(loaded),
            Found::Vacancy(vacancy) => Ok(vacancy.fill(load().await?)),
        }
    }

    /// Like [`get_or_try_load`](Self::get_or_try_load), but the waiting callers fail together. If
    /// your error is not `Clone`, wrap it by `map_err(Arc::new)`.
    ///
    /// # Errors
    ///
    /// Returns the error of `load`, or a clone of that of a load that this call has waited for.
    /// Only calls that share errors of the same type get each other's. The map keeps no error: a
    /// later caller loads again. A load that is cancelled or panics fails no other caller.
    pub async fn get_or_try_load_shared<Q, E, F>(
        &self,
        key: &Q,
        load: impl FnOnce() -> F,
    ) -> Result<Loaded<'_, K, V>, E>
    where
        K: Borrow<Q>,
        Q: KeyRef<K> + ?Sized,
        E: Clone + Send + Sync + 'static,
        F: Future<Output = Result<V, E>>,
    {
        match self.lookup_shared(key).await {
            Found::Value(loaded) => Ok(loaded),
            Found::Vacancy(vacancy) => vacancy.finish(load().await),
            Found::Failure(error) => Err(error),
        }
    }

    /// Waits until `key` has a value, or until this caller is to load one. It is the first half of
    /// [`get_or_load`](Self::get_or_load), and [`Lookup`] has the owned, blocking and `try` forms.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time; see [`Lookup`].
    ///
    /// ```
    /// use tenure::locks::map::Found;
    ///
    /// let lengths = tenure::LockMap::<String, usize>::new();
    /// let length = match lengths.lookup("alice").wait() {
    ///     Found::Value(length) => length,
    ///     Found::Vacancy(vacancy) => vacancy.fill("alice".len()),
    /// };
    /// assert_eq!(*length, 5);
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn lookup<'k, Q: KeyRef<K> + ?Sized>(&self, key: &'k Q) -> Lookup<'_, 'k, K, V, Q>
    where
        K: Borrow<Q>,
    {
        self.lookup_shared(key)
    }

    /// Like [`lookup`](Self::lookup), but it also ends if a load that it waits for
    /// [finishes](Vacancy::finish) with an `E`. It is the first half of
    /// [`get_or_try_load_shared`](Self::get_or_try_load_shared).
    ///
    /// ```
    /// use tenure::locks::map::Found;
    ///
    /// let numbers = tenure::LockMap::<String, u8>::new();
    /// let number = match numbers.lookup_shared("seven").wait() {
    ///     Found::Value(number) => Ok(number),
    ///     Found::Vacancy(vacancy) => vacancy.finish("seven".parse()),
    ///     Found::Failure(error) => Err(error),
    /// };
    /// assert!(number.is_err());
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn lookup_shared<'k, Q, E>(&self, key: &'k Q) -> Lookup<'_, 'k, K, V, Q, E>
    where
        K: Borrow<Q>,
        Q: KeyRef<K> + ?Sized,
        E: Clone + Send + Sync + 'static,
    {
        Lookup::new(self.wanted(key, self.identity(key)))
    }
}

/// # Locking several keys
impl<K: Hash + Eq, V> LockMap<K, V> {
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

/// # Owned guards and owned keys
impl<K: Hash + Eq, V> LockMap<K, V> {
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

    /// Like [`write`](Self::write), but takes the key itself, which need not be `Clone`. [`Lock`]
    /// has the owned, blocking and `try` forms.
    pub fn write_key(&self, key: K) -> WriteLock<'_, '_, K, V> {
        Lock::of_claim(self.claim(key, Access::Write))
    }

    /// Like [`write_key`](Self::write_key), for reading.
    pub fn read_key(&self, key: K) -> ReadLock<'_, '_, K, V> {
        Lock::of_claim(self.claim(key, Access::Read))
    }
}

/// # Looking at a key without a lock
impl<K: Hash + Eq, V> LockMap<K, V> {
    /// Returns `true` if `key` has a value. Like [`len`](Self::len), it waits for no lock.
    #[must_use]
    pub fn contains_key<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.look(key, |entry, _| entry.has_value)
    }

    /// Returns how many callers hold `key`, and how many wait for it. Other threads may have
    /// changed that by the time it returns.
    #[must_use]
    pub fn usage<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Usage
    where
        K: Borrow<Q>,
    {
        self.look(key, |entry, round| {
            let mut usage = entry.state.usage();
            usage.waiters += round.map_or(0, Round::missed);
            usage
        })
    }

    /// Returns the default if `key` has no entry.
    fn look<Q: Hash + Eq + ?Sized, R: Default>(&self, key: &Q, look: Look<K, V, R>) -> R
    where
        K: Borrow<Q>,
    {
        let hash = self.stripes().hash(self.identity(key));
        let entries = self.stripes().stripe(hash);
        (entries.find(hash, key)).map_or_default(|entry| look(entry, entries.loads.find(entry.id)))
    }
}

/// # All keys
impl<K, V> LockMap<K, V> {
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

    /// Returns the keys that have a value or a [load](Self::get_or_load) under way, in no order.
    /// Lock one after the other to visit or evict their values.
    #[must_use]
    pub fn keys(&self) -> Vec<K>
    where
        K: Clone,
    {
        self.keys_of(|entry, round| entry.has_value || round.is_some_and(Round::is_loading))
    }

    /// Returns the keys that have a guard or a waiter, with a value or without, in no order. An
    /// owned future, or one that has taken its key, counts from its creation.
    #[must_use]
    pub fn keys_in_use(&self) -> Vec<K>
    where
        K: Clone,
    {
        self.keys_of(|entry, _| entry.pins > 0)
    }

    fn keys_of(&self, is_selected: Look<K, V, bool>) -> Vec<K>
    where
        K: Clone,
    {
        let mut keys = Vec::new();
        for entries in self.stripes().each() {
            let selected = entries
                .iter()
                .filter(|entry| is_selected(entry, entries.loads.find(entry.id)));
            keys.extend(selected.map(|entry| entry.key.clone()));
        }
        keys
    }

    /// Removes the values for which `keep` returns `false`. It locks one key after the other for
    /// writing: first the free ones, and then it waits for those in use.
    ///
    /// So `keep` also gets the value of a load or a writer that is under way at the first poll. It
    /// may miss values that come later. A task that holds a key of the map waits for ever.
    /// [`Retain`] has the owned, blocking and `try` forms.
    ///
    /// It takes time in the number of keys, and clones each one. `keep` runs under no mutex.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. Keys in use may then keep their values.
    ///
    /// ```
    /// let map = tenure::LockMap::<u8, u8>::from_iter([(1, 10), (2, 20)]);
    /// map.retain(|_key, value| *value > 10).wait(); // or `.await`
    /// assert_eq!(map.keys(), [2]);
    /// ```
    pub fn retain<F: FnMut(&K, &mut V) -> bool>(&self, keep: F) -> Retain<'_, K, V, F>
    where
        K: Clone,
    {
        Retain::new(MapRef::Borrowed(&self.shared), keep, |keep, hold| {
            let key = hold.key();
            hold.slot().as_mut().is_some_and(|value| keep(&key, value))
        })
    }

    /// Like [`retain`](Self::retain), but removes all values. When it has ended, the map has no
    /// value whose load began before the first poll.
    pub fn clear(&self) -> Retain<'_, K, V> {
        Retain::new(MapRef::Borrowed(&self.shared), (), |(), _| false)
    }

    #[inline]
    fn stripes(&self) -> &Stripes<MapStripe<K, V>> {
        &self.shared.stripes
    }

    /// Removes the values, and returns them with their keys, in no order. It waits for no lock, and
    /// so skips the [keys in use](Self::keys_in_use); [`clear`](Self::clear) waits for them.
    ///
    /// The map will not keep the value of a [load](Self::get_or_load) that is under way. Its caller
    /// still gets that value, but no caller that comes after the `drain` does.
    ///
    /// To get all values at a shutdown, start no new calls, and wait until there are none. One
    /// pass is not enough: a future may join its queue later.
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
