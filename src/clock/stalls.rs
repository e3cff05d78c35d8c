//! Keeps a stall of the process out of a coarse clock.
//!
//! After a stall, any thread may run before the ticker, and compute a deadline from the reading
//! before the stall. No later check can find such leases. If the clock then caught up, they would
//! be shorter by the whole stall. So it does not catch up: it *skips* the stall, and stays behind
//! the real clock by that time for ever.
//!
//! 1. While the ticker is awake, the published time never rises by more than `longest_step` at
//!    once. So no reading was staler than that, on this clock's own scale.
//! 2. While the ticker sleeps, each reading is fresh, and nothing is skipped.
//! 3. A thread reads the real clock, *then* the word, *then* `skipped`. If it is paused in between,
//!    it finds a shorter step than there is, and the next thread finds the rest.
//! 4. Threads that find the same stall raise `skipped` to about the same value, so it counts once.
//!    Each does so before its change of the word, which publishes it.

use std::time::Duration;

use crate::sync::{AtomicU64, Ordering};

/// A shorter stall is not skipped. A container's CPU limit stalls it in each period of 100 ms, and
/// a clock that skipped all of those would prolong each lease by a large factor.
pub(super) const LONGEST_STALL: Duration = Duration::from_millis(100);

/// All times are in nanoseconds.
#[derive(Debug)]
pub(super) struct Stalls {
    skipped: AtomicU64,
    /// The time that a skipped stall counts for: the resolution of the clock.
    step: u64,
    longest_step: u64,
}

impl Stalls {
    pub(super) fn new(resolution: Duration) -> Self {
        Self {
            skipped: AtomicU64::new(0),
            step: resolution.as_nanos() as u64,
            longest_step: (resolution + LONGEST_STALL).as_nanos() as u64,
        }
    }

    /// Returns the clock's time for a `real` reading. `trusted` is the published time, if the
    /// ticker is awake.
    pub(super) fn time_at(&self, real: u64, trusted: Option<u64>) -> u64 {
        // Relaxed: the word orders it (rule 4).
        let time = real.saturating_sub(self.skipped.load(Ordering::Relaxed));
        match trusted {
            Some(last) if time.saturating_sub(last) > self.longest_step => {
                let next = last + self.step;
                self.skipped.fetch_max(real - next, Ordering::Relaxed);
                next
            }
            _ => time,
        }
    }
}

#[cfg(all(test, not(tenure_shuttle)))]
mod tests {
    use super::super::word::TickWord;
    use super::*;

    const STEP: u64 = 1_000_000;
    const HOUR: u64 = 3_600_000 * STEP;

    #[test]
    #[cfg(not(tenure_loom))]
    fn only_a_long_stall_of_a_clock_in_use_is_skipped() {
        let (word, stalls) = (TickWord::new(), Stalls::new(Duration::from_nanos(STEP)));
        let publish = |real| word.publish(|trusted| stalls.time_at(real, trusted)).0;
        assert_eq!(publish(HOUR), HOUR, "the ticker sleeps");
        word.tick(|trusted| stalls.time_at(HOUR, trusted));
        assert_eq!(publish(HOUR + 101 * STEP), HOUR + 101 * STEP);
        assert_eq!(publish(2 * HOUR), HOUR + 102 * STEP);
        assert_eq!(publish(2 * HOUR + 7), HOUR + 102 * STEP + 7);
        assert!(word.fall_asleep());
        assert_eq!(publish(3 * HOUR), 2 * HOUR + 102 * STEP);
    }

    /// The ticker and a reader find a stall at once. Fails if `skipped` is added to, or if the
    /// word's accesses are relaxed.
    #[test]
    #[cfg(tenure_loom)]
    fn loom_a_stall_is_skipped_once() {
        crate::sync::exploring::explore(3, "", || {
            let clock = (TickWord::new(), Stalls::new(Duration::from_nanos(STEP)));
            let clock = loom::sync::Arc::new(clock);
            clock.0.tick(|_| 0);
            let reader = {
                let clock = clock.clone();
                loom::thread::spawn(move || {
                    let (word, stalls) = &*clock;
                    word.publish(|trusted| stalls.time_at(HOUR, trusted)).0
                })
            };
            let (word, stalls) = &*clock;
            word.tick(|trusted| stalls.time_at(HOUR, trusted));
            assert!(word.fall_asleep());
            assert_eq!(reader.join().unwrap(), STEP);
            let later = word.publish(|trusted| stalls.time_at(2 * HOUR, trusted));
            assert_eq!(later.0, HOUR + STEP);
        });
    }
}
