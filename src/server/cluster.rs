//! Several servers that share the names of locks. Each shard of them is served by one node at a
//! time.
//!
//! A shard is a range of the 16,384 slots of a Redis Cluster.
//! [`node::cluster`](crate::node::cluster) decides which node has it, renews each node's authority
//! lease (its *term*), and moves shards. Its locks are in a log in the same store (`journal.rs`).
//!
//! | a shard | its clients get |
//! |---|---|
//! | is served here | their replies |
//! | is another node's | `MOVED`, with its address |
//! | is being opened, or handed over | `TRYAGAIN` |
//! | has no node, or this node has lost the store | `CLUSTERDOWN` |

mod committer;
mod join;
mod journal;
mod member;
mod options;
mod shard;
mod store;
mod upgrade;

pub(super) use self::join::join;
pub(super) use self::options::ClusterConfig;
pub use self::options::ClusterOptions;
