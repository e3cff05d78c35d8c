//! The clock and the counts of the threads or tasks that take turns.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::turns::{Metrics, quantile};

/// The median latency of a hand-over.
pub const P50: &str = "p50_us";
/// The latency that one of a hundred hand-overs exceeds.
pub const P99: &str = "p99_us";
/// The rate of hand-overs.
pub const HAND_OVERS: &str = "handoffs_per_s";

/// The state that the threads or tasks share. Only the holder of the lock writes it, except
/// `present`.
#[derive(Debug)]
pub(super) struct Meeting {
    start: Instant,
    length: u64,
    last: AtomicU64,
    released: AtomicU64,
    /// How many hold the lock or want it; written by all.
    present: AtomicU64,
}

/// The turns of one thread or task.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Of the hand-overs, in nanoseconds.
    latencies: Vec<f64>,
}

impl Meeting {
    pub(super) fn new(length: Duration) -> Self {
        Self {
            start: Instant::now(),
            length: length.as_nanos() as u64,
            last: AtomicU64::new(u64::MAX),
            released: AtomicU64::new(0),
            present: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Comes before the lock is asked for.
    #[inline]
    pub(super) fn want(&self) {
        self.present.fetch_add(1, Ordering::Relaxed);
    }

    /// The first thing with the lock held.
    #[inline]
    pub(super) fn begin(&self, me: u64, tally: &mut Tally) {
        let now = self.now();
        let released = self.released.load(Ordering::Relaxed);
        let last = self.last.swap(me, Ordering::Relaxed);
        if last != me && last != u64::MAX {
            tally.latencies.push(now.saturating_sub(released) as f64);
        }
    }

    #[inline]
    pub(super) fn is_over(&self) -> bool {
        self.now() >= self.length
    }

    /// Whether the holder may release.
    #[inline]
    pub(super) fn may_end(&self) -> bool {
        self.present.load(Ordering::Relaxed) > 1 || self.is_over()
    }

    /// The last thing with the lock held.
    #[inline]
    pub(super) fn end(&self) {
        self.present.fetch_sub(1, Ordering::Relaxed);
        self.released.store(self.now(), Ordering::Relaxed);
    }

    /// Ends the slice.
    pub(super) fn metrics(&self, tallies: Vec<Tally>) -> Metrics {
        let seconds = self.now() as f64 / 1e9;
        let latencies: Vec<_> = tallies
            .into_iter()
            .flat_map(|tally| tally.latencies)
            .collect();
        let mut metrics = vec![
            (P50, quantile(&latencies, 0.5) / 1e3),
            (P99, quantile(&latencies, 0.99) / 1e3),
            (HAND_OVERS, latencies.len() as f64 / seconds),
        ];
        // Without a hand-over there are no latencies.
        metrics.retain(|(_, value)| value.is_finite());
        metrics
    }
}
