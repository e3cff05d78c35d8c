//! A run on one manager: fill (with a large `--keys`), churn, drain, and the accounts at the end.
//!
//! ```text
//! subject.rs      the manager, its clock, and the state that its workers share
//! lease.rs        the way of one lease at a time: tried or waited for, in any mode
//! lease_set.rs    the way of several leases that end together: sessions, `acquire_all`
//! transaction.rs  the way of locks in all modes, with savepoints
//! ranges.rs       the calls of `../ranges.rs` on one manager
//!
//! waiting.rs      the waits of a worker, which it often gives up (I7)
//! wait.rs         one wait, with a waker that counts
//! queue.rs        tickets, which tell the order of arrival
//! waiters.rs      the list of waiters
//! watchdog.rs     cancels many waits at once, and finds lost wake-ups
//!
//! lateness.rs     whether the manager acted on expiries in time (I8)
//! schedule.rs     the time for which the manager's driver waited for a CPU
//! latencies.rs    histograms of latencies by operation, for a soak
//! figures.rs      the measurements of a run, and its report
//! ```

mod figures;
pub(super) mod latencies;
mod lateness;
mod lease;
mod lease_set;
mod queue;
mod ranges;
mod schedule;
pub(super) mod subject;
mod transaction;
mod wait;
mod waiters;
mod waiting;
mod watchdog;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use self::figures::Figures;
use self::latencies::Kind;
use self::lease::{Leases, MAX_DELAY};
use self::lease_set::LeaseSets;
use self::ranges::Guard;
use self::subject::Subject;
use self::transaction::Transactions;
use self::waiting::Part;
use self::watchdog::Watchdog;
use super::args::{self, Args, MIXED_PARTS, Scenario, TICK};
use super::checker::{self, resource};
use super::long_leases::LongLeases;
use super::memory::Memory;
use super::progress::{progress_bar, rate};
use super::ranges::Table;
use super::report::Report;
use super::tally::{Tally, Violation};
use super::worker::Worker;
use super::worker::hosts::{self, Host, Job};

/// The time between two updates of the progress bar.
const UPDATE: Duration = Duration::from_millis(100);
/// The time that a resize may take while no thread uses the manager.
const RESIZE: Duration = Duration::from_secs(60);
/// The time after which leases count as leaked that are still there past their TTL.
const SETTLE: Duration = Duration::from_secs(10);
/// The churn lasts at least so long, even if filling took all of `--seconds`.
const MIN_CHURN: Duration = Duration::from_secs(2);

/// The additions of a soak to a run.
pub(super) struct Soak<'s> {
    /// Called once a tick.
    pub(super) sample: &'s mut dyn FnMut(&Subject),
    /// Runs on a thread of its own until the run is over.
    pub(super) load: fn(&'static Subject) -> Tally,
}

/// Runs the test.
///
/// # Errors
///
/// The errors of building the manager or the resource.
pub(super) fn run(args: &Args, soak: Option<Soak<'_>>) -> io::Result<Report> {
    let fenced = !args.unfenced;
    let keys = args.checked_keys();
    let directory;
    let resources = match args.resource {
        args::Kind::Memory => resource::in_memory(fenced, keys),
        args::Kind::Sqlite => {
            directory = tempfile::TempDir::with_prefix("tenure-stress-")?;
            resource::in_sqlite(fenced, keys, directory.path())?
        }
    };
    let mut run = Run {
        args,
        subject: Subject::new(args, resources)?,
        bar: progress_bar(args),
        figures: Figures::default(),
        tally: Tally::new(),
    };
    let mut time = Duration::from_secs(args.seconds());
    if let Some(long_leases) = &run.subject.long_leases {
        run.fill(long_leases);
        time = time.saturating_sub(run.figures.fill).max(MIN_CHURN);
    }
    let subject = run.subject;
    let done = Arc::new(AtomicBool::new(false));
    let waits = args.scenario().is_some();
    let is_done = Arc::clone(&done);
    let watchdog = thread::spawn(move || Watchdog::new(subject).run(waits, &is_done));
    run.churn(time, soak);
    if let Some(long_leases) = &subject.long_leases {
        run.in_parallel("draining", move |index| {
            long_leases.drain(index, keys, Tally::new())
        });
    }
    done.store(true, Relaxed);
    run.tally.merge(watchdog.join());
    run.settle();
    run.bar.finish_and_clear();
    Ok(run.figures.report(args, subject.control.seed, run.tally))
}

struct Run<'r> {
    args: &'r Args,
    subject: &'static Subject,
    bar: ProgressBar,
    figures: Figures,
    tally: Tally,
}

