//! The operating system's monotonic clock.

use std::sync::Arc;
use std::time::Instant;

use super::boot::BootClock;
use super::{Clock, origin};
use crate::Timestamp;

/// The operating system's monotonic clock, read at every call.
///
/// It is exact. A reading calls [`Instant::now`], which costs more than the rest of an acquisition.
/// Changes of the date do not affect it.
///
/// Whether the clock counts the time for which the machine is suspended depends on the system:
/// Linux and macOS do not count it. So a node, or a manager whose authority has a term, uses
/// another clock of the system; see [`reservation`](crate::reservation).
///
/// All system clocks of a process share one origin: the first use of any clock of this crate. So
/// their timestamps can be compared. A [`CoarseClock`] begins there too, but may leave out stalls.
///
/// [`CoarseClock`]: crate::CoarseClock
///
/// ```
/// use tenure::{Clock, SystemClock};
///
/// let clock = SystemClock::new();
/// let before = clock.now();
/// assert!(clock.now() >= before);
/// ```
#[derive(Clone, Debug)]
pub struct SystemClock {
    origin: Instant,
}

impl SystemClock {
    /// Returns the system clock of this process. Costs no more than a reading.
    ///
    /// ```
    /// use tenure::{Clock, SystemClock};
    ///
    /// let (a, b) = (SystemClock::new(), SystemClock::new());
    /// assert!(a.now() <= b.now());
    /// ```
    #[must_use]
    pub fn new() -> Self {
        Self { origin: origin() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    #[inline]
    fn now(&self) -> Timestamp {
        // If the platform's clock steps back, `elapsed` returns zero and does not panic.
        Timestamp::ZERO.saturating_add(self.origin.elapsed())
    }

    fn is_real_time(&self) -> bool {
        true
    }

    fn counting_suspend(&self) -> Option<Arc<dyn Clock>> {
        BootClock::new().map(|boot| Arc::new(boot) as _)
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
