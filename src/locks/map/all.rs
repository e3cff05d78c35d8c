//! The future and the guard of several keys.
//!
//! All callers lock their keys in the order of their identities, as with `Locks`. Keys with one
//! identity follow the numbers of their entries, which stay while those are pinned. So no two
//! callers can each hold a key that the other one waits for.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::hash::Hash;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{fmt, mem};

use smallvec::SmallVec;

use super::claim::{EntryClaim, Hold, UnresolvedKey};
use crate::locks::state::Access;
use crate::locks::waiting::{cooperate, poll_now, poll_until_ready, poll_within};
use crate::types::{FencingToken, Key};

/// So many keys need no allocation for their order.
const FEW: usize = 4;

#[derive(Clone, Copy)]
struct OrderedName {
    /// What the key's `hash` writes, as a `Key`.
    identity: Key,
    /// Among the keys of the call.
    position: usize,
}

impl OrderedName {
    fn of<T>(self, key: T) -> StagedKey<T> {
        StagedKey { name: self, key }
    }
}

/// A key at some stage of its way.
struct StagedKey<T> {
    name: OrderedName,
    key: T,
}

/// The future of [`LockMap::write_all`](super::LockMap::write_all) and its kin, which resolves to a
/// [`MultiGuard`].
///
/// # Cancel safety
///
/// May be dropped at any time. It then leaves its queue, and releases the keys that it has.
#[must_use = "the locks are not taken until they are awaited"]
pub struct LockAll<'m, 'k, K, V, Q: ?Sized = K> {
    /// The keys that are next, from the last to the first.
    claims: Vec<StagedKey<EntryClaim<'m, K, V>>>,
    /// The keys after those, likewise.
    #[expect(clippy::type_complexity, reason = "a name would need all parameters")]
    wanted: Vec<StagedKey<(UnresolvedKey<'m, 'k, K, V, Q>, Access)>>,
    /// `None` once the future has resolved.
    locked: Option<MultiGuard<'m, K, V>>,
}

// No value is ever pinned.
impl<K, V, Q: ?Sized> Unpin for LockAll<'_, '_, K, V, Q> {}

impl<'m, 'k, K: Borrow<Q>, V, Q: Eq + ?Sized> LockAll<'m, 'k, K, V, Q> {
    pub(super) fn new(
        keys: impl Iterator<Item = (Key, UnresolvedKey<'m, 'k, K, V, Q>, Access)>,
    ) -> Self {
        let named = |(position, (identity, wanted, access))| {
            OrderedName { identity, position }.of((wanted, access))
        };
        let mut wanted: Vec<_> = keys.enumerate().map(named).collect();
        wanted.sort_unstable_by_key(|named| Reverse(named.name.identity));
        let holds = Vec::with_capacity(wanted.len());
        Self {
            claims: Vec::new(),
            wanted,
            locked: Some(MultiGuard { holds }),
        }
    }

    /// Returns the same future without the borrows of the map and the keys, for another task. It
    /// keeps its locks and its place.
    pub fn into_owned(mut self) -> LockAll<'static, 'static, K, V> {
        self.pin_from(0);
        let owned = |claim: StagedKey<EntryClaim<'m, K, V>>| claim.name.of(claim.key.into_owned());
        LockAll {
            claims: self.claims.into_iter().map(owned).collect(),
            wanted: Vec::new(),
            locked: self.locked.map(MultiGuard::into_owned),
        }
    }

    /// Locks all keys if that needs no wait, or else none. Other callers may find some of them
    /// locked meanwhile.
    #[must_use = "dropping the guard releases the locks"]
    pub fn try_now(mut self) -> Option<MultiGuard<'m, K, V>> {
        poll_now(|waker| self.poll_keys(waker))
    }

    /// Blocks the thread until all keys are locked; see [`Lock::wait`](crate::locks::Lock::wait).
    pub fn wait(mut self) -> MultiGuard<'m, K, V> {
        poll_until_ready(|waker| self.poll_keys(waker))
    }

    /// Blocks the thread until all keys are locked. Returns `None` after `timeout` of real time in
    /// total.
    #[must_use = "dropping the guard releases the locks"]
    pub fn wait_timeout(mut self, timeout: Duration) -> Option<MultiGuard<'m, K, V>> {
        poll_within(timeout, |waker| self.poll_keys(waker))
    }

    /// Locks one key after the other; see [`EntryClaim::poll`].
    fn poll_keys(&mut self, waker: Option<&Waker>) -> Poll<MultiGuard<'m, K, V>> {
        while let Some(MultiGuard { holds }) = &mut self.locked {
            if let Some(next) = self.claims.last_mut() {
                let hold = ready!(next.key.poll(waker));
                holds.push(next.name.of(hold));
                self.claims.pop();
                continue;
            }
            let [others @ .., StagedKey { name, key }] = &self.wanted[..] else {
                break;
            };
            let alike = (others.iter().rev())
                .take_while(|other| other.name.identity == name.identity)
                .count();
            if alike > 0 {
                self.pin_from(others.len() - alike);
                continue;
            }
            let (wanted, access) = key;
            let mut claim = EntryClaim::none();
            let (name, hold) = (*name, wanted.arrive(*access, waker, &mut claim));
            self.wanted.pop();
            let Some(hold) = hold else {
                self.claims.push(name.of(claim));
                return Poll::Pending;
            };
            holds.push(name.of(hold));
        }
        self.locked.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Turns the wanted keys from that index on into claims. Each key is left once, with its first
    /// position and its strongest access.
    fn pin_from(&mut self, first: usize) {
        let mut claims = Vec::new();
        for StagedKey {
            name,
            key: (wanted, access),
        } in &self.wanted[first..]
        {
            claims.push(name.of(wanted.pin(*access)));
        }
        self.wanted.truncate(first);
        claims.sort_unstable_by_key(|StagedKey { name, key }| {
            (Reverse((name.identity, key.id.number)), name.position)
        });
        claims.dedup_by(|repeat, kept| {
            let is_same = repeat.key.id == kept.key.id;
            if is_same {
                kept.key.access = kept.key.access.max(repeat.key.access);
            }
            is_same
        });
        claims.append(&mut self.claims);
        self.claims = claims;
    }
}

