//! A *roster* is the map of a cluster as one member has read it last: the members, those that have
//! gone lately, and the owner of each shard. Each member sends its own with the spans that it
//! serves. So an inspection can name the owner of a shard that does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::found::{MemberState, ShardStatus, SilentMember};
use super::spans::SpanSet;
use crate::routing::Span;
use crate::types::SharedSort;

/// The bytes that a message has for the members of a roster, and for its shards.
const MEMBER_BYTES: usize = 32 << 10;
const SHARD_BYTES: usize = 96 << 10;

/// See the head of this file. A number names the session of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct Roster {
    /// Rises with each change of the map.
    pub(in crate::node) version: u64,
    /// The member that sends it, if its term is running.
    pub(in crate::node) sender: Option<u64>,
    pub(in crate::node) members: Vec<Enrolled>,
    pub(in crate::node) shards: Vec<Assignment>,
}

/// A member in a roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct Enrolled {
    pub(in crate::node) session: u64,
    pub(in crate::node) address: String,
    pub(in crate::node) state: MemberState,
    pub(in crate::node) gone_for: Option<Duration>,
}

/// A shard in a roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct Assignment {
    pub(in crate::node) span: Span,
    pub(in crate::node) owner: u64,
    pub(in crate::node) epoch: u64,
    pub(in crate::node) status: ShardStatus,
    /// The member from whose journal the owner recovers it.
    pub(in crate::node) source: Option<u64>,
}

impl Roster {
    /// Keeps what fits into a message: first the shards that are not served, and then those from
    /// that position on.
    pub(super) fn fit(&mut self, position: &[u8]) {
        let mut bytes = 0;
        self.members.retain(|member| {
            bytes += 24 + member.address.len();
            bytes <= MEMBER_BYTES
        });
        (self.shards).order_by_key(|own| {
            (
                own.status == ShardStatus::Served,
                own.span.start() < position,
            )
        });
        let mut bytes = 0;
        self.shards.retain(|own| {
            bytes += 28 + own.span.start().len() + own.span.end().len();
            bytes <= SHARD_BYTES
        });
    }
}

/// The rosters of all members that have answered, put together.
#[derive(Default)]
pub(super) struct Rosters {
    /// The highest one.
    version: u64,
    /// Those that are members at that version.
    present: BTreeSet<u64>,
    /// All that any roster has named: a member that has joined late does not know the former ones.
    members: BTreeMap<u64, Enrolled>,
    /// Those of that version.
    shards: BTreeMap<Span, Assignment>,
    /// The members that have answered, by the origins of their nodes.
    pub(super) senders: BTreeMap<u64, u64>,
}

impl Rosters {
    pub(super) fn add(&mut self, node: u64, roster: &Roster) {
        self.senders
            .extend(roster.sender.map(|session| (node, session)));
        if roster.version > self.version {
            self.version = roster.version;
            self.present.clear();
            self.shards.clear();
        }
        let is_newest = roster.version == self.version;
        for member in &roster.members {
            if is_newest || !self.members.contains_key(&member.session) {
                self.members.insert(member.session, member.clone());
            }
            if is_newest && member.state != MemberState::Gone {
                self.present.insert(member.session);
            }
        }
        for shard in roster.shards.iter().filter(|_| is_newest) {
            if !self.shards.contains_key(&shard.span) {
                self.shards.insert(shard.span.clone(), shard.clone());
            }
        }
    }

    pub(super) fn members(&self) -> impl Iterator<Item = Enrolled> {
        self.members.values().cloned().map(|mut member| {
            if !self.present.contains(&member.session) {
                member.state = MemberState::Gone;
            }
            member
        })
    }

    pub(super) fn address_of(&self, session: u64) -> Option<&str> {
        Some(&self.members.get(&session)?.address)
    }

    pub(super) fn shard(&self, span: &Span) -> Option<&Assignment> {
        self.shards.get(span)
    }

    /// The shards that overlap these spans, in their order.
    pub(super) fn shards_in(&self, spans: &SpanSet) -> impl Iterator<Item = &Assignment> {
        (self.shards.values()).filter(|shard| spans.overlaps(&shard.span))
    }

    /// The owners of these spans, in the order of their addresses.
    pub(super) fn owners_of(&self, silent: &SpanSet) -> Vec<SilentMember> {
        let mut by_address = BTreeMap::<_, Vec<_>>::new();
        for shard in self.shards_in(silent) {
            if let Some(address) = self.address_of(shard.owner) {
                let spans = by_address.entry(address).or_default();
                spans.push(shard.span.clone());
            }
        }
        let members = by_address.into_iter().map(|(address, spans)| SilentMember {
            address: address.to_owned(),
            spans: SpanSet::of(spans).within(silent).into_vec(),
        });
        members.collect()
    }
}
