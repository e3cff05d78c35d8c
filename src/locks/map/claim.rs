//! The way of one caller to a key's value, and back: [`Wanted`], [`Claim`] and [`Hold`].
//!
//! `entry.rs` has the protocol. A caller takes each step of it under the stripe's mutex. Without
//! the mutex, it polls its waiter, wakes others, and drops keys and values.

use std::borrow::Borrow;
use std::mem;
use std::ops::Deref;
use std::task::{Context, Poll, ready};

use super::entries::Entries;
use super::entry::{Id, Loan, Value, Wakes};
use crate::locks::table::{Access, Table};
use crate::queue::Waiter;
use crate::sync::{Arc, Mutex};
use crate::types::FencingToken;

/// The keys of a map with the same few bits of their hashes.
///
/// The mutex with its counters fills one cache line.
#[repr(C, align(64))]
pub(super) struct Stripe<K, V> {
    pub(super) entries: Mutex<Entries<K, V>>,
    /// It hashes the keys.
    pub(super) table: Table,
}

/// The reference by which a future or a guard reaches its stripe.
enum StripeRef<'m, K, V> {
    Borrowed(&'m Arc<Stripe<K, V>>),
    Owned(Arc<Stripe<K, V>>),
}

impl<K, V> StripeRef<'_, K, V> {
    fn into_owned(self) -> StripeRef<'static, K, V> {
        StripeRef::Owned(match self {
            Self::Borrowed(stripe) => Arc::clone(stripe),
            Self::Owned(stripe) => stripe,
        })
    }
}

impl<K, V> Deref for StripeRef<'_, K, V> {
    type Target = Stripe<K, V>;

    #[inline]
    fn deref(&self) -> &Stripe<K, V> {
        match self {
            Self::Borrowed(stripe) => stripe,
            Self::Owned(stripe) => stripe,
        }
    }
}

/// A key that a caller has named, but not looked up yet.
pub(super) struct Wanted<'m, 'k, K, V, Q: ?Sized> {
    pub(super) stripe: &'m Arc<Stripe<K, V>>,
    pub(super) hash: u64,
    pub(super) key: &'k Q,
    /// Makes the key of a new entry.
    pub(super) own: fn(&Q) -> K,
}

impl<'m, K: Borrow<Q>, V, Q: Eq + ?Sized> Wanted<'m, '_, K, V, Q> {
    /// Pins the key's entry, and holds the key in the same step if it can. If not, the empty
    /// `claim` gets the pin, and the task of `context` waits.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn arrive(
        &self,
        access: Access,
        context: Option<&Context<'_>>,
        claim: &mut Claim<'m, K, V>,
    ) -> Option<Hold<'m, K, V>> {
        debug_assert!(claim.stripe.is_none(), "a claim has one pin");
        let mut entries = self.stripe.entries.lock();
        let (entry, counters) = entries.pin(self.hash, self.key, self.own);
        let id = entry.id;
        let stripe = Some(StripeRef::Borrowed(self.stripe));
        if let Some(loan) = entry.try_hold(access, counters) {
            return Some(Hold {
                stripe,
                id,
                access,
                loan,
            });
        }
        // It has nothing to drop. It has the pin before the clone of the waker can panic.
        mem::forget(mem::replace(&mut claim.stripe, stripe));
        claim.id = id;
        claim.access = access;
        claim.waiter = Some(entry.wait(access, context?.waker().clone(), counters));
        None
    }

    pub(super) fn pin(&self, access: Access) -> Claim<'m, K, V> {
        let id = (self.stripe.entries.lock())
            .pin(self.hash, self.key, self.own)
            .0
            .id;
        Claim::new(self.stripe, id, access)
    }
}

/// A pin on an entry, and perhaps a place among its waiters. Dropping it gives up both.
pub(super) struct Claim<'m, K, V> {
    /// `None` if it has no pin.
    stripe: Option<StripeRef<'m, K, V>>,
    pub(super) id: Id,
    pub(super) access: Access,
    waiter: Option<Arc<Waiter>>,
}

impl<'m, K, V> Claim<'m, K, V> {
    /// A claim that stays pending.
    #[inline]
    pub(super) fn none() -> Self {
        Self {
            stripe: None,
            id: Id::default(),
            access: Access::Read,
            waiter: None,
        }
    }

    /// Takes over a pin of that entry.
    #[inline]
    pub(super) fn new(stripe: &'m Arc<Stripe<K, V>>, id: Id, access: Access) -> Self {
        Self {
            stripe: Some(StripeRef::Borrowed(stripe)),
            id,
            access,
            waiter: None,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiter.is_some()
    }

    pub(super) fn into_owned(mut self) -> Claim<'static, K, V> {
        Claim {
            stripe: self.stripe.take().map(StripeRef::into_owned),
            id: self.id,
            access: self.access,
            waiter: self.waiter.take(),
        }
    }

