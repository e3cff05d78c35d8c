//! The ways of holding a key, with workers that wait; and the course of such a run.
//!
//! ```text
//! worker.rs        one worker: waits, and gives up
//! single.rs        one lease at a time: exclusive, shared, permits
//! sessions.rs      several leases under one TTL
//! multi.rs         several keys, all or nothing
//! lease_set.rs     the checks of several leases that end together
//! lock.rs          the checks of one lock of a transaction
//! mingled.rs       everything on the same keys: upgrades, downgrades, re-entry, terms, lost signals
//! transactions.rs  locks in all modes that are taken one by one and released together
//! ```

mod lease_set;
mod lock;
mod mingled;
mod multi;
mod sessions;
mod single;
mod transactions;
mod worker;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use rand::Rng;
use tenure::{LockManager, Prevention, Victim};

use self::mingled::MAX_DELAY;
use self::worker::{Part, WaitingWorker};
use super::args::{Args, MIXED_PARTS, Scenario, TICK};
use super::holding::Setup;
use super::key::KeyCheck;
use super::latencies::Latencies;
use super::memory::Memory;
use super::progress::{progress_bar, rate};
use super::ranges::Table;
use super::ranges::guard::Guard;
use super::report::{Measured, Report};
use super::resource;
use super::run::{judge_keys, settle, watch};
use super::state::SharedState;
use super::tally::{Tally, Violation};
use super::tasks::{self, Host, Job};
use super::watchdog::Watchdog;

/// The average rest between two visits to the manager, by all workers together. It leaves the manager's own
/// thread its share of the cores.
const REST: Duration = Duration::from_micros(100);
/// One visit in so many revokes a lease, of any holder.
const REVOKE_EVERY: u32 = 48;

/// The additions of a soak to a run.
pub(super) struct Soak<'s> {
    /// The workers record their waits here.
    pub(super) latencies: Arc<Latencies>,
    /// Called by the monitor once a tick.
    pub(super) sample: &'s mut dyn FnMut(&LockManager),
    /// Runs on a thread of its own until the run is over. The number is the seed.
    pub(super) load: fn(&SharedState, &Latencies, u64) -> Tally,
}

/// Runs the test of one way of holding keys, and meanwhile takes the samples of a soak.
///
/// # Errors
///
/// The errors of building the manager or a runtime.
pub(super) fn run(args: &Args, scenario: Scenario, soak: Option<Soak<'_>>) -> io::Result<Report> {
    let seed = args.seed.unwrap_or_else(rand::random);
    let mut builder = LockManager::builder().tick(TICK);
    if scenario == Scenario::Transactions {
        // The longest cycle has all workers in it.
        let victims = [Victim::Requester, Victim::Youngest, Victim::FewestLocks];
        builder = builder
            .deadlock_detection(args.waiting_workers() as usize)
            .deadlock_victim(victims[(seed % 3) as usize]);
        let rules = [Prevention::WaitDie, Prevention::WoundWait];
        if let Some(&rule) = rules.get((seed / 3 % 3) as usize) {
            builder = builder.deadlock_prevention(rule);
        }
    }
    let manager = builder.build().map_err(io::Error::other)?;
    let checked = resource::make(args.resource, args.unfenced, args.keys())?
        .into_iter()
        .map(KeyCheck::new)
        .collect();
    let setup = Setup::new(manager, checked, args.ttl);
    let latencies = soak.as_ref().map(|soak| Arc::clone(&soak.latencies));
    let state = Arc::new(SharedState::new(setup, args, latencies));
    let jobs = assign(args, scenario, &state, seed);
    let mut measured = Measured {
        seed,
        ..Measured::default()
    };
    let mut tally = run_workers(&state, jobs, args, soak, &mut measured)?;
    state.waiters.wakes.report(&mut tally);
    measured.grants_per_s = rate(tally.counts.grants, measured.churn);
    measured.memory_at_end = Memory::read();
    settle(&state.setup, &mut measured);
    judge_keys(&state.setup, &mut measured, &mut tally);
    find_leftovers(&state, &measured, &mut tally);
    Ok(Report::new(args, tally, &measured))
}

/// Gives every worker its part, its keys and its host.
fn assign(
    args: &Args,
    scenario: Scenario,
    state: &Arc<SharedState>,
    seed: u64,
) -> Vec<(Host, Job<Tally>)> {
    (0..args.waiting_workers())
        .map(|index| {
            // Each host gets some of the workers with the same part.
            let (number, host) = if args.soak {
                let hosts = [Host::Thread, Host::Tokio, Host::Smol];
                (index, hosts[(index / MIXED_PARTS % 3) as usize])
            } else {
                let host = match (args.asynchronous, index % 2) {
                    (false, _) => Host::Thread,
                    (true, 0) => Host::Tokio,
                    (true, _) => Host::Smol,
                };
                (index / 2, host)
            };
            let (part, keys) = part_of(scenario, args.keys(), number);
            let state = Arc::clone(state);
            let job: Job<Tally> = Box::pin(async move {
                let worker = WaitingWorker::new(&state, part, keys, host, index, seed);
                work(worker, index).await
            });
            (host, job)
        })
        .collect()
}

