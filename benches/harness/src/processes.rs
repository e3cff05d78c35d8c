//! A coordinating client and its servers as real processes, with TCP between them.
//!
//! All nodes have the default settings. The servers have no journal, so no disk hides the cost of
//! waits, deadlocks and retries.

mod cluster;
pub mod contention;
mod link;
pub mod server;
pub mod stall;

use std::error::Error;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

/// An error ends the benchmark.
pub type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

const TTL: Duration = Duration::from_secs(30);

/// The client's tasks share one thread, which leaves processors for the servers.
fn runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_time().build()?)
}
