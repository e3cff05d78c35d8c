//! One shard in the map: its span, owner, epoch, phase and pin. `map.rs` says how these change.

use std::sync::Arc;

use crate::node::Span;
use crate::node::cluster::SessionId;
use crate::types::Epoch;

/// The owner of vacant shards. A member draws this number no more often than that of another
/// member.
pub(crate) const NO_OWNER: SessionId = SessionId::new(u64::MAX >> 1).expect("it is in range");

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MapRecord {
    pub(crate) span: Span,
    /// No longer a member, if the shard waits to be taken over.
    pub(crate) owner: SessionId,
    pub(crate) epoch: Epoch,
    pub(crate) phase: ShardPhase,
    /// The address of the member that is to have it.
    pub(crate) pin: Option<Arc<str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardPhase {
    Served,
    /// No member has had it yet: the first member only routes, or the cluster was recovered. The
    /// owner is no member.
    Vacant,
    /// The owner has to open it: empty, or with the locks in its own stream.
    Opening,
    /// The owner has to split, merge or thaw what it has, or raise its epoch.
    Changing,
    /// The owner serves it. That member has to accept it.
    Offered(SessionId),
    /// The owner has to hand it to that member. It serves it until its batch is due
    /// (`member/pacing.rs`).
    Departing(SessionId),
    /// The owner has to import it.
    Arriving(BlobRange),
    /// The owner has to copy its locks from the stream of that session.
    Recovering(SessionId),
}

/// Consecutive blobs of one session. They hold the exports of some shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlobRange {
    pub(crate) sender: SessionId,
    pub(crate) first: u64,
    pub(crate) end: u64,
}

/// A point among slots or keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpanBound<'a> {
    Slot(u32),
    Key(&'a [u8]),
    Unbounded,
}

/// The first point of a span, and the first point after it.
pub(crate) fn bounds(span: &Span) -> (SpanBound<'_>, SpanBound<'_>) {
    match (span.as_slots(), span.as_keys()) {
        (Some(slots), _) => (SpanBound::Slot(slots.start), SpanBound::Slot(slots.end)),
        (_, Some((start, []))) => (SpanBound::Key(start), SpanBound::Unbounded),
        (_, Some((start, end))) => (SpanBound::Key(start), SpanBound::Key(end)),
        (None, None) => (SpanBound::Unbounded, SpanBound::Unbounded),
    }
}

/// Whether no span is empty, and each lies before the next.
pub(crate) fn are_in_order<'a>(spans: impl IntoIterator<Item = &'a Span>) -> bool {
    let mut reached = SpanBound::Slot(0);
    spans.into_iter().map(bounds).all(|(start, end)| {
        let fits = reached <= start && start < end;
        reached = end;
        fits
    })
}

impl MapRecord {
    /// A move needs two epochs, in case it is cancelled.
    pub(crate) fn can_move(&self, max_epoch: Epoch) -> bool {
        self.epoch + 2 <= max_epoch
    }

    /// Whether the owner has yet to fetch the shard's locks from another session.
    pub(crate) fn is_incoming(&self) -> bool {
        matches!(
            self.phase,
            ShardPhase::Arriving(_) | ShardPhase::Recovering(_)
        )
    }

    /// A copy of this record in another phase, with its owner and epoch unchanged.
    pub(crate) fn in_phase(&self, phase: ShardPhase) -> Self {
        Self {
            phase,
            ..self.clone()
        }
    }

    /// A copy of this record with that owner and phase, so many epochs later.
    pub(crate) fn advanced(&self, owner: SessionId, epochs: u64, phase: ShardPhase) -> Self {
        Self {
            span: self.span.clone(),
            owner,
            epoch: self.epoch + epochs,
            phase,
            pin: self.pin.clone(),
        }
    }

    /// The session whose stream has the shard's locks, if the cluster has a journal.
    pub(crate) fn stream(&self) -> SessionId {
        match self.phase {
            ShardPhase::Arriving(blob_range) => blob_range.sender,
            ShardPhase::Recovering(source) => source,
            _ => self.owner,
        }
    }

    /// Whether this can be a later record for a slot or key of `earlier`.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        self.epoch > earlier.epoch
            || (self.epoch == earlier.epoch
                && self.owner == earlier.owner
                && self.span == earlier.span)
    }

    pub(crate) fn blob_range(&self) -> Option<BlobRange> {
        match self.phase {
            ShardPhase::Arriving(blob_range) => Some(blob_range),
            _ => None,
        }
    }
}
