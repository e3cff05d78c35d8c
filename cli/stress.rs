//! `tenure stress`: hammer a subject from many threads, and check everything that it says.
//!
//! ```text
//! worker.rs       the one worker, and `Way`: the calls that differ between subjects and modes
//! checker.rs      the one checker, with the arguments for exclusion, tokens and deadlines
//! tally.rs        counts and violations
//! report.rs       the figures and the verdict, as text or as JSON
//!
//! manager.rs      the subject is one manager, with or without `--mode`
//! shards.rs       `--shards`: three nodes, whose shards move, split and merge
//! remote.rs       `--server`: a lock server
//! soak.rs         `--soak`: all modes for a long time, with samples of memory and latencies
//! spike.rs        `--spike`: many leases at once and few again, and the memory that is given back
//!
//! ranges.rs       transactions over keys, positions and ranges, on a manager or on nodes
//! long_leases.rs  millions of leases that stay held
//! args.rs, memory.rs, progress.rs
//! ```
//!
//! The process makes one run. So the state that workers share is leaked, and they refer to it by
//! `&'static`, on threads and in tasks alike.

mod args;
mod checker;
mod long_leases;
mod manager;
mod memory;
mod progress;
mod ranges;
mod remote;
pub(crate) mod report;
mod shards;
mod soak;
mod spike;
mod tally;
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
/// The errors of writing to `out`, and of building or reaching the subject or the resource.
pub(crate) fn run(args: &Args, out: &mut impl Write) -> io::Result<bool> {
    if cfg!(debug_assertions) && !args.json {
        anstream::eprintln!("{DEBUG_BUILD}");
    }
    let report = match (&args.server, args.shards) {
        (Some(address), _) => remote::run(args, address),
        (_, Some(shards)) => shards::run(args, shards),
        _ if args.soak => soak::run(args),
        _ if args.spike => spike::run(args),
        _ => manager::run(args, None),
    };
    report?.print(args, out)
}
