//! The [baseline](crate::baseline) with a map of holders. It has no journal.
//!
//! In its favour: it does not remember the transactions that have ended, and a `prepare` compares
//! only tokens.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use tenure::node::Routing;
use tenure::{FencingToken, HolderId};

use super::{HELD, ROWS, Rows, Table};
use crate::baseline::{self, Guard, Slot, UNLIMITED};
use crate::measure::Numbers;
use crate::nodes::{Long, Name, SHARDS, boundaries};

const STRIPES: usize = 64;

/// The locks of each transaction, with their steps.
type Holders<'t> = HashMap<HolderId, Vec<(u64, Guard<'t, [u8]>)>, RandomState>;

/// See the head of this file.
pub struct Baseline<'t> {
    table: &'t baseline::Baseline<[u8]>,
    has_ranges: bool,
    holders: [Mutex<Holders<'t>>; STRIPES],
}

impl<'t> Baseline<'t> {
    /// The lock table for [`new`](Self::new).
    pub fn table(routing: Routing) -> baseline::Baseline<[u8]> {
        match routing {
            Routing::Ranges => baseline::Baseline::of_ranges(boundaries::<Long>(SHARDS)),
            _ => baseline::Baseline::new(SHARDS, UNLIMITED),
        }
    }

    /// With other leases held.
    pub fn new(table: &'t baseline::Baseline<[u8]>, routing: Routing) -> Self {
        let baseline = Self {
            table,
            has_ranges: routing == Routing::Ranges,
            holders: std::array::from_fn(|_| Mutex::default()),
        };
        let mut numbers = Numbers::new(0xFF, 0);
        for _ in 0..HELD {
            let row = Long::of(numbers.draw());
            let lease = table.acquire(baseline.slot(&row, None), &row);
            lease.expect("a free key");
        }
        baseline
    }

    #[inline(always)]
    fn slot(&self, row: &[u8], home: Option<u32>) -> Slot {
        match home {
            _ if self.has_ranges => self.table.by_range(row),
            Some(shard) => self.table.in_shard(shard, row),
            None => self.table.by_hash(row),
        }
    }

    #[inline(always)]
    fn stripe(&self, id: HolderId) -> &Mutex<Holders<'t>> {
        &self.holders[id.number() as usize % STRIPES]
    }
}

impl Table for Baseline<'_> {
    type Prepared = bool;

    #[inline]
    fn lock(&self, id: HolderId, step: u64, row: &[u8], home: Option<u32>) -> Option<FencingToken> {
        let guard = self.table.acquire(self.slot(row, home), row)?;
        let token = FencingToken::new(guard.token()).ok();
        let mut holders = self.stripe(id).lock();
        let locks = holders
            .entry(id)
            .or_insert_with(|| Vec::with_capacity(ROWS));
        locks.push((step, guard));
        token
    }

    #[inline]
    fn prepare(&self, id: HolderId, _: &Rows, tokens: &[FencingToken]) -> bool {
        let holders = self.stripe(id).lock();
        let held = holders.get(&id).into_iter().flatten();
        held.map(|(_, guard)| guard.token())
            .eq(tokens.iter().map(|token| token.get()))
    }

    #[inline]
    fn is_prepared(prepared: bool) -> bool {
        prepared
    }

    #[inline]
    fn commit(&self, id: HolderId, _: &Rows, _: &[FencingToken]) -> bool {
        let locks = self.stripe(id).lock().remove(&id);
        locks.is_some_and(|locks| locks.into_iter().all(|(_, guard)| guard.release()))
    }
}
