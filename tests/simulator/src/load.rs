//! A cluster of finite capacity on a manual clock: messages and log entries take time, and full
//! queues drop them. It uses only the public interface.
//!
//! A scenario is an async function that [`Setting::run`] gives a [`World`]. It starts callers,
//! causes faults, and measures. The transactions of all its [`Caller`]s are judged.
//!
//! | file | job |
//! |---|---|
//! | `setting.rs` | sizes and speeds |
//! | `world.rs`, `tasks.rs` | the scenario's view; its tasks and their timers |
//! | `cluster.rs`, `server.rs` | the network and the disk; one process and its queue |
//! | `caller.rs`, `history.rs` | transactions; the record of their requests and answers |
//! | `cycles.rs` | the judge of deadlocks |

mod caller;
mod cluster;
mod cycles;
mod history;
mod server;
mod setting;
mod tasks;
mod world;

pub use self::caller::Caller;
pub use self::cluster::{Cluster, Traffic};
pub use self::history::{History, Lock, RequestId, Target};
pub use self::setting::Setting;
pub use self::tasks::Task;
pub use self::world::World;

/// Simulated time.
pub type Millis = u64;

pub const SECOND: Millis = 1000;
