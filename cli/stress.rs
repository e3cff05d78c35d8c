//! `tenure stress`: hammer one manager from many threads, and check everything it says.
//!
//! ```text
//! args.rs         options and their limits
//! run.rs          the phases of a run: fill, churn, drain; the monitor
//! progress.rs     the progress bar
//! worker.rs       one thread of the churn: acquires, works, pauses, crashes
//! holding.rs      one lease in a worker's hands: every answer about it is checked here
//! key.rs          the words that all threads share about one key, and that the checks compare
//! resource.rs     the numbers that the keys protect: in memory, or rows of an SQLite database
//! long_leases.rs  the long leases under the churn, for large `--keys`
//! tally.rs        the counts of one worker, and the violations that it saw
//! report.rs       the figures at the end, as a table or as JSON
//! lateness.rs     whether the manager acted on expiries in time, second by second
//! schedule.rs     the time for which the manager's driver waited for a CPU
//! memory.rs       resident memory, where the system tells it
//! remote.rs       `--server`: the clients of a lock server
//! shards/         `--shards`: several nodes, whose shards move, split and merge
//! spike.rs        `--spike`: many leases at once and few again, and how much memory is given back
//! ```
//!
//! And with `--mode`, where workers wait:
//!
//! ```text
//! modes/          the ways of holding a key, and how a run of one goes
//! tasks.rs        where workers run: threads, or tasks of two runtimes
//! state.rs        the state that these workers share
//! waiting.rs      one wait, with a waker that counts
//! waiters.rs      the list of waiters
//! watchdog.rs     cancels many waits at once, and finds lost wake-ups
//! ranges.rs       transactions over keys, positions and ranges, also with `--shards`
//! queue.rs        tickets, which tell the order of arrival
//! lock_modes.rs   which modes go together, written out by hand
//! occupancy.rs    which leases of a key were live at the same time
//! latencies.rs    histograms of latencies by operation, for a soak
//! soak/           `--soak`: all modes for a long time, with samples of memory and latencies
//! ```
//!
//! Every check holds under real time, where any thread may be stopped between any two instructions. A worker reads the
//! clocks and the shared words before and after a call, and claims only what follows from these readings. The arguments
//! stand beside the checks, in `key.rs`, `holding.rs`, `occupancy.rs`, `queue.rs` and `watchdog.rs`.

mod args;
mod holding;
mod key;
mod latencies;
mod lateness;
mod lock_modes;
mod long_leases;
mod memory;
mod modes;
mod occupancy;
mod progress;
mod queue;
mod ranges;
mod remote;
pub(crate) mod report;
mod resource;
mod run;
mod schedule;
mod shards;
mod soak;
mod spike;
mod state;
mod tally;
mod tasks;
mod waiters;
mod waiting;
mod watchdog;
mod worker;

use std::io::{self, Write};

pub(crate) use args::Args;

/// A warning on standard error. `--json` is for programs, and leaves standard error empty.
const DEBUG_BUILD: &str = "\
warning: this is a debug build, so its figures of speed and latency mean nothing. The checks count. For the figures, run
  cargo run --release --features cli -- stress";

/// Runs the stress test and prints its report; `Ok(true)` if nothing was violated.
///
/// # Errors
///
/// The errors of writing to `out`, and of building the manager or the resource.
pub(crate) fn run(args: &Args, out: &mut impl Write) -> io::Result<bool> {
    if cfg!(debug_assertions) && !args.json {
        anstream::eprintln!("{DEBUG_BUILD}");
    }
    if let Some(address) = &args.server {
        return remote::run(args, address, out);
    }
    if let Some(shards) = args.shards {
        return shards::run(args, shards, out);
    }
    if args.soak {
        return soak::run(args, out);
    }
    if args.spike {
        return spike::run(args, out);
    }
    let report = match args.mode {
        None => run::run(args)?,
        Some(scenario) => modes::run(args, scenario, None)?,
    };
    if args.json {
        serde_json::to_writer(&mut *out, &report)?;
        writeln!(out)?;
    } else {
        report.print(out)?;
    }
    Ok(report.passed)
}
