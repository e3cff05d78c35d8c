//! Visits that are wanted before the tick of a cell's slot. Only the thread that advances has them.
//!
//! An entry is valid only while the cell's word still has its tick. A resize makes many entries:
//! the copy of a lease takes over the registration of another cell, which is often for a later
//! tick.

use super::Cells;
use super::word::Word;
use crate::collections::SortedMap;
use crate::sync::Ordering;

#[derive(Debug, Default)]
pub(super) struct Early {
    /// No list is empty.
    by_tick: SortedMap<u64, Vec<u32>>,
    len: usize,
    /// How many entries the last purge left.
    purged_to: usize,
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
        let counts =
            |tick, cell| Word(cells.wheel(cell).load(Ordering::Acquire)).early() == Some(tick);
        let step = self.len.div_ceil(Self::SAMPLE);
        let entries = self
            .by_tick
            .iter()
            .flat_map(|(&tick, list)| list.iter().map(move |&cell| (tick, cell)));
        let stale = entries
            .step_by(step)
            .filter(|&(tick, cell)| !counts(tick, cell));
        if step == 1 || stale.count() >= Self::STALE {
            self.by_tick.retain(|&tick, list| {
                list.sort_unstable();
                list.dedup();
                list.retain(|&cell| counts(tick, cell));
                list.shrink_to_fit();
                !list.is_empty()
            });
            self.len = self.by_tick.values().map(Vec::len).sum();
        }
        self.purged_to = self.len;
    }

    /// The entries, and how many there is memory for.
    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn size(&self) -> (usize, usize) {
        (self.len, self.by_tick.values().map(Vec::capacity).sum())
    }
}
