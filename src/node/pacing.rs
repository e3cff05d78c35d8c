//! When to retry something that has had no answer, which may be lost or only slow.
//!
//! Nothing here reads a clock or a random source, so simulations replay exactly.

mod last_commit;
mod latency;
#[cfg(test)]
mod tests;
mod throttle;

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) use self::last_commit::LastCommit;
pub(super) use self::latency::Latency;
pub(super) use self::throttle::{CopyTimes, Throttle};
use crate::engine::ticks::nanos;

/// The smoothed time of a round trip, and its mean deviation, as in RFC 6298.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoundTrip {
    /// In nanoseconds, like the deviation. Zero before the first sample.
    smoothed: u64,
    deviation: u64,
}

impl RoundTrip {
    /// Adds a sample. The caller has to know which copy was answered (Karn's rule): otherwise
    /// losses count as slowness.
    #[inline]
    pub(super) fn note(&mut self, sample: Duration) {
        let sample = nanos(sample).0;
        if self.smoothed == 0 {
            self.smoothed = sample;
            self.deviation = sample / 2;
        } else {
            let error = self.smoothed.abs_diff(sample);
            self.deviation = self.deviation - self.deviation / 4 + error / 4;
            self.smoothed = self.smoothed - self.smoothed / 8 + sample / 8;
        }
    }

    /// The time after which an answer is overdue. Zero without a sample: the caller sets limits.
    ///
    /// The margin is half a round trip at least, since steady samples leave no deviation.
    #[inline]
    pub(super) fn timeout(&self) -> Duration {
        let margin = self.deviation.saturating_mul(4).max(self.smoothed / 2);
        Duration::from_nanos(self.smoothed.saturating_add(margin))
    }
}

/// `first`, doubled so many times, and `longest` at most.
pub(super) fn backoff(first: Duration, doublings: u32, longest: Duration) -> Duration {
    first.saturating_mul(1 << doublings.min(31)).min(longest)
}

/// Shortens a pause by up to a quarter, so that senders that began together drift apart.
///
/// `seed` names the sender or its request, and has to be the same in each run of a simulation.
pub(super) fn jitter(pause: Duration, seed: u64, attempt: u32) -> Duration {
    let share = xxh3_64_with_seed(&attempt.to_le_bytes(), seed) % 256;
    pause.saturating_sub(Duration::from_nanos(nanos(pause).0 / 1024 * share))
}

/// A budget of `BURST` retries, to which each `COST` successes add one, like gRPC's retry
/// throttling. It begins full.
///
/// Only successes refill it. So its owner still has to retry now and then while it is empty.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RetryBudget<const BURST: u32, const COST: u32> {
    /// The number of successes that would fill it.
    debt: u32,
}

impl<const BURST: u32, const COST: u32> RetryBudget<BURST, COST> {
    #[inline]
    pub(super) fn note_success(&mut self) {
        self.debt = self.debt.saturating_sub(1);
    }

    /// Takes one retry, or returns `false` if there is none.
    pub(super) fn try_spend(&mut self) -> bool {
        let has_one = self.debt + COST <= BURST * COST;
        if has_one {
            self.debt += COST;
        }
        has_one
    }
}
