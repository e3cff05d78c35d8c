//! The low-level calls of earlier releases, which need no coordinating node.
//!
//! | file | job |
//! |---|---|
//! | `forwarding.rs` | the calls of guards whose locks have left with their shard |
//!
//! `holder_records/adapters.rs` has the part that runs under the locks of the records.

pub(crate) mod forwarding;
