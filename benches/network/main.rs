//! Three members and a client, each a process: a cluster beside a lock in its store itself, and a
//! group beside three etcd nodes and a Redis.
//! docs/contributors/benchmarks.md says how to run it.
//!
//! It starts the etcd and the PostgreSQL that it finds first in `PATH`: one server of each, on
//! loopback. All servers sync each write to the disk. The nodes have a secret, and the default
//! options.
//!
//! | tables | measure |
//! |---|---|
//! | `pairs` | tasks that lock and free keys, beside the same in the store |
//! | `renewals` | failed calls and lost leases of 32 and 320 clients, also amid restarts |
//! | `failovers` | the longest time without a grant of any key, for each fault of a member |
//! | `three etcd nodes` | the same for locks in etcd itself |
//! | `group` | the pairs and failovers of a group, and its times with many locks |
//! | `lists` | one page of an operator's list |
//! | `holding` | the memory of held leases, and the CPU time that they take at rest |
//!
//! CPU time, context switches and memory are read from `/proc`. Without that they are not a number.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss)]

mod contenders;
mod etcd_failovers;
mod etcd_nodes;
mod failovers;
mod group_members;
mod groups;
mod holding;
mod lists;
mod members;
mod pairs;
mod renewals;
mod stores;
mod usage;

use std::cell::LazyCell;

use clap::Parser;
use tenure_harness::plan::Plan;

use self::stores::Server;

fn runtime() -> tokio::runtime::Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all().build().expect("a runtime")
}

fn main() {
    members::run_if_child();
    holding::run_if_child();
    group_members::run_if_child();
    let plan = Plan::parse().of_bench();
    let runtime = runtime();
    for store in stores::NAMES {
        let server = LazyCell::new(|| Server::start(store));
        let server = || &*server;
        pairs::run(&plan, store, &runtime, &server);
        let renewals = format!("{store}: renewals");
        if plan.wants(&renewals) {
            renewals::run(&plan, &renewals, &runtime, server());
        }
        failovers::run(&plan, store, &runtime, &server);
        lists::run(&plan, store, &runtime, &server);
        // Last, since it leaves the store much to clean up.
        holding::run(&plan, store, &server);
    }
    groups::run(&plan, &runtime);
    etcd_failovers::run(&plan, &runtime);
    plan.finish();
}
