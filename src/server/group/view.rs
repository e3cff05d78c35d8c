//! Keeps a node's view up to date: the master, and whether the node is cut off.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::node::ServerGroup;
use crate::raft::{KnownLeader, POLL_INTERVAL};
use crate::server::stats::BackgroundTask;

/// Runs before the leader is published, so that no client sees a new one with an outdated master.
pub(super) fn review_master(group: &ServerGroup, leader: Option<&KnownLeader>, elected: Instant) {
    let master = leader.and_then(|leader| master(group, leader, elected));
    group
        .master
        .send_if_modified(|known| std::mem::replace(known, master) != master);
}

/// The master, if clients can be sent there now.
fn master(group: &ServerGroup, leader: &KnownLeader, elected: Instant) -> Option<u64> {
    if leader.node == group.node && !master_stays(group, elected) {
        group.name_master(leader.term, group.node, false);
    }
    let masters = group.masters.lock();
    let master = masters.naming.map_or(leader.node, |naming| naming.node);
    let can_serve = if master == leader.node {
        true
    } else if master == group.node {
        group.can_serve()
    } else {
        group.contacts.is_online(master) && masters.can_serve(master)
    };
    can_serve.then_some(master)
}

/// For the leader: whether the latest naming still holds.
fn master_stays(group: &ServerGroup, elected: Instant) -> bool {
    let masters = group.masters.lock();
    let Some(naming) = masters.naming else {
        return false;
    };
    // No node could serve before this one was elected.
    let timeout = if elected.elapsed() < group.timing.answer() {
        Duration::MAX
    } else {
        group.timing.contact() + group.timing.isolation()
    };
    naming.node == group.node || group.has_member(naming.node) && masters.stays(naming, timeout)
}

/// Runs after the leader is published.
pub(super) fn review_service(group: &ServerGroup) {
    let mut view = *group.view.lock();
    let master = *group.master.borrow();
    if let Some(master) = master
        && view
            .last_master
            .replace(master)
            .is_some_and(|last| last != master)
    {
        group.shards.channels.expect_resubscriptions(Duration::ZERO);
    }
    // A pause of this process does not count: the leader's calls may be waiting in a socket.
    let step = view.reviewed.elapsed().min(3 * POLL_INTERVAL);
    view.reviewed = Instant::now();
    let prolonged =
        |time: Duration, goes_on: bool| if goes_on { time + step } else { Duration::ZERO };
    view.cut_off_for = prolonged(view.cut_off_for, !group.reaches_leader());
    view.behind_for = prolonged(view.behind_for, group.lacks_entries());
    *group.view.lock() = view;
    let is_far_behind = view.behind_for > group.timing.isolation();
    group.is_far_behind.store(is_far_behind, Ordering::Relaxed);
    if group.machine.proposal.expire(2 * group.timing.failover()) {
        let cause =
            "disconnected the clients of its last batch, since no leader has told its outcome";
        group.shards.stats.fail(BackgroundTask::Commit, cause);
    }
}
