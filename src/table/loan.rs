//! A thread's *loan*: places under the limit on leases that its short paths use without a shared counter.
//!
//! The engine lends places, counts them as taken, and recalls them before it refuses a caller (`engine/capacity.rs`).
//!
//! | word | meaning | changed by |
//! |---|---|---|
//! | 0 | no loan: the thread has to ask the engine | the thread, which borrows under the lock of the line |
//! | 1 + n | n places are left | the thread, by a CAS for each grant and end; any thread that recalls, by a swap |
//!
//! One word decides each race. If the thread's CAS comes first, the recall gets the places that are left after it. If the
//! recall comes first, the CAS fails: a grant then has no place, and an end gives its place to the engine.
//!
//! All changes are acquire-release, so the end that frees a place comes before the grant that takes it.

use crate::sync::{AtomicU64, MODELLED, Ordering};

/// The places that a thread borrows at once, at most.
pub(crate) const LENT_AT_ONCE: u64 = if MODELLED { 2 } else { 64 };
/// A loan takes no more back. Otherwise a thread that only ends leases would collect all places.
pub(super) const MOST: u64 = 2 * LENT_AT_ONCE;

/// See the head of this file.
#[derive(Debug, Default)]
pub(crate) struct Loan(AtomicU64);

impl Loan {
    /// Whether it has a place for a grant, and room for that of an end.
    pub(crate) fn is_of_use(&self) -> bool {
        (2..=MOST).contains(&self.0.load(Ordering::Relaxed))
    }

    /// Starts a loan. There is none at present, so no other thread changes the word.
    pub(crate) fn start(&self, places: u64) {
        self.0.store(1 + places, Ordering::Release);
    }

    /// Ends the loan, if there is one, and returns the places that were left.
    pub(crate) fn recall(&self) -> Option<u64> {
        self.0.swap(0, Ordering::AcqRel).checked_sub(1)
    }

    /// Only a recall makes the CAS fail, so it is not repeated.
    #[inline(always)]
    pub(super) fn change(&self, new: impl FnOnce(u64) -> Option<u64>) -> bool {
        let word = self.0.load(Ordering::Relaxed);
        new(word).is_some_and(|new| {
            self.0
                .compare_exchange(word, new, Ordering::AcqRel, Ordering::Relaxed)
                .is_ok()
        })
    }
}
