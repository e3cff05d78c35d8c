//! The future and the guards of one key.

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::claim::{EntryClaim, Hold, UnresolvedKey};
use crate::locks::state::Access;
use crate::locks::waiting::{block, cooperate};
use crate::types::FencingToken;

/// The future of [`LockMap::read`](super::LockMap::read), which resolves to a [`ReadGuard`].
pub type ReadLock<'m, 'k, K, V, Q = K> = Lock<'m, 'k, K, V, Q, false>;
/// The future of [`LockMap::write`](super::LockMap::write), which resolves to a [`WriteGuard`].
pub type WriteLock<'m, 'k, K, V, Q = K> = Lock<'m, 'k, K, V, Q, true>;
/// A [`Guard`] that reads its key's value, beside other readers.
pub type ReadGuard<'m, K, V> = Guard<'m, K, V, false>;
/// A [`Guard`] that may change, insert and remove its key's value.
pub type WriteGuard<'m, K, V> = Guard<'m, K, V, true>;

/// A [`ReadLock`] or a [`WriteLock`]. It borrows the map for `'m`, and the caller's key for `'k`.
///
/// It joins the queue of its key at the first poll. When its turn comes, the key is its own, even
/// if it is not polled. Once it has resolved, it stays pending.
///
/// # Cancel safety
///
/// May be dropped at any time, such as by a timeout. It then loses its place in the queue, and a
/// lock that was granted meanwhile passes on to the next waiter. The value stays as it is.
#[must_use = "a lock is not taken until it is awaited"]
pub struct Lock<'m, 'k, K, V, Q: ?Sized, const WRITES: bool> {
    /// `None` once the key has been looked up.
    wanted: Option<UnresolvedKey<'m, 'k, K, V, Q>>,
    claim: EntryClaim<'m, K, V>,
}

impl<'m, 'k, K, V, Q: ?Sized, const WRITES: bool> Lock<'m, 'k, K, V, Q, WRITES> {
    pub(super) const ACCESS: Access = if WRITES { Access::Write } else { Access::Read };

    #[inline]
    pub(super) fn new(wanted: UnresolvedKey<'m, 'k, K, V, Q>) -> Self {
        Self {
            wanted: Some(wanted),
            claim: EntryClaim::none(),
        }
    }

    pub(super) fn of_claim(claim: EntryClaim<'m, K, V>) -> Self {
        let wanted = None;
        Self { wanted, claim }
    }
}

impl<'m, K: Borrow<Q>, V, Q: Eq + ?Sized, const WRITES: bool> Lock<'m, '_, K, V, Q, WRITES> {
    /// Returns the same future without the borrows of the map and the key. It keeps its place in
    /// the queue.
    pub fn into_owned(self) -> Lock<'static, 'static, K, V, K, WRITES> {
        let claim = match self.wanted {
            Some(wanted) => wanted.pin(Self::ACCESS),
            None => self.claim,
        };
        Lock::of_claim(claim.into_owned())
    }

    /// Returns the guard if that needs no wait.
    #[inline]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_now(mut self) -> Option<Guard<'m, K, V, WRITES>> {
        match self.poll_key(None) {
            Poll::Ready(hold) => Some(Guard { hold }),
            Poll::Pending => None,
        }
    }

    /// Blocks the thread until the key is locked; see [`Lock::wait`](crate::locks::Lock::wait).
    #[inline]
    pub fn wait(mut self) -> Guard<'m, K, V, WRITES> {
        loop {
            if let Some(guard) = self.wait_for(Duration::MAX) {
                return guard;
            }
        }
    }

    /// Blocks the thread until the key is locked. Returns `None` after `timeout` of real time.
    #[must_use = "dropping the guard releases the lock"]
    pub fn wait_timeout(mut self, timeout: Duration) -> Option<Guard<'m, K, V, WRITES>> {
        self.wait_for(timeout)
    }

    #[inline]
    fn wait_for(&mut self, timeout: Duration) -> Option<Guard<'m, K, V, WRITES>> {
        // The waker of a thread takes an allocation.
        let hold = match self.poll_key(None) {
            Poll::Ready(hold) => hold,
            Poll::Pending => block(timeout, |waker| self.claim.poll(Some(waker)))?,
        };
        Some(Guard { hold })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll_key(&mut self, waker: Option<&Waker>) -> Poll<Hold<'m, K, V>> {
        let Some(wanted) = self.wanted.take() else {
            return self.claim.poll(waker);
        };
        let hold = wanted.arrive(Self::ACCESS, waker, &mut self.claim);
        hold.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<'m, K: Borrow<Q>, V, Q: Eq + ?Sized, const WRITES: bool> Future
    for Lock<'m, '_, K, V, Q, WRITES>
{
    type Output = Guard<'m, K, V, WRITES>;

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        cooperate(
            context,
            #[inline(always)]
            |waker| self.poll_key(Some(waker)),
        )
        .map(|hold| Guard { hold })
    }
}

