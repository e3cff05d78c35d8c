use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::*;

#[test]
fn readings_of_several_threads_and_clocks_never_fall() {
    let latest = AtomicU64::new(0);
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let clock = SystemClock::new();
                for _ in 0..20_000 {
                    let before = latest.load(Ordering::Acquire);
                    let now = clock.now().as_nanos();
                    assert!(now >= before, "{now} after {before}");
                    latest.fetch_max(now, Ordering::AcqRel);
                }
            });
        }
    });
    assert!(latest.into_inner() > 0);
}
