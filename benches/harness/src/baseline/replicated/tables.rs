//! The two lock tables on which the service runs: that of the baseline, and that of `tenure`.

use std::time::Duration;

use tenure::node::Routing;
use tenure::{HashSeed, KeyHash, LockManager, ManualClock, Mode, Node, Transaction};

use crate::baseline::{Baseline, Guard};
use crate::nodes::{self, Long, SHARDS, boundaries};
use crate::whole_path::SERVERS;

/// The lock table of a server. A call that fails panics.
pub trait Locks: Sized + Sync + 'static {
    /// The locks of one holder.
    type Held<'t>: Send;

    /// Builds an empty table for each server.
    fn of_servers() -> [Self; SERVERS];
    /// Begins a transaction.
    fn begin(&self, holder: u64, ttl: Duration) -> Self::Held<'_>;
    /// Locks a free key, and returns its token.
    fn lock<'t>(&'t self, held: &mut Self::Held<'t>, key: &[u8]) -> u64;
    /// Prepares the transaction, if the table has such a step.
    fn prepare(_: &mut Self::Held<'_>) {}
    /// Releases the locks.
    fn commit(held: Self::Held<'_>);
}

/// A transaction on the table of the baseline.
pub struct Guards<'t> {
    holder: u64,
    ttl: Duration,
    locks: Vec<Guard<'t, [u8]>>,
}

impl Locks for Baseline<[u8]> {
    type Held<'t> = Guards<'t>;

    fn of_servers() -> [Self; SERVERS] {
        std::array::from_fn(|_| Self::of_ranges(boundaries::<Long>(SHARDS)))
    }

    fn begin(&self, holder: u64, ttl: Duration) -> Guards<'_> {
        let locks = Vec::with_capacity(8);
        Guards { holder, ttl, locks }
    }

    fn lock<'t>(&'t self, held: &mut Guards<'t>, key: &[u8]) -> u64 {
        let granted = self.grant(self.by_range(key), key, held.holder, held.ttl);
        let guard = granted.expect("a free key");
        let token = guard.token();
        held.locks.push(guard);
        token
    }

    fn commit(held: Guards<'_>) {
        assert!(held.locks.into_iter().all(Guard::release));
    }
}

impl Locks for Node {
    type Held<'t> = Transaction<'t>;

    fn of_servers() -> [Self; SERVERS] {
        std::array::from_fn(|_| {
            let locks = LockManager::builder()
                .clock(ManualClock::new())
                .driver(false)
                .hash_seed(HashSeed::new(7))
                .key_hash(KeyHash::Xxh3);
            nodes::in_ranges::<Long>(nodes::builder(Routing::Ranges).locks(locks), SHARDS)
        })
    }

    fn begin(&self, holder: u64, ttl: Duration) -> Transaction<'_> {
        self.transaction(holder, ttl)
    }

    fn lock<'t>(&'t self, held: &mut Transaction<'t>, key: &[u8]) -> u64 {
        held.try_lock(key, Mode::Exclusive)
            .expect("a free key")
            .get()
    }

    fn prepare(held: &mut Transaction<'_>) {
        held.prepare().expect("a prepare");
    }

    fn commit(held: Transaction<'_>) {
        held.commit().expect("a commit");
    }
}
