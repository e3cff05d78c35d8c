//! The key of a lease: any name, as a 128-bit identity.
//!
//! # Layout
//!
//! The top byte of the identity says what the rest is:
//!
//! | top byte | bits 0 to 119 | stands for |
//! |---|---|---|
//! | `0x00` | 0..64: the value | an integer from 0 to `u64::MAX` |
//! | `0x01` | 0..64: two's complement | an integer below 0 |
//! | `0x02` | 0..64: the position; 64..120: the space | a position in a `Space` |
//! | `0x03` | 0..64: a hash of the bounds; 64..120: the space | a range, or a string position |
//! | `0x04` | 64..120: the space | the space itself |
//! | `0x05` | a hash | a key of several parts |
//! | `0x06` | 96..120: a slot; 88..96: a key's top byte; 0..88: its rest or hash | a slotted key |
//! | `0x07` | zero | on a node: a key outside of the shard that was asked |
//! | `0x08` | 0..64: the row; 64..96: the table | a [`RowKey`] |
//! | `0x40 + n` | the bytes, first byte lowest | a byte string of n ≤ 15 bytes |
//! | `0x80` to `0xff` | with the lower 7 bits of the top byte: a hash | a longer byte string |
//!
//! Unused bits are zero. So integers, rows and short byte strings are exact: two of them are equal
//! only if they are the same. Longer ones are kept as a 127-bit hash under the manager's seed
//! (`hash.rs`). Among a billion long names at once, the chance that any two coincide is below
//! 10⁻²⁰. If two names did coincide they would share one lock; a key never has two holders.

mod hash;
mod hasher;
mod order;
mod row;
mod seed;
#[cfg(feature = "serde")]
mod serial;
mod sip;
mod slots;
mod spaces;
mod to_key;

use std::{fmt, str};

pub use hash::KeyHash;
pub(crate) use order::sort_by_key;
pub use row::RowKey;
pub(crate) use seed::BucketHasher;
pub use seed::HashSeed;
pub(crate) use slots::MAX_SLOTS;
pub use to_key::ToKey;

const TAG_SHIFT: u32 = 120;
const TAG_NEGATIVE: u128 = 0x01 << TAG_SHIFT;
const TAG_PARTS: u128 = 0x05 << TAG_SHIFT;

const TAG_BYTES: u128 = 0x40 << TAG_SHIFT;
const TAG_HASH: u128 = 0x80 << TAG_SHIFT;
/// The longest byte string that is stored as it is.
const SHORT: usize = 15;

/// The 128-bit identity of what is leased, made by [`ToKey`].
///
/// Integers, rows and byte strings of up to 15 bytes are stored exactly; of longer byte strings, a
/// 127-bit hash under the manager's [`HashSeed`]. It prints as the numbers or the text it came
/// from, or in hexadecimal if that can't be recovered. The order of keys is of no meaning.
///
/// ```
/// use tenure::{HashSeed, Key, ToKey};
///
/// let seed = HashSeed::random();
/// assert_eq!(format!("{:?}", "orders/17".to_key(&seed)), r#"Key("orders/17")"#);
/// assert_eq!(format!("{:?}", 17.to_key(&seed)), "Key(17)");
/// assert_ne!("17".to_key(&seed), 17.to_key(&seed));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(u128);

impl Key {
    /// The key with that identity, for callers with 128-bit names of their own.
    ///
    /// A raw identity that looks like another kind of key *is* that key: `from_raw(7)` is the
    /// integer 7. See [`ToKey`] on mixing them.
    ///
    /// ```
    /// use tenure::{HashSeed, Key, ToKey};
    ///
    /// assert_eq!(Key::from_raw(7), 7_u64.to_key(&HashSeed::new(0)));
    /// ```
    #[inline]
    #[must_use]
    pub const fn from_raw(raw: u128) -> Self {
        Self(raw)
    }

    /// The identity, to be given to [`from_raw`](Self::from_raw) later.
    ///
    /// That of a long byte string depends on the manager's seed.
    ///
    /// ```
    /// assert_eq!(tenure::Key::from_raw(7).as_raw(), 7);
    /// ```
    #[inline]
    #[must_use]
    pub const fn as_raw(self) -> u128 {
        self.0
    }

    #[inline]
    const fn signed(value: i64) -> Self {
        let bits = value.cast_unsigned() as u128;
        Self(if value < 0 { TAG_NEGATIVE | bits } else { bits })
    }

    #[inline]
    fn bytes(bytes: &[u8], seed: &HashSeed) -> Self {
        if bytes.len() <= SHORT {
            Self(TAG_BYTES + ((bytes.len() as u128) << TAG_SHIFT) + load_short(bytes))
        } else {
            Self(TAG_HASH | seed.hash_long(bytes))
        }
    }

