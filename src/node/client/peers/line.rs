//! The requests for new work that wait for a *slot* of a limited window, the oldest call first.
//!
//! | the request | event | then |
//! |---|---|---|
//! | waits | a slot is free | it has the slot, and its call is nudged |
//! | waits | it is refused, dropped, or for another node now | it leaves |
//! | has a slot | any reply, or it is dropped before it is sent | it leaves |
//! | has a slot | its timeout passes, also if its call is not polled | it leaves |
//!
//! Invariant: after each change, [`Line::admit`] runs under the same lock. So no request waits
//! beside a free slot. `tests/spin/clusters/window.pml` checks that its call is woken.

use std::collections::{BTreeMap, BTreeSet};

use super::RequestName;
use super::window::Window;
use crate::types::{Nanos, Timestamp};

/// See the head of this file.
#[derive(Default)]
pub(super) struct Line {
    /// Each with the time at which it has come.
    waiting: BTreeMap<RequestName, Timestamp>,
    /// Each with the time at which it has got its slot.
    slots: BTreeMap<RequestName, Timestamp>,
    slots_by_age: BTreeSet<(Timestamp, RequestName)>,
    last_admitted: Timestamp,
}

impl Line {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The time at which the first request has come.
    pub(super) fn first_came(&self) -> Option<Timestamp> {
        self.waiting.values().next().copied()
    }

    /// Returns whether the request has a slot. Otherwise it waits for one.
    pub(super) fn enter(&mut self, name: RequestName, window: &Window, now: Timestamp) -> bool {
        let has_room =
            self.is_empty() && self.slots.len() < window.slots() && self.next_at(window) <= now;
        let has_slot = self.free(name) || has_room;
        if has_slot {
            self.occupy(name, now);
        } else {
            self.waiting.entry(name).or_insert(now);
        }
        has_slot
    }

    /// Returns the time at which the request has come, if it was still waiting.
    pub(super) fn leave(&mut self, name: RequestName) -> Option<Timestamp> {
        self.free(name);
        self.waiting.remove(&name)
    }

    /// Gives out the slots that are free, or older than the `timeout`. Returns when to do so again.
    pub(super) fn admit(
        &mut self,
        window: &Window,
        timeout: Nanos,
        now: Timestamp,
        admitted: &mut Vec<RequestName>,
    ) -> Option<Timestamp> {
        while let Some(&(since, name)) = self.slots_by_age.first()
            && since.saturating_plus(timeout) <= now
        {
            self.free(name);
        }
        while let Some((&name, _)) = self.waiting.first_key_value() {
            if self.slots.len() >= window.slots() {
                return Some(self.slots_by_age.first()?.0.saturating_plus(timeout));
            }
            if now < self.next_at(window) {
                return Some(self.next_at(window));
            }
            self.waiting.remove(&name);
            self.occupy(name, now);
            admitted.push(name);
        }
        None
    }

    fn next_at(&self, window: &Window) -> Timestamp {
        match window.gap() {
            // Another thread may have read the clock later.
            Nanos::ZERO => Timestamp::ZERO,
            gap => self.last_admitted.saturating_plus(gap),
        }
    }

    fn occupy(&mut self, name: RequestName, now: Timestamp) {
        self.slots.insert(name, now);
        self.slots_by_age.insert((now, name));
        self.last_admitted = now;
        debug_assert_eq!(
            self.slots.len(),
            self.slots_by_age.len(),
            "a request has one slot"
        );
    }

    fn free(&mut self, name: RequestName) -> bool {
        let since = self.slots.remove(&name);
        since.is_some_and(|since| self.slots_by_age.remove(&(since, name)))
    }
}
