//! The benchmark harness of `tenure`: implement [`Contender`] for a lock table, and pass it to
//! [`run`]. `docs/contributors/benchmarks.md` has a complete program.
//!
//! The modules are the parts that the repository's own benchmarks are made of. A contender needs
//! none of them.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss)]
// It is published nowhere.
#![allow(missing_debug_implementations, clippy::must_use_candidate)]
// A benchmark may panic if a contender fails.
#![allow(clippy::missing_panics_doc, clippy::missing_errors_doc)]

mod attempt;
pub mod baseline;
pub mod by_id;
pub mod calls;
pub mod check;
mod contender;
pub mod cpu_time;
pub mod crowds;
pub mod hand_over;
pub mod measure;
pub mod nodes;
pub mod plan;
#[cfg(feature = "plot")]
pub mod plot;
#[cfg(feature = "plot")]
pub mod processes;
pub mod real;
#[cfg(feature = "rocksdb")]
pub mod rocksdb;
mod subjects;
pub mod table;
pub mod tpcc;
pub mod turns;
pub mod whole_path;

use std::panic;

use clap::Parser;
pub use tenure::node::Routing;
pub use tenure::{Clock, CoarseClock, Mode};

pub use attempt::{Attempt, Step};
pub use contender::Contender;
pub use nodes::{SHARDS, range_starts};

/// Checks a lock table, and then measures it beside `tenure`, as the command line says.
///
/// `new` makes an empty table, and is called many times. A table with shards should have
/// [`SHARDS`] of them, and find the shard of a key as the routing says:
///
/// | routing | the shard of a key |
/// |---|---|
/// | `Hashed` | by a hash of the key |
/// | `Caller` | the argument `shard` |
/// | `Ranges` | by a search among [`range_starts`] |
///
/// The process exits with status 1 if the table is not correct or panics, and with 2 after a bad
/// argument.
pub fn run<C: Contender>(name: &'static str, new: impl Fn(Routing) -> C) {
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
