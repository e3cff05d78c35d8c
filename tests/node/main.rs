//! Nodes: their shards, journals and logs, and their coordinator.

#[path = "../answers/mod.rs"]
mod answers;
mod coordinator;
mod shards;
