//! The abilities of a lease table beyond those of a [`Contender`], and the parts of hand-rolled
//! tables.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use tenure::{Lease, LockManager};
use tenure_harness::Contender;
use tenure_harness::baseline::{Baseline, HeldBy};

/// The number of shards of the hand-rolled tables.
///
/// `dashmap`'s default is four for each core. On one thread 8 to 32 are alike, 128 cost up to a
/// tenth more and 512 up to a third; with 32, two threads rarely want the same one.
pub(super) const SHARDS: usize = 32;

/// A contender with `u64` keys, and the facts that the workloads of `versus` need of it.
pub(crate) trait LeaseTable: Contender<u64> {
    /// Whether a key that was held once leaves an entry behind.
    const KEEPS_ENTRIES: bool = false;

    /// Whether a lease can be renewed.
    const CAN_RENEW: bool = true;

    /// Whether leases end at their deadline, and `sweep` finds those that are due.
    const CAN_EXPIRE: bool = true;

    /// How many leases it can hold, or hold soon enough to wait for.
    const MOST_HELD: u64 = u64::MAX;

    /// How many keys `pairs` is to be given at once. If it is more than one, pairs of single calls
    /// are not measured.
    const PAIRS_AT_ONCE: usize = 1;

    /// Acquires and releases those keys, and says for how many both worked.
    fn pairs(&self, keys: &[u64], owner: u64, ttl: Duration) -> u64 {
        let pair = |key| {
            let granted = self.acquire(0, key, owner, ttl);
            u64::from(granted.is_ok_and(|lease| self.release(lease)))
        };
        keys.iter().map(pair).sum()
    }

    /// Renews the lease of that key through its guard, and says whether it could.
    #[inline(always)]
    fn renew_lease(&self, key: u64, lease: &Self::Lease<'_>, ttl: Duration) -> bool {
        self.renew(0, &key, Self::token(lease), ttl) == Some(true)
    }

    /// Ends the leases whose deadline has passed, and says how many those were.
    fn sweep(&self) -> u64 {
        0
    }

    /// How many leases have expired, if the table ends them itself and needs no sweep.
    fn expired_by_itself(&self) -> Option<u64> {
        None
    }
}

impl LeaseTable for LockManager {
    #[inline(always)]
    fn renew_lease(&self, _: u64, lease: &Lease<'_>, ttl: Duration) -> bool {
        lease.renew(ttl).is_ok()
    }

    /// The driver does the same in the background.
    fn sweep(&self) -> u64 {
        self.advance() as u64
    }

    fn expired_by_itself(&self) -> Option<u64> {
        Some(self.stats().expired)
    }
}

impl LeaseTable for Baseline<u64> {
    fn sweep(&self) -> u64 {
        self.sweep()
    }
}

/// An expired lock stays until the next request for the key, so there is nothing to sweep.
#[cfg(feature = "rocksdb")]
impl LeaseTable for tenure_harness::rocksdb::RocksDb {
    const CAN_RENEW: bool = false;
    const CAN_EXPIRE: bool = false;
    const MOST_HELD: u64 = 0;
}

/// A lease of a hand-rolled table, which is released by key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handle {
    pub(super) key: u64,
    pub(super) token: u64,
}

/// One counter of tokens for all keys, alone on its cache lines.
#[derive(Debug, Default)]
pub(super) struct Tokens(CachePadded<AtomicU64>);

impl Tokens {
    /// The next token. Called with the key locked, so that tokens rise for each key.
    #[inline(always)]
    pub(super) fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// One entry of a hand-rolled table. Times are nanoseconds of the coarse clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record {
    pub(super) token: u64,
    owner: u64,
    pub(super) deadline: u64,
}

impl Record {
    #[inline(always)]
    pub(super) fn new(token: u64, owner: u64, now: u64, ttl: Duration) -> Self {
        let deadline = now + ttl.as_nanos() as u64;
        Self {
            token,
            owner,
            deadline,
        }
    }

    /// Refuses if this entry is a live lease at `now`.
    #[inline(always)]
    pub(super) fn ensure_ended(&self, now: u64) -> Result<(), HeldBy> {
        if self.deadline <= now {
            return Ok(());
        }
        Err(HeldBy {
            owner: self.owner,
            token: self.token,
            remaining: Duration::from_nanos(self.deadline - now),
        })
    }

    /// Moves the deadline if the lease that `token` names is live at `now`.
    #[inline(always)]
    pub(super) fn renew(&mut self, token: u64, now: u64, ttl: Duration) -> bool {
        let live = self.token == token && self.deadline > now;
        if live {
            self.deadline = self.deadline.max(now + ttl.as_nanos() as u64);
        }
        live
    }
}
