//! Clocks: the sources of a manager's time.

mod boot;
mod coarse;
pub(crate) mod limits;
mod manual;
mod stalls;
mod system;
#[cfg(feature = "tokio")]
mod tokio;
mod word;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub(crate) use boot::{Suspension, counting_suspend};
pub use coarse::CoarseClock;
pub use manual::ManualClock;
pub use system::SystemClock;

#[cfg(feature = "tokio")]
pub(crate) use self::tokio::TokioClock;
use crate::Timestamp;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
pub(crate) use boot::BootClock;

/// A source of time for a manager.
///
/// # Rules for implementations
///
/// 1. **Monotonic across threads.** If one reading happens before another, by either method and in
///    any two threads, the second is not less. If a clock breaks this rule, the manager corrects
///    the steps back that it can see, but two threads may disagree on whether a lease is over.
/// 2. **Never ahead.** A reading is never later than true time, and [`now`](Self::now) is behind it
///    by [`resolution`](Self::resolution) at most, as far as the operating system lets the clock
///    run at all.
/// 3. **No waiting.** Both methods are called on the hot path, and also under the lock of a queue.
///    They must not block, panic, or use the manager.
///
/// The date does not matter: a clock counts from an origin of its own.
///
/// ```
/// use std::time::Instant;
/// use tenure::{Clock, Timestamp};
///
/// /// Time since the program's own epoch.
/// #[derive(Debug)]
/// struct SinceBoot(Instant);
///
/// impl Clock for SinceBoot {
///     fn now(&self) -> Timestamp {
///         Timestamp::ZERO.saturating_add(self.0.elapsed())
///     }
///     fn is_real_time(&self) -> bool {
///         true
///     }
/// }
///
/// let clock = SinceBoot(Instant::now());
/// assert!(clock.now() <= clock.precise_now());
/// ```
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the time, cheaply. It may be behind by [`resolution`](Self::resolution).
    ///
    /// ```
    /// use tenure::{Clock, CoarseClock};
    ///
    /// let clock = CoarseClock::shared();
    /// assert!(clock.now() <= clock.now());
    /// ```
    fn now(&self) -> Timestamp;

    /// Returns the time, as exactly as possible. Default: the same as [`now`](Self::now).
    ///
    /// ```
    /// use tenure::{Clock, CoarseClock};
    ///
    /// let clock = CoarseClock::shared();
    /// assert!(clock.now() <= clock.precise_now());
    /// ```
    fn precise_now(&self) -> Timestamp {
        self.now()
    }

    /// Returns by how much [`now`](Self::now) may be behind. Default: zero.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{Clock, ManualClock};
    ///
    /// assert_eq!(ManualClock::new().resolution(), Duration::ZERO);
    /// ```
    fn resolution(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns `true` if the clock advances by itself at the rate of real time, so that a thread
    /// can sleep until one of its timestamps.
    ///
    /// ```
    /// use tenure::{Clock, ManualClock, SystemClock};
    ///
    /// assert!(SystemClock::new().is_real_time());
    /// assert!(!ManualClock::new().is_real_time());
    /// ```
    fn is_real_time(&self) -> bool;

    /// Returns `true` if the clock is that of a test or a simulation. Default: `false`.
    ///
    /// A manager on such a clock [replays](crate::manual::testing#replay): its default
    /// [`hash_seed`](crate::Builder::hash_seed) is a constant, and so no secret. Its tokens begin
    /// at 1, and not at the date.
    ///
    /// That holds in any process and with any number of processors. It includes the jitter of
    /// `Retry`, the moves of shards, and the failovers of a `LogReplica`. Set another seed to vary
    /// the tokens. The ids of nodes and journals still differ, since they tell a restarted node
    /// from its predecessor.
    ///
    /// ```
    /// use tenure::{Clock, ManualClock, SystemClock};
    ///
    /// assert!(ManualClock::new().is_simulated());
    /// assert!(!SystemClock::new().is_simulated());
    /// ```
    fn is_simulated(&self) -> bool {
        false
    }

    /// Returns this clock if it is a coarse clock, so that a manager reads it without a virtual
    /// call.
    #[doc(hidden)]
    fn as_coarse(&self) -> Option<&CoarseClock> {
        None
    }

    /// Returns the clock to use instead where suspended time counts, or `None` if this clock has to
    /// be corrected.
    #[doc(hidden)]
    fn counting_suspend(&self) -> Option<Arc<dyn Clock>> {
        None
    }
}

/// The instant from which the system clocks of this process count.
fn origin() -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    *ORIGIN.get_or_init(Instant::now)
}
