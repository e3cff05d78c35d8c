//! Tells a look at the wheel from outside whether an advance has had some of its cells in hand meanwhile.

use crate::sync::{AtomicU64, Ordering, fence};

/// How many advances have begun, and how many have ended.
///
/// | | advance | look from outside |
/// |---|---|---|
/// | first | counts itself as begun | reads how many have ended |
/// | then | a fence (in [`Wheel::advance_to`](super::Wheel::advance_to)), takes slots, puts back | looks through the slots, a fence |
/// | last | counts itself as ended (release; read by acquire) | reads how many have begun: more, and it has seen nothing |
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

    /// The result of `visit`; `None` if an advance may have had cells in hand meanwhile, which `visit` can't
    /// see.
    pub(crate) fn unless_under_way<R>(&self, visit: impl FnOnce() -> R) -> Option<R> {
        let ended = self.ended.load(Ordering::Acquire);
        let seen = visit();
        // Partner: the fence in `Wheel::advance_to`. If ours comes first, that advance had taken no cells out
        // of their slots when we looked. If the advance's does, we see that it has begun.
        fence(Ordering::SeqCst);
        (self.begun.load(Ordering::Relaxed) == ended).then_some(seen)
    }
}
