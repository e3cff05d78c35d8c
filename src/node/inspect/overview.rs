//! The members and shards of a cluster: what the nodes say of themselves, and what the rosters say
//! of those that are silent.

use std::collections::BTreeMap;
use std::time::Duration;

use super::found::{MemberState, ShardStatus};
use super::merged::Merged;
use super::messages::ReportedNode;
use super::roster::Rosters;
use super::spans::SpanSet;
use crate::routing::Span;
use crate::types::SharedSort;

/// The result of [`overview`](super::Inspector::overview).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Overview {
    /// In the order of their addresses and labels. After a restart, two have the same.
    pub members: Vec<Member>,
    /// In the order of their spans.
    pub shards: Vec<Shard>,
    /// The spans for which no node has answered in time, in their order.
    pub unanswered: Vec<Span>,
}

impl Overview {
    /// Returns `true` if all shards have answered.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.unanswered.is_empty()
    }
}

/// A node that serves shards, or a member of a [`Cluster`](crate::node::cluster::Cluster).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The address that it has announced. `None` without a `Cluster`.
    pub address: Option<String>,
    /// The [label](crate::node::NodeBuilder::label) of its node, if it has answered.
    pub label: Option<String>,
    /// Its state.
    pub state: MemberState,
    /// The number of its shards.
    pub shards: u64,
    /// The [number of its leases](crate::LockManager::len), if it has answered.
    pub locks: Option<u64>,
    /// How long ago another member has seen it go.
    pub gone_for: Option<Duration>,
}

/// A shard, or a span for which neither a node nor the map of a cluster has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shard {
    /// Its slots or keys.
    pub span: Span,
    /// The address of its owner, which may be dead. Without a cluster, the label of its node.
    pub owner: Option<String>,
    /// Its epoch, if that is known.
    pub epoch: Option<u64>,
    /// Its state.
    pub status: ShardStatus,
    /// While it is [recovered](ShardStatus::Recovering): the address of the member that has gone.
    pub taken_from: Option<String>,
}

/// Names a row of the members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MemberIdentity {
    Session(u64),
    /// The origin of a node that is no member.
    Node(u64),
}

struct Assembly<'r> {
    rosters: &'r Rosters,
    members: BTreeMap<MemberIdentity, Member>,
    shards: BTreeMap<Span, Shard>,
}

pub(super) fn assemble(found: &Merged, unanswered: SpanSet) -> Overview {
    let rosters = &found.rosters;
    let members = rosters.members().map(|own| {
        let member = Member {
            address: Some(own.address),
            gone_for: own.gone_for,
            ..Member::new(own.state)
        };
        (MemberIdentity::Session(own.session), member)
    });
    let mut assembly = Assembly {
        rosters,
        members: BTreeMap::new(),
        shards: BTreeMap::new(),
    };
    assembly.members.extend(members);
    for report in &found.reports {
        assembly.add_report(report);
    }
    assembly.add_silent(&unanswered);
    let mut members: Vec<_> = assembly.members.into_values().collect();
    for member in &mut members {
        if member.state == MemberState::Serving && member.shards == 0 {
            member.state = MemberState::Idle;
        }
    }
    members.order_by_key(|own| {
        (
            own.address.clone(),
            own.state,
            own.gone_for,
            own.label.clone(),
        )
    });
    Overview {
        members,
        shards: assembly.shards.into_values().collect(),
        unanswered: unanswered.into_vec(),
    }
}

impl Member {
    fn new(state: MemberState) -> Self {
        Self {
            address: None,
            label: None,
            state,
            shards: 0,
            locks: None,
            gone_for: None,
        }
    }
}

impl Assembly<'_> {
    fn add_report(&mut self, report: &ReportedNode) {
        let session = self.rosters.senders.get(&report.origin).copied();
        let identity = session.map_or(MemberIdentity::Node(report.origin), MemberIdentity::Session);
        let new = || Member::new(MemberState::Serving);
        let member = self.members.entry(identity).or_insert_with(new);
        member.label = Some(report.label.clone());
        member.locks = Some(report.leases);
        for own in &report.shards {
            let assigned = self.rosters.shard(&own.span);
            let is_offered = assigned.is_some_and(|shard| {
                shard.status == ShardStatus::Moving
                    && shard.epoch == own.epoch
                    && Some(shard.owner) == session
            });
            let shard = Shard {
                span: own.span.clone(),
                owner: member.address.clone().or_else(|| member.label.clone()),
                epoch: Some(own.epoch),
                status: if own.is_frozen || is_offered {
                    ShardStatus::Moving
                } else {
                    ShardStatus::Served
                },
                taken_from: None,
            };
            member.shards += u64::from(self.shards.insert(own.span.clone(), shard).is_none());
        }
    }

    fn add_silent(&mut self, unanswered: &SpanSet) {
        let rosters = self.rosters;
        let address_of = |session| rosters.address_of(session).map(str::to_owned);
        let mut mapped = vec![];
        for assigned in rosters.shards_in(unanswered) {
            let status = match assigned.status {
                ShardStatus::Served => ShardStatus::Silent,
                other => other,
            };
            if let Some(member) = self
                .members
                .get_mut(&MemberIdentity::Session(assigned.owner))
            {
                let has_answered = rosters.senders.values().any(|own| *own == assigned.owner);
                member.shards += 1;
                if member.state != MemberState::Gone
                    && (status == ShardStatus::Silent || !has_answered)
                {
                    member.state = MemberState::Silent;
                }
            }
            let shard = Shard {
                span: assigned.span.clone(),
                owner: address_of(assigned.owner),
                epoch: Some(assigned.epoch),
                status,
                taken_from: assigned.source.and_then(address_of),
            };
            self.shards.insert(assigned.span.clone(), shard);
            mapped.push(assigned.span.clone());
        }
        for span in unanswered.without(&SpanSet::of(mapped)).into_vec() {
            let shard = Shard {
                span: span.clone(),
                owner: None,
                epoch: None,
                status: ShardStatus::Silent,
                taken_from: None,
            };
            self.shards.insert(span, shard);
        }
    }
}
