//! The headline figures: calls on a node as a database has it. Then everyday calls, hand-overs, cost by size and TPC-C; the
//! time of a pair by the number of shards, the move of a shard, locks that last through terms and moves, and a cluster on etcd.
//!
//! ```text
//! cargo bench -p tenure-benches --bench node                        everything
//! cargo bench -p tenure-benches --bench node -- everyday            only the tables whose name contains that
//! cargo bench -p tenure-benches --bench node -- manager auto_renew  one row of a headline table
//! cargo bench -p tenure-benches --bench node -- --test              everything once, small, unmeasured
//! ```
//!
//! The contenders take turns, and ratios are taken within a round: see [`tenure_benches::measure`].

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss)]

mod crowds;
mod everyday;
mod footprint;
mod hand_over;
mod journal;
mod lasting;
mod moves;
mod nodes;
mod pairs;
mod plan;
mod real;
mod rounds;
mod store;
mod tpcc;

use plan::Plan;

fn main() {
    lasting::run_if_child();
    let plan = Plan::from_args();
    // First, while the process has no freed memory that would hide its growth.
    let weighed = journal::weigh(&plan);
    footprint::run(&plan);
    drop(weighed);
    real::run(&plan);
    everyday::run(&plan);
    hand_over::run(&plan);
    crowds::run(&plan);
    tpcc::run(&plan);
    pairs::run(&plan);
    moves::run(&plan);
    lasting::run(&plan);
    journal::run(&plan);
    store::run(&plan);
}
