//! The entries of a log. `format.rs` has their bytes.

use crate::routing::Span;
use crate::types::{Epoch, Timestamp};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ReplicaEntry<'b> {
    /// The id of the log that it is for.
    pub(super) log: u64,
    pub(super) body: Body<'b>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Body<'b> {
    Claim(LeadClaim),
    /// Asks the leader for a command, to show that it still works.
    Probe(Tip),
    Command(LeaderCommand<'b>),
    /// From the leader of another log.
    Message(PeerLog, Message<'b>),
}

/// The end of the chain of the claims and commands that have had an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tip {
    pub(super) count: u64,
    /// A hash of them all.
    pub(super) digest: u64,
}

/// A replica's request to lead.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LeadClaim {
    /// What the replica had applied.
    pub(super) tip: Tip,
    pub(super) leads: u64,
    /// It also displaces a leader that has committed commands since.
    pub(super) is_urgent: bool,
    /// Random, so that a restarted replica does not take an earlier claim for its own.
    pub(super) nonce: u64,
    /// The embedder's name of the replica.
    pub(super) name: u64,
    /// Shards to add, as far as the log has never had them.
    pub(super) spans: Vec<Span>,
    /// They begin above this epoch.
    pub(super) above: Epoch,
}

impl LeadClaim {
    /// Whether its spans together have all of this one.
    pub(super) fn covers(&self, span: &Span) -> bool {
        let first = self
            .spans
            .partition_point(|own| own < span && !own.overlaps(span));
        span.without_all(&self.spans[first..]).is_empty()
    }
}

/// An entry of the leader. It has an effect only right after its `tip`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LeaderCommand<'b> {
    pub(super) tip: Tip,
    /// A reading of the leader's clock.
    pub(super) time: Timestamp,
    pub(super) action: Action<'b>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action<'b> {
    /// The answer to a probe.
    Stay,
    Delta(&'b [u8]),
    Split(Span, Span),
    Merge(Span, Span),
    /// Gives the shards in the span higher epochs, and thaws them.
    Raise {
        span: Span,
        above: Epoch,
    },
    /// All shards are frozen and committed. Any elected replica may claim the log at once.
    Yield,
    Leave {
        span: Span,
        to: PeerLog,
    },
}

/// Another log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PeerLog {
    pub(super) id: u64,
    /// The nonce of its first claim. It tells two logs apart that were given one id.
    pub(super) identity: u64,
}

/// A part of a move between two logs: `transit.rs`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message<'b> {
    Offer { nonce: u64 },
    Accept { nonce: u64 },
    Piece(Piece<'b>),
    Receipt(Receipt),
}

/// One leader's attempt to send one shard. Later ones compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShipmentAttempt {
    /// The count of the command by which the shard has left.
    pub(super) departure: u64,
    pub(super) lead: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Piece<'b> {
    /// The identity of the target.
    pub(super) recipient: u64,
    pub(super) attempt: ShipmentAttempt,
    pub(super) offset: u64,
    pub(super) bytes: &'b [u8],
    /// In the last piece: the span, and its last epoch.
    pub(super) shard: Option<(Span, Epoch)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Receipt {
    /// The identity of the source.
    pub(super) recipient: u64,
    pub(super) attempt: ShipmentAttempt,
    /// The offset of the next piece. `None` once the shard has arrived.
    pub(super) missing_from: Option<u64>,
}
