//! The choice of the hash that makes a [`Key`](super::Key) of a long name.

/// The hash that makes the [`Key`](super::Key) of a name of over 15 bytes, or of a tuple.
///
/// Both have a frozen specification and 128 bits, so keys are the same on every platform and in
/// every version. Two names with one key share a lock, and never lead to two holders. Choose it
/// with [`Builder::key_hash`](crate::Builder::key_hash).
///
/// ```
/// use tenure::{KeyHash, LockManager};
///
/// let locks = LockManager::builder().key_hash(KeyHash::Xxh3).build()?;
/// assert_eq!(locks.checkpoint().hash_seed().key_hash(), KeyHash::Xxh3);
/// # Ok::<(), tenure::BuildError>(())
/// ```
///
/// # Collisions
///
/// A client that knows the [seed](super::HashSeed) can search offline for names that share a lock.
/// These are the costs of brute force. `SipHash` promises no more once its key is known.
///
/// | name | bits | hashes to find any pair | to match a given name |
/// |---|---:|---:|---:|
/// | 16 bytes or more | 127 | 2^64 | 2^127 |
/// | a tuple | 120 | 2^60 | 2^120 |
/// | under `Routing::Caller`, in one slot: 12 bytes or more, or a tuple | 95 | 2^48 | 2^95 |
/// | a space | 56 | 2^28 | 2^56 |
///
/// Two spaces whose names collide are one space on a node, even in different slots. All its locks
/// are in the shard of the name that was used first. Under `Routing::Ranges`, the second of two
/// names that collide is refused as `Unroutable` while the first has a shared lease or waiters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum KeyHash {
    /// `SipHash-1-3`. Without the seed, no client can find two names with one key.
    ///
    /// Keep it if clients that you don't trust choose whole names, and must not be able to block
    /// each other's keys.
    #[default]
    SipHash,
    /// XXH3-128 (Collet, 2020), which takes less than half the time.
    ///
    /// Names collide by chance as rarely as with `SipHash`, but a client can construct names that
    /// do.
    Xxh3,
    // New variants go at the end: checkpoints store the position in this enum.
}
