//! The way of one caller to a key's value, and back: [`UnresolvedKey`], [`EntryClaim`] and
//! [`Hold`].
//!
//! `entry.rs` has the protocol. A caller takes each step of it under the stripe's mutex. Without
//! the mutex, it wakes others, and drops wakers, keys and values.

use std::borrow::Borrow;
use std::mem;
use std::task::{Poll, Waker};

use super::entries::MapStripe;
use super::entry::{Id, Loan, StoredValue};
use crate::locks::state::{Access, Ticket, Wakes};
use crate::locks::stripes::{SharedStripes, Stripes, StripesRef};
use crate::sync::Arc;
use crate::sync::facade::MutexGuard;
use crate::types::FencingToken;

pub(super) type MapRef<'m, K, V> = StripesRef<'m, MapStripe<K, V>>;

/// A key that a caller has named, but not looked up yet.
pub(super) struct UnresolvedKey<'m, 'k, K, V, Q: ?Sized> {
    pub(super) map: &'m SharedStripes<MapStripe<K, V>>,
    pub(super) hash: u64,
    pub(super) key: &'k Q,
    /// Makes the key of a new entry.
    pub(super) own: fn(&Q) -> K,
}

impl<'m, K: Borrow<Q>, V, Q: Eq + ?Sized> UnresolvedKey<'m, '_, K, V, Q> {
    /// Pins the key's entry, and holds the key in the same step if it can. If not, the empty
    /// `claim` gets the pin, and a caller with a `waker` joins the queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn arrive(
        &self,
        access: Access,
        waker: Option<&Waker>,
        claim: &mut EntryClaim<'m, K, V>,
    ) -> Option<Hold<'m, K, V>> {
        debug_assert!(claim.map.is_none(), "a claim has one pin");
        let mut entries = self.map.stripes.stripe(self.hash);
        let (entry, counters) = entries.pin(self.hash, self.key, self.own);
        let id = entry.id;
        let map = Some(MapRef::Borrowed(self.map));
        if let Some(loan) = entry.try_hold(access, counters) {
            return Some(Hold {
                map,
                id,
                access,
                loan,
            });
        }
        // It has nothing to drop. It has the pin before the clone of the waker can panic.
        mem::forget(mem::replace(&mut claim.map, map));
        claim.id = id;
        claim.access = access;
        claim.ticket = Some(entry.state.wait(access, waker?));
        None
    }

    pub(super) fn pin(&self, access: Access) -> EntryClaim<'m, K, V> {
        let id = (self.map.stripes.stripe(self.hash))
            .pin(self.hash, self.key, self.own)
            .0
            .id;
        EntryClaim::new(MapRef::Borrowed(self.map), id, access)
    }
}

/// A pin on an entry, and perhaps a place among its waiters. Dropping it gives up both.
pub(super) struct EntryClaim<'m, K, V> {
    /// `None` if it has no pin.
    map: Option<MapRef<'m, K, V>>,
    pub(super) id: Id,
    pub(super) access: Access,
    ticket: Option<Ticket>,
}

impl<'m, K, V> EntryClaim<'m, K, V> {
    /// A claim that stays pending.
    #[inline]
    pub(super) fn none() -> Self {
        Self {
            map: None,
            id: Id::default(),
            access: Access::Read,
            ticket: None,
        }
    }

    /// Takes over a pin of that entry.
    #[inline]
    pub(super) fn new(map: MapRef<'m, K, V>, id: Id, access: Access) -> Self {
        Self {
            map: Some(map),
            id,
            access,
            ticket: None,
        }
    }

    /// Pins the same entry once more, unless this claim has no pin.
    pub(super) fn another(&self, access: Access) -> Option<Self> {
        let map = self.map.clone()?;
        map.stripe(self.id.hash).get(self.id).0.pins += 1;
        Some(Self::new(map, self.id, access))
    }

