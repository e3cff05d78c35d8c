//! The lock of one key, for `Locks` and `LockMap` alike. Its stripe's mutex orders all steps.
//!
//! | holders | waiters | a new caller |
//! |---|---|---|
//! | none | none | holds the key at once |
//! | some | none | joins readers as a reader; else waits |
//! | some | some, the first of which they exclude | waits |
//!
//! The thread that changes the holders, or takes out a waiter, *serves* the queue: it makes holders
//! of the first waiters, and wakes them once it has released the mutex. So no other caller can take
//! the key in between.
//!
//! A future has only the [`Ticket`] of its waiter. It is a holder as soon as that ticket has left
//! the queue. The queue stays while the key has a holder, so no ticket comes twice.
//!
//! - *A waiter gives up* against *a grant*. If the waiter takes the mutex first, the grant goes to
//!   the next one. If the grant does, the waiter finds that it is a holder, and unlocks the key.
//! - *A poll with a new waker* against *a grant*. If the poll comes first, the grant wakes the new
//!   waker. If the grant does, the poll finds that its caller is a holder.
//!
//! The only user code that runs here is the `clone` of a waker, before anything has changed. Wakers
//! are returned to the caller, which wakes or drops them without the mutex.

use std::collections::VecDeque;
use std::mem::ManuallyDrop;
use std::num::NonZeroU64;
use std::task::Waker;

use crate::sync::shrink::shrinks;
use crate::sync::wake;

/// How [`Locks::lock_all`](super::Locks::lock_all) locks a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Access {
    /// Beside other readers.
    Read,
    /// Alone.
    Write,
}

/// How many callers hold a key, and how many wait for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// One writer, or any number of readers. A future counts as soon as the key is its own.
    pub holders: usize,
    /// The futures and threads in the key's queue. A future counts from its first poll, and a call
    /// for several keys only for the key that it waits for now.
    pub waiters: usize,
}

/// The number of a key's readers, or [`WRITER`](Self::WRITER).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Holders(u64);

impl Holders {
    const NONE: Self = Self(0);
    const ONE_READER: Self = Self(1);
    const WRITER: Self = Self(u64::MAX);

    /// Adds a holder, unless the others exclude it.
    #[inline]
    fn admit(&mut self, access: Access) -> bool {
        match access {
            Access::Read if *self != Self::WRITER => self.0 += 1,
            Access::Write if *self == Self::NONE => *self = Self::WRITER,
            _ => return false,
        }
        true
    }

    #[inline]
    fn count(self) -> u64 {
        if self == Self::WRITER { 1 } else { self.0 }
    }
}

/// The number of a waiter in its queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(NonZeroU64);

struct PlainWaiter {
    ticket: Ticket,
    access: Access,
    /// `None` in a *gap*: the waiter has given up. To close each gap at once would take time in the
    /// length of the queue.
    waker: Option<Waker>,
}

#[derive(Default)]
struct Queue {
    /// In the order of their tickets. The first is no gap, and at most half of them are.
    waiters: VecDeque<PlainWaiter>,
    gaps: usize,
    /// The number of tickets so far.
    tickets: u64,
}

impl Queue {
    /// The waker of that waiter, unless it is a holder.
    #[inline]
    fn waker(&mut self, ticket: Ticket) -> Option<&mut Option<Waker>> {
        if ticket < self.waiters.front()?.ticket {
            return None;
        }
        Some(self.search(ticket))
    }

    #[inline(never)]
    fn search(&mut self, ticket: Ticket) -> &mut Option<Waker> {
        let at = (self.waiters).partition_point(|waiter| waiter.ticket < ticket);
        debug_assert!(self.waiters[at].ticket == ticket, "it has not given up");
        &mut self.waiters[at].waker
    }

    /// Closes the gaps if they are many, and gives back the memory of a queue that was long.
    #[inline]
    fn trim(&mut self) {
        if self.gaps > self.waiters.len() / 2 {
            self.waiters.retain(|waiter| waiter.waker.is_some());
            self.gaps = 0;
        }
        if let Some(capacity) = shrinks(self.waiters.len(), self.waiters.capacity()) {
            self.waiters.shrink_to(capacity);
        }
    }
}

/// The holders and the waiters of a key. The default is a free key.
#[derive(Default)]
pub(super) struct PlainLockState {
    holders: Holders,
    /// From the first waiter until the key is free.
    queue: Option<Box<Queue>>,
}

