use std::sync::atomic::AtomicU64;

use super::*;
use crate::clock::stalls::LONGEST_STALL;

/// Real time: long enough for any scheduler, reached only by a test that fails.
const TIMEOUT: Duration = Duration::from_secs(30);
const MILLISECOND: Duration = Duration::from_millis(1);

/// It skips no stall, so its readings can be compared with the real ones on a busy machine.
fn clock() -> CoarseClock {
    let real = Real::Continuous(SystemClock::new());
    CoarseClock::ticking(MILLISECOND, real, TickerTimers::of_the_system())
}

/// Real time: runs `step` until `done`.
fn until(what: &str, done: impl Fn() -> bool, mut step: impl FnMut()) {
    let real = SystemClock::new();
    let start = real.now();
    while !done() {
        let waited = real.now().saturating_duration_since(start);
        assert!(waited < TIMEOUT, "waited in vain for {what}");
        step();
    }
}

fn awaken(clock: &CoarseClock) {
    let is_awake = || !clock.shared.word.is_asleep();
    until("the ticker", is_awake, || _ = clock.now());
}

fn let_sleep(clock: &CoarseClock) {
    let nap = || thread::sleep(MILLISECOND);
    until("it to fall asleep", || clock.shared.word.is_asleep(), nap);
}

#[test]
fn a_reading_after_an_idle_spell_is_true() {
    // Real time. An acquire with a stale reading would be born expired.
    let (clock, real) = (clock(), SystemClock::new());
    for _ in 0..3 {
        awaken(&clock);
        let_sleep(&clock);
        thread::sleep(5 * MILLISECOND);
        let before = real.now();
        assert!(clock.now() >= before);
        assert!(clock.now() <= real.now());
    }
}

#[test]
fn a_few_readings_do_not_wake_the_ticker_and_are_true() {
    // Real time.
    let (clock, real) = (clock(), SystemClock::new());
    for _ in 0..10 {
        for _ in 0..WAKING_READS / 4 {
            let before = real.now();
            assert!(clock.now() >= before);
        }
        thread::sleep(2 * MILLISECOND);
    }
    assert!(clock.shared.word.is_asleep());
    assert!(!clock.shared.word.is_asked_to_wake());
}

#[test]
fn a_clock_that_counts_all_time_has_no_ticker_for_steady_light_use() {
    // Real time. The readings never pause for long enough to make the ticker idle.
    let clock = clock();
    awaken(&clock);
    let read = || {
        _ = clock.now();
        thread::sleep(MILLISECOND / 10);
    };
    until("it to fall asleep", || clock.shared.word.is_asleep(), read);
    // Heavy use may have asked for the ticker again.
    let_sleep(&clock);
    (0..2 * PAYING_READS).for_each(|_| read());
    assert!(clock.shared.word.is_asleep());
}

#[test]
fn precise_readings_are_true_awake_or_asleep_and_bind_the_others() {
    // Real time.
    let (clock, real) = (clock(), SystemClock::new());
    for awake in [false, true] {
        if awake {
            awaken(&clock);
        }
        for _ in 0..1_000 {
            let before = real.now();
            let precise = clock.precise_now();
            assert!(precise >= before && precise <= real.now());
            assert!(clock.now() >= precise);
        }
    }
}

#[test]
fn the_clock_runs_while_it_is_read() {
    // Real time: the ticker brings new readings although no reader looks at the real clock.
    let clock = clock();
    awaken(&clock);
    let start = clock.now();
    let goal = start.saturating_add(20 * MILLISECOND);
    let has_passed = || clock.shared.word.trusted() >= Some(goal.as_nanos());
    until("20 ms to pass", has_passed, || _ = clock.now());
}

