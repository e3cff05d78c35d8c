//! The phases of a run: fill (if there are long leases), churn, drain; and the monitor beside them.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use tenure::LockManager;

use super::args::{Args, TICK, WorkerConfig};
use super::holding::Setup;
use super::key::KeyCheck;
use super::long_leases::LongLeases;
use super::memory::Memory;
use super::progress::{Progress, progress_bar, rate};
use super::report::{Measured, Report};
use super::resource;
use super::tally::{Tally, Violation};
use super::worker::Worker;

/// The length of a sleep of the monitor: the same as the shortest sleep of the manager's driver.
const BEAT: Duration = TICK;
/// Beats between two updates of the progress bar.
const BEATS_PER_UPDATE: u32 = 100;
/// The time that a resize may take while no thread uses the manager.
const RESIZE: Duration = Duration::from_secs(60);
/// The time after which leases count as leaked that are still there past their TTL.
const SETTLE: Duration = Duration::from_secs(10);
/// The churn lasts at least so long, even if filling took all of `--seconds`.
const MIN_CHURN: Duration = Duration::from_secs(2);

/// Runs the whole test.
///
/// # Errors
///
/// The errors of building the manager or the resource.
pub(super) fn run(args: &Args) -> io::Result<Report> {
    let seed = args.seed.unwrap_or_else(rand::random);
    let manager = LockManager::builder()
        .tick(TICK)
        .build()
        .map_err(io::Error::other)?;
    let checked = resource::make(args.resource, args.unfenced, args.checked_keys())?
        .into_iter()
        .map(KeyCheck::new)
        .collect();
    let setup = Setup::new(manager, checked, args.ttl);
    let long_leases = args.fills().then(|| {
        // The leases must outlive the run, however slowly the machine fills the table.
        let ttl = Duration::from_secs(3600 + 10 * args.seconds());
        LongLeases::new(&setup.manager, args.keys(), args.checked_keys(), ttl)
    });
    let mut measured = Measured {
        seed,
        ..Measured::default()
    };
    let mut tally = Tally::new();
    let bar = progress_bar(args);
    let configs: Vec<WorkerConfig> = (0..args.threads)
        .map(|index| WorkerConfig {
            index,
            workers: args.threads,
            seed,
            pause: args.pause(),
            batch: args.resource.batch(),
        })
        .collect();

    if let Some(long_leases) = &long_leases {
        fill(
            &setup,
            long_leases,
            &configs,
            &bar,
            &mut measured,
            &mut tally,
        );
    }
    let time = Duration::from_secs(args.seconds());
    let left = if long_leases.is_some() {
        time.saturating_sub(measured.fill).max(MIN_CHURN)
    } else {
        time
    };
    sampled(&setup, || {
        churn(
            &setup,
            long_leases.as_ref(),
            &configs,
            left,
            &bar,
            &mut measured,
            &mut tally,
        );
        measured.grants_per_s = rate(tally.counts.grants, measured.fill + measured.churn);
        if let Some(long_leases) = &long_leases {
            bar.set_message("releasing everything");
            let progress = Progress::new(args.threads);
            for part in in_parallel(&configs, |config| long_leases.drain(config, &progress)) {
                tally.merge(part);
            }
        }
    });
    measured.memory_at_end = Memory::read();
    settle(&setup, &mut measured);
    judge_keys(&setup, &mut measured, &mut tally);
    bar.finish_and_clear();
    Ok(Report::new(args, tally, &measured))
}

/// Does that work beside a thread that records the delays of the machine, since leases expire meanwhile.
fn sampled(setup: &Setup, work: impl FnOnce()) {
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Relaxed) {
                setup.sample_lateness();
            }
        });
        work();
        over.store(true, Relaxed);
    });
}

/// Acquires every key, measures memory at rest, and releases the keys of the churn.
fn fill(
    setup: &Setup,
    long_leases: &LongLeases,
    configs: &[WorkerConfig],
    bar: &ProgressBar,
    measured: &mut Measured,
    tally: &mut Tally,
) {
    measured.memory_before = Memory::read();
    let begin = Instant::now();
    let progress = Progress::new(configs.len() as u32);
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Relaxed) {
                let leases = setup.manager.len();
                let rate = rate(progress.grants(), begin.elapsed());
                bar.set_message(format!("filling: {leases} leases out, {rate} grants/s"));
                thread::sleep(BEAT * BEATS_PER_UPDATE);
            }
        });
        for part in in_parallel(configs, |config| long_leases.fill(config, &progress)) {
            tally.merge(part);
        }
        done.store(true, Relaxed);
    });
    measured.fill = begin.elapsed();
    measured.peak_leases = setup.manager.len() as u64;
    bar.set_message("measuring memory at rest");
    let waited = Instant::now();
    while setup.manager.stats().resizing && waited.elapsed() < RESIZE {
        thread::sleep(BEAT);
    }
    // The thread that finished the resize may still be freeing the old table.
    thread::sleep(BEAT * BEATS_PER_UPDATE);
    let stats = setup.manager.stats();
    measured.manager_bytes = stats.memory_bytes as u64;
    if !stats.resizing {
        measured.memory_at_rest = Memory::read();
    }
    long_leases.hand_over(&setup.checked, tally);
}

