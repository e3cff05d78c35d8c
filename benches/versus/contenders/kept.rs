//! A `dashmap` whose entries stay when their lease ends: the token counter lives in the entry, so
//! it goes on rising, and the memory of a key is never given back.
//!
//! Tuned: a hash that is fast for integers, and a number of shards that was tried out.

use std::time::Duration;

use dashmap::DashMap;
use foldhash::fast::RandomState;
use tenure::{Clock, CoarseClock};
use tenure_harness::Contender;
use tenure_harness::baseline::HeldBy;

use super::table::{Handle, LeaseTable, Record, SHARDS};

/// One entry for each key ever seen.
pub(crate) struct Kept {
    clock: CoarseClock,
    entries: DashMap<u64, Record, RandomState>,
}

impl Kept {
    /// An empty table.
    pub(crate) fn new() -> Self {
        Self {
            clock: CoarseClock::shared(),
            entries: DashMap::with_hasher_and_shard_amount(RandomState::default(), SHARDS),
        }
    }
}

/// The deadline of an entry without a lease.
const PAST: u64 = 0;

#[inline(always)]
fn grant(
    record: &mut Record,
    key: u64,
    owner: u64,
    now: u64,
    ttl: Duration,
) -> Result<Handle, HeldBy> {
    record.ensure_ended(now)?;
    let token = record.token + 1;
    *record = Record::new(token, owner, now, ttl);
    Ok(Handle { key, token })
}

impl Contender<u64> for Kept {
    type Lease<'table> = Handle;
    type Refusal = HeldBy;

    #[inline(always)]
    fn acquire(&self, _: u32, &key: &u64, owner: u64, ttl: Duration) -> Result<Handle, HeldBy> {
        let now = self.clock.now().as_nanos();
        // The entry is there except the first time, and `get_mut` is the shorter path to it.
        if let Some(mut record) = self.entries.get_mut(&key) {
            return grant(&mut record, key, owner, now, ttl);
        }
        let mut record = self.entries.entry(key).or_default();
        grant(&mut record, key, owner, now, ttl)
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
        self.entries.get_mut(&lease.key).is_some_and(|mut record| {
            let holds = record.token == lease.token && record.deadline > PAST;
            if holds {
                record.deadline = PAST;
            }
            holds
        })
    }
}

impl LeaseTable for Kept {
    const KEEPS_ENTRIES: bool = true;

    fn sweep(&self) -> u64 {
        let now = self.clock.now().as_nanos();
        let mut ended = 0;
        for mut record in self.entries.iter_mut() {
            if record.deadline > PAST && record.deadline <= now {
                record.deadline = PAST;
                ended += 1;
            }
        }
        ended
    }
}
