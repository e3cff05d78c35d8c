//! Taking turns on one lock: how long it takes from a release until the next holder runs.
//!
//! The holder keeps the lock until another wants it, writes down the time, and releases; the next
//! one reads the clock first thing when it holds the lock. (Otherwise a thread that happens to run
//! alone would take a million turns without waiting.) A hand-over is a turn after another thread's
//! or task's. An unfair lock may give the next turn to the same one: that is counted, but has no
//! latency.

mod meeting;
pub mod tasks;
pub mod threads;

pub use meeting::{HAND_OVERS, P50, P99};
