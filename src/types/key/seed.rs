//! The secret of one manager, and the hash that places keys in its table.

use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::sip::{self, Hash128};
use super::{Key, KeyHash};

/// The 128-bit secret of one manager, with the [`KeyHash`] that it keys. That makes the [`Key`] of
/// a long name.
///
/// A random seed per manager (the default) keeps clients from searching for names that collide.
/// Nodes and replicas have to agree on their keys, and share one seed instead. Each table still
/// chooses its buckets by a random seed of its own, unless one is set with
/// [`Builder::hash_seed`](crate::Builder::hash_seed) or the clock is
/// [simulated](crate::Clock::is_simulated). `Debug` doesn't print it.
///
/// The bucket is a `foldhash` of the key, which is not cryptographic. A client that knows the seed
/// of the buckets can compute keys that share one, and operations on these take linear time. A
/// `Replica` keeps a random seed of buckets on any clock. `Builder::restore` takes the seed of
/// keys from the checkpoint, and a random one for the buckets.
///
/// ```
/// use tenure::{HashSeed, ToKey};
///
/// let name = "a name of more than fifteen bytes";
/// let (a, b) = (HashSeed::new(1), HashSeed::new(2));
/// assert_eq!(name.to_key(&a), name.to_key(&a));
/// assert_ne!(name.to_key(&a), name.to_key(&b));
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HashSeed {
    secret: u128,
    hash: KeyHash,
}

impl HashSeed {
    /// That seed, for managers that must agree.
    ///
    /// ```
    /// assert_eq!(tenure::HashSeed::new(5).get(), 5);
    /// ```
    #[must_use]
    pub const fn new(seed: u128) -> Self {
        Self {
            secret: seed,
            hash: KeyHash::SipHash,
        }
    }

    /// A seed from the operating system's randomness, by way of [`RandomState`].
    ///
    /// ```
    /// use tenure::HashSeed;
    ///
    /// assert_ne!(HashSeed::random(), HashSeed::random());
    /// ```
    #[must_use]
    pub fn random() -> Self {
        // `RandomState` keeps 128 secret bits; a keyed hash of two constants brings 128 bits out.
        let state = RandomState::new();
        Self::new(u128::from(state.hash_one(0_u8)) | u128::from(state.hash_one(1_u8)) << 64)
    }

    /// The seed's value, to be stored or sent to a replica. It does not include the
    /// [`key_hash`](Self::key_hash).
    ///
    /// ```
    /// assert_eq!(tenure::HashSeed::new(5).get(), 5);
    /// ```
    #[must_use]
    pub const fn get(self) -> u128 {
        self.secret
    }

    /// Returns a seed with this secret, for that hash.
    ///
    /// ```
    /// use tenure::{HashSeed, KeyHash, LockManager, ToKey};
    ///
    /// let seed = HashSeed::new(5).with_key_hash(KeyHash::Xxh3);
    /// let locks = LockManager::builder().hash_seed(seed).build()?;
    /// let name = "a name of more than fifteen bytes";
    /// assert_eq!(locks.key(name), name.to_key(&seed));
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub const fn with_key_hash(self, hash: KeyHash) -> Self {
        Self { hash, ..self }
    }

    /// The hash that the seed is for: [`KeyHash::SipHash`], unless
    /// [another was chosen](Self::with_key_hash).
    #[must_use]
    pub const fn key_hash(self) -> KeyHash {
        self.hash
    }

    /// A seed that follows from this one and these bytes, in every version.
    pub(crate) fn derive(&self, bytes: &[u8]) -> Self {
        Self::new(self.sip(bytes).into())
    }

    /// `SipHash-1-3` with this secret as its key, whatever the hash of names is.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn sip(&self, bytes: &[u8]) -> Hash128 {
        sip::hash(self.secret, bytes)
    }

    /// The hash of a name. A length that is known at compile time chooses the code.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hash(&self, bytes: &[u8]) -> u128 {
        match self.hash {
            KeyHash::SipHash => self.sip(bytes).into(),
            KeyHash::Xxh3 => self.xxh3(bytes),
        }
    }

    /// The hash of a name, by one call. So the path of short strings beside it stays small enough
    /// to be inlined.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hash_long(&self, bytes: &[u8]) -> u128 {
        match self.hash {
            KeyHash::SipHash => sip::hash_any(bytes, &self.secret).into(),
            KeyHash::Xxh3 => self.xxh3(bytes),
        }
    }

    #[inline(never)]
    fn xxh3(&self, bytes: &[u8]) -> u128 {
        #[inline(never)]
        fn of_any_length(bytes: &[u8], seed: u64) -> u128 {
            xxh3_128_with_seed(bytes, seed)
        }

        let seed = self.secret as u64 ^ (self.secret >> 64) as u64;
        match bytes.len() {
            // Compiled for these lengths, it takes half of the instructions.
            17..=64 => xxh3_128_with_seed(bytes, seed),
            _ => of_any_length(bytes, seed),
        }
    }

    /// A hash of an identity, of which the `bits` low bits count.
    ///
    /// The identity is often a hash already, so XXH3 does not run again. The bits that have to go
    /// are spread over the others by multiply-shift (Dietzfelbinger and others, 1997). Two
    /// identities that differ in the low bits alone never collide.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn shorten(&self, identity: u128, bits: u32) -> u128 {
        /// The golden ratio, so that a secret such as 0 is a good factor too.
        const SPREAD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c834;
        match self.hash {
            KeyHash::SipHash => self.sip(&identity.to_le_bytes()).into(),
            KeyHash::Xxh3 => {
                let product = (identity >> bits).wrapping_mul((self.secret ^ SPREAD) | 1);
                identity ^ product >> (u128::BITS - bits)
            }
        }
    }
}

/// Without the value: it would be a secret in a log.
impl fmt::Debug for HashSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HashSeed(..)")
    }
}

/// Where in the table a key belongs: spreads identities over all 64 bits.
///
/// Not collision-proof and not meant to be: it only chooses the bucket, and keys are compared in
/// full there.
#[derive(Clone, Debug)]
pub(crate) struct BucketHasher {
    shared: SharedSeed,
    own: u64,
}

impl BucketHasher {
    pub(crate) fn new(seed: &HashSeed) -> Self {
        // Not the seed itself: a weak hash must not give away the secret of a strong one, and a
        // seed of zeros would multiply by zero. No key is made from so short a message.
        let own = seed.sip(b"tenure: buckets");
        Self {
            shared: SharedSeed::from_u64(own.1),
            own: own.0,
        }
    }

    /// All bits of the result are good for an index, the lowest too.
    #[inline]
    pub(crate) fn hash(&self, key: Key) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.own, &self.shared);
        hasher.write_u128(key.0);
        hasher.finish()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
