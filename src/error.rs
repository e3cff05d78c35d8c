//! Errors: one small type for each operation. Each message says what went wrong, and what to do
//! next.

mod durable;
mod remedy;

use std::fmt;
use std::time::Duration;

pub use self::durable::DurableError;
pub use self::remedy::Remedy;
use crate::reservation::ReservationError;
use crate::routing::{NotServed, ShardState};
use crate::{FencingToken, Key, OwnerId, Value};

/// The reason why an acquisition failed; see [`try_acquire`](crate::LockManager::try_acquire) and
/// [`acquire`](crate::LockManager::acquire).
///
/// Nothing was granted. No other lease was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
// A tag of its own is read faster than one in the spare values of a `Duration`.
#[repr(u64)]
pub enum AcquireError {
    /// A live lease holds the key.
    ///
    /// This is no grant, not even if `owner` is the caller itself. That lease may have another
    /// mode, a release of it may be on its way, or it may belong to a wait that is about to be
    /// cancelled. So never work under that `token`.
    ///
    /// After a lost reply, wait for the lease to expire. If no other request has had that owner,
    /// you can release it by its token instead. Then ask again.
    ///
    /// In a cluster, a range may wait for a lock in another shard. A request that it keeps out gets
    /// the owner and the TTL of that range, with [`FencingToken::MIN`].
    Held {
        /// The owner of that lease.
        owner: OwnerId,
        /// The fencing token of that lease.
        token: FencingToken,
        /// How long that lease lasts unless it is renewed or released.
        remaining: Duration,
        /// The [value](crate::Acquire::value) of that lease.
        value: Option<Value>,
    },
    /// The TTL is zero or below the manager's minimum.
    TtlTooShort {
        /// The requested TTL.
        ttl: Duration,
        /// The shortest TTL that this manager accepts.
        min: Duration,
    },
    /// The TTL is above the manager's maximum.
    TtlTooLong {
        /// The requested TTL.
        ttl: Duration,
        /// The longest TTL that this manager accepts.
        max: Duration,
    },
    /// The manager is at capacity.
    ///
    /// As many leases are held as [`max_keys`](crate::Builder::max_keys) allows, or there is no
    /// memory for another one. No lease was evicted. The error is also returned if a reentrant
    /// lease has reached 2^32 - 1 holds.
    CapacityExceeded {
        /// The number of leases that may be held at once, or of holds of one lease.
        capacity: usize,
    },
    /// The fencing token would be too high.
    ///
    /// `at_least` may be up to 2^63 - 2^56, and tokens end at [`FencingToken::MAX`].
    TokensExhausted {
        /// The lowest token that the request allows, or `u64::MAX` if that is less.
        wanted: u64,
    },
    /// The manager has no authority over its shard at the moment, and grants no leases.
    ///
    /// On a [`Node`](crate::Node), a term has lapsed: see [`served`](crate::Node::served).
    /// Another manager has the [`Reservation`](crate::reservation::Reservation), or its backend
    /// is unreachable. This manager keeps campaigning for the authority; see
    /// [`wait_for_authority`](crate::LockManager::wait_for_authority).
    AuthorityLost,
    /// The fencing token would be above the reserved block.
    ///
    /// Either the next block has not arrived yet, or `at_least` is above the reserved tokens.
    TokensNotReserved {
        /// The lowest token that the request allows.
        wanted: u64,
        /// The last reserved token.
        last: u64,
    },
    /// The limit on waiters is reached, for this key or in total.
    QueueFull {
        /// The limit that was reached.
        limit: usize,
    },
    /// A lock-delay or minimum hold blocks the key after its last lease.
    ///
    /// That lease ended uncleanly and had a lock-delay, or was released before its minimum hold was
    /// over.
    Delayed {
        /// How long the key is still blocked.
        remaining: Duration,
    },
    /// Waiting would deadlock.
    ///
    /// The holder of the key waits, directly or through others, for a key that this owner holds.
    /// The acquisition has left the queue. [Transactions](crate::Transaction) always detect
    /// deadlocks among themselves and with `acquire_all`, other acquisitions only with
    /// [`deadlock_detection`](crate::Builder::deadlock_detection). Two deadlocks are always
    /// detected: a [`reentrant`](crate::Acquire::reentrant) acquisition that would wait for a lease
    /// of its own owner, and two holders of a key whose upgrades exclude each other.
    Deadlock {
        /// The owners that wait for each other.
        cycle: Box<Cycle>,
    },
    /// The session of the acquisition is over. Open another one.
    SessionOver,
    /// The lease that was to be upgraded is over, or the transaction has lost one of its locks.
    /// Acquire the key again, or retry the transaction.
    Lapsed {
        /// The token of that lease.
        token: FencingToken,
    },
    /// The number of permits is out of range: a semaphore has from 1 to 2^30 - 1 permits.
    Permits {
        /// The requested number of permits.
        of: u32,
    },
    /// The request is for no permit, or for more than the semaphore has.
    PermitCount {
        /// The number of permits that it has asked for.
        count: u32,
        /// Its own limit, or the one that a call has [set](crate::LockManager::set_limit).
        of: u32,
    },
    /// The value has more than [`Value::MAX_LEN`] bytes.
    ValueTooLong {
        /// The number of its bytes.
        length: usize,
    },
    /// The wait has timed out, and the acquisition has given up its place in the queue.
    ///
    /// [`Acquire::wait_for`](crate::Acquire::wait_for) is the exception: it keeps the place, so
    /// that you can look up the [`Acquire::holder`](crate::Acquire::holder) and wait on.
    TimedOut,
    /// Every handle of the manager was dropped, so no lease will be granted any more. A wait also
    /// ends so when its client is closed, or its member has left or was dropped.
    Closed,
    /// The [`Space`](crate::Space) was made by another manager, or the mode is a permit, which
    /// spaces do not have. Or the key of a position or a range was passed where an ordinary key is
    /// locked.
    NotInSpace,
    /// The key's shard is not served by this [`Node`](crate::Node). A waiter gets this when the
    /// shard is closed, and keeps its place while it is frozen.
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
    /// The key's shard has as many leases as
    /// [`max_leases_per_shard`](crate::node::NodeBuilder::max_leases_per_shard) allows.
    ShardFull {
        /// That limit.
        limit: usize,
    },
    /// The shard's epoch has no tokens left, or its next token is below `at_least`.
    EpochExhausted {
        /// The epoch of the shard.
        epoch: u64,
    },
    /// An earlier lock of the transaction has left this [`Node`](crate::Node) with its shard, or is
    /// about to.
    Moved {
        /// The token of that lock.
        token: FencingToken,
    },
    /// The transaction was aborted, and has lost all its locks.
    Aborted {
        /// The owner of the older transaction that has wounded it
        /// ([`WoundWait`](crate::Prevention::WoundWait)). `None` if its
        /// [handle](crate::TransactionHandle::abort) has aborted it.
        by: Option<OwnerId>,
    },
    /// The transaction would have to wait for an older one, which
    /// [`WaitDie`](crate::Prevention::WaitDie) forbids. Its other locks stay until it is restarted.
    TooYoung {
        /// The owner of that transaction.
        older: OwnerId,
    },
    /// The transaction is [prepared](crate::Transaction::prepare), so it takes no further lock.
    Prepared,
    /// The range lies in shards with different epochs, or only in part on this
    /// [`Node`](crate::Node). No one token fits all of it, so lock the part in each shard.
    AcrossShards,
    /// The node routes by [ranges](crate::node::Routing::Ranges), and the key has no bytes: it is a
    /// tuple, a negative number, or the [`Key`] of a long name.
    Unroutable,
    /// The range begins behind its end, or ends before the empty string. A lock on it would exclude
    /// no other one. Unlike the end of a [`Span`](crate::node::Span), `""` does not mean "no end".
    BackwardsRange,
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node has had no answer in time.
    /// It takes back whatever was granted meanwhile.
    Unanswered,
    /// A coordinating node does not serve the key, and has no way to reach other nodes: see
    /// [`forward_with`](crate::Node::forward_with).
    NotForwarding,
    /// The key's node gets more requests than it can serve, so this one was refused. The locks that
    /// the caller had are not affected. Try again after a pause, or shed the work.
    Overloaded,
    /// The disks of a [group](crate::manual::group) are nearly full, so it grants no further lock.
    /// The locks that are held can still be renewed and released.
    DiskFull,
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node limits the locks of one
    /// transaction or `acquire_all`, since their end holds up other callers. The locks that the
    /// caller had are not affected.
    TooManyLocks {
        /// The most locks that it may have, and that one call may name.
        limit: usize,
    },
    /// A position, a bound of a range, or a key that is routed by its bytes is too long for a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    KeyTooLong {
        /// The most bytes that it may have.
        limit: usize,
    },
}

