// The front page is the README. Its example of a group is tested only with that feature.
#![cfg_attr(
    all(doc, any(feature = "group", not(doctest))),
    doc = include_str!("../docs/links.md"),
    doc = include_str!("../README.md")
)]
#![cfg_attr(
    any(not(doc), doctest),
    doc = "Locks by key, in one process or across a cluster."
)]
// Marks each item with the features that it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
// The reference of the core links to nodes. `.ci/run` checks the links with all features.
#![cfg_attr(not(feature = "node"), allow(rustdoc::broken_intra_doc_links))]
// Some functions of the core serve only a node. Without one, no code is generated for them.
#![cfg_attr(
    not(feature = "node"),
    allow(dead_code, unreachable_pub, unused_imports)
)]

#[cfg(any(
    feature = "etcd",
    feature = "network",
    feature = "postgres",
    feature = "server"
))]
#[doc(hidden)]
pub mod address;
mod checkpoint;
mod clock;
mod engine;
mod error;
mod events;
mod fence;
pub mod locks;
mod manager;
#[cfg(doc)]
pub mod manual;
#[cfg(feature = "node")]
pub mod node;
mod queue;
#[cfg(any(feature = "group", feature = "server"))]
mod raft;
pub mod recipes;
#[cfg(any(
    feature = "etcd",
    feature = "network",
    feature = "postgres",
    feature = "server"
))]
#[doc(hidden)]
pub mod redact;
pub mod replica;
pub mod reservation;
pub mod resources;
mod routing;
#[cfg(any(
    feature = "etcd",
    feature = "network",
    feature = "postgres",
    feature = "server"
))]
#[doc(hidden)]
pub mod secret;
#[cfg(feature = "server")]
pub mod server;
mod snapshot;
mod sync;
mod table;
mod transaction;
mod types;
mod wheel;

pub use self::checkpoint::{Checkpoint, RestoreError};
pub use self::clock::{Clock, CoarseClock, ManualClock, SystemClock};
#[cfg(feature = "histograms")]
pub use self::engine::metrics::Histograms;
pub use self::error::{
    AcquireError, BuildError, Cycle, DurableError, LiftError, ReleaseError, Remedy, RenewError,
    RevokeError, SessionError, TransactionError, ValidateError,
};
pub use self::events::{Event, EventKind, Missed};
pub use self::fence::{Fence, Fenced, StaleToken};
pub use self::locks::{LockMap, Locks};
#[cfg(feature = "retry")]
pub use self::manager::Retry;
pub use self::manager::{
    Acquire, AcquireAll, Builder, Durable, Events, Flush, Lease, LockManager, Lost, MultiLease,
    Session, Stats, Upgrade,
};
#[cfg(feature = "node")]
pub use self::node::{Node, Shard};
pub use self::routing::ShardState;
pub use self::snapshot::{
    Holder, HolderSnapshot, KeySnapshot, SpaceRange, WaitEdge, WaiterSnapshot,
};
pub use self::transaction::{
    ByteRange, LockAll, Savepoint, Space, SpaceLock, Transaction, TransactionHandle,
    TransactionLock,
};
pub use self::types::{
    FencingToken, HashSeed, HolderId, Key, KeyHash, Loss, Mode, OwnerId, ParseHolderIdError,
    Prevention, RowKey, Timestamp, ToKey, TokenError, Victim,
};

/// Private parts for the fuzz targets.
#[cfg(fuzzing)]
pub mod fuzzing {
    pub use crate::node::cluster::fuzz_map as cluster_map;
    pub use crate::node::ended_locks;
    #[cfg(feature = "network")]
    pub use crate::node::network::fuzz_control as network;
    pub use crate::wheel::fuzz_wheel as wheel;
}

/// Private parts for the tests with failpoints.
#[cfg(all(feature = "failpoints", not(any(tenure_loom, tenure_shuttle))))]
#[doc(hidden)]
pub mod failpoints {
    pub use crate::sync::failpoint::POINTS;
}

/// Private parts for the benchmarks.
#[cfg(all(feature = "internals", not(any(tenure_loom, tenure_shuttle))))]
#[doc(hidden)]
pub mod internals {
    pub use crate::wheel::internals::Timers;
}
