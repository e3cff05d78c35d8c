//! Real time on a busy machine, where any thread may be descheduled at any moment.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

/// Long enough for any scheduler, and reached only by a test that fails.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for what other threads are to do.
#[track_caller]
pub fn eventually(what: &str, mut is_done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < TIMEOUT, "waited in vain for {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

/// Runs a scenario whose threads have to be scheduled within a timeout, such as a TTL that is to be
/// renewed. If it returns an error, they may have been late, and it runs again with twice the
/// timeout. It asserts what holds under any schedule.
#[track_caller]
pub fn with_enough_time(
    mut timeout: Duration,
    mut scenario: impl FnMut(Duration) -> Result<(), String>,
) {
    while let Err(late) = scenario(timeout) {
        assert!(timeout < TIMEOUT / 6, "even with {timeout:?}: {late}");
        timeout *= 2;
    }
}

/// Lets other threads run. Beside a busy process each yield costs a whole time slice, and a sleep
/// does not. So after a slow yield this sleeps for a while instead.
pub fn give_way() {
    thread_local!(static SLEEPS: Cell<u32> = const { Cell::new(0) });
    if let Some(left) = SLEEPS.get().checked_sub(1) {
        SLEEPS.set(left);
        return thread::sleep(Duration::from_micros(1));
    }
    let start = Instant::now();
    thread::yield_now();
    if start.elapsed() > Duration::from_millis(1) {
        SLEEPS.set(100);
    }
}