    /// Locks the entry's stripe, unless this claim has no pin.
    pub(super) fn stripe(&self) -> Option<MutexGuard<'_, MapStripe<K, V>>> {
        Some(self.map.as_ref()?.stripe(self.id.hash))
    }

    pub(super) fn has_pin(&self) -> bool {
        self.map.is_some()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.ticket.is_some()
    }

    pub(super) fn into_owned(mut self) -> EntryClaim<'static, K, V> {
        EntryClaim {
            map: self.map.take().map(MapRef::into_owned),
            id: self.id,
            access: self.access,
            ticket: self.ticket,
        }
    }

    /// Locks the key. If that needs a wait, a caller with a `waker` joins the queue.
    #[inline]
    pub(super) fn poll(&mut self, waker: Option<&Waker>) -> Poll<Hold<'m, K, V>> {
        let Some(map) = self.map.as_deref() else {
            return Poll::Pending;
        };
        let mut replaced = None;
        let mut entries = map.stripe(self.id.hash);
        let (entry, counters) = entries.get(self.id);
        let is_holder = match self.ticket {
            Some(ticket) => entry.state.poll(ticket, waker, &mut replaced),
            None => entry.state.try_lock(self.access),
        };
        if !is_holder {
            let join = || Some(entry.state.wait(self.access, waker?));
            self.ticket = self.ticket.or_else(join);
            return Poll::Pending;
        }
        let loan = entry.lend(self.access, counters);
        drop(entries);
        self.ticket = None;
        Poll::Ready(self.hold(loan))
    }

    /// Passes the pin on to the hold of a caller that has become a holder.
    #[inline]
    pub(super) fn hold(&mut self, loan: Loan<V>) -> Hold<'m, K, V> {
        Hold {
            map: self.map.take(),
            id: self.id,
            access: self.access,
            loan,
        }
    }

    #[inline(never)]
    fn give_up(&mut self) {
        if let Some(map) = &self.map {
            let mut wakes = Wakes::default();
            let mut cancelled = None;
            let _idle = map.stripe(self.id.hash).unpin(self.id, |(entry, _)| {
                cancelled = (self.ticket).and_then(|ticket| entry.state.cancel(ticket, &mut wakes));
            });
        }
    }
}

impl<K, V> Drop for EntryClaim<'_, K, V> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if self.map.is_some() {
            self.give_up();
        }
    }
}

/// A locked key with its value. Dropping it returns the value, and unlocks the key.
pub(super) struct Hold<'m, K, V> {
    /// `None` once another hold has the key.
    map: Option<MapRef<'m, K, V>>,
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
        let map = self.stripes().expect("a guard has its key");
        map.stripe(self.id.hash).get(self.id).0.key.clone()
    }

    pub(super) fn stripes(&self) -> Option<&Stripes<MapStripe<K, V>>> {
        self.map.as_deref()
    }

    #[inline]
    #[expect(clippy::ref_option, reason = "a guard dereferences to it")]
    pub(super) fn value(&self) -> &Option<V> {
        match &self.loan.value {
            StoredValue::Own(value) => value,
            StoredValue::Shared(value) => value,
        }
    }

    /// `None` for a reader.
    #[inline]
    pub(super) fn value_mut(&mut self) -> Option<&mut Option<V>> {
        match &mut self.loan.value {
            StoredValue::Own(value) if self.access == Access::Write => Some(value),
            _ => None,
        }
    }

    /// The caller is the writer.
    #[inline]
    pub(super) fn slot(&mut self) -> &mut Option<V> {
        self.value_mut().expect("a writer owns the value")
    }

    /// The caller is the writer.
    pub(super) fn downgrade(&mut self) {
        debug_assert_eq!(self.access, Access::Write);
        let id = self.id;
        self.read_on(|entries, _, value, wakes| {
            let (entry, counters) = entries.get(id);
            *value = entry.downgrade(value.take().into_own(), counters, wakes);
        });
    }

    /// Takes a step under the mutex, which leaves the holder a reader. The step gets the present
    /// access, and the loan's value.
    #[inline]
    pub(super) fn read_on(
        &mut self,
        step: impl FnOnce(&mut MapStripe<K, V>, Access, &mut StoredValue<V>, &mut Wakes),
    ) {
        let Some(map) = &self.map else { return };
        let mut wakes = Wakes::default();
        let mut entries = map.stripe(self.id.hash);
        step(&mut entries, self.access, &mut self.loan.value, &mut wakes);
        self.access = Access::Read;
    }

    pub(super) fn into_owned(mut self) -> Hold<'static, K, V> {
        Hold {
            map: self.map.take().map(MapRef::into_owned),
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
        let Some(map) = self.map.as_deref() else {
            return;
        };
        let written = match &mut self.loan.value {
            StoredValue::Own(value) => (self.access == Access::Write).then_some(value),
            shared @ StoredValue::Shared(_) => {
                // The last reader of an evicted load drops the value, but only after the unlock.
                if let StoredValue::Shared(value) = shared.take()
                    && let Some(last) = Arc::into_inner(value)
                {
                    *shared = StoredValue::Own(last);
                }
                None
            }
        };
        // The key of an idle entry is dropped without the mutex.
        let mut wakes = Wakes::default();
        let _idle = map
            .stripe(self.id.hash)
            .unpin(self.id, |(entry, counters)| {
                entry.leave(written, counters, &mut wakes);
            });
    }
}
