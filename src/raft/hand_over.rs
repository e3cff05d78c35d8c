//! When and to which node the leader hands over.

use std::cmp::Reverse;
use std::time::Duration;

use openraft::Instant as _;
use tokio::time::{Instant, sleep, timeout};

use super::member::RaftMember;
use super::members::{catch_up, members_at};
use super::observer::RaftTask;
use super::service::RaftService;
use super::timing::within;

/// A leader hands over if one write to its disk takes `STUCK_AFTER` longer than those of the
/// others, or the disk is nearly full. It does so only after it has led for `SHORTEST_LEAD`, since
/// the other disks may be no better.
const STUCK_AFTER: Duration = Duration::from_secs(3);
const SHORTEST_LEAD: Duration = Duration::from_secs(5);
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// Returns when the leader should hand over.
pub(super) async fn wait_for_reason(member: &dyn RaftService) {
    let mut leaving = member.is_leaving.subscribe();
    let mut transfer_target = member.transfer_target.subscribe();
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
        let Some(successor) = successor(member) else {
            continue;
        };
        if is_linked_to_majority(member, member.node) {
            reached = Instant::now();
        } else if reached.elapsed() > member.timing.answer()
            && is_linked_to_majority(member, successor)
        {
            return tracing::warn!(
                "handing the leadership over, since the other nodes can't connect to this one"
            );
        }
        let usual = member.contacts.delays().unwrap_or_default().sync;
        let is_unfit = member.is_low_on_disk() || member.log.busy_for() > STUCK_AFTER + usual;
        if is_unfit
            && since.elapsed() > SHORTEST_LEAD
            && !member.links.low_on_disk.lock().contains(&successor)
        {
            return tracing::warn!("handing the leadership over, since the disk is full or stuck");
        }
    }
}

/// Whether `node` and a majority can connect in both directions. A leader connects to send entries,
/// and followers to forward commands.
fn is_linked_to_majority(member: &RaftMember, node: u64) -> bool {
    let reaches = |from: u64, to: u64| match member.contacts.get(from) {
        _ if from == member.node => member.contacts.is_online(to),
        Some(contact) => contact
            .report
            .is_none_or(|report| !report.offline.contains(&to)),
        None => false,
    };
    let voters: Vec<_> = member.members().voter_ids().collect();
    let linked = voters
        .iter()
        .filter(|voter| **voter == node || reaches(node, **voter) && reaches(**voter, node));
    2 * linked.count() > voters.len()
}

/// The best voter of those that have answered lately: by its connections, its disk space and its
/// log. Among equals, the service chooses. `None` unless this node leads.
fn successor(member: &dyn RaftService) -> Option<u64> {
    let metrics = member.metrics();
    let matched = metrics.replication?;
    let heard = metrics.heartbeat?;
    let silence = |node: &u64| {
        let heard = heard.get(node).copied().flatten();
        heard.map_or(Duration::MAX, |heard| heard.elapsed())
    };
    let voters = metrics
        .membership_config
        .voter_ids()
        .filter(|voter| *voter != member.node && silence(voter) < member.timing.answer());
    let (low, transfer_target) = (
        member.links.low_on_disk.lock().clone(),
        *member.transfer_target.borrow(),
    );
    voters.max_by_key(|voter| {
        (
            Some(*voter) == transfer_target,
            is_linked_to_majority(member, *voter),
            !low.contains(voter),
            matched.get(voter).copied(),
            member.prefers(*voter),
            Reverse(silence(voter)),
        )
    })
}

/// Transfers the leadership. The service must have stopped serving.
pub(super) async fn hand_over(member: &dyn RaftService) {
    let successor = successor(member);
    scopeguard::defer!(member.transfer_target.send_replace(None););
    let Some(successor) = successor else {
        return;
    };
    let mut leader = member.leader.subscribe();
    let handed_over = async {
        member
            .raft
            .trigger()
            .transfer_leader(successor)
            .await
            .ok()?;
        let other = leader.wait_for(|leader| {
            leader
                .as_ref()
                .is_some_and(|leader| leader.node != member.node)
        });
        other.await.ok().map(drop)
    };
    if within(Instant::now(), || member.timing.hand_over(), handed_over)
        .await
        .flatten()
        .is_none()
    {
        member.observer.fail(
            RaftTask::HandOver,
            &"no node has taken the leadership over in time: the group will elect one",
        );
    }
}

/// Makes this node hand over to the one with that address, or to the best successor.
pub(crate) async fn transfer(member: &dyn RaftService, to: Option<String>) -> Result<(), String> {
    let status = member.advice.status;
    let node = match &to {
        None => successor(member).ok_or("no other voter is online")?,
        Some(address) => {
            let there = members_at(member, address).await;
            let voter = member
                .members()
                .voter_ids()
                .find(|voter| there.contains(voter));
            voter
                .ok_or_else(|| format!("no voter has the address {address}: {status} lists them"))?
        }
    };
    // The reports of a node that has just started are a ping behind.
    let linked = async {
        while !is_linked_to_majority(member, node) {
            sleep(member.timing.ping() / 4).await;
        }
    };
    if node == member.node {
        return Ok(());
    } else if timeout(member.timing.answer(), linked).await.is_err() {
        return Err(format!(
            "that node is not connected to a majority: {status} shows which are online"
        ));
    } else if member.links.low_on_disk.lock().contains(&node) {
        return Err("the disk of that node is nearly full".to_owned());
    }
    let is_caught_up = timeout(member.timing.commit(0), catch_up(member, node)).await;
    if !matches!(is_caught_up, Ok(Ok(()))) {
        return Err(format!("that node lacks entries: {status} shows its lag"));
    }
    tracing::info!("handing the leadership over, as an operator has asked");
    let mut leader = member.leader.subscribe();
    let term = member.metrics().current_term;
    member.transfer_target.send_replace(Some(node));
    scopeguard::defer!(member.transfer_target.send_replace(None););
    let next = async {
        let next =
            leader.wait_for(|leader| leader.as_ref().is_some_and(|leader| leader.term > term));
        Some(next.await.ok()?.as_ref()?.node)
    };
    match within(Instant::now(), || 2 * member.timing.failover(), next)
        .await
        .flatten()
    {
        Some(next) if next == node || to.is_none() && next != member.node => Ok(()),
        _ => Err(format!(
            "that node has not taken over: look at {status}, and repeat it"
        )),
    }
}