impl AcquireError {
    /// Returns `true` if a transaction has to give way or has lost a lock, and may succeed after a
    /// [`restart`](crate::Transaction::restart): for `Deadlock`, `TooYoung`, `Lapsed` and a wound.
    #[must_use]
    pub fn needs_restart(&self) -> bool {
        matches!(
            self,
            Self::Deadlock { .. }
                | Self::TooYoung { .. }
                | Self::Lapsed { .. }
                | Self::Aborted { by: Some(_) }
        )
    }
}

/// The error that a further lock of the transaction would get.
impl From<TransactionError> for AcquireError {
    #[cold]
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Lost { token, .. } => Self::Lapsed { token },
            TransactionError::Moved { token, .. } => Self::Moved { token },
            TransactionError::AuthorityLost => Self::AuthorityLost,
            TransactionError::OutOfMemory => Self::CapacityExceeded { capacity: 0 },
            TransactionError::Aborted { by } => Self::Aborted { by },
            TransactionError::Ended | TransactionError::Coordinated => Self::Aborted { by: None },
            TransactionError::Closed => Self::Closed,
            TransactionError::Stalled => Self::TimedOut,
            TransactionError::Unanswered => Self::Unanswered,
            TransactionError::NotServed { state, epoch } => Self::NotServed { state, epoch },
        }
    }
}

