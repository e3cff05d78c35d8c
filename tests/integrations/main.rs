//! `Retry`, Tokio's time, the reports to the `metrics` facade, and the events of nodes.
//! `tests/subscriber.rs` has those of a manager, whose subscriber needs a process of its own.

mod hosts;
mod metrics;
#[cfg(feature = "tracing")]
mod monitoring;
mod replay;
mod retry;
mod tokio_time;
mod workload;
