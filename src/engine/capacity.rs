//! The limit on the number of leases, and the line of waiters for a place within it.
//!
//! A lease takes a *place*, and so does a key that is kept free after a lease. If a key is free and there is
//! no place for its first waiter, that waiter stands in *line*. There is one line for all keys, in the order
//! in which the waiters have come.
//!
//! # Which caller gets a place
//!
//! | caller | the line is empty | waiters stand in line |
//! |---|---|---|
//! | a new acquisition | a free place | none |
//! | the next waiter of a key after its lease has ended | the place of that lease | the same |
//! | the first waiter of any other key | a free place | a free place, if it is the first in line |
//!
//! So a key that passes on to its next waiter is never short of a place, and no other caller passes the line.
//! An upgrade takes no place, nor does an owner that enters its lease again.
//!
//! While the manager has no authority, or its table is shut, no waiter can use a place. The first waiters of
//! free keys then *stand by*: they stand in line, even if there are free places. When the manager grants again,
//! they come before new acquisitions. A new acquisition that finds them in line serves them itself.
//!
//! # The word
//!
//! `out` is the number of places that are taken, plus [`LINE`] while the line is not empty. One word holds
//! both, so the order of its changes decides every race:
//!
//! - *An operation gives a place back* against *a waiter joins an empty line*. Both change `out`. If the
//!   place comes first, the waiter sees that there is room, and takes it. If the waiter comes first, the
//!   operation sees `LINE`, and hands the place on.
//! - *A caller takes a place* against *a waiter joins*. The caller's compare-and-swap fails once `LINE` is
//!   there.
//!
//! `LINE` is added and taken away under the line's lock, together with the waiter's entry in the line. All
//! changes are acquire-release. The places themselves guard no other memory.
//!
//! # Which operation hands places on
//!
//! An operation that changes `out` to "a line, and room" has to serve the first in line. It goes on until
//! there is no line or no room. It looks up which waiter is the first, locks the queue of that key, and
//! serves it, as every operation on a queue does. So two operations that hand places on at the same time may
//! both serve the same key, and neither gives a place to a waiter that was not the first.
//!
//! An entry in the line belongs to a queue: only the thread that has the queue's lock changes it. Each time a
//! queue is served, its entry is brought up to date. If its first waiter has left, or its key is busy by now,
//! the entry is taken out. So a thread that serves the first in line either gives it a place or takes it out.
//!
//! The line's lock is taken last, inside a queue's lock, and no lock is taken inside it.
//!
//! # Loans
//!
//! The fast paths do not touch `out`. At the end of a slow operation, a thread borrows some of the free places. Its grants
//! take their places from that *loan*, and its ends put them there (`table/loan.rs`). `out` counts lent places as taken.
//!
//! A loan starts and ends under the line's lock. Two rules keep the limit exact, whatever the borrowers do:
//!
//! - A caller that finds no free place recalls all loans, and looks again under the same lock. Only then is it refused.
//! - There is no loan while waiters stand in line: the first to join recalls them, and none starts until the last has
//!   left. So no fast grant passes the line, and each end gives its place to `out`, where it sees `LINE`.
//!
//! A recall takes one swap for each loan that was started since the last one.

use std::collections::BTreeMap;

use crate::sync::{Arc, AtomicI64, Mutex, Ordering};
use crate::table::{Counters, LENT_AT_ONCE, Local};
use crate::types::Key;

/// Added to `out` while the line is not empty. More than there can be places.
const QUEUED: i64 = 1 << 40;

/// The limit on the number of leases, and the line. Without a limit nothing is counted.
#[derive(Debug)]
pub(crate) struct Capacity {
    is_limited: bool,
    max: usize,
    used: AtomicI64,
    queue: Mutex<SlotQueue>,
}

/// At most one of the two has entries.
#[derive(Debug, Default)]
struct SlotQueue {
    /// The keys of the waiters, by the number of the waiter.
    waiters: BTreeMap<u64, WantedKey>,
    /// The threads that have a loan.
    borrowers: Vec<Arc<Counters>>,
}

/// The key that a waiter in line waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct WantedKey {
    pub(super) key: Key,
    pub(super) hash: u64,
}

/// Whether this operation has a place to spare: it has ended or reserved more leases than it has granted.
fn has_spare(thread: &Local) -> bool {
    thread.counters.leases() - thread.accounted.get() - thread.reserved < 0
}

impl Capacity {
    /// `of_table` is the number of leases that the table has cells for.
    pub(super) fn new(limit: Option<usize>, of_table: usize) -> Self {
        Self {
            is_limited: limit.is_some(),
            max: limit.unwrap_or(of_table),
            used: AtomicI64::new(0),
            queue: Mutex::default(),
        }
    }

