//! The requests of a coordinator, and their replies. `wire/format.rs` has their bytes, and
//! `wire/link.rs` the messages that carry them.
//!
//! A request is one operation for many *items*, each a lock of some holder. Its receiver carries it
//! out for the items that it serves, and gives a *verdict* on each.
//!
//! A call for all locks of a holder sends each node a [`LockSummary`] in place of the items. If the
//! records there have other locks, as after a move or a loss, the coordinator sends the items.
//! Their verdicts say which lock is lost, and where the others are.

pub(super) mod format;
pub(super) mod frame;
pub(super) mod leases;
pub(super) mod link;
pub(super) mod parts;
pub(super) mod waits;

use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use self::leases::{AskOptions, FeedNews, GroupPart, LeaseOp, LeaseRefusal, LeaseState, NamedHold};
use self::waits::{Graph, SearchStep, WaitAcknowledgement, WaitTurn};
use super::stored_record::HolderKind;
use crate::engine::seam::coordination::{CoordinatedTarget, Detail, TargetPlace};
use crate::error::AcquireError;
use crate::queue::LockName;
use crate::routing::Span;
use crate::sync::Arc;

use crate::types::{Amendment, HolderId, Key, Loss, Mode, Nanos, Token, Value};

/// The most items of a request, and the most spans of a reply.
pub(crate) const MOST_ITEMS: usize = 2048;
/// The lists of a message end at about this size. A longer name travels alone.
pub(crate) const MOST_BYTES: usize = 256 << 10;

/// The indexes of some items. A few take no allocation.
pub(crate) type Indexes = SmallVec<usize, 6>;

/// Positions within a range at which shards end, in their order.
pub(crate) type Borders = Box<[Box<[u8]>]>;

#[derive(Clone, Debug)]
pub(crate) struct RequestItem {
    pub(crate) id: HolderId,
    pub(crate) kind: HolderKind,
    pub(crate) ttl: Duration,
    pub(crate) target: CoordinatedTarget,
    pub(crate) step: u64,
    pub(crate) mode: Mode,
    /// The token under which the holder has the lock, or 0.
    pub(crate) token: Token,
    /// The holder counts on the grant of that step, which may not have been durable.
    pub(crate) needs_step: bool,
    /// Its step is the number of a hold of the lease, or `BY_TOKEN`. So the call goes to the
    /// lease itself, and not to the holder's record.
    pub(crate) names_hold: bool,
    /// Its id has no record of the lease. It is not sent.
    pub(crate) is_by_token: bool,
    /// Set if a summary can stand for it. It is not sent.
    pub(crate) seen: Option<LastAnswer>,
}

/// The last answer for a lock that is on one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastAnswer {
    /// The origin of that node.
    pub(crate) node: u64,
    /// The lock's token there, which later steps may have raised.
    pub(crate) token: Token,
}

/// The locks that a holder has on one node, as its coordinator knows them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockSummary {
    pub(crate) id: HolderId,
    pub(crate) ttl: Duration,
    /// Later steps don't count: their replies may be on their way.
    pub(crate) last_step: u64,
    pub(crate) digest: Digest,
}

/// A sum of hashes, one for each step of each lock. So their order does not matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Digest(pub(crate) u64);

impl Digest {
    #[inline]
    pub(crate) fn add(&mut self, (key, token): LockName, step: u64) {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&key.as_raw().to_le_bytes());
        bytes[16..24].copy_from_slice(&token.0.to_le_bytes());
        bytes[24..].copy_from_slice(&step.to_le_bytes());
        self.0 = self.0.wrapping_add(xxh3_64(&bytes));
    }

    /// Notes that a piece of a range ends or begins at that border. Two pieces that meet cancel
    /// out, so a range in several shards has the digest of a whole one only if none is missing.
    pub(crate) fn add_border(&mut self, (key, token): LockName, border: &[u8], is_end: bool) {
        let hash = xxh3_64(
            &[
                &key.as_raw().to_le_bytes()[..],
                &token.0.to_le_bytes(),
                border,
            ]
            .concat(),
        );
        self.0 = if is_end {
            self.0.wrapping_add(hash)
        } else {
            self.0.wrapping_sub(hash)
        };
    }
}

