//! On a coordinating node, each guard is remote, and passes its calls to the coordinator
//! (`node/client.rs`). So do the calls by key and token.

mod answer;

use std::fmt::Debug;
use std::pin::Pin;
use std::time::Duration;

pub(crate) use self::answer::{Answer, AnswerSlot};
use super::GuardOp;
use crate::error::{AcquireError, TransactionError};
use crate::queue::{Acquired, EndSignal, SessionCore};
use crate::routing::{Routing, Span};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::types::{
    Amendment, FencingToken, HolderId, Interval, Key, Mode, OwnerId, Tick, Timestamp, Token, Value,
};

/// The guards of a coordinator have numbers from here on, in place of those of their holds.
pub(crate) const FIRST_GUARD: u64 = 1 << 62;

/// The most locks of a transaction or a set. A shard ends them in one step, while others wait.
const MOST_LOCKS: usize = 100_000;
/// The most bytes of a position or a name. A request for a range has four of them.
const LONGEST_POSITION: usize = 1 << 20;

/// Fails if one holder may not have so many locks.
pub(crate) fn check_count(locks: usize) -> Result<(), AcquireError> {
    if locks > MOST_LOCKS {
        return Err(AcquireError::TooManyLocks { limit: MOST_LOCKS });
    }
    Ok(())
}

/// Fails if a position or a name may not have so many bytes.
pub(crate) fn check_length(bytes: usize) -> Result<(), AcquireError> {
    if bytes > LONGEST_POSITION {
        let limit = LONGEST_POSITION;
        return Err(AcquireError::KeyTooLong { limit });
    }
    Ok(())
}

/// A future that a guard can store.
pub(crate) type GuardFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;
/// A request for locks. Dropping it gives the request up.
pub(crate) type PendingLocks<T> = GuardFuture<'static, Result<T, AcquireError>>;
/// A call about locks that are held.
pub(crate) type Calling<'a, T> = GuardFuture<'a, Result<T, TransactionError>>;

/// The coordinator of a node.
pub(crate) trait Coordination: Send + Sync {
    /// How long a caller waits for an answer.
    fn timeout(&self) -> Duration;

    /// Resolves at that time on the node's clock, or to `false` once its client is closed, or its
    /// member has stopped.
    fn pause_until(&self, at: Timestamp) -> GuardFuture<'static, bool>;

    /// Begins a transaction.
    fn begin(&self, owner: OwnerId, ttl: Duration) -> Arc<dyn RemoteTransaction>;

    /// Acquires a lease, or enters it again. The handle has the number of its guard.
    fn acquire(&self, target: CoordinatedTarget, request: LeaseRequest) -> PendingLocks<Acquired>;

    /// Acquires leases on all targets, for one guard. The caller has to release it.
    fn acquire_all(
        &self,
        targets: Vec<CoordinatedTarget>,
        request: LeaseRequest,
    ) -> PendingLocks<(Arc<dyn RemoteGuard>, Vec<FencingToken>)>;

    /// The guard of a lease, by the number in its handle.
    fn guard(&self, number: u64) -> Option<Arc<dyn RemoteGuard>>;

    /// The target of a key that has a guard here.
    fn target_of(&self, key: Key) -> Option<CoordinatedTarget>;

    /// Makes a call for each of these keys and tokens, on the nodes that serve them. It runs in
    /// the background.
    fn on_keys(&self, op: KeyOp, leases: Vec<(CoordinatedTarget, Token)>) -> KeyCall;

    /// Like [`KeyOp::Holder`], once that is no longer the lease that was `seen`, or has another
    /// value.
    fn await_change(
        &self,
        target: CoordinatedTarget,
        seen: SeenHolder,
    ) -> GuardFuture<'static, KeyResult>;

    /// Checks a lease that has no guard here, in the background.
    fn confirm(&self, target: CoordinatedTarget, token: Token) -> Confirmation;

    /// The signal for the end of a lease that has no guard here.
    fn watch(&self, target: CoordinatedTarget, token: Token) -> Arc<EndSignal>;

