//! The tokens of each epoch.
//!
//! | tokens | belong to |
//! |---|---|
//! | below 2^63 - 2^56 | the regular epochs: the upper bits of a token are its epoch |
//! | the next 2^55 | the *spare* epochs, which follow those, and are as short as an epoch can be |
//! | the last 2^55 | no epoch: they can't be the floor of a checkpoint |
//!
//! This follows from the epoch bits alone. So tokens rise with the epoch on all nodes, whether or
//! not they use the spare ones.

use std::ops::RangeInclusive;

use crate::types::{Epoch, Token};

/// With more, the bits that a token shares with its counter would be too few for rule
/// `word-release`.
pub(crate) const EPOCH_BITS: RangeInclusive<u32> = 8..=24;

const FIRST_SPARE_TOKEN: u64 = (1 << 63) - (1 << 56);
pub(super) const SPARE_COUNTER_BITS: u32 = 63 - *EPOCH_BITS.end();
pub(super) const SPARE_EPOCHS: u64 = 1 << (55 - SPARE_COUNTER_BITS);

/// Here and below, `counter_bits` are those of a regular epoch.
pub(super) fn first_spare(counter_bits: u32) -> Epoch {
    Epoch(FIRST_SPARE_TOKEN >> counter_bits)
}

pub(super) fn first_token(epoch: Epoch, counter_bits: u32) -> Token {
    Token(match epoch.0.checked_sub(first_spare(counter_bits).0) {
        None => epoch.0 << counter_bits,
        Some(spare) => FIRST_SPARE_TOKEN + (spare.min(SPARE_EPOCHS) << SPARE_COUNTER_BITS),
    })
}

#[inline]
pub(super) fn epoch_of(token: Token, counter_bits: u32) -> Epoch {
    match token.0.checked_sub(FIRST_SPARE_TOKEN) {
        None => Epoch(token.0 >> counter_bits),
        Some(beyond) => first_spare(counter_bits) + (beyond >> SPARE_COUNTER_BITS),
    }
}
