//! Measures the memory of the contenders, with `weigh`.

use std::error::Error;
use std::process::Command;

use tenure_harness::turns::Metrics;

use super::large::Large;
use crate::contenders::LeaseTable;
use crate::weights::{Load, Order, Weight};

/// A load, and the function from a weight to its metrics.
pub(crate) struct Weighing<F>(pub(crate) Load, pub(crate) F);

impl<F: Fn(Weight) -> Metrics> Large for Weighing<F> {
    const ROUNDS: u64 = 1;

    fn suits<T: LeaseTable>(&self) -> bool {
        let (Load::Held { leases } | Load::Churn { leases, .. }) = self.0;
        T::MOST_HELD >= leases
    }

    fn run<T: LeaseTable>(&self, name: &str, _: &impl Fn() -> T, _: u64) -> Metrics {
        match weight(name, self.0) {
            Ok(weight) => self.1(weight),
            Err(problem) => {
                eprintln!("{name} could not be weighed: {problem}");
                vec![]
            }
        }
    }
}

/// In a process of its own.
fn weight(contender: &str, load: Load) -> Result<Weight, Box<dyn Error>> {
    let order = Order {
        contender: contender.to_owned(),
        load,
    };
    let order = serde_json::to_string(&order)?;
    let output = Command::new(env!("CARGO_BIN_EXE_weigh"))
        .arg(order)
        .output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}
