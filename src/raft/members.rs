//! Changes the members of a group. A new node first catches up as a learner, and only then votes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::{BasicNode, ChangeMembers, Instant as _};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::advice::Advice;
use super::member::RaftMember;
use super::types::RaftBatch;
use super::wire::resolve;

pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The refusal of a change that has not begun.
pub(crate) const BUSY: &str = "another change of the members is under way";

/// The addresses of the nodes to remove and to add. With both, one replaces the other.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberChange {
    pub(crate) remove: Option<String>,
    pub(crate) add: Option<String>,
}

/// Runs on the leader. The change goes on if the future is dropped.
pub(crate) async fn change(member: Arc<RaftMember>, change: MemberChange) -> Result<(), String> {
    let shared = Arc::clone(&member);
    let task = tokio::spawn(async move {
        let member = &*shared;
        let _changing = member.changing.try_lock().map_err(|_| BUSY)?;
        let changed = timeout(CHANGE_TIMEOUT, try_change(member, &change)).await;
        changed.unwrap_or_else(|_| Err(unfinished(member, "it takes too long")))?;
        tracing::info!(
            added = change.add,
            removed = change.remove,
            "changed the members"
        );
        Ok::<_, String>(())
    });
    task.await
        .unwrap_or_else(|error| Err(unfinished(&member, error)))
}

fn unfinished(member: &RaftMember, cause: impl std::fmt::Display) -> String {
    let status = member.advice.status;
    format!("the change may be unfinished: look at {status}, and repeat it: {cause}")
}

/// The members with that address. If there is none, those with another name for it.
pub(crate) async fn members_at(member: &RaftMember, address: &str) -> BTreeSet<u64> {
    let members = member.members();
    let exact = members.nodes().filter(|(_, at)| at.addr == address);
    let mut found: BTreeSet<_> = exact.map(|(node, _)| *node).collect();
    if !found.is_empty() {
        return found;
    }
    let wanted = resolve(address).await.unwrap_or_default();
    for (node, at) in members.nodes() {
        let sockets = resolve(&at.addr).await.unwrap_or_default();
        if sockets.iter().any(|socket| wanted.contains(socket)) {
            found.insert(*node);
        }
    }
    found
}

/// The voter that has this address, and answers there.
async fn voter_at(member: &RaftMember, address: &str) -> Option<u64> {
    let node = member.dialer.describe(address).await.ok()?.node;
    let members = member.members();
    let is_voter = members.voter_ids().any(|voter| voter == node);
    (is_voter && members.get_node(&node)?.addr == address).then_some(node)
}

async fn try_change(member: &RaftMember, change: &MemberChange) -> Result<(), String> {
    let members = member.members();
    let Advice {
        status,
        remove,
        replace,
        ..
    } = member.advice;
    let mut removed = BTreeSet::new();
    if let Some(old) = &change.remove {
        removed = members_at(member, old).await;
        if let Some(new) = &change.add
            && let Some(voter) = voter_at(member, new).await
            && !removed.contains(&voter)
        {
            // Either this change is retried, or it would shrink the group.
            return removed.is_empty().then_some(()).ok_or_else(|| {
                format!("{new} is a member already: use {remove} to shrink the group")
            });
        } else if removed.is_empty() {
            return Err(format!(
                "no member has the address {old}: {status} lists them"
            ));
        }
    }
    let mut voters: BTreeMap<_, _> = members
        .voter_ids()
        .filter_map(|voter| Some((voter, members.get_node(&voter)?.clone())))
        .collect();
    let mut added = None;
    if let Some(address) = &change.add {
        let peer = member
            .dialer
            .describe(address)
            .await
            .map_err(|error| format!("start the new node first: {error}"))?;
        if peer
            .founder
            .is_some_and(|founder| Some(founder) != member.history.founder())
        {
            return Err(format!(
                "{address} is a node of another group: start it with an empty directory"
            ));
        }
        if members_at(member, address)
            .await
            .iter()
            .any(|node| *node != peer.node && !removed.contains(node))
        {
            return Err(format!(
                "{address} is a member that has lost its data: use {replace}"
            ));
        }
        if let Some(known) = members
            .get_node(&peer.node)
            .filter(|known| known.addr != *address && !removed.contains(&peer.node))
        {
            return Err(format!(
                "{address} is a member already, as {}: use {replace} to move it",
                known.addr
            ));
        }
        removed.remove(&peer.node);
        voters.insert(peer.node, BasicNode::new(address));
        added = Some((peer.node, BasicNode::new(address)));
    }
    voters.retain(|node, _| !removed.contains(node));
    check_majority(member, &voters).await?;
    if let Some((node, at)) = added {
        // This also moves a member to its new address.
        apply(member, ChangeMembers::SetNodes([(node, at.clone())].into())).await?;
        member.links.set_address(node, &at.addr);
        catch_up(member, node).await?;
    }
    check_storage(member, &voters.keys().copied().collect()).await?;
    apply(
        member,
        ChangeMembers::ReplaceAllVoters(voters.into_keys().collect()),
    )
    .await?;
    if member
        .metrics()
        .membership_config
        .membership()
        .non_write_voter_ids()
        .any(|node| removed.contains(&node))
    {
        apply(member, ChangeMembers::RemoveNodes(removed)).await?;
    }
    Ok(())
}

