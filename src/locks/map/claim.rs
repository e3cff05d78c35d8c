//! The way of one caller to a key's value, and back.
//!
//! A key in use has an *entry* in its stripe, with a number that no other entry ever has. That
//! number is the key of a plain lock. So equal keys share a lock, and no others do. A caller *pins*
//! the entry, gets the lock, borrows the value, returns it with the pin, and unlocks.
//!
//! | the caller | pin | lock | value |
//! |---|---|---|---|
//! | a [`Claim`] | yes | may wait for it | none |
//! | the [`Hold`] of a writer | yes | alone | moved out of the entry |
//! | the `Hold` of a reader | only if the key has no value | shared | a clone of the entry's `Arc` |
//!
//! 1. An entry stays while it has a pin or a value, and goes in the step that leaves it neither.
//!    Only a writer removes a value, and [`drain`](super::LockMap::drain) if it has no reader. So
//!    the entry of each claim and each hold stays.
//! 2. A key that comes back has a new entry, and so another lock. The last caller may not have left
//!    the old lock yet, but it has finished with the key.
//! 3. A holder lets go of the value before it unlocks. So a writer finds the value in the entry,
//!    and its `Arc` without a clone.
//! 4. Tokens are counted by the stripe, since a key keeps its stripe when it gets another lock.
//!
//! The stripe's mutex orders all steps on an entry. Under it, a caller may try the table's fast
//! path, which neither waits nor wakes. It joins and leaves a queue, unlocks, and drops keys and
//! values without the mutex.

use std::borrow::Borrow;
use std::mem;
use std::ops::Deref;
use std::task::{Context, Poll, ready};

use super::entries::{Entered, Entries, Id, Loan, Value};
use crate::locks::table::{Access, Held, Place, Table};
use crate::sync::{Arc, Mutex};
use crate::types::FencingToken;

/// The keys of a map with the same few bits of their hashes.
#[repr(align(64))]
pub(super) struct Stripe<K, V> {
    pub(super) entries: Mutex<Entries<K, V>>,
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
    /// Locks a key that is not in use, with one visit to its stripe. Otherwise, pins its entry.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn lock_fast(&self, access: Access) -> Result<Hold<'m, K, V>, Claim<'m, K, V>> {
        self.enter(
            access,
            #[inline(always)]
            |id| self.stripe.table.lock_fast(id.lock(), access),
        )
    }

    pub(super) fn pin(&self, access: Access) -> Claim<'m, K, V> {
        match self.enter(access, |_| None) {
            Ok(_) => unreachable!("it has not asked for the lock"),
            Err(claim) => claim,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn enter(
        &self,
        access: Access,
        lock: impl FnOnce(Id) -> Option<Held>,
    ) -> Result<Hold<'m, K, V>, Claim<'m, K, V>> {
        let (id, entered) =
            (self.stripe.entries.lock()).enter(self.hash, self.key, self.own, access, lock);
        match entered {
            Entered::Locked(held, loan) => Ok(Hold {
                stripe: Some(StripeRef::Borrowed(self.stripe)),
                id,
                access,
                held,
                loan,
            }),
            Entered::Pinned => Err(Claim::new(self.stripe, id, access)),
        }
    }
}

/// A pin on an entry, and perhaps a place in the queue of its lock. Dropping it gives up both.
pub(super) struct Claim<'m, K, V> {
    /// `None` if it has no pin.
    stripe: Option<StripeRef<'m, K, V>>,
    pub(super) id: Id,
    pub(super) access: Access,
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
            place: Place::default(),
        }
    }

    pub(super) fn is_queued(&self) -> bool {
        self.place.is_queued()
    }

    pub(super) fn into_owned(mut self) -> Claim<'static, K, V> {
        Claim {
            stripe: self.stripe.take().map(StripeRef::into_owned),
            id: self.id,
            access: self.access,
            place: mem::take(&mut self.place),
        }
    }

    /// Locks the key if that needs no wait. The claim is not queued.
    pub(super) fn try_lock(&mut self) -> Option<Hold<'m, K, V>> {
        let table = &self.stripe.as_ref()?.table;
        let held = table.try_lock(self.id.lock(), self.access)?;
        self.hold(held)
    }

    /// Locks the key, or waits for it.
    #[inline]
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Poll<Hold<'m, K, V>> {
        let Some(Stripe { table, .. }) = self.stripe.as_deref() else {
            return Poll::Pending;
        };
        let held = ready!(table.poll(self.id.lock(), self.access, &mut self.place, context));
        self.hold(held).map_or(Poll::Pending, Poll::Ready)
    }

    /// Like the first [`poll`](Self::poll), for a key that was in use a moment ago.
    #[inline]
    pub(super) fn join(&mut self, context: &Context<'_>) -> Poll<Hold<'m, K, V>> {
        let Some(Stripe { table, .. }) = self.stripe.as_deref() else {
            return Poll::Pending;
        };
        let held = ready!(table.join(self.id.lock(), self.access, &mut self.place, context));
        self.hold(held).map_or(Poll::Pending, Poll::Ready)
    }

    #[inline]
    fn hold(&mut self, held: Held) -> Option<Hold<'m, K, V>> {
        let stripe = self.stripe.take()?;
        let loan = stripe.entries.lock().lend(self.id, self.access);
        Some(Hold {
            stripe: Some(stripe),
            id: self.id,
            access: self.access,
            held,
            loan,
        })
    }

    #[inline(never)]
    fn give_up(&mut self) {
        if let Some(stripe) = &self.stripe {
            // Both a waker and the drop of the key may panic. The other step is taken all the same.
            let _idle = stripe.entries.lock().unpin(self.id, None);
            stripe.table.leave(mem::take(&mut self.place));
        }
    }
}

impl<K, V> Drop for Claim<'_, K, V> {
    #[inline]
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
    held: Held,
    loan: Loan<V>,
}

impl<K, V> Hold<'_, K, V> {
    pub(super) fn token(&self) -> FencingToken {
        self.loan.token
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
        if let Some(stripe) = &self.stripe {
            let value = mem::take(&mut self.loan.value).into_own();
            self.loan.value = stripe.entries.lock().downgrade(self.id, value);
            self.access = Access::Read;
            stripe.table.downgrade(self.id.lock(), &mut self.held);
        }
    }

    pub(super) fn into_owned(mut self) -> Hold<'static, K, V> {
        Hold {
            stripe: self.stripe.take().map(StripeRef::into_owned),
            id: self.id,
            access: self.access,
            held: self.held,
            loan: Loan {
                token: self.loan.token,
                value: mem::take(&mut self.loan.value),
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
        // The drop of a key may panic, so it comes last.
        let _idle = match &mut self.loan.value {
            Value::Own(value) => {
                let written = (self.access == Access::Write).then_some(value);
                stripe.entries.lock().unpin(self.id, written)
            }
            shared => {
                drop(mem::take(shared));
                None
            }
        };
        stripe.table.unlock(self.id.lock(), self.held);
    }
}
