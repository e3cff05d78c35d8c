//! Visits that are wanted before the tick of a cell's slot. Only the thread that advances has them.
//!
//! An entry is valid only while the cell's word still has its tick. A resize makes many entries:
//! the copy of a lease takes over the registration of another cell, which is often for a later
//! tick.

use std::collections::BTreeMap;

use super::Cells;
use super::word::WheelWord;
use crate::sync::Ordering;

#[derive(Debug, Default)]
pub(super) struct Early {
    /// No list is empty.
    by_tick: BTreeMap<u64, Vec<u32>>,
    len: usize,
    /// How many entries the last purge left.
    purged_to: usize,
}

/// Whether the cell is still wanted at that tick.
fn is_valid(cells: &impl Cells, tick: u64, cell: u32) -> bool {
    WheelWord(cells.wheel(cell).load(Ordering::Acquire)).early() == Some(tick)
}

impl Early {
    const PURGE_FROM: usize = 64;
    /// The entries that are sampled before a purge, and how many of them must be stale.
    const SAMPLE: usize = 64;
    const STALE: usize = Self::SAMPLE / 4;

    pub(super) fn push(&mut self, tick: u64, cell: u32) {
        self.by_tick.entry(tick).or_default().push(cell);
        self.len += 1;
    }

    /// The first tick, and its cells.
    pub(super) fn first(&self) -> Option<(u64, &[u32])> {
        let (tick, cells) = self.by_tick.first_key_value()?;
        Some((*tick, cells))
    }

    /// Drops the last cell of the first tick.
    pub(super) fn pop(&mut self) {
        let Some(first) = self.by_tick.values_mut().next() else {
            return;
        };
        debug_assert!(!first.is_empty(), "an empty list is removed");
        first.pop();
        self.len -= 1;
        if first.is_empty() {
            self.by_tick.pop_first();
        }
    }

    /// Drops the stale entries, once they may outnumber the others. So a deadline that is shortened
    /// again and again does not cost memory each time. The sample avoids reading the cells of
    /// millions of valid entries, at some 80 ns each.
    pub(super) fn purge(&mut self, cells: &impl Cells) {
        self.purged_to = self.purged_to.min(self.len);
        if self.len < Self::PURGE_FROM.max(2 * self.purged_to) {
            return;
        }
        if self.len <= Self::SAMPLE || self.stale_in_sample(cells) >= Self::STALE {
            self.by_tick.retain(|&tick, list| {
                list.sort_unstable();
                list.dedup();
                list.retain(|&cell| is_valid(cells, tick, cell));
                list.shrink_to_fit();
                !list.is_empty()
            });
            self.len = self.by_tick.values().map(Vec::len).sum();
        }
        self.purged_to = self.len;
    }

    /// The number of stale entries in an even sample of all lists.
    fn stale_in_sample(&self, cells: &impl Cells) -> usize {
        let step = self.len.div_ceil(Self::SAMPLE);
        let mut stale = 0;
        let mut at = 0;
        for (&tick, list) in &self.by_tick {
            while let Some(&cell) = list.get(at) {
                stale += usize::from(!is_valid(cells, tick, cell));
                at += step;
            }
            at -= list.len();
        }
        stale
    }

    /// The entries, and how many there is memory for.
    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn size(&self) -> (usize, usize) {
        (self.len, self.by_tick.values().map(Vec::capacity).sum())
    }
}
