//! Measures nodes and managers. docs/contributors/benchmarks.md says how to run it.
//!
//! The *baseline* is a mutex and a hash table for each shard: [`tenure_harness::baseline`]. Beside
//! a manager it has 64 mutexes. A *ratio* is the baseline's time over that of `tenure`, so above 1
//! `tenure` is faster. A *multiple* is a cost, so lower is better. A figure may have a target
//! beside it.
//!
//! | table | measures | against |
//! |---|---|---|
//! | `real node` | five calls, on a node as a database has it | the baseline |
//! | `everyday` | each common call, on a manager and on 256 shards | the baseline |
//! | `whole path` | a client's transaction on three servers with logs | a hand-written service |
//! | `transactions by size` | 2 to 100 exclusive locks on random keys | the baseline |
//! | `hand-over between tasks` | from a release until the next holder runs | Tokio's `Semaphore` |
//! | `one more among 100,000` | a range, position, waiter or upgrade | the same among 1,000 |
//! | `one transaction` | 4,000 ranges | |
//! | `TPC-C locks` | new-order and payment | striped mutexes, `lock-db`, RocksDB |
//! | `pair` | a new key on a random one of up to 10,000 shards | the baseline |
//! | `reservations` | a pair with each source of tokens | a manager without one |
//! | `idle node` | threads, and the memory of a shard | |
//! | `move of` | a move, and pairs on other shards meanwhile | |
//! | `lasting locks` | terms, freezes, moves, joins and `index_shards` | a node without them |
//! | `journal` | pairs, a takeover, and the memory of a shard | a node without one |
//! | `etcd:` | a cluster at rest, and a failover | |
//!
//! The head of each module has its method. Words on the command line pick single rows where
//! `--list` shows them, and otherwise whole tables.
//!
//! The tables `etcd:` need Linux, `etcd` and `protoc`. The reservations in etcd and PostgreSQL need
//! `--features etcd,postgres`, and the servers that `TENURE_TEST_ETCD` and `TENURE_TEST_POSTGRES`
//! name. RocksDB needs Debian's `librocksdb-dev` and `libclang-dev`, and its feature:
//!
//! ```console
//! $ export ROCKSDB_LIB_DIR=/usr/lib/x86_64-linux-gnu ROCKSDB_INCLUDE_DIR=/usr/include
//! $ cargo bench -p tenure-benches --features rocksdb --bench node -- TPC
//! ```

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss)]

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
    drop(weighed);
    let panels = real::run_baseline(&plan);
    if let Some(path) = options.plot.filter(|_| !panels.is_empty())
        && let Err(error) = plot::write(&path, "the baseline's time over that of tenure", &panels)
    {
        fail(format!("{} can't be written: {error}", path.display()));
    }
    whole_path::run(&plan);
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