    /// Locks the key. If that needs a wait, the task of `context` waits; without one, the caller
    /// has to drop the claim.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn poll(&mut self, context: Option<&Context<'_>>) -> Poll<Hold<'m, K, V>> {
        let (Some(stripe), Some(waiter)) = (self.stripe.as_deref(), &self.waiter) else {
            return self.arrive(context);
        };
        if let Some(context) = context {
            ready!(waiter.poll_answered(context));
        }
        if waiter.answer.take_if(|_| true).is_none() {
            return Poll::Pending;
        }
        let mut entries = stripe.entries.lock();
        let (entry, counters) = entries.get(self.id);
        let loan = entry.lend(counters);
        drop(entries);
        if let Some(waiter) = self.waiter.take() {
            waiter.recycle();
        }
        Poll::Ready(self.hold(loan))
    }

    #[inline(never)]
    fn arrive(&mut self, context: Option<&Context<'_>>) -> Poll<Hold<'m, K, V>> {
        let Some(stripe) = self.stripe.as_deref() else {
            return Poll::Pending;
        };
        let mut entries = stripe.entries.lock();
        let (entry, counters) = entries.get(self.id);
        if let Some(loan) = entry.try_hold(self.access, counters) {
            drop(entries);
            return Poll::Ready(self.hold(loan));
        }
        self.waiter =
            context.map(|context| entry.wait(self.access, context.waker().clone(), counters));
        Poll::Pending
    }

    #[inline]
    fn hold(&mut self, loan: Loan<V>) -> Hold<'m, K, V> {
        Hold {
            stripe: self.stripe.take(),
            id: self.id,
            access: self.access,
            loan,
        }
    }

    #[inline(never)]
    fn give_up(&mut self) {
        if let Some(stripe) = &self.stripe {
            let mut wakes = Wakes::default();
            let _idle = stripe.entries.lock().unpin(self.id, |(entry, counters)| {
                if let Some(waiter) = &self.waiter {
                    entry.cancel(waiter, counters, &mut wakes);
                }
            });
        }
    }
}

impl<K, V> Drop for Claim<'_, K, V> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if self.stripe.is_some() {
            self.give_up();
        }
    }
}

/// A locked key with its value. Dropping it returns the value, and unlocks the key.
pub(super) struct Hold<'m, K, V> {
    /// `None` once another hold has the key.
    stripe: Option<StripeRef<'m, K, V>>,
    pub(super) id: Id,
    access: Access,
    loan: Loan<V>,
}

impl<K, V> Hold<'_, K, V> {
    pub(super) fn token(&self) -> FencingToken {
        self.loan.token
    }

    pub(super) fn key(&self) -> K
    where
        K: Clone,
    {
        let stripe = self.stripe().expect("a guard has its key");
        stripe.entries.lock().get(self.id).0.key.clone()
    }

    pub(super) fn stripe(&self) -> Option<&Stripe<K, V>> {
        self.stripe.as_deref()
    }

    #[inline]
    #[expect(clippy::ref_option, reason = "a guard dereferences to it")]
    pub(super) fn value(&self) -> &Option<V> {
        match &self.loan.value {
            Value::Own(value) => value,
            Value::Shared(value) => value,
        }
    }

    /// `None` for a reader.
    #[inline]
    pub(super) fn value_mut(&mut self) -> Option<&mut Option<V>> {
        match &mut self.loan.value {
            Value::Own(value) if self.access == Access::Write => Some(value),
            _ => None,
        }
    }

    /// The caller is the writer.
    pub(super) fn downgrade(&mut self) {
        debug_assert_eq!(self.access, Access::Write);
        let Some(stripe) = &self.stripe else { return };
        let value = self.loan.value.take().into_own();
        let mut wakes = Wakes::default();
        let mut entries = stripe.entries.lock();
        let (entry, counters) = entries.get(self.id);
        self.loan.value = entry.downgrade(value, counters, &mut wakes);
        self.access = Access::Read;
    }

    pub(super) fn into_owned(mut self) -> Hold<'static, K, V> {
        Hold {
            stripe: self.stripe.take().map(StripeRef::into_owned),
            id: self.id,
            access: self.access,
            loan: Loan {
                token: self.loan.token,
                value: self.loan.value.take(),
            },
        }
    }
}

impl<K, V> Drop for Hold<'_, K, V> {
    #[inline]
    fn drop(&mut self) {
        let Some(stripe) = self.stripe.as_deref() else {
            return;
        };
        let written = match &mut self.loan.value {
            Value::Own(value) => (self.access == Access::Write).then_some(value),
            shared @ Value::Shared(_) => {
                drop(shared.take());
                None
            }
        };
        // The key of an idle entry is dropped without the mutex.
        let mut wakes = Wakes::default();
        let _idle = stripe.entries.lock().unpin(self.id, |(entry, counters)| {
            entry.leave(written, counters, &mut wakes);
        });
    }
}
