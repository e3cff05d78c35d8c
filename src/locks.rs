//! A plain reader-writer lock for each key: [`Locks`], with its futures and guards. A
//! [`LockMap`] also has a value for each key.
//!
//! [The manual](crate::manual::plain_locks) compares it with Tokio's `RwLock`.

mod all;
pub mod map;
mod one;
#[cfg(all(test, tenure_shuttle))]
mod shuttle_models;
mod state;
mod stripes;
mod table;
mod waiting;

use std::borrow::Borrow;
use std::fmt;
use std::hash::Hash;
use std::marker::PhantomData;

pub use self::all::{LockAll, MultiGuard};
pub use self::map::LockMap;
pub use self::one::{Guard, Lock};
pub use self::state::{Access, Usage};
use self::stripes::SharedStripes;
use self::table::{Keys, TableRef};
use crate::sync::Arc;
use crate::types::{HashSeed, Token, token_of_now};

/// A reader-writer lock for each key of type `K`.
///
/// A lock is held until its guard is dropped. There is no TTL, no owner and no background thread,
/// and a key that is not locked takes no memory. Waiters get a key in the order of their arrival,
/// so a writer is not overtaken by later readers. The futures work on every async runtime.
///
/// Clones share the locks. An empty table takes less than 10 kB. For locks that expire, see
/// [`LockManager`](crate::LockManager).
///
/// # Keys
///
/// Each method takes any borrowed form of `K`, as a `HashMap` does. The key is not stored and never
/// compared: *two keys are the same lock if their `hash` methods write the same data*, in whatever
/// pieces. A `hash` that skips a field makes keys that differ in that field share a lock. If it
/// writes parts without their lengths, so do the parts `a`, `bc` and the parts `ab`, `c`.
///
/// The hash of a `Path` skips its root and its separators. A table of `Path`, `PathBuf`, or a
/// `Box`, `Rc` or `Arc` of a `Path` puts both back. It can't see the root through a reference or a
/// `Cow`, and sees neither inside a tuple or a struct. There, `/a` and `a` share a lock.
///
/// A task that locks two colliding keys in separate calls waits for ever. In one
/// [`write_all`](Self::write_all) they count as one key. A [`LockMap`] compares its keys, and so
/// keeps all of these apart.
///
/// Up to 15 bytes of that data identify the lock exactly. More are reduced to 127 bits by `SipHash`
/// with a secret, random seed, so a client that chooses keys can't make different data collide.
/// Among a billion keys, the chance of any collision is below 10⁻²⁰. Such keys would share a lock;
/// a key never has two writers.
///
/// # Limits
///
/// Each call and each release takes one of 64 mutexes for a moment. The `clone` of a waker runs
/// under that mutex, and must not call the table.
///
/// Only memory limits the number of locks. A key in use takes an entry of 32 bytes, however many
/// readers it has, and so does each waiter. The table shrinks when keys become free.
///
/// Unlike Tokio's `RwLock`, it can't limit the number of readers; leases have
/// [permits](crate::Acquire::permit). For a `static`, write `LazyLock::new(Locks::new)`.
///
/// # Locking all keys
///
/// No call locks the whole table, but a key such as `"*"` can stand for it. Each task reads that
/// key beside its own, in one [`lock_all`](Self::lock_all). A writer of it then excludes them all.
///
/// # Examples
///
/// ```
/// use tenure::Locks;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let locks = Locks::<String>::new();
/// let writing = locks.write("orders/42").await;
/// assert!(locks.try_read("orders/42").is_none());
/// drop(writing);
/// let _readers = (locks.read("orders/42").await, locks.read("orders/42").await);
/// # }
/// ```
pub struct Locks<K: ?Sized> {
    shared: Arc<SharedStripes<Keys>>,
    keys: PhantomData<fn(&K)>,
}

/// # Creating a table
impl<K: ?Sized> Locks<K> {
    /// Creates a table in which no key is locked.
    #[must_use]
    pub fn new() -> Self {
        Self::above(HashSeed::random(), token_of_now())
    }

    /// Creates an empty table with a fixed seed, for simulations: the same calls then get the same
    /// tokens, from 1 on, and wake their tasks in the same order.
    #[must_use]
    pub fn with_seed(seed: HashSeed) -> Self {
        Self::above(seed, Token::NONE)
    }

    fn above(seed: HashSeed, floor: Token) -> Self {
        Self {
            shared: Arc::new(SharedStripes::new(seed, floor, Keys::new)),
            keys: PhantomData,
        }
    }
}

/// # Locking a key
impl<K: ?Sized> Locks<K> {
    /// Waits until `key` has no other holder, and locks it for writing.
    ///
    /// A task that holds the key already waits for ever, as with any `RwLock`.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time; see [`Lock`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn write<Q: Hash + ?Sized>(&self, key: &Q) -> Lock<'_>
    where
        K: Borrow<Q>,
    {
        self.lock(key, Access::Write)
    }

    /// Waits until no writer holds `key` or has asked for it before, and locks it for reading.
    ///
    /// So a task that reads a key twice waits for ever if a writer comes in between.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time; see [`Lock`].
    #[inline]
    pub fn read<Q: Hash + ?Sized>(&self, key: &Q) -> Lock<'_>
    where
        K: Borrow<Q>,
    {
        self.lock(key, Access::Read)
    }

    /// Like [`write`](Self::write), but blocks the thread; see [`Lock::wait`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn blocking_write<Q: Hash + ?Sized>(&self, key: &Q) -> Guard<'_>
    where
        K: Borrow<Q>,
    {
        self.write(key).wait()
    }

