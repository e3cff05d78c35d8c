//! `--spike`: many leases at once and then few, twice; how much memory is given back, and how much
//! stays.
//!
//! Expected are:
//!
//! - *Buckets* follow the number of leases, in both directions.
//! - *Cells* stay: they keep their addresses, because any thread may read any cell that was ever in
//!   use (`Stats::cells` explains it). So the second spike, of as many leases, must use no more
//!   than the first.
//! - *A thread* keeps the array of buckets that it saw last, until it uses the manager again,
//!   trims, or ends. So the threads here stay, and memory is read while they are idle, and again
//!   when they have trimmed.
//!
//! Checked: every grant succeeds, with a token above the key's last one, and so does every release;
//! the number of leases is right; the buckets are given back; and the allocated memory is the same
//! after both spikes, and no more than at the start but for the cells. *Resident* memory is
//! reported and not judged, since the allocator decides how much of the freed memory it gives back
//! to the system.

mod report;

use std::io;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use tenure::LockManager;

use self::report::Stage;
use super::args::{Args, SPIKE_REST, TICK};
use super::long_leases::LongLeases;
use super::memory::Memory;
use super::progress::progress_bar;
use super::report::Report;
use super::tally::Tally;

/// The time that the table may take to find its size while no thread uses the manager.
const SETTLE: Duration = Duration::from_secs(60);
/// The table has found its size if that has not changed for so long.
const STABLE_FOR: Duration = Duration::from_millis(200);

/// The phases of the threads, one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Acquire all keys.
    Up,
    /// Release all but a few.
    Down,
    /// Give back the memory that the thread keeps.
    Trim,
}

const PHASES: [(Phase, &str); 6] = [
    (Phase::Up, "first spike"),
    (Phase::Down, "after it"),
    (Phase::Trim, "threads have trimmed"),
    (Phase::Up, "second spike"),
    (Phase::Down, "after it"),
    (Phase::Trim, "threads have trimmed"),
];

/// Runs the test.
///
/// # Errors
///
/// The errors of building the manager.
pub(super) fn run(args: &Args) -> io::Result<Report> {
    let manager = &LockManager::builder()
        .tick(TICK)
        .introspection(args.introspection)
        .build()
        .map_err(io::Error::other)?;
    let bar = progress_bar(args);
    bar.set_length(args.keys().into());
    // All of this is allocated before memory is first read.
    let leases = &LongLeases::new(manager, args.keys(), args.threads);
    let tallies: Vec<_> = (0..args.threads).map(|_| Tally::new()).collect();
    let mut all = Tally::new();
    // For all threads, and the one that reads memory.
    let turn = &Barrier::new(args.threads as usize + 1);
    let work = move |index, mut tally: Tally| {
        for (phase, _) in PHASES {
            turn.wait();
            match phase {
                Phase::Up => tally = leases.fill(index, tally),
                Phase::Down => tally = leases.drain(index, SPIKE_REST, tally),
                Phase::Trim => manager.trim(),
            }
            turn.wait();
        }
        tally
    };
    let mut stages = vec![stage(manager, "start", Instant::now())];
    thread::scope(|scope| {
        let spawn = |(index, tally)| scope.spawn(move || work(index, tally));
        let threads: Vec<_> = (0..).zip(tallies).map(spawn).collect();
        for (phase, name) in PHASES {
            let begun = Instant::now();
            turn.wait();
            let aim = if phase == Phase::Up {
                args.keys()
            } else {
                SPIKE_REST
            };
            show_progress(manager, aim as usize, name, &bar);
            turn.wait();
            settle(manager);
            stages.push(stage(manager, name, begun));
        }
        for thread in threads {
            all.merge(thread.join());
        }
    });
    bar.finish_and_clear();
    Ok(report::of(args, &stages, all))
}

/// Updates the progress bar until so many leases are held.
fn show_progress(manager: &LockManager, aim: usize, name: &str, bar: &ProgressBar) {
    let mut last = usize::MAX;
    let mut changed = Instant::now();
    // After a refused grant, the number never comes. The violation is recorded elsewhere.
    while last != aim && changed.elapsed() < STABLE_FOR * 10 {
        thread::sleep(Duration::from_millis(20));
        let leases = manager.len();
        if leases != last {
            last = leases;
            changed = Instant::now();
        }
        bar.set_position(leases as u64);
        bar.set_message(format!("{name}: {leases} leases out"));
    }
}

/// Waits until the table has its size.
fn settle(manager: &LockManager) {
    let begun = Instant::now();
    let mut last = 0;
    let mut changed = begun;
    while begun.elapsed() < SETTLE {
        let stats = manager.stats();
        if stats.resizing || stats.buckets != last {
            last = stats.buckets;
            changed = Instant::now();
        } else if changed.elapsed() > STABLE_FOR {
            return;
        }
        thread::sleep(TICK);
    }
}

fn stage(manager: &LockManager, name: &'static str, begun: Instant) -> Stage {
    let stats = manager.stats();
    Stage {
        name,
        seconds: begun.elapsed().as_secs_f64(),
        leases: stats.leases as u64,
        resident_bytes: Memory::read().map(|memory| memory.resident),
        heap_bytes: Memory::allocated(),
        manager_bytes: stats.memory_bytes as u64,
        buckets: stats.buckets as u64,
        cells: stats.cells as u64,
        wheel_bytes: stats.wheel_bytes as u64,
        names: stats.names as u64,
    }
}