/// A deadlock: a cycle of owners that wait for each other.
///
/// Each owner waits for a key that the next one holds, or waits for ahead of it. The last owner
/// waits for the first one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cycle {
    /// The owners, each with the key that it waits for. The acquisition of the first owner failed.
    /// After [`fail_waiter`](crate::LockManager::fail_waiter), it is the only one.
    pub waits: Vec<(OwnerId, Key)>,
}

/// The reason why a session could not be kept alive or closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionError {
    /// The session is over, and so are its leases: it was closed, or its deadline passed. It stays
    /// over.
    Over,
    /// The manager has no authority over its shard at the moment, and renews no session. The
    /// session is live again if the term is renewed in time.
    AuthorityLost,
    /// Every handle of the manager was dropped.
    Closed,
    /// A lease of the session has left this [`Node`](crate::Node) with its shard, or is about to.
    /// The call has worked for all other leases.
    NotServed {
        /// The state of that shard on this node.
        state: ShardState,
        /// Its last epoch here.
        epoch: u64,
    },
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node has had no answer in time.
    /// The call has worked for the leases whose nodes have answered. A close goes on.
    Unanswered,
}

/// The reason why a transaction could not be kept alive or committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionError {
    /// A lock was over: its deadline passed, or it was revoked or transferred. Another owner may
    /// have changed the key since.
    Lost {
        /// The key of the lock.
        key: Key,
        /// The fencing token of the lock.
        token: FencingToken,
    },
    /// The manager has no authority over its shard at the moment, so it can neither renew a lock
    /// nor say that it is in force. The locks are live again if the term is renewed in time.
    AuthorityLost,
    /// A lock could not be renewed: out of memory. The locks last until their deadlines.
    OutOfMemory,
    /// A lock has left this [`Node`](crate::Node) with its shard, or is about to. Only the next
    /// node knows whether the lock is in force. It ends there at its deadline, or by its token.
    Moved {
        /// The key of the lock.
        key: Key,
        /// The fencing token of the lock.
        token: FencingToken,
    },
    /// The transaction was aborted, and has lost all its locks.
    Aborted {
        /// As in [`AcquireError::Aborted`].
        by: Option<OwnerId>,
    },
    /// The transaction of this handle was committed or dropped.
    Ended,
    /// Every handle of the manager was dropped, so the locks no longer protect their keys.
    Closed,
    /// The journal of a lock has committed nothing for too long, so the transaction is prepared,
    /// but not durable. Its locks are unchanged.
    Stalled,
    /// The call needs a shard that this node does not serve.
    NotServed {
        /// The state of that shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node has had no answer in time.
    /// The locks last until the [deadline](crate::Transaction::deadline). A commit goes on.
    Unanswered,
    /// The transaction of a coordinating node can't [resume](crate::Transaction::resume) locks.
    Coordinated,
}

