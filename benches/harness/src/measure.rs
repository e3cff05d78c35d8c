//! Measuring short operations on a machine that has other things to do.
//!
//! Criterion runs one benchmark after the other, so a disturbance of ten seconds is charged to one
//! contender. Here the contenders take [turns](crate::turns) in slices of a few milliseconds. A
//! disturbed slice, whose threads had to wait for a processor or did not run at the same time, is
//! repeated a few times for a calm one; waiting doesn't count as the contender's time; and the
//! report says how much disturbance was left.

use std::fs;
use std::hint::black_box;
use std::iter;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use tenure::{Clock, CoarseClock};

use crate::turns::{Kind, Metrics, Track, Trial, take_turns};

/// Nanoseconds of one thread for an operation, without the time that it waited for a processor.
pub const NS: &str = "ns";
/// Operations of all threads in a microsecond, by the wall clock.
pub const PER_US: &str = "per_us";
/// The share of operations that said yes.
pub const SUCCEEDED: &str = "succeeded_percent";
/// The share of the time that threads waited for a processor or were not together.
pub const DISTURBED: &str = "disturbed_percent";

/// How long a slice goes on.
#[derive(Clone, Copy, Debug)]
pub enum Budget {
    /// For that many operations, exactly.
    Operations(u64),
    /// For that long, after a tenth of it to warm the caches.
    Time(Duration),
}

/// Where the threads of a slice meet. They don't sleep there, so that all of them have a processor
/// when they go on.
#[derive(Debug)]
struct Gate {
    missing: AtomicU64,
}

impl Gate {
    fn pass(&self) {
        self.missing.fetch_sub(1, Ordering::AcqRel);
        while self.missing.load(Ordering::Acquire) > 0 {
            thread::yield_now();
        }
    }
}

/// Makes sure that the ticker of the coarse clock is awake, as it is in a process that reads it all
/// the time. It falls asleep during the slices of contenders that don't.
fn wake(clock: &CoarseClock) {
    const ATTEMPTS: u32 = 100;
    const READINGS: u32 = 64;
    // Well below the cost of the real clock, which is read while the ticker sleeps.
    const AWAKE: Duration = Duration::from_nanos(8);
    for _ in 0..ATTEMPTS {
        let start = Instant::now();
        for _ in 0..READINGS {
            black_box(clock.now());
        }
        if start.elapsed() <= AWAKE * READINGS {
            break;
        }
        thread::sleep(Duration::from_micros(100));
    }
}

/// One thread's part of a slice.
#[derive(Clone, Copy, Debug)]
pub struct Seat<'slice> {
    /// Numbered from 0.
    pub thread: u64,
    /// Which round this is: rounds use different keys, contenders of one round the same.
    pub round: u64,
    budget: Budget,
    gate: &'slice Gate,
}

/// The part of one thread in a slice.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Operations done.
    operations: u64,
    /// How many of them said yes.
    succeeded: u64,
    /// When they began.
    start: Instant,
    /// The time from then to the end.
    elapsed: Duration,
    /// How much of it the thread was ready to run and had no processor.
    waited: Duration,
}

impl Sample {
    fn nanos_per_operation(&self) -> f64 {
        let ran = self.elapsed.saturating_sub(self.waited);
        // Ratios divide by it.
        let ran = ran.max(Duration::from_nanos(1));
        ran.as_nanos() as f64 / self.operations as f64
    }

    fn success_rate(&self) -> f64 {
        self.succeeded as f64 / self.operations as f64
    }
}

/// How long this thread has been ready to run without a processor since it began, where the
/// system tells it as Linux does; zero elsewhere.
pub fn waited() -> Duration {
    let statistics = fs::read_to_string("/proc/thread-self/schedstat");
    let nanos = statistics
        .ok()
        .and_then(|line| line.split_whitespace().nth(1)?.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}

impl Seat<'_> {
    /// Repeats `operation`, which says whether it succeeded, until the budget is used up.
    #[inline]
    pub fn measure(self, mut operation: impl FnMut() -> bool) -> Sample {
        self.measure_many(1, move || u64::from(operation()))
    }

    /// The same for calls that do so many operations at once, and say how many of them succeeded.
    #[inline]
    pub fn measure_many(self, at_once: u64, call: impl FnMut() -> u64) -> Sample {
        let (operations, time) = match self.budget {
            Budget::Operations(operations) => (operations, Duration::ZERO),
            Budget::Time(time) => (0, time),
        };
        let clock = CoarseClock::shared();
        let warm_up = Stretch {
            calls: 0,
            time: time / 10,
            chunk: 1,
        };
        let (_, chunk, call) = repeat(call, &clock, at_once, warm_up);
        wake(&clock);
        self.gate.pass();
        let stretch = Stretch {
            calls: operations.div_ceil(at_once),
            time,
            chunk,
        };
        repeat(call, &clock, at_once, stretch).0
    }
}

