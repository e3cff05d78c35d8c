//! Real-time tests: the clocks, the driver thread, and what they do to leases. These are the tests
//! that sleep, one at a time, so that they have the processor to themselves.

use std::sync::{Arc, Barrier, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tenure::{Clock, CoarseClock, Lease, LockManager, SystemClock};
use tenure_test_support::setup::HOUR;
use tenure_test_support::threads::on_threads;
use tenure_test_support::timeout::eventually;

const THREADS: u64 = 4;
/// Between two looks at something that another thread will change.
const A_MOMENT: Duration = Duration::from_micros(200);

/// Keeps other tests from running.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// I3, I8: the driver ends leases after their TTL and not before. No other thread touches their
/// keys. Several threads grant the leases, with TTLs from one tick to a third of a second.
fn expires_on_time(clock: &(impl Clock + Clone)) {
    let lag = clock.resolution();
    let manager = LockManager::builder()
        .clock(clock.clone())
        .build()
        .expect("these options are in order");
    let start = Barrier::new(4);
    on_threads(0..THREADS, |number| {
        start.wait();
        let mut out = Vec::new();
        for step in 0..60 {
            let ttl = Duration::from_millis(1 + (step * 37 + number * 11) % 330);
            // A precise reading, since a coarse clock lags by more than `lag` while its thread is
            // descheduled.
            let (asked, before) = (Instant::now(), clock.precise_now());
            let lease = manager.try_acquire(number << 32 | step, number, ttl);
            let lease = lease.expect("the key is free");
            let (deadline, after) = (lease.deadline(), manager.now());
            assert!(deadline >= before.saturating_add(ttl + lag), "I3");
            assert!(deadline <= after.saturating_add(ttl + lag + manager.tick()));
            out.push((asked, ttl, deadline, lease));
        }
        eventually("the ends of the leases", || {
            out.retain(|(asked, ttl, deadline, lease)| {
                let is_due = manager.now() >= *deadline;
                let (live, lasted) = (lease.is_live(), asked.elapsed());
                assert!(!(live && is_due), "I4: {ttl:?} is live after {lasted:?}");
                assert!(live || lasted >= *ttl, "I3: {ttl:?} ended after {lasted:?}");
                live
            });
            out.is_empty()
        });
    });
    // Only the wheel subtracts these leases from the count.
    eventually("the driver (I8)", || manager.is_empty());
    let stats = manager.stats();
    assert_eq!((stats.expired, stats.leases), (60 * THREADS, 0));
    assert!(
        stats.max_expiry_lag < Duration::from_secs(2),
        "I8: {:?}",
        stats.max_expiry_lag
    );
}

#[test]
fn leases_end_on_time_by_the_system_clock() {
    let _alone = alone();
    expires_on_time(&SystemClock::new());
}

#[test]
fn leases_end_on_time_by_the_shared_coarse_clock() {
    let _alone = alone();
    expires_on_time(&CoarseClock::shared());
}

#[test]
fn leases_end_on_time_by_a_coarse_clock_of_five_milliseconds() {
    let _alone = alone();
    expires_on_time(&CoarseClock::with_resolution(Duration::from_millis(5)));
}

/// After an idle while, whose clock and driver slept through it, a new lease is live for
/// its whole TTL, and a driver asleep on a late deadline is woken for an earlier one (I3, I8).
#[test]
fn a_lease_after_an_idle_while_is_not_born_expired() {
    let _alone = alone();
    let clock = CoarseClock::with_resolution(Duration::from_millis(1));
    let manager = LockManager::builder().clock(clock.clone()).build();
    let manager = manager.expect("these options are in order");
    drop(manager.try_acquire("warm", 1, HOUR));
    for ttl in [20, 50, 5].map(Duration::from_millis) {
        let mut before = Instant::now();
        // The clock's thread may not have been scheduled often enough to fall asleep. Until then,
        // readings lag.
        eventually("a true reading after an idle while", || {
            thread::sleep(Duration::from_millis(200));
            before = Instant::now();
            let real = SystemClock::new().now();
            clock.now() >= real
        });
        let lease = manager.try_acquire("k", 1, ttl).expect("the key is free");
        let long = manager
            .try_acquire("long", 1, HOUR)
            .expect("the key is free");
        eventually("the end of the lease", || !lease.is_live());
        assert!(
            before.elapsed() >= ttl,
            "I3: {:?} of {ttl:?}",
            before.elapsed()
        );
        eventually("the driver (I8)", || manager.len() == 1);
        assert!(long.is_live());
    }
}

/// A driver with nothing due for an hour, or nothing at all, uses no processor time.
#[test]
fn an_idle_driver_sleeps() {
    let _alone = alone();
    let name = "idle-driver";
    let built = LockManager::builder()
        .clock(SystemClock::new())
        .thread_name(name)
        .build();
    let manager = Arc::new(built.expect("these options are in order"));
    let leases: Vec<_> = (0..1_000_u64)
        .map(|key| manager.try_acquire(key, 1, HOUR))
        .collect();
    assert!(leases.iter().all(Result::is_ok));
    thread::sleep(Duration::from_millis(100));
    if !cfg!(target_os = "linux") {
        // No other system says how much processor time a thread has used.
        return;
    }
    eventually("the driver's name", || cpu_time_of_threads(name).is_some());
    let before = cpu_time_of_threads(name).expect("it runs");
    thread::sleep(Duration::from_millis(300));
    drop(leases);
    thread::sleep(Duration::from_millis(300));
    let used = cpu_time_of_threads(name).expect("it still runs") - before;
    assert!(used <= 10, "{used} clock ticks of processor time in 60");
}

/// A thread that works with many managers keeps none of them alive, and a manager's driver ends
/// with its last handle, as the number of threads shows.
#[test]
fn many_managers_come_and_go() {
    let _alone = alone();
    let name = "many-managers";
    for round in 1..100_u64 {
        let built = LockManager::builder().thread_name(name).build();
        let manager = built.expect("these options are in order");
        let other = manager.clone();
        thread::scope(|scope| {
            scope.spawn(|| drop(other.try_acquire(round, 1, HOUR)));
        });
        let lease = manager.try_acquire(round, 1, HOUR).map(Lease::into_owned);
        let token = manager.try_acquire(round + 1, 1, HOUR).map(Lease::detach);
        assert_eq!(manager.len(), 2);
        drop(manager);
        assert!(lease.as_ref().is_ok_and(Lease::is_live) && token.is_ok());
        drop(other);
        assert!(lease.is_ok_and(|lease| !lease.is_live()));
    }
    // A thread that has been joined may be listed for a moment longer.
    eventually("the end of all drivers", || {
        cpu_time_of_threads(name).is_none()
    });
}

/// A wall-clock jump must neither expire locks nor make them immortal. The clocks that the crate
/// offers never go back and keep pace with `Instant`, which no change of the wall clock moves. A
/// coarse clock may lag by its resolution, and by what the scheduler adds to it.
#[test]
fn the_clocks_keep_pace_with_the_monotonic_clock() {
    let _alone = alone();
    let clocks: [Box<dyn Clock>; 3] = [
        Box::new(SystemClock::new()),
        Box::new(CoarseClock::shared()),
        Box::new(CoarseClock::with_resolution(Duration::from_millis(5))),
    ];
    for clock in clocks {
        assert!(clock.is_real_time());
        // The scheduler may spoil a period. A clock that lags by itself spoils all of them.
        eventually(&format!("{clock:?} to keep pace"), || keeps_pace(&*clock));
    }
}

/// Reads the clock for 300 ms. False if it has lagged. It never goes back, and is never ahead.
fn keeps_pace(clock: &dyn Clock) -> bool {
    let (started, first) = (Instant::now(), clock.precise_now());
    let mut last = clock.now();
    let (mut lags, mut steps) = (Vec::new(), 0);
    while lags.is_empty() || started.elapsed() < Duration::from_millis(300) {
        let before = started.elapsed();
        let now = clock.now();
        let after = started.elapsed();
        assert!(now >= last, "{clock:?} went back");
        steps += u32::from(now > last);
        last = now;
        let passed = now.saturating_duration_since(first);
        assert!(
            passed <= after,
            "{clock:?} runs ahead: {passed:?} in {after:?}"
        );
        lags.push(before.saturating_sub(passed));
        thread::sleep(A_MOMENT);
    }
    let (precise, now) = (clock.precise_now(), clock.now());
    assert!(precise >= last && now >= last, "{clock:?} went back");
    lags.sort_unstable();
    // Half of the time, since the thread of a coarse clock may have to wait for a processor.
    let median = lags[lags.len() / 2];
    median < clock.resolution() + Duration::from_millis(25) && steps >= 5
}

/// The processor time of this process's threads of that name, in clock ticks (10 ms); `None` if
/// there is no such thread, or the system does not tell.
fn cpu_time_of_threads(name: &str) -> Option<u64> {
    let mut total = None;
    for task in std::fs::read_dir("/proc/self/task").ok()?.flatten() {
        // A thread may end while it is looked at.
        let Ok(stat) = std::fs::read_to_string(task.path().join("stat")) else {
            continue;
        };
        if let Some((_, rest)) = stat.split_once(&format!("({name})")) {
            let fields: Vec<&str> = rest.split_whitespace().collect();
            let time = |index: usize| fields[index].parse::<u64>().unwrap_or(0);
            // Fields 14 and 15 of the line, user and system time; the third is the first in `rest`.
            total = Some(total.unwrap_or(0) + time(11) + time(12));
        }
    }
    total
}