/// The reason why a renewal failed. The lease, if there is one, is as it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RenewError {
    /// The lease is over: its deadline passed, or it was released or revoked.
    Expired {
        /// The token that was passed.
        token: FencingToken,
    },
    /// This manager never granted that token for that key. It may belong to another key.
    NeverGranted {
        /// The token that was passed.
        token: FencingToken,
    },
    /// The TTL is zero or below the manager's minimum.
    TtlTooShort {
        /// The requested TTL.
        ttl: Duration,
        /// The shortest TTL that this manager accepts.
        min: Duration,
    },
    /// The TTL is above the manager's maximum.
    TtlTooLong {
        /// The requested TTL.
        ttl: Duration,
        /// The longest TTL that this manager accepts.
        max: Duration,
    },
    /// The lease lasts as long as its session. [Keep the session alive](crate::Session::keep_alive)
    /// instead.
    InSession {
        /// The token that was passed.
        token: FencingToken,
    },
    /// The manager has no authority over its shard at the moment, and renews no lease. The lease
    /// is live again if the term is renewed in time.
    AuthorityLost,
    /// Every handle of the manager was dropped, so the lease no longer protects the key.
    Closed,
    /// The renewal ran out of memory.
    OutOfMemory,
    /// The tokens of the key were to be raised beyond the reserved block. The manager asks for a
    /// block that reaches that far: try again soon.
    TokensNotReserved {
        /// The token that was asked for.
        wanted: FencingToken,
    },
    /// The tokens of the key were to be raised further than
    /// [`max_raise`](crate::Builder::max_raise) allows.
    RaiseTooFar {
        /// The token that was asked for.
        wanted: FencingToken,
        /// How far tokens may be raised at once.
        most: u64,
    },
    /// The lease stands for a range of a [`Space`](crate::Space). A range ends with its
    /// transaction, so it can't be [transferred](crate::LockManager::transfer). It has no value and
    /// no permits.
    #[non_exhaustive]
    OfRange {
        /// The token that was passed.
        token: FencingToken,
    },
    /// The lease was to [keep](crate::Lease::keep_permits) no permit, or more than it has.
    PermitCount {
        /// The number of permits that it was to keep.
        count: u32,
        /// The number that it has.
        held: u32,
    },
    /// The new value has more than [`Value::MAX_LEN`] bytes.
    ValueTooLong {
        /// The number of its bytes.
        length: usize,
    },
    /// The key's shard is not served by this [`Node`](crate::Node). Renew the lease by its token
    /// where it is.
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node has had no answer in time.
    /// The lease lasts until its earlier deadline, and the call may still take effect.
    Unanswered,
}

/// The reason why a release failed. No other lease was touched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReleaseError {
    /// The lease was over before: its deadline passed, or it was released or revoked.
    Expired {
        /// The token that was passed.
        token: FencingToken,
    },
    /// This manager never granted that token for that key. It may belong to another key.
    NeverGranted {
        /// The token that was passed.
        token: FencingToken,
    },
    /// Every handle of the manager was dropped, so the lease no longer protects the key.
    Closed,
    /// The key's shard is not served by this [`Node`](crate::Node). Release the lease by its token
    /// where it is.
    ///
    /// A release by token has changed nothing. That of a guard counts only if the shard thaws.
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
    /// The lease is released, but the term of the manager had lapsed. Another manager may have
    /// granted the key meanwhile. One that has taken the shard over from a journal still has the
    /// lease: release it there too.
    AuthorityLost,
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node has had no answer in time.
    /// The release of a guard goes on. That of a range by its token can be retried.
    Unanswered,
    /// A release by token on a coordinating node has had no answer in time. The next release
    /// of that token on this node, within ten minutes, is its retry: both end one hold together.
    InDoubt,
}

/// The reason why a token does not belong to a live lease of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValidateError {
    /// The lease is over: its deadline passed, or it was released or revoked.
    Expired {
        /// The token that was passed.
        token: FencingToken,
    },
    /// This manager never granted that token for that key. It may belong to another key.
    NeverGranted {
        /// The token that was passed.
        token: FencingToken,
    },
    /// The key's shard is not served by this [`Node`](crate::Node).
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
    /// The term of the manager has lapsed, so another manager may have granted the key. The lease
    /// is live again if the term is renewed in time.
    AuthorityLost,
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node has had no answer in time.
    /// The lease may be live.
    Unanswered,
}

/// The reason why a revocation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RevokeError {
    /// The key has no live lease.
    NotHeld,
    /// The node of the key has not answered in time. The leases may have been revoked: ask for the
    /// [holder](crate::LockManager::holder) before you revoke again.
    Unanswered,
    /// The key's shard is not served by this [`Node`](crate::Node).
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
}

/// The reason why [`lift_delay`](crate::LockManager::lift_delay) failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LiftError {
    /// No lock-delay and no minimum hold blocks the key. It is free, or a live lease holds it.
    NotDelayed,
    /// The node of the key has not answered in time. The delay may have been lifted.
    Unanswered,
    /// The key's shard is not served by this [`Node`](crate::Node).
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
}

