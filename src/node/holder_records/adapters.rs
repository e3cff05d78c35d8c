//! Calls whose sender does not know all of its locks, or where they are.
//!
//! They use the evaluator for each book. Then they guess what the shards on other nodes would say,
//! or forward the call there. A coordinator's requests need none of this.
//!
//! | file | job |
//! |---|---|
//! | `orders.rs` | heartbeat, rollback, prepare, commit and abort by id |
//! | `forwarded.rs` | calls for single locks that another node has forwarded |
//! | `inherited.rs` | locks of which a failover may have lost a step |
//! | `missed.rs` | losses that only the names of a call have shown |

mod forwarded;
mod inherited;
mod missed;
mod orders;
