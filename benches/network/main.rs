//! Three members with a journal and a client, each a process, beside a lock in their store itself.
//! docs/contributors/benchmarks.md says how to run it.
//!
//! It starts the etcd and the PostgreSQL that it finds first in `PATH`: one server of each, on
//! loopback. Both sync each write to the disk. The nodes have a secret, and the default options.
//!
//! In the tables `pairs`, each task locks a new key of 40 bytes and releases it. It waits until
//! each of the two is durable. The contender is the cheapest such lock in the store, without
//! waiters, modes or transactions. It has one connection to etcd, or 64 to PostgreSQL. Figures are
//! medians of 7 interleaved rounds of 2 s, after one that warms up. A ratio is the figure of
//! `tenure` over that of the store.
//!
//! The tables `renewals` count failed calls and lost leases of 32 and 320 clients.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss)]

mod contenders;
mod members;
mod pairs;
mod renewals;
mod stores;

use clap::Parser;
use tenure_harness::plan::Plan;

use self::stores::Server;

fn main() {
    members::run_if_child();
    let plan = Plan::parse().of_bench();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().build().expect("a runtime");
    for store in stores::NAMES {
        let [pairs, renewals] = ["pairs", "renewals"].map(|table| format!("{store}: {table}"));
        let wanted = [&pairs, &renewals].map(|table| plan.wants(table));
        if wanted == [false; 2] {
            continue;
        }
        let server = Server::start(store);
        if wanted[0] {
            pairs::run(&plan, &pairs, &runtime, &server);
        }
        if wanted[1] {
            renewals::run(&plan, &renewals, &runtime, &server);
        }
    }
    plan.finish();
}
