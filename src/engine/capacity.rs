//! The limit on the number of leases, and the waiters for a slot within it.
//!
//! A lease takes a *slot*, and so does a key under a lock-delay. If a key is free and there is no
//! slot for its first waiter, that waiter joins the *capacity queue*. There is one such queue for
//! all keys, in the order of arrival.
//!
//! # Which caller gets a slot
//!
//! | caller | the capacity queue is empty | it has waiters |
//! |---|---|---|
//! | a new acquisition | a free slot | none |
//! | the next waiter of a key whose lease has ended | the slot of that lease | the same |
//! | the first waiter of any other key | a free slot | a free slot, if it is first there |
//!
//! So a key that passes on to its next waiter is never short of a slot, and no other caller
//! overtakes the capacity queue. An upgrade takes no slot, nor does an owner that enters its lease
//! again.
//!
//! While the manager has no authority, or its table is shut, no waiter can use a slot. The first
//! waiters of free keys then *stand by*: they stay in the capacity queue, even if there are free
//! slots. When the manager grants again, they come before new acquisitions. A new acquisition that
//! finds them there serves them itself.
//!
//! # The word
//!
//! `used` is the number of slots that are taken, plus [`QUEUED`] while the capacity queue is not
//! empty. One word holds both, so the order of its changes decides every race:
//!
//! - *An operation gives a slot back* against *a waiter joins an empty capacity queue*. Both change
//!   `used`. If the slot comes first, the waiter sees that it is free, and takes it. If the waiter
//!   comes first, the operation sees `QUEUED`, and hands the slot on.
//! - *A caller takes a slot* against *a waiter joins*. The caller's compare-and-swap fails once
//!   `QUEUED` is set.
//!
//! `QUEUED` is set and cleared under the lock of the capacity queue, together with the waiter's
//! entry. All changes are acquire-release. The slots themselves guard no other memory.
//!
//! # Which operation hands slots on
//!
//! An operation that leaves `used` with `QUEUED` and a free slot has to serve the first waiter of
//! the capacity queue. It goes on until there is no such waiter or no free slot. It looks up that
//! waiter's key, locks the key's queue, and serves it as every operation does. So two operations
//! that hand slots on at the same time may both serve the same key, and neither gives a slot to a
//! waiter that was not the first.
//!
//! An entry in the capacity queue belongs to a key: only the thread that has locked the key's queue
//! changes it. Each time that queue is served, its entry is updated. If its first waiter has left,
//! or its key is held by now, the entry is taken out. So a thread that serves the first entry
//! either gives it a slot or takes it out.
//!
//! The capacity queue is locked last, inside the lock of a key's queue, and no lock is taken inside
//! it.
//!
//! # Loans
//!
//! The fast paths do not touch `used`. At the end of a slow operation, a thread borrows some of the
//! free slots. Its grants take their slots from that *loan*, and the leases that it ends return
//! them there (`table/loan.rs`). `used` counts lent slots as taken.
//!
//! A loan starts and ends under the lock of the capacity queue. Two rules keep the limit exact,
//! whatever the borrowers do:
//!
//! - A caller that finds no free slot recalls all loans, and checks again under the same lock. Only
//!   then is it refused.
//! - There is no loan while the capacity queue has waiters: the first to join recalls all loans,
//!   and none starts until the last has left. So no fast grant overtakes a waiter, and each lease
//!   that ends returns its slot to `used`, where it sees `QUEUED`.
//!
//! A recall takes one swap for each loan that was started since the last one.

use std::collections::BTreeMap;

use crate::sync::{Arc, AtomicI64, Mutex, Ordering};
use crate::table::{LENT_AT_ONCE, TableLocal, ThreadCounters};
use crate::types::Key;

/// Added to `used` while the capacity queue is not empty. It is above any number of slots.
const QUEUED: i64 = 1 << 40;

/// The limit on the number of leases, and the capacity queue. Without a limit nothing is counted.
#[derive(Debug)]
pub(crate) struct LeaseCapacity {
    is_limited: bool,
    max: usize,
    used: AtomicI64,
    queue: Mutex<SlotQueue>,
}

/// The capacity queue, and the loans. At most one of the two has entries.
#[derive(Debug, Default)]
struct SlotQueue {
    /// The keys of the waiters, by the number of the waiter.
    waiters: BTreeMap<u64, WantedKey>,
    /// The threads that have a loan.
    borrowers: Vec<Arc<ThreadCounters>>,
}

/// The key of a waiter in the capacity queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct WantedKey {
    pub(super) key: Key,
    pub(super) hash: u64,
}

/// Whether this operation has a slot to spare: it has ended or reserved more leases than it has
/// granted.
fn has_spare(thread: &TableLocal) -> bool {
    thread.counters.leases() - thread.accounted.get() - thread.reserved < 0
}

