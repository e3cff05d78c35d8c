//! A lock server that Redis clients can use, on your own Tokio runtime. `tenure serve` runs the
//! same server.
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
//! The server logs through `tracing`. It installs no subscriber and no signal handler, prints
//! nothing, reads no environment variable, and never exits the process. A process can run several
//! servers.
//!
//! Commands run on the runtime's worker threads and never wait for the disk: the log has a thread
//! of its own. In a group, so has Raft. [The manual](crate::manual::server) describes the commands.

// Each module uses only those below it, and the crate's public API. `.ci/layers` checks that there
// is no cycle.
//
// - `builder`: the options of the public API, and their checks
// - `check`: finds the errors of a start without starting
// - `handle`: `Server`, its start and its graceful shutdown
// - `storage`: `Storage`, which opens a single server, a group's node or a cluster's node
// - `net/`: listeners, TLS, connections, metrics and probes
// - `disconnect`: disconnects the clients when a node can't serve them
// - `exit_delay`: delays the exit of a cluster's node
// - `command/`: the command table, dispatch, and the handlers
// - `node`: the state that all connections share
// - `cluster/`: shards from `node::cluster`, and their logs in its store
// - `sentinel`: a group as Sentinel's clients see it, and its events
// - `router`: finds the shard of a command's keys
// - `group/`: Raft, with leadership, members and forwarding
// - `standalone`: a single server
// - `recovery`: opens, migrates and repairs a data directory; `legacy/` reads the old formats
// - `log/`: the write-ahead log of a data directory
// - `lua/`: the interpreter of scripts, and its limits
// - `clients`: the list of connections
// - `keyspace/`: a table that is served, with grants, waiters, subscribers and group commit
// - `table/`: locks as data, and the effects that change them
// - `budget`, `config`, `credentials`, `error`, `frames`, `glob`, `lifecycle`, `limits`,
//   `refusals`, `resp`, `scheduler`, `stats`, `syntax/`, `topology`

mod budget;
mod builder;
mod check;
mod clients;
#[cfg(feature = "cluster")]
mod cluster;
mod command;
mod config;
mod credentials;
mod disconnect;
mod error;
mod exit_delay;
mod frames;
#[cfg(any(fuzzing, test))]
#[doc(hidden)]
pub mod fuzzing;
mod glob;
mod group;
mod handle;
mod keyspace;
mod legacy;
mod lifecycle;
mod limits;
mod log;
mod lua;
mod net;
mod node;
mod recovery;
mod refusals;
mod resp;
mod router;
mod scheduler;
mod sentinel;
mod standalone;
mod stats;
mod storage;
#[doc(hidden)]
pub mod syntax;
mod table;
mod topology;

pub use self::builder::ServerBuilder;
#[cfg(feature = "cluster")]
pub use self::cluster::ClusterOptions;
pub use self::error::{ErrorKind, ServerError};
pub use self::group::GroupOptions;
pub use self::handle::Server;
#[doc(hidden)]
pub use self::recovery::repair;
pub use self::storage::Storage;
