//! Compares `tenure` with its alternatives and with the lower bounds of the hardware.
//! docs/contributors/benchmarks.md says how to run it.
//!
//! Times are for one operation of one thread. The file of each contender says what it leaves out,
//! and which side that favours. The file of each workload has its method.
//!
//! | label | meaning |
//! |---|---|
//! | `1t`, `2t`, `4t` | the number of threads |
//! | `shared`, `private` | all threads use all keys; each thread has keys of its own |
//! | `uniform`, `zipf` | the distribution of the keys |
//! | `sharded mutex` | the baseline: [`tenure_harness::baseline`] |
//! | `kept` | a map whose entries stay when a lease ends, with the token in the entry |
//! | `removed` | a map whose entries are removed, with one token counter beside it |
//! | `coarse` | reads the same coarse clock as `tenure` |
//! | `CAS pair, hot` | a lower bound: a hash and two compare-and-swaps in the L1 cache |
//! | `CAS pair, any line` | the same in a large array, with cache misses that overlap |
//! | `CAS pair, chained lines` | the same with cache misses that depend on each other |
//!
//! Redis needs `redis-server`, or a server that `TENURE_TEST_REDIS` names. RocksDB needs
//! `--features rocksdb`, as the head of `benches/node/main.rs` shows. It is told not to wait here,
//! so it also refuses a lock while another thread works in the same part of its table.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss)]

mod bench;
mod churn;
mod contenders;
mod field;
mod floors;
mod honesty;
mod keys;
mod options;
mod report;
mod rows;
mod tasks;
mod weights;
mod workloads;

use std::error::Error;

use bench::Bench;
use options::Options;
use report::Report;
use workloads::WORKLOADS;

fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::from_args();
    if options.list {
        for (name, about, _) in WORKLOADS {
            println!("{name:<12}{about}");
        }
        return Ok(());
    }
    if options.test {
        honesty::check(&options);
    }
    let mut bench = Bench {
        options,
        rows: vec![],
    };
    for (_, _, run) in WORKLOADS {
        run(&mut bench);
    }
    Report::new(bench.rows).publish(&bench.options)
}
