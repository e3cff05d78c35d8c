//! The action that a caller takes after an error.

use super::{
    AcquireError, DurableError, LiftError, LimitError, ReleaseError, RenewError, RevokeError,
    SessionError, TransactionError, ValidateError,
};
use crate::routing::{NotServed, ShardError, ShardState};

/// What to do after an error; each error of a lock, a session, a transaction or a shard has a
/// method `remedy`.
///
/// ```
/// # #[cfg(feature = "node")] {
/// use std::time::Duration;
/// use tenure::Remedy;
/// use tenure::node::{Node, Routing};
///
/// let node = Node::new("bank", Routing::Hashed { slots: 16 })?;
/// let ttl = Duration::from_secs(30);
/// let remedy = || node.try_acquire("alice", 1, ttl).err().map(|error| error.remedy());
/// assert_eq!(remedy(), Some(Remedy::Elsewhere));
/// node.open(0..16, 1)?;
/// node.freeze(0..16)?;
/// assert_eq!(remedy(), Some(Remedy::Retry));
/// # }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Remedy {
    /// Ask the node that serves the key now. Only that one knows whether a lock is in force.
    Elsewhere,
    /// Try again later. A lock that you hold may still be in force, but do not count on it until a
    /// call succeeds. After a commit or a close that has consumed its guard, it means that the
    /// locks are given up, but were not confirmed.
    Retry,
    /// The lock, the session or the transaction is over. Stop the work under it, and begin again.
    Over,
    /// The same call will fail again, on any node. The message says what to change.
    Fix,
}

fn of_state(state: ShardState) -> Remedy {
    match state {
        ShardState::Closed => Remedy::Elsewhere,
        ShardState::Open | ShardState::Frozen => Remedy::Retry,
        ShardState::Unrouted => Remedy::Fix,
    }
}

impl NotServed {
    /// Returns what to do next.
    #[must_use]
    pub fn remedy(&self) -> Remedy {
        of_state(self.state)
    }
}

impl ShardError {
    /// Returns what to do next.
    ///
    /// That is [`Elsewhere`](Remedy::Elsewhere) if the shard is closed here. It is
    /// [`Retry`](Remedy::Retry) while the shard is frozen, or the node lacks a term or memory.
    /// After all other errors, the caller has to [fix](Remedy::Fix) something first.
    ///
    /// ```
    /// # #[cfg(feature = "node")] {
    /// use tenure::Remedy;
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::new("bank", Routing::Hashed { slots: 16 })?;
    /// let not_here = node.freeze(0..16).unwrap_err();
    /// assert_eq!(not_here.remedy(), Remedy::Elsewhere);
    ///
    /// let no_such_epoch = node.open(0..16, 0).unwrap_err();
    /// assert_eq!(no_such_epoch.remedy(), Remedy::Fix);
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn remedy(&self) -> Remedy {
        match self {
            // An open shard does not freeze by itself.
            Self::NotInState { state, .. } if *state != ShardState::Open => of_state(*state),
            Self::NoAuthority | Self::OutOfMemory => Remedy::Retry,
            _ => Remedy::Fix,
        }
    }
}

/// Gives an error its method. The variant `NotServed`, if it has one, goes by the state of the
/// shard.
macro_rules! remedies {
    ($error:ty $(, $not_served:ident)?: $($remedy:ident for $($variant:ident)|+);+) => {
        impl $error {
            /// Returns what to do next.
            #[must_use]
            pub fn remedy(&self) -> Remedy {
                match self {
                    $(Self::$not_served { state, .. } => of_state(*state),)?
                    $($(Self::$variant { .. })|+ => Remedy::$remedy,)+
                }
            }
        }
    };
}

remedies!(AcquireError, NotServed:
    Elsewhere for Moved;
    Retry for Held | CapacityExceeded | AuthorityLost | TokensNotReserved | QueueFull | Delayed | TimedOut | ShardFull
        | EpochExhausted | Unanswered | Overloaded | DiskFull;
    Over for Deadlock | SessionOver | Lapsed | Closed | Aborted | TooYoung;
    Fix for TtlTooShort | TtlTooLong | TokensExhausted | Permits | NotInSpace | Prepared | AcrossShards | Unroutable
        | BackwardsRange | NotForwarding | TooManyLocks | KeyTooLong | PermitCount | ValueTooLong);
remedies!(SessionError, NotServed: Retry for AuthorityLost | Unanswered; Over for Over | Closed);
remedies!(TransactionError, NotServed:
    Elsewhere for Moved;
    Retry for AuthorityLost | OutOfMemory | Stalled | Unanswered;
    Over for Lost | Aborted | Ended | Closed;
    Fix for Coordinated);
remedies!(RenewError, NotServed:
    Retry for AuthorityLost | OutOfMemory | TokensNotReserved | Unanswered;
    Over for Expired | Closed;
    Fix for NeverGranted | TtlTooShort | TtlTooLong | InSession | RaiseTooFar | OfRange | PermitCount | ValueTooLong);
remedies!(ReleaseError, NotServed:
    Retry for Unanswered | InDoubt;
    Over for Expired | Closed | AuthorityLost; Fix for NeverGranted);
remedies!(ValidateError, NotServed: Retry for AuthorityLost | Unanswered; Over for Expired; Fix for NeverGranted);
remedies!(RevokeError, NotServed: Retry for Unanswered; Over for NotHeld);
remedies!(LiftError, NotServed: Retry for Unanswered; Over for NotDelayed);
remedies!(LimitError, NotServed: Retry for InUse | OutOfMemory | Unanswered; Fix for Permits);
remedies!(DurableError, NotServed: Retry for Stalled | Unanswered; Over for Lost | SessionOver | Closed; Fix for NoJournal);
