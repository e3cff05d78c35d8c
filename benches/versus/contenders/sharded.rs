//! The [`Peer`] of all benchmarks, with 64 mutexes. Entries go when their lease is released.

use std::time::Duration;

use tenure_benches::peer::{Guard, Peer, UNLIMITED};

use super::{HeldBy, LeaseTable, Time};

/// A mutex is smaller than a shard of `dashmap`, so there can be more of them.
const SHARDS: u32 = 64;

pub(crate) struct Sharded<T: Time>(Peer<u64, T>);

impl<T: Time> Sharded<T> {
    pub(crate) fn new() -> Self {
        Self(Peer::new(SHARDS, UNLIMITED))
    }
}

impl<T: Time> LeaseTable for Sharded<T> {
    type Lease<'table> = (u64, Guard<'table, u64, T>);
    type Refusal = HeldBy;

    #[inline(always)]
    fn acquire(&self, key: u64, owner: u64, ttl: Duration) -> Result<Self::Lease<'_>, HeldBy> {
        Ok((key, self.0.grant(self.0.by_hash(&key), &key, owner, ttl)?))
    }

    #[inline(always)]
    fn token((_, guard): &Self::Lease<'_>) -> u64 {
        guard.token()
    }

    #[inline(always)]
    fn renew(&self, (key, guard): &Self::Lease<'_>, ttl: Duration) -> bool {
        self.renew_by_key(*key, guard.token(), ttl)
    }

    #[inline(always)]
    fn renew_by_key(&self, key: u64, token: u64, ttl: Duration) -> bool {
        self.0.renew(self.0.by_hash(&key), &key, token, ttl)
    }

    #[inline(always)]
    fn release(&self, (_, guard): Self::Lease<'_>) -> bool {
        guard.release()
    }

    fn sweep(&self) -> u64 {
        self.0.sweep()
    }
}
