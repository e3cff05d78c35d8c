//! Transactions over keys, positions and ranges, beside their specification. (The fuzz target `transactions` runs the
//! same.) `TENURE_TEST_SEED` replays a failure, and `TENURE_TEST_SEEDS` sets the number of sequences.

mod operation;
mod spec;
mod world;

use std::panic::catch_unwind;

use crate::modes::{lock_modes, task};

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect("a number"))
}

#[test]
fn transactions_do_what_the_specification_says() {
    let count = if cfg!(debug_assertions) { 40 } else { 2_000 };
    let seeds = match variable("TENURE_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("TENURE_TEST_SEEDS").unwrap_or(count),
    };
    for seed in seeds {
        // Seeds that are close together would make similar choices.
        let mut rng = fastrand::Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let bytes: Vec<u8> = (0..rng.usize(40..800)).map(|_| rng.u8(..)).collect();
        assert!(catch_unwind(|| world::run(&bytes)).is_ok(), "seed {seed}");
    }
}
