//! The headline figures: calls on a node as a database has it. Then everyday calls, hand-overs,
//! cost by size and TPC-C; the time of a pair by the number of shards, the move of a shard, locks
//! that last through terms and moves, and a cluster on etcd.
//!
//! docs/contributors/benchmarks.md says how to run it.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss)]

mod by_id;
mod crowds;
mod everyday;
mod footprint;
mod hand_over;
mod journal;
mod lasting;
mod moves;
mod pairs;
mod reservations;
mod store;
mod whole_path;

use std::path::PathBuf;

use clap::Parser;
use tenure_harness::plan::{Plan, fail};
use tenure_harness::{plot, real, tpcc};

/// Measures a node of tenure beside its baselines, in one process and in turns.
#[derive(Parser)]
struct Options {
    #[command(flatten)]
    plan: Plan,

    /// How often a member joins, and a node hands over many shards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    runs: Option<u64>,

    /// Draw the tables "real node" into that SVG file; Cargo runs benchmarks in benches/
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

fn main() {
    lasting::run_if_child();
    let options = Options::parse();
    let plan = options.plan.of_bench();
    // First, while the process has no freed memory that would hide its growth.
    let weighed = journal::weigh(&plan);
    footprint::run(&plan);
    let sustained = by_id::sustain(&plan);
    drop((weighed, sustained));
    let panels = real::run_baseline(&plan);
    if let Some(path) = options.plot.filter(|_| !panels.is_empty())
        && let Err(error) = plot::write(&path, "the baseline's time over that of tenure", &panels)
    {
        fail(format!("{} can't be written: {error}", path.display()));
    }
    whole_path::run(&plan);
    by_id::run(&plan);
    everyday::run(&plan);
    hand_over::run(&plan);
    crowds::run(&plan);
    tpcc::run(&plan, Vec::new);
    pairs::run(&plan);
    reservations::run(&plan);
    moves::run(&plan);
    lasting::run(&plan, options.runs);
    journal::run(&plan);
    store::run(&plan);
    plan.finish();
}
