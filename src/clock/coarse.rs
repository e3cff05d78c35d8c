//! A clock that one thread reads for all others.
//!
//! The ticker thread reads the real clock once a tick, and publishes it in one word. So a reading
//! of this clock is one load. The states of the word, and the rules for changing it, are in
//! `word.rs`. This file has the thread, and decides when it sleeps.
//!
//! The ticker stops if the clock was not read for [`IDLE_TICKS`] ticks, and parks without a
//! timeout, so an idle process has no wake-ups. Readers then read the real clock themselves. They
//! wake the ticker only after [`WAKING_READS`] readings that follow each other closely: for an
//! occasional lease, no ticker is cheaper.
//!
//! A clock that skips stalls needs its ticker to find them. One that counts all time, as that of a
//! node does, needs it only to save CPU time, and a tick costs as much as hundreds of readings. So
//! its ticker also stops every [`TRIAL_TICKS`] ticks, and only [`PAYING_READS`] readings within one
//! resolution wake it.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use crossbeam_utils::CachePadded;

use super::boot::BootClock;
use super::stalls::Stalls;
use super::word::TickWord;
use super::{Clock, SystemClock};
use crate::Timestamp;
use crate::sync::process::Process;

/// Ticks without a reading after which the ticker goes to sleep.
const IDLE_TICKS: u32 = 16;

/// The number of readings of the real clock that wake the ticker, each less than a resolution after
/// the one before.
const WAKING_READS: u32 = 32;

/// The number of readings of the real clock that take about as long as a tick's two context
/// switches.
const PAYING_READS: u32 = 256;

/// Ticks after which the ticker of a clock that counts all time finds out whether it still pays.
const TRIAL_TICKS: u32 = 128;

/// Timers with a tick of this length or less count as exact.
const EXACT: Duration = Duration::from_micros(250);

/// Whether the system is known to have exact timers. A measurement could only err there: on a busy
/// machine every sleep may end late, which looks like a long tick.
const HAS_EXACT_TIMERS: bool = cfg!(any(
    target_os = "linux",
    target_os = "android",
    target_vendor = "apple"
));

const SHARED_RESOLUTION: Duration = Duration::from_millis(1);
const FINEST: Duration = Duration::from_micros(100);
const COARSEST: Duration = Duration::from_secs(1);

/// A clock that a background thread, `tenure-clock`, reads for all others, so that a reading costs
/// one load.
///
/// A reading is much cheaper than one of [`SystemClock`]. In exchange, the clock is behind by up to
/// [`resolution`](Clock::resolution). [`precise_now`](Clock::precise_now) reads the real clock, and
/// all later readings in all threads go on from there.
///
/// Clones share the thread. It sleeps while the clock is not read, and ends after the last clone is
/// dropped.
///
/// # Effect on leases
///
/// *On the clock*, being behind has no effect. All readings in all threads, coarse and precise, are
/// one sequence that never falls. Once any thread has found a deadline passed, every later reading
/// of the holder finds it passed too. So a lease never has two holders, and holders and other
/// callers see the same remaining time.
///
/// *In real time*, the length of a lease may differ from its `ttl`. If the clock was behind by `g`
/// at the grant, and by `e` when the end was noticed, the lease lasts for `ttl - g + e`. Both are
/// at most the resolution while the ticker is scheduled in time. A manager adds the resolution to
/// its deadlines, so no lease is shorter than its TTL.
///
/// If the ticker is *not* scheduled in time, the clock falls further behind. That happens on an
/// overloaded machine, in a throttled container, or if the process was stopped. After up to 100 ms,
/// the clock catches up in one step. A longer stall does not count if the clock was in heavy use:
/// it goes on from where it was, and stays behind [`SystemClock`] by that time.
///
/// So **a lease lasts for its TTL in real time, from its call, less 100 ms at most**. A stall that
/// does not count prolongs the leases that are held. [`SystemClock`] has neither effect.
///
/// The clock of a node, or of a manager with a term, counts each stall, because other machines do.
/// A local lease that is granted there right after a stall can be shorter by that stall, and its
/// guard says so. The request of a coordinator always reads the real clock.
///
/// A thread can't sleep for less than a tick of the system's timers. If that tick is long, such as
/// 15.6 ms on some versions of Windows, the resolution is as long, whatever was requested. The tick
/// is measured once in a process, except on Linux, Android and Apple's systems, whose timers are
/// taken to be exact.
///
/// The thread does not survive a `fork`. A child that continues without `exec` should not use
/// clocks from before the `fork`, which may stand still. It should create its own, or call
/// [`shared`](Self::shared) again.
///
/// ```
/// use tenure::{Clock, CoarseClock, SystemClock};
///
/// let clock = CoarseClock::shared();
/// assert!(clock.now() <= clock.precise_now());
/// assert!(clock.precise_now() <= SystemClock::new().now());
/// ```
#[derive(Clone)]
pub struct CoarseClock {
    shared: Arc<TickerState>,
    ticker: Arc<Ticker>,
}