impl PlainLockState {
    /// A free key has no waiters either.
    #[inline]
    pub(super) fn is_free(&self) -> bool {
        self.holders == Holders::NONE
    }

    #[inline]
    pub(super) fn holders(&self) -> usize {
        self.holders.count() as usize
    }

    pub(super) fn usage(&self) -> Usage {
        let queue = self.queue.as_ref();
        Usage {
            holders: self.holders(),
            waiters: queue.map_or(0, |queue| queue.waiters.len() - queue.gaps),
        }
    }

    /// Makes a holder of a new caller, unless it would have to wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn try_lock(&mut self, access: Access) -> bool {
        let is_first = (self.queue.as_ref()).is_none_or(|queue| queue.waiters.is_empty());
        is_first && self.holders.admit(access)
    }

    /// Makes a waiter of a caller that [`try_lock`](Self::try_lock) has just refused.
    #[inline(never)]
    pub(super) fn wait(&mut self, access: Access, waker: &Waker) -> Ticket {
        debug_assert!(!self.is_free(), "no thread would serve the queue");
        let waker = Some(waker.clone());
        let queue = self.queue.get_or_insert_default();
        let ticket = Ticket(NonZeroU64::MIN.saturating_add(queue.tickets));
        queue.tickets += 1;
        queue.waiters.push_back(PlainWaiter {
            ticket,
            access,
            waker,
        });
        ticket
    }

    /// Returns `true` if that waiter is a holder by now. If not, its grant will wake `waker`, if
    /// there is one, and `replaced` gets the earlier waker.
    #[inline]
    pub(super) fn poll(
        &mut self,
        ticket: Ticket,
        waker: Option<&Waker>,
        replaced: &mut Option<Waker>,
    ) -> bool {
        let Some(stored) = self.queue.as_mut().and_then(|queue| queue.waker(ticket)) else {
            return true;
        };
        renew_waker(stored, waker, replaced);
        false
    }

    /// Forgets a waiter that gives up, and returns its waker. If it is a holder, the key passes on.
    #[must_use = "the waker has to outlive the guard of the mutex"]
    pub(super) fn cancel(&mut self, ticket: Ticket, wakes: &mut Wakes) -> Option<Waker> {
        if let Some(queue) = &mut self.queue
            && let Some(waker) = queue.waker(ticket).and_then(Option::take)
        {
            queue.gaps += 1;
            self.serve(wakes);
            return Some(waker);
        }
        self.unlock(wakes);
        None
    }

    /// Forgets a holder.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn unlock(&mut self, wakes: &mut Wakes) {
        self.holders = Holders(self.holders.count() - 1);
        if self.queue.is_some() && self.is_free() {
            self.serve(wakes);
        }
    }

    /// Makes a reader of a holder, if it is the writer.
    pub(super) fn downgrade(&mut self, wakes: &mut Wakes) {
        if self.holders == Holders::WRITER {
            self.holders = Holders::ONE_READER;
            self.serve(wakes);
        }
    }

    /// Adds a reader beside the present ones, whoever waits.
    pub(super) fn add_reader(&mut self) {
        debug_assert!(!self.is_free() && self.holders != Holders::WRITER);
        self.holders.admit(Access::Read);
    }

    /// Grants the key to the first waiters that the holders admit.
    #[inline(never)]
    fn serve(&mut self, wakes: &mut Wakes) {
        let Some(queue) = &mut self.queue else {
            return;
        };
        let mut leaves =
            |first: &mut PlainWaiter| first.waker.is_none() || self.holders.admit(first.access);
        while let Some(first) = queue.waiters.pop_front_if(&mut leaves) {
            match first.waker {
                Some(granted) => wakes.add(granted),
                None => queue.gaps -= 1,
            }
        }
        if self.holders == Holders::NONE {
            self.queue = None;
        } else {
            queue.trim();
        }
    }
}

/// Stores `waker`, if there is one and it is new. Then `replaced` gets the earlier one.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn renew_waker(
    stored: &mut Option<Waker>,
    waker: Option<&Waker>,
    replaced: &mut Option<Waker>,
) {
    if let Some(waker) = waker
        && !stored.as_ref().is_some_and(|old| old.will_wake(waker))
    {
        *replaced = stored.replace(waker.clone());
    }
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

impl Extend<Waker> for Wakes {
    fn extend<I: IntoIterator<Item = Waker>>(&mut self, wakers: I) {
        for waker in wakers {
            self.add(waker);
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

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
