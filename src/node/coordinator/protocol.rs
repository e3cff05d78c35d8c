//! The requests of a coordinator, and their replies. `node/coordination/format.rs` has their bytes.
//!
//! A request is one operation for many *items*, each a lock of some holder. Its receiver carries it
//! out for the items that it serves, and gives a *verdict* on each.

use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;

use crate::engine::seam::coordination::{Conditions, Detail, Target, TokenOp};
use crate::error::AcquireError;
use crate::routing::Span;
use crate::types::{Epoch, HolderId, Key, Mode, OwnerId, Token};

/// The most items of a request, and the most spans of a reply.
pub(crate) const MOST_ITEMS: usize = 2048;
/// The lists of a message end at about this size. A longer name travels alone.
pub(crate) const MOST_BYTES: usize = 256 << 10;
/// The most waits in a probe or in its verdict.
pub(crate) const MOST_WAITS: usize = 64;

/// The indexes of some items. A few take no allocation.
pub(crate) type Indexes = SmallVec<[usize; 4]>;

#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) id: HolderId,
    pub(crate) ttl: Duration,
    pub(crate) target: Target,
    pub(crate) step: u64,
    pub(crate) mode: Mode,
    /// The token under which the holder has the lock, or 0.
    pub(crate) token: Token,
    /// The holder counts on the grant of that step, which may not have been durable.
    pub(crate) needs_step: bool,
}

fn bytes_of(span: &Span) -> usize {
    span.start().len() + span.end().len()
}

impl Item {
    /// No less than its size in a message.
    pub(super) fn size(&self) -> usize {
        let detail = match &self.target.detail {
            Detail::None => 0,
            Detail::Name(name) => name.len(),
            Detail::InSpace(bounds) => bytes_of(&Span::of_positions(&bounds.interval)),
        };
        112 + bytes_of(&self.target.span) + detail
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ask {
    /// The request has one item, and waits in its queue.
    pub(crate) waits: bool,
    pub(crate) age: Option<u64>,
    /// Set for a lease. Its grant is durable before the reply.
    pub(crate) lease: Option<Conditions>,
}

/// One wait of a holder. The greatest in a cycle gives way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitId {
    pub(crate) age: u64,
    pub(crate) id: HolderId,
    pub(crate) step: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Op {
    Lock(Ask),
    /// Checks the locks, and renews them if it has a TTL.
    Confirm(Option<Duration>),
    Prepare,
    Commit,
    Abort,
    Rollback(Range<u64>),
    /// Says that the holder depends on these waits (`deadlock.rs`). The item without a token is the
    /// lock that it waits for.
    Probe(Vec<WaitId>),
    /// The item's id only distinguishes the call from others.
    ByToken(TokenOp),
}

impl Op {
    /// Whether it is for a holder as a whole, and not for each of its locks.
    pub(crate) fn is_for_holder(&self) -> bool {
        matches!(
            self,
            Self::Prepare | Self::Commit | Self::Abort | Self::Rollback(_)
        )
    }

    pub(crate) fn waits(&self) -> bool {
        matches!(self, Self::Lock(Ask { waits: true, .. }))
    }
}

/// Names a request. A repeat has the same name and the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestId {
    pub(crate) origin: u64,
    pub(crate) call: u64,
    pub(crate) number: u64,
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    /// The origin of the node that the sender expects. Any other one says what it serves.
    pub(crate) expected: Option<u64>,
    pub(crate) op: Op,
    pub(crate) items: Vec<Item>,
}

#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) id: RequestId,
    /// The origin of the node that replies, and some of the spans that it serves.
    pub(crate) node: u64,
    pub(crate) serves: Vec<Span>,
    /// Some spans with the leaders of their logs, as far as that node knows.
    pub(crate) leaders: Vec<(Span, u64)>,
    /// One for each item, or none while the request is under way.
    pub(crate) verdicts: Vec<Verdict>,
}

#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    /// The receiver does not have the shard.
    Elsewhere,
    /// It has the shard, but can't answer for it now.
    Later,
    Done(Done),
}

#[derive(Clone, Debug)]
pub(crate) struct Done {
    pub(crate) result: Result<Found, AcquireError>,
    /// For how long the lock is safe, from the arrival of the request.
    pub(crate) lasts: Duration,
    /// The shard has a journal, and the result has committed there.
    pub(crate) is_durable: bool,
    /// The shard ends at this position, within the item's range. The call goes on from there.
    pub(crate) next: Option<Vec<u8>>,
}

/// The result of an operation that has succeeded.
#[derive(Clone, Debug)]
pub(crate) enum Found {
    Nothing,
    /// The key may differ from the item's, for a range.
    Granted(Key, Token),
    /// The range has to be asked for in two pieces, since a shard ends at this position.
    Border(Vec<u8>),
    /// The waits on which the blockers of a waiter depend.
    Waits(Vec<WaitId>),
    Lease(OwnerId, Mode),
    /// The release by token has to name it.
    Epoch(Epoch),
}
