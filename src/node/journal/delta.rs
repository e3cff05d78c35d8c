//! The content of deltas and snapshots. `node/journal/format.rs` has their bytes.
//!
//! Times are readings of the leader's clock, in nanoseconds. That holds for the fields of `Saved`
//! and [`SavedRange`] too, which count from the moment of saving elsewhere.

pub(super) mod operation;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use self::operation::Operations;
use super::row::{KeyRow, Patch};
use crate::checkpoint::{Bounds, SavedRange};
use crate::node::stored_record::{LockDetails, RecordRole};
use crate::queue::{LockName, Steps, TransactionPhase};
use crate::routing::{Routing, Span};
use crate::types::{Epoch, HolderId, Key, Nanos, SharedSort, Timestamp, Token};

/// One entry of the log, or a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Delta {
    pub(crate) source: DeltaSource,
    /// Its position in the log: see `sequence.rs`. Zero in the snapshot of a span.
    pub(crate) index: u64,
    pub(crate) sections: Vec<Section>,
    pub(crate) operations: Operations,
    /// Its bytes name a shard by one position. That needs a log in which a delta is applied only to
    /// the images that its cut has seen.
    pub(crate) has_positions: bool,
}

/// The cut that has made a delta. Zeros in a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeltaSource {
    /// Identifies the journal.
    pub(crate) origin: u64,
    /// The count of its cuts.
    pub(crate) cut: u64,
}

impl Delta {
    /// Whether both have the same effect. The numbers of their heads may differ.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let mut sections = self.sections.iter().zip(&other.sections);
        (self.source, self.index) == (other.source, other.index)
            && self.sections.len() == other.sections.len()
            && sections.all(|(own, other)| own.is_like(other))
            && self.operations.is_like(&other.operations)
    }

    pub(super) fn is_snapshot(&self) -> bool {
        self.source == DeltaSource::default()
    }
}

/// The position of a delta in the history of a shard. Later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) epoch: Epoch,
    /// From 1 in each epoch.
    pub(crate) number: u64,
}

impl Version {
    #[inline]
    pub(super) fn previous(self) -> Self {
        Self {
            number: self.number.saturating_sub(1),
            ..self
        }
    }

    /// `None` if the next number would not fit.
    #[inline]
    pub(super) fn checked(epoch: Epoch, number: u64) -> Option<Self> {
        (number < u64::MAX).then_some(Self { epoch, number })
    }
}

/// The changes of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Section {
    pub(crate) span: Span,
    pub(crate) version: Version,
    /// When it was cut.
    pub(crate) time: Timestamp,
    pub(crate) start: Start,
    /// `None` in place of empty ones.
    pub(crate) changes: Option<Box<SectionChanges>>,
    /// Its part of the delta's operations. They are applied after the changes.
    pub(crate) operations: Range<usize>,
}

/// The new state of keys, ranges and holders, in the form that fits any change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SectionChanges {
    pub(crate) rows: Vec<(Key, KeyRow)>,
    pub(crate) patches: Vec<Patch>,
    /// `None` for a lock that is over.
    pub(crate) ranges: Vec<(LockName, Option<SavedRange>)>,
    /// They are applied after the rows and ranges.
    pub(crate) holders: Vec<HolderChange>,
}

impl SectionChanges {
    /// `None` if they are empty.
    pub(crate) fn boxed(self) -> Option<Box<Self>> {
        let is_empty = self.rows.is_empty()
            && self.patches.is_empty()
            && self.ranges.is_empty()
            && self.holders.is_empty();
        (!is_empty).then(|| Box::new(self))
    }
}

/// The state that a section is applied to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// The version before it.
    Previous,
    /// All that the journal has in its span, which has to be exactly this.
    Bases(Vec<EpochBase>),
    /// Nothing: it is a snapshot.
    Empty,
    /// It has no content, and says that the span has left this log.
    Forgotten,
}

/// A part of an earlier shard that a new epoch continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EpochBase {
    pub(crate) span: Span,
    pub(crate) version: Version,
    /// The offset from its times to those of the new leader.
    pub(crate) shift: i128,
}

/// Names a record in an image. A session may have the id of another holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RecordName {
    pub(crate) id: HolderId,
    pub(crate) is_session: bool,
}

impl RecordName {
    #[inline]
    pub(crate) fn of_caller(id: HolderId) -> Self {
        Self {
            id,
            is_session: false,
        }
    }
}

/// The state of a holder besides its locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HolderHeader {
    /// A transaction, a set, a lease or a call.
    Caller {
        role: RecordRole,
        age: Option<u64>,
        phase: TransactionPhase,
        /// Until when the manager renews its locks.
        renewed_until: Timestamp,
        undone: Vec<Range<u64>>,
    },
    Session {
        /// Without an id in the cluster, its leases go on by themselves after a takeover.
        has_id: bool,
        state: SessionState,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SessionState {
    Expired,
    /// With its deadline.
    Live(Timestamp),
    Closed,
}

/// The steps and upgrades by which a holder has got a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockSteps {
    /// In a change: so many first steps of the lock in the image come before these.
    pub(crate) kept_steps: usize,
    pub(crate) steps: Steps,
    /// In a change: so many first earlier tokens come before these. They are those of the holder's
    /// lock on that key in the image, which may be the one that this replaces.
    pub(crate) kept_tokens: usize,
    /// Its tokens from before upgrades, in their order.
    pub(crate) earlier: Vec<Token>,
    /// Its key may not say where it is, and a split has to give its loss to the right half. A delta
    /// has this only for a lock that is lost. An image takes it from the row or range otherwise.
    pub(crate) home: Option<Home>,
    pub(crate) details: Option<Box<LockDetails>>,
}