    /// Sets the signal when the [deadline](Self::deadline_of) of the session has passed.
    fn watch_session(&self, session: &Arc<SessionCore>, signal: &Arc<EndSignal>);

    /// The time until which a session and its leases are known to be safe.
    fn deadline_of(&self, session: &SessionCore) -> Timestamp;

    /// The number of the leases of a session.
    fn leases_in(&self, session: &SessionCore) -> usize;

    /// The id under which the nodes know the leases of a session. It never changes.
    fn id_of_session(&self, session: &SessionCore) -> HolderId;

    /// Makes a call for all leases of a session, in the background.
    fn on_session(&self, session: &Arc<SessionCore>, op: SessionOp) -> Confirmation;
}

/// The guard of a lease or of a set of leases, whose keys are on any node.
pub(crate) trait RemoteGuard: Send + Sync {
    /// What the last replies have said.
    fn known(&self) -> KnownGuardState;

    /// `None` once it has ended. It may visit the other guards of the lease.
    fn mode(&self) -> Option<Mode>;

    /// The deadline, if the leases are known to be in force. Otherwise they count as lost for good.
    fn live_until(&self) -> Option<Timestamp>;

    /// Begins one of the calls that a guard makes for a lease that has moved. All but a check go on
    /// if the result is dropped. A check gives up at the known deadline.
    fn call(self: Arc<Self>, op: GuardOp) -> Calling<'static, Confirmed>;

    /// Checks its leases in the background.
    fn confirm(&self) -> Confirmation;

    /// The signal for its loss.
    fn signal(&self) -> Arc<EndSignal>;

    /// Gives its one lease a stronger mode.
    fn upgrade(
        self: Arc<Self>,
        mode: Mode,
        ttl: Duration,
        patience: Patience,
    ) -> PendingLocks<Acquired>;
}

/// A transaction whose locks are on any node. A method without a comment is that of
/// [`Transaction`](crate::Transaction).
pub(crate) trait RemoteTransaction: Debug + Send + Sync {
    fn id(&self) -> HolderId;
    fn owner(&self) -> OwnerId;
    fn len(&self) -> usize;
    fn token(&self, key: Key) -> Option<FencingToken>;
    fn tokens(&self) -> Vec<(Key, FencingToken)>;
    fn token_at(&self, space: Key, position: &Interval) -> Option<FencingToken>;
    fn deadline(&self) -> Option<Timestamp>;
    /// Sets its age.
    fn set_age(&self, age: u64);
    fn auto_renew(&self, max_hold: Duration);
    fn lock(
        &self,
        wanted: Vec<(CoordinatedTarget, Mode)>,
        patience: Patience,
    ) -> PendingLocks<Vec<FencingToken>>;
    fn unlock(&self, key: Key) -> Calling<'_, bool>;
    /// The step of its next request, for a savepoint.
    fn next_step(&self) -> u64;
    /// Gives up the steps from `first` on.
    fn roll_back(&self, first: u64) -> PendingEnd;
    fn keep_alive(&self) -> Calling<'_, Option<Timestamp>>;
    fn prepare(&self) -> Calling<'_, ()>;
    fn commit(&self) -> Calling<'_, ()>;
    /// Its guard is dropped.
    fn abandon(&self);
    fn abort(&self) -> bool;
    fn restart(&self);
    fn detach(&self) -> HolderId;
}

/// A key, or a range of a space.
#[derive(Clone, Debug)]
pub(crate) struct CoordinatedTarget {
    pub(crate) key: Key,
    pub(crate) place: TargetPlace,
    pub(crate) detail: Detail,
}

/// The positions of a target among the shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TargetPlace {
    /// Big-endian.
    Slot([u8; 4]),
    Key(Arc<[u8]>),
    /// Keys or slots that may be in several shards. Never empty.
    Range(Span),
}

