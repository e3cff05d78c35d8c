//! A `dashmap` whose entries go when their lease is released: memory follows the leases that are
//! out, and one counter for all keys keeps the tokens rising.

use std::time::Duration;

use dashmap::{DashMap, Entry};
use foldhash::fast::RandomState;
use tenure::{Clock, CoarseClock};
use tenure_harness::Contender;
use tenure_harness::baseline::HeldBy;

use super::table::{Handle, LeaseTable, Record, SHARDS, Tokens};

/// One entry for each lease that is held.
pub(crate) struct Removed {
    clock: CoarseClock,
    entries: DashMap<u64, Record, RandomState>,
    tokens: Tokens,
}

impl Removed {
    /// An empty table.
    pub(crate) fn new() -> Self {
        Self {
            clock: CoarseClock::shared(),
            entries: DashMap::with_hasher_and_shard_amount(RandomState::default(), SHARDS),
            tokens: Tokens::default(),
        }
    }
}

impl Contender<u64> for Removed {
    type Lease<'table> = Handle;
    type Refusal = HeldBy;

    #[inline(always)]
    fn acquire(&self, _: u32, &key: &u64, owner: u64, ttl: Duration) -> Result<Handle, HeldBy> {
        let now = self.clock.now().as_nanos();
        let granted = |token| Record::new(token, owner, now, ttl);
        let token = match self.entries.entry(key) {
            Entry::Occupied(mut entry) => {
                entry.get().ensure_ended(now)?;
                let token = self.tokens.next();
                entry.insert(granted(token));
                token
            }
            Entry::Vacant(entry) => {
                let token = self.tokens.next();
                entry.insert(granted(token));
                token
            }
        };
        Ok(Handle { key, token })
    }

    #[inline(always)]
    fn token(lease: &Handle) -> u64 {
        lease.token
    }

    #[inline(always)]
    fn renew(&self, _: u32, key: &u64, token: u64, ttl: Duration) -> Option<bool> {
        let now = self.clock.now().as_nanos();
        Some(
            self.entries
                .get_mut(key)
                .is_some_and(|mut record| record.renew(token, now, ttl)),
        )
    }

    #[inline(always)]
    fn release(&self, lease: Handle) -> bool {
        self.entries
            .remove_if(&lease.key, |_, record| record.token == lease.token)
            .is_some()
    }
}

impl LeaseTable for Removed {
    fn sweep(&self) -> u64 {
        let now = self.clock.now().as_nanos();
        let mut ended = 0;
        self.entries.retain(|_, record| {
            let live = record.deadline > now;
            ended += u64::from(!live);
            live
        });
        ended
    }
}
