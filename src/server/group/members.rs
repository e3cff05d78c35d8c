//! Shows and changes the members of a group. A new node first catches up as a learner, and only then votes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::{BasicNode, ChangeMembers, Instant as _, ServerState};
use tokio::time::{Instant, sleep, timeout};

use super::node::{CONTACT_TIMEOUT, Group};

const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// A node that is being added has failed if it answers no heartbeat for this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Addresses of nodes. To have both is to replace one.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) remove: Option<String>,
    pub(crate) add: Option<String>,
}

/// The state of the group as this node sees it, in the form of `INFO`.
pub(crate) fn status(group: &Group) -> String {
    let (metrics, leader) = (group.metrics(), group.leader.borrow().clone());
    let members = &metrics.membership_config;
    let role = match metrics.state {
        _ if members.get_node(&group.node).is_none() => "outsider",
        ServerState::Leader if leader.is_some() => "leader",
        ServerState::Leader | ServerState::Candidate => "candidate",
        ServerState::Follower => "follower",
        ServerState::Learner | ServerState::Shutdown => "learner",
    };
    let mut text = format!(
        "group:{}\r\nrole:{role}\r\nleader:{}\r\nterm:{}\r\nlast_entry:{}\r\napplied_entry:{}\r\n",
        group.name,
        leader.as_ref().map_or("", |it| &it.address),
        metrics.current_term,
        metrics.last_log_index.unwrap_or(0),
        metrics.last_applied.map_or(0, |it| it.index),
    );
    let mut nodes: Vec<_> = members.nodes().collect();
    nodes.sort_by_key(|(_, at)| &at.addr);
    for (number, (node, at)) in nodes.into_iter().enumerate() {
        let is_voter = members.voter_ids().any(|it| it == *node);
        let _ = write!(
            text,
            "node{number}:address={},voter={}",
            at.addr,
            u8::from(is_voter)
        );
        if let (Some(matched), Some(heard)) = (&metrics.replication, &metrics.heartbeat) {
            let next = |index: Option<u64>| index.map_or(0, |it| it + 1);
            let lag = next(metrics.last_log_index).saturating_sub(next(
                matched.get(node).copied().flatten().map(|it| it.index),
            ));
            let is_heard = heard
                .get(node)
                .copied()
                .flatten()
                .is_some_and(|it| it.elapsed() < CONTACT_TIMEOUT);
            let _ = write!(
                text,
                ",online={},lag={lag}",
                u8::from(is_heard || *node == group.node)
            );
        }
        text.push_str("\r\n");
    }
    if let Some(obstacle) = group.obstacle() {
        let _ = write!(text, "waiting:{obstacle}\r\n");
    }
    text
}

/// Runs on the leader. The change goes on if the future is dropped.
pub(crate) async fn change(group: Arc<Group>, change: Change) -> Result<(), String> {
    let task = tokio::spawn(async move {
        let _changing = group
            .changing
            .try_lock()
            .map_err(|_| "another change of the members is under way")?;
        let changed = timeout(CHANGE_TIMEOUT, try_change(&group, &change)).await;
        changed.unwrap_or_else(|_| Err(unfinished("it takes too long")))?;
        tracing::info!(
            added = change.add,
            removed = change.remove,
            "changed the members"
        );
        Ok::<_, String>(())
    });
    task.await.unwrap_or_else(|error| Err(unfinished(error)))
}

fn unfinished(cause: impl std::fmt::Display) -> String {
    format!("the change may be unfinished: look at TENURE.GROUP STATUS, and repeat it: {cause}")
}

