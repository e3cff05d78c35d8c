//! Detects whether an advance has held cells outside their slots while another thread read the
//! wheel.

use crate::sync::{AtomicU64, Ordering, fence};

/// How many advances have begun, and how many have ended.
///
/// - An advance counts itself as begun. Then it fences (in
///   [`Wheel::advance_to`](super::Wheel::advance_to)), takes slots and puts cells back. Last it
///   counts itself as ended, with release.
/// - A reader loads the number of ended advances, with acquire. Then it reads the slots, and
///   fences. Last it loads the number of begun advances. If that is higher, its result is invalid.
#[derive(Debug, Default)]
pub(crate) struct Advances {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Advances {
    pub(crate) fn begin(&self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        // Release: a thread that sees this count also sees the cells that were put back.
        self.ended.fetch_add(1, Ordering::Release);
    }

    /// The result of `visit`; `None` if an advance may have held cells meanwhile, which `visit`
    /// can't see.
    pub(crate) fn unless_under_way<R>(&self, visit: impl FnOnce() -> R) -> Option<R> {
        let ended = self.ended.load(Ordering::Acquire);
        let seen = visit();
        // Partner: the fence in `Wheel::advance_to`. If ours comes first, that advance had taken no
        // cells out of their slots when we read them. If the advance's does, we see that it has
        // begun.
        fence(Ordering::SeqCst);
        (self.begun.load(Ordering::Relaxed) == ended).then_some(seen)
    }
}