impl<'m, K: Borrow<Q>, V, Q: Eq + ?Sized> Future for LockAll<'m, '_, K, V, Q> {
    type Output = MultiGuard<'m, K, V>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        cooperate(context, |waker| self.poll_keys(Some(waker)))
    }
}

impl<K, V, Q: ?Sized> fmt::Debug for LockAll<'_, '_, K, V, Q> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockAll")
            .field("missing", &(self.claims.len() + self.wanted.len()))
            .finish_non_exhaustive()
    }
}

/// Several locked keys with their values. Dropping the guard releases all of them.
///
/// A method that takes a key returns `None` if the guard does not have that key. It takes time in
/// the logarithm of the number of keys.
#[must_use = "dropping the guard releases the locks"]
pub struct MultiGuard<'m, K, V> {
    /// In the order in which they were locked.
    holds: Vec<StagedKey<Hold<'m, K, V>>>,
}

impl<K, V> MultiGuard<'_, K, V> {
    /// Returns the value of a key, if it has one.
    #[must_use]
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.holds[self.find(key)?].key.value().as_ref()
    }

    /// Returns the value of a key that is locked for writing, if it has one.
    #[must_use]
    pub fn get_mut<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.slot(key)?.as_mut()
    }

    /// Returns the *slot* of a key that is locked for writing: the `Option` in which to insert or
    /// remove its value.
    #[must_use]
    pub fn slot<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut Option<V>>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key)?;
        self.holds[at].key.value_mut()
    }

    /// Returns the [slots](Self::slot) of all keys that are locked for writing, in the order in
    /// which the call has named them. A key that was named twice comes once.
    pub fn slots(&mut self) -> impl ExactSizeIterator<Item = &mut Option<V>> {
        let mut slots = SmallVec::<_, FEW>::new();
        for StagedKey { name, key } in &mut self.holds {
            if let Some(slot) = key.value_mut() {
                slots.push((name.position, slot));
            }
        }
        slots.sort_unstable_by_key(|(position, _)| *position);
        slots.into_iter().map(|(_, slot)| slot)
    }

    /// Returns the [fencing token](super::Guard::token) of a key.
    #[must_use]
    pub fn token<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<FencingToken>
    where
        K: Borrow<Q>,
    {
        Some(self.holds[self.find(key)?].key.token())
    }

    /// Returns the same guard without the borrow of the map.
    pub fn into_owned(mut self) -> MultiGuard<'static, K, V> {
        let owned = |hold: StagedKey<Hold<'_, K, V>>| hold.name.of(hold.key.into_owned());
        let holds = mem::take(&mut self.holds).into_iter().map(owned).collect();
        MultiGuard { holds }
    }

    fn find<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<usize>
    where
        K: Borrow<Q>,
    {
        let stripes = self.holds.first()?.key.stripes()?;
        let identity = stripes.identity::<K>(key);
        let hash = stripes.hash(identity);
        let id = stripes.stripe(hash).find(hash, key)?.id;
        let order = |hold: &StagedKey<Hold<'_, K, V>>| (hold.name.identity, hold.key.id.number);
        (self
            .holds
            .binary_search_by_key(&(identity, id.number), order))
        .ok()
    }
}

impl<K, V> Drop for MultiGuard<'_, K, V> {
    /// Unlocks the last key first: a waiter for an earlier one then finds the later ones free.
    fn drop(&mut self) {
        while let Some(last) = self.holds.len().checked_sub(1) {
            self.holds.truncate(last);
        }
    }
}

impl<K, V> fmt::Debug for MultiGuard<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiGuard")
            .field("keys", &self.holds.len())
            .finish_non_exhaustive()
    }
}