async fn try_change(group: &Group, change: &Change) -> Result<(), String> {
    let members = group.metrics().membership_config;
    let at = |address: &String| {
        members
            .nodes()
            .filter(|(_, it)| it.addr == *address)
            .map(|(node, _)| *node)
            .collect::<BTreeSet<_>>()
    };
    let mut removed = change.remove.as_ref().map(at).unwrap_or_default();
    let is_voter = |node: &u64| members.voter_ids().any(|it| it == *node);
    let voter = change.add.as_ref().filter(|it| at(it).iter().any(is_voter));
    if let Some(new) = voter.filter(|new| change.remove.as_ref().is_some_and(|old| old != *new)) {
        // Either this change is repeated, or it would shrink the group.
        return removed.is_empty().then_some(()).ok_or_else(|| {
            format!("{new} is a member already: use TENURE.GROUP REMOVE to shrink the group")
        });
    }
    if let Some(address) = change.remove.as_ref().filter(|_| removed.is_empty()) {
        return Err(format!(
            "no member has the address {address}: TENURE.GROUP STATUS lists them"
        ));
    }
    let mut voters: BTreeMap<_, _> = members
        .voter_ids()
        .filter_map(|it| Some((it, members.get_node(&it)?.clone())))
        .collect();
    let mut added = None;
    if let Some(address) = &change.add {
        let peer = group
            .dialer
            .describe(address)
            .await
            .map_err(|error| format!("start the new node first: {error}"))?;
        if peer
            .founder
            .is_some_and(|it| Some(it) != group.memory.founder())
        {
            return Err(format!(
                "{address} is a node of another group: start it with an empty directory"
            ));
        }
        if at(address)
            .iter()
            .any(|it| *it != peer.node && !removed.contains(it))
        {
            return Err(format!(
                "{address} is a member that has lost its data: use TENURE.GROUP REPLACE"
            ));
        }
        if let Some(known) = members
            .get_node(&peer.node)
            .filter(|it| it.addr != *address && !removed.contains(&peer.node))
        {
            return Err(format!(
                "{address} is a member already, as {}: use TENURE.GROUP REPLACE to move it",
                known.addr
            ));
        }
        removed.remove(&peer.node);
        voters.insert(peer.node, BasicNode::new(address));
        added = Some((peer.node, BasicNode::new(address)));
    }
    voters.retain(|node, _| !removed.contains(node));
    check_majority(group, &voters).await?;
    if let Some((node, at)) = added {
        // This also moves a member to its new address.
        apply(group, ChangeMembers::SetNodes([(node, at.clone())].into())).await?;
        group.links.addresses.lock().insert(node, at.addr);
        catch_up(group, node).await?;
    }
    apply(
        group,
        ChangeMembers::ReplaceAllVoters(voters.into_keys().collect()),
    )
    .await?;
    if group
        .metrics()
        .membership_config
        .membership()
        .non_write_voter_ids()
        .any(|it| removed.contains(&it))
    {
        apply(group, ChangeMembers::RemoveNodes(removed)).await?;
    }
    Ok(())
}

/// Returns when the node has got, within a second, all that the log had before. It then delays no commit as a voter.
async fn catch_up(group: &Group, node: u64) -> Result<(), String> {
    let mut heard = Instant::now();
    loop {
        let (target, start) = (group.metrics().last_log_index, Instant::now());
        loop {
            let metrics = group.metrics();
            let (Some(matched), Some(heartbeats)) = (metrics.replication, metrics.heartbeat) else {
                return Err(unfinished("the leader has changed"));
            };
            if matched.get(&node).copied().flatten().map(|it| it.index) >= target {
                break;
            }
            if heartbeats
                .get(&node)
                .copied()
                .flatten()
                .is_some_and(|it| it.elapsed() < CONTACT_TIMEOUT)
            {
                heard = Instant::now();
            } else if heard.elapsed() > SILENCE_TIMEOUT {
                return Err(unfinished("the new node does not answer"));
            }
            sleep(Duration::from_millis(20)).await;
        }
        if start.elapsed() < Duration::from_secs(1) {
            return Ok(());
        }
    }
}

async fn apply(group: &Group, change: ChangeMembers<u64, BasicNode>) -> Result<(), String> {
    group
        .raft
        .change_membership(change, false)
        .await
        .map(drop)
        .map_err(unfinished)
}

/// Refuses a change after which the group could not commit, and so could not undo it either.
async fn check_majority(group: &Group, voters: &BTreeMap<u64, BasicNode>) -> Result<(), String> {
    let answers = join_all(voters.values().map(|at| group.dialer.describe(&at.addr))).await;
    let online = voters
        .keys()
        .zip(answers)
        .filter(|(node, answer)| answer.as_ref().is_ok_and(|it| it.node == **node))
        .count();
    if 2 * online <= voters.len() {
        return Err(format!(
            "only {online} of {} nodes would be online afterwards, which is no majority",
            voters.len()
        ));
    }
    Ok(())
}

/// Completes a change whose leader has failed half-way. Until then, the group needs a majority of the old members too.
pub(super) async fn finish_changes(group: &Group) {
    loop {
        sleep(Duration::from_secs(1)).await;
        let is_joint = group.metrics().membership_config.get_joint_config().len() > 1;
        if is_joint
            && *group.is_serving.borrow()
            && let Ok(_changing) = group.changing.try_lock()
        {
            // The next round tries again.
            let _ = timeout(
                CHANGE_TIMEOUT,
                apply(group, ChangeMembers::AddVoterIds(BTreeSet::new())),
            )
            .await;
        }
    }
}