    /// Like [`read`](Self::read), but blocks the thread; see [`Lock::wait`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn blocking_read<Q: Hash + ?Sized>(&self, key: &Q) -> Guard<'_>
    where
        K: Borrow<Q>,
    {
        self.read(key).wait()
    }

    /// Locks `key` for writing, unless that would have to wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_write<Q: Hash + ?Sized>(&self, key: &Q) -> Option<Guard<'_>>
    where
        K: Borrow<Q>,
    {
        self.write(key).try_now()
    }

    /// Locks `key` for reading, unless a writer holds it or waits for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_read<Q: Hash + ?Sized>(&self, key: &Q) -> Option<Guard<'_>>
    where
        K: Borrow<Q>,
    {
        self.read(key).try_now()
    }
}

/// # Locking several keys
impl<K: ?Sized> Locks<K> {
    /// Locks all `keys` for writing. A key may occur more than once.
    ///
    /// Every call takes its keys in the same internal order, and holds the earlier ones while it
    /// waits. So such calls never deadlock, unless their tasks hold other locks meanwhile.
    /// [`LockAll`] has the owned, blocking and `try` forms.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. That releases the keys that it has.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() {
    /// let locks = tenure::Locks::<String>::new();
    /// let both = locks.write_all(["from", "to"]).await;
    /// assert!(locks.write_all(["to", "other"]).try_now().is_none());
    /// # }
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn write_all<'q, Q: Hash + ?Sized + 'q>(
        &self,
        keys: impl IntoIterator<Item = &'q Q>,
    ) -> LockAll<'_, K>
    where
        K: Borrow<Q>,
    {
        self.lock_all(keys.into_iter().map(|key| (key, Access::Write)))
    }

    /// Like [`write_all`](Self::write_all), for reading.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn read_all<'q, Q: Hash + ?Sized + 'q>(
        &self,
        keys: impl IntoIterator<Item = &'q Q>,
    ) -> LockAll<'_, K>
    where
        K: Borrow<Q>,
    {
        self.lock_all(keys.into_iter().map(|key| (key, Access::Read)))
    }

    /// Like [`write_all`](Self::write_all), with an access for each key. A key that occurs with
    /// both is locked for writing.
    ///
    /// ```
    /// use tenure::locks::Access::{Read, Write};
    ///
    /// let locks = tenure::Locks::<str>::new();
    /// let copying = locks.lock_all([("source", Read), ("target", Write)]).wait();
    /// assert!(locks.try_read("source").is_some() && locks.try_read("target").is_none());
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn lock_all<'q, Q: Hash + ?Sized + 'q>(
        &self,
        keys: impl IntoIterator<Item = (&'q Q, Access)>,
    ) -> LockAll<'_, K>
    where
        K: Borrow<Q>,
    {
        let table = &self.shared.stripes;
        let keys = keys
            .into_iter()
            .map(|(key, access)| (table.name::<K>(key), access));
        LockAll::new(TableRef::Borrowed(&self.shared), keys)
    }
}

/// # Owned guards
impl<K: ?Sized> Locks<K> {
    /// Like [`write`](Self::write), but future and guard borrow nothing, and so can move into
    /// another task. They keep the table alive.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() {
    /// let locks = tenure::Locks::<u64>::new();
    /// let guard = locks.write_owned(&7).await;
    /// tokio::spawn(async move { drop(guard) });
    /// let _next = locks.write(&7).await;
    /// # }
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn write_owned<Q: Hash + ?Sized>(&self, key: &Q) -> Lock<'static>
    where
        K: Borrow<Q>,
    {
        self.write(key).into_owned()
    }

    /// Like [`read`](Self::read), with an [owned](Self::write_owned) guard.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn read_owned<Q: Hash + ?Sized>(&self, key: &Q) -> Lock<'static>
    where
        K: Borrow<Q>,
    {
        self.read(key).into_owned()
    }

    /// Like [`try_write`](Self::try_write), with an [owned](Self::write_owned) guard.
    #[inline]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_write_owned<Q: Hash + ?Sized>(&self, key: &Q) -> Option<Guard<'static>>
    where
        K: Borrow<Q>,
    {
        self.write_owned(key).try_now()
    }

    /// Like [`try_read`](Self::try_read), with an [owned](Self::write_owned) guard.
    #[inline]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_read_owned<Q: Hash + ?Sized>(&self, key: &Q) -> Option<Guard<'static>>
    where
        K: Borrow<Q>,
    {
        self.read_owned(key).try_now()
    }
}

/// # Counting locks
impl<K: ?Sized> Locks<K> {
    /// Returns the number of locks that are held; each reader counts. It is exact if no other
    /// thread uses the table meanwhile.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.stripes.len()
    }

    /// Returns `true` if no key is locked; see [`len`](Self::len).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns how many callers hold `key`, and how many wait for it. Other threads may have
    /// changed that by the time it returns.
    #[must_use]
    pub fn usage<Q: Hash + ?Sized>(&self, key: &Q) -> Usage
    where
        K: Borrow<Q>,
    {
        let table = &self.shared.stripes;
        table.usage(&table.name::<K>(key))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock<Q: Hash + ?Sized>(&self, key: &Q, access: Access) -> Lock<'_> {
        let name = self.shared.stripes.name::<K>(key);
        Lock::new(TableRef::Borrowed(&self.shared), name, access)
    }
}

impl<K: ?Sized> Clone for Locks<K> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            keys: PhantomData,
        }
    }
}

impl<K: ?Sized> Default for Locks<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: ?Sized> fmt::Debug for Locks<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locks")
            .field("held", &self.len())
            .finish_non_exhaustive()
    }
}
