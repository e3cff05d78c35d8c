//! A faulty clock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::{Clock, SystemClock, Timestamp};

/// The system clock, except that it jumps ahead, stops, or strobes: every other reading is in the
/// past. That breaks the first two rules of [`Clock`].
#[derive(Clone, Debug)]
pub(crate) struct FaultyClock {
    clock: SystemClock,
    faults: Arc<Faults>,
}

#[derive(Debug, Default)]
struct Faults {
    /// Nanoseconds by which it is ahead.
    ahead: AtomicU64,
    /// By how much every other reading falls back; 0 if it does not strobe.
    back: AtomicU64,
    odd: AtomicBool,
    /// Its reading while it is stopped.
    stopped: Mutex<Option<Timestamp>>,
}

impl FaultyClock {
    pub(crate) fn new() -> Self {
        Self {
            clock: SystemClock::new(),
            faults: Arc::default(),
        }
    }

    pub(crate) fn jump(&self, by: Duration) {
        let by = u64::try_from(by.as_nanos()).unwrap();
        self.faults.ahead.fetch_add(by, Ordering::Relaxed);
    }

    pub(crate) fn strobe(&self, by: Duration) {
        let by = u64::try_from(by.as_nanos()).unwrap();
        self.faults.back.store(by, Ordering::Relaxed);
    }

    pub(crate) fn stop(&self) {
        let now = self.now();
        *self.faults.stopped.lock().unwrap() = Some(now);
    }

    /// Ends the strobing and the stop. The clock continues as if it had never stopped.
    pub(crate) fn heal(&self) {
        self.strobe(Duration::ZERO);
        *self.faults.stopped.lock().unwrap() = None;
    }
}

impl Clock for FaultyClock {
    fn now(&self) -> Timestamp {
        if let Some(stopped) = *self.faults.stopped.lock().unwrap() {
            return stopped;
        }
        let now = self.clock.now().as_nanos() + self.faults.ahead.load(Ordering::Relaxed);
        let back = self.faults.back.load(Ordering::Relaxed);
        let falls = back > 0 && self.faults.odd.fetch_xor(true, Ordering::Relaxed);
        Timestamp::from_nanos(if falls { now.saturating_sub(back) } else { now })
    }

    fn is_real_time(&self) -> bool {
        true
    }
}
