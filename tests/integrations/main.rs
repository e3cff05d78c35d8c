//! `Retry`, and the reports to the `metrics` facade. `tests/subscriber.rs` tests `tracing`, since a
//! global subscriber needs its own process.

mod metrics;
mod retry;
