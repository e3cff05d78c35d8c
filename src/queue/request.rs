//! The request of an acquisition, and its result.

use std::time::Duration;

use crate::error::AcquireError;
use crate::table::Handle;
use crate::types::{Key, Mode, OwnerId, Tick, Token, Value};

/// The part of a request that a plain lease needs.
///
/// A *plain lease* is what the reference calls a lease without options: it has one hold, no
/// session, and no [`LeaseOptions`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlainRequest {
    pub(crate) key: Key,
    pub(crate) owner: OwnerId,
    pub(crate) ttl: Duration,
    /// The lowest token that is acceptable; 0 for any.
    pub(crate) at_least: Token,
}

impl PlainRequest {
    /// A request without an owner and a TTL, in place of a real one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn blank(key: Key) -> Self {
        Self {
            key,
            owner: OwnerId(0),
            ttl: Duration::ZERO,
            at_least: Token::NONE,
        }
    }
}

/// Fails for a mode, a number of permits or a value that no key can grant.
#[inline]
pub(crate) fn check_request(
    mode: Mode,
    count: u32,
    value: Option<&Value>,
) -> Result<(), AcquireError> {
    if let Mode::Permit { of } = mode {
        if !mode.is_valid() {
            return Err(AcquireError::Permits { of });
        }
        if !(1..=of).contains(&count) {
            return Err(AcquireError::PermitCount { count, of });
        }
    }
    match value.map(Value::len) {
        Some(length) if length > Value::MAX_LEN => Err(AcquireError::ValueTooLong { length }),
        _ => Ok(()),
    }
}

/// A lease that was granted, with everything that its guard needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acquired {
    pub(crate) handle: Handle,
    pub(crate) token: Token,
    pub(crate) deadline: Tick,
}

/// The leases that a caller releases by their handles (`engine/queued/release.rs`).
#[derive(Clone, Copy, Debug)]
pub(crate) enum Releasing {
    /// Only one that leaves nothing behind.
    Plain,
    /// Any that ends with the hold of the handle.
    Any,
}

/// The options of a lease besides key, mode and TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseOptions {
    /// After an unclean end, no caller is granted the key for this time.
    pub(crate) lock_delay: Duration,
    /// No other owner is granted the key for this time, even if the lease is released before.
    pub(crate) min_hold: Duration,
    /// The manager renews the lease, for this time at most.
    pub(crate) max_hold: Option<Duration>,
    /// The number of permits, unless that is 1. It is set only in the mode of a permit.
    pub(crate) permits: Option<u32>,
}

impl LeaseOptions {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_empty(&self) -> bool {
        self.permits.is_none() && !self.has_times()
    }

    /// Whether they ask for renewals, or for a time after the end of the lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn has_times(&self) -> bool {
        self.max_hold.is_some() || !self.lock_delay.is_zero() || !self.min_hold.is_zero()
    }
}

/// The shortages that an acquisition waits for, besides the end of a lease, if it can wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WaitPolicy {
    /// For a slot within the limit on leases. Also for the manager's authority, unless another
    /// manager has that.
    #[default]
    ForAll,
    /// For a slot, and for the authority even while another manager has it. For an acquisition
    /// that is a candidate in an election.
    Always,
    /// For the authority, as `ForAll`, but not for a slot. For a caller that needs several keys
    /// together, and has some already: the leases that take the slots may be its own, or wait for
    /// one of its keys.
    ForNoSlot,
    /// For nothing else: the acquisition fails at once.
    ForKey,
}

/// How a request stands to the waiters of its space. All but the first are pieces of a range that
/// waits across shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum RangeOrder {
    #[default]
    InTurn,
    /// It is not the first piece.
    LaterPiece,
    /// Another piece was let pass.
    Passing,
    /// It keeps the place of the first piece, and is never granted.
    Placeholder,
    /// The same for any other piece.
    LaterPlaceholder,
}

impl RangeOrder {
    #[inline]
    pub(crate) fn is_placeholder(self) -> bool {
        matches!(self, Self::Placeholder | Self::LaterPlaceholder)
    }

    /// Two ranges may reach their shards in different orders. So only the first one that they share
    /// decides, and that has the first piece of one of them.
    #[inline]
    pub(crate) fn waits_behind(self, earlier: Self) -> bool {
        (self, earlier) != (Self::LaterPiece, Self::LaterPlaceholder)
    }
}
