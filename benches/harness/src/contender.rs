//! The trait of all lock tables that are measured.

use std::borrow::Borrow;
use std::mem;
use std::time::Duration;

use crate::attempt::Attempt;

/// A table of locks, which several threads call at once. Only transactions need other modes than
/// exclusive.
///
/// Only [`acquire`](Self::acquire) and [`release`](Self::release) are required. A method whose
/// default returns `None` stands for rows that are skipped without it. Calls are dispatched
/// statically, so mark small methods `#[inline]` as you would for a real caller.
///
/// The workloads of a node have byte strings as keys, which is the default of `K`. The argument
/// `shard` is the caller's choice under `Routing::Caller`, below [`SHARDS`](crate::SHARDS). Under
/// other routings it is 0.
pub trait Contender<K: ?Sized = [u8]>: Send + Sync + 'static {
    /// The guard or handle of a lock that is held.
    type Lease<'table>;

    /// The answer to a caller whose key is held, such as the holder.
    type Refusal;

    /// Whether [`attempt`](Self::attempt) blocks its thread while it waits for a lock. Each
    /// terminal of TPC-C is then a thread instead of a Tokio task.
    const BLOCKS: bool = false;

    /// Locks a key for `owner`, or refuses at once if it is held, also by that owner. The lease
    /// ends after `ttl`, if the table has expiry.
    fn acquire(
        &self,
        shard: u32,
        key: &K,
        owner: u64,
        ttl: Duration,
    ) -> Result<Self::Lease<'_>, Self::Refusal>;

    /// Frees the key, and says whether the lease still held it.
    fn release(&self, lease: Self::Lease<'_>) -> bool;

    /// Gives up the guard, and leaves its key held.
    fn keep(&self, lease: Self::Lease<'_>) {
        mem::forget(lease);
    }

    /// The fencing token of a lease: greater than all earlier ones of its key. A table without
    /// tokens returns 0.
    #[inline(always)]
    fn token(_lease: &Self::Lease<'_>) -> u64 {
        0
    }

    /// Moves the deadline of the lease with that key and token to `ttl` from now, unless it is
    /// later already. Says whether that lease holds the key.
    fn renew(&self, _shard: u32, _key: &K, _token: u64, _ttl: Duration) -> Option<bool> {
        None
    }

    /// A whole transaction: takes an intention lock on `table`, locks each of the `rows`
    /// exclusively, and releases all. Says whether it got all its locks. It may wait for a row. Two
    /// threads hold the intention lock at once, and any long TTL will do.
    fn transaction(
        &self,
        _shard: u32,
        _owner: u64,
        _table: &K,
        _rows: impl Iterator<Item: Borrow<K>>,
    ) -> Option<bool> {
        None
    }

    /// One attempt at a transaction of TPC-C, with an `id` that no other attempt has.
    ///
    /// For each of [`Attempt::steps`], wait for its lock and then await [`Attempt::work`]. Call
    /// [`Attempt::commit`] while all locks are held, release them, and return `Some(true)`.
    ///
    /// Transactions can deadlock. To abort one, release its locks and return `Some(false)`: the
    /// harness tries it again. No transaction locks a key twice.
    ///
    /// 64 terminals call this at once. They are tasks of Tokio, so a table that blocks its thread
    /// has to set [`BLOCKS`](Self::BLOCKS). Otherwise its figures are far too low.
    ///
    /// This is the method of `tenure` itself:
    ///
    /// ```ignore
    /// async fn attempt(&self, id: u64, attempt: &mut Attempt<'_>) -> Option<bool> {
    ///     let mut transaction = self.transaction(id, TTL);
    ///     for step in attempt.steps() {
    ///         match transaction.lock(step.key(), step.mode()).await {
    ///             Ok(_) => attempt.work(step).await,
    ///             Err(AcquireError::Deadlock { .. }) => return Some(false),
    ///             Err(error) => panic!("{error}"),
    ///         }
    ///     }
    ///     attempt.commit();
    ///     transaction.commit().expect("no lock was lost");
    ///     Some(true)
    /// }
    /// ```
    fn attempt(
        &self,
        _id: u64,
        _attempt: &mut Attempt<'_>,
    ) -> impl Future<Output = Option<bool>> + Send {
        async { None }
    }
}