/// The state that readers and the ticker thread share. The thread holds this and not the
/// [`Ticker`], which is dropped with the last clone of the clock.
struct TickerState {
    /// On a cache line of its own: all threads read it, and it changes once a tick.
    word: CachePadded<TickWord>,
    real: Real,
    stalls: Stalls,
    timers: TickerTimers,
    resolution: Duration,
    /// Readings in a row that found the ticker asleep. Approximate: a lost count only wakes the
    /// ticker later.
    sleeping_reads: AtomicU32,
    /// The time of the first of those readings, in nanoseconds.
    first_sleeping_read: AtomicU64,
    stop: AtomicBool,
}

/// The real clock.
enum Real {
    /// Long stalls are skipped.
    System(SystemClock),
    /// Counts all stalls, and the time for which the machine is suspended.
    Boot(BootClock),
    /// The same, where the system's clock goes on during a suspension.
    Continuous(SystemClock),
}

impl Real {
    /// The clock that counts all time, as other machines do.
    fn counting_suspend() -> Self {
        BootClock::new().map_or_else(|| Self::Continuous(SystemClock::new()), Self::Boot)
    }
}

/// The timers by which the ticker sleeps.
#[derive(Clone, Copy)]
struct TickerTimers {
    sleep: fn(Duration),
    /// The shortest sleep.
    tick: Duration,
}

impl TickerTimers {
    fn of_the_system() -> Self {
        static TICK: OnceLock<Duration> = OnceLock::new();
        Self {
            sleep: sleep_or_stop,
            tick: *TICK.get_or_init(|| tick_of_the_system(thread::sleep, &SystemClock::new())),
        }
    }

    /// Returns the resolution of a clock for which `wanted` was requested.
    fn resolution(self, wanted: Duration) -> Duration {
        if self.tick <= EXACT {
            return wanted;
        }
        let ticks = period(wanted).as_nanos().div_ceil(self.tick.as_nanos());
        wanted.max(self.tick.saturating_mul(ticks as u32))
    }
}

/// Returns how long the ticker sleeps: a quarter less than the resolution, which leaves time for
/// the slack of the timer and a slow wake-up.
fn period(resolution: Duration) -> Duration {
    resolution * 3 / 4
}

/// Sleeps until the time is over, or the last clone of the clock is dropped.
fn sleep_or_stop(time: Duration) {
    // On Windows, only `sleep` has exact timers.
    #[cfg(windows)]
    thread::sleep(time);
    #[cfg(not(windows))]
    thread::park_timeout(time);
}

/// Returns the tick of the system's timers. It is measured only where it may be long.
fn tick_of_the_system(sleep: impl Fn(Duration), clock: &impl Clock) -> Duration {
    if HAS_EXACT_TIMERS {
        return Duration::ZERO;
    }
    tick_of_timers(sleep, clock)
}

/// Measures the shortest time for which a thread can sleep.
///
/// Returns the median of some sleeps. A busy machine sometimes wakes a thread late: that sleep is
/// longer, and the next one is shorter, since it ends with the next tick. The shortest sleep would
/// promise a better resolution than the clock has, which makes leases too short.
fn tick_of_timers(sleep: impl Fn(Duration), clock: &impl Clock) -> Duration {
    const LEAST: Duration = Duration::from_micros(1);
    const TRIES: usize = 16;
    const TIMEOUT: Duration = Duration::from_millis(100);
    // Ends with a tick of the timers, so the next sleep is a whole one.
    sleep(LEAST);
    let begin = clock.now();
    let mut before = begin;
    let mut sleeps = Vec::with_capacity(TRIES);
    while sleeps.len() < TRIES && before.saturating_duration_since(begin) < TIMEOUT {
        sleep(LEAST);
        let now = clock.now();
        let slept = now.saturating_duration_since(before);
        if slept <= EXACT {
            return slept;
        }
        sleeps.push(slept);
        before = now;
    }
    sleeps.sort_unstable();
    sleeps[sleeps.len() / 2]
}

/// Its drop, with the last clone of the clock, ends the thread.
struct Ticker {
    shared: Arc<TickerState>,
    /// `None` if the thread could not be started. Then the word says ASLEEP for ever.
    thread: Option<Thread>,
    /// The clock that counts suspended time, with a thread of its own. All managers that need it
    /// share it.
    counting_suspend: OnceLock<CoarseClock>,
}

