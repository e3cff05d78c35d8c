//! Locks by key, for the tasks of one process or the shards of a distributed system.
//!
//! # A lock for each key
//!
//! [`Locks`] is a reader-writer lock for each key. It works in tasks of any runtime and on plain
//! threads, and keeps no entry for a key that is free. A [`LockMap`] also has a value behind each
//! lock.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let locks = tenure::Locks::<str>::new();
//! let order = locks.write("orders/42").await;
//! assert!(locks.try_read("orders/42").is_none());
//! assert!(locks.try_write("orders/43").is_some()); // other keys are not affected
//! drop(order); // releases the key
//! # }
//! ```
//!
//! # Locks that expire
//!
//! A holder that hangs keeps such a lock for ever. A [`LockManager`] grants *leases* instead, which
//! end after a time to live (TTL) unless they are renewed. The former holder may still be running
//! then, so each lease has a [`FencingToken`]: a number that rises with each grant of the key. Pass
//! it with each write, and let the resource reject a token below the highest that it has seen.
//!
//! ```
//! use std::time::Duration;
//! use tenure::{Fenced, LockManager};
//!
//! let locks = LockManager::new();
//! let balance = Fenced::new(100); // a value that checks tokens
//! let owner = 1; // your number for the holder
//!
//! let lease = locks.acquire("alice", owner, Duration::from_secs(30)).wait()?; // or `.await`
//! balance.write(lease.token(), |amount| *amount += 25)?;
//! lease.release()?; // fails if the lease had expired
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to go next
//!
//! The [guide](crate::manual::guide) continues from here. It is the first page of the [`manual`].
//!
//! | you need | use | read |
//! |---|---|---|
//! | a replacement for a map of `RwLock`s | [`Locks`], [`LockMap`] | [Plain locks] |
//! | shared leases, semaphores, automatic renewal | [`Acquire`] | [Lock modes and options] |
//! | one heartbeat for many leases | [`Session`] | [Sessions] |
//! | row and range locks, with deadlock detection | [`Transaction`] | [Transactions] |
//! | a database or file that checks tokens | [`resources`] | [Fencing] |
//! | leader election, idempotency keys | [`recipes`] | [Recipes] |
//! | tests in which a TTL passes at once | [`ManualClock`] | [Tests and simulations] |
//! | locks that move with their shard | [`Node`] | [Shards] |
//! | failover on your own replicated log | [`node::LogReplica`] | [Replication] |
//! | failover on etcd or PostgreSQL | [`node::cluster`] | [Coordination by a store] |
//! | locks for programs in other languages | the feature `server` | [Lock server] |
//!
//! [Plain locks]: crate::manual::plain_locks
//! [Lock modes and options]: crate::manual::guide#lock-modes-and-options
//! [Sessions]: crate::manual::guide#sessions
//! [Transactions]: crate::manual::transactions
//! [Fencing]: crate::manual::fencing
//! [Recipes]: crate::manual::recipes
//! [Tests and simulations]: crate::manual::testing
//! [Shards]: crate::manual::shards
//! [Replication]: crate::manual::own_log
//! [Coordination by a store]: crate::manual::cluster
//! [Lock server]: crate::manual::server
//!
//! # Cargo features
//!
//! No feature is on by default, and the types above need none. Under Tokio, turn on `tokio`: plain
//! locks then yield to other tasks as Tokio's own do, and a manager can follow Tokio's clock. The
//! guide lists [all features](crate::manual::guide#cargo-features).
//!
//! # Costs and limits
//!
//! - Locks are in memory. Unless you replicate them, they end with the process. Tokens begin again
//!   too, unless they come from a [`reservation`] or from the epochs of shards.
//! - By default a manager starts a thread that ends expired leases, and all managers share another
//!   one for their clock. You can [do without both](crate::manual::guide#without-a-driver-thread).
//!   `Locks` and `LockMap` start none.
//! - A free key is granted and released without a mutex. Keys with waiters take one, and
//!   [some workloads are slower](crate::manual::performance#where-tenure-is-slower) than on a hash
//!   table behind mutexes.
//! - A table keeps most of the memory of its largest load, for later locks.
//!
//! [Guarantees](crate::manual::guarantees) states each promise with its conditions.

// Marks each item with the features that it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
// `--cfg tenure_without_node` compiles the core alone. Some of its functions serve only a node.
#![cfg_attr(tenure_without_node, allow(dead_code, unreachable_pub, unused_imports))]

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
#[cfg(not(tenure_without_node))]
pub mod node;
mod queue;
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
#[cfg(not(tenure_without_node))]
pub use self::node::{Node, Shard};
#[cfg(not(tenure_without_node))]
pub use self::node::{confirmation::Confirmation, lock::PartLock, part::TransactionPart};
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

// Runs the example of the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}