/// The reason why [`set_limit`](crate::LockManager::set_limit) or
/// [`clear_limit`](crate::LockManager::clear_limit) failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LimitError {
    /// More permits are held than one of their requests has allowed, so the limit has to stay.
    InUse,
    /// The limit is out of range: a semaphore has from 1 to 2^30 - 1 permits.
    Permits {
        /// The requested limit.
        of: u32,
    },
    /// There is no memory for the change. The limit is as it was.
    OutOfMemory,
    /// The node of the key has not answered in time. The call may still take effect.
    Unanswered,
    /// The key's shard is not served by this [`Node`](crate::Node).
    NotServed {
        /// The state of the shard on this node.
        state: ShardState,
        /// Its last epoch here, or 0.
        epoch: u64,
    },
}

/// The reason why a manager could not be [built](crate::Builder::build).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BuildError {
    /// The tick is below 100 microseconds or above an hour.
    Tick {
        /// The requested tick.
        tick: Duration,
    },
    /// The clock's readings may lag by more than an hour.
    Resolution {
        /// The clock's resolution.
        resolution: Duration,
    },
    /// The shortest TTL is zero, or above the longest one.
    TtlRange {
        /// The requested [`min_ttl`](crate::Builder::min_ttl).
        min: Duration,
        /// The requested [`max_ttl`](crate::Builder::max_ttl), or its default.
        max: Duration,
    },
    /// The longest TTL is above the limit for this tick.
    MaxTtl {
        /// The requested [`max_ttl`](crate::Builder::max_ttl).
        max: Duration,
        /// The longest TTL that fits this tick.
        limit: Duration,
    },
    /// `max_keys` or `initial_capacity` is zero, or above the number of leases that the table can
    /// index.
    MaxKeys {
        /// The requested number.
        max_keys: usize,
        /// The largest number that the table can index.
        limit: usize,
    },
    /// A driver thread was requested with a clock that does not run in real time.
    DriverNeedsRealTime,
    /// A thread of the manager could not be started.
    Spawn {
        /// The message of the operating system.
        reason: String,
    },
    /// Out of memory for the initial table.
    OutOfMemory,
    /// The first block of tokens could not be reserved.
    Reservation {
        /// The error of the reservation's backend.
        error: ReservationError,
    },
    /// An option of a [`Node`](crate::Node) is out of range.
    Node {
        /// Which one, and its range.
        reason: &'static str,
    },
    /// `tokio_time` was requested outside of a Tokio runtime, or in one without timers.
    NoRuntime,
}

