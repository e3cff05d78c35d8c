//! The benchmark harness of `tenure`: implement [`Contender`] for a lock table, and pass it to
//! [`run`]. `docs/contributors/benchmarks.md` has a complete program.
//!
//! It prints the tables of [`real`] and [`tpcc`]. With `--json`, each line has the names `table`
//! and `row`. It also has either `figures`, with a number for each column, or `skipped`, with the
//! reason. The other modules are parts of the repository's own benchmarks.
//!
//! # The checks of a table
//!
//! - A held key is refused, also to its own owner and between two threads.
//! - A release frees its key and no other, and tokens rise.
//! - A lease lasts for its TTL, and a renewal only prolongs it. An expired lease neither renews nor
//!   frees the next holder's key. A table without expiry gets a note instead.
//! - `transaction` locks no row that is held, and leaves no row locked.
//! - During TPC-C, a counter for each row shows whether the locks exclude each other.
//!
//! Passing is no proof. Races are found only by chance, and the modes of the locks in `transaction`
//! are not checked. A call that takes 30 s counts as a fault.
//!
//! # A fair comparison
//!
//! All contenders get the same keys, and are called without dynamic dispatch. They take turns of a
//! few milliseconds in one process, and each round starts with another one. For short operations,
//! time spent waiting for a processor is subtracted, and only the calmest third of the rounds
//! counts. The rest is up to you:
//!
//! - Build with `--release`, and run on an idle machine with at least two processors.
//! - Compare within a row. Other load changes the times much more than the ratios.
//! - Say what your table leaves out. Each lease of `tenure` has an owner, a token and a deadline.
//!   It expires by a timer, can have waiters, and moves with its shard.
//! - Mind the clock. `Instant::now` can cost as much as an acquisition and its release. `tenure`
//!   and the baselines read [`CoarseClock`].
//! - Follow the routing if your table has shards. A search among ranges costs more than a hash.
//! - Report the hardware, the command, and the rows that were skipped.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss)]
// It is published nowhere.
#![allow(missing_debug_implementations, clippy::must_use_candidate)]
// A benchmark may panic if a contender fails.
#![allow(clippy::missing_panics_doc, clippy::missing_errors_doc)]

#[cfg(feature = "node")]
mod attempt;
#[cfg(feature = "node")]
pub mod baseline;
#[cfg(feature = "node")]
pub mod calls;
#[cfg(feature = "node")]
pub mod check;
#[cfg(feature = "node")]
mod contender;
pub mod cpu_time;
#[cfg(feature = "node")]
pub mod crowds;
#[cfg(feature = "node")]
pub mod hand_over;
pub mod measure;
#[cfg(feature = "node")]
pub mod nodes;
pub mod plan;
#[cfg(feature = "plot")]
pub mod plot;
#[cfg(feature = "plot")]
pub mod processes;
#[cfg(feature = "node")]
pub mod real;
#[cfg(feature = "rocksdb")]
pub mod rocksdb;
#[cfg(feature = "node")]
mod subjects;
pub mod table;
#[cfg(feature = "node")]
pub mod tpcc;
pub mod turns;
#[cfg(feature = "node")]
pub mod whole_path;

pub use tenure::{Clock, CoarseClock, Mode};
#[cfg(feature = "node")]
pub use {
    attempt::{Attempt, Step},
    contender::Contender,
    nodes::{SHARDS, range_starts},
    tenure::node::Routing,
};

/// Checks a lock table, and then measures it beside `tenure`, as the command line says.
///
/// `new` makes an empty table, and is called many times. A table with shards should have
/// [`SHARDS`] of them, and find the shard of a key as the routing says:
///
/// | routing | the shard of a key |
/// |---|---|
/// | `Hashed` | by a hash of the key |
/// | `Caller` | the argument `shard` |
/// | `Ranges` | `starts.partition_point(\|start\| start.as_slice() <= key)` |
///
/// `starts` is the result of [`range_starts`]. TPC-C always routes by hash. Match a routing as
/// `Routing::Caller { .. }`, with a `_` arm for the others.
///
/// The process exits with status 1 if the table is not correct or panics, and with 2 after a bad
/// argument.
#[cfg(feature = "node")]
pub fn run<C: Contender>(name: &'static str, new: impl Fn(Routing) -> C) {
    use std::panic;

    use clap::Parser;

    let plan = plan::Plan::parse();
    if cfg!(debug_assertions) && !plan.test && !plan.list {
        eprintln!("warning: this is a debug build, so the figures mean nothing: add `--release`");
    }
    // A task that panics may keep its locks, which would look like a deadlock.
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        print(info);
        plan::fail(format!("the run of {name} has ended in that panic"));
    }));
    real::run(&plan, name, &new);
    let entrant = || vec![tpcc::Entrant::new(name, new(tpcc::ROUTING))];
    tpcc::run(&plan, entrant);
    plan.finish();
}
