//! A replicated group: three or five servers with one log, on `crate::raft`.
//!
//! The leader serves the table, and its batches are the entries of the log. The other nodes apply
//! the committed ones, and forward their clients' commands.
//!
//! # Why an acknowledged lock survives
//!
//! `raft.rs` says why a committed batch does. Besides:
//!
//! 1. A reply waits until its batch has committed. If the command has changed nothing, it waits
//!    until a majority has confirmed the leader, in a round that began after it (`leading.rs`).
//! 2. If a leader stops serving with effects that have not committed, it drops its table and reads
//!    the log again (`machine.rs`). The log then shows the outcomes of its own clients' commands
//!    (`proposal.rs`), and of those that other nodes have forwarded (`outcomes.rs`).
//!
//! None of this depends on a clock. `tests/spin/clusters/leader.pml` fails if one is left out.
//!
//! A script holds the mutex of the shards, for seconds if it renews many locks. **So nothing that
//! runs on Raft's thread takes that mutex, or waits for a task that does.**

mod check;
mod forward;
mod leading;
mod machine;
mod master;
mod node;
mod options;
mod outcomes;
mod proposal;
mod service;
mod start;
mod status;
mod subscribers;
mod tls;
mod tunnels;
mod upstream;
mod view;

pub(super) use self::forward::{ForwardOutcome, Forwarder};
pub(super) use self::node::ServerGroup;
pub(super) use self::options::GroupConfig;
pub use self::options::GroupOptions;
pub(super) use self::service::{fail_over, found_alone};
pub(super) use self::start::open;
pub(super) use self::status::status;
pub(super) use self::subscribers::subscribers;
pub(super) use self::tunnels::{Opened, next_pipe};
pub(super) use self::upstream::{ForwardedRequest, NEXT, WAITED, WatchUse};
