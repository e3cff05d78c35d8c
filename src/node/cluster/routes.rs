//! A member's view of the members and their shards.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::SessionId;
use super::map::Map;
use super::map::record::{MapRecord, ShardPhase};
use crate::node::Span;
use crate::node::inspect::{Assignment, Enrolled, MemberState, Roster, ShardStatus};
use crate::types::SharedSort;

/// So many members that have gone are remembered for operators, and for so long. One that still has
/// a shard is remembered in any case.
const MOST_GONE: usize = 64;
const GONE_MEMORY: Duration = Duration::from_hours(24);

/// The members and shards of a cluster, as one member last read them. Cheap to clone; it never
/// changes.
///
/// It may be out of date. The node that is asked decides: it answers `NotServed` if the route is
/// wrong.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    map: Arc<Map>,
    version: u64,
    viewer: Option<Viewer>,
    /// The last one first. The map has no address of a member whose session has ended.
    gone: Arc<[FormerMember]>,
}

/// A member that an earlier map has had.
#[derive(Clone, Debug)]
struct FormerMember {
    session: SessionId,
    address: String,
    since: Instant,
}

/// The member that gives out the routes. It names itself only for the shards that it can serve.
#[derive(Clone, Debug)]
pub(super) struct Viewer {
    pub(super) address: Arc<str>,
    /// Its session, if its term is running.
    pub(super) session: Option<SessionId>,
}

/// A shard, and the member to ask for it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The shard.
    pub span: Span,
    /// Its epoch. If a `NotServed` error has a higher one, this route is out of date.
    pub epoch: u64,
    /// The address of its owner. `None` while it waits to be taken over. A member that has no term
    /// does not name itself.
    pub address: Option<String>,
    /// Whether the owner has confirmed that it serves the shard, and no move has been asked for.
    pub is_settled: bool,
    /// The address to which it is [pinned](super::Cluster::pin).
    pub pinned_to: Option<String>,
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The address that it has announced. After a restart, two members have the same one for up to
    /// a term.
    pub address: String,
    /// Whether it is handing over its shards.
    pub is_leaving: bool,
    /// Whether it [takes no shard](super::ClusterBuilder::routes_only).
    pub only_routes: bool,
}

impl Routes {
    /// The routes of a later map.
    pub(super) fn followed_by(&self, map: Arc<Map>, version: u64) -> Self {
        let newly_gone = self
            .map
            .members
            .iter()
            .filter(|(session, _)| !map.members.contains_key(session));
        let newly_gone = newly_gone.map(|(&session, member)| FormerMember {
            session,
            address: member.address.clone(),
            since: Instant::now(),
        });
        let all = newly_gone.chain(self.gone.iter().cloned()).enumerate();
        let kept = all.filter(|(at, own)| *at < MOST_GONE || map.needs_stream(own.session));
        Self {
            gone: kept.map(|(_, own)| own).collect(),
            map,
            version,
            viewer: None,
        }
    }

    /// The members and shards for an inspection.
    pub(super) fn roster(&self) -> Roster {
        let map = &self.map;
        let present = map.members.iter().map(|(session, member)| Enrolled {
            session: session.get(),
            address: member.address.clone(),
            state: match (member.is_leaving, member.only_routes) {
                (true, _) => MemberState::Leaving,
                (false, true) => MemberState::RoutesOnly,
                (false, false) if map.is_fit(*session) => MemberState::Serving,
                (false, false) => MemberState::Unreachable,
            },
            gone_for: None,
        });
        let is_remembered = |own: &&FormerMember| {
            own.since.elapsed() < GONE_MEMORY || map.needs_stream(own.session)
        };
        let gone = self.gone.iter().filter(is_remembered).map(|own| Enrolled {
            session: own.session.get(),
            address: own.address.clone(),
            state: MemberState::Gone,
            gone_for: Some(own.since.elapsed()),
        });
        Roster {
            version: self.version,
            sender: (self.viewer.as_ref()).and_then(|viewer| Some(viewer.session?.get())),
            members: present.chain(gone).collect(),
            shards: map.shards.iter().map(|own| self.assignment(own)).collect(),
        }
    }

    fn assignment(&self, record: &MapRecord) -> Assignment {
        Assignment {
            span: record.span.clone(),
            owner: record.owner.get(),
            epoch: record.epoch.0,
            status: match record.phase {
                ShardPhase::Vacant => ShardStatus::Vacant,
                _ if self.map.is_orphan(record) => ShardStatus::Orphaned,
                ShardPhase::Served => ShardStatus::Served,
                ShardPhase::Opening => ShardStatus::Opening,
                ShardPhase::Recovering(_) => ShardStatus::Recovering,
                ShardPhase::Changing
                | ShardPhase::Offered(_)
                | ShardPhase::Departing(_)
                | ShardPhase::Arriving(_) => ShardStatus::Moving,
            },
            source: match record.phase {
                ShardPhase::Recovering(source) => Some(source.get()),
                _ => None,
            },
        }
    }

    /// Each shard with the number of its owner's session.
    pub(super) fn owners(&self) -> Vec<(Span, u64)> {
        let shards = self.map.shards.iter();
        shards
            .map(|own| (own.span.clone(), own.owner.get()))
            .collect()
    }

    /// Whether a member besides that one takes shards.
    pub(super) fn has_successor_of(&self, session: SessionId) -> bool {
        let mut others = self.map.members.keys().filter(|other| **other != session);
        others.any(|other| self.map.is_active(*other))
    }

    pub(super) fn seen_by(&self, viewer: Viewer) -> Self {
        Self {
            viewer: Some(viewer),
            ..self.clone()
        }
    }

    pub(super) fn map(&self) -> &Map {
        &self.map
    }

    /// A number that rises with each change of the cluster. Equal numbers mean equal routes, on all
    /// members that have a term.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// All members, in the order in which they joined.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let mut members: Vec<_> = self.map.members.values().collect();
        members.order_by_key(|member| member.joined);
        let members = members.into_iter().map(|member| Member {
            address: member.address.clone(),
            is_leaving: member.is_leaving,
            only_routes: member.only_routes,
        });
        members.collect()
    }

    /// All shards, in the order of their spans.
    pub fn shards(&self) -> impl ExactSizeIterator<Item = Route> {
        // The list gives the iterator its exact size.
        let records: Vec<_> = self.map.shards.iter().collect();
        records.into_iter().map(|record| self.route(record))
    }

    /// The shard that has the first slot or key of the span. It takes a binary search.
    pub fn find(&self, span: impl Into<Span>) -> Option<Route> {
        Some(self.route(self.map.shards.find(&span.into())?))
    }

    /// The owner's address. The viewer leaves out its own, unless it has that session's term.
    fn address_of_owner(&self, owner: SessionId) -> Option<&str> {
        let address = self.map.address_of(owner)?;
        if let Some(viewer) = &self.viewer
            && *viewer.address == *address
            && viewer.session != Some(owner)
        {
            return None;
        }
        Some(address)
    }

    pub(super) fn route(&self, record: &MapRecord) -> Route {
        let owner = self.address_of_owner(record.owner);
        Route {
            span: record.span.clone(),
            epoch: record.epoch.0,
            address: owner.map(str::to_owned),
            is_settled: owner.is_some() && record.phase == ShardPhase::Served,
            pinned_to: record.pin.as_deref().map(str::to_owned),
        }
    }
}
