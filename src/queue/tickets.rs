//! Light waiters: plain requests that wait without an allocation or a lock of their own.
//!
//! A light waiter is a slot in its stripe, and its caller has the number of that slot, a
//! [`Ticket`]. The light waiters of a key are linked in a [`Line`], which comes after all other
//! waiters of that key. So joining, leaving and a hand-over take constant time.
//!
//! Only `engine/queued/light_waiters.rs` and the short paths know light waiters. Any other
//! operation on the key first *inflates* them: it makes a [`Waiter`] of each, in their order. That
//! happens to a waiter once at most.
//!
//! | state | in the line | next state | by |
//! |---|---|---|---|
//! | `Waiting` | yes | `Granted` | the thread that frees the key |
//! | | | `Inflated` | any other operation on the key |
//! | | | `Closed` | the thread that closes the manager |
//! | | | `Free` | the caller, who gives up |
//! | `Granted`, `Inflated`, `Closed` | no | `Free` | the caller, who takes the content |
//!
//! Every step holds the lock of the stripe, which is the only ordering. Only the caller frees a
//! slot, and gives up its ticket with that. So a ticket never names another caller's slot.
//!
//! - *A poll* against *a grant*. If the poll comes first, the grant takes its waker. If the grant
//!   does, the poll finds the lease.
//! - *A caller gives up* against *a grant*. If the caller comes first, the grant goes to the next
//!   waiter. If the grant does, the caller finds the lease, and releases it.
//! - *An inflation* moves the waker into the `Waiter`, which the caller finds at its next step.

use std::mem;
use std::task::Waker;

use super::{Acquired, PlainRequest, WaitPolicy, Waiter};
use crate::sync::Arc;
use crate::table::InSession;
use crate::types::{Mode, Timestamp};

/// The number of no slot.
const NONE: u32 = u32::MAX;

/// A stripe without light waiters keeps this many slots at most.
const KEPT_SLOTS: usize = 64;

/// A request for a lease without options that is no permit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LightRequest {
    pub(crate) plain: PlainRequest,
    pub(crate) mode: Mode,
    pub(crate) waits: WaitPolicy,
    /// The record of the `acquire_all` that asks.
    pub(crate) set: Option<InSession>,
}

/// The place of a light waiter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) stripe: u32,
    pub(crate) slot: u32,
}

/// See the head of this file.
#[derive(Debug)]
pub(crate) enum TicketState {
    Free,
    Waiting(Waker),
    Granted(Acquired),
    Inflated(Arc<Waiter>),
    Closed,
}

#[derive(Debug)]
pub(crate) struct LightWaiter {
    pub(crate) request: LightRequest,
    /// When it joined the queue.
    pub(crate) since: Timestamp,
    /// Its number in the order of arrival, if it is counted among the manager's waiters.
    pub(crate) number: Option<u64>,
    pub(crate) state: TicketState,
    before: u32,
    /// Of a free slot: the next free one.
    after: u32,
}

/// The light waiters of one key, in the order of their arrival.
#[derive(Debug)]
pub(crate) struct Line {
    first: u32,
    last: u32,
    len: u32,
}

impl Default for Line {
    fn default() -> Self {
        Self {
            first: NONE,
            last: NONE,
            len: 0,
        }
    }
}

impl Line {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }
}

/// The slots of one stripe.
#[derive(Debug)]
pub(crate) struct Tickets {
    slots: Vec<LightWaiter>,
    first_free: u32,
    used: u32,
}

impl Default for Tickets {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            first_free: NONE,
            used: 0,
        }
    }
}

impl Tickets {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.used == 0
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn get(&mut self, slot: u32) -> &mut LightWaiter {
        &mut self.slots[slot as usize]
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn first(&self, line: &Line) -> Option<&LightWaiter> {
        self.slots.get(line.first as usize)
    }

    /// Adds a waiter at the end of the line, and returns its slot.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn push(
        &mut self,
        line: &mut Line,
        request: &LightRequest,
        since: Timestamp,
        number: Option<u64>,
        waker: Waker,
    ) -> u32 {
        if self.first_free == NONE {
            self.grow(request);
        }
        let slot = self.first_free;
        let waiter = &mut self.slots[slot as usize];
        self.first_free = waiter.after;
        let new = LightWaiter {
            request: *request,
            since,
            number,
            state: TicketState::Waiting(waker),
            before: line.last,
            after: NONE,
        };
        debug_assert!(matches!(waiter.state, TicketState::Free));
        // A free slot has nothing to drop.
        mem::forget(mem::replace(waiter, new));
        match self.slots.get_mut(line.last as usize) {
            Some(last) => last.after = slot,
            None => line.first = slot,
        }
        line.last = slot;
        line.len += 1;
        self.used += 1;
        slot
    }

    /// Adds a free slot. Its request has no meaning.
    #[cold]
    fn grow(&mut self, request: &LightRequest) {
        debug_assert!(
            self.used as usize == self.slots.len(),
            "no free slot is lost"
        );
        self.first_free = self.slots.len() as u32;
        self.slots.push(LightWaiter {
            request: *request,
            since: Timestamp::ZERO,
            number: None,
            state: TicketState::Free,
            before: NONE,
            after: NONE,
        });
    }

    /// Takes the first waiter out of the line, gives it that state, and returns its waker.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn pop(&mut self, line: &mut Line, state: TicketState) -> Waker {
        let slot = line.first;
        let before = mem::replace(&mut self.get(slot).state, state);
        self.unlink(line, slot);
        match before {
            TicketState::Waiting(waker) => waker,
            _ => unreachable!("a line has only waiters"),
        }
    }

    /// Takes a waiter out of the line. Returns whether it was the first.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn unlink(&mut self, line: &mut Line, slot: u32) -> bool {
        let LightWaiter { before, after, .. } = *self.get(slot);
        debug_assert_eq!(before == NONE, line.first == slot, "it is in this line");
        debug_assert_eq!(after == NONE, line.last == slot, "it is in this line");
        match self.slots.get_mut(before as usize) {
            Some(earlier) => earlier.after = after,
            None => line.first = after,
        }
        match self.slots.get_mut(after as usize) {
            Some(later) => later.before = before,
            None => line.last = before,
        }
        line.len -= 1;
        before == NONE
    }

    /// Frees a slot that is in no line. The caller drops the result when it holds no lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn free(&mut self, slot: u32) -> TicketState {
        let waiter = &mut self.slots[slot as usize];
        waiter.after = mem::replace(&mut self.first_free, slot);
        let state = mem::replace(&mut waiter.state, TicketState::Free);
        debug_assert!(!matches!(state, TicketState::Free), "a ticket is used once");
        self.used -= 1;
        if self.used == 0 && self.slots.len() > KEPT_SLOTS {
            self.clear();
        }
        state
    }

    #[cold]
    fn clear(&mut self) {
        *self = Self::default();
    }
}
