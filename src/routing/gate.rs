//! The gate: one word with the state of a shard, its epoch, and the offset of its tokens.
//!
//! | bits | field |
//! |---|---|
//! | 63 to 32 | the upper half of the offset; its lower half is zero |
//! | 31, 30 | the state: closed (0), open, frozen, or no shard at all |
//! | 29 to 0 | the epoch |
//!
//! # Tokens
//!
//! All shards count in the buckets of one table, so a counter says nothing about one shard. If tokens were counters,
//! a busy shard would raise the tokens of all others. A node that has lost a shard without knowing it could then
//! outbid its successor. So a token is `counter + offset`, and is granted only if its upper bits are the shard's epoch.
//!
//! The offset is the first token of the epoch less an *origin*: the table's lowest counter when the shard opened,
//! rounded down to half of an epoch's tokens. So at least half of them are left, and a token equals its counter in all
//! lower bits. A release finds the bucket's version from those (rule G).

use std::ops::RangeInclusive;

use super::{NotServed, ShardState};

/// With more, the bits that a token shares with its counter would be too few for rule G.
pub(crate) const EPOCH_BITS: RangeInclusive<u32> = 8..=24;

const STATE_SHIFT: u32 = 30;
const OPEN: u64 = 1 << STATE_SHIFT;
const FROZEN: u64 = 2 << STATE_SHIFT;
const STATE: u64 = 3 << STATE_SHIFT;
const OFFSET: u64 = u64::MAX << 32;

/// See the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gate(pub(super) u64);

/// Why a gate gives no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoToken {
    NotServed(NotServed),
    /// That epoch has none left, or none as high as was asked for.
    Exhausted(u64),
}

impl Gate {
    /// Of a shard that this node has never served.
    pub(super) const UNKNOWN: Self = Self(0);
    /// Of a key that belongs to no shard.
    pub(super) const UNROUTED: Self = Self(STATE);

    /// An open gate. No counter of the table is below `lowest`.
    pub(crate) fn open(epoch: u64, lowest: u64, counter_bits: u32) -> Self {
        let origin = lowest >> (counter_bits - 1) << (counter_bits - 1);
        Self((epoch << counter_bits).wrapping_sub(origin) | OPEN | epoch)
    }

    pub(crate) fn with_state(self, state: ShardState) -> Self {
        let state = match state {
            ShardState::Closed => 0,
            ShardState::Open => OPEN,
            ShardState::Frozen => FROZEN,
            ShardState::Unrouted => STATE,
        };
        Self(self.0 & !STATE | state)
    }

    pub(crate) fn state(self) -> ShardState {
        match self.0 & STATE {
            0 => ShardState::Closed,
            OPEN => ShardState::Open,
            FROZEN => ShardState::Frozen,
            _ => ShardState::Unrouted,
        }
    }

    pub(crate) fn epoch(self) -> u64 {
        self.0 & (OPEN - 1)
    }

    #[inline(always)]
    pub(crate) fn is_open(self) -> bool {
        self.0 & STATE == OPEN
    }

    pub(crate) fn refusal(self) -> NotServed {
        let (state, epoch) = (self.state(), self.epoch());
        NotServed { state, epoch }
    }

    #[inline]
    pub(crate) fn check(self) -> Result<(), NotServed> {
        if self.is_open() {
            Ok(())
        } else {
            Err(self.refusal())
        }
    }

    /// The token for that counter. One comparison checks that the gate is open, and that the token is of its epoch.
    #[inline(always)]
    pub(crate) fn token(self, counter: u64, counter_bits: u32) -> Option<u64> {
        let token = counter.wrapping_add(self.0 & OFFSET);
        (token >> counter_bits | OPEN == self.0 & !OFFSET).then_some(token)
    }

    /// Why [`token`](Self::token) gave none.
    pub(crate) fn no_token(self) -> NoToken {
        match self.check() {
            Ok(()) => NoToken::Exhausted(self.epoch()),
            Err(refusal) => NoToken::NotServed(refusal),
        }
    }

    /// The tokens of the epoch above that of this counter.
    pub(crate) fn tokens_left(self, counter: u64, counter_bits: u32) -> u64 {
        let token = self
            .with_state(ShardState::Open)
            .token(counter, counter_bits);
        token.map_or(0, |token| !token & ((1 << counter_bits) - 1))
    }
}
