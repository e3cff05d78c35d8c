//! Leases in all modes, sessions and keepers, beside their specification. (The fuzz target `modes` runs the same.)

#[path = "../common/lock_modes.rs"]
pub(crate) mod lock_modes;
mod model;
mod operation;
mod spec;
#[allow(dead_code, reason = "other tests use more of it")]
#[path = "../common/task.rs"]
pub(crate) mod task;
mod world;
