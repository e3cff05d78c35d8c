//! Three members with a journal and a client, each a process, beside a lock in their store itself.
//! It starts the etcd and the `PostgreSQL` that it finds first in `PATH`.
//!
//! docs/users/network.md says how to run it.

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
