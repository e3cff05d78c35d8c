//! A clock that also counts the time for which the machine is suspended.
//!
//! While a machine is suspended, the others go on counting its term and its locks.
//! [`Instant`](std::time::Instant) may pause then, and with it the system clock and the coarse
//! clock. So a node, or a manager whose authority has a term, reads another clock of the system:
//!
//! | system | `Instant` reads | read here |
//! |---|---|---|
//! | Linux, Android | `CLOCK_MONOTONIC`, which stops | `CLOCK_BOOTTIME` |
//! | macOS and the like | `CLOCK_UPTIME_RAW`, which stops | `CLOCK_MONOTONIC_RAW`, which goes on |
//! | Windows | `QueryPerformanceCounter`, which goes on | the same |
//! | others | a clock that goes on, or the only one there is | the same |
//!
//! A virtual machine may have no clock that counts the time for which its host has paused it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::Clock;
use crate::Timestamp;

/// Returns the clock that measures a term in place of `clock`.
///
/// Their readings agree until the machine is suspended for the first time after this call.
pub(crate) fn counting_suspend(clock: Arc<dyn Clock>) -> Arc<dyn Clock> {
    if !clock.is_real_time() {
        // A manual clock: no time passes by itself.
        return clock;
    }
    let own = clock.counting_suspend();
    own.unwrap_or_else(|| match BootClock::new() {
        Some(boot) => Arc::new(Corrected::new(clock, boot)),
        None => clock,
    })
}

/// Measures the time that `Instant` misses from now on, because the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suspension {
    before: Duration,
}

impl Suspension {
    pub(crate) fn from_now() -> Self {
        Self {
            before: total_suspension(),
        }
    }

    /// It never falls, and stays zero while the machine runs.
    pub(crate) fn length(self) -> Duration {
        total_suspension().saturating_sub(self.before)
    }

    /// Returns the length, and measures anew from that same reading.
    pub(crate) fn take(&mut self) -> Duration {
        let length = self.length();
        self.before += length;
        length
    }
}

/// How far the boot clock is ahead of `Instant`, in whole milliseconds, which hide the noise.
fn total_suspension() -> Duration {
    static MILLIS: AtomicU64 = AtomicU64::new(0);
    let Some(boot) = BootClock::new() else {
        return Duration::ZERO;
    };
    // In this order, a thread that is paused in between finds too little, not too much.
    let with_suspension = boot.now().since_origin().to_duration();
    let ahead = with_suspension.saturating_sub(super::origin().elapsed());
    let millis = ahead.as_millis() as u64;
    // Relaxed: it publishes nothing else.
    let known = MILLIS.load(Ordering::Relaxed);
    if millis > known {
        MILLIS.fetch_max(millis, Ordering::Relaxed);
    }
    Duration::from_millis(millis.max(known))
}

/// The time from the boot to the origin of the other clocks of this process.
fn measure_origin() -> Option<Duration> {
    let now = super::origin().elapsed();
    Some(since_boot()?.saturating_sub(now))
}

/// The system's clock that counts suspended time. A reading costs as much as one of
/// [`SystemClock`](crate::SystemClock).
#[derive(Clone, Debug)]
pub(crate) struct BootClock {
    /// The system's reading at this clock's zero.
    origin: Duration,
    /// The simulated suspended time, in tests.
    #[cfg(test)]
    suspended: Arc<AtomicU64>,
}

impl BootClock {
    /// Returns `None` if the system has no such clock, or if `Instant` reads it already.
    pub(crate) fn new() -> Option<Self> {
        /// Shared by all clocks, so that their readings can be compared.
        static ORIGIN: OnceLock<Option<Duration>> = OnceLock::new();
        // A pause between its two readings makes a measurement too large.
        let origin = *ORIGIN.get_or_init(|| (0..4).filter_map(|_| measure_origin()).min());
        Some(Self {
            origin: origin?,
            #[cfg(test)]
            suspended: Arc::default(),
        })
    }

    /// Like [`new`](Self::new), but it counts from this call.
    #[cfg(feature = "tokio")]
    pub(super) fn from_zero() -> Option<Self> {
        let mut clock = Self::new()?;
        clock.origin = since_boot()?;
        Some(clock)
    }

    /// Simulates a suspend: this clock and its clones advance by `time`, all others do not.
    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    #[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
    pub(crate) fn suspend(&self, time: Duration) {
        let nanos = time.as_nanos() as u64;
        self.suspended.fetch_add(nanos, Ordering::SeqCst);
    }
}

impl Clock for BootClock {
    fn now(&self) -> Timestamp {
        let now = since_boot().unwrap_or_default();
        #[cfg(test)]
        let now = now + Duration::from_nanos(self.suspended.load(Ordering::SeqCst));
        Timestamp::ZERO.saturating_add(now.saturating_sub(self.origin))
    }

    fn is_real_time(&self) -> bool {
        true
    }
}

/// A clock of the embedder, which may not count suspended time. A boot clock corrects it.
#[derive(Debug)]
struct Corrected {
    clock: Arc<dyn Clock>,
    boot: BootClock,
    /// The readings of both clocks at the start.
    start: [Timestamp; 2],
}

impl Corrected {
    fn new(clock: Arc<dyn Clock>, boot: BootClock) -> Self {
        // In this order, a thread that is paused in between makes the correction too small, not too
        // large.
        let start = [clock.precise_now(), boot.now()];
        Self { clock, boot, start }
    }

    fn correct(&self, now: Timestamp) -> Timestamp {
        let [clock, boot] = self.start;
        let passed = self.boot.now().saturating_duration_since(boot);
        now.max(clock.saturating_add(passed))
    }
}

impl Clock for Corrected {
    fn now(&self) -> Timestamp {
        self.correct(self.clock.now())
    }

    fn precise_now(&self) -> Timestamp {
        self.correct(self.clock.precise_now())
    }

    fn resolution(&self) -> Duration {
        self.clock.resolution()
    }

    fn is_simulated(&self) -> bool {
        self.clock.is_simulated()
    }

    fn is_real_time(&self) -> bool {
        true
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn since_boot() -> Option<Duration> {
    use rustix::time::{ClockId, clock_gettime};

    clock_gettime(ClockId::Boottime).try_into().ok()
}

/// `CLOCK_MONOTONIC` is the date less the date of the boot there, and can step when the date is
/// set. `rustix` lacks the raw clock on these systems.
#[cfg(target_vendor = "apple")]
fn since_boot() -> Option<Duration> {
    use nix::time::{ClockId, clock_gettime};

    let now = clock_gettime(ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW));
    now.ok().map(Duration::from)
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn since_boot() -> Option<Duration> {
    None
}

#[cfg(all(
    test,
    any(target_os = "linux", target_os = "android", target_vendor = "apple"),
    not(any(tenure_loom, tenure_shuttle))
))]
mod tests;
