//! Keeps a table from shrinking and growing again for each batch of leases.
//!
//! A table that grows soon after it has shrunk keeps its buckets for a while. That ends early if
//! several turns of the wheel in a row find the table oversized, since a clock may stand still. The
//! words here are only hints, and order nothing.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::types::Tick;

/// That while, and the time that counts as soon.
const TICKS: u64 = 1_000;

/// The number of those turns.
const TURNS: u64 = 8;

/// Larger arrays always shrink: their memory counts.
const MOST_BUCKETS: usize = 1 << 17;

/// See the head of this file. Both ticks are 0 if they are not set.
#[derive(Debug, Default)]
pub(super) struct Hysteresis {
    /// A growth before this tick follows a shrinking closely.
    rebounds_until: AtomicU64,
    kept_until: AtomicU64,
    idle_turns: AtomicU64,
}

impl Hysteresis {
    pub(super) fn note_shrinking(&self, now: Tick) {
        self.rebounds_until.store(now.0 + TICKS, Ordering::Relaxed);
    }

    pub(super) fn note_growth(&self, now: Tick) {
        if now.0 < self.rebounds_until.load(Ordering::Relaxed) {
            self.kept_until.store(now.0 + TICKS, Ordering::Relaxed);
        }
    }

    /// The table needs its buckets.
    pub(super) fn note_use(&self) {
        if self.idle_turns.load(Ordering::Relaxed) != 0 {
            self.idle_turns.store(0, Ordering::Relaxed);
        }
    }

    pub(super) fn note_idle_turn(&self) {
        if self.idle_turns.fetch_add(1, Ordering::Relaxed) + 1 >= TURNS {
            self.kept_until.store(0, Ordering::Relaxed);
        }
    }

    /// Ends the while if its time has come.
    pub(super) fn pass(&self, now: Tick) {
        if self.kept_until(0).is_some_and(|until| until <= now) {
            self.kept_until.store(0, Ordering::Relaxed);
        }
    }

    /// The tick up to which an array of that size does not shrink.
    pub(super) fn kept_until(&self, buckets: usize) -> Option<Tick> {
        let until = self.kept_until.load(Ordering::Relaxed);
        (until != 0 && buckets <= MOST_BUCKETS).then_some(Tick(until))
    }
}
