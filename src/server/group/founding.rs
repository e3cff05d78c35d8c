//! Founds a new group.
//!
//! That needs every listed node to run, with the same list and in no group. So a node that has lost
//! its disk founds no second group, even if the others are down. For the same reason a list of one
//! founds nothing by itself. A node that has heard of a group counts as part of it, so the nodes
//! found none either if they lose their disks in turn. The first node of the sorted list is the
//! founder.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::BasicNode;
use tokio::time::sleep;

use super::node::Group;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const OUTSIDER: &str = "this node is not a member of the group: send TENURE.GROUP ADD with its address to a member, or \
                        TENURE.GROUP REPLACE if it has lost its data. If a majority has, no second group is founded: \
                        clients may hold locks, so stop all nodes and run tenure serve --repair";

const ALONE: &str = "this node is in no group, and one peer founds none: it may have lost the disk of a group that has grown \
                     since. If the group is new, send TENURE.GROUP FOUND to this node. Otherwise send TENURE.GROUP REPLACE \
                     with its address to another member";

/// Returns when this node is in a group.
pub(super) async fn found_or_wait(group: &Group) {
    while matches!(group.raft.is_initialized().await, Ok(false)) {
        let obstacle = try_to_found(group).await.err();
        let before = std::mem::replace(&mut *group.founding_error.lock(), obstacle.clone());
        if let Some(obstacle) = obstacle.filter(|obstacle| Some(obstacle) != before.as_ref()) {
            tracing::warn!("{obstacle}");
        }
        sleep(RETRY_INTERVAL).await;
    }
    *group.founding_error.lock() = None;
}

async fn try_to_found(group: &Group) -> Result<(), String> {
    if group.peers.len() < 2 {
        let is_alone = group.peers.len() == 1 && group.history.founder().is_none();
        return Err(if is_alone { ALONE } else { OUTSIDER }.to_owned());
    }
    let answers = join_all(
        group
            .peers
            .iter()
            .map(|address| group.dialer.describe(address)),
    )
    .await;
    let founders = answers.iter().flatten().filter_map(|peer| peer.founder);
    let mut founders = founders.chain(group.history.founder());
    if founders.any(|founder| founder != group.node) {
        // The founder may be about to call this node.
        sleep(5 * RETRY_INTERVAL).await;
        return if matches!(group.raft.is_initialized().await, Ok(false)) {
            Err(OUTSIDER.to_owned())
        } else {
            Ok(())
        };
    }
    let mut nodes = BTreeMap::new();
    let mut first = None;
    for (address, answer) in group.peers.iter().zip(answers) {
        let peer =
            answer.map_err(|error| format!("a new group waits for all its peers: {error}"))?;
        if peer.peers != group.peers {
            return Err(format!(
                "{address} has other peers: give all nodes of a new group the same list"
            ));
        }
        if let Some(other) = nodes.insert(peer.node, BasicNode::new(address)) {
            return Err(format!(
                "{address} and {} are one node, or have copies of one directory",
                other.addr
            ));
        }
        first.get_or_insert(peer.node);
    }
    if !nodes.contains_key(&group.node) {
        return Err(OUTSIDER.to_owned());
    }
    if first == Some(group.node) {
        found(group, nodes).await?;
    }
    Ok(())
}

/// Founds a group of one. The operator vouches that no other node has been in it.
pub(crate) async fn found_alone(group: Arc<Group>) -> Result<(), String> {
    let [address] = &group.peers[..] else {
        return Err(
            "only a node with its own address alone in --peers is founded by hand".to_owned(),
        );
    };
    if group
        .raft
        .is_initialized()
        .await
        .is_ok_and(|is_founded| is_founded)
    {
        return Err("this node is in a group already".to_owned());
    }
    let peer = group.dialer.describe(address).await;
    let peer = peer.map_err(|error| format!("give this node's own address in --peers: {error}"))?;
    if peer.node != group.node {
        return Err(format!(
            "{address} is another node: give this node's own address in --peers"
        ));
    }
    found(&group, [(group.node, BasicNode::new(address))].into()).await
}

async fn found(group: &Group, nodes: BTreeMap<u64, BasicNode>) -> Result<(), String> {
    let pinned = group.history.pin(Some(group.node));
    pinned.await.map_err(|error| error.to_string())?;
    if group.history.founder() != Some(group.node) {
        return Err(OUTSIDER.to_owned());
    }
    let founded = group.raft.initialize(nodes).await;
    founded.map_err(|error| error.to_string())?;
    tracing::info!("founded the group");
    Ok(())
}
