//! `SipHash-1-3` with 128 bits of output (Aumasson and Bernstein, 2012).
//!
//! Checkpoints and exports store its results, so they may never change. The tests compare them with
//! those of the crate `siphasher`. That crate buffers its input for streaming; a key is there at
//! once, and often has a fixed length.

/// The two halves of a hash. As a `u128`, the first is the lower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hash128(pub(super) u64, pub(super) u64);

impl From<Hash128> for u128 {
    #[inline]
    fn from(hash: Hash128) -> Self {
        Self::from(hash.0) | Self::from(hash.1) << 64
    }
}

/// The hash of `bytes` under `secret`. A length that is known at compile time chooses the code.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn hash(secret: u128, bytes: &[u8]) -> Hash128 {
    of_identities(secret, bytes).unwrap_or_else(|| hash_any(bytes, &secret))
}

/// An identity has 16 bytes, and a pair of them 32. These are passed in registers, to functions
/// without a loop.
#[cfg_attr(not(debug_assertions), inline(always))]
fn of_identities(secret: u128, bytes: &[u8]) -> Option<Hash128> {
    match bytes.as_chunks() {
        (&[only], []) => Some(hash_16(secret, u128::from_le_bytes(only))),
        (&[first, second], []) => Some(hash_32(
            secret,
            u128::from_le_bytes(first),
            u128::from_le_bytes(second),
        )),
        _ => None,
    }
}

#[inline(never)]
fn hash_16(secret: u128, only: u128) -> Hash128 {
    SipState::new(secret).absorb_both(only).finish(16, 0)
}

#[inline(never)]
fn hash_32(secret: u128, first: u128, second: u128) -> Hash128 {
    SipState::new(secret)
        .absorb_both(first)
        .absorb_both(second)
        .finish(32, 0)
}

/// Like [`hash`], by one call.
#[inline(never)]
pub(super) fn hash_any(bytes: &[u8], secret: &u128) -> Hash128 {
    if let Some(hash) = of_identities(*secret, bytes) {
        return hash;
    }
    let (words, rest) = bytes.as_chunks();
    let rest = match bytes.last_chunk() {
        // One load that overlaps the last word. Two shifts, because all 64 bits may have to go.
        Some(&last) => u64::from_le_bytes(last) >> 8 >> (56 - 8 * rest.len()),
        None => rest
            .iter()
            .rfold(0, |word, &byte| word << 8 | u64::from(byte)),
    };
    words
        .iter()
        .fold(SipState::new(*secret), |state, &word| {
            state.absorb(u64::from_le_bytes(word))
        })
        .finish(bytes.len(), rest)
}

/// The words `v0` to `v3` of the paper.
#[derive(Clone, Copy)]
struct SipState([u64; 4]);

impl SipState {
    #[inline]
    fn new(secret: u128) -> Self {
        let k0 = secret as u64;
        let k1 = (secret >> 64) as u64;
        Self([
            k0 ^ u64::from_be_bytes(*b"somepseu"),
            k1 ^ u64::from_be_bytes(*b"dorandom") ^ 0xee,
            k0 ^ u64::from_be_bytes(*b"lygenera"),
            k1 ^ u64::from_be_bytes(*b"tedbytes"),
        ])
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn round(self) -> Self {
        let [mut v0, mut v1, mut v2, mut v3] = self.0;
        v0 = v0.wrapping_add(v1);
        v2 = v2.wrapping_add(v3);
        v1 = v1.rotate_left(13) ^ v0;
        v3 = v3.rotate_left(16) ^ v2;
        v0 = v0.rotate_left(32).wrapping_add(v3);
        v2 = v2.wrapping_add(v1);
        v1 = v1.rotate_left(17) ^ v2;
        v3 = v3.rotate_left(21) ^ v0;
        Self([v0, v1, v2.rotate_left(32), v3])
    }

    #[inline]
    fn xor(mut self, index: usize, value: u64) -> Self {
        self.0[index] ^= value;
        self
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn absorb(self, word: u64) -> Self {
        self.xor(3, word).round().xor(0, word)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn absorb_both(self, words: u128) -> Self {
        self.absorb(words as u64).absorb((words >> 64) as u64)
    }

    /// `rest` has the bytes after the last whole word.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn finish(self, length: usize, rest: u64) -> Hash128 {
        let state = self.absorb((length as u64) << 56 | rest);
        let first = state.xor(2, 0xee).round().round().round();
        let second = first.xor(1, 0xdd).round().round().round();
        Hash128(first.output(), second.output())
    }

    #[inline]
    fn output(self) -> u64 {
        let [v0, v1, v2, v3] = self.0;
        v0 ^ v1 ^ v2 ^ v3
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
