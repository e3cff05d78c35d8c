//! Several servers that share the names of locks. Each shard of them is served by one node at a time.
//!
//! A shard is a range of the 16,384 slots of a Redis Cluster, with a lock manager of its own. Its authority and its
//! tokens are a reservation in etcd or PostgreSQL. So no two nodes grant locks of a shard at the same time, and its
//! tokens rise wherever it is served. Nothing else decides that: what follows only balances the shards.
//!
//! Each node writes a heartbeat with its shards to the store, and reads those of the others (`registry.rs`). All
//! compute the same plan (`plan.rs`).
//!
//! | a shard | its clients get |
//! |---|---|
//! | is served here | their replies |
//! | is served by another node | `MOVED`, with its address |
//! | is being opened, or handed over | `TRYAGAIN` |
//! | is not served | `CLUSTERDOWN` |
//!
//! # A shard that moves
//!
//! Its node stops serving it, stores its locks, ends their leases and resigns. The next node wins the authority, reads
//! the stored locks, and grants them anew, with higher tokens.
//!
//! Each opening of a shard has a number: the first token that it may grant, so later ones have higher numbers. In the
//! store,
//!
//! - `opened/SHARD/OPENING` exists once the shard is served. The next node takes the last one.
//! - `moved/SHARD/OPENING/PART` are the locks that it has left. Only those of the last opening are read.
//!
//! A node that was paused may resume at any step, long after others have opened the shard. So each opening writes
//! names of its own, and removes only those of older ones. `tests/model/clusters/hand_over.pml` checks that no lock is
//! lost or comes back, and fails if a step is left out.
//!
//! If a node dies, its shards are free when their terms end, and their locks are lost. A lock with a TTL of up to
//! a third of the term has expired by then: the authority is renewed each third of the term, and no lock is granted
//! that it does not outlast. Of a longer one, only the token protects what it guards.

mod member;
mod options;
mod plan;
mod registry;

pub(super) use self::member::Membership;
pub(super) use self::options::ClusterConfig;
pub use self::options::ClusterOptions;
