//! `Retry`, Tokio's time, and the reports to the `metrics` facade. `tests/subscriber.rs` tests
//! `tracing`, since a global subscriber needs its own process.

mod hosts;
mod metrics;
mod replay;
mod retry;
mod tokio_time;
mod workload;