    #[inline]
    pub(super) fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// The limit, or else that of the table.
    pub(super) fn max(&self) -> usize {
        self.max
    }

    /// Whether all places are taken. If an engine that is not full refuses with `CapacityExceeded`, it has no memory.
    pub(crate) fn is_full(&self) -> bool {
        self.is_limited && {
            let mut queue = self.queue.lock();
            self.recall(&mut queue);
            !self.has_free_slot(self.used.load(Ordering::Acquire))
        }
    }

    /// Adds what the thread's operation has granted and ended to the number of places that are taken. True if
    /// there are places to hand on.
    #[inline]
    pub(super) fn account(&self, thread: &mut Local) -> bool {
        self.is_limited && self.account_limited(thread)
    }

    #[cold]
    #[inline(never)]
    fn account_limited(&self, thread: &mut Local) -> bool {
        let leases = thread.counters.leases();
        let change = leases - thread.accounted.replace(leases);
        let reserved = std::mem::take(&mut thread.reserved);
        thread.hands_on |= self.change(change - reserved);
        if !thread.counters.loan.is_of_use() {
            self.lend(&thread.counters);
        }
        thread.hands_on
    }

    /// Gives the thread a new loan in place of its old one, if there are free places and no line.
    #[cold]
    fn lend(&self, thread: &Arc<Counters>) {
        // A quarter, so that other threads can borrow too.
        let share = |used: i64| {
            let free = self.max.saturating_sub(usize::try_from(used).unwrap_or(0));
            let free = if used < QUEUED / 2 { free as u64 } else { 0 };
            free.div_ceil(4).min(LENT_AT_ONCE)
        };
        if share(self.used.load(Ordering::Relaxed)) == 0 {
            return;
        }
        let mut queue = self.queue.lock();
        if !queue.waiters.is_empty() {
            return;
        }
        if !self.end_loan(thread) {
            queue.borrowers.push(Arc::clone(thread));
        }
        let lent = |used: i64| Some(used + share(used).cast_signed());
        let (Ok(used) | Err(used)) =
            self.used
                .fetch_update(Ordering::AcqRel, Ordering::Acquire, lent);
        thread.loan.start(share(used));
    }

    /// False if the thread has no loan. The caller holds the line's lock. There is no waiter to hand the places on to.
    fn end_loan(&self, thread: &Counters) -> bool {
        let left = thread.loan.recall();
        left.inspect(|left| _ = self.used.fetch_sub(left.cast_signed(), Ordering::AcqRel))
            .is_some()
    }

    /// Ends all loans. Until the lock is given up, `out` counts only places that are in use.
    fn recall(&self, queue: &mut SlotQueue) {
        for thread in queue.borrowers.drain(..) {
            self.end_loan(&thread);
        }
    }

    /// Ends the loan of a thread that makes no more operations.
    pub(super) fn close(&self, thread: &Local) {
        if self.is_limited {
            let mut queue = self.queue.lock();
            if self.end_loan(&thread.counters) {
                queue
                    .borrowers
                    .retain(|other| !Arc::ptr_eq(other, &thread.counters));
            }
        }
    }

    /// Counts `by` more keys that are kept free after a lease. Each takes the place of a lease: that of one
    /// which this operation has ended, if there is one.
    pub(super) fn count_delayed(&self, thread: &mut Local, by: i64) {
        if self.is_limited {
            *thread.accounted.get_mut() -= by;
            thread.vacated -= by;
        }
    }

    /// Whether the operation has ended a lease of the key that it serves, and still has its place.
    pub(super) fn has_vacated(&self, thread: &Local) -> bool {
        self.is_limited && has_spare(thread) && thread.vacated > 0
    }

    /// Takes a place for a new acquisition, unless waiters stand in line: the operation's spare one, or a free one.
    pub(super) fn take_for_new(&self, thread: &mut Local) -> bool {
        if has_spare(thread) && !self.is_awaited() {
            return true;
        }
        let reserved = self.reserve();
        thread.reserved += i64::from(reserved);
        reserved
    }

    /// Takes a place for the first waiter of a queue, if it is its turn. If not, the waiter stands in line from now on.
    pub(super) fn take_for_waiter(
        &self,
        thread: &mut Local,
        number: u64,
        wanted: WantedKey,
        slot_ticket: &mut Option<u64>,
    ) -> bool {
        let taken = self.take_turn(number, wanted, has_spare(thread), slot_ticket);
        thread.reserved += i64::from(taken == Some(true));
        taken.is_some()
    }

    /// Whether a new acquisition may take a place.
    fn has_free_slot(&self, used: i64) -> bool {
        usize::try_from(used).unwrap_or(0) < self.max
    }