/// Has a worker do its part until the run is over.
async fn work(mut worker: WaitingWorker<'_>, index: u32) -> Tally {
    let state = worker.state;
    let rest = 2 * REST * state.progress.workers();
    while !state.is_stopping() {
        match worker.part {
            part @ (Part::Exclusive | Part::Shared | Part::Semaphore) => {
                single::visit(&mut worker, part).await;
            }
            Part::Sessions => sessions::visit(&mut worker).await,
            Part::Multi => multi::visit(&mut worker).await,
            Part::Mingled => mingled::visit(&mut worker).await,
            Part::Transactions => transactions::visit(&mut worker).await,
        }
        if worker.rng.random_ratio(1, REVOKE_EVERY) {
            let key = worker.pick();
            state.setup.revoke(key, &mut worker.tally);
        }
        state.progress.publish(index, &worker.tally);
        worker.sleep_up_to(rest).await;
        while state.is_quiet() && !state.is_stopping() {
            worker.host.sleep(TICK).await;
        }
    }
    worker.tally
}

/// The part and the keys of the worker with that number.
fn part_of(scenario: Scenario, keys: u32, number: u32) -> (Part, Range<u32>) {
    let part = match scenario {
        Scenario::Exclusive => Part::Exclusive,
        Scenario::Shared => Part::Shared,
        Scenario::Semaphore => Part::Semaphore,
        Scenario::Sessions => Part::Sessions,
        Scenario::Multi => Part::Multi,
        Scenario::Transactions => Part::Transactions,
        Scenario::Mixed => {
            let parts = [
                Part::Exclusive,
                Part::Shared,
                Part::Semaphore,
                Part::Sessions,
                Part::Multi,
                Part::Mingled,
            ];
            let number = number % MIXED_PARTS;
            let bound = |number| keys * number / MIXED_PARTS;
            return (parts[number as usize], bound(number)..bound(number + 1));
        }
    };
    (part, 0..keys)
}

/// Runs the workers with the watchdog, and this thread watching them, up to the last one's end.
fn run_workers(
    state: &Arc<SharedState>,
    jobs: Vec<(Host, Job<Tally>)>,
    args: &Args,
    mut soak: Option<Soak<'_>>,
    measured: &mut Measured,
) -> io::Result<Tally> {
    let seed = measured.seed;
    let bar = progress_bar(args);
    let done = AtomicBool::new(false);
    let mut tally = Tally::new();
    let begin = Instant::now();
    let endings = thread::scope(|scope| {
        let workers = scope.spawn(|| tasks::run_all(jobs, args.threads));
        let watchdog = scope.spawn(|| Watchdog::new(state, seed).run(&done));
        let load = soak.as_ref().map(|soak| {
            let (load, latencies) = (soak.load, Arc::clone(&soak.latencies));
            scope.spawn(move || load(state, &latencies, seed))
        });
        let ranges = (args.mode == Some(Scenario::Transactions)).then(|| {
            let guard = |owner| Guard::new(&state.setup.manager, owner, args.ttl);
            let is_over = || state.is_stopping();
            scope.spawn(move || Table::new(args).run(seed, guard, &is_over))
        });
        let (setup, time) = (&state.setup, Duration::from_secs(args.seconds()));
        let sample = || {
            if let Some(soak) = &mut soak {
                (soak.sample)(&setup.manager);
            }
        };
        watch(setup, &state.progress, begin, time, &bar, measured, sample);
        state.stop();
        measured.churn = begin.elapsed();
        bar.set_message("serving the last waiters");
        let endings = workers.join();
        for load in load.into_iter().chain(ranges) {
            tally.merge(load.join().unwrap_or_else(|_| Tally::panicked()));
        }
        done.store(true, Relaxed);
        let watched = watchdog.join();
        tally.merge(watched.unwrap_or_else(|_| Tally::panicked()));
        endings
    });
    bar.finish_and_clear();
    for ending in endings.unwrap_or_else(|_| Ok(vec![Err(Box::new(()))]))? {
        tally.merge(ending.unwrap_or_else(|_| Tally::panicked()));
    }
    Ok(tally)
}

/// Looks for leases and waiters without an owner, now that all workers have ended and every TTL has passed.
fn find_leftovers(state: &SharedState, measured: &Measured, tally: &mut Tally) {
    let manager = &state.setup.manager;
    let waiting = manager.waiting() as u64;
    for what in [("leases", measured.leaked_leases), ("waiters", waiting)] {
        for _ in 0..what.1 {
            tally.violate(Violation::Ghost, || {
                format!("{} {} are left", what.1, what.0)
            });
        }
    }
    thread::sleep(2 * MAX_DELAY);
    for key in 0..state.histories.len() as u32 {
        let lease = manager.try_acquire(key, state.owner(), state.setup.ttl);
        if let Err(error) = lease.map(drop) {
            tally.violate(Violation::Ghost, || {
                format!("key {key} is not free in the end: {error}")
            });
        }
    }
}
