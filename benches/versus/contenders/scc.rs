//! An `scc::HashMap`, which locks a bucket at a time. Entries go when their lease is released.
//!
//! With entries that stay, a pair costs about the same in a table of a thousand keys, and far more
//! in one of a million, all of which it then has to reach. In its favour: it never shrinks below a
//! few thousand entries. A map without such a least capacity shrinks and grows again with every few
//! pairs while few leases are held, which is much slower.

use std::time::Duration;

use foldhash::fast::RandomState;
use scc::HashMap;
use scc::hash_map::Entry;
use tenure::{Clock, CoarseClock};
use tenure_harness::Contender;
use tenure_harness::baseline::HeldBy;

use super::table::{Handle, LeaseTable, Record, Tokens};

/// Entries that it always has capacity for.
const CAPACITY: usize = 4096;

/// One entry for each lease that is held.
pub(crate) struct Scc {
    clock: CoarseClock,
    entries: HashMap<u64, Record, RandomState>,
    tokens: Tokens,
}

impl Scc {
    /// An empty table.
    pub(crate) fn new() -> Self {
        Self {
            clock: CoarseClock::shared(),
            entries: HashMap::with_capacity_and_hasher(CAPACITY, RandomState::default()),
            tokens: Tokens::default(),
        }
    }
}

impl Contender<u64> for Scc {
    type Lease<'table> = Handle;
    type Refusal = HeldBy;

    #[inline(always)]
    fn acquire(&self, _: u32, &key: &u64, owner: u64, ttl: Duration) -> Result<Handle, HeldBy> {
        let now = self.clock.now().as_nanos();
        let granted = |token| Record::new(token, owner, now, ttl);
        let token = match self.entries.entry_sync(key) {
            Entry::Occupied(mut entry) => {
                entry.get().ensure_ended(now)?;
                let token = self.tokens.next();
                entry.insert(granted(token));
                token
            }
            Entry::Vacant(entry) => {
                let token = self.tokens.next();
                entry.insert_entry(granted(token));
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
        let renewed = self
            .entries
            .update_sync(key, |_, record| record.renew(token, now, ttl));
        Some(renewed.unwrap_or(false))
    }

    #[inline(always)]
    fn release(&self, lease: Handle) -> bool {
        self.entries
            .remove_if_sync(&lease.key, |record| record.token == lease.token)
            .is_some()
    }
}

impl LeaseTable for Scc {
    fn sweep(&self) -> u64 {
        let now = self.clock.now().as_nanos();
        let mut ended = 0;
        self.entries.retain_sync(|_, record| {
            let live = record.deadline > now;
            ended += u64::from(!live);
            live
        });
        ended
    }
}