/// The calls of a holder that may still be on their way. A node carries them out before the
/// request that brings them. So a holder's calls take effect in their order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Earlier {
    pub(crate) rollbacks: Vec<Range<u64>>,
    /// The numbers of the ids that it has given up by restarts.
    pub(crate) aborts: Vec<u64>,
}

fn bytes_of(span: &Span) -> usize {
    span.start().len() + span.end().len()
}

impl RequestItem {
    /// Whether it is a lease, alone or in a set. Its grant is durable before the reply.
    #[inline]
    pub(super) fn is_lease(&self) -> bool {
        self.kind != HolderKind::Transaction
    }

    /// No less than its size in a message. The reply to a call for a key may have a value.
    pub(super) fn size(&self) -> usize {
        let detail = match &self.target.detail {
            Detail::None => 0,
            Detail::Name(name) => name.len(),
            Detail::InSpace(bounds) => bytes_of(&Span::of_positions(&bounds.interval)),
        };
        let place = match &self.target.place {
            TargetPlace::Range(span) => bytes_of(span),
            single => single.start().len(),
        };
        let is_for_key = self.is_by_token && self.token == Token::NONE;
        112 + place + detail + usize::from(is_for_key) * Value::MAX_LEN
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LockAsk {
    /// The request has one item, and waits in its queue.
    pub(crate) waits: bool,
    pub(crate) age: Option<u64>,
    /// Set for a lease that has options or a session.
    pub(crate) options: Option<Arc<AskOptions>>,
    /// Set for a wait, and for the pieces of a range that waits.
    pub(crate) turn: Option<WaitTurn>,
}

#[derive(Clone, Debug)]
pub(crate) enum RequestOp {
    Lock(LockAsk),
    /// Checks the locks, and renews them if it has a TTL.
    Confirm(Option<Duration>),
    Prepare,
    Commit,
    /// The commit of a guard that was dropped.
    UnawaitedCommit,
    Abort,
    Rollback(Range<u64>),
    Lease(LeaseOp),
    /// A step of the search for a deadlock.
    Search(Arc<SearchStep>),
    /// Gives a range its placeholders, for the turn that has begun at that step. They last for a
    /// few seconds, or for as long as a request `waits` for each piece.
    KeepPlace {
        since: u64,
        waits: bool,
    },
}

impl RequestOp {
    /// Whether summaries can stand for its items.
    pub(crate) fn takes_summaries(&self) -> bool {
        matches!(
            self,
            Self::Confirm(_) | Self::Prepare | Self::Commit | Self::UnawaitedCommit | Self::Abort
        )
    }

    /// The part of a target that its requests need. A check carries a name again that was told for
    /// operators, since a move or a failover loses that.
    pub(crate) fn detail_of<'t>(&self, target: &'t CoordinatedTarget) -> &'t Detail {
        match self {
            Self::Lock(_) | Self::KeepPlace { .. } => &target.detail,
            Self::Confirm(_) | Self::Prepare | Self::Lease(LeaseOp::KeepLease(..))
                if matches!(
                    (&target.detail, &target.place),
                    (Detail::Name(_), TargetPlace::Slot(_))
                ) =>
            {
                &target.detail
            }
            _ => &Detail::None,
        }
    }

    /// The bytes of the value that it carries.
    #[inline]
    pub(crate) fn size_of_value(&self) -> usize {
        let value = match self {
            Self::Lock(ask) => (ask.options.as_ref()).and_then(|own| own.conditions.value.as_ref()),
            Self::Lease(
                LeaseOp::Amend(Amendment::Value(value)) | LeaseOp::AwaitChange(_, value),
            ) => value.as_ref(),
            _ => None,
        };
        value.map_or(0, Value::len)
    }

    pub(crate) fn most_items(&self) -> usize {
        if self.waits() { 1 } else { MOST_ITEMS }
    }

    /// Whether a caller may wait for its reply. Otherwise it rides on a journal's next write.
    pub(crate) fn is_awaited(&self) -> bool {
        !matches!(self, Self::UnawaitedCommit | Self::Abort)
    }

    pub(crate) fn waits(&self) -> bool {
        match self {
            Self::Lock(ask) => ask.waits,
            Self::Lease(op) => op.waits(),
            other => matches!(other, Self::KeepPlace { waits: true, .. }),
        }
    }

