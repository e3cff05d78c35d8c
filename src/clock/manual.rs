//! A clock that is set by its user.

use std::time::Duration;

use super::Clock;
use crate::Timestamp;
use crate::sync::facade::AtomicU64;
use crate::sync::{Arc, Ordering};

/// A clock that changes only when it is advanced: for tests and for replicated state machines.
///
/// Clones share the time. A manager on a manual clock is deterministic: the same operations at the
/// same times have the same results. Reading the clock costs one load, and moving it one atomic
/// operation.
///
/// The manager's default [`hash_seed`](crate::Builder::hash_seed) is therefore a constant. Set a
/// secret one if untrusted clients choose its keys.
///
/// After moving the clock, call [`LockManager::advance`](crate::LockManager::advance), so that
/// waiters are granted the keys of expired leases.
///
/// ```
/// use std::time::Duration;
/// use tenure::{Clock, ManualClock, Timestamp};
///
/// let clock = ManualClock::new();
/// let same = clock.clone();
/// clock.advance(Duration::from_secs(1));
/// assert_eq!(same.now(), Timestamp::from_nanos(1_000_000_000));
/// ```
#[derive(Clone, Debug, Default)]
pub struct ManualClock {
    nanos: Arc<AtomicU64>,
}

impl ManualClock {
    /// Creates a clock at [`Timestamp::ZERO`].
    ///
    /// ```
    /// use tenure::{Clock, ManualClock, Timestamp};
    ///
    /// assert_eq!(ManualClock::new().now(), Timestamp::ZERO);
    /// ```
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Moves the clock to that time, which may be earlier.
    ///
    /// Moving it back breaks the rules of [`Clock`] on purpose, for tests of that case. A manager
    /// then stays at the latest time that it has seen.
    ///
    /// ```
    /// use tenure::{Clock, ManualClock, Timestamp};
    ///
    /// let clock = ManualClock::new();
    /// clock.set(Timestamp::from_nanos(5));
    /// assert_eq!(clock.now(), Timestamp::from_nanos(5));
    /// ```
    pub fn set(&self, to: Timestamp) {
        self.nanos.store(to.as_nanos(), Ordering::Release);
    }

    /// Moves the clock forward by that much, to [`Timestamp::MAX`] at most.
    ///
    /// Calls from several threads add up; none is lost.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{Clock, ManualClock, Timestamp};
    ///
    /// let clock = ManualClock::new();
    /// clock.advance(Duration::MAX);
    /// assert_eq!(clock.now(), Timestamp::MAX);
    /// ```
    pub fn advance(&self, by: Duration) {
        // The closure never returns `None`, so this can't fail.
        let _ = self
            .nanos
            .try_update(Ordering::AcqRel, Ordering::Acquire, |nanos| {
                Some(Timestamp::from_nanos(nanos).saturating_add(by).as_nanos())
            });
    }
}

impl Clock for ManualClock {
    /// A thread that reads the new time sees all that was done before the clock was moved.
    #[inline]
    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.nanos.load(Ordering::Acquire))
    }

    fn is_real_time(&self) -> bool {
        false
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
