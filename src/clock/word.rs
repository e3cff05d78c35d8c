//! The state word of a coarse clock: a time, and two flags that say if it can be trusted.
//!
//! ```text
//!   63       62       61                           0
//!   [ ASLEEP | UNUSED | nanoseconds since the origin ]     62 bits are 146 years
//! ```
//!
//! - `(ASLEEP, UNUSED) = (0, 0)`: the ticker runs, and the clock was read since the last tick. A
//!   reader takes the time.
//! - `(0, 1)`: the ticker runs, and the clock was not read since the last tick. A reader clears
//!   UNUSED and takes the time.
//! - `(1, 1)`: the ticker sleeps without a timeout. A reader reads the real clock and publishes it.
//!   After many such readings, it clears UNUSED and wakes the ticker.
//! - `(1, 0)`: the ticker was asked to wake up, and has not ticked yet. A reader reads the real
//!   clock and publishes it.
//!
//! Rules for writes:
//!
//! - Only the ticker sets and clears ASLEEP. It clears it in the same step that publishes a fresh
//!   time. So a word without ASLEEP never holds a time from before a sleep, however long the ticker
//!   takes to wake up.
//! - The ticker sets UNUSED at each tick, and any reader clears it. So readers write to the shared
//!   line once a tick at most. The ticker changes `(0, 1)` to `(1, 1)` by a compare-and-swap. If a
//!   reader clears UNUSED first, the ticker stays awake. If the ticker comes first, the reader sees
//!   ASLEEP.
//! - Every thread may raise the time, and none lowers it. Every write is a compare-and-swap on the
//!   whole word.
//!
//! # Why relaxed readings are enough
//!
//! Every time that is returned was in the word when it was read or written there. That includes
//! times from the real clock, which are published first. So all readings are values of *one* atomic
//! variable that only rises. For one variable, coherence holds in every ordering: of two accesses
//! of which one happens before the other, the second sees the same value or a later one. Hence
//! readings are monotonic across threads. Only changes of the word acquire and release: they
//! publish the skipped time of `stalls.rs`.
//!
//! Waking up: the reader clears UNUSED, and then unparks the ticker. The ticker parks, and then
//! checks UNUSED again. If the `unpark` comes first, it leaves a token, and `park` returns at once.
//! If the `park` comes first, the `unpark` ends it. An `unpark` synchronizes with the return of the
//! `park` that it ends, so the ticker then sees UNUSED cleared. So no wake-up is lost. Even if one
//! were, readers would still read the true time, only more slowly.

use crate::sync::{AtomicU64, Ordering};

const UNUSED: u64 = 1 << 62;
const ASLEEP: u64 = 1 << 63;
const FLAGS: u64 = UNUSED | ASLEEP;
const TIME: u64 = !FLAGS;

#[derive(Debug)]
pub(super) struct TickWord(AtomicU64);

impl TickWord {
    /// Creates the word of a sleeping ticker, at the origin.
    pub(super) fn new() -> Self {
        Self(AtomicU64::new(FLAGS))
    }

    /// Returns the time, if the ticker is awake and knows that the clock is in use: the hot path of
    /// every reading.
    #[inline]
    pub(super) fn trusted(&self) -> Option<u64> {
        let word = self.0.load(Ordering::Relaxed);
        (word & FLAGS == 0).then_some(word)
    }

