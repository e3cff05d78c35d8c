//! The metrics and events of nodes, and their health checks: `docs/operators/monitoring.md`.

mod calls;
mod exporter;
#[cfg(feature = "group")]
mod groups;
mod logs;
mod members;
#[cfg(feature = "network")]
mod network;
mod observer;
mod page;
mod world;
