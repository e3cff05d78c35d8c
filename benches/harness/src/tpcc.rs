//! A whole workload: the locks of TPC-C's new-order and payment transactions, on 64 tasks that wait
//! for each other.
//!
//! Every contender runs the same script, and the head of its file says what it leaves out. A
//! transaction that is aborted yields, and begins again as a new one. Its latency lasts from its
//! first attempt to its commit. After each run, the counters of the rows show whether the locks
//! excluded each other.
//!
//! The tasks run on two workers, with 4 warehouses and with 64. `tenure` hashes keys with
//! `KeyHash::Xxh3`. `aborts/1k` has the aborts for 1,000 commits. The ratio is the throughput of
//! `tenure` over that of a user's table, or else over that of the fastest other one.

#[cfg(feature = "lock-db")]
mod lock_db;
pub(crate) mod script;
mod striped;
mod terminals;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tenure::node::Routing;
use tenure::{KeyHash, LockManager};

use crate::nodes::{self, SHARDS};
use crate::plan::{Plan, fail};
use crate::subjects::RealNode;
use crate::table::{Table, Target};
use crate::turns::{Kind, Track, Trial, take_turns};
use script::Script;
pub use terminals::Entrant;
use terminals::{ABORTS, COMMITS, P99};

/// Of the node.
pub const ROUTING: Routing = Routing::Hashed { slots: SHARDS };

/// Measures `tenure`, the built-in contenders, and those that `others` makes.
pub fn run(plan: &Plan, others: impl Fn() -> Vec<Entrant>) {
    let (transactions, millis) = plan.size((128, 100), (4, 5));
    for warehouses in [4, 64] {
        let name = format!("TPC-C locks, {warehouses} warehouses");
        if !plan.wants(&name) {
            continue;
        }
        let (runtime, script) = (
            &terminals::runtime(),
            &Script::new(warehouses, transactions),
        );
        let trials = built_in().into_iter().chain(others()).map(|entrant| {
            let name = entrant.name;
            Trial::new(name, Kind::Product, move |_| {
                let metrics = (entrant.run)(script, runtime, Duration::from_millis(millis));
                metrics.unwrap_or_else(|fault| fail(format!("{name} fails at TPC-C: {fault}")))
            })
        });
        print(plan, &name, &take_turns(trials, plan.rounds(9)));
    }
}

/// The first two are `tenure`.
fn built_in() -> Vec<Entrant> {
    let locks = || LockManager::builder().key_hash(KeyHash::Xxh3);
    let node = RealNode::<false>(nodes::with_term(ROUTING, locks()));
    vec![
        Entrant::new(
            "tenure, a manager",
            locks().build().expect("valid settings"),
        ),
        Entrant::new("tenure, a node with a term", node),
        Entrant::new("striped mutexes, with a timeout", striped::Striped::new()),
        #[cfg(feature = "lock-db")]
        Entrant::new("lock-db", lock_db::LockDb::new()),
        #[cfg(feature = "rocksdb")]
        Entrant::new("RocksDB, on threads", crate::rocksdb::RocksDb::new()),
    ]
}

/// Prints medians over the rounds; of aborts the mean, since most rounds have none.
fn print(plan: &Plan, name: &str, tracks: &[Track]) {
    let mut table = Table::new(plan, name, &[COMMITS, P99, ABORTS]);
    let (measured, skipped): (Vec<_>, _) =
        tracks.iter().partition(|track| !track.metrics().is_empty());
    for track in &measured {
        let aborts = track.values(ABORTS).iter().sum::<f64>() / track.rounds.len() as f64;
        let figures = [track.median(COMMITS), track.median(P99), aborts];
        table.print(track.name, &figures, Target::None);
    }
    for track in skipped {
        table.skip(track.name, "it has no `attempt`");
    }
    if plan.has_targets && !cfg!(feature = "rocksdb") {
        table.skip("RocksDB", "add `--features rocksdb`");
    }
    let (tenure, baselines) = measured.split_at(2);
    let by_throughput = |a: &&&Track, b: &&&Track| a.median(COMMITS).total_cmp(&b.median(COMMITS));
    // A user's table comes last, and the user wants its ratio.
    let rivals = if plan.has_targets {
        baselines
    } else {
        &baselines[baselines.len() - 1..]
    };
    let best = rivals
        .iter()
        .max_by(by_throughput)
        .expect("the striped mutexes");
    let mut table = Table::new(plan, &format!("{name}, throughput"), &["ratio"]);
    for (track, name) in tenure.iter().zip(["the manager", "the node"]) {
        let name = format!("{name} over {}", best.name);
        table.print(&name, &[track.ratio(best, COMMITS)], Target::AtLeast(1.0));
    }
}
