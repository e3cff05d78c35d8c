//! A lock server that Redis clients can use, on your own Tokio runtime. `tenure serve` runs the same server.
//!
//! ```
//! use tenure::server::{Server, Storage};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let server = Server::builder(Storage::directory(directory.path()))
//!     .listen(([127, 0, 0, 1], 0))
//!     .password("a long password")
//!     .start()
//!     .await?;
//! println!("clients connect to {}", server.local_addr());
//! server.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The server logs through `tracing`. It installs no subscriber and no signal handler, prints nothing, reads no
//! environment variable, and never exits the process. A process can run several servers.
//!
//! In this version, commands run on the runtime's worker threads. A command blocks its thread for a disk sync if it
//! changes a lock without a TTL, or asks for a longer TTL than any recent one. If your other tasks can't afford that,
//! give the server a runtime of its own. [The manual](crate::manual::server) describes the commands, and what a crash
//! costs.

// Each module uses only those below it, and the crate's public API. `.ci/layers` checks that there is no cycle.
//
// builder       the options of the public API, and their checks
// handle        `Server`: start and graceful shutdown
// storage       `Storage`: opens the keyspace, or joins the cluster
// net/          listeners, TLS, connections, Prometheus metrics
// command/      the command table, dispatch, and the handlers
// node          the state that all connections share
// cluster/      membership, and the hand-over of shards
// router        finds the shard of a command's keys
// shard         a keyspace behind the gate that isolates transactions
// recovery      opens and repairs a data directory
// keyspace/     names, values and their leases
// log/          the files of the data directory
// config, credentials, error, resp, scripts, syntax/

mod builder;
#[cfg(feature = "cluster")]
mod cluster;
mod command;
mod config;
mod credentials;
mod error;
#[cfg(any(fuzzing, test))]
#[doc(hidden)]
pub mod fuzzing;
mod handle;
mod keyspace;
mod log;
mod net;
mod node;
mod recovery;
mod resp;
mod router;
mod scripts;
mod shard;
mod storage;
#[doc(hidden)]
pub mod syntax;

pub use self::builder::ServerBuilder;
#[cfg(feature = "cluster")]
pub use self::cluster::ClusterOptions;
pub use self::error::{ErrorKind, ServerError};
pub use self::handle::Server;
#[doc(hidden)]
pub use self::recovery::repair;
pub use self::storage::Storage;
