//! The implementations of [`Store`](super::Store) that come with the crate.
//!
//! | file | job |
//! |---|---|
//! | `memory.rs` | a store in the memory of one process |
//! | `file.rs` | a store in a directory |
//! | `etcd.rs` | a store in etcd |
//! | `postgres.rs` | a store in `PostgreSQL` |
//! | `pool.rs` | the connections of a store behind a network |
//! | `registry.rs` | named values in such a store, for the lock server |

#[cfg(feature = "etcd")]
pub(super) mod etcd;
pub(super) mod file;
pub(super) mod memory;
#[cfg(any(feature = "etcd", feature = "postgres"))]
mod pool;
#[cfg(feature = "postgres")]
pub(super) mod postgres;
#[cfg(any(feature = "etcd", feature = "postgres"))]
pub(super) mod registry;
