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

use super::state::{Access, Ticket};
use super::table::{HashedIdentity, TableRef};
use super::waiting::{cooperate, poll_until_ready, poll_within};
use crate::sync::spare::{Spare, SpareList};
use crate::types::{FencingToken, sort_by_key};

thread_local!(static SPARE: Spare<KeyOfMany> = const { Spare::new() });

/// One of several keys.
#[derive(Clone, Copy)]
struct KeyOfMany {
    name: HashedIdentity,
    access: Access,
    /// `None` until the key is locked.
    token: Option<FencingToken>,
}

/// The keys of a call, of which the first ones are locked. Dropping it releases those, and leaves
/// the queue of the next one.
#[derive(Default)]
struct Set<'t> {
    /// `None` once another set has the keys.
    table: Option<TableRef<'t>>,
    /// Sorted, and without duplicates.
    members: Vec<KeyOfMany>,
    locked: usize,
    /// Of the waiter for the next key.
    ticket: Option<Ticket>,
}

impl Set<'_> {
    fn into_owned(mut self) -> Set<'static> {
        Set {
            table: self.table.take().map(TableRef::into_owned),
            members: mem::take(&mut self.members),
            locked: self.locked,
            ticket: self.ticket,
        }
    }

    /// Locks one key after the other; see [`Table::poll`](super::table::Table::poll).
    fn poll(&mut self, waker: Option<&Waker>) -> Poll<()> {
        let Some(table) = self.table.as_deref() else {
            return Poll::Pending;
        };
        for next in &mut self.members[self.locked..] {
            let token = ready!(table.poll(&next.name, next.access, &mut self.ticket, waker));
            next.token = Some(token);
            self.locked += 1;
        }
        Poll::Ready(())
    }

    /// Unlocks the last key first: a waiter for an earlier one then finds the later ones free.
    fn unlock(&mut self) {
        if let Some(table) = self.table.as_deref() {
            // Its drop may panic, so it comes after the last key.
            let _waker = (self.ticket)
                .and_then(|ticket| table.cancel(self.members[self.locked].name, ticket));
            for member in self.members[..self.locked].iter().rev() {
                table.unlock_inlined(&member.name);
            }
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
fn normalize(members: &mut Vec<KeyOfMany>) {
    if !sort_by_key(members, |member| member.name.identity()) {
        members.dedup_by(|repeat, first| {
            let is_same = repeat.name.identity() == first.name.identity();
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
    keys: PhantomData<fn(&K)>,
}

impl<'t, K: ?Sized> LockAll<'t, K> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn new(
        table: TableRef<'t>,
        keys: impl Iterator<Item = (HashedIdentity, Access)>,
    ) -> Self {
        let mut members = SPARE.take_list();
        let token = None;
        members.extend(keys.map(|(name, access)| KeyOfMany {
            name,
            access,
            token,
        }));
        normalize(&mut members);
        Self {
            set: Set {
                table: Some(table),
                members,
                locked: 0,
                ticket: None,
            },
            keys: PhantomData,
        }
    }

    /// Returns the same future without the borrow of the table, for another task. It keeps its keys
    /// and its place.
    pub fn into_owned(self) -> LockAll<'static, K> {
        LockAll {
            set: self.set.into_owned(),
            keys: PhantomData,
        }
    }

    /// Locks all keys if that needs no wait, or else none. Other callers may find some of them
    /// locked meanwhile.
    #[must_use = "dropping the guard releases the locks"]
    pub fn try_now(mut self) -> Option<MultiGuard<'t, K>> {
        self.set.poll(None).is_ready().then(|| self.guard())
    }

    /// Blocks the thread until all keys are locked; see [`Lock::wait`](super::Lock::wait).
    pub fn wait(mut self) -> MultiGuard<'t, K> {
        poll_until_ready(|waker| self.set.poll(waker));
        self.guard()
    }

    /// Blocks the thread until all keys are locked. Returns `None` after `timeout` of real time in
    /// total.
    #[must_use = "dropping the guard releases the locks"]
    pub fn wait_timeout(mut self, timeout: Duration) -> Option<MultiGuard<'t, K>> {
        poll_within(timeout, |waker| self.set.poll(waker))?;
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
        ready!(cooperate(context, |waker| self.set.poll(Some(waker))));
        Poll::Ready(self.guard())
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
        let key = self.set.table.as_ref()?.identity::<K>(key);
        let members = &self.set.members;
        let at = members
            .binary_search_by_key(&key, |member| member.name.identity())
            .ok()?;
        members[at].token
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
