//! The ids of engines.
//!
//! An id has two halves. The low half is a *number*, by which a thread finds its state for the
//! engine (`thread_state.rs`). No two live engines have the same number, and the lowest free one is
//! reused first, so numbers stay small. The high half counts the engines that had this number
//! before, which makes the id unique.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::thread;

/// No engine has this id, so no thread's state matches it.
pub(super) const NO_ENGINE: u64 = u64::MAX;

/// The numbers of this process. Not modelled: no interleaving depends on them.
static NUMBERS: Numbers = Numbers::new();

/// An engine's claim to its id. Dropping it frees the number.
#[derive(Debug)]
pub(super) struct EngineIdentity(u64);

impl EngineIdentity {
    /// `None` if all 2^32 - 1 numbers are in use.
    pub(super) fn new() -> Option<Self> {
        NUMBERS.claim().map(Self)
    }

    pub(super) fn id(&self) -> u64 {
        self.0
    }
}

impl Drop for EngineIdentity {
    #[inline(never)]
    fn drop(&mut self) {
        NUMBERS.free(self.0);
    }
}

/// The number in an id. Of two ids with the same number, the lower one is that of a dropped engine.
#[inline]
pub(super) fn number(id: u64) -> usize {
    id as u32 as usize
}

/// How many engines of this process are gone.
pub(super) fn engines_gone() -> u64 {
    NUMBERS.freed.load(Ordering::Acquire)
}

/// A number that tells an engine from all others of its cluster, also in other processes.
///
/// The ids of holders are made of it, by a sum or an XOR with a count, and much is done in their
/// order. A simulation can't have constants: a restarted node would pass for its predecessor. So
/// its origins differ between runs, but give the same order. They rise from a random start, and
/// have zeros where the counts are.
pub(super) fn origin(is_simulated: bool) -> u64 {
    const COUNT_BITS: u32 = 24;
    /// Ids stay distinct far beyond `COUNT_BITS`, and origins for 2^40 steps.
    const STRIDE: u64 = 1 << 40 | 1 << COUNT_BITS;
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| {
        // The top bit gives all of them one length in a message. The next one leaves room to rise.
        AtomicU64::new(1 << 63 | random() >> (COUNT_BITS + 2) << COUNT_BITS)
    });
    if is_simulated {
        NEXT.fetch_add(STRIDE, Ordering::Relaxed)
    } else {
        random()
    }
}

fn random() -> u64 {
    RandomState::new().hash_one(0_u8)
}

/// Free numbers, lowest first, each with the high half of its next id.
type Free = BinaryHeap<Reverse<(u32, u32)>>;

#[derive(Debug)]
struct Numbers {
    free: Mutex<Free>,
    /// The lowest number that was never used.
    unused: AtomicU64,
    freed: AtomicU64,
}

impl Numbers {
    const fn new() -> Self {
        Self {
            free: Mutex::new(BinaryHeap::new()),
            unused: AtomicU64::new(0),
            freed: AtomicU64::new(0),
        }
    }

    fn claim(&self) -> Option<u64> {
        if let Some(Reverse((number, uses))) = self.lock().and_then(|mut free| free.pop()) {
            return Some(u64::from(uses) << 32 | u64::from(number));
        }
        let id = self.unused.fetch_add(1, Ordering::Relaxed);
        (id < number(NO_ENGINE) as u64).then_some(id)
    }

    fn free(&self, id: u64) {
        // A thread that reads this count also sees that the engine has no strong reference left.
        self.freed.fetch_add(1, Ordering::Release);
        // A number whose ids are used up is retired.
        if let Some(uses) = ((id >> 32) as u32).checked_add(1)
            && let Some(mut free) = self.lock()
        {
            free.push(Reverse((id as u32, uses)));
        }
    }

    /// Gives up after a while, because a forked child may have a copy of the lock without the
    /// thread that holds it. The only harm is that a number is not reused.
    fn lock(&self) -> Option<MutexGuard<'_, Free>> {
        const ATTEMPTS: usize = 1_000;
        for _ in 0..ATTEMPTS {
            if let Ok(free) = self.free.try_lock() {
                return Some(free);
            }
            thread::yield_now();
        }
        None
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