#[test]
fn readings_never_fall_across_threads_sleeps_and_precise_readings() {
    // Real time: threads pause for longer than the ticker stays awake.
    let clock = CoarseClock::with_resolution(FINEST);
    let latest = AtomicU64::new(0);
    thread::scope(|scope| {
        for lane in 0..4_u32 {
            let (clock, latest) = (clock.clone(), &latest);
            scope.spawn(move || {
                for round in 0..60 {
                    for step in 0..500 {
                        let before = latest.load(Ordering::Acquire);
                        let now = if step % 16 == lane {
                            clock.precise_now()
                        } else {
                            clock.now()
                        };
                        assert!(now.as_nanos() >= before, "{now} after {before}");
                        latest.fetch_max(now.as_nanos(), Ordering::AcqRel);
                    }
                    thread::sleep(FINEST * (round % 4 * 8));
                }
            });
        }
    });
    assert!(latest.into_inner() <= SystemClock::new().now().as_nanos());
}

#[test]
fn without_a_thread_every_reading_is_the_real_time() {
    let (real, source) = (SystemClock::new(), Real::System(SystemClock::new()));
    let clock = CoarseClock::start(MILLISECOND, source, TickerTimers::of_the_system(), |_| None);
    for _ in 0..10 * WAKING_READS {
        let before = real.now();
        let now = clock.now();
        assert!(now >= before && now <= real.now());
    }
    assert!(clock.shared.word.is_asleep());
}

#[test]
fn the_thread_ends_with_the_last_clone_awake_or_asleep() {
    // Real time.
    for awake in [false, true] {
        let clock = clock();
        let clone = clock.clone();
        if awake {
            awaken(&clock);
        }
        let shared = Arc::downgrade(&clock.shared);
        drop(clock);
        assert!(!clone.shared.is_stopped());
        drop(clone);
        // Only the thread can hold it now.
        let is_dropped = || shared.strong_count() == 0;
        until("the thread's end", is_dropped, thread::yield_now);
    }
}

/// Returns when a sleep until `end` really ends, on a system with timers that tick every 15.625
/// ms.
fn end_of_sleep(end: u64) -> u64 {
    const TICK: u64 = 15_625_000;
    end.div_ceil(TICK) * TICK
}

#[test]
fn the_resolution_is_what_the_systems_timers_allow() {
    let clock = crate::ManualClock::new();
    let exact = |time: Duration| clock.advance(time + Duration::from_micros(55));
    let coarse = |time: Duration| {
        let end = clock.now().saturating_add(time).as_nanos();
        clock.set(Timestamp::from_nanos(end_of_sleep(end)));
    };
    let resolution = |tick, wanted| {
        let sleep = sleep_or_stop;
        TickerTimers { sleep, tick }.resolution(wanted)
    };
    let tick = tick_of_timers(exact, &clock);
    for wanted in [FINEST, MILLISECOND, COARSEST] {
        assert_eq!(resolution(tick, wanted), wanted);
    }
    clock.advance(Duration::from_micros(1234));
    let tick = tick_of_timers(coarse, &clock);
    assert_eq!(tick, Duration::from_micros(15_625));
    // A machine that is busy wakes the thread late, now and then.
    let sleeps = std::cell::Cell::new(0);
    let late = |time: Duration| {
        coarse(time);
        sleeps.set(sleeps.get() + 1);
        if sleeps.get() % 3 == 0 {
            clock.advance(9 * MILLISECOND);
        }
    };
    assert_eq!(tick_of_timers(late, &clock), tick);
    assert_eq!(resolution(tick, FINEST), tick);
    assert_eq!(resolution(tick, MILLISECOND), tick);
    assert_eq!(resolution(tick, 30 * MILLISECOND), 2 * tick);
    assert_eq!(resolution(tick, COARSEST), COARSEST);
}

/// I8: the resolution is added to every TTL for as long as the process lives.
#[test]
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn a_machine_that_is_busy_at_the_start_does_not_make_the_clock_coarser() {
    let clock = crate::ManualClock::new();
    let late = |time: Duration| clock.advance(time + 18 * MILLISECOND);
    let (sleep, tick) = (sleep_or_stop, tick_of_the_system(late, &clock));
    assert_eq!(
        TickerTimers { sleep, tick }.resolution(MILLISECOND),
        MILLISECOND
    );
    assert_eq!(TickerTimers::of_the_system().tick, tick);
}