impl fmt::Display for AcquireError {
    #[expect(clippy::too_many_lines, reason = "one message for each variant")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotForwarding => f.write_str(
                "the key's shard is not on this node, which can't reach other nodes: after a `close`, connect \
                 again; otherwise call `forward_with`, or open the shard here",
            ),
            Self::TooManyLocks { limit } => write!(
                f,
                "a transaction or a set on other nodes has {limit} locks at most: lock a range or a \
                 parent key instead, or divide the work"
            ),
            Self::KeyTooLong { limit } => write!(
                f,
                "a key or a position on other nodes has {limit} bytes at most: lock a prefix or a \
                 hash of it instead"
            ),
            Self::Unanswered => unanswered(f),
            Self::DiskFull => f.write_str(
                "the disks of the group are nearly full: make room there, and try again",
            ),
            Self::Overloaded => f.write_str(
                "the key's node gets more requests than it can serve: try again after a pause",
            ),
            Self::Held {
                owner,
                token,
                remaining,
                value,
            } => {
                write!(f, "the key is held by owner {owner}")?;
                if let Some(value) = value {
                    write!(f, " ({value})")?;
                }
                write!(
                    f,
                    " with token {token} for another {remaining:?}: try again then, or wait with \
                     `acquire`"
                )
            }
            Self::TtlTooShort { ttl, min } => too_short(f, *ttl, *min),
            Self::TtlTooLong { ttl, max } => too_long(f, *ttl, *max),
            // No table has as many leases.
            Self::CapacityExceeded { capacity } if *capacity == u32::MAX as usize => write!(
                f,
                "the lease has {capacity} holds, which is the limit: release it as often as it was \
                 entered"
            ),
            Self::CapacityExceeded { capacity } => write!(
                f,
                "there is no room for more than {capacity} leases: release some, or raise \
                 `max_keys`"
            ),
            Self::TokensExhausted { wanted } => write!(
                f,
                "no fencing token of at least {wanted} can be granted, since the last one is {}: \
                 ask for a lower one, or use another key",
                FencingToken::MAX
            ),
            Self::AuthorityLost => authority_lost(f),
            Self::TokensNotReserved { wanted, last } => write!(
                f,
                "token {wanted} is above the last reserved token {last}: try again in a moment, \
                 raise `block_size`, or ask for a lower token"
            ),
            Self::QueueFull { limit } => write!(
                f,
                "{limit} acquisitions wait already: try again later, or raise `max_waiters` or \
                 `max_waiters_per_key`"
            ),
            Self::Delayed { remaining } => write!(
                f,
                "the key is blocked for another {remaining:?} after its last lease: try again \
                 then, or wait with `acquire`"
            ),
            Self::Deadlock { cycle } => write!(f, "{cycle}: release your leases, and start again"),
            Self::SessionOver => {
                f.write_str("the session is over, and so are its leases: open another one")
            }
            Self::Lapsed { token } => write!(
                f,
                "the lease of token {token} is over, so it can't be upgraded, and its transaction gets \
                 no more locks: acquire the key again, or begin the transaction again"
            ),
            Self::Permits { of } => bad_limit(f, *of),
            Self::PermitCount { count, of } => write!(
                f,
                "{count} of {of} permits can never be granted: ask for 1 to {of}, or raise the \
                 limit of the request, and any that `set_limit` has set"
            ),
            Self::ValueTooLong { length } => value_too_long(f, *length),
            Self::TimedOut => f.write_str(
                "the key was not free in time: wait longer, or ask the manager for the `holder` of \
                 the key",
            ),
            Self::Closed => f.write_str(
                "the manager was dropped, its client was closed, or its member has left: keep a handle of it \
                 while leases are out, or connect anew",
            ),
            Self::NotInSpace => f.write_str(
                "a space grants no permits, and only by its own methods in transactions of the manager that made \
                 it: choose another mode or method, or call `space` of this manager",
            ),
            &Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
            Self::ShardFull { limit } => write!(
                f,
                "the shard has {limit} leases, which is its limit: release some, split the shard, or raise \
                 `max_leases_per_shard`"
            ),
            Self::EpochExhausted { epoch } => write!(
                f,
                "epoch {epoch} of the shard has no such token left: call `raise_epoch`, or ask without \
                 `at_least`"
            ),
            Self::Moved { token } => write!(
                f,
                "the lock of token {token} has left this node with its shard: begin the transaction again on \
                 the node that serves it, or pass the lock on with `take_moved`"
            ),
            &Self::Aborted { by } => aborted(f, by),
            Self::TooYoung { older } => write!(
                f,
                "the transaction may not wait for the older one of owner {older}: restart it after a moment"
            ),
            Self::Prepared => f.write_str("the transaction is prepared, and takes no more locks: commit or restart it"),
            Self::AcrossShards => f.write_str(
                "the range lies in shards of different epochs or nodes: lock a part of it in each, by the spans that `route` returns",
            ),
            Self::BackwardsRange => f.write_str(
                "the range ends before it begins, so a lock on it would exclude nothing: swap its bounds, or write \
                 `start..` for a range without an end",
            ),
            Self::Unroutable => f.write_str(
                "this node routes by the bytes of keys, and this key has none: pass a string, a slice or an unsigned \
                 integer, and a long name itself instead of its `Key`",
            ),
        }
    }
}

fn aborted(f: &mut fmt::Formatter<'_>, by: Option<OwnerId>) -> fmt::Result {
    match by {
        Some(by) => write!(
            f,
            "the older transaction of owner {by} has taken this one's locks"
        )?,
        None => f.write_str("the transaction was aborted by its handle")?,
    }
    f.write_str(": undo what it has written, and drop or restart it")
}

impl fmt::Display for Cycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deadlock: ")?;
        for (owner, key) in &self.waits {
            write!(f, "owner {owner} waits for {key} held by ")?;
        }
        match self.waits.first() {
            Some((owner, _)) => write!(f, "owner {owner}"),
            None => f.write_str("no owner"),
        }
    }
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => unanswered(f),
            Self::Over => {
                f.write_str("the session is over, and so are its leases: open another one")
            }
            Self::AuthorityLost => authority_lost(f),
            Self::Closed => closed(f),
            Self::NotServed { state, epoch } => write!(
                f,
                "the shard of one of the session's leases was {state} at epoch {epoch}: get the leases that have \
                 left with `take_moved`, and go on by token on the nodes that serve them"
            ),
        }
    }
}

