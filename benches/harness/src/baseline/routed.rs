//! The [`Baseline`] as a contender: with long keys under each routing, and with integers by their
//! hash.

use std::borrow::Borrow;
use std::hint::black_box;
use std::time::Duration;

use super::{Baseline, Guard, HeldBy, Slot, UNLIMITED};
use crate::contender::Contender;
use crate::nodes::{Long, SHARDS, boundaries};

pub(crate) const BY_HASH: u8 = 0;
pub(crate) const BY_CALLER: u8 = 1;
pub(crate) const BY_RANGE: u8 = 2;

/// The routing is a constant, so that no call has to test it.
pub(crate) struct Routed<const ROUTING: u8>(Baseline<[u8]>);

impl<const ROUTING: u8> Routed<ROUTING> {
    pub(crate) fn new() -> Self {
        Self(match ROUTING {
            BY_RANGE => Baseline::of_ranges(boundaries::<Long>(SHARDS)),
            _ => Baseline::new(SHARDS, UNLIMITED),
        })
    }

    #[inline(always)]
    fn slot(&self, shard: u32, key: &[u8]) -> Slot {
        match ROUTING {
            BY_HASH => self.0.by_hash(key),
            BY_CALLER => self.0.in_shard(shard, key),
            _ => self.0.by_range(key),
        }
    }
}

impl<const ROUTING: u8> Contender for Routed<ROUTING> {
    type Lease<'table> = Guard<'table, [u8]>;
    type Refusal = ();

    #[inline(always)]
    fn acquire(
        &self,
        shard: u32,
        key: &[u8],
        owner: u64,
        ttl: Duration,
    ) -> Result<Self::Lease<'_>, ()> {
        let granted = self.0.grant(self.slot(shard, key), key, owner, ttl);
        // A refusal names the holder.
        granted.map_err(|held| _ = black_box(held.owner))
    }

    #[inline(always)]
    fn release(&self, lease: Self::Lease<'_>) -> bool {
        lease.release()
    }

    fn token(lease: &Self::Lease<'_>) -> u64 {
        lease.token
    }

    #[inline(always)]
    fn renew(&self, shard: u32, key: &[u8], token: u64, ttl: Duration) -> Option<bool> {
        Some(self.0.renew(self.slot(shard, key), key, token, ttl))
    }

    /// A transaction is a vector of guards.
    #[inline(always)]
    fn transaction(
        &self,
        shard: u32,
        _: u64,
        table: &[u8],
        rows: impl Iterator<Item: Borrow<[u8]>>,
    ) -> Option<bool> {
        let (mut guards, mut wanted) = (Vec::with_capacity(16), 1);
        guards.extend(self.0.intend(self.slot(shard, table), table));
        for row in rows {
            let key = row.borrow();
            guards.extend(self.0.acquire(self.slot(shard, key), key));
            wanted += 1;
        }
        let has_all = guards.len() == wanted;
        Some(guards.into_iter().all(Guard::release) && has_all)
    }
}

impl Contender<u64> for Baseline<u64> {
    type Lease<'table> = Guard<'table, u64>;
    type Refusal = HeldBy;

    #[inline(always)]
    fn acquire(
        &self,
        _: u32,
        &key: &u64,
        owner: u64,
        ttl: Duration,
    ) -> Result<Self::Lease<'_>, HeldBy> {
        self.grant(self.by_hash(&key), &key, owner, ttl)
    }

    #[inline(always)]
    fn release(&self, lease: Self::Lease<'_>) -> bool {
        lease.release()
    }

    #[inline(always)]
    fn token(lease: &Self::Lease<'_>) -> u64 {
        lease.token
    }

    #[inline(always)]
    fn renew(&self, _: u32, &key: &u64, token: u64, ttl: Duration) -> Option<bool> {
        Some(self.renew(self.by_hash(&key), &key, token, ttl))
    }
}