impl LeaseCapacity {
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

    /// Whether all slots are taken. If an engine that is not full refuses with `CapacityExceeded`,
    /// it has no memory.
    pub(crate) fn is_full(&self) -> bool {
        if !self.is_limited {
            return false;
        }
        let mut queue = self.queue.lock();
        self.recall(&mut queue);
        !self.has_free_slot(self.used.load(Ordering::Acquire))
    }

    /// Adds the grants and ends of the thread's operation to the number of slots that are taken.
    /// True if there are slots to hand on.
    #[inline]
    pub(super) fn account(&self, thread: &mut TableLocal) -> bool {
        self.is_limited && self.account_limited(thread)
    }

    #[cold]
    #[inline(never)]
    fn account_limited(&self, thread: &mut TableLocal) -> bool {
        let leases = thread.counters.leases();
        let change = leases - thread.accounted.replace(leases);
        let reserved = std::mem::take(&mut thread.reserved);
        thread.has_freed_slots |= self.change(change - reserved);
        if !thread.counters.loan.is_of_use() {
            self.lend(&thread.counters);
        }
        thread.has_freed_slots
    }

    /// Gives the thread a new loan in place of its old one, if there are free slots and no waiters.
    #[cold]
    fn lend(&self, thread: &Arc<ThreadCounters>) {
        if self.loan_size(self.used.load(Ordering::Relaxed)) == 0 {
            return;
        }
        let mut queue = self.queue.lock();
        if !queue.waiters.is_empty() {
            return;
        }
        if !self.end_loan(thread) {
            queue.borrowers.push(Arc::clone(thread));
        }
        let (Ok(used) | Err(used)) =
            self.used
                .try_update(Ordering::AcqRel, Ordering::Acquire, |used| {
                    Some(used + self.loan_size(used).cast_signed())
                });
        thread.loan.start(self.loan_size(used));
    }

    /// The size of a new loan: a quarter of the free slots, so that other threads can borrow too.
    fn loan_size(&self, used: i64) -> u64 {
        if used >= QUEUED / 2 {
            return 0;
        }
        let free = self.max.saturating_sub(usize::try_from(used).unwrap_or(0));
        (free as u64).div_ceil(4).min(LENT_AT_ONCE)
    }

    /// False if the thread has no loan. The caller has locked the capacity queue. There is no
    /// waiter to hand the slots on to.
    fn end_loan(&self, thread: &ThreadCounters) -> bool {
        let Some(left) = thread.loan.recall() else {
            return false;
        };
        self.used.fetch_sub(left.cast_signed(), Ordering::AcqRel);
        true
    }

    /// Ends all loans. Until the lock is released, `used` counts only slots that are in use.
    #[inline(never)]
    fn recall(&self, queue: &mut SlotQueue) {
        debug_assert!(
            queue.waiters.is_empty() || queue.borrowers.is_empty(),
            "there is no loan while the capacity queue has waiters"
        );
        for thread in queue.borrowers.drain(..) {
            self.end_loan(&thread);
        }
    }

    /// Ends the loan of a thread that makes no more operations.
    pub(super) fn close(&self, thread: &TableLocal) {
        if self.is_limited {
            let mut queue = self.queue.lock();
            if self.end_loan(&thread.counters) {
                queue
                    .borrowers
                    .retain(|other| !Arc::ptr_eq(other, &thread.counters));
            }
        }
    }

    /// Counts `by` more keys under a lock-delay. Each takes a slot: that of a lease which this
    /// operation has ended, if there is one.
    pub(super) fn count_delayed(&self, thread: &mut TableLocal, by: i64) {
        if self.is_limited {
            *thread.accounted.get_mut() -= by;
            thread.vacated -= by;
        }
    }

    /// Whether the operation has ended a lease of the key that it serves, and still has its slot.
    pub(super) fn has_vacated(&self, thread: &TableLocal) -> bool {
        self.is_limited && has_spare(thread) && thread.vacated > 0
    }

    /// Takes a slot for a new acquisition, unless the capacity queue has waiters: the operation's
    /// spare slot, or a free one.
    pub(super) fn take_for_new(&self, thread: &mut TableLocal) -> bool {
        if has_spare(thread) && !self.is_awaited() {
            return true;
        }
        let reserved = self.reserve();
        thread.reserved += i64::from(reserved);
        reserved
    }

    /// Takes a slot for the first waiter of a queue, if it is its turn. If not, the waiter joins
    /// the capacity queue.
    pub(super) fn take_for_waiter(
        &self,
        thread: &mut TableLocal,
        number: u64,
        wanted: WantedKey,
        slot_ticket: &mut Option<u64>,
    ) -> bool {
        let taken = self.take_turn(number, wanted, has_spare(thread), slot_ticket);
        thread.reserved += i64::from(taken == Some(true));
        taken.is_some()
    }