impl TargetPlace {
    /// The place with the positions of a span.
    pub(crate) fn of(span: Span) -> Self {
        match span.as_slots() {
            Some(slots) if slots.len() > 1 => Self::Range(span),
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
            Self::Range(span) => match span.as_slots() {
                Some(slots) => Self::Slot(slots.start.to_be_bytes()),
                None => Self::Key(span.start().into()),
            },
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
            if let Some((piece, later)) = rest.split_at(border) {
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
    InSpace(Arc<RangeInSpace>),
}

#[derive(Clone, Debug)]
pub(crate) struct RangeInSpace {
    /// The name of the space.
    pub(crate) space: Key,
    pub(crate) interval: Interval,
    pub(crate) is_numeric: bool,
    /// The caller has asked for a position, and not for a range of one. It is not sent.
    pub(crate) is_position: bool,
}

/// The options of a lease that its shard has to know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) at_least: Token,
    pub(crate) lock_delay: Duration,
    pub(crate) min_hold: Duration,
    /// The shard sets the limit, and the coordinator renews.
    pub(crate) max_hold: Option<Duration>,
    /// Their number, unless that is 1.
    pub(crate) permits: Option<u32>,
    pub(crate) value: Option<Value>,
    pub(crate) is_reentrant: bool,
    /// The number of the first holder of the lease that it is to enter, if its coordinator has one.
    /// That spares the shard a search.
    pub(crate) enters: Option<u64>,
    /// It ends the present leases of the key.
    pub(crate) replaces: bool,
}

/// A call for a key, or for its lease with a token.
#[derive(Clone, Debug)]
pub(crate) enum KeyOp {
    Validate,
    Renew(Duration),
    Release,
    SetTtl(Duration),
    Transfer(OwnerId),
    Amend(Amendment),
    SetLimit(Option<u32>),
    Revoke,
    LiftDelay,
    Holder,
    Holders,
    /// These three count a lease that was transferred as over.
    ValidateOwn,
    ReleaseOwn,
    AmendOwn(Amendment),
}

/// The token, the owner and the value of a key's longest lease. The default is that of a free key.
pub(crate) type SeenHolder = (Token, OwnerId, Option<Value>);

/// A call for all leases of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SessionOp {
    Check,
    /// Makes the session last until that tick, once all its shards have agreed.
    KeepAlive(Tick),
    /// It is over on its own node: closed, or dropped by a panic.
    End,
}

/// The arguments of an acquisition.
#[derive(Clone)]
pub(crate) struct LeaseRequest {
    pub(crate) owner: OwnerId,
    pub(crate) ttl: Duration,
    pub(crate) mode: Mode,
    pub(crate) conditions: Conditions,
    pub(crate) session: Option<Arc<SessionCore>>,
    pub(crate) patience: Patience,
}

/// For how long a request waits for locks that are held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    None,
    /// For the node's `max_wait`.
    Default,
    /// Until it is dropped. Its caller has a timeout of its own, or is a campaign.
    Endless,
}

/// The answer of all shards of a holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmed {
    /// When the first lock may end. `None` without a lock.
    pub(crate) until: Option<Timestamp>,
    pub(crate) is_durable: bool,
}

pub(crate) type PendingEnd = Answer<Result<(), TransactionError>>;

pub(crate) type Confirmation = Answer<Result<Confirmed, TransactionError>>;

/// The state of a guard, as the last replies have given it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownGuardState {
    /// Not in the future after a loss. `None` without a lease.
    pub(crate) deadline: Option<Timestamp>,
    pub(crate) is_in_session: bool,
}

pub(crate) type KeyCall = GuardFuture<'static, Vec<KeyResult>>;
pub(crate) type KeyResult = Result<KeyReply, KeyFailure>;

/// The answer to a call for a key.
#[derive(Clone, Debug)]
pub(crate) struct KeyReply {
    /// The lease is safe until then.
    pub(crate) until: Timestamp,
    /// The time that its shard has named: that of the lease, or of a delay that was lifted.
    pub(crate) lasts: Duration,
    /// The leases that the call has found or revoked, in the order of their tokens.
    pub(crate) leases: Vec<Holder>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyFailure {
    /// The lease is over, or the key has no lease or delay.
    Over,
    InSession,
    NoMemory,
    Unanswered,
    Closed,
}
