//! Compares `tenure` with its alternatives and with the lower bounds of the hardware.
//!
//! docs/contributors/benchmarks.md says how to run it.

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
