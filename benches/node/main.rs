//! A node with many shards: the time of a pair, what an idle shard takes, the move of a shard, and a cluster on etcd.
//!
//! ```text
//! cargo bench -p tenure-benches --bench node            everything
//! cargo bench -p tenure-benches --bench node -- Hashed  only the tables whose name contains that
//! cargo bench -p tenure-benches --bench node -- --test  everything once, small, unmeasured
//! ```
//!
//! The contenders take turns, and ratios are taken within a round: see [`tenure_benches::measure`].

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss)]

mod footprint;
mod moves;
mod nodes;
mod pairs;
mod peer;
mod plan;
mod store;

use plan::Plan;

fn main() {
    let plan = Plan::from_args();
    // First, while the process has no freed memory that would hide its growth.
    footprint::run(&plan);
    pairs::run(&plan);
    moves::run(&plan);
    store::run(&plan);
}