/// Random numbers of keys, by Knuth's linear congruential generator. No two threads get the same.
pub struct Numbers {
    state: u64,
    thread: u64,
}

impl Numbers {
    /// The same for all contenders of a round.
    #[inline]
    pub fn new(thread: u64, round: u64) -> Self {
        let state = (round << 8 | thread).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        Self { state, thread }
    }

    /// The next one.
    #[inline(always)]
    pub fn draw(&mut self) -> u64 {
        let product = self.state.wrapping_mul(6_364_136_223_846_793_005);
        self.state = product.wrapping_add(1_442_695_040_888_963_407);
        self.state & !0xFF | self.thread
    }
}

/// Repeats an operation, and measures its time or counts its instructions.
pub trait Meter {
    /// The result of a measurement.
    type Reading;

    /// Random numbers for the keys.
    fn numbers(&self) -> Numbers;

    /// The operation says whether it succeeded.
    fn repeat(self, operation: impl FnMut() -> bool) -> Self::Reading;
}

impl Meter for Seat<'_> {
    type Reading = Sample;

    #[inline]
    fn numbers(&self) -> Numbers {
        Numbers::new(self.thread, self.round)
    }

    #[inline(always)]
    fn repeat(self, operation: impl FnMut() -> bool) -> Sample {
        self.measure(operation)
    }
}

/// How long calls are repeated.
#[derive(Clone, Copy, Debug)]
struct Stretch {
    /// That often at least, before the first reading of the clocks.
    calls: u64,
    /// And for that long.
    time: Duration,
    /// How many calls to make then before the next reading.
    chunk: u64,
}

/// Repeats the call, and says how large the chunks were in the end. Owns it meanwhile, so that its
/// state can live in registers: the cost of the loop is measured as well.
#[inline(never)]
fn repeat<F: FnMut() -> u64>(
    call: F,
    clock: &CoarseClock,
    at_once: u64,
    stretch: Stretch,
) -> (Sample, u64, F) {
    /// The most calls between two readings of the clocks, which cost as much as one fast operation.
    const CHUNK: u64 = 256;
    /// Slow calls are fewer between two readings: the slice would not end in time.
    const AMPLE: Duration = Duration::from_micros(50);
    let mut call = call;
    let waited_before = waited();
    let mut sample = Sample {
        operations: 0,
        succeeded: 0,
        start: Instant::now(),
        elapsed: Duration::ZERO,
        waited: Duration::ZERO,
    };
    let (mut calls, mut chunk) = (stretch.calls, stretch.chunk);
    loop {
        let mut succeeded = 0;
        for _ in 0..calls {
            succeeded += call();
        }
        sample.succeeded += succeeded;
        sample.operations += calls * at_once;
        black_box(clock.now());
        let before = sample.elapsed;
        sample.elapsed = sample.start.elapsed();
        if sample.elapsed >= stretch.time && sample.operations > 0 {
            sample.waited = waited().saturating_sub(waited_before);
            return (sample, chunk, call);
        }
        if calls == chunk && chunk < CHUNK && sample.elapsed.saturating_sub(before) < AMPLE {
            chunk *= 2;
        }
        calls = chunk;
    }
}

/// A contender at a short operation.
pub struct Lane<'table> {
    name: &'static str,
    kind: Kind,
    run: Box<dyn Fn(Seat<'_>) -> Sample + Sync + 'table>,
}

