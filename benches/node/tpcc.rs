//! A whole workload: the locks of TPC-C's new-order and payment transactions, on 64 tasks that wait for each other.
//!
//! Every contender runs the same [`script`], and the head of its file says what it leaves out. A transaction that is
//! aborted yields, and begins again as a new one. Its latency lasts from its first attempt to its commit. After each
//! run, the [`rows`] show whether the locks excluded each other.

mod lock_db;
#[cfg(feature = "rocksdb")]
mod rocksdb;
mod rows;
mod script;
mod striped;
mod terminals;

use std::time::Duration;

use tenure::node::Routing;
use tenure::{AcquireError, KeyHash, LockManager, Node};
use tenure_benches::measure::statistics::quantile;
use tenure_benches::turns::{Track, interleave};
use tokio::runtime::Builder;
use tokio::task::yield_now;

use crate::nodes::{self, SHARDS, TTL};
use crate::plan::{Plan, Target, print_head, print_row};
use rows::Attempt;
use script::Script;
use terminals::{Contender, Outcome, on_tasks};

const WORKERS: usize = 2;

pub(crate) fn run(plan: &Plan) {
    let (transactions, rounds, slice) = if plan.test { (4, 1, 5) } else { (128, 9, 100) };
    for warehouses in [4, 64] {
        let table = format!("TPC-C locks, {warehouses} warehouses");
        if !plan.wants(&table) {
            continue;
        }
        let mut runtime = Builder::new_multi_thread();
        let runtime = runtime.worker_threads(WORKERS).enable_time().build();
        let (runtime, script) = (
            &runtime.expect("a runtime"),
            &Script::new(warehouses, transactions),
        );
        let locks = || LockManager::builder().key_hash(KeyHash::Xxh3);
        let node = nodes::with_term(Routing::Hashed { slots: SHARDS }, locks());
        let manager = locks().build().expect("valid settings");
        let lanes = [
            on_tasks("tenure, a manager", manager, script, runtime),
            on_tasks("tenure, a node with a term", node, script, runtime),
            on_tasks(
                "striped mutexes, with a timeout",
                striped::Striped::new(),
                script,
                runtime,
            ),
            on_tasks("lock-db", lock_db::LockDb::new(), script, runtime),
            #[cfg(feature = "rocksdb")]
            terminals::on_threads("RocksDB, on threads", rocksdb::RocksDb::new(), script),
        ];
        print(
            &table,
            &interleave(&lanes, rounds, Duration::from_millis(slice)),
        );
    }
}

/// Prints medians over the rounds; of aborts the mean, since most rounds have none. The first two tracks are those of `tenure`.
fn print(table: &str, tracks: &[Track<Outcome>]) {
    let throughput = |track: &Track<Outcome>| track.median(|outcome| outcome.commits_a_second);
    print_head(table, ["commits/ms", "p99, us", "aborts/1k"]);
    for track in tracks {
        let aborts = track.outcomes.iter().map(|outcome| outcome.aborts_a_commit);
        let figures = [
            throughput(track) / 1e3,
            track.median(|outcome| outcome.p99_nanos) / 1e3,
            aborts.sum::<f64>() / track.outcomes.len() as f64 * 1e3,
        ];
        print_row(track.name, &figures, Target::None);
    }
    if !cfg!(feature = "rocksdb") {
        println!("  RocksDB: NOT MEASURED, add `--features rocksdb`");
    }
    let (tenure, peers) = tracks.split_at(2);
    let best = peers
        .iter()
        .max_by(|a, b| throughput(a).total_cmp(&throughput(b)));
    for (track, name) in tenure.iter().zip(["the manager", "the node"]) {
        let rounds = track.outcomes.iter().zip(&best.expect("peers").outcomes);
        let ratios: Vec<f64> = rounds
            .map(|(tenure, peer)| tenure.commits_a_second / peer.commits_a_second)
            .collect();
        let name = format!("throughput of {name} over the best peer's");
        print_row(&name, &[quantile(&ratios, 0.5)], Target::AtLeast(1.0));
    }
}

impl Contender for Node {
    fn attempt(&self, id: u64, attempt: &mut Attempt<'_>) -> impl Future<Output = bool> + Send {
        LockManager::attempt(self, id, attempt)
    }
}

impl Contender for LockManager {
    async fn attempt(&self, id: u64, attempt: &mut Attempt<'_>) -> bool {
        let mut transaction = self.transaction(id, TTL);
        for step in attempt.steps() {
            match transaction.lock(step.key(), step.mode).await {
                Ok(_) => attempt.read(step),
                Err(AcquireError::Deadlock { .. }) => return false,
                Err(error) => panic!("{error}"),
            }
            if step.yields {
                yield_now().await;
            }
        }
        attempt.write();
        transaction.commit().expect("no lock was lost");
        true
    }
}
