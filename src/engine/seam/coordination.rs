//! On a coordinating node, a guard passes each call to the coordinator (`node/client.rs`). So
//! these traits mirror the methods of the guards.

mod answer;

use std::fmt::Debug;
use std::pin::Pin;
use std::time::Duration;

pub(crate) use self::answer::Answer;
use crate::error::{AcquireError, TransactionError};
use crate::queue::{SessionCore, Signal};
use crate::routing::{Routing, Span};
use crate::sync::Arc;
use crate::types::{
    Epoch, FencingToken, HolderId, Interval, Key, Mode, OwnerId, Tick, Timestamp, Token,
};

/// A future that a guard can store.
pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;
/// A request for locks. Dropping it gives the request up.
pub(crate) type Asking<T> = Boxed<'static, Result<T, AcquireError>>;
/// A call about locks that are held.
pub(crate) type Calling<'a, T> = Boxed<'a, Result<T, TransactionError>>;

/// The coordinator of a node.
pub(crate) trait Coordination: Send + Sync {
    /// How long a caller waits for an answer.
    fn patience(&self) -> Duration;
    /// Begins a transaction.
    fn begin(&self, owner: OwnerId, ttl: Duration) -> Arc<dyn CoordinatedHolder>;
    /// Acquires a lease, or enters it again.
    fn acquire(&self, target: Target, request: LeaseRequest) -> Asking<Box<dyn CoordinatedLease>>;
    /// Acquires leases on all targets, as one holder. The caller has to end it.
    fn acquire_all(
        &self,
        targets: Vec<Target>,
        request: LeaseRequest,
    ) -> Asking<(Arc<dyn CoordinatedHolder>, Vec<FencingToken>)>;
    /// Waits for an end or a rollback, for as long as a caller does.
    fn await_ending(&self, ending: Ending) -> Calling<'_, ()>;
    /// The entry of a lease, by the number in the handle of its guard.
    fn entry(&self, number: u64) -> Option<Box<dyn CoordinatedLease>>;
    /// The guard of an entry is dropped. False if the coordinator has no such entry.
    fn drop_guard(&self, number: u64) -> bool;
    /// The guard of an entry leaves it in place. False if the coordinator has no such entry.
    fn detach(&self, number: u64) -> bool;
    /// A lease is released by token. If it has a single guard here, that guard has lost it.
    fn end_only_guard(&self, key: Key, token: FencingToken);
    /// Makes a call by token on the node that serves the key.
    fn by_token(
        &self,
        op: TokenOp,
        target: Target,
        token: FencingToken,
        ttl: Duration,
    ) -> Calling<'_, TokenReply>;
    /// The deadline of each lease of a session.
    fn deadlines_in(&self, session: &SessionCore) -> Vec<Timestamp>;
    /// Checks all leases of a session.
    fn confirm_session(
        &self,
        session: &Arc<SessionCore>,
    ) -> Answer<Result<Confirmed, TransactionError>>;
    /// Renews all leases of a session.
    fn renew_session(
        &self,
        session: &Arc<SessionCore>,
        ttl: Duration,
        deadline: Tick,
    ) -> Answer<Result<Confirmed, TransactionError>>;
    /// Releases all leases of a session.
    fn end_session(&self, session: &SessionCore) -> Ending;
}

/// A transaction, a lease or a set of leases, whose locks are on any node. A method without a
/// comment is that of the guard with the same name.
pub(crate) trait CoordinatedHolder: Debug + Send + Sync {
    fn owner(&self) -> OwnerId;
    fn len(&self) -> usize;
    fn mode(&self) -> Option<Mode>;
    fn token(&self, key: Key) -> Option<FencingToken>;
    fn tokens(&self) -> Vec<(Key, FencingToken)>;
    fn token_at(&self, space: Key, position: &Interval) -> Option<FencingToken>;
    fn deadline(&self) -> Option<Timestamp>;
    /// Its deadline, if its locks are in force as far as this node knows.
    fn live_until(&self) -> Option<Timestamp>;
    /// Whether it is a lease that a session keeps alive.
    fn is_in_session(&self) -> bool;
    /// The signal for its loss.
    fn signal(&self) -> Arc<Signal>;
    /// Sets the age of a transaction.
    fn set_age(&self, age: u64);
    fn auto_renew(&self, max_hold: Duration);
    fn lock(&self, wanted: Vec<(Target, Mode)>, may_wait: bool) -> Asking<Vec<FencingToken>>;
    fn unlock(&self, key: Key) -> Calling<'_, bool>;
    /// The step of its next request, for a savepoint.
    fn next_step(&self) -> u64;
    /// Gives up the steps from `first` on.
    fn roll_back(&self, first: u64) -> Ending;
    /// Checks its locks, and renews them if there is a TTL.
    fn confirm(&self, ttl: Option<Duration>) -> Calling<'_, Confirmed>;
    /// Runs [`confirm`](Self::confirm) in the background.
    fn spawn_confirm(&self, ttl: Option<Duration>) -> Answer<Result<Confirmed, TransactionError>>;
    fn keep_alive(&self) -> Calling<'_, Option<Timestamp>>;
    fn prepare(&self) -> Calling<'_, ()>;
    fn commit(&self) -> Calling<'_, ()>;
    /// Begins to release its locks.
    fn end(&self) -> Result<Ending, TransactionError>;
    /// Its guard is dropped.
    fn abandon(&self);
    fn abort(&self) -> bool;
    fn restart(&self);
    fn detach(&self) -> HolderId;
}