    /// Returns the trusted time, or else a number above all times: the flags are the highest bits.
    #[inline]
    pub(super) fn at_most(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// For a clock without a ticker: makes [`at_most`](Self::at_most) the greatest number.
    pub(super) fn stop(&self) {
        self.0.store(u64::MAX, Ordering::Relaxed);
    }

    /// Marks the clock as in use, and returns the time. Returns `None` if the
    /// ticker is asleep.
    pub(super) fn mark_used(&self) -> Option<u64> {
        self.update(|word| (word & ASLEEP == 0).then_some(word & !UNUSED))
            .map(|before| before & TIME)
    }

    /// Raises the time to the result of `time`, and keeps the flags. Returns the new time and the
    /// time before. `time` gets the word's time if the ticker is awake, and may be called again.
    pub(super) fn publish(&self, time: impl Fn(Option<u64>) -> u64) -> (u64, u64) {
        let mut published = (0, 0);
        self.update(|word| {
            let (new, before) = (raised(word, &time), word & TIME);
            published = (new, before);
            (new > before).then_some(pack(new, word & FLAGS))
        });
        published
    }

    /// Asks a sleeping ticker to wake up. Returns `true` to the one caller that has to unpark it.
    pub(super) fn ask_to_wake(&self) -> bool {
        // If the ticker has woken up meanwhile, this only marks the clock as used, which is true.
        self.0.fetch_and(!UNUSED, Ordering::Relaxed) & FLAGS == FLAGS
    }

    /// For the ticker: returns `true` if a reader has asked it to wake up.
    pub(super) fn is_asked_to_wake(&self) -> bool {
        self.0.load(Ordering::Relaxed) & FLAGS == ASLEEP
    }

    /// For the ticker: publishes the time, and marks the ticker as awake. Returns `true` if the
    /// clock was not read since the last tick.
    pub(super) fn tick(&self, time: impl Fn(Option<u64>) -> u64) -> bool {
        self.update(|word| Some(pack(raised(word, &time), UNUSED)))
            .is_some_and(|before| before & UNUSED != 0)
    }

    /// For the ticker: marks it as asleep, unless the clock was read since the last tick. Returns
    /// `true` if it is asleep.
    pub(super) fn fall_asleep(&self) -> bool {
        self.update(|word| (word & FLAGS == UNUSED).then_some(word | ASLEEP))
            .is_some()
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn is_asleep(&self) -> bool {
        self.0.load(Ordering::Relaxed) & ASLEEP != 0
    }

    /// Applies `change`, and returns the word before it, or `None` if `change` returned `None`.
    fn update(&self, change: impl FnMut(u64) -> Option<u64>) -> Option<u64> {
        self.0
            .try_update(Ordering::AcqRel, Ordering::Acquire, change)
            .ok()
    }
}

/// The later one of the word's time and the result of `time`.
fn raised(word: u64, time: impl Fn(Option<u64>) -> u64) -> u64 {
    let trusted = (word & ASLEEP == 0).then_some(word & TIME);
    clamp(time(trusted)).max(word & TIME)
}

/// Limits a time to what the word can hold: after 146 years the time stands still, and does not
/// wrap.
const fn clamp(nanos: u64) -> u64 {
    if nanos > TIME { TIME } else { nanos }
}

const fn pack(nanos: u64, flags: u64) -> u64 {
    debug_assert!(flags & TIME == 0, "flags and time share no bit");
    clamp(nanos) | flags
}

/// One test body, with and without loom. An `hour` passes only while the ticker sleeps, and a
/// reader that knows of it must not get a time from before it.
#[cfg(all(test, not(tenure_shuttle)))]
mod model {
    use super::*;

    /// By how much a reading may be behind while the ticker is awake: 1 for the time between the
    /// ticker's reading of the real clock and its tick, and 1 for the next such time, before the
    /// next tick.
    const LAG: u64 = 2;

    /// Takes a reading like [`CoarseClock::now`](super::super::CoarseClock), with the true time in
    /// an atomic. Returns the reading, and whether the ticker must be unparked.
    pub(super) fn read(word: &TickWord, truth: &AtomicU64) -> (u64, bool) {
        if let Some(nanos) = word.trusted().or_else(|| word.mark_used()) {
            (nanos, false)
        } else {
            let real = truth.load(Ordering::Acquire);
            let (nanos, _) = word.publish(|_| real);
            (nanos, word.ask_to_wake())
        }
    }

    /// Takes a reading, and checks it against the true time and all earlier readings.
    pub(super) fn read_checked(word: &TickWord, truth: &AtomicU64, seen: &AtomicU64) -> bool {
        let seen_before = seen.load(Ordering::Acquire);
        let before = truth.load(Ordering::Acquire);
        let (now, unpark) = read(word, truth);
        assert!(now + LAG >= before, "read {now} at {before}");
        assert!(now >= seen_before, "read {now} after {seen_before}");
        seen.fetch_max(now, Ordering::AcqRel);
        unpark
    }

    /// Lets `by` pass. The ticker falls asleep before, so a reader that sees the new time sees
    /// ASLEEP, or what follows it.
    pub(super) fn pass(truth: &AtomicU64, by: u64) {
        truth.fetch_add(by, Ordering::AcqRel);
    }
}

#[cfg(all(test, tenure_loom))]
mod loom_tests {
    use loom::sync::Arc;
    use loom::thread;

    use super::model::{pass, read, read_checked};
    use super::*;

    /// Explores all interleavings with at least three preemptions, which all faults below need at
    /// most.
    fn explore(body: impl Fn() + Copy + Sync + Send + 'static) {
        crate::sync::exploring::explore(3, "", body);
    }

    /// A reader, and a ticker that falls asleep, sleeps for an hour, and wakes up when asked.
    ///
    /// Fails if a reader takes a time marked ASLEEP, if the reader that asks also clears ASLEEP, if
    /// the real-clock path doesn't publish, or if a tick may lower the time.
    #[test]
    fn no_reading_is_from_before_a_sleep_and_none_falls() {
        const HOUR: u64 = 1_000;
        explore(|| {
            let shared = Arc::new((TickWord::new(), AtomicU64::new(1), AtomicU64::new(0)));
            shared.0.tick(|_| 1);
            let reader = {
                let shared = shared.clone();
                thread::spawn(move || {
                    let (word, truth, seen) = &*shared;
                    read_checked(word, truth, seen);
                    read_checked(word, truth, seen);
                })
            };
            let (word, truth, seen) = &*shared;
            if word.fall_asleep() {
                pass(truth, HOUR);
                if word.is_asked_to_wake() {
                    // The ticker reads the real clock, is paused, and ticks with that reading.
                    let real = truth.load(Ordering::Acquire);
                    pass(truth, 1);
                    word.tick(|_| real);
                }
            } else {
                pass(truth, 1);
                let real = truth.load(Ordering::Acquire);
                word.tick(|_| real);
            }
            read_checked(word, truth, seen);
            reader.join().unwrap();
        });
    }

    /// Fails if the reader unparks before it clears UNUSED.
    #[test]
    fn a_wake_up_is_never_lost() {
        explore(|| {
            let shared = Arc::new((TickWord::new(), AtomicU64::new(1)));
            let sleeper = {
                let shared = shared.clone();
                thread::spawn(move || {
                    while !shared.0.is_asked_to_wake() {
                        thread::park();
                    }
                    shared.0.tick(|_| 2);
                })
            };
            let asked = [(); 2].map(|()| {
                let shared = shared.clone();
                let ticker = sleeper.thread().clone();
                thread::spawn(move || {
                    let (_, unpark) = read(&shared.0, &shared.1);
                    if unpark {
                        ticker.unpark();
                    }
                    unpark
                })
            });
            let asked = asked.map(|reader| reader.join().unwrap());
            sleeper.join().unwrap();
            assert!(asked[0] != asked[1], "exactly one reader unparks");
        });
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
