//! The state of one key of a map. Its stripe's mutex orders all steps.
//!
//! The entry counts its holders. Its waiters, and their list, are those of any other lock
//! (`queue/waiter.rs`).
//!
//! | holders | waiters | a new caller |
//! |---|---|---|
//! | none | none | holds the key at once |
//! | some | none | joins readers as a reader; else waits |
//! | some | some, the first of which they exclude | waits |
//!
//! The thread that changes the holders, or takes out a waiter, serves the list. A waiter counts as
//! a holder from then on, and fetches its loan when it is polled.
//!
//! 1. Each holder, waiter and future that has looked up the key has a *pin*. The entry stays while
//!    it has a pin or a value.
//! 2. A waiter that gives up is either still in the list, or a holder. It finds out under the
//!    mutex.
//! 3. A writer moves the value out, and a reader clones its `Arc`. Both let go of it before they
//!    leave. So a writer finds the value in the entry, and its `Arc` without a clone.
//! 4. The stripe counts the tokens, so they rise although entries come and go.

use std::mem::{self, ManuallyDrop};
use std::task::Waker;

use super::STRIPES;
use crate::locks::table::Access;
use crate::queue::{Acquired, PlainRequest, WaitList, WaitPolicy, Waiter};
use crate::sync::{Arc, wake};
use crate::table::{FIRST_HOLD, Handle};
use crate::types::{FencingToken, Key, Mode, Tick, Timestamp, Token};

/// Of an entry. No two in a map have the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Number(u64);

impl Number {
    /// The key of the plain lock by which callers take turns to load the entry's value.
    #[inline]
    pub(super) fn key(self) -> Key {
        Key::from_raw(self.0.into())
    }
}

/// Names an entry without its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Id {
    pub(super) hash: u64,
    pub(super) number: Number,
}

/// The counters of a stripe.
pub(super) struct Counters {
    /// The entries with `has_value`.
    pub(super) values: usize,
    /// The last [`Number`]. Its remainder is the index of the stripe.
    number: u64,
    token: Token,
    /// An emptied list, for the next key that needs one.
    spare: Option<Box<WaitList>>,
}

impl Counters {
    pub(super) fn new(stripe: usize, floor: Token) -> Self {
        Self {
            values: 0,
            number: stripe as u64,
            token: floor,
            spare: None,
        }
    }

    #[inline]
    pub(super) fn next_number(&mut self) -> Number {
        self.number += STRIPES as u64;
        Number(self.number)
    }

    #[inline]
    fn next_token(&mut self) -> FencingToken {
        self.token.0 += 1;
        FencingToken::granted(self.token)
    }
}

/// A key's value, in the form that its last holder has needed.
pub(super) enum Value<V> {
    Own(Option<V>),
    /// Never `None`.
    Shared(Arc<Option<V>>),
}

impl<V> Value<V> {
    #[inline]
    pub(super) fn take(&mut self) -> Self {
        mem::replace(self, Self::Own(None))
    }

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
}

/// What a holder gets from its entry.
pub(super) struct Loan<V> {
    pub(super) token: FencingToken,
    pub(super) value: Value<V>,
}

/// The wakers of waiters that have got their key. Dropping it wakes them, so it has to outlive the
/// guard of the mutex.
#[derive(Default)]
pub(super) struct Wakes(
    /// The first, and all others. Most releases have none, and so make no call to drop it.
    ManuallyDrop<Option<(Waker, Vec<Waker>)>>,
);

impl Wakes {
    #[inline]
    fn add(&mut self, waker: Waker) {
        match &mut *self.0 {
            None => *self.0 = Some((waker, vec![])),
            Some((_, others)) => others.push(waker),
        }
    }

    #[inline(never)]
    fn wake(&mut self) {
        if let Some((first, others)) = self.0.take() {
            wake::wake_one(first);
            if !others.is_empty() {
                wake::wake_all(others);
            }
        }
    }
}

impl Drop for Wakes {
    #[inline]
    fn drop(&mut self) {
        if self.0.is_some() {
            self.wake();
        }
    }
}

pub(super) struct Entry<K, V> {
    pub(super) id: Id,
    pub(super) key: K,
    /// Empty while a writer has it.
    pub(super) value: Value<V>,
    /// As the last writer has left the key.
    pub(super) has_value: bool,
    pub(super) pins: usize,
    holders: usize,
    /// Of the holders.
    access: Access,
    /// Never empty.
    waiters: Option<Box<WaitList>>,
}

