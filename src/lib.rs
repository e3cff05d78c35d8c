// The links come first, since the first definition of a name counts.
#![doc = include_str!("../docs/links.md")]
#![doc = include_str!("../README.md")]

mod checkpoint;
mod clock;
mod collections;
mod engine;
mod error;
mod events;
mod fence;
pub mod locks;
mod manager;
pub mod node;
mod queue;
pub mod recipes;
#[cfg(any(feature = "etcd", feature = "postgres", feature = "server"))]
#[doc(hidden)]
pub mod redact;
pub mod replica;
pub mod reservation;
pub mod resources;
mod routing;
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
pub use self::locks::Locks;
#[cfg(feature = "retry")]
pub use self::manager::Retry;
pub use self::manager::{
    Acquire, AcquireAll, Builder, Durable, Events, Flush, Lease, LockManager, Lost, MultiLease,
    Session, Stats, Upgrade,
};
pub use self::node::{Node, Shard, ShardState};
pub use self::node::{confirmation::Confirmation, lock::PartLock, part::TransactionPart};
pub use self::snapshot::{
    Holder, HolderSnapshot, KeySnapshot, SpaceRange, WaitEdge, WaiterSnapshot,
};
pub use self::transaction::{
    ByteRange, LockAll, Savepoint, Space, SpaceLock, Transaction, TransactionHandle,
    TransactionLock,
};
pub use self::types::{
    FencingToken, HashSeed, HolderId, Key, KeyHash, Loss, Mode, OwnerId, Prevention, RowKey,
    Timestamp, ToKey, TokenError, Victim,
};

/// Private parts for the fuzz targets.
#[cfg(fuzzing)]
pub mod fuzzing {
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

/// A page of the documentation as a module. The links come first, since the first definition of a
/// name counts.
#[cfg(doc)]
macro_rules! page {
    ($name:ident, $file:literal) => {
        #[doc = include_str!("../docs/links.md")]
        #[doc = include_str!($file)]
        pub mod $name {}
    };
}

/// The manual: the pages of `docs/`, which the [front page](crate) describes.
#[cfg(doc)]
pub mod manual {
    page!(architecture, "../docs/architecture.md");
    // Its example needs the crate of the benchmarks.
    #[cfg(not(doctest))]
    page!(benchmarks, "../docs/benchmarks.md");
    page!(changelog, "../CHANGELOG.md");
    page!(checkpoints, "../docs/checkpoints.md");
    page!(command_line, "../docs/command-line.md");
    page!(contributing, "../docs/contributing.md");
    page!(coordination, "../docs/coordination.md");
    page!(fencing, "../docs/fencing.md");
    page!(forwarding, "../docs/forwarding.md");
    page!(guarantees, "../docs/guarantees.md");
    page!(guide, "../docs/guide.md");
    page!(performance, "../docs/performance.md");
    page!(plain_locks, "../docs/plain-locks.md");
    page!(recipes, "../docs/recipes.md");
    page!(replicas, "../docs/replicas.md");
    page!(replication, "../docs/replication.md");
    page!(reservations, "../docs/reservations.md");
    page!(security, "../SECURITY.md");
    page!(shards, "../docs/shards.md");
    page!(stores, "../docs/stores.md");
    page!(stress, "../docs/stress.md");
    // Its example needs the feature.
    #[cfg(any(feature = "tokio", not(doctest)))]
    page!(testing, "../docs/testing.md");
    page!(trade_offs, "../docs/trade-offs.md");
    page!(transactions, "../docs/transactions.md");
    page!(verification, "../docs/verification.md");

    page!(clients, "../docs/server/clients.md");
    page!(clusters, "../docs/server/clusters.md");
    page!(configuration, "../docs/server/configuration.md");
    page!(groups, "../docs/server/groups.md");
    page!(kubernetes, "../docs/server/kubernetes.md");
    page!(migration, "../docs/server/migration.md");
    page!(operations, "../docs/server/operations.md");
    page!(redis, "../docs/server/redis.md");
    // Its example needs the feature.
    #[cfg(any(feature = "serve", not(doctest)))]
    page!(server, "../docs/server/README.md");
    page!(server_performance, "../docs/server/performance.md");
    page!(shell, "../docs/server/shell.md");
}

// The name that `manual::verification` had in the first release.
#[cfg(doc)]
page!(evidence, "../docs/verification.md");
