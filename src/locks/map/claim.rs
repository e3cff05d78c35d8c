//! The way of one caller to a key's value, and back: [`Wanted`], [`Claim`] and [`Hold`].
//!
//! `entry.rs` has the protocol. A caller takes each step of it under the stripe's mutex. Without
//! the mutex, it waits for the plain lock, leaves its queue, unlocks it, and drops keys and values.

use std::borrow::Borrow;
use std::mem;
use std::ops::Deref;
use std::task::{Context, Poll, Waker, ready};

use scopeguard::guard;

use super::entries::Entries;
use super::entry::{Arrival, Id, Loan, Number, Plain, Value};
use crate::locks::table::{Access, Held, Place, Table, retry_when_full};
use crate::sync::{Arc, Mutex};
use crate::types::FencingToken;

/// The keys of a map with the same few bits of their hashes.
///
/// The mutex with its counters fills one cache line.
#[repr(C, align(64))]
pub(super) struct Stripe<K, V> {
    pub(super) entries: Mutex<Entries<K, V>>,
    pub(super) table: Table,
}

impl<K, V> Stripe<K, V> {
    /// Makes a holder of a waiter that has got the plain lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn admit(&self, id: Id, access: Access, held: Held) -> Loan<V> {
        let mut entries = self.entries.lock();
        let (entry, counters) = entries.get(id);
        let (loan, spare) = entry.admit(access, held, counters);
        drop(entries);
        // This wakes no task, since the stand-in stays.
        if let Some(spare) = spare {
            unlock(&self.table, spare);
        }
        loan
    }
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
    /// Pins the key's entry, and [arrives](super::entry::Entry::arrive) there in the same step.
    /// Without a hold, the empty `claim` gets the pin.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn arrive(
        &self,
        access: Access,
        may_wait: bool,
        claim: &mut Claim<'m, K, V>,
    ) -> Option<Hold<'m, K, V>> {
        debug_assert!(claim.stripe.is_none(), "a claim has one pin");
        let mut entries = self.stripe.entries.lock();
        let (entry, counters) = entries.pin(self.hash, self.key, self.own);
        let id = entry.id;
        let arrival = entry.arrive(access, may_wait, counters, &self.stripe.table);
        drop(entries);
        let stripe = Some(StripeRef::Borrowed(self.stripe));
        claim.lock = match arrival {
            Arrival::Holds(loan) => {
                return Some(Hold {
                    stripe,
                    id,
                    access,
                    loan,
                });
            }
            Arrival::Waits(lock) => Some(lock),
            Arrival::Refused => None,
        };
        // It has nothing to drop.
        mem::forget(mem::replace(&mut claim.stripe, stripe));
        claim.id = id;
        claim.access = access;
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

/// A pin on an entry, and perhaps a place in the queue of its lock. Dropping it gives up both.
pub(super) struct Claim<'m, K, V> {
    /// `None` if it has no pin.
    stripe: Option<StripeRef<'m, K, V>>,
    pub(super) id: Id,
    pub(super) access: Access,
    /// The plain lock to get, once the entry counts the claim as a waiter.
    lock: Option<Number>,
    place: Place,
}

impl<'m, K, V> Claim<'m, K, V> {
    /// A claim that stays pending.
    #[inline]
    pub(super) fn none() -> Self {
        Self {
            stripe: None,
            id: Id::default(),
            access: Access::Read,
            lock: None,
            place: Place::default(),
        }
    }

    /// Takes over a pin of that entry.
    #[inline]
    pub(super) fn new(stripe: &'m Arc<Stripe<K, V>>, id: Id, access: Access) -> Self {
        Self {
            stripe: Some(StripeRef::Borrowed(stripe)),
            id,
            access,
            lock: None,
            place: Place::default(),
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.lock.is_some()
    }

    pub(super) fn into_owned(mut self) -> Claim<'static, K, V> {
        Claim {
            stripe: self.stripe.take().map(StripeRef::into_owned),
            id: self.id,
            access: self.access,
            lock: self.lock,
            place: mem::take(&mut self.place),
        }
    }

    /// Locks the key. If that needs a wait, the task of `context` waits; without one, the caller
    /// has to drop the claim.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn poll(&mut self, context: Option<&Context<'_>>) -> Poll<Hold<'m, K, V>> {
        let (Some(stripe), Some(lock)) = (self.stripe.as_deref(), self.lock) else {
            return self.arrive(context);
        };
        let (table, place) = (&stripe.table, &mut self.place);
        let held = ready!(match context {
            Some(context) if place.is_queued() => table.poll_queued(place, context),
            Some(context) => table.join(lock.key(), self.access, place, context),
            None if place.is_queued() => {
                table.poll_queued(place, &Context::from_waker(Waker::noop()))
            }
            None => (table.try_lock(lock.key(), self.access)).map_or(Poll::Pending, Poll::Ready),
        });
        let loan = stripe.admit(self.id, self.access, held);
        Poll::Ready(self.hold(loan))
    }

    #[inline(never)]
    fn arrive(&mut self, context: Option<&Context<'_>>) -> Poll<Hold<'m, K, V>> {
        let Some(stripe) = self.stripe.as_deref() else {
            return Poll::Pending;
        };
        let mut entries = stripe.entries.lock();
        let (entry, counters) = entries.get(self.id);
        let arrival = entry.arrive(self.access, context.is_some(), counters, &stripe.table);
        drop(entries);
        match arrival {
            Arrival::Holds(loan) => Poll::Ready(self.hold(loan)),
            Arrival::Waits(lock) => {
                self.lock = Some(lock);
                self.poll(context)
            }
            Arrival::Refused => context.map_or(Poll::Pending, retry_when_full),
        }
    }

    #[inline]
    fn hold(&mut self, loan: Loan<V>) -> Hold<'m, K, V> {
        self.lock = None;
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
            // Both a waker and the drop of the key may panic. The other step is taken all the same.
            let _idle = stripe.entries.lock().unpin(self.id, |(entry, _)| {
                if self.is_waiting() {
                    entry.cancel();
                }
            });
            stripe.table.leave(mem::take(&mut self.place));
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
        let mut entries = stripe.entries.lock();
        let (entry, counters) = entries.get(self.id);
        let downgraded = entry.downgrade(value, counters);
        drop(entries);
        self.access = Access::Read;
        match downgraded {
            Ok(value) => self.loan.value = value,
            Err(Plain { lock, held }) => {
                // It has to be a holder again even if a waker panics.
                let mut held = guard(held, |held| {
                    self.loan.value = stripe.admit(self.id, Access::Read, held).value;
                });
                stripe.table.downgrade(lock.key(), &mut held);
            }
        }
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
        // The drop of a key may panic, so it comes last.
        let (stand_in, _idle) = (stripe.entries.lock())
            .unpin(self.id, |(entry, counters)| entry.leave(written, counters));
        if let Some(stand_in) = stand_in {
            unlock(&stripe.table, stand_in);
        }
    }
}

#[inline]
fn unlock(table: &Table, Plain { lock, held }: Plain) {
    table.unlock(lock.key(), held);
}