/// Real time, I3. A lease may end early by as much as the machine kept the ticker waiting, and by
/// no more.
#[test]
fn leases_last_for_their_ttl_where_timers_tick_every_15_ms() {
    const TTL: Duration = Duration::from_millis(20);
    /// By how much the ticker woke late, all in all, in nanoseconds.
    static LATE: AtomicU64 = AtomicU64::new(0);
    fn sleep(time: Duration) {
        let clock = SystemClock::new();
        let now = clock.now();
        let end = Timestamp::from_nanos(end_of_sleep(now.saturating_add(time).as_nanos()));
        thread::sleep(end.saturating_duration_since(now));
        let late = clock.now().saturating_duration_since(end);
        LATE.fetch_add(late.as_nanos() as u64, Ordering::Relaxed);
    }
    let tick = Duration::from_nanos(end_of_sleep(1));
    let real = Real::System(SystemClock::new());
    let clock = CoarseClock::ticking(MILLISECOND, real, TickerTimers { sleep, tick });
    let builder = crate::LockManager::builder().clock(clock.clone());
    let locks = builder.driver(false).build().unwrap();
    let missing = |key: u64| {
        awaken(&clock);
        // So that each begins somewhere else between two ticks.
        thread::sleep(Duration::from_micros(key * 390));
        let late = LATE.load(Ordering::Relaxed);
        let granted = std::time::Instant::now();
        let lease = locks.try_acquire(key, 1, TTL).unwrap();
        while lease.is_live() {
            thread::sleep(FINEST);
        }
        let lasted = granted.elapsed();
        let late = Duration::from_nanos(LATE.load(Ordering::Relaxed) - late);
        TTL.saturating_sub(lasted + late)
    };
    let cut_short = |missing: &Duration| *missing > MILLISECOND;
    let short: Vec<_> = (0..40).map(missing).filter(cut_short).collect();
    // The tick in which a lease is granted may be late before it is, or the ticker kept waiting
    // after its sleep. With a resolution of 1 ms, which is what was asked for, seven are cut short.
    assert!(short.len() <= 3, "{short:?}");
}

/// Real time, I3. After a stall of the process, any thread may run before the ticker.
#[test]
fn a_lease_that_is_granted_right_after_a_stall_lasts_for_its_ttl() {
    const TTL: Duration = Duration::from_millis(500);
    static STALL: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    fn sleep(time: Duration) {
        thread::sleep(time);
        drop(STALL.lock());
    }
    let timers = TickerTimers {
        sleep,
        tick: Duration::ZERO,
    };
    let clock = CoarseClock::ticking(MILLISECOND, Real::System(SystemClock::new()), timers);
    let builder = crate::LockManager::builder().clock(clock.clone());
    let locks = builder.driver(false).build().unwrap();
    let stall = STALL.lock();
    awaken(&clock);
    thread::sleep(Duration::from_millis(700));
    let called = std::time::Instant::now();
    let lease = locks.try_acquire("a", 1, TTL).unwrap();
    drop(stall);
    until(
        "its end",
        || !lease.is_live(),
        || thread::sleep(MILLISECOND),
    );
    assert!(
        called.elapsed() + LONGEST_STALL >= TTL,
        "{:?}",
        called.elapsed()
    );
}

#[test]
fn resolutions_out_of_range_are_brought_into_it() {
    for (asked, got) in [
        (Duration::ZERO, FINEST),
        (Duration::from_micros(250), Duration::from_micros(250)),
        (Duration::MAX, COARSEST),
    ] {
        let clock = CoarseClock::with_resolution(asked);
        assert_eq!(clock.resolution(), got);
        let printed = format!("{clock:?}");
        assert!(printed.contains("CoarseClock"), "{printed}");
        assert!(printed.contains(&format!("{got:?}")), "{printed}");
    }
    assert_eq!(CoarseClock::shared().resolution(), SHARED_RESOLUTION);
    let (one, other) = (CoarseClock::shared(), CoarseClock::shared());
    assert!(Arc::ptr_eq(&one.shared, &other.shared));
}