impl LockSteps {
    /// False for the lock of a guard.
    #[inline]
    pub(super) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }
}

/// The position of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Home {
    Name(Arc<[u8]>),
    /// The smallest one that has it.
    Span(Box<Span>),
}

impl Home {
    pub(crate) fn span(span: Span) -> Self {
        Self::Span(Box::new(span))
    }

    pub(crate) fn to_span(&self) -> Span {
        match self {
            Self::Name(name) => Routing::Ranges.span_at(name),
            Self::Span(span) => Span::clone(span),
        }
    }
}

/// The changes of one holder in one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HolderChange {
    pub(crate) holder: RecordName,
    pub(crate) ttl: Duration,
    /// Without a lock, it is remembered until then.
    pub(crate) kept_until: Timestamp,
    pub(crate) header: HolderHeader,
    pub(crate) unlisted: Vec<LockName>,
    /// A listed lock that the image lacks is lost.
    pub(crate) listed: SmallVec<(LockName, LockSteps), 1>,
    /// See [`SavedRecord::released`](crate::node::export_content::SavedRecord).
    pub(crate) released: Vec<(u64, Vec<Bounds>)>,
    /// A heartbeat: all its locks last until then, or longer.
    pub(crate) prolonged: Option<Timestamp>,
}

impl HolderChange {
    /// One that changes no lock.
    pub(crate) fn new(
        holder: RecordName,
        ttl: Duration,
        kept_until: Timestamp,
        header: HolderHeader,
    ) -> Self {
        Self {
            holder,
            ttl,
            kept_until,
            header,
            unlisted: vec![],
            listed: SmallVec::new(),
            released: vec![],
            prolonged: None,
        }
    }
}

impl Section {
    #[inline]
    pub(crate) fn new(span: Span, version: Version, time: Timestamp, start: Start) -> Self {
        Self {
            span,
            version,
            time,
            start,
            changes: None,
            operations: 0..0,
        }
    }

    fn is_like(&self, other: &Self) -> bool {
        (&self.span, self.version, self.time) == (&other.span, other.version, other.time)
            && self.start == other.start
            && self.changes == other.changes
            && self.operations.len() == other.operations.len()
    }

    /// Whether it has nothing but operations.
    #[inline]
    pub(crate) fn has_only_operations(&self) -> bool {
        self.changes.is_none()
    }
}

/// Leaves the steps in their order, and joins those that meet.
fn add_undone(undone: &mut Vec<Range<u64>>, others: Vec<Range<u64>>) {
    undone.extend(others);
    undone.order_by_key(|steps| steps.start);
    undone.dedup_by(|next, before| {
        let meets = next.start <= before.end;
        if meets {
            before.end = before.end.max(next.end);
        }
        meets
    });
}

/// The latest time that can come. [`Timestamp::MAX`] never does.
pub(super) const LAST_TIME: Timestamp = Timestamp::MAX.minus(Nanos(1));

/// A time on another clock. Zero stays zero: it stands for "never" in some fields.
pub(super) fn shifted(time: Timestamp, shift: i128) -> Timestamp {
    if time == Timestamp::ZERO {
        return Timestamp::ZERO;
    }
    let shifted = time.signed().saturating_add(shift).max(1);
    Timestamp::from_signed(shifted)
        .unwrap_or(Timestamp::MAX)
        .min(LAST_TIME)
}

impl HolderHeader {
    /// Whether it has steps that were rolled back.
    pub(crate) fn has_undone(&self) -> bool {
        matches!(self, Self::Caller { undone, .. } if !undone.is_empty())
    }

    /// Whether it has rollbacks, facts or a receipt.
    pub(super) fn has_past(&self) -> bool {
        self.has_undone() || matches!(self, Self::Caller { role, .. } if role.has_decisions())
    }

    /// Replaces it by a later one. No rollback, fact or receipt is ever taken back, so a change can
    /// leave them out.
    #[inline]
    pub(super) fn update(&mut self, later: Self) {
        if let (
            Self::Caller {
                role: mut joined,
                undone: earlier,
                ..
            },
            Self::Caller { role, undone, .. },
        ) = (std::mem::replace(self, later), self)
        {
            joined.join(role);
            *role = joined;
            if !(undone.is_empty() && earlier.is_empty()) {
                add_undone(undone, earlier);
            }
        }
    }

    pub(super) fn shift(&mut self, shift: i128) {
        match self {
            Self::Caller {
                renewed_until: time,
                ..
            }
            | Self::Session {
                state: SessionState::Live(time),
                ..
            } => *time = shifted(*time, shift),
            Self::Session { .. } => {}
        }
    }

    /// Merges another shard's header of the same holder. The later phase counts.
    pub(super) fn join(&mut self, other: Self) {
        match (self, other) {
            (
                Self::Caller {
                    role,
                    age,
                    phase,
                    renewed_until,
                    undone,
                },
                Self::Caller {
                    role: other_role,
                    age: other_age,
                    phase: other_phase,
                    renewed_until: other_until,
                    undone: other_undone,
                },
            ) => {
                role.join(&other_role);
                *age = age.or(other_age);
                *phase = phase.later(other_phase);
                *renewed_until = other_until.max(*renewed_until);
                add_undone(undone, other_undone);
            }
            (
                Self::Session { has_id, state },
                Self::Session {
                    has_id: other_has_id,
                    state: other_state,
                },
            ) => {
                *has_id |= other_has_id;
                *state = other_state.max(*state);
            }
            _ => {}
        }
    }
}
