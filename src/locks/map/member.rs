//! The steps of one caller in the round of its key. `loads.rs` has the protocol.
//!
//! A caller takes each step under the stripe's mutex. Without the mutex, it wakes others, and drops
//! wakers, errors and values.

use std::any::TypeId;
use std::mem;
use std::task::{Poll, Waker};

use super::claim::{EntryClaim, Hold};
use super::entries::MapStripe;
use super::entry::StoredValue;
use super::loads::{Failure, LoadAnswer, LoadTurn};
use super::one::Loaded;
use crate::locks::state::{Access, Wakes};
use crate::sync::facade::MutexGuard;

/// A place in a round. Dropping it passes on the turn, and a lock that was granted meanwhile.
pub(super) struct RoundMember<'m, K, V> {
    /// Keeps the entry. It has no pin once another member has the place.
    pin: EntryClaim<'m, K, V>,
    arrival: LoadTurn,
}

impl<'m, K, V> RoundMember<'m, K, V> {
    /// Joins the round of the claim's entry, to accept failures of the type `errors`. Returns
    /// `None` if the claim has no pin.
    pub(super) fn join(claim: &EntryClaim<'m, K, V>, errors: TypeId) -> Option<Self> {
        let pin = claim.another(Access::Read)?;
        let arrival = pin.stripe()?.loads.join(pin.id, errors);
        Some(Self { pin, arrival })
    }

    pub(super) fn into_owned(mut self) -> RoundMember<'static, K, V> {
        RoundMember {
            pin: mem::replace(&mut self.pin, EntryClaim::none()).into_owned(),
            arrival: self.arrival,
        }
    }

    fn stripe(&self) -> MutexGuard<'_, MapStripe<K, V>> {
        self.pin.stripe().expect("a member has a pin")
    }

    pub(super) fn claim(&self, access: Access) -> EntryClaim<'m, K, V> {
        self.pin.another(access).expect("a member has a pin")
    }

    /// The hold of a member that has got [`LoadAnswer::Value`].
    pub(super) fn hold(&self, value: StoredValue<V>) -> Hold<'m, K, V> {
        let mut claim = self.claim(Access::Read);
        let loan = self.stripe().get(claim.id).1.loan(value);
        claim.hold(loan)
    }

    /// See [`Round::poll`](super::loads::Round::poll).
    pub(super) fn poll(&self, waker: Option<&Waker>) -> Poll<LoadAnswer<V>> {
        let mut replaced = None;
        let mut entries = self.stripe();
        (entries.loads.get(self.pin.id)).poll(self.arrival, waker, &mut replaced)
    }

    pub(super) fn begin_load(&self) {
        (self.stripe().loads.get(self.pin.id)).begin_load(self.arrival);
    }

    /// Leaves the round with a value; see [`MapStripe::publish`].
    pub(super) fn publish(self, mut hold: Hold<'m, K, V>) -> Loaded<'m, K, V> {
        let id = hold.id;
        hold.read_on(|entries, access, value, wakes| {
            entries.publish(id, self.arrival, access, value, wakes);
        });
        // If this panics, the hold is dropped. As the value that is returned, it would leak.
        drop(self);
        Loaded::new(hold)
    }

    pub(super) fn fail(&self, failure: &Failure) {
        let mut wakes = Wakes::default();
        (self.stripe().loads.get(self.pin.id)).fail(failure, &mut wakes);
    }
}

impl<K, V> Drop for RoundMember<'_, K, V> {
    fn drop(&mut self) {
        let mut wakes = Wakes::default();
        let Some(mut entries) = self.pin.stripe() else {
            return;
        };
        let mut left = entries.loads.leave(self.pin.id, self.arrival, &mut wakes);
        drop(entries);
        if let Some(LoadAnswer::Value(value)) = left.answer.take() {
            drop(self.hold(value));
        }
    }
}
