//! The keys that name the locks of a space. Checkpoints and exports store them.

use super::{HashSeed, Key, TAG_SHIFT};
use crate::types::Interval;

const TAG_POSITION: u128 = 0x02 << TAG_SHIFT;
const TAG_RANGE: u128 = 0x03 << TAG_SHIFT;
const TAG_SPACE: u128 = 0x04 << TAG_SHIFT;

impl Key {
    /// The number of the space with that name: 56 bits of a hash.
    pub(crate) fn space(name: Self, seed: &HashSeed) -> u64 {
        (u128::from(seed.sip(&name.0.to_le_bytes())) as u64) >> 8
    }

    /// A position of a space.
    #[inline]
    pub(crate) const fn position(space: u64, position: u64) -> Self {
        Self(TAG_POSITION | (space as u128) << 64 | position as u128)
    }

    /// A range of a space. Two ranges may have the same key: their locks differ by the token.
    pub(crate) fn range(space: u64, interval: &Interval, seed: &HashSeed) -> Self {
        let mut buffer = [0; 16];
        let of_start = seed.derive(interval.start.bytes(&mut buffer).unwrap_or_default());
        let hash = match interval.end.bytes(&mut buffer) {
            Some(end) => of_start.derive(end),
            None => of_start,
        };
        Self(TAG_RANGE | u128::from(space) << 64 | u128::from(hash.get() as u64))
    }

    /// Another key for a range of the same space.
    pub(crate) fn next_range(self) -> Self {
        let space = self.0 & ((1 << TAG_SHIFT) - (1 << 64));
        Self(TAG_RANGE | space | u128::from((self.0 as u64).wrapping_add(1)))
    }

    /// The number of the space, if the key has the form of a position or of a range. A raw key may
    /// have it too.
    #[inline]
    pub(crate) fn space_of_lock(self) -> Option<u64> {
        let is_lock = self.0 >> (TAG_SHIFT + 1) == TAG_POSITION >> (TAG_SHIFT + 1);
        is_lock.then_some((self.0 >> 64) as u64 & (u64::MAX >> 8))
    }

    /// The position, if the key has the form of one.
    pub(crate) fn as_position(self) -> Option<u64> {
        (self.0 >> TAG_SHIFT == TAG_POSITION >> TAG_SHIFT).then_some(self.0 as u64)
    }

    /// The space itself. Its bucket counts the tokens of all its locks.
    pub(crate) const fn whole(space: u64) -> Self {
        Self(TAG_SPACE | (space as u128) << 64)
    }
}
