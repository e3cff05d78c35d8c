//! One key of a map: its lock ([`PlainLockState`]) and its value. Its stripe's mutex orders all
//! steps.
//!
//! A waiter that has become a holder fetches its loan when it is polled.
//!
//! 1. Each holder, waiter and future that has looked up the key has a *pin*. The entry stays while
//!    it has a pin or a value.
//! 2. A writer moves the value out, and a reader clones its `Arc`. Both let go of it before they
//!    leave. So a writer finds the value in the entry, and its `Arc` without a clone.
//!
//! The readers of an evicted load (`loads.rs`) share a value that the entry never has.

use std::cell::Cell;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::locks::state::{Access, PlainLockState, Wakes};
use crate::locks::stripes::Tokens;
use crate::sync::Arc;
use crate::types::FencingToken;

/// Of an entry. No two have the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Number(u64);

impl Number {
    /// The numbers of one thread rise, so a simulation orders its entries alike in each run. With a
    /// counter of its own, a stripe would take two cache lines.
    #[inline]
    pub(super) fn unique() -> Self {
        /// A thread takes so many numbers at once.
        const BLOCK: u64 = 1 << 16;
        static TAKEN: AtomicU64 = AtomicU64::new(BLOCK);
        thread_local!(static NEXT: Cell<u64> = const { Cell::new(0) });
        let mut next = NEXT.get();
        if next.is_multiple_of(BLOCK) {
            next = TAKEN.fetch_add(BLOCK, Ordering::Relaxed);
        }
        NEXT.set(next + 1);
        Self(next)
    }
}

/// Names an entry without its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Id {
    pub(super) hash: u64,
    pub(super) number: Number,
}

/// The counters of a stripe.
pub(super) struct Counters {
    /// The entries with `has_value`.
    pub(super) values: usize,
    tokens: Tokens,
}

impl Counters {
    pub(super) fn new(tokens: Tokens) -> Self {
        Self { values: 0, tokens }
    }

    /// Lends a value under a new token.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn loan<V>(&mut self, value: StoredValue<V>) -> Loan<V> {
        let token = self.tokens.take();
        Loan { token, value }
    }
}

/// A key's value, in the form that its last holder has needed.
pub(super) enum StoredValue<V> {
    Own(Option<V>),
    /// Never `None`.
    Shared(Arc<Option<V>>),
}

impl<V> StoredValue<V> {
    #[inline]
    pub(super) fn take(&mut self) -> Self {
        mem::replace(self, Self::Own(None))
    }

    #[inline]
    pub(super) fn into_own(self) -> Option<V> {
        match self {
            Self::Own(value) => value,
            Self::Shared(value) => Arc::into_inner(value).expect("readers have let go (rule 2)"),
        }
    }

    #[inline]
    pub(super) fn share(&mut self) -> Self {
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
    pub(super) value: StoredValue<V>,
}

pub(super) struct KeyEntry<K, V> {
    pub(super) id: Id,
    pub(super) key: K,
    /// Empty while a writer has it.
    pub(super) value: StoredValue<V>,
    /// As the last writer has left the key.
    pub(super) has_value: bool,
    pub(super) pins: usize,
    pub(super) state: PlainLockState,
}

impl<K, V> KeyEntry<K, V> {
    #[inline]
    pub(super) fn new(id: Id, key: K) -> Self {
        Self {
            id,
            key,
            value: StoredValue::Own(None),
            has_value: false,
            pins: 0,
            state: PlainLockState::default(),
        }
    }

    /// Makes a holder of a caller with a pin, unless it would have to wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn try_hold(&mut self, access: Access, counters: &mut Counters) -> Option<Loan<V>> {
        if !self.state.try_lock(access) {
            return None;
        }
        Some(self.lend(access, counters))
    }

    /// The loan of a new holder.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn lend(&mut self, access: Access, counters: &mut Counters) -> Loan<V> {
        let value = match access {
            Access::Write => StoredValue::Own(self.value.take().into_own()),
            Access::Read => self.value.share(),
        };
        counters.loan(value)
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
        self.state.unlock(wakes);
    }

    /// Makes a reader of the writer, and returns the stored value to it.
    pub(super) fn downgrade(
        &mut self,
        value: Option<V>,
        counters: &mut Counters,
        wakes: &mut Wakes,
    ) -> StoredValue<V> {
        self.store(value, counters);
        self.state.downgrade(wakes);
        self.value.share()
    }

    #[inline]
    fn store(&mut self, value: Option<V>, counters: &mut Counters) {
        counters.values += usize::from(value.is_some());
        counters.values -= usize::from(self.has_value);
        self.has_value = value.is_some();
        // The writer has left nothing to drop.
        mem::forget(mem::replace(&mut self.value, StoredValue::Own(value)));
    }
}
