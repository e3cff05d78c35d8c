//! The table of a `Locks`: the [`PlainLockState`] of each key that is in use, by the key's
//! identity.
//!
//! A stripe has room for one key in the cache line of its mutex, and a hash table for all others.
//! So a call usually moves one line between threads, and not three.

use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::task::{Poll, Waker, ready};

use hashbrown::HashTable;

use super::state::{Access, PlainLockState, Ticket, Usage, Wakes};
use super::stripes::{Stripes, StripesRef, Tokens, shrink};
use crate::types::{FencingToken, Key};

pub(super) type Table = Stripes<Keys>;
pub(super) type TableRef<'t> = StripesRef<'t, Keys>;

// It has no values.
impl RefUnwindSafe for Table {}
impl UnwindSafe for Table {}

/// A [`Key`] with the alignment of a word. With its own, a stripe would not fit a cache line.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C, packed(8))]
struct Packed(Key);

/// The identity of a key, with its hash.
#[derive(Clone, Copy)]
pub(super) struct HashedIdentity {
    identity: Packed,
    hash: u64,
}

impl HashedIdentity {
    #[inline]
    pub(super) fn identity(&self) -> Key {
        self.identity.0
    }
}

struct PlainEntry {
    identity: Packed,
    state: PlainLockState,
}

impl PlainEntry {
    #[inline]
    fn free(identity: Packed) -> Self {
        let state = PlainLockState::default();
        Self { identity, state }
    }
}

/// The keys of one stripe.
pub(super) struct Keys {
    /// It may be free. Even then, its key is not among the others.
    first: PlainEntry,
    /// None of them is free.
    others: Option<Box<HashTable<PlainEntry>>>,
    /// Of all these keys.
    holders: usize,
    tokens: Tokens,
}

impl Keys {
    pub(super) fn new(tokens: Tokens) -> Self {
        Self {
            first: PlainEntry::free(Packed(Key::from_raw(0))),
            others: None,
            holders: 0,
            tokens,
        }
    }

    /// The state of a key. If that is free, the caller has to lock it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn state(&mut self, name: &HashedIdentity, table: &Table) -> &mut PlainLockState {
        if self.holders == 0 {
            self.first.identity = name.identity;
        } else if self.first.identity != name.identity {
            return self.state_slow(*name, table);
        }
        &mut self.first.state
    }

    #[inline(never)]
    fn state_slow(
        &mut self,
        HashedIdentity { identity, hash }: HashedIdentity,
        table: &Table,
    ) -> &mut PlainLockState {
        let others = self.others.get_or_insert_default();
        let entry = match others.find_entry(hash, |other| other.identity == identity) {
            Ok(found) => found.into_mut(),
            Err(_) if self.first.state.is_free() => {
                self.first.identity = identity;
                &mut self.first
            }
            Err(absent) => (absent.into_table())
                .insert_unique(hash, PlainEntry::free(identity), |other| {
                    table.rehash(other)
                })
                .into_mut(),
        };
        &mut entry.state
    }

    /// Takes a step that may change the holders of a key that is in use.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn change<R>(
        &mut self,
        name: &HashedIdentity,
        table: &Table,
        step: impl FnOnce(&mut PlainLockState) -> R,
    ) -> R {
        if self.first.identity == name.identity {
            counting(&mut self.holders, &mut self.first.state, step)
        } else {
            self.change_slow(*name, table, step)
        }
    }

    #[inline(never)]
    fn change_slow<R>(
        &mut self,
        HashedIdentity { identity, hash }: HashedIdentity,
        table: &Table,
        step: impl FnOnce(&mut PlainLockState) -> R,
    ) -> R {
        let others = self.others.as_mut().expect("a key in use has an entry");
        let Ok(mut found) = others.find_entry(hash, |other| other.identity == identity) else {
            unreachable!("a key in use has an entry");
        };
        let result = counting(&mut self.holders, &mut found.get_mut().state, step);
        if found.get().state.is_free() {
            found.remove();
            shrink(others, |other| table.rehash(other));
        }
        result
    }
}

/// Takes the step, and keeps the stripe's count of `holders`.
#[cfg_attr(not(debug_assertions), inline(always))]
fn counting<R>(
    holders: &mut usize,
    state: &mut PlainLockState,
    step: impl FnOnce(&mut PlainLockState) -> R,
) -> R {
    *holders -= state.holders();
    let result = step(state);
    *holders += state.holders();
    result
}

impl Table {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn name<K: ?Sized>(&self, key: &(impl Hash + ?Sized)) -> HashedIdentity {
        let identity = self.identity::<K>(key);
        HashedIdentity {
            identity: Packed(identity),
            hash: self.hash(identity),
        }
    }

    fn rehash(&self, entry: &PlainEntry) -> u64 {
        self.hash(entry.identity.0)
    }

    pub(super) fn len(&self) -> usize {
        self.each().map(|keys| keys.holders).sum()
    }

    pub(super) fn usage(&self, name: &HashedIdentity) -> Usage {
        let keys = self.stripe(name.hash);
        let is_it = |entry: &PlainEntry| entry.identity == name.identity;
        let entry = if is_it(&keys.first) {
            Some(&keys.first)
        } else {
            (keys.others.as_ref()).and_then(|others| others.find(name.hash, is_it))
        };
        entry.map_or_default(|entry| entry.state.usage())
    }

    /// Locks the key. If that needs a wait, a caller with a `waker` joins the queue, and has its
    /// `ticket` until the key is locked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn poll(
        &self,
        name: &HashedIdentity,
        access: Access,
        ticket: &mut Option<Ticket>,
        waker: Option<&Waker>,
    ) -> Poll<FencingToken> {
        if let Some(queued) = *ticket {
            let token = ready!(self.poll_queued(*name, queued, waker));
            *ticket = None;
            return Poll::Ready(token);
        }
        let mut keys = self.stripe(name.hash);
        let state = keys.state(name, self);
        if !state.try_lock(access) {
            *ticket = waker.map(|waker| state.wait(access, waker));
            return Poll::Pending;
        }
        keys.holders += 1;
        Poll::Ready(keys.tokens.take())
    }

    #[inline(never)]
    fn poll_queued(
        &self,
        name: HashedIdentity,
        ticket: Ticket,
        waker: Option<&Waker>,
    ) -> Poll<FencingToken> {
        let mut replaced = None;
        let mut keys = self.stripe(name.hash);
        if keys.state(&name, self).poll(ticket, waker, &mut replaced) {
            Poll::Ready(keys.tokens.take())
        } else {
            Poll::Pending
        }
    }

    /// Leaves the queue, and returns the waker. A lock that was granted meanwhile passes on.
    #[inline(never)]
    pub(super) fn cancel(&self, name: HashedIdentity, ticket: Ticket) -> Option<Waker> {
        let mut wakes = Wakes::default();
        let mut keys = self.stripe(name.hash);
        keys.change(&name, self, |state| state.cancel(ticket, &mut wakes))
    }

    #[inline]
    pub(super) fn unlock(&self, name: &HashedIdentity) {
        self.unlock_inlined(name);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn unlock_inlined(&self, name: &HashedIdentity) {
        let mut wakes = Wakes::default();
        (self.stripe(name.hash)).change(name, self, |state| state.unlock(&mut wakes));
    }

    pub(super) fn downgrade(&self, name: &HashedIdentity) {
        let mut wakes = Wakes::default();
        (self.stripe(name.hash)).change(name, self, |state| state.downgrade(&mut wakes));
    }
}