    /// Whether it only waits for an event, and is in the way of nothing.
    pub(crate) fn is_watch(&self) -> bool {
        matches!(self, Self::Lease(op) if op.is_watch())
    }

    /// The TTL of a heartbeat.
    pub(crate) fn renewal(&self) -> Option<Duration> {
        match *self {
            Self::Confirm(ttl) => ttl,
            Self::Lease(LeaseOp::KeepGroup(own) | LeaseOp::KeepLease(own, _)) => own.ttl,
            _ => None,
        }
    }
}

/// Names a request of a coordinator. A copy has the same name and the same content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestName {
    /// Where its coordinator finds it.
    pub(crate) slot: u32,
    /// Later requests have higher ones.
    pub(crate) serial: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkRequestId {
    pub(crate) origin: u64,
    pub(crate) name: RequestName,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkRequest<'r> {
    pub(crate) id: LinkRequestId,
    /// The origin of the node for which it was made, unless it has been sent elsewhere since.
    pub(crate) expected: Option<u64>,
    pub(crate) op: &'r RequestOp,
    /// Only a request for one holder has these.
    pub(crate) earlier: Option<&'r Earlier>,
    /// Either this list or the next is empty.
    pub(crate) items: &'r [&'r RequestItem],
    pub(crate) summaries: &'r [LockSummary],
}

impl LinkRequest<'_> {
    /// The id and the TTL of its first holder.
    pub(crate) fn holder(&self) -> Option<(HolderId, Duration)> {
        let of_summary = self.summaries.first().map(|first| (first.id, first.ttl));
        of_summary.or(self.items.first().map(|first| (first.id, first.ttl)))
    }
}

pub(crate) type Verdicts = SmallVec<ShardVerdict, 1>;

#[derive(Clone, Debug)]
pub(crate) struct LinkReply {
    pub(crate) name: RequestName,
    /// Set while the request waits.
    pub(crate) queued: Option<Box<WaitAcknowledgement>>,
    /// One for each item or summary, or none in the acknowledgement of a wait.
    pub(crate) verdicts: Verdicts,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AnnouncedRoutes {
    /// Some of the spans that the node serves.
    pub(crate) serves: Vec<Span>,
    /// Some spans with the leaders of their logs, as far as that node knows.
    pub(crate) leaders: Vec<(Span, u64)>,
    /// It keeps the names of keys.
    pub(crate) wants_names: bool,
}

impl LinkReply {
    /// One without verdicts.
    #[inline]
    pub(crate) fn pending(name: RequestName) -> Self {
        Self {
            name,
            queued: None,
            verdicts: Verdicts::new(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum ShardVerdict {
    /// The receiver does not have the item's shard, or just the locks of the summary.
    Elsewhere,
    /// It has the shard, but can't answer for it now.
    Later,
    Done(DoneVerdict),
}

#[derive(Clone, Debug)]
pub(crate) struct DoneVerdict {
    pub(crate) result: Result<OpResult, Box<AcquireError>>,
    /// For how long the lock is safe, from the arrival of the request.
    pub(crate) lasts: Nanos,
    /// The shard has a journal, and the result has committed there.
    pub(crate) is_durable: bool,
    /// The shard has a journal, and the result has not waited for that. A failover may undo it.
    pub(crate) is_provisional: bool,
    /// The verdict reaches only to the first of these. The call goes on for the further pieces.
    pub(crate) borders: Borders,
}

/// The result of an operation that has succeeded.
#[derive(Clone, Debug)]
pub(crate) enum OpResult {
    Nothing,
    /// The lock with its present token. The key may differ from the item's, for a range.
    Lock(Option<Box<Key>>, Token),
    /// The range has to be asked for in pieces.
    Borders(Borders),
    Graph(Box<Graph>),
    /// The grant of a further hold or of a lease in a session, or the renewal of one in a group.
    Hold(Box<NamedHold>),
    /// The lease that a call by hold or token has found, or those of a key.
    Leases(Box<[LeaseState]>),
    Refused(LeaseRefusal),
    Loss(Loss),
    /// The number of the feed that watches a lease.
    Feed(u64),
    News(Box<FeedNews>),
    /// The node's part of a group, in the shard of the item.
    Part(Box<GroupPart>),
}
