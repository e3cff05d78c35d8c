//! Finds members that have other addresses now, among those of `--peers`. So all nodes can move at
//! once.
//!
//! A node connects to such a member at its new address, and the leader stores that in the log. A
//! wrong address does no harm, since each connection names the node that it is for.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::{BasicNode, ChangeMembers};
use tokio::time::{sleep, timeout};

use super::member::RaftMember;

const INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub(super) async fn follow_moves(member: &RaftMember) {
    // Whether the last search has found every member, and this node too, at its stored address.
    let mut is_at_rest = false;
    loop {
        sleep(INTERVAL).await;
        if is_at_rest && member.links.offline().next().is_none() {
            continue;
        }
        let moved = search(member).await;
        is_at_rest = moved.is_empty();
        member.links.set_moved(moved.clone());
        if !moved.is_empty() && member.serving.borrow().is_some() {
            store(member, moved).await;
        }
    }
}

/// The members that answer at an address of the list, and not at their own.
async fn search(member: &RaftMember) -> HashMap<u64, String> {
    let node_at = async |address: &str| {
        let peer = member.dialer.describe(address).await.ok()?;
        (peer.founder == member.history.founder()).then_some(peer.node)
    };
    let members = member.members();
    if members.nodes().next().is_none() {
        return HashMap::new();
    }
    let found = member.peers.iter().map(async |address| {
        let node = node_at(address).await?;
        let stored = &members.get_node(&node)?.addr;
        (stored != address && node_at(stored).await != Some(node)).then(|| (node, address.clone()))
    });
    join_all(found).await.into_iter().flatten().collect()
}

/// The next round tries again after a failure.
async fn store(member: &RaftMember, moved: HashMap<u64, String>) {
    let Ok(_changing) = member.changing.try_lock() else {
        return;
    };
    let members = member.members();
    let moved = moved
        .into_iter()
        .filter(|(node, _)| members.get_node(node).is_some());
    let nodes: BTreeMap<_, _> = moved.map(|(node, at)| (node, BasicNode::new(at))).collect();
    let change = member
        .raft
        .change_membership(ChangeMembers::SetNodes(nodes.clone()), false);
    if let Ok(Ok(_)) = timeout(member.timing.commit(0), change).await {
        for at in nodes.values() {
            tracing::info!("a member has moved to {}", at.addr);
        }
    }
}
