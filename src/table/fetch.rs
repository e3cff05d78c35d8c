//! Fetches memory ahead of many operations, so that their cache misses overlap.
//!
//! In a table that outgrows the caches an operation waits for memory: for its bucket, and then for
//! a cell. The processor looks ahead by one or two operations only. Batches, resizes and the wheel
//! know their next operations, and ask for those cache lines early. The values read here may be
//! stale: they only select the lines to fetch.
//!
//! Lines are prefetched in short loops of their own. A prefetch that misses the TLB holds up the
//! instructions behind it, and only those that follow each other closely have their page walks
//! together.

use super::array::Array;
use super::layout::Layout;
use super::local::TableLocal;
use super::{ChainHead, Handle, Table};
use crate::sync::Arc;

/// Operations that have their memory fetched together: more than a core has under way at once, few
/// enough that the lines are still there when their turn comes.
pub(crate) const CHUNK: usize = 32;

/// A table of fewer buckets stays in a core's own cache, and its cells too.
const LARGE: usize = 1 << 15;

impl TableLocal {
    /// Whether the table, as this thread knows it, is so large that fetching ahead pays.
    #[inline]
    pub(crate) fn is_large(&self) -> bool {
        self.array.len() >= LARGE
    }
}

impl<L: Layout> Table<L> {
    /// The buckets of these hashes and the first cells that grants will read. At most a [`CHUNK`].
    pub(crate) fn fetch_buckets(&self, local: &TableLocal, hashes: &[u64]) {
        for hash in hashes {
            local.array.bucket(*hash).prefetch();
        }
        self.fetch_chains(hashes.iter().map(|&hash| {
            let head = local.array.bucket(hash).load::<L>().head();
            (head, !head.rules_out(hash))
        }));
    }

    /// The cells and the buckets of these leases, for releases. At most a [`CHUNK`].
    pub(crate) fn fetch_leases(&self, local: &TableLocal, handles: impl Iterator<Item = Handle>) {
        for handle in handles {
            local.array.bucket(handle.hash()).prefetch();
            self.cell(handle.cell()).prefetch();
        }
    }

    /// The chains of a [`CHUNK`] of buckets from that one on, which are about to move.
    #[inline(never)]
    pub(super) fn fetch_for_move(&self, array: &Array, index: usize) {
        if array.len() >= LARGE {
            self.fetch_chains((index..index + CHUNK).map(|index| {
                let word = array.at(index).load::<L>();
                (word.head(), word.is_normal())
            }));
        }
    }

    /// The first two cells of those chains that are wanted. At most a [`CHUNK`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn fetch_chains(&self, chains: impl Iterator<Item = (ChainHead, bool)>) {
        // Picked without a branch, which the processor would mispredict.
        let mut first = [0; CHUNK];
        let mut firsts = 0;
        let mut long = [0; CHUNK];
        let mut longs = 0;
        for (head, wanted) in chains {
            let wanted = wanted & (head.cell() != 0);
            first[firsts % CHUNK] = head.cell();
            firsts += usize::from(wanted);
            long[longs % CHUNK] = head.cell();
            longs += usize::from(wanted & !head.is_alone());
        }
        for cell in first.iter().take(firsts) {
            self.cell(*cell).prefetch();
        }
        for cell in long.iter().take(longs) {
            self.cell(self.cell(*cell).next()).prefetch();
        }
    }

    /// For a turn of the wheel by that thread.
    pub(crate) fn turned_by(&self, local: &TableLocal) -> Turned<'_, L> {
        Turned {
            table: self,
            array: local.is_large().then(|| Arc::clone(&local.array)),
        }
    }
}

/// The table, for one turn of the wheel.
#[derive(Debug)]
pub(crate) struct Turned<'t, L: Layout> {
    pub(crate) table: &'t Table<L>,
    /// The newest array that the thread knew when the turn began, if it is a large one.
    array: Option<Arc<Array>>,
}

impl<L: Layout> Turned<'_, L> {
    pub(crate) fn is_large(&self) -> bool {
        self.array.is_some()
    }

    /// Fetches the buckets of these cells, and the other cells there. At most a [`CHUNK`].
    pub(crate) fn fetch(&self, cells: &[u32]) {
        debug_assert!(cells.len() <= CHUNK, "cells are fetched in chunks");
        let Some(array) = &self.array else {
            return;
        };
        let table = self.table;
        let mut buckets = [array.at(0); CHUNK];
        for (bucket, cell) in buckets.iter_mut().zip(cells) {
            *bucket = array.bucket(table.hash(table.cell(*cell).key()));
        }
        for bucket in buckets {
            bucket.prefetch();
        }
        let heads = buckets.iter().map(|bucket| bucket.load::<L>().head());
        table.fetch_chains(
            heads
                .zip(cells)
                .map(|(head, cell)| (head, (head.cell() != *cell) | !head.has_hint())),
        );
    }
}
