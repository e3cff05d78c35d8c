//! The record of latencies, by kind of operation. It is read each second.

use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;

/// The longest latency that is recorded exactly.
const LONGEST: u64 = 600_000_000_000;
/// A precision of one in a hundred, in 50 KiB.
const DIGITS: u8 = 2;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stress) enum Kind {
    /// `try_acquire` of a free key. The figure includes two readings of the clock, as do the next
    /// two.
    TryAcquire,
    /// Renewal of a plain lease.
    Renew,
    /// Release of a plain lease, by guard or by token.
    Release,
    /// The wait for an exclusive lease, from the call to the grant, with the time of the holders
    /// before it.
    Exclusive,
    /// The same for a shared lease.
    Shared,
    /// The same for a permit.
    Semaphore,
    /// The same for a lease in a session.
    Sessions,
    /// The same for several keys at once.
    Multi,
    /// The same for a lease in any mode, on keys that are held in all modes.
    Mingled,
}

/// All of them, in order. Those from `Exclusive` on are the parts of a mixed run.
pub(in crate::stress) const KINDS: [(Kind, &str); 9] = [
    (Kind::TryAcquire, "try_acquire"),
    (Kind::Renew, "renew"),
    (Kind::Release, "release"),
    (Kind::Exclusive, "exclusive"),
    (Kind::Shared, "shared"),
    (Kind::Semaphore, "semaphore"),
    (Kind::Sessions, "sessions"),
    (Kind::Multi, "multi"),
    (Kind::Mingled, "mingled"),
];

/// Something for each kind.
pub(in crate::stress) type Each<T> = [T; KINDS.len()];

/// The latencies since they were last read.
#[derive(Debug)]
pub(in crate::stress) struct Latencies {
    recent: Each<Mutex<Histogram<u64>>>,
}

/// The figures of a histogram.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(in crate::stress) struct Quantiles {
    /// The number of operations.
    pub(in crate::stress) count: u64,
    /// The median latency in nanoseconds.
    pub(in crate::stress) p50_ns: u64,
    /// The 99th percentile.
    pub(in crate::stress) p99_ns: u64,
    /// The 99.9th percentile.
    pub(in crate::stress) p999_ns: u64,
    /// The longest latency.
    pub(in crate::stress) max_ns: u64,
}

/// An empty histogram. All of its memory is resident from the start, so it does not look like
/// memory that grows.
pub(in crate::stress) fn histogram() -> Histogram<u64> {
    let mut histogram = Histogram::new_with_bounds(1, LONGEST, DIGITS)
        .expect("the bounds are constants that the histogram accepts");
    let mut value = 1;
    while value < LONGEST {
        histogram.saturating_record(value);
        // Eight in each power of two: a page holds more than that.
        value += (value / 8).max(1);
    }
    histogram.reset();
    histogram
}

impl Latencies {
    pub(in crate::stress) fn new() -> Self {
        Self {
            recent: std::array::from_fn(|_| Mutex::new(histogram())),
        }
    }

    pub(in crate::stress) fn record(&self, kind: Kind, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let mut recent = self.recent[kind as usize].lock();
        recent.saturating_record(nanos.max(1));
    }

    /// Exchanges the record of a kind for an empty histogram.
    pub(in crate::stress) fn take(&self, kind: usize, empty: &mut Histogram<u64>) {
        std::mem::swap(&mut *self.recent[kind].lock(), empty);
    }
}

impl Quantiles {
    /// `None` of an empty histogram.
    pub(in crate::stress) fn of(histogram: &Histogram<u64>) -> Option<Self> {
        (!histogram.is_empty()).then(|| Self {
            count: histogram.len(),
            p50_ns: histogram.value_at_quantile(0.5),
            p99_ns: histogram.value_at_quantile(0.99),
            p999_ns: histogram.value_at_quantile(0.999),
            max_ns: histogram.max(),
        })
    }
}

#[cfg(test)]
mod tests;