impl fmt::Display for TransactionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinated => f.write_str(
                "a coordinating node resumes no locks: keep the transaction that has them, which follows their shards",
            ),
            Self::Unanswered => unanswered(f),
            Self::Lost { key, token } => write!(
                f,
                "the lock of token {token} on key {key} was over: undo what the transaction has \
                 written, and begin it again"
            ),
            Self::AuthorityLost => authority_lost(f),
            Self::OutOfMemory => f.write_str(
                "out of memory renewing the locks, which are unchanged: free some memory and try \
                 again",
            ),
            Self::Moved { key, token } => write!(
                f,
                "the shard of key {key} is not open on this node: renew or release the lock of token {token} on \
                 the node that serves it next, which knows whether the lock is still in force"
            ),
            &Self::Aborted { by } => aborted(f, by),
            Self::Stalled => durable::stalled(f),
&Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
Self::Ended => {
                f.write_str("the transaction was committed or dropped: stop keeping it alive")
            }
            Self::Closed => closed(f),
        }
    }
}

impl fmt::Display for RenewError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => unanswered(f),
            Self::Expired { token } => expired(f, *token),
            Self::NeverGranted { token } => never_granted(f, *token),
            Self::TtlTooShort { ttl, min } => too_short(f, *ttl, *min),
            Self::TtlTooLong { ttl, max } => too_long(f, *ttl, *max),
            Self::InSession { token } => write!(
                f,
                "the lease of token {token} lasts as long as its session: keep the session alive \
                 instead"
            ),
            Self::AuthorityLost => authority_lost(f),
            Self::Closed => closed(f),
            Self::OutOfMemory => f.write_str(
                "out of memory renewing the lease, which is unchanged: free some memory and renew \
                 again",
            ),
            Self::TokensNotReserved { wanted } => write!(
                f,
                "token {wanted} is not reserved yet: try again soon, when the next block is there"
            ),
            Self::OfRange { token } => write!(
                f,
                "the lease of token {token} stands for a range, which ends with its transaction and \
                 has no value: lock the range again in a transaction of the new owner, or use a key"
            ),
            Self::PermitCount { count, held } => write!(
                f,
                "a lease with {held} permits can't keep {count}: release it to give back all, or \
                 acquire another one to get more"
            ),
            Self::ValueTooLong { length } => value_too_long(f, *length),
            Self::RaiseTooFar { wanted, most } => write!(
                f,
                "token {wanted} is more than {most} above those of the key: check where it comes \
                 from, or raise `max_raise`"
            ),
            &Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
        }
    }
}

impl fmt::Display for ReleaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => unanswered(f),
            Self::Expired { token } => expired(f, *token),
            Self::NeverGranted { token } => never_granted(f, *token),
            Self::Closed => closed(f),
            Self::InDoubt => f.write_str(
                "the release may have taken effect: retry it on this node, or let the lease expire",
            ),
            Self::AuthorityLost => f.write_str(
                "the lease is released, but the manager's term had lapsed: check what was written under it since",
            ),
            &Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
        }
    }
}

impl fmt::Display for ValidateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => unanswered(f),
            Self::Expired { token } => expired(f, *token),
            Self::NeverGranted { token } => never_granted(f, *token),
            Self::AuthorityLost => authority_lost(f),
            &Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
        }
    }
}

impl fmt::Display for RevokeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotHeld => f.write_str(
                "no live lease holds the key, so there is nothing to revoke: check the key, or \
                 acquire it",
            ),
            Self::Unanswered => f.write_str(
                "the node of the key has not answered, and may have revoked its leases: ask for \
                 the holder before you revoke again",
            ),
            &Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
        }
    }
}

impl fmt::Display for LimitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::InUse => f.write_str(
                "more permits are held than their requests have allowed: set the limit that they \
                 name, and clear it when enough have been given back",
            ),
            Self::Permits { of } => bad_limit(f, of),
            Self::OutOfMemory => f.write_str(
                "out of memory setting the limit, which is unchanged: free some memory and try \
                 again",
            ),
            Self::Unanswered => unanswered(f),
            Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
        }
    }
}

impl fmt::Display for LiftError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => f.write_str(
                "the node of the key has not answered, and may have lifted the delay: try again",
            ),
            Self::NotDelayed => f.write_str(
                "the key is not blocked after a lease, so there is nothing to lift: acquire it, \
                 or revoke the lease that holds it",
            ),
            &Self::NotServed { state, epoch } => NotServed { state, epoch }.fmt(f),
        }
    }
}