/// One entry of a lease, which has a guard.
pub(crate) trait CoordinatedLease: Send + Sync {
    fn holder(&self) -> &dyn CoordinatedHolder;
    /// The number in the handle of its guard.
    fn number(&self) -> u64;
    /// The token at its grant.
    fn token(&self) -> FencingToken;
    fn release(&self) -> Result<Ending, TransactionError>;
    fn downgrade(&self) -> Result<Ending, TransactionError>;
    fn upgrade(
        &self,
        mode: Mode,
        ttl: Duration,
        may_wait: bool,
    ) -> Boxed<'_, Result<FencingToken, AcquireError>>;
}

/// A key, or a range of a space.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) key: Key,
    pub(crate) place: Place,
    pub(crate) detail: Detail,
}

/// The positions of a target among the shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// Big-endian.
    Slot([u8; 4]),
    Key(Arc<[u8]>),
    /// Keys that may be in several shards. Never empty.
    Range(Span),
}

impl Place {
    /// The place with the positions of a span of keys, or of one slot.
    pub(crate) fn of(span: Span) -> Self {
        match span.as_slots() {
            Some(slots) => Self::Slot(slots.start.to_be_bytes()),
            None if span.end().strip_prefix(span.start()) == Some(&[0]) => {
                Self::Key(span.start().into())
            }
            None => Self::Range(span),
        }
    }

    #[inline]
    pub(crate) fn start(&self) -> &[u8] {
        match self {
            Self::Slot(slot) => slot,
            Self::Key(key) => key,
            Self::Range(span) => span.start(),
        }
    }

    /// The place of its first position.
    pub(crate) fn first(&self) -> Self {
        match self {
            Self::Range(span) => Self::Key(span.start().into()),
            single => single.clone(),
        }
    }

    /// The smallest span that has it.
    pub(crate) fn to_span(&self) -> Span {
        match self {
            Self::Slot(slot) => u32::from_be_bytes(*slot).into(),
            Self::Key(key) => Routing::Ranges.span_at(key),
            Self::Range(span) => span.clone(),
        }
    }

    /// Its pieces between these ascending borders. A border outside of it has no effect.
    pub(crate) fn divide(&self, borders: &[Box<[u8]>]) -> Vec<Span> {
        let mut pieces = vec![];
        let mut rest = self.to_span();
        for border in borders {
            if let Some((piece, later)) = rest.split_at_key(border) {
                pieces.push(piece);
                rest = later;
            }
        }
        pieces.push(rest);
        pieces
    }
}

/// The part of a target that only a grant needs.
#[derive(Clone, Debug)]
pub(crate) enum Detail {
    None,
    Name(Arc<[u8]>),
    InSpace(Arc<Bounds>),
}

#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    /// The name of the space.
    pub(crate) space: Key,
    pub(crate) interval: Interval,
    pub(crate) is_numeric: bool,
}

/// The options of a lease that its shard has to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) at_least: Token,
    pub(crate) lock_delay: Duration,
    pub(crate) min_hold: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum TokenOp {
    Validate,
    /// For the TTL of the item.
    Renew,
    /// A repeat must not end a further entry (I1). A shard keeps a receipt, which moves with an
    /// export, but is not in a journal. So a shard with a journal first replies with its epoch, and
    /// carries out only a release that names that epoch.
    Release(Option<Epoch>),
}

/// The arguments of an acquisition.
pub(crate) struct LeaseRequest {
    pub(crate) owner: OwnerId,
    pub(crate) ttl: Duration,
    pub(crate) mode: Mode,
    pub(crate) conditions: Conditions,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) session: Option<Arc<SessionCore>>,
    pub(crate) is_reentrant: bool,
    pub(crate) may_wait: bool,
    /// It waits beyond `max_wait`, as a campaign does.
    pub(crate) is_persistent: bool,
}

/// The answer of all shards of a holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmed {
    /// When the first lock may end. `None` without a lock.
    pub(crate) until: Option<Timestamp>,
    pub(crate) is_durable: bool,
}

pub(crate) type Ending = Answer<Result<(), TransactionError>>;

/// The answer to a call by token that has found its lease.
pub(crate) struct TokenReply {
    /// The lease is safe until then.
    pub(crate) until: Timestamp,
    /// Only of a validation.
    pub(crate) lease: Option<(OwnerId, Mode)>,
}
