//! Founds a new group.
//!
//! That needs every listed node to run, with the same list and in no group. So a node that has lost
//! its disk founds no second group, even if the others are down. A node that has heard of a group
//! counts as part of it, so the nodes found none either if they lose their disks in turn. The
//! service of one of them also has to [allow it](RaftService::may_found). The first node of the
//! sorted list is the founder.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::BasicNode;
use tokio::time::sleep;

use super::member::RaftMember;
use super::service::RaftService;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns when this node is in a group.
pub(super) async fn found_or_wait(member: &dyn RaftService) {
    while matches!(member.raft.is_initialized().await, Ok(false)) {
        let obstacle = try_to_found(member).await.err();
        let before = std::mem::replace(&mut *member.founding_error.lock(), obstacle.clone());
        if let Some(obstacle) = obstacle.filter(|obstacle| Some(obstacle) != before.as_ref()) {
            tracing::warn!("{obstacle}");
        }
        sleep(RETRY_INTERVAL).await;
    }
    *member.founding_error.lock() = None;
}

async fn try_to_found(member: &dyn RaftService) -> Result<(), String> {
    if member.peers.len() < 2 && !member.may_found() {
        let is_alone = member.peers.len() == 1 && member.history.founder().is_none();
        return Err(if is_alone {
            member.advice.unfounded
        } else {
            member.advice.outsider
        }
        .to_owned());
    }
    let answers = join_all(
        member
            .peers
            .iter()
            .map(|address| member.dialer.describe(address)),
    )
    .await;
    let founders = answers.iter().flatten().filter_map(|peer| peer.founder);
    let mut founders = founders.chain(member.history.founder());
    if founders.any(|founder| founder != member.node) {
        // The founder may be about to call this node.
        sleep(5 * RETRY_INTERVAL).await;
        return if matches!(member.raft.is_initialized().await, Ok(false)) {
            Err(member.advice.outsider.to_owned())
        } else {
            Ok(())
        };
    }
    let mut nodes = BTreeMap::new();
    let mut first = None;
    let mut may_found = false;
    for (address, answer) in member.peers.iter().zip(answers) {
        let peer =
            answer.map_err(|error| format!("a new group waits for all its peers: {error}"))?;
        if peer.peers != member.peers {
            return Err(format!(
                "{address} has other peers: give all nodes of a new group the same list (it has {}, \
                 and this node {}), and spell each one's own address as in that list",
                peer.peers.join(","),
                member.peers.join(",")
            ));
        }
        if let Some(other) = nodes.insert(peer.node, BasicNode::new(address)) {
            return Err(format!(
                "{address} and {} are one node, or have copies of one directory",
                other.addr
            ));
        }
        first.get_or_insert(peer.node);
        may_found |= peer.may_found;
    }
    if !nodes.contains_key(&member.node) {
        return Err(member.advice.outsider.to_owned());
    }
    if !may_found {
        return Err(member.advice.unfounded.to_owned());
    }
    if first == Some(member.node) {
        found(member, nodes).await?;
    }
    Ok(())
}

/// Founds a group of one. The operator vouches that no other node has been in it.
pub(crate) async fn found_alone(member: &RaftMember, address: &str) -> Result<(), String> {
    if member
        .raft
        .is_initialized()
        .await
        .is_ok_and(|is_founded| is_founded)
    {
        return Err("this node is in a group already".to_owned());
    }
    let peers = member.advice.peers;
    let peer = member.dialer.describe(address).await;
    let peer = peer.map_err(|error| format!("give this node's own address in {peers}: {error}"))?;
    if peer.node != member.node {
        return Err(format!(
            "{address} is another node: give this node's own address in {peers}"
        ));
    }
    found(member, [(member.node, BasicNode::new(address))].into()).await
}

async fn found(member: &RaftMember, nodes: BTreeMap<u64, BasicNode>) -> Result<(), String> {
    let pinned = member.history.pin(Some(member.node));
    pinned.await.map_err(|error| error.to_string())?;
    if member.history.founder() != Some(member.node) {
        return Err(member.advice.outsider.to_owned());
    }
    let founded = member.raft.initialize(nodes).await;
    founded.map_err(|error| error.to_string())?;
    tracing::info!("founded the group");
    Ok(())
}
