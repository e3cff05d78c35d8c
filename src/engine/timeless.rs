//! The fast paths of a [timeless](super::ticks::Timeline::is_timeless) engine. It has no gates,
//! limits or observers to check, and its cells need no place in the wheel.

use std::time::Duration;

use super::Engine;
use super::thread_state::{self, ThreadState};
use crate::queue::PlainRequest;
use crate::table::{Granted, Handle, Layout};
use crate::types::{Key, Mode, Timestamp, Token};

/// The table, for a thread that grants or releases some leases in a row.
pub(crate) struct Timeless<'a, L: Layout> {
    engine: &'a Engine<L>,
    thread: &'a mut ThreadState,
}

impl<L: Layout> Engine<L> {
    /// Runs `f`, which calls no user code. `None` if the thread has no state yet.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn timeless<R>(&self, f: impl FnOnce(Timeless<'_, L>) -> Option<R>) -> Option<R> {
        debug_assert!(self.time.is_timeless(), "the clock stands still");
        let mut state = thread_state::take_or_switch(self.id)?;
        let result = f(Timeless {
            engine: self,
            thread: &mut state,
        });
        thread_state::put_back(state);
        result
    }

    /// Called when two leases have met in a bucket, which slows both down.
    #[inline]
    pub(crate) fn make_room(&self) {
        if self.table.is_narrow() {
            self.widen();
        }
    }

    #[cold]
    #[inline(never)]
    fn widen(&self) {
        self.with_cold(Timestamp::ZERO, |thread| self.table.widen(thread));
    }

    /// Frees the calling thread's state, which would keep memory of the engine.
    pub(crate) fn forget_thread(&self) {
        thread_state::forget(self);
    }
}

impl<L: Layout> Timeless<'_, L> {
    /// `None` unless the thread has the stamp for that TTL, which any slower grant makes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn stamped(self, ttl: Duration) -> Option<Self> {
        self.thread.last.is_of(Timestamp::ZERO, ttl).then_some(self)
    }

    /// Grants a lease with that stamp, if the word of its bucket rules out the key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant(&mut self, key: Key, mode: Mode) -> Option<Granted> {
        let table = &self.engine.table;
        let plain = PlainRequest::timeless(key);
        let ask = plain.ask(table.hash(key), self.thread.last.stamp.deadline, mode);
        table.grant_if_absent(self.thread, &ask)
    }

    /// Releases a lease whose bucket is as its grant left it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release(&mut self, handle: Handle, token: Token) -> bool {
        self.engine.table.release_fast(self.thread, handle, token)
    }
}
