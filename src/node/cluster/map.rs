//! The state on which all members agree: the members, and each shard's owner, epoch and phase.
//!
//! | file | job |
//! |---|---|
//! | `record.rs` | one shard: its span, owner, epoch, phase and pin |
//! | `records.rs` | all shards, in chunks that copies of the map share |
//! | `format.rs` | the bytes of a change of the map |
//! | `log.rs` | the entries of the store's log, which carry these changes |
//! | `spread.rs` | which member gets a shard, in a takeover or a rebalancing |
//! | `restarts.rs` | the members that may be dead, since their address has restarted |
//! | `accusations.rs` | which members take shards, and which are evicted |
//!
//! # Phases of a shard
//!
//! | from | to | epoch | written by | when |
//! |---|---|---|---|---|
//! | any | `Opening` | + 1 | any member | the owner's session has ended (1) |
//! | any but `Vacant` | `Recovering` | + 1 | any member | the same, with a journal |
//! | any on the node | `Changing` | + 1 (2) | the former owner | it reclaims the shard (3) |
//! | `Served` | `Changing` | + 1 | any member | a split, a merge, or few tokens are left |
//! | `Served` | `Offered` | same | any member | a move is asked for |
//! | `Offered` | `Served` | same | any member | the target has gone, or is leaving |
//! | `Offered` | `Departing` | same | the target | it is below `max_moves` |
//! | `Departing` | `Arriving` | + 1 | the owner | the export is stored (4) |
//! | `Departing` | `Changing` | + 2 | the owner | it cancels the move (2) |
//! | `Arriving`, `Recovering` | `Opening` | same | the owner | its stream has the locks (5) |
//! | `Opening`, `Arriving`, `Changing` | `Served` | same | the owner | its node serves the epoch |
//!
//! 1. For `Arriving`, also see "imported deadlines" in `member/worker.rs`.
//! 2. From `Departing` the epoch rises by 2, since an export for + 1 may exist.
//! 3. It has a new session, and its node still has the shard (`member/local_shards.rs`).
//! 4. The owner has frozen the shard before. The target becomes the owner.
//! 5. Only with a journal (`member/journaled.rs`).
//!
//! While the owner lives, other members change only shards that are `Served` or `Offered`. So its
//! node is at most one transition behind the map, and the map alone says what that transition is.
//!
//! The store lists a dead member for up to a term, and leases that are handed to it are lost. So a
//! shard is frozen only after its target has answered the offer.

#[cfg(feature = "network")]
pub(super) mod accusations;
pub(super) mod format;
#[cfg(fuzzing)]
pub(super) mod fuzzing;
pub(super) mod log;
pub(super) mod record;
pub(super) mod records;
pub(super) mod restarts;
pub(super) mod spread;

use std::time::Duration;

use self::record::{MapRecord, ShardPhase, bounds};
use self::records::MapRecords;
use super::{ClusterError, SessionId};
use crate::node::cluster_id;
use crate::types::{Epoch, SlabMap};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Map {
    pub(crate) settings: ClusterSettings,
    /// The members have changed, and the shards have yet to be spread evenly.
    pub(crate) is_uneven: bool,
    /// A holder may rely on another term than a member's own (`member/term_change.rs`).
    pub(crate) has_mixed_terms: bool,
    pub(crate) members: SlabMap<SessionId, Membership>,
    pub(crate) shards: MapRecords,
}

/// Set by the first member. Only the term changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterSettings {
    /// The first member's session. It distinguishes this cluster from one that was created anew
    /// under the same name. Each recovery adds 1.
    pub(crate) cluster_id: u64,
    pub(crate) fingerprint: u128,
    /// The longest term that a holder may rely on.
    pub(crate) term: Duration,
    pub(crate) has_journal: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) address: String,
    /// The log's last index when it joined.
    pub(crate) joined: u64,
    pub(crate) is_leaving: bool,
    pub(crate) only_routes: bool,
    pub(crate) term: Duration,
    /// Its session may be ended at any time (`member/journaled.rs`).
    pub(crate) is_fenced: bool,
    pub(crate) standing: MemberFitness,
    /// The members that it does not hear.
    pub(crate) accused: Vec<SessionId>,
    /// The members whose accusations of it it has read.
    pub(crate) answered: Vec<SessionId>,
}

/// See `accusations.rs`. A member without a listener is always fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemberFitness {
    #[default]
    Fit,
    /// It is not known that callers reach it, so it takes no shard.
    Unfit,
    /// Its session is to be closed.
    Evicted,
}

impl ClusterSettings {
    /// Fails unless a member with those settings fits this cluster.
    pub(crate) fn admits(&self, member: &Self) -> Result<(), ClusterError> {
        let has_journal = self.has_journal;
        if self.fingerprint != member.fingerprint {
            Err(ClusterError::OtherFingerprint)
        } else if has_journal != member.has_journal {
            Err(ClusterError::OtherJournal { has_journal })
        } else {
            Ok(())
        }
    }

    pub(crate) fn recovered(self) -> Self {
        Self {
            cluster_id: self.cluster_id.wrapping_add(1),
            ..self
        }
    }

