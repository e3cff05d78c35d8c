//! The future and the guard of several keys.
//!
//! All callers lock their keys in the order of the keys' identities. So no two of them can each
//! hold a key that the other one waits for (Havender, 1968).

use std::borrow::Borrow;
use std::hash::Hash;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{fmt, mem};

use super::table::{Access, Held, Member, Place, TableRef, block, cooperate};
use crate::sync::spare::{Spare, SpareList};
use crate::types::{FencingToken, Key, sort_by_key};

thread_local!(static SPARE: Spare<Member> = const { Spare::new() });

/// The keys of a call, of which the first ones are locked. Dropping it releases those.
#[derive(Default)]
struct Set<'t> {
    /// `None` once another set has the keys.
    table: Option<TableRef<'t>>,
    /// Sorted, and without duplicates.
    members: Vec<Member>,
    locked: usize,
}

impl Set<'_> {
    fn into_owned(mut self) -> Set<'static> {
        Set {
            table: self.table.take().map(TableRef::into_owned),
            members: mem::take(&mut self.members),
            locked: self.locked,
        }
    }

    fn poll(&mut self, place: &mut Place, context: &Context<'_>) -> Poll<()> {
        let Some(table) = self.table.as_ref().map(TableRef::get) else {
            return Poll::Pending;
        };
        if place.is_queued() {
            self.members[self.locked].lock = ready!(table.poll_queued(place, context));
            self.locked += 1;
        }
        loop {
            self.locked += table.lock_many_fast(&mut self.members[self.locked..]);
            let Some(next) = self.members.get_mut(self.locked) else {
                return Poll::Ready(());
            };
            next.lock = ready!(table.join(next.key, next.access, place, context));
            self.locked += 1;
        }
    }

    fn try_lock(&mut self) -> Option<()> {
        let table = self.table.as_ref()?.get();
        for member in &mut self.members[self.locked..] {
            member.lock = table.try_lock(member.key, member.access)?;
            self.locked += 1;
        }
        Some(())
    }

    fn wait(&mut self, place: &mut Place, timeout: Duration) -> Option<()> {
        // The waker of a thread takes an allocation.
        if self
            .poll(place, &Context::from_waker(Waker::noop()))
            .is_ready()
        {
            return Some(());
        }
        block(timeout, |context| self.poll(place, context))
    }

    fn unlock(&mut self) {
        if let Some(table) = self.table.as_ref().map(TableRef::get) {
            table.unlock_many(&self.members[..self.locked]);
        }
        SPARE.keep(mem::take(&mut self.members));
    }
}

impl Drop for Set<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.table.is_some() {
            self.unlock();
        }
    }
}

/// Sorts the keys, and leaves each one once, with its strongest access.
#[inline]
fn normalize(members: &mut Vec<Member>) {
    if !sort_by_key(members, |member| member.key) {
        members.dedup_by(|repeat, first| {
            let is_same = repeat.key == first.key;
            if is_same {
                first.access = first.access.max(repeat.access);
            }
            is_same
        });
    }
}

/// The future of [`Locks::write_all`](super::Locks::write_all) and its kin, which resolves to a
/// [`MultiGuard`].
///
/// # Cancel safety
///
/// May be dropped at any time. It then leaves its queue, and releases the keys that it has.
#[must_use = "the locks are not taken until they are awaited"]
pub struct LockAll<'t, K: ?Sized> {
    set: Set<'t>,
    place: Place,
    keys: PhantomData<fn(&K)>,
}

impl<'t, K: ?Sized> LockAll<'t, K> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn new(table: TableRef<'t>, keys: impl Iterator<Item = (Key, Access)>) -> Self {
        let mut members = SPARE.take_list();
        let lock = Held::NONE;
        members.extend(keys.map(|(key, access)| Member { key, access, lock }));
        normalize(&mut members);
        Self {
            set: Set {
                table: Some(table),
                members,
                locked: 0,
            },
            place: Place::default(),
            keys: PhantomData,
        }
    }

    /// Returns the same future without the borrow of the table, for another task. It keeps its keys
    /// and its place.
    pub fn into_owned(mut self) -> LockAll<'static, K> {
        LockAll {
            set: mem::take(&mut self.set).into_owned(),
            place: mem::take(&mut self.place),
            keys: PhantomData,
        }
    }

    /// Locks all keys if that needs no wait, or else none. Other callers may find some of them
    /// locked meanwhile.
    #[must_use = "dropping the guard releases the locks"]
    pub fn try_now(mut self) -> Option<MultiGuard<'t, K>> {
        if self.place.is_queued() {
            return self.wait_timeout(Duration::ZERO);
        }
        self.set.try_lock()?;
        Some(self.guard())
    }

    /// Blocks the thread until all keys are locked; see [`Lock::wait`](super::Lock::wait).
    pub fn wait(mut self) -> MultiGuard<'t, K> {
        while self.set.wait(&mut self.place, Duration::MAX).is_none() {}
        self.guard()
    }

    /// Blocks the thread until all keys are locked. Returns `None` after `timeout` of real time in
    /// total.
    #[must_use = "dropping the guard releases the locks"]
    pub fn wait_timeout(mut self, timeout: Duration) -> Option<MultiGuard<'t, K>> {
        self.set.wait(&mut self.place, timeout)?;
        Some(self.guard())
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn guard(&mut self) -> MultiGuard<'t, K> {
        MultiGuard {
            set: mem::take(&mut self.set),
            keys: PhantomData,
        }
    }
}

impl<'t, K: ?Sized> Future for LockAll<'t, K> {
    type Output = MultiGuard<'t, K>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { set, place, .. } = &mut *self;
        ready!(cooperate(context, |context| set.poll(place, context)));
        Poll::Ready(self.guard())
    }
}

impl<K: ?Sized> Drop for LockAll<'_, K> {
    #[inline]
    fn drop(&mut self) {
        if let Some(table) = &self.set.table {
            table.get().leave(mem::take(&mut self.place));
        }
    }
}

impl<K: ?Sized> fmt::Debug for LockAll<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockAll")
            .field("keys", &self.set.members.len())
            .field("locked", &self.set.locked)
            .finish_non_exhaustive()
    }
}

/// Several locked keys. Dropping the guard releases all of them.
#[must_use = "dropping the guard releases the locks"]
pub struct MultiGuard<'t, K: ?Sized> {
    set: Set<'t>,
    keys: PhantomData<fn(&K)>,
}

impl<K: ?Sized> MultiGuard<'_, K> {
    /// Returns the [fencing token](super::Guard::token) of a key, if the guard has that key. Takes
    /// time in the logarithm of the number of keys.
    #[must_use]
    pub fn token<Q: Hash + ?Sized>(&self, key: &Q) -> Option<FencingToken>
    where
        K: Borrow<Q>,
    {
        let key = self.set.table.as_ref()?.get().key::<K>(key);
        let members = &self.set.members;
        let at = members
            .binary_search_by_key(&key, |member| member.key)
            .ok()?;
        Some(FencingToken::granted(members[at].lock.token))
    }

    /// Returns the same guard without the borrow of the table.
    pub fn into_owned(self) -> MultiGuard<'static, K> {
        MultiGuard {
            set: self.set.into_owned(),
            keys: PhantomData,
        }
    }
}

impl<K: ?Sized> fmt::Debug for MultiGuard<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiGuard")
            .field("keys", &self.set.locked)
            .finish_non_exhaustive()
    }
}