impl<K, V> Entry<K, V> {
    #[inline]
    pub(super) fn new(id: Id, key: K) -> Self {
        Self {
            id,
            key,
            value: Value::Own(None),
            has_value: false,
            pins: 0,
            holders: 0,
            access: Access::Read,
            waiters: None,
        }
    }

    /// The numbers of its holders and of its waiters.
    pub(super) fn callers(&self) -> (usize, usize) {
        let waiters = self.waiters.as_ref().map_or(0, |list| list.len());
        (self.holders, waiters)
    }

    #[inline]
    fn admits(&self, access: Access) -> bool {
        self.holders == 0 || access.max(self.access) == Access::Read
    }

    /// Makes a holder of a caller with a pin, unless it would have to wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn try_hold(&mut self, access: Access, counters: &mut Counters) -> Option<Loan<V>> {
        if !self.admits(access) || self.waiters.is_some() {
            return None;
        }
        self.holders += 1;
        self.access = access;
        Some(self.lend(counters))
    }

    /// The loan of a new holder.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn lend(&mut self, counters: &mut Counters) -> Loan<V> {
        let value = match self.access {
            Access::Write => Value::Own(self.value.take().into_own()),
            Access::Read => self.value.share(),
        };
        let token = counters.next_token();
        Loan { token, value }
    }

    /// Makes a waiter of a caller that can't [hold](Self::try_hold) the key.
    #[inline(never)]
    pub(super) fn wait(
        &mut self,
        access: Access,
        waker: Waker,
        counters: &mut Counters,
    ) -> Arc<Waiter> {
        let plain = PlainRequest::timeless(self.id.number.key());
        let request = (&plain, access.mode(), WaitPolicy::default());
        let waiter = Waiter::plain(request, None, (self.id.hash, Timestamp::ZERO), Some(waker));
        let spare = || counters.spare.take().unwrap_or_default();
        let list = self.waiters.get_or_insert_with(spare);
        list.append(Arc::clone(&waiter));
        waiter
    }

    /// Grants the key to the first waiters that the holders admit.
    #[inline(never)]
    fn serve(&mut self, counters: &mut Counters, wakes: &mut Wakes) {
        let Some(mut list) = self.waiters.take() else {
            return;
        };
        while let Some(first) = list.first() {
            let mode = first.request.mode;
            let access = match mode {
                Mode::Shared => Access::Read,
                _ => Access::Write,
            };
            if !self.admits(access) {
                self.waiters = Some(list);
                return;
            }
            self.holders += 1;
            self.access = access;
            // Its token comes with its loan.
            let acquired = Acquired {
                handle: Handle::queued(mode.code(), FIRST_HOLD),
                token: Token::NONE,
                deadline: Tick::ENDLESS,
            };
            if let Some(waker) = first.answer.grant(acquired) {
                wakes.add(waker);
            }
            list.remove_first();
        }
        list.trim();
        counters.spare = Some(list);
    }

    /// Forgets a waiter that gives up (rule 2).
    pub(super) fn cancel(
        &mut self,
        waiter: &Arc<Waiter>,
        counters: &mut Counters,
        wakes: &mut Wakes,
    ) {
        if !(self.waiters.as_mut()).is_some_and(|list| list.remove(waiter)) {
            self.holders -= 1;
        }
        self.serve(counters, wakes);
    }

    /// Forgets a holder, and takes the value of a writer.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn leave(
        &mut self,
        written: Option<&mut Option<V>>,
        counters: &mut Counters,
        wakes: &mut Wakes,
    ) {
        if let Some(value) = written {
            self.store(value.take(), counters);
        }
        self.holders -= 1;
        if self.holders == 0 && self.waiters.is_some() {
            self.serve(counters, wakes);
        }
    }

    /// Makes a reader of the writer, and returns the value to it.
    pub(super) fn downgrade(
        &mut self,
        value: Option<V>,
        counters: &mut Counters,
        wakes: &mut Wakes,
    ) -> Value<V> {
        self.store(value, counters);
        self.access = Access::Read;
        self.serve(counters, wakes);
        self.value.share()
    }

    #[inline]
    fn store(&mut self, value: Option<V>, counters: &mut Counters) {
        counters.values += usize::from(value.is_some());
        counters.values -= usize::from(self.has_value);
        self.has_value = value.is_some();
        // The writer has left nothing to drop.
        mem::forget(mem::replace(&mut self.value, Value::Own(value)));
    }
}