impl Run<'_> {
    /// Acquires every key, measures memory at rest, and releases the keys of the churn.
    fn fill(&mut self, long_leases: &'static LongLeases) {
        let manager = &self.subject.manager;
        self.figures.memory_before = Memory::read();
        let begun = Instant::now();
        self.in_parallel("filling", |index| long_leases.fill(index, Tally::new()));
        self.figures.fill = begun.elapsed();
        self.figures.peak_leases = manager.len() as u64;
        self.bar.set_message("measuring memory at rest");
        let waited = Instant::now();
        while manager.stats().resizing && waited.elapsed() < RESIZE {
            thread::sleep(TICK);
        }
        // The thread that finished the resize may still be freeing the old table.
        thread::sleep(UPDATE);
        let stats = manager.stats();
        self.figures.manager_bytes = Some(stats.memory_bytes as u64);
        self.figures.memory_at_rest = Memory::read().filter(|_| !stats.resizing);
        for key in self.subject.keys {
            key.set_highest(long_leases.release(key.number, &mut self.tally));
        }
    }

    /// Runs `work` once for each of `--threads`.
    fn in_parallel(&mut self, doing: &str, work: impl Fn(u32) -> Tally + Copy + Send + 'static) {
        let jobs = (0..self.args.threads).map(|index| hosts::job(async move { work(index) }));
        let threads = hosts::start(jobs.collect(), 1);
        let bar = &self.bar;
        while !threads.is_finished() {
            let leases = self.subject.manager.len();
            bar.set_message(format!("{doing}: {leases} leases out"));
            thread::sleep(10 * TICK);
        }
        self.tally.merge(threads.join());
    }

    /// The main part: all workers at work, and this thread watching them.
    fn churn(&mut self, time: Duration, mut soak: Option<Soak<'_>>) {
        let subject = self.subject;
        let mut jobs = jobs(self.args, self.subject);
        if let Some(Soak { load, .. }) = soak {
            jobs.push(hosts::job(async move { load(subject) }));
        }
        let begun = Instant::now();
        let workers = hosts::start(jobs, self.args.threads);
        let mut last = (begun, 0);
        while begun.elapsed() < time {
            subject.sample_lateness();
            if let Some(soak) = &mut soak {
                (soak.sample)(subject);
            }
            if last.0.elapsed() >= UPDATE {
                last = self.show_progress(begun.elapsed(), last);
            }
        }
        subject.control.stop();
        self.figures.churn = begun.elapsed();
        self.bar.set_message("ending the last leases");
        self.tally.merge(workers.join());
    }

    /// Takes the time and the number of grants at the last update, and returns those of this one.
    fn show_progress(&mut self, elapsed: Duration, last: (Instant, u64)) -> (Instant, u64) {
        let now = Instant::now();
        let grants = self.subject.control.grants.load(Relaxed);
        let rate = rate(grants - last.1, now - last.0);
        let manager = &self.subject.manager;
        let leases = manager.len() as u64;
        let expired = manager.stats().expired;
        self.figures.peak_leases = self.figures.peak_leases.max(leases);
        self.bar.set_position(elapsed.as_millis() as u64);
        self.bar.set_message(format!(
            "{} s, {rate} grants/s, {leases} leases out, {expired} expired",
            elapsed.as_secs()
        ));
        (now, grants)
    }

    /// Waits until every TTL has passed, and checks that nothing is left.
    fn settle(&mut self) {
        let subject = self.subject;
        let tally = &mut self.tally;
        let figures = &mut self.figures;
        let manager = &subject.manager;
        let ttl = subject.control.ttl;
        figures.memory_at_end = Memory::read();
        let waited = Instant::now();
        while !manager.is_empty() && waited.elapsed() < ttl + SETTLE {
            subject.sample_lateness();
        }
        subject.sample_lateness();
        let leases = manager.len().max(manager.iter().count()) as u64;
        tally.violate_times(leases, Violation::Leak, "leases are left");
        let waiters = manager.waiting() as u64;
        tally.violate_times(waiters, Violation::Ghost, "waiters are left");
        let stats = manager.stats();
        figures.granted = stats.granted;
        figures.expiries = stats.expired;
        figures.revocations = stats.revoked;
        figures.max_expiry_lag = stats.max_expiry_lag;
        (figures.timer_lag, figures.late) = subject.lateness.end(stats.max_expiry_lag);
        subject.waiters.wakes.report(tally);
        checker::count_lost_writes(subject.keys, tally);
        thread::sleep(2 * MAX_DELAY);
        for key in subject.keys {
            if let Err(error) = manager.try_acquire(key.number, subject.owner(), ttl) {
                tally.violate(Violation::Ghost, format!("{key} in the end: {error}"));
            }
        }
    }
}

/// Gives every worker its host, its way and its keys.
fn jobs(args: &Args, subject: &'static Subject) -> Vec<Job> {
    let job = |index| -> Job {
        // Each host gets some of the workers with the same part.
        let (number, host) = match (args.soak, args.asynchronous) {
            (true, _) => {
                let hosts = [Host::Thread, Host::Tokio, Host::Smol];
                (index, hosts[(index / MIXED_PARTS % 3) as usize])
            }
            (_, true) => (index / 2, [Host::Tokio, Host::Smol][(index % 2) as usize]),
            _ => (index / 2, Host::Thread),
        };
        let mut worker = Worker::new(subject.control, index);
        worker.host = host;
        let part = Part::new(args, subject, number);
        match part.kind {
            Some(Kind::Sessions | Kind::Multi) => (host, Box::pin(worker.run(LeaseSets(part)))),
            Some(kind) => (host, Box::pin(worker.run(Leases::new(args, part, kind)))),
            None => (host, Box::pin(worker.run(Transactions(part)))),
        }
    };
    let mut jobs: Vec<_> = (0..subject.workers).map(job).collect();
    if args.mode == Some(Scenario::Transactions) {
        let guard = |owner| Guard::new(&subject.manager, owner, args.ttl);
        jobs.extend(Table::new(args, subject).jobs(subject.control, subject.workers, guard));
    }
    jobs
}
