//! When and to which node the leader hands over.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use tokio::time::{Instant, sleep, timeout};

use super::members::{catch_up, members_at};
use super::node::Group;
use super::timing::within;
use crate::server::stats::Task;

/// A leader hands over if one write to its disk takes `STUCK_AFTER` longer than those of the
/// others, or the disk is nearly full. It does so only after it has led for `SHORTEST_LEAD`, since
/// the other disks may be no better.
const STUCK_AFTER: Duration = Duration::from_secs(3);
const SHORTEST_LEAD: Duration = Duration::from_secs(5);
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// Returns when the leader should hand over.
pub(super) async fn wait_for_reason(group: &Group) {
    let mut leaving = group.is_leaving.subscribe();
    let mut transfer_target = group.transfer_target.subscribe();
    let since = Instant::now();
    let mut reached = Instant::now();
    loop {
        let asked = async {
            tokio::select! {
                _ = leaving.wait_for(|is_leaving| *is_leaving) => {}
                _ = transfer_target.wait_for(Option::is_some) => {}
            }
        };
        if timeout(REVIEW_INTERVAL, asked).await.is_ok() {
            return;
        }
        let Some(successor) = successor(group) else {
            continue;
        };
        if is_linked_to_majority(group, group.node) {
            reached = Instant::now();
        } else if reached.elapsed() > group.timing.answer()
            && is_linked_to_majority(group, successor)
        {
            return tracing::warn!(
                "handing the leadership over, since the other nodes can't connect to this one"
            );
        }
        let usual = group.contacts.delays().unwrap_or_default().sync;
        let is_unfit = group.is_low_on_disk() || group.log.busy_for() > STUCK_AFTER + usual;
        if is_unfit
            && since.elapsed() > SHORTEST_LEAD
            && !group.links.low_on_disk.lock().contains(&successor)
        {
            return tracing::warn!("handing the leadership over, since the disk is full or stuck");
        }
    }
}

/// Whether `node` and a majority can connect in both directions. A leader connects to send entries,
/// and followers to forward commands.
fn is_linked_to_majority(group: &Group, node: u64) -> bool {
    let reaches = |from: u64, to: u64| match group.contacts.get(from) {
        _ if from == group.node => group.contacts.is_online(to),
        Some(contact) => contact
            .report
            .is_none_or(|report| !report.offline.contains(&to)),
        None => false,
    };
    let voters: Vec<_> = group.members().voter_ids().collect();
    let linked = voters
        .iter()
        .filter(|voter| **voter == node || reaches(node, **voter) && reaches(**voter, node));
    2 * linked.count() > voters.len()
}

/// The best voter of those that have answered lately: by its connections, its disk space and its
/// log. Among equals it is the master, unless that has to yield. `None` unless this node leads.
fn successor(group: &Group) -> Option<u64> {
    let metrics = group.metrics();
    let matched = metrics.replication?;
    let heard = metrics.heartbeat?;
    let silence = |node: &u64| {
        let heard = heard.get(node).copied().flatten();
        heard.map_or(Duration::MAX, |heard| heard.elapsed())
    };
    let voters = metrics
        .membership_config
        .voter_ids()
        .filter(|voter| *voter != group.node && silence(voter) < group.timing.answer());
    let (low, transfer_target) = (
        group.links.low_on_disk.lock().clone(),
        *group.transfer_target.borrow(),
    );
    let naming = group.masters.lock().naming;
    voters.max_by_key(|voter| {
        (
            Some(*voter) == transfer_target,
            is_linked_to_majority(group, *voter),
            !low.contains(voter),
            matched.get(voter).copied(),
            naming.map(|naming| (naming.node == *voter) != naming.must_yield),
            Reverse(silence(voter)),
        )
    })
}

/// Transfers the leadership. The keyspace must be closed.
pub(super) async fn hand_over(group: &Group) {
    let successor = successor(group);
    scopeguard::defer!(group.transfer_target.send_replace(None););
    let Some(successor) = successor else {
        return;
    };
    let mut leader = group.leader.subscribe();
    let handed_over = async {
        group.raft.trigger().transfer_leader(successor).await.ok()?;
        let other = leader.wait_for(|leader| {
            leader
                .as_ref()
                .is_some_and(|leader| leader.node != group.node)
        });
        other.await.ok().map(drop)
    };
    if within(Instant::now(), || group.timing.hand_over(), handed_over)
        .await
        .flatten()
        .is_none()
    {
        group.shards.stats.fail(
            Task::HandOver,
            "no node has taken the leadership over in time: the group will elect one",
        );
    }
}

/// As [`transfer`] to the best successor. The master follows as soon as its clients pause.
pub(crate) async fn fail_over(group: Arc<Group>) -> Result<(), String> {
    let naming = group.masters.lock().naming;
    let serving = *group.serving.borrow();
    if let (Some(naming), Some(serving)) = (naming, serving) {
        group.name_master(serving.term, naming.node, true);
    }
    transfer(group, None).await
}

/// Makes this node hand over to the one with that address, or to the best successor.
pub(crate) async fn transfer(group: Arc<Group>, to: Option<String>) -> Result<(), String> {
    let node = match &to {
        None => successor(&group).ok_or("no other voter is online")?,
        Some(address) => {
            let there = members_at(&group, address).await;
            let voter = group
                .members()
                .voter_ids()
                .find(|voter| there.contains(voter));
            voter.ok_or_else(|| {
                format!("no voter has the address {address}: TENURE.GROUP STATUS lists them")
            })?
        }
    };
    // The reports of a node that has just started are a ping behind.
    let linked = async {
        while !is_linked_to_majority(&group, node) {
            sleep(group.timing.ping() / 4).await;
        }
    };
    if node == group.node {
        return Ok(());
    } else if timeout(group.timing.answer(), linked).await.is_err() {
        return Err(
            "that node is not connected to a majority: TENURE.GROUP STATUS shows which are online"
                .to_owned(),
        );
    } else if group.links.low_on_disk.lock().contains(&node) {
        return Err("the disk of that node is nearly full".to_owned());
    }
    let is_caught_up = timeout(group.timing.commit(0), catch_up(&group, node)).await;
    if !matches!(is_caught_up, Ok(Ok(()))) {
        return Err("that node lacks entries: TENURE.GROUP STATUS shows its lag".to_owned());
    }
    tracing::info!("handing the leadership over, as an operator has asked");
    let mut leader = group.leader.subscribe();
    let term = group.metrics().current_term;
    group.transfer_target.send_replace(Some(node));
    scopeguard::defer!(group.transfer_target.send_replace(None););
    let next = async {
        let next =
            leader.wait_for(|leader| leader.as_ref().is_some_and(|leader| leader.term > term));
        Some(next.await.ok()?.as_ref()?.node)
    };
    match within(Instant::now(), || 2 * group.timing.failover(), next)
        .await
        .flatten()
    {
        Some(next) if next == node || to.is_none() && next != group.node => Ok(()),
        _ => Err(
            "that node has not taken over: look at TENURE.GROUP STATUS, and repeat it".to_owned(),
        ),
    }
}