    /// Whether this is that cluster, or was recovered from it.
    pub(crate) fn descends_from(&self, earlier: &Self) -> bool {
        cluster_id::descends_from(self.cluster_id, earlier.cluster_id)
    }
}

impl Membership {
    fn takes_shards(&self) -> bool {
        !self.is_leaving && !self.only_routes && self.standing == MemberFitness::Fit
    }
}

impl Map {
    /// The most shards that a member freezes at once. `member/pacing.rs` also bounds their locks.
    ///
    /// Each such group costs a scan of the node's table, and a few passes over all offers on every
    /// member. So it grows with the map: with a fixed size, a spread would take quadratic time.
    pub(crate) fn max_moves(&self) -> usize {
        (self.shards.len() / 16).max(512)
    }

    /// Whether it is a member that takes shards.
    pub(crate) fn is_active(&self, session: SessionId) -> bool {
        self.members
            .get(&session)
            .is_some_and(Membership::takes_shards)
    }

    pub(crate) fn is_fit(&self, session: SessionId) -> bool {
        let member = self.members.get(&session);
        member.is_some_and(|member| member.standing == MemberFitness::Fit)
    }

    /// The members that do not only route.
    pub(crate) fn servers(&self) -> impl Iterator<Item = (&SessionId, &Membership)> {
        self.members
            .iter()
            .filter(|(_, member)| !member.only_routes)
    }

    /// Whether both maps have the same servers, of which the same ones take shards.
    pub(crate) fn has_servers_of(&self, other: &Self) -> bool {
        let role = |(&session, member): (&SessionId, &Membership)| (session, member.takes_shards());
        self.servers().map(role).eq(other.servers().map(role))
    }

    pub(crate) fn has_active_member(&self) -> bool {
        self.members.values().any(Membership::takes_shards)
    }

    pub(crate) fn address_of(&self, session: SessionId) -> Option<&str> {
        Some(&self.members.get(&session)?.address)
    }

    /// The active member to which the shard is pinned.
    pub(crate) fn home(&self, record: &MapRecord) -> Option<SessionId> {
        self.member_at(record.pin.as_deref()?)
    }

    /// Whether this map names that stream, or a later one may (`journal/sweeper.rs`).
    pub(crate) fn needs_stream(&self, stream: SessionId) -> bool {
        self.members.contains_key(&stream)
            || self.shards.count_of(stream) > 0
            || (self.shards.unsettled()).any(|record| record.stream() == stream)
    }

    pub(crate) fn is_orphan(&self, record: &MapRecord) -> bool {
        !self.members.contains_key(&record.owner)
    }

    pub(crate) fn is_served(&self, record: &MapRecord) -> bool {
        record.phase == ShardPhase::Served && !self.is_orphan(record)
    }

    /// Whether its owner serves it, and is not about to freeze it.
    pub(crate) fn is_open(&self, record: &MapRecord) -> bool {
        matches!(record.phase, ShardPhase::Served | ShardPhase::Offered(_))
            && !self.is_orphan(record)
    }

    /// Whether the shard can never be served again: its owner is gone, and there is no epoch for
    /// the next one.
    pub(crate) fn is_exhausted(&self, record: &MapRecord, max_epoch: Epoch) -> bool {
        record.epoch >= max_epoch && self.is_orphan(record)
    }

    /// The shards whose owner is gone.
    pub(crate) fn orphans(&self) -> impl Iterator<Item = &MapRecord> {
        let mut count = 0;
        for (owner, shards) in self.shards.owners() {
            if !self.members.contains_key(&owner) {
                count += shards;
            }
        }
        // With the count, the search ends at once if there are none.
        let orphans = self.shards.iter().filter(|record| self.is_orphan(record));
        orphans.take(count)
    }

    /// Whether no shard waits for a member to act.
    pub(crate) fn is_quiet(&self, max_epoch: Epoch) -> bool {
        for record in self.shards.unsettled().chain(self.orphans()) {
            if !self.is_exhausted(record, max_epoch) {
                return false;
            }
        }
        true
    }

    /// The active member with that address. After a restart there are two for a while, and the
    /// later one counts.
    pub(crate) fn member_at(&self, address: &str) -> Option<SessionId> {
        let members = self.members.iter();
        let (session, member) = members
            .filter(|(_, member)| member.address == address)
            .max_by_key(|(_, member)| member.joined)?;
        member.takes_shards().then_some(*session)
    }

    pub(crate) fn highest_epoch(&self) -> Epoch {
        let mut highest = Epoch::NONE;
        for record in self.shards.iter() {
            highest = record.epoch.max(highest);
        }
        highest
    }

    /// Whether this can be a later state of `earlier`: it covers all its slots or keys, each at a
    /// higher epoch or unchanged.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        let settings = ClusterSettings {
            term: earlier.settings.term,
            ..self.settings
        };
        if settings != earlier.settings {
            return false;
        }
        for old in earlier.shards.missing_in(&self.shards) {
            let (mut point, end) = bounds(&old.span);
            while point < end {
                match self.shards.at(point) {
                    Some(new) if new.follows(old) => point = bounds(&new.span).1,
                    _ => return false,
                }
            }
        }
        true
    }
}
