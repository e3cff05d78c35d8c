//! The key of a row in a table, which needs no hash.

use super::{HashSeed, Key, TAG_SHIFT, ToKey};

const TAG_ROW: u128 = 0x08 << TAG_SHIFT;

/// The name of a row: the number of its table, and its number there.
///
/// It is stored exactly, so it costs as little as an integer, and its [`Key`] is the same under
/// every seed. The tuple `(table, row)` is another key, and is hashed.
///
/// On a node with [`Routing::Caller`](crate::node::Routing::Caller), tables from 2²⁴ on are hashed.
/// [`Routing::Ranges`](crate::node::Routing::Ranges) can't route it: there, use the big-endian
/// bytes of both numbers as the name.
///
/// ```
/// use std::time::Duration;
/// use tenure::{LockManager, RowKey};
///
/// const ORDERS: u32 = 3;
/// let locks = LockManager::new();
/// let lease = locks.try_acquire(RowKey::new(ORDERS, 42), 1, Duration::from_secs(10))?;
/// assert_eq!(lease.key().to_string(), "table 3, row 42");
/// # Ok::<(), tenure::AcquireError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowKey {
    /// The number of the table.
    pub table: u32,
    /// The number of the row in that table.
    pub row: u64,
}

impl RowKey {
    /// That row of that table.
    ///
    /// ```
    /// assert_eq!(tenure::RowKey::new(3, 42).row, 42);
    /// ```
    #[inline]
    #[must_use]
    pub const fn new(table: u32, row: u64) -> Self {
        Self { table, row }
    }

    #[inline]
    const fn key(self) -> Key {
        Key(TAG_ROW | (self.table as u128) << 64 | self.row as u128)
    }

    /// The row, if the key has the form of one.
    pub(super) fn of(key: Key) -> Option<Self> {
        let row = Self::new((key.0 >> 64) as u32, key.0 as u64);
        (row.key() == key).then_some(row)
    }
}

impl ToKey for RowKey {
    #[inline]
    fn to_key(&self, _: &HashSeed) -> Key {
        self.key()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
