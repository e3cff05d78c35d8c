//! How much a test with seeds or rounds does.
//!
//! A plain `cargo test` runs each test, but only a sample of the seeds of the slow ones. With
//! `TENURE_TEST_FULL=1`, as in `.ci/long`, and in an optimised build, they run all.

use std::ops::{Add, Div};

/// The number of seeds or rounds to run now, of a test that has `all` of them.
pub fn sample<T: From<u8> + Add<Output = T> + Div<Output = T>>(all: T) -> T {
    if is_sample() {
        (all + T::from(9)) / T::from(10)
    } else {
        all
    }
}

/// Whether this run has only a sample, in which a rare event need not occur.
pub fn is_sample() -> bool {
    cfg!(debug_assertions) && std::env::var_os("TENURE_TEST_FULL").is_none()
}

/// The variants of a scenario to run now: all, or in a sample a different one for each `turn`.
pub fn variants<T>(all: &[T], turn: usize) -> &[T] {
    if is_sample() {
        std::slice::from_ref(&all[turn % all.len()])
    } else {
        all
    }
}
