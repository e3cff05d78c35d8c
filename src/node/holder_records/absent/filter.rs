//! A Bloom filter (Bloom, 1970): a set of a fixed size, which never forgets a member.
//!
//! It takes others for members too: one in 46,000 at a million members, one in 56 at four million,
//! and one in 3 at ten million. Each rate is of 20 million lookups of consecutive ids.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;

const BYTES: usize = 4 << 20;
const HASHES: u8 = 6;

/// It takes no memory while it is empty.
#[derive(Debug, Default)]
pub(super) struct Filter {
    bits: Vec<u8>,
}

/// The bits of a value: each as the index of a byte, and a mask.
fn bits_of(value: impl Hash) -> impl Iterator<Item = (usize, u8)> {
    (0..HASHES).map(move |number| {
        let hash = FixedState::default().hash_one((&value, number)) as usize;
        (hash / 8 % BYTES, 1 << (hash % 8))
    })
}

impl Filter {
    pub(super) fn insert(&mut self, value: impl Hash) {
        if self.bits.is_empty() {
            self.bits = vec![0; BYTES];
        }
        for (at, mask) in bits_of(value) {
            self.bits[at] |= mask;
        }
    }

    pub(super) fn may_contain(&self, value: impl Hash) -> bool {
        !self.bits.is_empty() && bits_of(value).all(|(at, mask)| self.bits[at] & mask != 0)
    }
}
