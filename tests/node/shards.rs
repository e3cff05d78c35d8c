//! Nodes with shards, under an embedder's own consensus.

mod across;
mod departed;
mod epochs;
mod exports;
mod frozen;
mod index;
mod journal;
mod key_hash;
mod limits;
mod log;
mod names;
mod pieces;
mod routing;
mod settled;
mod spaces;
mod terms;

use std::time::Duration;

use tenure::node::{Export, Node, NodeBuilder, Routing, ShardError, Span};
use tenure::{AcquireError, LockManager, ManualClock, Mode, ReleaseError, RenewError, ShardState};
use tenure_test_support::setup::{SECOND, move_shard};
use tenure_test_support::task::Task;

const TTL: Duration = Duration::from_secs(30);
const BY_CALLER: Routing = Routing::Caller { slots: 64 };
const LONG_NAME: &str = "accounts/zoe/balance/in/euros";

fn builder(routing: Routing, clock: &ManualClock) -> NodeBuilder {
    Node::builder("test", routing).locks(LockManager::builder().clock(clock.clone()))
}

fn node(routing: Routing, clock: &ManualClock) -> Node {
    builder(routing, clock).build().expect("valid options")
}

/// A node with the shards 0 and 1 at epoch 1, and its clock.
fn two_shards() -> (Node, ManualClock) {
    let clock = ManualClock::new();
    let node = node(BY_CALLER, &clock);
    node.open(0, 1).unwrap();
    node.open(1, 1).unwrap();
    (node, clock)
}

fn not_served(state: ShardState, epoch: u64) -> AcquireError {
    AcquireError::NotServed { state, epoch }
}
