//! The other ways to reach a shard's evaluator: the public calls by id, and the messages of release
//! 0.3.0. `holders/adapters.rs` has the part that runs under the locks of the records.

pub(super) mod by_id;
pub(super) mod format_1;