    /// A key of several parts.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn parts(parts: &[Self], seed: &HashSeed) -> Self {
        let mut bytes = [0; 3 * size_of::<Self>()];
        for (chunk, part) in bytes
            .as_chunks_mut::<{ size_of::<Self>() }>()
            .0
            .iter_mut()
            .zip(parts)
        {
            chunk.copy_from_slice(&part.0.to_le_bytes());
        }
        let bytes = &bytes[..size_of_val(parts)];
        Self(TAG_PARTS | seed.hash(bytes) & ((1 << TAG_SHIFT) - 1))
    }

    /// The bytes of a string that is stored as it is.
    pub(crate) fn short_name(self) -> Option<Vec<u8>> {
        let is_string = self.0 >> TAG_SHIFT >> 4 == TAG_BYTES >> TAG_SHIFT >> 4;
        self.exact_bytes(&mut [0; 16])
            .filter(|_| is_string)
            .map(<[u8]>::to_vec)
    }

    /// Whether it may be a hash of its name: of a long string, of several parts, or in a slot.
    #[inline]
    pub(crate) fn hides_name(self) -> bool {
        matches!(self.0 >> TAG_SHIFT, 0x05 | 0x06 | 0x80..)
    }

    /// The name that the key came from, if it can be recovered.
    fn decode(self, buffer: &mut [u8; 16]) -> Decoded<'_> {
        let low = self.0 as u64;
        *buffer = self.0.to_le_bytes();
        let tag = buffer[SHORT];
        let bytes = &buffer[..SHORT];
        if self.0 == u128::from(low) {
            return Decoded::Integer(i128::from(low));
        }
        if self == Self::signed(low.cast_signed()) {
            return Decoded::Integer(i128::from(low.cast_signed()));
        }
        if let Some(row) = RowKey::of(self) {
            return Decoded::Row(row);
        }
        if (0x40..0x50).contains(&tag) {
            let (bytes, rest) = bytes.split_at(usize::from(tag - 0x40));
            if let Ok(text) = str::from_utf8(bytes)
                && rest.iter().all(|&byte| byte == 0)
                && !text.chars().any(char::is_control)
            {
                return Decoded::Text(text);
            }
        }
        match self.outside_of_slot() {
            Some(key)
                if !matches!(
                    key.decode(&mut [0; 16]),
                    Decoded::Opaque(_) | Decoded::InSlot(..)
                ) =>
            {
                Decoded::InSlot(key, self.slot())
            }
            _ => Decoded::Opaque(self.0),
        }
    }
}

enum Decoded<'b> {
    Integer(i128),
    Text(&'b str),
    Row(RowKey),
    InSlot(Key, u32),
    Opaque(u128),
}

/// `Key(17)`, `Key("orders/17")`, `Key(table 3, row 17)`, or `Key(0x…)` with 32 digits.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode(&mut [0; 16]) {
            Decoded::Integer(value) => write!(f, "Key({value})"),
            Decoded::Text(text) => write!(f, "Key({text:?})"),
            Decoded::Row(RowKey { table, row }) => write!(f, "Key(table {table}, row {row})"),
            Decoded::InSlot(key, slot) => write!(f, "{key:?} in slot {slot}"),
            Decoded::Opaque(raw) => write!(f, "Key({raw:#034x})"),
        }
    }
}

/// `17`, `orders/17`, `table 3, row 17`, or `0x…` with 32 digits.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode(&mut [0; 16]) {
            Decoded::Integer(value) => f.pad(&value.to_string()),
            Decoded::Text(text) => f.pad(text),
            Decoded::Row(RowKey { table, row }) => f.pad(&format!("table {table}, row {row}")),
            Decoded::InSlot(key, slot) => f.pad(&format!("{key} in slot {slot}")),
            Decoded::Opaque(raw) => f.pad(&format!("{raw:#034x}")),
        }
    }
}

/// At most 15 bytes as a little-endian number.
///
/// By overlapping loads of fixed width: a copy of variable length would be a call to `memcpy`.
/// Where two loads overlap they carry the same bytes to the same place.
#[inline]
fn load_short(bytes: &[u8]) -> u128 {
    debug_assert!(bytes.len() <= SHORT, "a longer name is hashed");
    let length = bytes.len();
    if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk::<8>()) {
        let rest = u64::from_le_bytes(*last) >> (8 * (SHORT - length)) >> 8;
        u128::from(u64::from_le_bytes(*first)) | u128::from(rest) << 64
    } else if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk::<4>()) {
        let last = u64::from(u32::from_le_bytes(*last)) << (8 * (length - 4));
        u128::from(u64::from(u32::from_le_bytes(*first)) | last)
    } else if let [first, .., last] = *bytes {
        let middle = u64::from(bytes[length / 2]) << (8 * (length / 2));
        u128::from(u64::from(first) | middle | u64::from(last) << (8 * (length - 1)))
    } else {
        u128::from(bytes.first().copied().unwrap_or(0))
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
