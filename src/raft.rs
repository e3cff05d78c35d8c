//! One log on three or five nodes, by `openraft`: the common part of a `node::group::Group` and of
//! a group of lock servers.
//!
//! It has the log's files, the founding, the members, the links between them, and the checks for
//! restored disks. It knows nothing of locks. Its user gives it two things:
//!
//! - A [`RaftMachine`], which applies the committed batches.
//! - A [`RaftService`], which proposes batches while its node leads.
//!
//! # Why a committed batch survives
//!
//! 1. It has committed once a majority has synced it.
//! 2. A leader serves only after it has applied an entry of its own, and so all earlier ones
//!    (`leading.rs`).
//! 3. Its batches are accepted only in the Raft term in which it began to serve.
//! 4. A node is named by a random number in its directory, and each connection names the node and
//!    the group that it is for (`wire.rs`). So a node with a wiped disk can't vote under its former
//!    ID.
//! 5. The nodes store each other's progress (`history.rs`). Once a peer shows that a node was
//!    restored from an old copy, that node does not vote until it has caught up (`rejoin.rs`).
//!
//! None of this depends on a clock. `tests/spin/clusters/leader.pml` and `restore.pml` fail if a
//! rule is left out.

// Each of the two users needs a few parts that the other does not.
#![cfg_attr(
    not(all(feature = "group", feature = "server")),
    allow(dead_code, unreachable_pub, unused_imports)
)]

// start        opens a node, and runs its tasks
// leading      the service's lead, and its proposals
// hand_over    when and to which node the leader hands over
// founding     a new group
// members      adds and removes nodes
// moves        finds nodes at new addresses
// elections    when this node stands
// eligibility  whether it may
// view         which node leads
// inbound      the connections of other nodes
// pings        one connection to each, with its reports
// status       the state for operators
// service      the trait of a user's leading side
// member       the state that all these share
// machine      the trait of its applying side, and snapshots
// network      the calls of `openraft`
// link         a connection for one kind of them
// wire         the handshake and the frames
// history      the progress that nodes store of each other; `rejoin` and `skip` have its rules
// contacts     which nodes are online
// pipes        many byte streams on one connection
// store        the log, as `openraft` uses it
// log/         its files
// advice, call, observer, thread, timing, types

mod advice;
mod call;
mod contacts;
mod elections;
mod eligibility;
mod founding;
mod hand_over;
mod history;
mod inbound;
mod leading;
mod link;
pub(crate) mod log;
mod machine;
mod member;
mod members;
mod moves;
mod network;
mod observer;
mod pings;
pub(crate) mod pipes;
mod rejoin;
mod service;
mod skip;
mod start;
mod status;
mod store;
mod thread;
mod timing;
mod types;
mod view;
pub(crate) mod wire;

use std::hash::{BuildHasher, RandomState};

pub(crate) use self::advice::Advice;
pub(crate) use self::founding::found_alone;
pub(crate) use self::hand_over::transfer;
pub(crate) use self::inbound::accept;
pub(crate) use self::machine::{RaftMachine, Rewrite};
pub(crate) use self::member::{KnownLeader, Outage, POLL_INTERVAL, RaftMember};
pub(crate) use self::members::{BUSY, CHANGE_TIMEOUT, MemberChange, change, members_at};
pub(crate) use self::observer::{RaftObserver, RaftTask};
pub(crate) use self::service::RaftService;
pub(crate) use self::start::{OpenError, OpenedLog, RaftOptions, Running};
pub use self::status::{MemberStatus, Role, Status};
pub(crate) use self::store::{READ_SIZE, RaftStore};
pub(crate) use self::timing::{Timeouts, within};

/// A number above zero that no other node, run or writer has.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(0_u8).max(1)
}
