//! Why a request was not granted, and the error that the caller gets for it.

use crate::engine::ticks::{BadTtl, Timeline};
use crate::error::AcquireError;
use crate::queue::PlainRequest;
use crate::table::CellContents;
use crate::types::{FencingToken, Nanos, OwnerId, Timestamp, Token, Value};

/// Why there is no lease.
///
/// All fields are whole words: a caller that passes on half of a word has to wait until that word
/// is written.
#[derive(Clone, Debug)]
pub(crate) enum Denied {
    Held {
        owner: OwnerId,
        token: Token,
        remaining: Nanos,
        value: Option<Value>,
    },
    /// No lease holds the key, but it is under a lock-delay for this many nanoseconds.
    Delayed {
        remaining: Nanos,
    },
    /// The blocking lease has just ended: ask again. Never leaves the engine.
    Again,
    Other(AcquireError),
}

impl Denied {
    /// That lease is in the way, at the clock reading `now`.
    #[inline]
    pub(in crate::engine) fn held(time: &Timeline, lease: &CellContents, now: Timestamp) -> Self {
        Self::held_for(lease, time.nanos_until(lease.deadline, now))
    }

    #[inline]
    pub(super) fn held_for(lease: &CellContents, remaining: Nanos) -> Self {
        Self::Held {
            owner: lease.owner,
            token: lease.token,
            remaining,
            value: None,
        }
    }
}

impl From<Denied> for AcquireError {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Held {
                owner,
                token,
                remaining,
                value,
            } => Self::Held {
                owner,
                token: FencingToken::granted(token),
                remaining: remaining.to_duration(),
                value,
            },
            Denied::Delayed { remaining } => Self::Delayed {
                remaining: remaining.to_duration(),
            },
            Denied::Again => Self::TimedOut,
            Denied::Other(error) => error,
        }
    }
}

impl PlainRequest {
    /// The error of a request that is refused whatever the state of its key.
    pub(crate) fn refused(&self, bad: Option<BadTtl>) -> AcquireError {
        let ttl = self.ttl;
        match bad {
            Some(BadTtl::TooShort { min }) => AcquireError::TtlTooShort { ttl, min },
            Some(BadTtl::TooLong { max }) => AcquireError::TtlTooLong { ttl, max },
            Some(BadTtl::NoAuthority) => AcquireError::AuthorityLost,
            None => AcquireError::TokensExhausted {
                wanted: self.at_least.0,
            },
        }
    }
}
