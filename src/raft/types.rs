//! The types of `openraft`, and their conversion to and from those of the log.

use std::{fmt, io};

use bytes::Bytes;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::{BasicNode, EntryPayload, LogId, Membership, SnapshotMeta, StoredMembership};
use serde::{Deserialize, Serialize};

use super::log::{EntryContent, LogBase, LogPosition, LoggedMembers, RaftEntry, Vote};

openraft::declare_raft_types!(
    pub(crate) Types:
        D = RaftBatch,
        R = (),
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

/// An empty batch has no effect, and no header.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct RaftBatch(pub(super) Bytes);

/// Omits the bytes: the value of a lock must not get into log messages.
impl fmt::Debug for RaftBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a batch of {} bytes", self.0.len())
    }
}

impl fmt::Display for RaftBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub(super) fn log_id(position: LogPosition) -> LogIdOf<Types> {
    LogId::new_term_index(position.term, position.index)
}

pub(super) fn position(id: LogIdOf<Types>) -> LogPosition {
    LogPosition {
        term: id.leader_id.term,
        index: id.index,
    }
}

pub(super) fn to_vote(vote: &VoteOf<Types>) -> Vote {
    Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        is_committed: vote.committed,
    }
}

pub(super) fn from_vote(vote: Vote) -> VoteOf<Types> {
    VoteOf::<Types> {
        committed: vote.is_committed,
        ..VoteOf::<Types>::new(vote.term, vote.node)
    }
}

fn members(membership: &Membership<u64, BasicNode>) -> LoggedMembers {
    LoggedMembers {
        voters: membership.get_joint_config().clone(),
        addresses: membership
            .nodes()
            .map(|(id, node)| (*id, node.addr.clone()))
            .collect(),
    }
}

fn membership(members: LoggedMembers) -> io::Result<Membership<u64, BasicNode>> {
    if members == LoggedMembers::default() {
        return Ok(Membership::default());
    }
    let nodes = members
        .addresses
        .into_iter()
        .map(|(id, address)| (id, BasicNode::new(address)));
    Membership::new(
        members.voters,
        nodes.collect::<std::collections::BTreeMap<_, _>>(),
    )
    .map_err(io::Error::other)
}

pub(super) fn to_stored(entry: EntryOf<Types>) -> RaftEntry {
    let content = match entry.payload {
        EntryPayload::Normal(RaftBatch(bytes)) if !bytes.is_empty() => EntryContent::Batch(bytes),
        EntryPayload::Normal(_) | EntryPayload::Blank => EntryContent::Blank,
        EntryPayload::Membership(membership) => EntryContent::Members(members(&membership)),
    };
    RaftEntry {
        position: position(entry.log_id),
        content,
    }
}

pub(super) fn from_stored(entry: RaftEntry) -> io::Result<EntryOf<Types>> {
    let payload = match entry.content {
        EntryContent::Blank => EntryPayload::Blank,
        EntryContent::Batch(bytes) => EntryPayload::Normal(RaftBatch(bytes)),
        EntryContent::Members(members) => EntryPayload::Membership(membership(members)?),
    };
    Ok(openraft::Entry {
        log_id: log_id(entry.position),
        payload,
    })
}

/// A snapshot has no data (`machine.rs`).
pub(super) fn to_snapshot(base: Option<LogBase>) -> io::Result<SnapshotMetaOf<Types>> {
    let Some(LogBase {
        position,
        members: (at, members),
    }) = base
    else {
        return Ok(SnapshotMeta {
            last_log_id: None,
            last_membership: StoredMembershipOf::<Types>::default(),
        });
    };
    let last_membership = StoredMembership::new(at.map(log_id), membership(members)?);
    Ok(SnapshotMeta {
        last_log_id: Some(log_id(position)),
        last_membership,
    })
}

pub(super) fn from_snapshot(snapshot: &SnapshotMetaOf<Types>) -> Option<LogBase> {
    Some(LogBase {
        position: position(snapshot.last_log_id?),
        members: stored_members(&snapshot.last_membership),
    })
}

/// The members, and the entry that has them.
pub(super) fn stored_members(
    stored: &StoredMembershipOf<Types>,
) -> (Option<LogPosition>, LoggedMembers) {
    (stored.log_id().map(position), members(stored.membership()))
}

/// The bytes of the entry's batch.
pub(super) fn size(entry: &EntryOf<Types>) -> usize {
    match &entry.payload {
        EntryPayload::Normal(RaftBatch(bytes)) => bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}
