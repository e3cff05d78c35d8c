//! A running member: its threads, and the steps by which its node follows the map.
//!
//! | file | job |
//! |---|---|
//! | `worker.rs` | the thread that reads the log, and proposes changes of the map |
//! | `worker/draft.rs`, `worker/leave.rs` | its next changes, such as takeovers; how it leaves |
//! | `term.rs` | the thread that keeps the session alive |
//! | `term_change.rs` | members with different terms |
//! | `suspicion.rs` | accuses the members that are not heard, and evicts them |
//! | `trouble.rs` | tells the others when the store does not answer |
//! | `writer.rs` | the thread that stores the journal's deltas |
//! | `shared.rs` | the state that these threads and the member's handles share |
//! | `registration.rs` | the worker's state for one session in the store |
//! | `local_shards.rs` | opens, freezes, exports and closes the node's shards as the map says |
//! | `journaled.rs` | carries a shard's locks from one stream into the next |
//! | `pacing.rs` | chooses the shards that are frozen together |
//! | `pending_hooks.rs` | the application's hooks that shards wait for |
//! | `tokens.rs` | raises an epoch before its tokens run out |
//! | `request.rs` | a caller's move, split or merge, as a goal for the map |
//! | `lookup.rs` | a caller that waits until a key is served |
//! | `direct.rs` | the listener, and the endpoints of the other members' listeners |
//! | `shared/in_process.rs` | carries calls between the members on one `Memory` |
//! | `health.rs` | the health check, and the reports for metrics and events |
//! | `blobs.rs` | cuts the locks of moving shards into the blobs of the store |
//!
//! # The path of a failover
//!
//! 1. The dead member's session ends with its term. Or `Suspicion::draft` evicts the member, and
//!    `Worker::close_evicted` ends the session. `Worker::round` reads that it is missing.
//! 2. `Worker::take_over` gives its shards to other members in a draft of the map, at the next
//!    epoch. `Worker::propose` appends that change to the log.
//! 3. Each new owner reads the change, and calls `LocalShards::follow`.
//! 4. With a journal, the shard is `Recovering`. `Journaled::adopt` replays the dead member's
//!    stream, and has the writer store the shard's locks in the new owner's. Then
//!    `LocalShards::next_transition` proposes `Opening`. Without a journal, the shard begins there.
//! 5. `LocalShards::open` makes the node serve the shard, and `next_transition` proposes `Served`.

mod blobs;
#[cfg(feature = "network")]
pub(super) mod direct;
mod health;
mod journaled;
mod local_shards;
pub(super) mod lookup;
mod pacing;
mod pending_hooks;
mod registration;
pub(super) mod request;
pub(super) mod shared;
#[cfg(feature = "network")]
mod suspicion;
pub(super) mod term;
mod term_change;
mod tokens;
#[cfg(feature = "network")]
mod trouble;
pub(super) mod worker;
mod writer;
