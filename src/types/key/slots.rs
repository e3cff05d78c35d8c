//! Keys on a node: their slots, and their order.
//!
//! Exports store these keys, and all nodes have to agree on them. So nothing here may change
//! between versions.

use super::{HashSeed, Key, SHORT, TAG_SHIFT, ToKey};

/// A slot has 24 bits in a key.
pub(crate) const MAX_SLOTS: u32 = 1 << 24;

const TAG_IN_SLOT: u32 = 0x06;
const SLOT_SHIFT: u32 = 96;
/// A key in a slot keeps the top byte of the original here, and the bits below.
const KIND_SHIFT: u32 = 88;
const EXACT: u128 = (1 << KIND_SHIFT) - 1;
const HASHED: u128 = 0x80 << KIND_SHIFT;

impl Key {
    /// Stands for a name that is outside of the shard that was asked. No shard has it.
    pub(crate) const UNROUTED: Self = Self(0x07 << TAG_SHIFT);

    /// This key within a slot below [`MAX_SLOTS`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn in_slot(self, slot: u32, seed: &HashSeed) -> Self {
        let kind = self.0 >> TAG_SHIFT;
        let rest = if kind < 0x80 && self.0 << 8 >> (8 + KIND_SHIFT) == 0 {
            kind << KIND_SHIFT | self.0 & EXACT
        } else {
            // Not cut off: a raw identity looks like a hash, but may differ from another in any few
            // bits.
            HASHED | seed.shorten(self.0, HASHED.ilog2()) & (HASHED - 1)
        };
        Self(u128::from(TAG_IN_SLOT << 24 | slot) << SLOT_SHIFT | rest)
    }

    /// The slot that the key was put in. At least [`MAX_SLOTS`] if it is in none.
    #[inline]
    pub(crate) fn slot(self) -> u32 {
        (self.0 >> SLOT_SHIFT) as u32 ^ TAG_IN_SLOT << 24
    }

    /// Whether this key, which was made from `named`, is in a slot already. A raw identity may only
    /// look so.
    #[inline]
    pub(crate) fn is_in_slot(self, named: &impl ToKey) -> bool {
        named.is_key_identity() && (self.slot() < MAX_SLOTS || self == Self::UNROUTED)
    }

    /// The key of a name in a transaction or session that has a slot of its own, if it has one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn of_name(named: &impl ToKey, slot: Option<u32>, seed: &HashSeed) -> Self {
        match (named.to_key(seed), slot) {
            (key, Some(slot)) if !key.is_in_slot(named) => key.in_slot(slot, seed),
            (key, _) => key,
        }
    }

    /// The key before it was put in its slot, if that can be recovered.
    pub(super) fn outside_of_slot(self) -> Option<Self> {
        let kind = self.0 >> KIND_SHIFT & 0xff;
        (self.slot() < MAX_SLOTS && kind < 0x80).then_some(Self(kind << TAG_SHIFT | self.0 & EXACT))
    }

    /// One of `slots` slots, by a hash: the product of both halves, folded.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn hashed_slot(self, slots: u32) -> u32 {
        let low = self.0 as u64 ^ 0x243f_6a88_85a3_08d3;
        let high = (self.0 >> 64) as u64 ^ 0x9e37_79b9_7f4a_7c15;
        let product = u128::from(low) * u128::from(high);
        let hash = (product as u64 ^ (product >> 64) as u64) >> 32;
        ((hash * u64::from(slots)) >> 32) as u32
    }

    /// The bytes by which the key is ordered, if it is an unsigned integer or a short string.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn exact_bytes(self, buffer: &mut [u8; 16]) -> Option<&[u8]> {
        if self.0 >> TAG_SHIFT >= 0x80 {
            return None;
        }
        self.exact_bytes_slow(buffer)
    }

    fn exact_bytes_slow(self, buffer: &mut [u8; 16]) -> Option<&[u8]> {
        if self.0 >> 64 == 0 {
            *buffer = self.0.to_be_bytes();
            return Some(&buffer[8..]);
        }
        *buffer = self.0.to_le_bytes();
        let length = usize::from(buffer[SHORT].checked_sub(0x40)?);
        let (bytes, rest) = buffer[..SHORT].split_at_checked(length)?;
        rest.iter().all(|&byte| byte == 0).then_some(bytes)
    }
}
