//! The [`Key`] of any value that implements [`Hash`].
//!
//! The calls that the value makes on its hasher are written down as bytes, and the key is that of
//! these bytes: exact if they are few, or else their `SipHash`. A slice is written with its length.
//! Otherwise a client could move the border between two slices, as in the paths `a/bc` and `ab/c`,
//! and get one key under every seed.
//!
//! Bytes that don't fit the buffer are replaced by their hash. A client does not know the seed, and
//! so can't write such a hash itself.

use std::hash::{Hash, Hasher};

use super::{HashSeed, Key};

const BUFFER: usize = 96;
/// The bytes of a hash.
const DIGEST: usize = size_of::<u128>();
/// A longer slice is written as this length plus one, and its hash.
const LONGEST_SLICE: usize = BUFFER - DIGEST;

impl Key {
    /// Equal values have equal keys, within one process.
    #[inline(always)]
    pub(crate) fn of_hash<Q: Hash + ?Sized>(value: &Q, seed: &HashSeed) -> Self {
        let mut hasher = KeyHasher {
            seed,
            length: 0,
            bytes: &mut [0; BUFFER],
        };
        value.hash(&mut hasher);
        hasher.key()
    }
}

struct KeyHasher<'h> {
    seed: &'h HashSeed,
    length: usize,
    /// Borrowed, so that the length can stay in a register.
    bytes: &'h mut [u8; BUFFER],
}

impl KeyHasher<'_> {
    #[inline(always)]
    fn key(&self) -> Key {
        Key::bytes(&self.bytes[..self.length], self.seed)
    }

    #[inline(always)]
    fn append(&mut self, bytes: &[u8]) {
        debug_assert!(bytes.len() <= LONGEST_SLICE);
        if self.length + bytes.len() > BUFFER {
            let digest = self.seed.hash_long(&self.bytes[..self.length]);
            self.bytes[..DIGEST].copy_from_slice(&digest.to_le_bytes());
            self.length = DIGEST;
        }
        self.bytes[self.length..][..bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }
}

/// The methods for signed integers call these.
macro_rules! write_integers {
    ($($method:ident: $integer:ty),*) => {$(
        #[inline(always)]
        fn $method(&mut self, value: $integer) {
            self.append(&value.to_le_bytes());
        }
    )*};
}

impl Hasher for KeyHasher<'_> {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) {
        if bytes.len() <= LONGEST_SLICE {
            self.write_u8(bytes.len() as u8);
            self.append(bytes);
        } else {
            self.write_u8(LONGEST_SLICE as u8 + 1);
            self.write_u128(self.seed.hash_long(bytes));
        }
    }

    write_integers!(
        write_u8: u8, write_u16: u16, write_u32: u32, write_u64: u64, write_u128: u128,
        write_usize: usize
    );

    /// Only the value's own `hash` could call this.
    fn finish(&self) -> u64 {
        self.seed.hash_long(&self.bytes[..self.length]) as u64
    }
}
