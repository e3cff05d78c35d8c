//! Leases on a node of release 0.3.0. It knows no holds, no sessions and no `max_hold`.
//!
//! | file | job |
//! |---|---|
//! | `holds.rs` | several guards share one holder, and the coordinator counts them |
//! | `tally.rs` | what the shard of such a lease knows, for releases by token |
//! | `calls.rs` | the calls of that release that stand in for newer ones |

mod calls;
pub(super) mod holds;
pub(crate) mod tally;
