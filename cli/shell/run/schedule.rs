//! When to renew the lock, and when to stop the command.
//!
//! All times count from when the last successful request was *sent*. The server has started the TTL
//! later than that.
//!
//! ```text
//! sent   renew                      SIGTERM        SIGKILL    TTL
//!  |------|--------- retries ----------|---- grace ----|-------|
//!        10%                          65%             90%
//! ```
//!
//! The last tenth is for the drift of the clocks, and for the time that it takes to kill the
//! processes.

use std::time::Duration;

pub(super) const MIN_TTL: Duration = Duration::from_millis(100);
/// Only a renewal shows that the lock was deleted, so a long TTL must not make renewals rare.
const MAX_INTERVAL: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(10);
/// Another holder may run already.
const MAX_GRACE_WITHOUT_LOCK: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Schedule {
    pub(super) ttl: Duration,
    /// From `SIGTERM` to `SIGKILL`.
    pub(super) grace: Duration,
}

impl Schedule {
    pub(super) fn new(ttl: Duration, grace: Option<Duration>) -> Self {
        // The server takes whole milliseconds.
        let ttl = Duration::from_millis(ttl.as_millis() as u64);
        let grace = grace.unwrap_or(ttl / 4);
        Self { ttl, grace }
    }

    pub(super) fn renewal_interval(self) -> Duration {
        (self.ttl / 10).min(MAX_INTERVAL)
    }

    /// If one node hangs, there is time to ask another.
    pub(super) fn renewal_timeout(self) -> Duration {
        (self.ttl / 4).min(MAX_TIMEOUT)
    }

    pub(super) fn terminate_after(self) -> Duration {
        self.kill_after().saturating_sub(self.grace)
    }

    pub(super) fn kill_after(self) -> Duration {
        self.ttl * 9 / 10
    }

    pub(super) fn grace_without_lock(self) -> Duration {
        self.grace.min(MAX_GRACE_WITHOUT_LOCK)
    }
}

/// The time since some origin, with the time for which the machine was suspended. The lock expires
/// meanwhile.
#[cfg(unix)]
pub(super) fn now() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: ClockId = ClockId::Monotonic;
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
}

/// The time since the first call. On Windows it includes the time for which the machine was
/// suspended.
#[cfg(not(unix))]
pub(super) fn now() -> Duration {
    use std::sync::LazyLock;
    use std::time::Instant;

    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed()
}
