use std::sync::Barrier;
use std::sync::atomic::AtomicBool;
use std::thread;

use super::model::{pass, read_checked};
use super::*;

const THEN: u64 = 1_000;

/// A word in each of the four states at time `THEN`.
fn word(flags: u64) -> TickWord {
    TickWord(AtomicU64::new(pack(THEN, flags)))
}

fn state(word: &TickWord) -> (u64, u64) {
    let word = word.0.load(Ordering::Relaxed);
    (word & TIME, word & FLAGS)
}

#[test]
fn every_step_does_what_the_table_says() {
    for flags in [0, UNUSED, ASLEEP, FLAGS] {
        let asleep = flags & ASLEEP != 0;

        assert_eq!(word(flags).trusted(), (flags == 0).then_some(THEN));
        let at_most = word(flags).at_most();
        assert!(if flags == 0 {
            at_most == THEN
        } else {
            at_most > TIME
        });

        let used = word(flags);
        assert_eq!(used.mark_used(), (!asleep).then_some(THEN));
        assert_eq!(state(&used), (THEN, if asleep { flags } else { 0 }));

        let published = word(flags);
        assert_eq!(published.publish(|_| THEN + 5), (THEN + 5, THEN));
        assert_eq!(published.publish(|_| THEN + 1), (THEN + 5, THEN + 5));
        assert_eq!(state(&published), (THEN + 5, flags));

        let asked = word(flags);
        assert_eq!(asked.ask_to_wake(), flags == FLAGS);
        assert_eq!(state(&asked), (THEN, flags & !UNUSED));
        assert_eq!(asked.is_asked_to_wake(), asleep);
        assert!(!asked.ask_to_wake(), "one caller unparks");

        for real in [THEN - 1, THEN, THEN + 1] {
            let ticked = word(flags);
            assert_eq!(ticked.tick(|_| real), flags & UNUSED != 0);
            assert_eq!(state(&ticked), (real.max(THEN), UNUSED));
        }

        let sleeping = word(flags);
        assert_eq!(sleeping.fall_asleep(), flags == UNUSED);
        let expected = if flags == UNUSED { FLAGS } else { flags };
        assert_eq!(state(&sleeping), (THEN, expected));
    }
}

#[test]
fn after_146_years_time_stands_still_and_the_flags_stay_whole() {
    let word = TickWord::new();
    word.tick(|_| TIME + 1);
    assert_eq!(state(&word), (TIME, UNUSED));
    word.tick(|_| u64::MAX);
    assert_eq!(state(&word), (TIME, UNUSED));
    assert_eq!(word.publish(|_| u64::MAX).0, TIME);
    assert_eq!(state(&word), (TIME, UNUSED));
}

#[test]
fn no_reading_is_from_before_a_sleep_and_none_falls_under_threads() {
    // The loom model's body, many times over and with real threads: the ticker falls asleep
    // whenever it can, and time passes in long jumps only then.
    const NAPS: u32 = 30_000;
    const HOUR: u64 = 1_000_000;
    let (word, truth, seen) = (TickWord::new(), AtomicU64::new(1), AtomicU64::new(0));
    let (done, start) = (AtomicBool::new(false), Barrier::new(3));
    word.tick(|_| 1);
    thread::scope(|scope| {
        let ticker = scope.spawn(|| {
            start.wait();
            let mut naps = 0;
            while naps < NAPS {
                if word.fall_asleep() {
                    naps += 1;
                    pass(&truth, HOUR);
                    while !word.is_asked_to_wake() {
                        thread::park();
                    }
                }
                let real = truth.load(Ordering::Acquire);
                pass(&truth, 1);
                word.tick(|_| real);
            }
            done.store(true, Ordering::Release);
        });
        for _ in 0..2 {
            let ticker = ticker.thread().clone();
            let (word, truth, seen, done, start) = (&word, &truth, &seen, &done, &start);
            scope.spawn(move || {
                start.wait();
                while !done.load(Ordering::Acquire) {
                    if read_checked(word, truth, seen) {
                        ticker.unpark();
                    }
                }
            });
        }
    });
    assert!(seen.into_inner() > HOUR);
}
