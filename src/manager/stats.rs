//! The counters and the memory of a manager.

use std::time::Duration;

use super::LockManager;

/// The counters and the memory use of a manager, returned by [`LockManager::stats`].
///
/// # Memory
///
/// - *Buckets* take 8 bytes each, and there are 1.5 to 16 for each cell in use. A table of up to
///   256 KiB may have more. Their number follows the leases that are held, but a table of up to 1
///   MiB that keeps shrinking and growing keeps its buckets for a while. A resize allocates new
///   buckets, and frees the old ones once no thread refers to them. A thread refers to the buckets
///   that it used last until it uses the manager again, [trims](LockManager::trim) or ends.
/// - *Cells* take 64 bytes each. Their number follows the *largest* number of leases that were ever
///   held at once: one cell for each lease without options and each session, and one or two for
///   each key that has a queue. Cells are reused, but not freed before the manager is dropped.
/// - *Queues* belong to keys that are waited for, or held by a lease with options. They are
///   freed when they are empty, and so are sessions and names. The maps that contain them shrink
///   when the buckets do.
/// - *Names* are kept with `introspection`, and under `Routing::Ranges` if they have over 15 bytes.
///   A name takes 64 bytes for its first 48, and 64 for each further 64. That memory is reused like
///   cells.
/// - *Transactions* take 48 more bytes for each lock. Each thread keeps the list of its last
///   transaction, up to 6 KiB.
/// - *A node* takes 8 bytes for each slot, and a record for each lock of a coordinator. It also
///   [remembers holders that have ended](crate::manual::guarantees#memory).
///
/// Cells are never freed so that all threads can read them without synchronization: without epochs,
/// hazard pointers or reference counts. To free a cell, every thread would have to announce its
/// operations, which also needs `unsafe` code (`src/table/slab.rs` has the argument and the cost).
///
/// To bound the memory, set [`max_keys`](crate::Builder::max_keys). To get it back, take a
/// [`checkpoint`](LockManager::checkpoint) while no operation is under way, drop the manager, and
/// [restore](crate::Builder::restore) it. Tokens continue rising, and holders can continue by
/// token.
///
/// The memory that the system reports for the program also depends on the allocator. glibc keeps
/// freed blocks of up to 32 MiB, unless the program runs with
/// `GLIBC_TUNABLES=glibc.malloc.mmap_threshold=131072`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Leases that are held, including expired ones that have not been reclaimed yet.
    pub leases: usize,
    /// Leases that were granted since the start, with those that an `acquire_all` took back because
    /// another key was in use.
    pub granted: u64,
    /// Leases that expired since the start.
    ///
    /// The number of released leases is `granted` less `leases`, `expired` and `revoked`.
    pub expired: u64,
    /// Leases that were revoked since the start.
    pub revoked: u64,
    /// Acquisitions that had to wait and got an answer, since the start.
    pub waited: u64,
    /// Acquisitions that left their queue without an answer since the start: they were dropped, or
    /// timed out.
    pub gave_up: u64,
    /// Deadlocks that were found since the start.
    pub deadlocks: u64,
    /// The longest time from a deadline to the tick at which the manager reclaimed the lease.
    pub max_expiry_lag: Duration,
    /// Buckets in the table.
    pub buckets: usize,
    /// Whether leases are being moved to a table of another size.
    pub resizing: bool,
    /// Bytes of all buckets, and of all cells that were ever used, with their names. On a node with
    /// an [index](crate::node::NodeBuilder::index_shards), also of its entries.
    pub memory_bytes: usize,
    /// Cells that were ever used, of 64 bytes each.
    pub cells: usize,
    /// Bytes of the timer wheel, which has one shard for each processor of the machine, up to 16.
    /// On a simulated clock it has one.
    pub wheel_bytes: usize,
    /// With [`introspection`](crate::Builder::introspection), the leases: each has a name or an
    /// age. Also the names that are kept apart from leases: for waiters, for leases that have
    /// moved, were lost or are in a journal, and those of over 240 bytes.
    pub names: usize,
}

/// # Counters and memory
///
/// On a node these count only the keys that it serves, and so none on a client.
impl LockManager {
    /// Returns the number of leases that are held.
    ///
    /// This includes expired leases that have not been reclaimed yet. The number is exact while no
    /// other thread uses the manager. Takes time in the number of threads.
    #[must_use]
    #[inline(never)]
    pub fn len(&self) -> usize {
        usize::try_from(self.engine.threads.totals().leases).unwrap_or(0)
    }

    /// Returns `true` if no lease is held; see [`len`](Self::len).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the counters and the memory use of the manager. Takes time in the number of threads.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let totals = self.engine.threads.totals();
        let (buckets, resizing) = self.engine.table_size();
        let (waited, gave_up, deadlocks) = self.engine.metrics.totals();
        let lag = u32::try_from(totals.lag).unwrap_or(u32::MAX);
        let leases = usize::try_from(totals.leases).unwrap_or(0);
        Stats {
            leases,
            granted: totals.granted,
            expired: totals.expired,
            revoked: totals.revoked,
            waited,
            gave_up,
            deadlocks,
            max_expiry_lag: self.tick().saturating_mul(lag),
            buckets,
            resizing,
            memory_bytes: self.engine.memory(),
            cells: self.engine.cells(),
            wheel_bytes: self.engine.timers.wheel().memory(),
            names: self.engine.names(leases),
        }
    }

    /// Frees memory that this thread keeps: up to 224 free cells, and the buckets that it used
    /// last.
    ///
    /// Those buckets may belong to a table that was larger. Call this on threads that have used the
    /// manager and will not do so for a while, such as the threads of a pool before they sleep
    /// (`on_thread_park` of tokio's runtimes).
    ///
    /// Also shrinks maps of the manager that are nearly empty. They shrink by themselves when the
    /// table has shrunk and the manager [advances](LockManager::advance). Takes a few locks and
    /// some microseconds; so does the next operation of this thread. [`Stats`] describes the memory
    /// that stays.
    ///
    /// On a node, it also drops the names and the index entries of keys that are no longer in use,
    /// if those are the majority. That takes time in their number.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let lease = locks.try_acquire("a", 1, Duration::from_secs(10))?;
    /// locks.trim(); // leases are not affected
    /// lease.release()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn trim(&self) {
        self.engine.trim_thread();
    }
}