    /// Whether the line is not empty, and there is a place for it.
    fn is_due(&self, used: i64) -> bool {
        used >= QUEUED / 2 && self.has_free_slot(used - QUEUED)
    }

    /// Whether the line is not empty.
    fn is_awaited(&self) -> bool {
        self.used.load(Ordering::Acquire) >= QUEUED / 2
    }

    /// Takes a place for a new acquisition: none while the line is not empty.
    pub(super) fn reserve(&self) -> bool {
        let take = || self.take(|used| self.has_free_slot(used));
        take() || {
            let mut queue = self.queue.lock();
            self.recall(&mut queue);
            take()
        }
    }

    fn take(&self, may: impl Fn(i64) -> bool) -> bool {
        let taken = |used: i64| may(used).then_some(used + 1);
        self.used
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, taken)
            .is_ok()
    }

    /// Adds `by` to the number of places that are taken. True if the caller has to hand places on.
    fn change(&self, by: i64) -> bool {
        if by == 0 {
            return false;
        }
        let used = self.used.fetch_add(by, Ordering::AcqRel) + by;
        if by > 0 && !self.has_free_slot(used - 1) {
            // An import has brought leases without asking for places. Those that were lent may not exist any more.
            self.recall(&mut self.queue.lock());
        }
        by < 0 && self.is_due(used)
    }

    /// Takes a place for the first waiter of a queue, if it is its turn: the `spare` place of the caller's
    /// operation, or else a free one. Returns `Some(true)` if it took and counted a free one, and `None` if
    /// there is no place. Then the waiter stands in line from now on.
    ///
    /// `in_line` is the number under which the queue stands in the line.
    fn take_turn(
        &self,
        number: u64,
        wanted: WantedKey,
        spare: bool,
        slot_ticket: &mut Option<u64>,
    ) -> Option<bool> {
        let mut queue = self.queue.lock();
        // The entry of an earlier waiter of this key, which has left. If it is still there, `LINE` is added
        // already, and stays for the new entry.
        let old = slot_ticket.take().filter(|&old| old != number);
        if let Some(old) = old
            && queue.waiters.remove(&old).is_some()
        {
            queue.waiters.insert(number, wanted);
        }
        loop {
            let is_first = queue
                .waiters
                .first_key_value()
                .is_none_or(|(&first, _)| number <= first);
            if is_first {
                let free = |used: i64| {
                    self.has_free_slot(if queue.waiters.is_empty() {
                        used
                    } else {
                        used - QUEUED
                    })
                };
                if spare || self.take(free) {
                    self.remove(&mut queue, number);
                    *slot_ticket = None;
                    return Some(!spare);
                }
            }
            if !queue.borrowers.is_empty() {
                self.recall(&mut queue);
                continue;
            }
            *slot_ticket = Some(number);
            let before = queue.waiters.len();
            queue.waiters.insert(number, wanted);
            // The first waiter to join adds `LINE`. If a place has come free just before, that is still free,
            // and the loop takes it.
            if before > 0 || !self.is_due(self.used.fetch_add(QUEUED, Ordering::AcqRel) + QUEUED) {
                return None;
            }
        }
    }

    /// Puts the first waiter of a queue in line, or keeps it there, although it can't use a place yet.
    pub(super) fn stand_by(&self, number: u64, wanted: WantedKey, slot_ticket: &mut Option<u64>) {
        let mut queue = self.queue.lock();
        self.recall(&mut queue);
        let was_empty = queue.waiters.is_empty();
        if let Some(old) = slot_ticket.replace(number) {
            queue.waiters.remove(&old);
        }
        queue.waiters.insert(number, wanted);
        if was_empty {
            self.used.fetch_add(QUEUED, Ordering::AcqRel);
        }
    }

    /// Takes out of the line a waiter that needs no place any more.
    pub(super) fn leave(&self, number: u64) {
        self.remove(&mut self.queue.lock(), number);
    }

    fn remove(&self, queue: &mut SlotQueue, number: u64) {
        if queue.waiters.remove(&number).is_some() && queue.waiters.is_empty() {
            self.used.fetch_sub(QUEUED, Ordering::AcqRel);
        }
    }

    /// The first in line, if there is a place for it.
    pub(super) fn next(&self) -> Option<(u64, WantedKey)> {
        if !self.is_due(self.used.load(Ordering::Acquire)) {
            return None;
        }
        let queue = self.queue.lock();
        let (&number, &wanted) = queue.waiters.first_key_value()?;
        // Checked again under the lock: a waiter that joins later looks for a free place itself.
        self.is_due(self.used.load(Ordering::Acquire))
            .then_some((number, wanted))
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
