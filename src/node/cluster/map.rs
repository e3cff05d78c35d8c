//! The state on which all members agree: the members, and each shard's owner, epoch and phase.
//!
//! # Phases of a shard
//!
//! | from | to | epoch | written by | when |
//! |---|---|---|---|---|
//! | any | `Opening` | + 1 | any member | the owner's session has ended; for `Arriving`, also see `worker.rs` |
//! | `Served` | `Changing` | + 1 | any member | a split, a merge, or few tokens are left |
//! | `Served` | `Offered` | same | any member | a move is asked for |
//! | `Offered` | `Served` | same | any member | the target has gone, or is leaving |
//! | `Offered` | `Departing` | same | the target | it has room in its batch |
//! | `Departing` | `Arriving` | + 1 | the owner | it has frozen the shard and stored the export; the owner changes |
//! | `Departing` | `Changing` | + 2 | the owner | it calls the move off; an export for + 1 may exist |
//! | `Opening`, `Arriving`, `Changing` | `Served` | same | the owner | its node serves the shard at this epoch |
//!
//! While the owner lives, other members change only shards that are `Served` or `Offered`. So its node is at most one
//! step behind the map, and the map alone says what that step is.
//!
//! The store lists a dead member for up to a term, and leases that are handed to it are lost. So a shard is frozen only
//! after its target has answered the offer.

use std::collections::BTreeMap;
use std::time::Duration;

use super::SessionId;
use crate::node::Span;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Map {
    pub(super) settings: Settings,
    /// The members have changed, and the shards have yet to be spread evenly.
    pub(super) is_uneven: bool,
    pub(super) members: BTreeMap<SessionId, Membership>,
    /// Sorted, and without overlaps.
    pub(super) shards: Vec<Record>,
}

/// What the first member decides for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// The first member's session. It tells this cluster from one that was created anew under the same name.
    pub(super) founder: u64,
    pub(super) fingerprint: u128,
    pub(super) term: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Membership {
    pub(super) address: String,
    /// The log's last index when it joined.
    pub(super) joined: u64,
    pub(super) is_leaving: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) span: Span,
    /// No longer a member, if the shard waits to be taken over.
    pub(super) owner: SessionId,
    pub(super) epoch: u64,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Served,
    /// The owner has to open it, empty.
    Opening,
    /// The owner has to split, merge or thaw what it has, or raise its epoch.
    Changing,
    /// The owner serves it. That member has to accept it.
    Offered(SessionId),
    /// The owner has to hand it to that member.
    Departing(SessionId),
    /// The owner has to import it.
    Arriving(Parcel),
}

/// The blobs that hold the exports of some shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Parcel {
    pub(super) sender: SessionId,
    pub(super) first: u64,
    pub(super) end: u64,
}

/// A place among slots or keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Bound<'a> {
    Slot(u32),
    Key(&'a [u8]),
    Unbounded,
}

/// The first place of a span, and the first place after it.
pub(super) fn bounds(span: &Span) -> (Bound<'_>, Bound<'_>) {
    match (span.as_slots(), span.as_keys()) {
        (Some(slots), _) => (Bound::Slot(slots.start), Bound::Slot(slots.end)),
        (_, Some((start, []))) => (Bound::Key(start), Bound::Unbounded),
        (_, Some((start, end))) => (Bound::Key(start), Bound::Key(end)),
        (None, None) => (Bound::Unbounded, Bound::Unbounded),
    }
}

/// Whether no span is empty, and each lies before the next.
pub(super) fn are_in_order<'a>(spans: impl IntoIterator<Item = &'a Span>) -> bool {
    let mut reached = Bound::Slot(0);
    spans.into_iter().map(bounds).all(|(start, end)| {
        let fits = reached <= start && start < end;
        reached = end;
        fits
    })
}

impl Map {
    /// The most shards that a member freezes at once.
    ///
    /// Each batch costs a scan of the node's table, and a few passes over the map on every member. So it grows with the
    /// map: with a fixed size, a spread would take quadratic time.
    pub(super) fn batch(&self) -> usize {
        (self.shards.len() / 16).max(512)
    }

    /// The position of the shard that has this place.
    pub(super) fn position_at(&self, place: Bound<'_>) -> Option<usize> {
        let after = self
            .shards
            .partition_point(|it| bounds(&it.span).0 <= place);
        let position = after.checked_sub(1)?;
        (place < bounds(&self.shards[position].span).1).then_some(position)
    }

    /// The position of the shard with exactly this span.
    pub(super) fn position(&self, span: &Span) -> Option<usize> {
        self.position_at(bounds(span).0)
            .filter(|&position| self.shards[position].span == *span)
    }

    pub(super) fn shard(&self, span: &Span) -> Option<&Record> {
        self.position(span).map(|position| &self.shards[position])
    }

    /// Whether it is a member that takes shards.
    pub(super) fn is_active(&self, session: SessionId) -> bool {
        self.members.get(&session).is_some_and(|it| !it.is_leaving)
    }

    pub(super) fn is_orphan(&self, record: &Record) -> bool {
        !self.members.contains_key(&record.owner)
    }

    pub(super) fn is_served(&self, record: &Record) -> bool {
        record.phase == Phase::Served && !self.is_orphan(record)
    }

    /// Whether the shard can never be served again: its owner is gone, and there is no epoch for the next one.
    pub(super) fn is_spent(&self, record: &Record, max_epoch: u64) -> bool {
        record.epoch >= max_epoch && self.is_orphan(record)
    }

    /// Whether no shard waits for a member to act.
    pub(super) fn is_quiet(&self, max_epoch: u64) -> bool {
        let is_done = |it| self.is_served(it) || self.is_spent(it, max_epoch);
        self.shards.iter().all(is_done)
    }

    /// The active member with that address. After a restart there are two for a while, and the later one counts.
    pub(super) fn member_at(&self, address: &str) -> Option<SessionId> {
        let members = self.members.iter();
        let (session, member) = members
            .filter(|(_, it)| it.address == address)
            .max_by_key(|(_, it)| it.joined)?;
        (!member.is_leaving).then_some(*session)
    }

    pub(super) fn highest_epoch(&self) -> u64 {
        self.shards.iter().map(|it| it.epoch).max().unwrap_or(0)
    }

    /// Whether this can be a later state of `earlier`: it has all its places, each at a higher epoch or unchanged.
    pub(super) fn follows(&self, earlier: &Self) -> bool {
        let mut position = 0;
        let mut is_kept = |old: &Record| {
            let (mut place, end) = bounds(&old.span);
            while let Some(new) = self.shards.get(position) {
                let (new_start, new_end) = bounds(&new.span);
                if new_end > place {
                    let is_same =
                        new.epoch == old.epoch && new.owner == old.owner && new.span == old.span;
                    if new_start > place || !(is_same || new.epoch > old.epoch) {
                        return false;
                    }
                    if new_end >= end {
                        return true;
                    }
                    place = new_end;
                }
                position += 1;
            }
            false
        };
        self.settings == earlier.settings && earlier.shards.iter().all(&mut is_kept)
    }
}

impl Record {
    /// A move needs two epochs, in case it is called off.
    pub(super) fn can_move(&self, max_epoch: u64) -> bool {
        self.epoch + 2 <= max_epoch
    }

    pub(super) fn parcel(&self) -> Option<Parcel> {
        match self.phase {
            Phase::Arriving(parcel) => Some(parcel),
            _ => None,
        }
    }
}
