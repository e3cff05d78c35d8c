//! The low-level calls of earlier releases, which need no coordinating node.
//!
//! | file | job |
//! |---|---|
//! | `by_id.rs` | the public calls by id |
//! | `forwarding.rs` | the calls of guards whose locks have left with their shard |
//!
//! `holder_records/adapters.rs` has the part that runs under the locks of the records.

pub(super) mod by_id;
pub(crate) mod forwarding;
