//! A manager under a nemesis: threads are paused, also at failpoints inside operations; clocks
//! jump, strobe and stop; waits are cancelled; and threads panic. Real time, except for
//! `turning.rs`.
//!
//! It needs the feature `failpoints`. By default each test takes seconds. `TENURE_NEMESIS_SECONDS`
//! (default 1) is how long each test in `set.rs` runs on each of its two resources. The tests in
//! `panics.rs` scale with it.

mod checker;
mod clock;
mod panics;
mod set;
mod turning;

use std::time::{Duration, Instant};

const MS: Duration = Duration::from_millis(1);
/// No wait takes that long, however busy the machine is, unless it would never end.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The minimum duration of a run.
fn seconds() -> u64 {
    let asked = std::env::var("TENURE_NEMESIS_SECONDS");
    asked.map_or(1, |asked| asked.parse().expect("a number of seconds"))
}

/// The number of repetitions of a step that takes about half a second.
fn times() -> usize {
    usize::try_from(seconds() / 5).unwrap().max(1)
}

/// Disables all failpoints. The scenario must live until the test ends: threads of its manager
/// still pass failpoints, which the next test may set.
fn clear_failpoints() {
    for (point, _) in fail::list() {
        fail::remove(point);
    }
}

/// Waits until `done` holds, and fails if that takes [`TIMEOUT`].
#[track_caller]
fn until(what: &str, mut done: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !done() {
        assert!(Instant::now() <= end, "waited in vain for {what}");
        std::thread::sleep(MS / 2);
    }
}
