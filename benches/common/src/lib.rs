//! Shared by the benchmarks: the peer that they all measure, and the runner in which contenders take turns.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss)]
// It is published nowhere.
#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::must_use_candidate
)]
// A benchmark may panic if a contender fails.
#![allow(clippy::missing_panics_doc, clippy::missing_errors_doc)]

pub mod measure;
pub mod peer;
pub mod time;
pub mod turns;
