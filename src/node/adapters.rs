//! The earlier ways to reach a shard, above its one evaluator (`holders/evaluate.rs`).

pub(super) mod format_1;
