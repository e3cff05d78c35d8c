//! The time for which the manager's driver has waited for a CPU, where the system tells it.
//!
//! The driver acts on an expiry in time only if it gets a CPU. On a busy machine it may have to
//! wait for one, and another thread that sleeps as the driver does has its delays at other moments.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

/// The name that a manager gives its driver by default.
const NAME: &str = "tenure-driver";
/// The time that it may take to start.
const STARTED: Duration = Duration::from_secs(1);

/// The driver's waits for a CPU.
#[derive(Debug)]
pub(super) struct DriverWaits {
    /// `None` on systems without it.
    schedstat: Option<PathBuf>,
    seen: AtomicU64,
}

impl DriverWaits {
    /// Finds the driver in this process, which has one manager.
    pub(super) fn new() -> Self {
        let tasks = Path::new("/proc/self/task");
        let begun = Instant::now();
        let mut schedstat = find(tasks);
        // A thread has its name once it has begun to run.
        while schedstat.is_none() && tasks.exists() && begun.elapsed() < STARTED {
            thread::sleep(Duration::from_millis(1));
            schedstat = find(tasks);
        }
        let waits = Self {
            schedstat,
            seen: AtomicU64::new(0),
        };
        waits.since();
        waits
    }

    /// The time that the driver has waited since the last call. A wait counts when it is over.
    pub(super) fn since(&self) -> Duration {
        let page = self.schedstat.as_ref().map(fs::read_to_string);
        let Some(total) = page.and_then(|page| parse(&page.ok()?)) else {
            return Duration::ZERO;
        };
        Duration::from_nanos(total.saturating_sub(self.seen.swap(total, Relaxed)))
    }
}

fn find(tasks: &Path) -> Option<PathBuf> {
    let mut tasks = fs::read_dir(tasks).ok()?.flatten();
    let driver = tasks.find(|task| {
        let name = fs::read_to_string(task.path().join("comm"));
        name.is_ok_and(|name| name.trim_end() == NAME)
    })?;
    Some(driver.path().join("schedstat"))
}

/// The second number: nanoseconds in which the thread could have run, and did not.
fn parse(page: &str) -> Option<u64> {
    page.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests;
