//! The state of one key of a map. Its stripe's mutex orders all steps.
//!
//! The entry counts its holders. Callers that have to wait do so for a plain lock, which the entry
//! gets for the first of them. The holders have that lock together: the *stand-in*.
//!
//! | holders | waiters | stand-in | a new caller |
//! |---|---|---|---|
//! | none | none | none | holds the key at once |
//! | some | none | perhaps | joins readers as a reader; else makes sure of a stand-in, and waits |
//! | some | some | yes, in the holders' mode | waits |
//! | none | some | none: the lock is on its way to a waiter | waits |
//!
//! A waiter counts as such until it comes back with the plain lock. That becomes the stand-in,
//! unless other readers have one. The last holder to leave unlocks it.
//!
//! 1. Each holder, waiter and future that has looked up the key has a *pin*. The entry stays while
//!    it has a pin or a value.
//! 2. Each plain lock has a number that no other ever has. So unequal keys share none, and a new
//!    stand-in is free, even if a caller has not left the last lock yet.
//! 3. A writer moves the value out, and a reader clones its `Arc`. Both let go of it before they
//!    leave. So a writer finds the value in the entry, and its `Arc` without a clone.
//! 4. The stripe counts the tokens, so they rise although entries and plain locks come and go.

use std::mem;

use super::STRIPES;
use crate::locks::table::{Access, Held, Table};
use crate::sync::Arc;
use crate::types::{FencingToken, Key, Token};

/// Of an entry or a plain lock. No two in a map have the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Number(u64);

impl Number {
    /// The key of a plain lock. By that of an entry's own number, callers take turns to load.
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
}

impl Counters {
    pub(super) fn new(stripe: usize) -> Self {
        Self {
            values: 0,
            number: stripe as u64,
            token: Token::NONE,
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

/// A plain lock that is held.
#[derive(Clone, Copy)]
#[must_use]
pub(super) struct Plain {
    pub(super) lock: Number,
    pub(super) held: Held,
}

/// The answer to a new caller.
pub(super) enum Arrival<V> {
    Holds(Loan<V>),
    /// It counts as a waiter, and has to get that plain lock.
    Waits(Number),
    /// It would have to wait and may not, or the table of plain locks is full.
    Refused,
}

/// Only while the key has a waiter or a stand-in.
struct Queue {
    lock: Number,
    waiters: usize,
    stand_in: Option<Held>,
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
    queue: Option<Box<Queue>>,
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
            queue: None,
        }
    }

    /// The number of holders and waiters together, and the plain lock.
    pub(super) fn callers(&self) -> (usize, Option<Number>) {
        let queue = self.queue.as_ref();
        let waiters = queue.map_or(0, |queue| queue.waiters);
        (self.holders + waiters, queue.map(|queue| queue.lock))
    }

    /// The first step of a caller with a pin.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn arrive(
        &mut self,
        access: Access,
        may_wait: bool,
        counters: &mut Counters,
        table: &Table,
    ) -> Arrival<V> {
        let is_compatible = self.holders == 0 || access.max(self.access) == Access::Read;
        if is_compatible && self.queue.as_ref().is_none_or(|queue| queue.waiters == 0) {
            return Arrival::Holds(self.lend(access, counters));
        }
        // The waiters may all be readers whose turn has come. Only the plain lock knows that.
        let may_succeed = may_wait || is_compatible && access == Access::Read;
        if may_succeed && self.queue.is_none() {
            self.queue = Queue::behind(self.access, counters.next_number(), table);
        }
        match &mut self.queue {
            Some(queue) if may_succeed => {
                queue.waiters += 1;
                Arrival::Waits(queue.lock)
            }
            _ => Arrival::Refused,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lend(&mut self, access: Access, counters: &mut Counters) -> Loan<V> {
        debug_assert!(self.holders == 0 || access.max(self.access) == Access::Read);
        self.holders += 1;
        self.access = access;
        let value = match access {
            Access::Write => Value::Own(self.value.take().into_own()),
            Access::Read => self.value.share(),
        };
        let token = counters.next_token();
        Loan { token, value }
    }

    /// Makes a holder of a waiter that has got the plain lock. Returns that if it is not needed.
    #[inline]
    pub(super) fn admit(
        &mut self,
        access: Access,
        held: Held,
        counters: &mut Counters,
    ) -> (Loan<V>, Option<Plain>) {
        let queue = self.queue.as_mut().expect("a waiter keeps the queue");
        queue.waiters -= 1;
        let lock = queue.lock;
        let spare = queue.stand_in.replace(held);
        let loan = self.lend(access, counters);
        (loan, spare.map(|held| Plain { lock, held }))
    }

    /// Forgets a waiter that gives up.
    pub(super) fn cancel(&mut self) {
        let queue = self.queue.as_mut().expect("a waiter keeps the queue");
        queue.waiters -= 1;
        self.queue.take_if(|queue| queue.is_unused());
    }

    /// Forgets a holder, and takes the value of a writer. Returns the stand-in to the last holder.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn leave(
        &mut self,
        written: Option<&mut Option<V>>,
        counters: &mut Counters,
    ) -> Option<Plain> {
        if let Some(value) = written {
            self.store(value.take(), counters);
        }
        self.holders -= 1;
        let queue = self.queue.as_mut().filter(|_| self.holders == 0)?;
        let (lock, held) = (queue.lock, queue.stand_in.take()?);
        self.queue.take_if(|queue| queue.is_unused());
        Some(Plain { lock, held })
    }

    /// Makes a reader of the writer. If it has a stand-in, it becomes a waiter instead, which has
    /// to downgrade that lock and come back with it.
    pub(super) fn downgrade(
        &mut self,
        value: Option<V>,
        counters: &mut Counters,
    ) -> Result<Value<V>, Plain> {
        self.store(value, counters);
        self.access = Access::Read;
        let Some(queue) = &mut self.queue else {
            return Ok(self.value.share());
        };
        let held = queue.stand_in.take().expect("holders of a queue have one");
        let lock = queue.lock;
        queue.waiters += 1;
        self.holders = 0;
        Err(Plain { lock, held })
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

impl Queue {
    /// A queue with a stand-in for holders of that access. A free lock neither waits nor wakes.
    #[inline(never)]
    fn behind(access: Access, lock: Number, table: &Table) -> Option<Box<Self>> {
        let stand_in = Some(table.try_lock(lock.key(), access)?);
        Some(Box::new(Self {
            lock,
            waiters: 0,
            stand_in,
        }))
    }

    #[inline]
    fn is_unused(&self) -> bool {
        self.waiters == 0 && self.stand_in.is_none()
    }
}
