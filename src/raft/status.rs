//! The state of a group as one node sees it, for operators.

use std::fmt;
use std::time::Duration;

use openraft::ServerState;
use serde::{Deserialize, Serialize};

use super::member::RaftMember;

/// The state of a group, as one member sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The name of the group.
    pub name: String,
    /// The address of this member, once it is in the group.
    pub address: Option<String>,
    /// The part that this member has in it.
    pub role: Role,
    /// The address of the leader, if this member is in contact with one.
    pub leader: Option<String>,
    /// The term of Raft, which each election raises.
    pub term: u64,
    /// The index of the first entry in this member's log. A snapshot has replaced the earlier ones.
    pub first_entry: u64,
    /// The index of the last entry in that log.
    pub last_entry: u64,
    /// The index of the last entry that it has applied.
    pub applied_entry: u64,
    /// The longest round trip to a member that is online.
    pub round_trip: Duration,
    /// The longest time that a write to a disk takes, among the members that are online.
    pub sync_time: Duration,
    /// All members, by their addresses.
    pub members: Vec<MemberStatus>,
    /// Why this member takes no part in the group, and what to do.
    pub waiting: Option<String>,
}

/// One member in a [`Status`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The address at which the others call it.
    pub address: String,
    /// Whether it counts for a majority. A new member does once it has caught up.
    pub is_voter: bool,
    /// Its version of this crate, while it is online.
    pub version: Option<String>,
    /// The number of entries that it lacks. Only the leader knows that.
    pub lag: Option<u64>,
}

impl MemberStatus {
    /// Whether the member that reports is connected to it, or is this one.
    #[must_use]
    pub fn is_online(&self) -> bool {
        self.version.is_some()
    }
}

/// The part that a member has in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    /// It grants the locks.
    Leader,
    /// It asks for votes, or has led and has lost its majority.
    Candidate,
    /// It stores the leader's entries, and votes.
    Follower,
    /// It catches up, and has no vote yet.
    Learner,
    /// It is in no group, or was removed.
    Outsider,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Leader => "leader",
            Self::Candidate => "candidate",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Outsider => "outsider",
        })
    }
}

/// The index after that one.
fn next(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

impl RaftMember {
    pub(crate) fn status(&self) -> Status {
        let metrics = self.metrics();
        let leader = self.leader.borrow().clone();
        let config = &metrics.membership_config;
        let is_removed = self.is_removed();
        let role = match metrics.state {
            _ if config.get_node(&self.node).is_none() || is_removed => Role::Outsider,
            ServerState::Leader if leader.is_some() => Role::Leader,
            ServerState::Leader | ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner | ServerState::Shutdown => Role::Learner,
        };
        let nodes = config.nodes();
        let nodes = nodes.filter(|(node, _)| **node != self.node || !is_removed);
        let members = nodes.map(|(node, at)| MemberStatus {
            address: at.addr.clone(),
            is_voter: config.voter_ids().any(|voter| voter == *node),
            version: match self.contacts.get(*node) {
                _ if *node == self.node => Some(env!("CARGO_PKG_VERSION").to_owned()),
                contact => contact.map(|contact| contact.version),
            },
            lag: metrics.replication.as_ref().map(|matched| {
                let matched = matched.get(node).copied().flatten().map(|id| id.index);
                next(metrics.last_log_index).saturating_sub(next(matched))
            }),
        });
        let mut members: Vec<_> = members.collect();
        members.sort_by(|one, other| one.address.cmp(&other.address));
        let delays = self.timing.delays();
        Status {
            name: self.name.clone(),
            address: config.get_node(&self.node).map(|at| at.addr.clone()),
            role,
            leader: leader.map(|leader| leader.address),
            term: metrics.current_term,
            first_entry: next(metrics.purged.map(|purged| purged.index)),
            last_entry: metrics.last_log_index.unwrap_or(0),
            applied_entry: metrics.last_applied.map_or(0, |applied| applied.index),
            round_trip: delays.round_trip,
            sync_time: delays.sync,
            members,
            waiting: self.obstacle(),
        }
    }

    /// The name, the help and the value of each gauge.
    #[rustfmt::skip]
    pub(crate) fn gauges(&self) -> [(&'static str, &'static str, u64); 6] {
        let metrics = self.metrics();
        let leader = self.leader.borrow().as_ref().map(|leader| leader.node);
        let followers = metrics.replication.iter().flat_map(|progress| progress.values());
        let slowest = followers.map(|matched| next(matched.map(|id| id.index))).min();
        let last = next(metrics.last_log_index).max(next(metrics.cluster_committed.map(|committed| committed.index)));
        let lag = last.saturating_sub(slowest.unwrap_or(next(metrics.last_applied.map(|applied| applied.index))));
        let online = metrics.membership_config.voter_ids().filter(|voter| self.is_online(*voter));
        [
            ("tenure_leader", "1 if this node is the leader.", (leader == Some(self.node)).into()),
            ("tenure_has_leader", "1 if this node is in contact with a leader.", leader.is_some().into()),
            ("tenure_term", "The term, which each election raises.", metrics.current_term),
            ("tenure_voters", "Nodes that vote.", self.voters().len() as u64),
            ("tenure_voters_online", "Voters that this node is connected to, with itself.", online.count() as u64),
            ("tenure_lag_entries", "Entries that this node has yet to apply; on the leader, that the slowest node lacks.", lag),
        ]
    }
}
