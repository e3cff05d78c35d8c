//! Any sequence of operations of transactions on keys, positions and ranges, side by side with the specification of the
//! tests.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run transactions -- -max_total_time=60`

#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/common/lock_modes.rs"]
mod lock_modes;
#[path = "../../tests/oracle/transactions/operation.rs"]
mod operation;
#[path = "../../tests/oracle/transactions/spec.rs"]
mod spec;
#[path = "../../tests/common/task.rs"]
mod task;
#[path = "../../tests/oracle/transactions/world.rs"]
mod world;

fuzz_target!(|bytes: &[u8]| world::run(bytes));
