//! A manager with a manual clock and no driver, so that time passes only when the test says so.

use std::time::Duration;

use tenure::{Builder, LockManager, ManualClock};

pub const SECOND: Duration = Duration::from_secs(1);
pub const HOUR: Duration = Duration::from_secs(3600);

pub fn on(clock: &ManualClock) -> Builder {
    LockManager::builder().clock(clock.clone()).driver(false)
}

/// With the default options otherwise, and so with a tick of 1 ms.
pub fn manual() -> (LockManager, ManualClock) {
    manual_with(LockManager::builder())
}

pub fn manual_with(builder: Builder) -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    let manager = builder.clock(clock.clone()).driver(false).build();
    (manager.expect("these options are in order"), clock)
}

/// So many milliseconds, which are so many ticks.
pub fn ms(ticks: u64) -> Duration {
    Duration::from_millis(ticks)
}

/// One nanosecond less.
pub fn just_under(duration: Duration) -> Duration {
    duration.saturating_sub(Duration::from_nanos(1))
}

/// Moves the clock on, a tick at a time, with the wheel.
pub fn pass(manager: &LockManager, clock: &ManualClock, ticks: u64) {
    for _ in 0..ticks {
        clock.advance(ms(1));
        manager.advance();
    }
}

/// Nothing is left of anything that a test did.
pub fn assert_idle(manager: &LockManager) {
    assert_eq!(manager.len(), 0, "leases are left");
    assert_eq!(manager.iter().count(), 0, "leases are seen");
    assert_eq!(manager.waiting(), 0, "acquisitions wait");
}
