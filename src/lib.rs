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
#[cfg(feature = "leases")]
mod checkpoint;
#[cfg(feature = "leases")]
mod clock;
#[cfg(feature = "leases")]
mod engine;
#[cfg(feature = "leases")]
mod error;
#[cfg(feature = "leases")]
mod events;
#[cfg(feature = "leases")]
mod fence;
pub mod locks;
#[cfg(feature = "leases")]
mod manager;
#[cfg(doc)]
pub mod manual;
#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "leases")]
mod queue;
#[cfg(any(feature = "group", feature = "server"))]
mod raft;
#[cfg(feature = "leases")]
pub mod recipes;
#[cfg(any(
    feature = "etcd",
    feature = "network",
    feature = "postgres",
    feature = "server"
))]
#[doc(hidden)]
pub mod redact;
#[cfg(feature = "leases")]
pub mod replica;
#[cfg(feature = "leases")]
pub mod reservation;
#[cfg(feature = "leases")]
pub mod resources;
#[cfg(feature = "leases")]
mod routing;
#[cfg(feature = "tokio-runtime")]
#[doc(hidden)]
pub mod runtime;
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
#[cfg(feature = "leases")]
mod snapshot;
mod sync;
#[cfg(feature = "leases")]
mod table;
#[cfg(feature = "leases")]
mod transaction;
mod types;
#[cfg(feature = "leases")]
mod wheel;

#[cfg(feature = "leases")]
pub use self::checkpoint::{Checkpoint, RestoreError};
#[cfg(feature = "leases")]
pub use self::clock::{Clock, CoarseClock, ManualClock, SystemClock};
#[cfg(feature = "histograms")]
pub use self::engine::metrics::Histograms;
#[cfg(feature = "leases")]
pub use self::error::{
    AcquireError, BuildError, Cycle, DurableError, LiftError, LimitError, ReleaseError, Remedy,
    RenewError, RevokeError, SessionError, TransactionError, ValidateError,
};
#[cfg(feature = "leases")]
pub use self::events::{Event, EventKind, Missed};
#[cfg(feature = "leases")]
pub use self::fence::{Fence, Fenced, StaleToken};
pub use self::locks::{LockMap, Locks};
#[cfg(feature = "retry")]
pub use self::manager::Retry;
#[cfg(feature = "leases")]
pub use self::manager::{
    Acquire, AcquireAll, Builder, Durable, Events, Flush, Lease, LockManager, Lost, MultiLease,
    Session, Stats, Upgrade,
};
#[cfg(feature = "node")]
pub use self::node::{Node, Shard};
#[cfg(feature = "leases")]
pub use self::routing::ShardState;
#[cfg(feature = "leases")]
pub use self::snapshot::{
    Holder, HolderSnapshot, KeySnapshot, SpaceRange, WaitEdge, WaiterSnapshot,
};
#[cfg(feature = "leases")]
pub use self::transaction::{
    ByteRange, LockAll, Savepoint, Space, SpaceLock, Transaction, TransactionHandle,
    TransactionLock,
};
pub use self::types::{FencingToken, HashSeed, KeyHash, TokenError};
#[cfg(feature = "leases")]
pub use self::types::{
    HolderId, Key, Loss, Mode, OwnerId, ParseHolderIdError, Prevention, RowKey, Timestamp, ToKey,
    Value, Victim,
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

/// Keeps its input only with the feature `node`, for the shared code of the tests. That feature
/// can't turn on one of a dev-dependency: `cargo install` would then refuse the package.
#[cfg(feature = "node")]
#[doc(hidden)]
#[macro_export]
macro_rules! __with_node {
    ($($code:tt)*) => { $($code)* };
}

#[cfg(not(feature = "node"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __with_node {
    ($($code:tt)*) => {};
}
