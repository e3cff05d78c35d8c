//! A thread's *loan*: capacity slots under the limit on leases, which its fast paths use without a
//! shared counter.
//!
//! The engine lends slots, counts them as taken, and recalls them before it refuses a caller
//! (`engine/capacity.rs`). The word of a loan is:
//!
//! - 0: no loan. The thread has to borrow from the engine, under the lock of the wait queue for
//!   capacity.
//! - 1 + n: n slots are left. The thread changes it by a CAS for each grant and end; any thread may
//!   recall it by a swap.
//!
//! One word decides each race. If the thread's CAS comes first, the recall gets the slots that are
//! left after it. If the recall comes first, the CAS fails: a grant then has no slot, and an end
//! gives its slot to the engine.
//!
//! All changes are acquire-release, so the end that frees a slot comes before the grant that takes
//! it.

use crate::sync::{AtomicU64, MODELLED, Ordering};

/// The slots that a thread borrows at once, at most.
pub(crate) const LENT_AT_ONCE: u64 = if MODELLED { 2 } else { 64 };
/// The most slots in a loan. Without a bound, a thread that only ends leases would collect all
/// slots.
pub(super) const MOST: u64 = 2 * LENT_AT_ONCE;

/// See the head of this file.
#[derive(Debug, Default)]
pub(crate) struct CapacityLoan(AtomicU64);

impl CapacityLoan {
    /// Whether it has a slot for a grant, and can take one back from an end.
    pub(crate) fn is_of_use(&self) -> bool {
        (2..=MOST).contains(&self.0.load(Ordering::Relaxed))
    }

    /// Starts a loan. There is none at present, so no other thread changes the word.
    pub(crate) fn start(&self, slots: u64) {
        self.0.store(1 + slots, Ordering::Release);
    }

    /// Ends the loan, if there is one, and returns the slots that were left.
    pub(crate) fn recall(&self) -> Option<u64> {
        self.0.swap(0, Ordering::AcqRel).checked_sub(1)
    }

    /// Only a recall makes the CAS fail, so it is not retried.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn change(&self, new: impl FnOnce(u64) -> Option<u64>) -> bool {
        let word = self.0.load(Ordering::Relaxed);
        new(word).is_some_and(|new| {
            self.0
                .compare_exchange(word, new, Ordering::AcqRel, Ordering::Relaxed)
                .is_ok()
        })
    }
}
