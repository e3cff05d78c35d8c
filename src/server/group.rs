//! A replicated group: three or five servers with one log, on `openraft`.
//!
//! The leader serves the table, and its batches are the entries of the log. The other nodes apply
//! the committed ones, and forward their clients' commands. Raft runs on a thread of its own
//! (`thread.rs`).
//!
//! # Why an acknowledged lock survives
//!
//! 1. A reply waits until a majority has synced its batch. If the command has changed nothing, it
//!    waits until a majority has confirmed the leader, in a round that began after it
//!    (`leading.rs`).
//! 2. A leader serves only after it has applied an entry of its own, and so all earlier ones.
//! 3. Its batches are accepted only in the Raft term in which it began to serve.
//! 4. If it stops serving with effects that have not committed, it drops its table and reads the
//!    log again (`machine.rs`). The log then shows the outcomes of its own clients' commands
//!    (`proposal.rs`), and of those that other nodes have forwarded (`outcomes.rs`).
//! 5. A node is named by a random number in its directory, and each connection names the node and
//!    the group that it is for (`wire.rs`). So a node with a wiped disk can't vote under its former
//!    ID.
//! 6. The nodes store each other's progress (`history.rs`). Once a peer shows that a node was
//!    restored from an old copy, that node does not vote until it has caught up (`rejoin.rs`).
//!
//! None of this depends on a clock. `tests/spin/clusters/leader.pml` fails if one of the first
//! four is left out.

mod call;
mod check;
mod contacts;
mod elections;
mod eligibility;
mod forward;
mod founding;
mod hand_over;
mod history;
mod inbound;
mod leading;
mod link;
mod machine;
mod master;
mod members;
mod moves;
mod network;
mod node;
mod options;
mod outcomes;
mod pings;
mod pipes;
mod proposal;
mod rejoin;
mod skip;
mod start;
mod status;
mod store;
mod subscribers;
mod thread;
mod timing;
mod tls;
mod tunnels;
mod types;
mod upstream;
mod view;
mod wire;

pub(super) use self::forward::{Answer, Forwarder};
pub(super) use self::founding::found_alone;
pub(super) use self::hand_over::{fail_over, transfer};
pub(super) use self::inbound::accept;
pub(super) use self::members::{Change, change};
pub(super) use self::node::Group;
pub(super) use self::options::GroupConfig;
pub use self::options::GroupOptions;
pub(super) use self::pipes::WINDOW;
pub(super) use self::start::open;
pub(super) use self::status::{gauges, status};
pub(super) use self::subscribers::subscribers;
pub(super) use self::tunnels::{Opened, next_pipe};
pub(super) use self::upstream::{NEXT, Request, WAITED, Watching};
pub(super) use self::wire::PREAMBLE;
