//! Recipes for common uses of leases: leader election, shard ownership, a lock on a majority of
//! nodes, operations that run once, and scheduled jobs.
//!
//! All are built on the leases of a [`LockManager`](crate::LockManager), so each is also an example
//! for a recipe of your own. Their values own a handle of the manager: they can be stored, sent to
//! other threads and held across `.await`, and they keep the manager running.
//!
//! - [`Election`]: the holder of one key is the leader, and the first waiter leads next. It follows
//!   the elections of Chubby (Burrows, 2006), of the `ZooKeeper` recipes and of etcd's
//!   `concurrency` package.
//! - [`ShardPool`]: one key for each shard. The members share the shards, and take over those of
//!   members that die. It follows the group membership of `ZooKeeper`'s recipes, and the sticky
//!   assignment of Kafka's consumer groups (KIP-54).
//! - [`Quorum`]: one lock on a majority of independent managers or servers, with one fencing token.
//!   It is Redlock (Sanfilippo, 2014), with the tags of multi-writer registers (Attiya, Bar-Noy and
//!   Dolev, 1995; Lynch and Shvartsman, 1997).
//! - [`Once`]: an operation that runs once for each idempotency key, like the `Idempotency-Key` of
//!   payment services. All callers get its outcome.
//! - [`Job`]: work that is due by a schedule. One machine does each run, and another one takes it
//!   over after a crash.
//!
//! On a [coordinating](crate::node::NodeBuilder::coordinating) node, all but the quorum work across
//! the cluster. Their synchronous calls then block for other nodes: in a task, use the forms that
//! end in `_async`.
//!
//! A leader, like the owner of a shard, may be paused for longer than its lease without noticing.
//! So both have a fencing token. Pass it along with every write, to a resource that rejects old
//! tokens ([`Fenced`](crate::Fenced)).

mod election;
mod job;
mod keys;
mod observer;
pub mod once;
mod quorum;
mod shards;
mod timer;

pub use self::election::{Campaign, Election, Leader, Leadership};
pub use self::job::{Job, JobError, NextRun, Run, Schedule};
pub use self::observer::{Changed, Observer};
pub use self::once::{Once, OnceError};
#[cfg(feature = "quorum-servers")]
pub use self::quorum::Server;
pub use self::quorum::{
    Asking, Claim, Node, NodeError, Quorum, QuorumError, QuorumLease, QuorumRequest,
};
pub use self::shards::{Changes, Member, ShardPool};
