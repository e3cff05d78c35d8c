//! Limits of ticks, of TTLs, and of the rates of clocks.

use std::time::Duration;

use crate::types::{Nanos, Timestamp};

pub(crate) const MIN_TICK: Duration = Duration::from_micros(100);
pub(crate) const MAX_TICK: Duration = Duration::from_secs(3600);
/// The limit for all TTLs: 146 years, so that a deadline fits into 64 bits of nanoseconds.
pub(crate) const LONGEST_TTL: Duration = Duration::from_nanos(1 << 62);

/// By how much the rates of two nodes' clocks may differ, in parts per million.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Drift(u64);

impl Drift {
    pub(crate) const NONE: Self = Self(0);
    const MILLION: u32 = 1_000_000;

    /// `None` unless the fraction is from 0 to a half.
    pub(crate) fn new(fraction: f64) -> Option<Self> {
        // A million times the fraction, rounded up.
        let parts = Duration::try_from_secs_f64(fraction).ok()?.as_nanos();
        (fraction <= 0.5).then(|| Self(parts.div_ceil(1000) as u64))
    }

    /// How much earlier a length of time may be over on another clock.
    #[inline]
    pub(crate) fn of(self, length: Nanos) -> Nanos {
        Nanos(length.0.div_ceil(Self::MILLION.into()) * self.0)
    }

    /// The time on this node's clock before which another clock can't have counted that length, if
    /// it has begun after `start`.
    #[inline]
    pub(crate) fn end(self, start: Timestamp, length: Nanos) -> Timestamp {
        start.saturating_plus(length.saturating_sub(self.of(length)))
    }
}
