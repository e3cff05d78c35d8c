//! The gate: one word with the state of a shard, its epoch, and the offset of its tokens.
//!
//! | bits | field |
//! |---|---|
//! | 63 | the shard is not open |
//! | 62 to 32 | the first counter beyond the epoch, less 2^32; bit 32 is 1 unless *stopped* |
//! | 31 to 27 | the number of a token's bits below a regular epoch, less 32 |
//! | 26 | the shard is frozen |
//! | 25 to 0 | the upper bits of the offset; its others are zero |
//!
//! A word of zero stands for a shard that was never open. So one signed comparison with a counter
//! says that the shard is open, and that its epoch has a token for that counter. The lower half may
//! only move that bound by less than 2^32.
//!
//! A stopped gate is that of an open shard whose own authority term has lapsed. Only grants see it
//! (`node/terms/horizon.rs`). Likewise, the gate of an open shard with a *journal* reads as
//! stopped and frozen, so that only the grants that note their keys pass (`table/changes.rs`).
//!
//! # Tokens
//!
//! All shards count in the buckets of one table, so a counter says nothing about one shard. If
//! tokens were counters, a busy shard would raise the tokens of all others. A node that has lost a
//! shard without knowing it could then grant higher tokens than its successor. So a token is
//! `counter + offset`, and its upper bits tell the shard's epoch (`epochs.rs`).
//!
//! The offset is the first token of the epoch less an *origin*: the table's lowest counter when the
//! shard opened, rounded down to half of an epoch's tokens. So nearly half of them or more are
//! left, and a token equals its counter in all lower bits. A release finds the bucket's version
//! from those (rule `word-release`).

use super::epochs::{EPOCH_BITS, epoch_of, first_token};
use super::{NotServed, ShardState};
use crate::sync::{AtomicU64, Ordering};
use crate::types::{Epoch, Key, Token};

const NOT_OPEN: u64 = 1 << 63;
const END: u64 = !NOT_OPEN & u64::MAX << 32;
const NOT_STOPPED: u64 = 1 << 32;
const BITS_SHIFT: u32 = 27;
const FROZEN: u64 = 1 << 26;
/// An offset is a multiple of half an epoch, and so has at least this many low bits of zero.
const OFFSET_SHIFT: u32 = 62 - *EPOCH_BITS.end();

/// See the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gate(pub(super) u64);

/// Why a gate gives no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoToken {
    NotServed(NotServed),
    /// That epoch has none left, or none as high as was asked for.
    Exhausted(Epoch),
    /// The term of the shard has lapsed.
    Lapsed,
    Nameless,
}

/// The gate of a slot, before it is read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotGate<'r>(pub(super) &'r AtomicU64);

impl SlotGate<'_> {
    /// Partner: the store in [`NodeRoutes::change`](super::NodeRoutes::change).
    #[inline]
    pub(crate) fn load(self) -> Gate {
        Gate(self.0.load(Ordering::SeqCst))
    }
}

impl Gate {
    /// Of a shard that this node has never served.
    pub(super) const UNKNOWN: Self = Self(0);
    /// Of a key that belongs to no shard.
    pub(super) const UNROUTED: Self = Self(NOT_OPEN);
    /// Of a key that needs a name to be routed, and has none here.
    pub(super) const NAMELESS: Self = Self(NOT_OPEN | 1 << BITS_SHIFT);

    /// An open gate. No counter of the table is below `lowest`.
    pub(crate) fn open(epoch: Epoch, lowest: Token, counter_bits: u32) -> Self {
        let first = first_token(epoch, counter_bits).0;
        let tokens = first_token(epoch + 1, counter_bits).0 - first;
        debug_assert!(tokens.is_power_of_two(), "the epoch is in range");
        let origin = lowest.0 & !(tokens / 2 - 1);
        let offset = first.wrapping_sub(origin);
        let end = (origin + tokens - (1 << 32)) & END;
        Self(end | u64::from(counter_bits - 32) << BITS_SHIFT | offset >> OFFSET_SHIFT)
    }