/// A shared clock. Replaced after a fork. Not a lock, since another thread could hold it at the
/// moment of the fork.
type SharedClockSlot = ArcSwapOption<(Process, CoarseClock)>;

impl CoarseClock {
    /// Returns the shared clock of this process, with a resolution of one millisecond.
    ///
    /// The first call starts its thread, which sleeps while the clock is not read. A forked child
    /// gets a clock of its own.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{Clock, CoarseClock};
    ///
    /// assert_eq!(CoarseClock::shared().resolution(), Duration::from_millis(1));
    /// ```
    #[must_use]
    pub fn shared() -> Self {
        static SHARED: SharedClockSlot = SharedClockSlot::const_empty();
        Self::of_this_process(&SHARED, &|| Self::with_resolution(SHARED_RESOLUTION))
    }

    /// Returns the shared clock of managers with a term. It does not start the thread of the other
    /// shared clock.
    pub(crate) fn shared_counting_suspend() -> Self {
        static SHARED: SharedClockSlot = SharedClockSlot::const_empty();
        Self::of_this_process(&SHARED, &|| {
            Self::ticking(
                SHARED_RESOLUTION,
                Real::counting_suspend(),
                TickerTimers::of_the_system(),
            )
        })
    }

    #[inline(never)]
    fn of_this_process(slot: &SharedClockSlot, start: &dyn Fn() -> Self) -> Self {
        let this = Process::this();
        loop {
            let shared = slot.load();
            if let Some(shared) = &*shared
                && shared.0 == this
            {
                return shared.1.clone();
            }
            let new = Arc::new((this, start()));
            slot.compare_and_swap(&shared, Some(new));
        }
    }

    /// Creates a clock with its own thread that is behind by `resolution` at most.
    ///
    /// The resolution is clamped to the range from 100 microseconds to one second. If the system
    /// refuses to start the thread, the clock reads the real clock every time, which is slower and
    /// exact.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{Clock, CoarseClock};
    ///
    /// let clock = CoarseClock::with_resolution(Duration::from_millis(10));
    /// assert_eq!(clock.resolution(), Duration::from_millis(10));
    /// ```
    #[must_use]
    pub fn with_resolution(resolution: Duration) -> Self {
        Self::ticking(
            resolution,
            Real::System(SystemClock::new()),
            TickerTimers::of_the_system(),
        )
    }

    /// Returns the clock that follows `boot` while the machine is suspended. After the machine has
    /// woken up, its readings are behind until the next tick.
    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    #[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
    pub(crate) fn counting_suspend_by(&self, boot: BootClock) -> Self {
        self.following(Real::Boot(boot))
    }

    /// Returns the clock with this resolution that counts all time. The first `real` one stays.
    fn following(&self, real: Real) -> Self {
        let shared = &self.shared;
        self.ticker
            .counting_suspend
            .get_or_init(|| Self::ticking(shared.resolution, real, shared.timers))
            .clone()
    }

    fn ticking(resolution: Duration, real: Real, timers: TickerTimers) -> Self {
        Self::start(resolution, real, timers, |shared| {
            let spawned = thread::Builder::new()
                .name("tenure-clock".into())
                .spawn(move || run(&shared));
            // Detached: a `join` in the last clone's drop would make that drop wait.
            spawned.ok().map(|handle| handle.thread().clone())
        })
    }

    /// Creates a clock without a ticker. Only [`ticked`](Self::ticked) and
    /// [`at_most`](Self::at_most) may be called.
    pub(crate) fn stopped() -> Self {
        let clock = Self::without_ticker(Real::System(SystemClock::new()));
        clock.shared.word.stop();
        clock
    }

    #[inline(never)]
    fn without_ticker(real: Real) -> Self {
        let timers = TickerTimers {
            sleep: sleep_or_stop,
            tick: Duration::ZERO,
        };
        Self::start(COARSEST, real, timers, |_| None)
    }

    /// Returns the reading in nanoseconds if the ticker is running, and else a number above all
    /// readings.
    #[inline]
    pub(crate) fn at_most(&self) -> u64 {
        self.shared.word.at_most()
    }

