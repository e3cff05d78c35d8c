//! Nodes: their shards, journals and logs, and their coordinator.

mod coordinator;
mod defaults;
mod shards;