/// The main part: all workers at work, and this thread watching them.
fn churn(
    setup: &Setup,
    long_leases: Option<&LongLeases>,
    configs: &[WorkerConfig],
    time: Duration,
    bar: &ProgressBar,
    measured: &mut Measured,
    tally: &mut Tally,
) {
    let stop = AtomicBool::new(false);
    let progress = Progress::new(configs.len() as u32);
    let begin = Instant::now();
    let parts = thread::scope(|scope| {
        let workers: Vec<_> = configs
            .iter()
            .map(|&config| {
                let (stop, progress) = (&stop, &progress);
                scope.spawn(move || Worker::new(setup, long_leases, config).run(stop, progress))
            })
            .collect();
        watch(setup, &progress, begin, time, bar, measured, || ());
        stop.store(true, Relaxed);
        measured.churn = begin.elapsed();
        workers
            .into_iter()
            .map(|worker| worker.join().unwrap_or_else(|_| Tally::panicked()))
            .collect::<Vec<_>>()
    });
    for part in parts {
        tally.merge(part);
    }
}

/// Updates the progress bar, and measures the delays of the machine: a thread that sleeps as the manager's driver does
/// wakes up late, or the driver itself waits for a CPU. No expiry can be more punctual than that. Calls
/// `each_beat` in between.
pub(super) fn watch(
    setup: &Setup,
    progress: &Progress,
    begin: Instant,
    time: Duration,
    bar: &ProgressBar,
    measured: &mut Measured,
    mut each_beat: impl FnMut(),
) {
    let seconds = time.as_secs_f64();
    let mut last = (begin, 0);
    for beat in 0_u32.. {
        let asleep = Instant::now();
        if asleep.duration_since(begin) >= time {
            break;
        }
        setup.sample_lateness();
        each_beat();
        if beat % BEATS_PER_UPDATE == 0 {
            let leases = setup.manager.len() as u64;
            measured.peak_leases = measured.peak_leases.max(leases);
            let (now, grants) = (Instant::now(), progress.grants());
            let rate = rate(grants - last.1, now - last.0);
            last = (now, grants);
            let elapsed = begin.elapsed();
            bar.set_position(elapsed.as_millis() as u64);
            let expired = setup.manager.stats().expired;
            bar.set_message(format!(
                "{:.0}/{seconds:.0} s, {rate} grants/s, {leases} leases out, {expired} expired",
                elapsed.as_secs_f64()
            ));
        }
    }
}

/// Waits until all leases have ended. Those that stay have leaked.
pub(super) fn settle(setup: &Setup, measured: &mut Measured) {
    let waited = Instant::now();
    while !setup.manager.is_empty() && waited.elapsed() < setup.ttl + SETTLE {
        setup.sample_lateness();
    }
    setup.sample_lateness();
    measured.leaked_leases = setup.manager.len().max(setup.manager.iter().count()) as u64;
    let stats = setup.manager.stats();
    measured.granted = stats.granted;
    measured.expiries = stats.expired;
    measured.revocations = stats.revoked;
    measured.max_expiry_lag = stats.max_expiry_lag;
    (measured.timer_lag, measured.late) = setup.lateness.end(stats.max_expiry_lag);
}

/// Compares each key's resource and counters with the workers' counts.
pub(super) fn judge_keys(setup: &Setup, measured: &mut Measured, tally: &mut Tally) {
    let mut kept = 0;
    for (key, check) in (0..).zip(&setup.checked) {
        match check.value() {
            Ok(value) => kept += value,
            Err(error) => tally.unexpected(key, &error),
        }
        if let Some((plain, atomic)) = check.final_miscount() {
            tally.violate(Violation::Exclusion, || {
                format!("key {key}: counted {plain} of {atomic} sections in the end")
            });
        }
    }
    measured.lost_writes = tally.counts.accepted_writes.abs_diff(kept);
}

/// Runs `work` once for each worker, each in its own thread.
fn in_parallel(
    configs: &[WorkerConfig],
    work: impl Fn(WorkerConfig) -> Tally + Sync,
) -> Vec<Tally> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = configs
            .iter()
            .map(|&config| scope.spawn(move || work(config)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Tally::panicked()))
            .collect()
    })
}