    /// Returns the reading in nanoseconds, if the ticker is running.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn ticked(&self) -> Option<u64> {
        self.shared.word.trusted()
    }

    fn start(
        resolution: Duration,
        real: Real,
        timers: TickerTimers,
        spawn: impl FnOnce(Arc<TickerState>) -> Option<Thread>,
    ) -> Self {
        let resolution = timers.resolution(resolution.clamp(FINEST, COARSEST));
        let shared = Arc::new(TickerState {
            word: CachePadded::new(TickWord::new()),
            real,
            stalls: Stalls::new(resolution),
            timers,
            resolution,
            sleeping_reads: AtomicU32::new(0),
            first_sleeping_read: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let thread = spawn(Arc::clone(&shared));
        let ticker = Arc::new(Ticker {
            shared: Arc::clone(&shared),
            thread,
            counting_suspend: OnceLock::new(),
        });
        Self { shared, ticker }
    }

    /// Runs once a tick, and while the ticker sleeps.
    #[cold]
    fn now_slow(&self) -> Timestamp {
        if let Some(nanos) = self.shared.word.mark_used() {
            return Timestamp::from_nanos(nanos);
        }
        let (now, before) = self.shared.publish();
        if self.shared.count_sleeping_read(now, before) {
            self.wake();
        }
        now
    }

    fn wake(&self) {
        if let Some(thread) = &self.ticker.thread
            && self.shared.word.ask_to_wake()
        {
            thread.unpark();
        }
    }
}

impl TickerState {
    /// Reads the real clock. Returns the function that gives the word its time for that reading.
    fn read(&self) -> impl Fn(Option<u64>) -> u64 {
        let now = match &self.real {
            Real::System(clock) | Real::Continuous(clock) => clock.now(),
            Real::Boot(clock) => clock.now(),
        };
        move |trusted| match self.real {
            Real::System(_) => self.stalls.time_at(now.as_nanos(), trusted),
            _ => now.as_nanos(),
        }
    }

    /// Reads the real clock and publishes it. Returns the time, and the time that was published
    /// before.
    fn publish(&self) -> (Timestamp, Timestamp) {
        let (now, before) = self.word.publish(self.read());
        (Timestamp::from_nanos(now), Timestamp::from_nanos(before))
    }

    fn skips_stalls(&self) -> bool {
        matches!(self.real, Real::System(_))
    }

    /// Counts a reading of the real clock. Returns whether there are enough to wake the ticker.
    fn count_sleeping_read(&self, now: Timestamp, before: Timestamp) -> bool {
        let (since, enough) = if self.skips_stalls() {
            (before, WAKING_READS)
        } else {
            let first = self.first_sleeping_read.load(Ordering::Relaxed);
            (Timestamp::from_nanos(first), PAYING_READS)
        };
        if now.saturating_duration_since(since) < self.resolution {
            return self.sleeping_reads.fetch_add(1, Ordering::Relaxed) >= enough - 1;
        }
        self.sleeping_reads.store(1, Ordering::Relaxed);
        (self.first_sleeping_read).store(now.as_nanos(), Ordering::Relaxed);
        false
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
        if let Some(thread) = &self.thread {
            thread.unpark();
        }
    }
}

/// The ticker thread. A park may end without a reason, so both loops check again.
fn run(shared: &TickerState) {
    let period = period(shared.resolution);
    loop {
        while !shared.word.is_asked_to_wake() {
            if shared.is_stopped() {
                return;
            }
            thread::park();
        }
        shared.sleeping_reads.store(0, Ordering::Relaxed);
        shared.word.tick(shared.read());
        let mut idle = 0;
        for tick in (1..=TRIAL_TICKS).cycle() {
            (shared.timers.sleep)(period);
            if shared.is_stopped() {
                return;
            }
            let unused = shared.word.tick(shared.read());
            idle = if unused { idle + 1 } else { 0 };
            let is_trial = tick == TRIAL_TICKS && !shared.skips_stalls();
            if (idle >= IDLE_TICKS || is_trial) && shared.word.fall_asleep() {
                break;
            }
        }
    }
}

impl Clock for CoarseClock {
    #[inline]
    fn now(&self) -> Timestamp {
        match self.shared.word.trusted() {
            Some(nanos) => Timestamp::from_nanos(nanos),
            None => self.now_slow(),
        }
    }

    #[inline(never)]
    fn precise_now(&self) -> Timestamp {
        self.shared.publish().0
    }

    fn resolution(&self) -> Duration {
        self.shared.resolution
    }

    fn is_real_time(&self) -> bool {
        true
    }

    fn as_coarse(&self) -> Option<&CoarseClock> {
        Some(self)
    }

    fn counting_suspend(&self) -> Option<Arc<dyn Clock>> {
        let counts = match &self.shared.real {
            Real::System(_) => self.following(Real::counting_suspend()),
            Real::Boot(_) | Real::Continuous(_) => self.clone(),
        };
        Some(Arc::new(counts))
    }
}

impl fmt::Debug for CoarseClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoarseClock")
            .field("resolution", &self.shared.resolution)
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