    /// This gate in another state. Its shard has been open.
    pub(crate) fn with_state(self, state: ShardState) -> Self {
        let open = self.0 & !(NOT_OPEN | FROZEN);
        match state {
            ShardState::Open => Self(open),
            ShardState::Frozen => Self(open | NOT_OPEN | FROZEN),
            ShardState::Closed | ShardState::Unrouted => Self(open | NOT_OPEN),
        }
    }

    /// This gate as grants see it while the term of its shard has lapsed.
    pub(super) fn stopped(self) -> Self {
        if self.is_open() {
            Self((self.0 | NOT_OPEN) & !NOT_STOPPED)
        } else {
            self
        }
    }

    /// This gate as grants see it if its shard has a journal.
    pub(super) fn journaled(self) -> Self {
        if self.is_open() {
            Self(self.stopped().0 | FROZEN)
        } else {
            self
        }
    }

    #[inline]
    pub(crate) fn is_journaled(self) -> bool {
        self.0 & (NOT_OPEN | NOT_STOPPED | FROZEN) == NOT_OPEN | FROZEN
    }

    /// The gate for a grant that notes its key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn noting(self) -> Self {
        if self.is_journaled() {
            Self(self.0 & !(NOT_OPEN | FROZEN) | NOT_STOPPED)
        } else {
            self
        }
    }

    /// The gate of a key whose bytes are not known.
    pub(crate) fn without_name(key: Key) -> Self {
        if key == Key::UNROUTED {
            Self::UNROUTED
        } else {
            Self::NAMELESS
        }
    }

    /// The gate of the shard's record.
    #[inline]
    pub(super) fn unstopped(self) -> Self {
        if self.0 & (NOT_OPEN | NOT_STOPPED) == NOT_OPEN && self.0 & END != 0 {
            Self(self.0 & !(NOT_OPEN | FROZEN) | NOT_STOPPED)
        } else {
            self
        }
    }

    pub(crate) fn state(self) -> ShardState {
        match self {
            Self::UNROUTED | Self::NAMELESS => ShardState::Unrouted,
            _ if self.is_open() => ShardState::Open,
            _ if self.0 & FROZEN != 0 => ShardState::Frozen,
            _ => ShardState::Closed,
        }
    }

    pub(crate) fn epoch(self) -> Epoch {
        let counter_bits = (self.0 as u32 >> BITS_SHIFT) + 32;
        let late_token = Token((self.0 & END).wrapping_add(self.0 << OFFSET_SHIFT));
        epoch_of(late_token, counter_bits)
    }

    #[inline]
    pub(crate) fn is_open(self) -> bool {
        self.0.cast_signed() > 0
    }

    pub(crate) fn refusal(self) -> NotServed {
        let state = self.state();
        let epoch = self.epoch().0;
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

    /// The token for that counter, if the gate is open and its epoch has one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn token(self, counter: Token) -> Option<Token> {
        (counter.0.cast_signed() < self.0.cast_signed())
            .then_some(Token(counter.0.wrapping_add(self.0 << OFFSET_SHIFT)))
    }

    /// The counter that gives that token, if the gate is open and its epoch has it.
    pub(crate) fn counter_of(self, token: Token) -> Option<Token> {
        let counter = Token(token.0.wrapping_sub(self.0 << OFFSET_SHIFT));
        (counter.0.cast_signed() > 0 && self.token(counter).is_some()).then_some(counter)
    }

    /// Why [`token`](Self::token) gave none.
    pub(crate) fn no_token(self) -> NoToken {
        match self.check() {
            _ if self == Self::NAMELESS => NoToken::Nameless,
            _ if self.unstopped() != self => NoToken::Lapsed,
            Ok(()) => NoToken::Exhausted(self.epoch()),
            Err(refusal) => NoToken::NotServed(refusal),
        }
    }

    /// The tokens of the epoch above that of this counter, at least.
    pub(crate) fn tokens_left(self, counter: Token) -> u64 {
        Token(self.0 & END).count_above(counter)
    }
}