impl<'table> Lane<'table> {
    /// `run` is one thread's part of a slice.
    pub fn new(
        name: &'static str,
        kind: Kind,
        run: impl Fn(Seat<'_>) -> Sample + Sync + 'table,
    ) -> Self {
        let run = Box::new(run);
        Self { name, kind, run }
    }

    /// A lane of the crate.
    pub fn tenure(run: impl Fn(Seat<'_>) -> Sample + Sync + 'table) -> Self {
        Self::new("tenure", Kind::Tenure, run)
    }
}

/// One slice of one contender on `threads` threads.
#[derive(Debug)]
struct Slice {
    parts: Vec<Sample>,
}

impl Slice {
    fn run(lane: &Lane<'_>, threads: u64, round: u64, budget: Budget) -> Self {
        let gate = Gate {
            missing: AtomicU64::new(threads),
        };
        let part = |thread| {
            (lane.run)(Seat {
                thread,
                round,
                budget,
                gate: &gate,
            })
        };
        let parts = thread::scope(|scope| {
            let part = &part;
            let others: Vec<_> = (1..threads)
                .map(|thread| scope.spawn(move || part(thread)))
                .collect();
            let first = part(0);
            let others = others.into_iter().map(ScopedJoinHandle::join);
            iter::once(Ok(first))
                .chain(others)
                .collect::<Result<_, _>>()
        });
        Self {
            parts: parts.expect("a benchmark thread panicked"),
        }
    }

    /// A calm slice, or the calmest of a few.
    fn calm(lane: &Lane<'_>, threads: u64, round: u64, budget: Budget) -> Self {
        const CALM: f64 = 0.02;
        let mut calmest = Self::run(lane, threads, round, budget);
        let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        if threads > processors as u64 {
            // They wait for each other, which is the point.
            return calmest;
        }
        for _ in 0..2 * threads {
            if calmest.disturbance() <= CALM {
                break;
            }
            let again = Self::run(lane, threads, round, budget);
            if again.disturbance() < calmest.disturbance() {
                calmest = again;
            }
        }
        calmest
    }

    fn metrics(&self) -> Metrics {
        vec![
            (NS, self.mean(Sample::nanos_per_operation)),
            (PER_US, self.rate()),
            (SUCCEEDED, 100.0 * self.mean(Sample::success_rate)),
            (DISTURBED, 100.0 * self.disturbance()),
        ]
    }

    /// The mean over the threads.
    fn mean(&self, of: impl FnMut(&Sample) -> f64) -> f64 {
        self.parts.iter().map(of).sum::<f64>() / self.parts.len() as f64
    }

    /// Operations of all threads in a microsecond, from the first's start to the last's end.
    fn rate(&self) -> f64 {
        let operations: u64 = self.parts.iter().map(|part| part.operations).sum();
        let start = self.parts.iter().map(|part| part.start).min();
        let end = self
            .parts
            .iter()
            .map(|part| part.start + part.elapsed)
            .max();
        let whole = end.zip(start).map(|(end, start)| end - start);
        operations as f64 / whole.unwrap_or_default().as_secs_f64() / 1e6
    }

    /// The share of the time that a thread waited for a processor, or ran without the others.
    fn disturbance(&self) -> f64 {
        let all = self.mean(|part| part.elapsed.as_secs_f64());
        let waited = self.mean(|part| part.waited.as_secs_f64());
        let start = self.parts.iter().map(|part| part.start).max();
        let end = self
            .parts
            .iter()
            .map(|part| part.start + part.elapsed)
            .min();
        let together = match (start, end) {
            (Some(start), Some(end)) => end.saturating_duration_since(start).as_secs_f64(),
            _ => 0.0,
        };
        (waited / all).max(1.0 - together / all)
    }
}

/// Lets the lanes take turns on so many threads.
pub fn interleave(lanes: &[Lane<'_>], threads: u64, rounds: u64, budget: Budget) -> Vec<Track> {
    let trials = lanes.iter().map(|lane| {
        let turn = move |round| Slice::calm(lane, threads, round, budget).metrics();
        Trial::new(lane.name, lane.kind, turn)
    });
    take_turns(trials, rounds)
}

/// Keeps the third of the rounds that was calmest, the same for all contenders: in which their
/// threads were least disturbed, and all together fastest. (The second shows a disturbance that the
/// statistics of the system don't: another virtual machine on the same core.)
pub fn keep_calmest(mut tracks: Vec<Track>) -> Vec<Track> {
    let mut scores = vec![0.0; tracks.first().map_or(0, |track| track.rounds.len())];
    for track in &tracks {
        let (median, nanos, disturbed) =
            (track.median(NS), track.values(NS), track.values(DISTURBED));
        for (round, score) in scores.iter_mut().enumerate() {
            *score += disturbed[round] / 100.0 + nanos[round] / median;
        }
    }
    let mut calm: Vec<_> = (0..scores.len()).collect();
    calm.sort_by(|a, b| scores[*a].total_cmp(&scores[*b]));
    calm.truncate(scores.len().div_ceil(3));
    for Track { rounds, .. } in &mut tracks {
        *rounds = calm.iter().map(|round| rounds[*round].clone()).collect();
    }
    tracks
}