impl<K, V, Q: ?Sized, const WRITES: bool> fmt::Debug for Lock<'_, '_, K, V, Q, WRITES> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("access", &Self::ACCESS)
            .field("waiting", &self.claim.is_waiting())
            .finish_non_exhaustive()
    }
}

/// A [`ReadGuard`] or a [`WriteGuard`]: a locked key, which dereferences to its value as an
/// `Option<V>`. Dropping the guard releases the key, on any thread.
///
/// | to | write |
/// |---|---|
/// | read | `guard.as_ref()` |
/// | change | `guard.as_mut()`, `guard.get_or_insert_with(…)` |
/// | insert | `*guard = Some(value)`; `guard.replace(value)` returns the old value |
/// | remove | `guard.take()` |
///
/// A guard of `'static` is *owned*: it may outlive its map. A panic releases the key like any drop.
/// It poisons nothing, and the value stays as the holder has left it.
#[must_use = "dropping the guard releases the lock"]
pub struct Guard<'m, K, V, const WRITES: bool> {
    hold: Hold<'m, K, V>,
}

impl<K, V, const WRITES: bool> Guard<'_, K, V, WRITES> {
    /// Returns the [fencing token](crate::locks::Guard::token), which is above that of every
    /// earlier guard of this key in this map, also if the key had no value in between.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.hold.token()
    }

    /// Returns a clone of the key.
    #[must_use]
    pub fn key(&self) -> K
    where
        K: Clone,
    {
        self.hold.key()
    }

    /// Returns the same guard without the borrow of the map.
    pub fn into_owned(self) -> Guard<'static, K, V, WRITES> {
        let hold = self.hold.into_owned();
        Guard { hold }
    }
}

impl<'m, K, V> WriteGuard<'m, K, V> {
    /// Turns the lock into a read lock with the same token. No writer comes in between, and readers
    /// at the head of the queue go on.
    pub fn downgrade(self) -> ReadGuard<'m, K, V> {
        let mut hold = self.hold;
        hold.downgrade();
        Guard { hold }
    }
}

impl<K, V, const WRITES: bool> Deref for Guard<'_, K, V, WRITES> {
    type Target = Option<V>;

    #[inline]
    fn deref(&self) -> &Option<V> {
        self.hold.value()
    }
}

impl<K, V> DerefMut for WriteGuard<'_, K, V> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Option<V> {
        self.hold.slot()
    }
}

impl<K, V: fmt::Debug, const WRITES: bool> fmt::Debug for Guard<'_, K, V, WRITES> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("token", &self.token())
            .field("value", &**self)
            .finish_non_exhaustive()
    }
}

/// A [`ReadGuard`] of a key that has a value, to which it dereferences.
#[must_use = "dropping the guard releases the lock"]
pub struct Loaded<'m, K, V>(ReadGuard<'m, K, V>);

impl<'m, K, V> Loaded<'m, K, V> {
    /// The caller is a reader with a value.
    #[inline]
    pub(super) fn new(hold: Hold<'m, K, V>) -> Self {
        Self(Guard { hold })
    }

    /// Returns the [fencing token](Guard::token).
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.0.token()
    }

    /// Returns the same guard without the borrow of the map.
    pub fn into_owned(self) -> Loaded<'static, K, V> {
        Loaded(self.0.into_owned())
    }
}

impl<K, V> Deref for Loaded<'_, K, V> {
    type Target = V;

    #[inline]
    fn deref(&self) -> &V {
        self.0.as_ref().expect("no writer can remove the value")
    }
}

impl<K, V: fmt::Debug> fmt::Debug for Loaded<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