/// Returns once the node is behind the log by no more than a second, plus a few commits. It then
/// delays no commit as a voter.
pub(super) async fn catch_up(member: &RaftMember, node: u64) -> Result<(), String> {
    let mut heard = Instant::now();
    loop {
        let target = member.metrics().last_log_index;
        let start = Instant::now();
        loop {
            let metrics = member.metrics();
            let (Some(matched), Some(heartbeats)) = (metrics.replication, metrics.heartbeat) else {
                return Err(unfinished(member, "the leader has changed"));
            };
            if matched
                .get(&node)
                .copied()
                .flatten()
                .map(|matched| matched.index)
                >= target
            {
                break;
            }
            if heartbeats
                .get(&node)
                .copied()
                .flatten()
                .is_some_and(|at| at.elapsed() < member.timing.contact())
            {
                heard = Instant::now();
            } else if heard.elapsed() > member.timing.commit(0) {
                return Err(unfinished(member, "the new node does not answer"));
            }
            sleep(Duration::from_millis(20)).await;
        }
        if start.elapsed() < Duration::from_secs(1) + member.timing.of(2, 3) {
            return Ok(());
        }
    }
}

async fn apply(member: &RaftMember, change: ChangeMembers<u64, BasicNode>) -> Result<(), String> {
    member
        .raft
        .change_membership(change, false)
        .await
        .map(drop)
        .map_err(|error| match error.forward_to_leader() {
            Some(_) => unfinished(member, "the leader has changed"),
            None => unfinished(member, error),
        })
}

/// Refuses a change after which the group could not commit, and so could not undo it either.
async fn check_majority(
    member: &RaftMember,
    voters: &BTreeMap<u64, BasicNode>,
) -> Result<(), String> {
    let answers = join_all(voters.values().map(|at| member.dialer.describe(&at.addr))).await;
    let online = voters
        .keys()
        .zip(answers)
        .filter(|(node, answer)| answer.as_ref().is_ok_and(|peer| peer.node == **node))
        .count();
    if 2 * online <= voters.len() {
        return Err(format!(
            "only {online} of {} nodes would be online afterwards, which is no majority",
            voters.len()
        ));
    }
    Ok(())
}

/// Refuses voters of which no majority stores entries. A node with a full or stuck disk still
/// answers.
async fn check_storage(member: &RaftMember, voters: &BTreeSet<u64>) -> Result<(), String> {
    let is_majority = |voters: &BTreeSet<u64>, is_fit: &dyn Fn(&u64) -> bool| {
        2 * voters.iter().filter(|voter| is_fit(voter)).count() > voters.len()
    };
    let mut low = member.links.low_on_disk.lock().clone();
    low.extend(member.is_low_on_disk().then_some(member.node));
    let has_space = |node: &u64| !low.contains(node);
    // If most disks are nearly full already, a change is the way to larger ones.
    let was_healthy = is_majority(&member.members().voter_ids().collect(), &has_space);
    let stored = async {
        let entry = member
            .raft
            .client_write(RaftBatch::default())
            .await
            .ok()?
            .log_id;
        loop {
            let matched = member.metrics().replication?;
            let has_stored = |node: &u64| {
                matched
                    .get(node)
                    .is_some_and(|matched| *matched >= Some(entry))
            };
            if is_majority(voters, &|node| {
                has_stored(node) && (has_space(node) || !was_healthy)
            }) {
                return Some(());
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let cause = "no majority of the nodes would store changes afterwards: a disk is nearly full or stuck, or a node is \
                 behind. Mend or replace that node first";
    let stored = timeout(member.timing.commit(0), stored).await;
    stored.ok().flatten().ok_or_else(|| cause.to_owned())
}

/// Completes a change whose leader has failed half-way. Until then, the group needs a majority of
/// the old members too.
pub(super) async fn finish_changes(member: &RaftMember) {
    loop {
        sleep(Duration::from_secs(1)).await;
        let is_joint = member.metrics().membership_config.get_joint_config().len() > 1;
        if is_joint
            && member.serving.borrow().is_some()
            && let Ok(_changing) = member.changing.try_lock()
        {
            // The next round tries again.
            let _ = timeout(
                CHANGE_TIMEOUT,
                apply(member, ChangeMembers::AddVoterIds(BTreeSet::new())),
            )
            .await;
        }
    }
}