    /// Whether a new acquisition may take a slot.
    fn has_free_slot(&self, used: i64) -> bool {
        usize::try_from(used).unwrap_or(0) < self.max
    }

    /// Whether the capacity queue has a waiter, and a slot is free for it.
    fn is_due(&self, used: i64) -> bool {
        used >= QUEUED / 2 && self.has_free_slot(used - QUEUED)
    }

    /// Whether the capacity queue has a waiter.
    fn is_awaited(&self) -> bool {
        self.used.load(Ordering::Acquire) >= QUEUED / 2
    }

    /// Takes a slot for a new acquisition: none while the capacity queue has a waiter.
    #[inline(never)]
    pub(super) fn reserve(&self) -> bool {
        if self.take_free(0) {
            return true;
        }
        let mut queue = self.queue.lock();
        self.recall(&mut queue);
        self.take_free(0)
    }

    /// Takes a slot if one is free. `ignored` is [`QUEUED`] if that is set and the caller is the
    /// first waiter, and otherwise 0.
    fn take_free(&self, ignored: i64) -> bool {
        self.used
            .try_update(Ordering::AcqRel, Ordering::Acquire, |used| {
                self.has_free_slot(used - ignored).then_some(used + 1)
            })
            .is_ok()
    }

    /// Adds `by` to the number of slots that are taken. True if the caller has to hand slots on.
    fn change(&self, by: i64) -> bool {
        if by == 0 {
            return false;
        }
        let used = self.used.fetch_add(by, Ordering::AcqRel) + by;
        if by > 0 && !self.has_free_slot(used - 1) {
            // An import has brought leases without asking for slots. Those that were lent may not
            // exist any more.
            self.recall(&mut self.queue.lock());
        }
        by < 0 && self.is_due(used)
    }

    /// Takes a slot for the first waiter of a queue, if it is its turn: the `spare` slot of the
    /// caller's operation, or else a free one. Returns `Some(true)` if it took and counted a free
    /// one, and `None` if there is no slot. Then the waiter joins the capacity queue.
    ///
    /// `slot_ticket` is the number of the key's entry in the capacity queue.
    fn take_turn(
        &self,
        number: u64,
        wanted: WantedKey,
        spare: bool,
        slot_ticket: &mut Option<u64>,
    ) -> Option<bool> {
        let mut queue = self.queue.lock();
        // The entry of an earlier waiter of this key, which has left. If it is still there,
        // `QUEUED` is set already, and stays for the new entry.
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
                let ignored = if queue.waiters.is_empty() { 0 } else { QUEUED };
                if spare || self.take_free(ignored) {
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
            // The first waiter to join sets `QUEUED`. If a slot has come free just before, that is
            // still free, and the loop takes it.
            if before > 0 || !self.is_due(self.used.fetch_add(QUEUED, Ordering::AcqRel) + QUEUED) {
                return None;
            }
        }
    }

    /// Puts the first waiter of a key in the capacity queue, or keeps it there, although it can't
    /// use a slot yet.
    #[inline(never)]
    pub(super) fn stand_by(&self, number: u64, wanted: WantedKey, slot_ticket: &mut Option<u64>) {
        let mut queue = self.queue.lock();
        self.recall(&mut queue);
        let was_empty = queue.waiters.is_empty();
        if let Some(old) = slot_ticket.replace(number) {
            queue.waiters.remove(&old);
        }
        queue.waiters.insert(number, wanted);
        if was_empty {
            let used = self.used.fetch_add(QUEUED, Ordering::AcqRel);
            debug_assert!(used < QUEUED / 2, "the last waiter has cleared `QUEUED`");
        }
    }

    /// Takes out a waiter that needs no slot any more.
    #[inline(never)]
    pub(super) fn leave(&self, number: u64) {
        self.remove(&mut self.queue.lock(), number);
    }

    #[inline(never)]
    fn remove(&self, queue: &mut SlotQueue, number: u64) {
        if queue.waiters.remove(&number).is_some() && queue.waiters.is_empty() {
            let used = self.used.fetch_sub(QUEUED, Ordering::AcqRel);
            debug_assert!(used >= QUEUED / 2, "the first waiter has set `QUEUED`");
        }
    }

    /// The first waiter of the capacity queue, if a slot is free for it.
    pub(super) fn next(&self) -> Option<(u64, WantedKey)> {
        if !self.is_due(self.used.load(Ordering::Acquire)) {
            return None;
        }
        let queue = self.queue.lock();
        let (&number, &wanted) = queue.waiters.first_key_value()?;
        // Checked again under the lock: a waiter that joins later looks for a free slot itself.
        self.is_due(self.used.load(Ordering::Acquire))
            .then_some((number, wanted))
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
