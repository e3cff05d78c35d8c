//! A measured timeout that one stall does not spoil.

use std::time::Duration;

use super::RoundTrip;

/// A [`RoundTrip`] for a sender that may have few samples. After a stall of a minute, the ordinary
/// estimate would delay the repair of the next loss by as much.
#[derive(Debug, Default)]
pub(in crate::node) struct Latency {
    trip: RoundTrip,
    timeout: Duration,
}

impl Latency {
    /// Adds a sample. It counts as twice the timeout or twice the `base_timeout` at most, so the
    /// timeout grows step by step. One quick answer brings it down again.
    #[inline]
    pub(in crate::node) fn note(&mut self, sample: Duration, base_timeout: Duration) {
        let sample = sample.min(self.timeout.max(base_timeout) * 2);
        self.trip.note(sample);
        self.timeout = self.trip.timeout();
        self.note_upper_bound(sample);
    }

    /// Notes that a round trip has taken no longer than this.
    #[inline]
    pub(in crate::node) fn note_upper_bound(&mut self, bound: Duration) {
        self.timeout = self.timeout.min(bound * 4);
    }

    /// The time after which an answer is overdue. Zero without a sample.
    #[inline]
    pub(in crate::node) fn timeout(&self) -> Duration {
        self.timeout
    }
}
