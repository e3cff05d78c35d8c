//! Whether the manager acted on expiries in time, judged second by second.
//!
//! An expiry can't be more punctual than the timers of the machine, nor than the driver gets a CPU.
//! So threads sleep as the manager's driver does, and record how late they wake up.
//!
//! The greatest delay of the whole run would excuse every late expiry on a machine that was once
//! paused. So each late expiry is compared with the delays at about its time. The manager reports
//! only its latest expiry so far, so an expiry that is less late than an earlier one is not judged.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tenure::LockManager;

use super::schedule::DriverWaits;
use crate::stress::args::TICK;

/// The greatest lag of an expiry, beyond the delays of the machine's timers in the whole run.
const EXPIRY_LAG: Duration = TICK.saturating_mul(5);
/// The greatest lag of an expiry, beyond the delays at about its time. It is longer, since a worker
/// that loses its CPU with a key's lock in hand keeps the driver waiting, and none of these timers.
const EXPIRY_LAG_THEN: Duration = TICK.saturating_mul(20);
/// The length of a period.
const PERIOD: Duration = Duration::from_secs(1);

/// The delays of the machine's timers, and of the manager's expiries.
#[derive(Debug)]
pub(super) struct Lateness {
    /// The greatest delay of a timer in this period, in nanoseconds.
    timers: AtomicU64,
    judge: Mutex<Judge>,
}

#[derive(Debug)]
struct Judge {
    /// The begin of this period.
    since: Instant,
    /// The end of each earlier period, and the greatest delay of a timer in it.
    periods: Vec<(Instant, Duration)>,
    /// The greatest lag of an expiry so far.
    most: Duration,
    /// The same, if that has risen in the period before this one.
    risen: Option<Duration>,
    late: Option<Late>,
}

/// An expiry that was acted on too late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Late {
    pub(super) expiry: Duration,
    /// The greatest delay of a timer at about that time.
    pub(super) timers: Duration,
}

impl Lateness {
    pub(super) fn new() -> Self {
        Self {
            timers: AtomicU64::new(0),
            judge: Mutex::new(Judge {
                since: Instant::now(),
                periods: vec![],
                most: Duration::ZERO,
                risen: None,
                late: None,
            }),
        }
    }

    /// Records that a timer was so late, or that the driver waited for so long.
    fn timer(&self, late: Duration) {
        let nanos = u64::try_from(late.as_nanos()).unwrap_or(u64::MAX);
        self.timers.fetch_max(nanos, Relaxed);
    }

    /// Sleeps as the manager's driver does at its shortest, and records the delay.
    pub(super) fn sample(&self, manager: &LockManager, driver: &DriverWaits) {
        let asleep = Instant::now();
        thread::sleep(TICK);
        let lag = asleep.elapsed().saturating_sub(TICK);
        self.timer(lag.max(driver.since()));
        self.beat(|| manager.stats().max_expiry_lag);
    }

    /// Ends the period if it is time. `max_expiry_lag` asks the manager for its greatest lag so
    /// far.
    fn beat(&self, max_expiry_lag: impl FnOnce() -> Duration) {
        let mut judge = self.judge.lock();
        let now = Instant::now();
        if now.duration_since(judge.since) >= PERIOD {
            judge.end_period(now, self.timers.swap(0, Relaxed), max_expiry_lag());
        }
    }

    /// Ends the run. Returns the greatest delay of a timer, and an expiry that was too late if
    /// there is one.
    pub(super) fn end(&self, max_expiry_lag: Duration) -> (Duration, Option<Late>) {
        let mut judge = self.judge.lock();
        let now = Instant::now();
        judge.end_period(now, self.timers.swap(0, Relaxed), max_expiry_lag);
        judge.end_period(now, 0, max_expiry_lag);
        judge.end()
    }
}

impl Judge {
    fn end_period(&mut self, now: Instant, timers: u64, most: Duration) {
        let began = std::mem::replace(&mut self.since, now);
        self.periods.push((now, Duration::from_nanos(timers)));
        // An expiry is judged one period later: another thread may have been late at the same
        // moment, and report it now.
        if let Some(expiry) = self.risen.take() {
            // Its deadline was at most a period and this lag before the end of the last period.
            let from = began.checked_sub(expiry + PERIOD);
            let then = |&&(end, _): &&(Instant, Duration)| from.is_none_or(|from| end >= from);
            let timers = self.periods.iter().rev().take_while(then);
            let timers = timers.map(|period| period.1).max().unwrap_or_default();
            if expiry > EXPIRY_LAG_THEN + 2 * timers {
                self.late.get_or_insert(Late { expiry, timers });
            }
        }
        if most > self.most {
            self.most = most;
            self.risen = Some(most);
        }
    }

    fn end(&mut self) -> (Duration, Option<Late>) {
        let timers = self.periods.iter().map(|period| period.1);
        let timers = timers.max().unwrap_or_default();
        let expiry = self.most;
        if expiry > EXPIRY_LAG + 2 * timers {
            self.late.get_or_insert(Late { expiry, timers });
        }
        (timers, self.late)
    }
}

#[cfg(test)]
mod tests;
