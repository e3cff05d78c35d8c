//! The public calls by id, which reach a shard's evaluator without a coordinating node.
//! `holders/adapters.rs` has the part that runs under the locks of the records.

pub(super) mod by_id;