impl fmt::Display for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tick { tick } => {
                write!(
                    f,
                    "a tick of {tick:?} is out of range: choose from 100 µs to 1 h"
                )
            }
            Self::Resolution { resolution } => write!(
                f,
                "the clock is too coarse, since its readings lag by {resolution:?}: use one that \
                 lags by an hour at most"
            ),
            Self::TtlRange { min, max } => write!(
                f,
                "TTLs can't range from {min:?} to {max:?}: `min_ttl` must be above zero, and not \
                 above `max_ttl`"
            ),
            Self::MaxTtl { max, limit } => write!(
                f,
                "a `max_ttl` of {max:?} is above the limit for this tick, which is {limit:?}: \
                 lower it, or lengthen the tick"
            ),
            Self::MaxKeys { max_keys, limit } => {
                write!(
                    f,
                    "a table can't hold {max_keys} leases: choose from 1 to {limit}"
                )
            }
            Self::NoRuntime => f.write_str(
                "`tokio_time` needs a Tokio runtime with timers: build the manager within one that \
                 has `enable_time`",
            ),
            Self::DriverNeedsRealTime => f.write_str(
                "a driver thread sleeps in real time, which this clock does not follow: use \
                 `driver(false)` and call `advance`",
            ),
            Self::Spawn { reason } => write!(
                f,
                "a thread of the manager can't be started ({reason}): free some threads, or use \
                 `driver(false)` and call `advance`"
            ),
            Self::OutOfMemory => f.write_str(
                "out of memory for the initial table: lower `initial_capacity`, or free some memory",
            ),
            Self::Reservation { error } => write!(f, "no tokens to grant: {error}"),
            Self::Node { reason } => write!(f, "the node can't be built: {reason}"),
        }
    }
}

macro_rules! from_not_served {
    ($($error:ty)*) => { $(
        impl From<NotServed> for $error {
            fn from(NotServed { state, epoch }: NotServed) -> Self {
                Self::NotServed { state, epoch }
            }
        }
    )* };
}
from_not_served!(
    AcquireError SessionError TransactionError RenewError ReleaseError ValidateError RevokeError
    LiftError LimitError
);

fn bad_limit(f: &mut fmt::Formatter<'_>, of: u32) -> fmt::Result {
    let most = crate::types::MAX_PERMITS;
    write!(
        f,
        "a semaphore can't have {of} permits: choose from 1 to {most}"
    )
}

fn value_too_long(f: &mut fmt::Formatter<'_>, length: usize) -> fmt::Result {
    write!(
        f,
        "a value of {length} bytes is longer than {}: store it elsewhere, and give the lease its \
         name",
        Value::MAX_LEN
    )
}

fn too_short(f: &mut fmt::Formatter<'_>, ttl: Duration, min: Duration) -> fmt::Result {
    write!(f, "a TTL of {ttl:?} is too short: ask for at least {min:?}")
}

fn too_long(f: &mut fmt::Formatter<'_>, ttl: Duration, max: Duration) -> fmt::Result {
    write!(
        f,
        "a TTL of {ttl:?} is too long: ask for at most {max:?}, and renew"
    )
}

fn expired(f: &mut fmt::Formatter<'_>, token: FencingToken) -> fmt::Result {
    write!(
        f,
        "the lease of token {token} is over: stop writing under it, and acquire the key again"
    )
}

fn never_granted(f: &mut fmt::Formatter<'_>, token: FencingToken) -> fmt::Result {
    write!(
        f,
        "token {token} was never granted for this key: check which key it belongs to"
    )
}

fn authority_lost(f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(
        "the manager has no authority over its shard at the moment: try again after \
         `wait_for_authority`, or ask the node that has the authority",
    )
}

fn unanswered(f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(
        "no node has answered for the lock in time: try again, and check that its shard is served; on the \
         network, see `peers()`; otherwise check that the bytes of `forward_with` reach `receive` there, and \
         that the answers come back to `receive` here; the thread that drives a log can't wait for that log",
    )
}

fn closed(f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str("the manager was dropped: keep a handle of it while leases are out")
}

impl std::error::Error for AcquireError {}
impl std::error::Error for SessionError {}
impl std::error::Error for TransactionError {}
impl std::error::Error for RenewError {}
impl std::error::Error for ReleaseError {}
impl std::error::Error for ValidateError {}
impl std::error::Error for RevokeError {}
impl std::error::Error for LiftError {}
impl std::error::Error for LimitError {}
impl std::error::Error for BuildError {}
