//! The state of a group as one node sees it, for operators.

use std::fmt::Write;

use openraft::ServerState;

use super::node::Group;

/// The index after that one.
fn next(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// In the form of `INFO`.
pub(crate) fn status(group: &Group) -> String {
    let metrics = group.metrics();
    let leader = group.leader.borrow().clone();
    let members = &metrics.membership_config;
    let is_removed = group.is_removed();
    let role = match metrics.state {
        _ if members.get_node(&group.node).is_none() || is_removed => "outsider",
        ServerState::Leader if leader.is_some() => "leader",
        ServerState::Leader | ServerState::Candidate => "candidate",
        ServerState::Follower => "follower",
        ServerState::Learner | ServerState::Shutdown => "learner",
    };
    let delays = group.timing.delays();
    let own_version = env!("CARGO_PKG_VERSION");
    let mut text = format!(
        "group:{}\r\nrole:{role}\r\nleader:{}\r\nterm:{}\r\nlast_entry:{}\r\napplied_entry:{}\r\nversion:{own_version}\r\n\
         round_trip_ms:{}\r\nsync_ms:{}\r\n",
        group.name,
        leader.as_ref().map_or("", |leader| &leader.address),
        metrics.current_term,
        metrics.last_log_index.unwrap_or(0),
        metrics.last_applied.map_or(0, |applied| applied.index),
        delays.round_trip.as_millis(),
        delays.sync.as_millis(),
    );
    let mut nodes: Vec<_> = members.nodes().collect();
    nodes.retain(|(node, _)| **node != group.node || !is_removed);
    nodes.sort_by_key(|(_, at)| &at.addr);
    for (number, (node, at)) in nodes.into_iter().enumerate() {
        let version = match group.contacts.get(*node) {
            _ if *node == group.node => Some(own_version.to_owned()),
            contact => contact.map(|contact| contact.version),
        };
        let is_voter = members.voter_ids().any(|voter| voter == *node);
        let [voter, online] = [is_voter, version.is_some()].map(u8::from);
        let _ = write!(
            text,
            "node{number}:address={},voter={voter},online={online}",
            at.addr
        );
        if let Some(matched) = &metrics.replication {
            let matched = matched
                .get(node)
                .copied()
                .flatten()
                .map(|matched| matched.index);
            let lag = next(metrics.last_log_index).saturating_sub(next(matched));
            let _ = write!(text, ",lag={lag}");
        }
        if let Some(version) = version {
            let _ = write!(text, ",version={version}");
        }
        text.push_str("\r\n");
    }
    if let Some(obstacle) = group.obstacle() {
        let _ = write!(text, "waiting:{obstacle}\r\n");
    }
    text
}

/// The name, help and value of each gauge.
#[rustfmt::skip]
pub(crate) fn gauges(group: &Group) -> [(&'static str, &'static str, u64); 6] {
    let metrics = group.metrics();
    let leader = group.leader.borrow().as_ref().map(|leader| leader.node);
    let followers = metrics.replication.iter().flat_map(|progress| progress.values());
    let slowest = followers.map(|matched| next(matched.map(|id| id.index))).min();
    let last = next(metrics.last_log_index).max(next(metrics.cluster_committed.map(|committed| committed.index)));
    let lag = last.saturating_sub(slowest.unwrap_or(next(metrics.last_applied.map(|applied| applied.index))));
    let online = metrics.membership_config.voter_ids().filter(|voter| *voter == group.node || group.contacts.is_online(*voter));
    [
        ("tenure_leader", "1 if this node is the leader.", (leader == Some(group.node)).into()),
        ("tenure_has_leader", "1 if this node is in contact with a leader.", leader.is_some().into()),
        ("tenure_term", "The term, which each election raises.", metrics.current_term),
        ("tenure_voters", "Nodes that vote.", group.voters() as u64),
        ("tenure_voters_online", "Voters that this node is connected to, with itself.", online.count() as u64),
        ("tenure_lag_entries", "Entries that this node has yet to apply; on the leader, that the slowest node lacks.", lag),
    ]
}
