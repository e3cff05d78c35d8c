//! The slab: cells at addresses that never change, in chunks that double.
//!
//! The first chunk holds the lowest cells. Beyond it, chunk `k` holds those whose index has `k`
//! for its highest bit. The allocator returns large blocks as zero pages that the system makes
//! when they are written: so a chunk costs only its used pages. Cells start at cache lines because
//! the chunk is cut there. Asking the allocator for that alignment would make it write the zeros.
//! Only the first chunk does ask: it is small, and most programs need no other.
//!
//! # Why no cell is given back
//!
//! After ten million leases at once, 610 MiB of free cells stay. To drop chunks, or to give their
//! pages back to the system while the addresses stay, no thread may use a free cell. But threads
//! do:
//!
//! - *Reads.* Walks, and the copies of a resize, follow `next` out of a chain that has changed.
//!   Handles lead to the cell of a lease that is over. A pop from the stack of free cells reads the
//!   batch below one that another thread has popped. All of these find out afterwards, by a word or
//!   a tag that has changed. In a dropped chunk they would read freed memory. In a page that was
//!   given back they would read zeros: a dead cell at the end of its chain, which is as harmless as
//!   the stale values today.
//! - *The wheel.* A thread that registers a lease late writes to its cell, by CAS, in whatever life
//!   that is by then. A free cell stays on its list of the wheel until its tick, at most 35
//!   minutes. If its page were given back, the rest of that list would be lost: leases that would
//!   not expire in time.
//! - *A CAS on a state* that was loaded long ago fails because the cell has had other lives. A page
//!   of zeros has had none: the same life, and within a tick the same deadline, would come back
//!   after one grant instead of 2^23, and a late renewal would change another lease.
//!
//! So before a page goes, no thread may be in the middle of an operation. The cheapest known way to
//! make sure is an asymmetric barrier. Each thread says by ordinary stores that an operation begins
//! and ends. The other side makes a barrier run on all processors (`membarrier(2)`, 0.5 to 6 µs),
//! then waits for all operations that have begun. The ordinary stores alone cost 8 instructions for
//! a grant and release; and a renewal through its guard, which uses no word of its thread today,
//! would need them too.
//!
//! Then there would have to be pages without a cell that is leased, in a thread's list, in the
//! table's stack or in the wheel. But free cells are in the order of their last use, all over the
//! slab, and one lease keeps a page of 64 cells. And both ways of giving memory back are `unsafe`,
//! of which this crate has none. That is too much for memory that becomes free only after a spike,
//! and is needed again at the next.

use std::array;
use std::sync::OnceLock;

use super::cell::{CELL_WORDS, Cell};
use super::layout::Layout;
use crate::sync::cold_drop::ColdDrop;
use crate::sync::hint::unlikely;
use crate::sync::{AtomicU32, AtomicU64, MODELLED, Ordering, zeroed_words};

/// A scan prefetches this many cells ahead.
const AHEAD: usize = 48;
const CACHE_LINE: usize = 64;
const MAX_CHUNKS: usize = 32;

/// Cells in the first chunk, a power of two.
const FIRST: usize = if MODELLED { 8 } else { 1 << 10 };

/// Fresh cells that a thread takes at once.
pub(super) const FRESH: u32 = if MODELLED { 4 } else { 16 };

/// One cell of the first chunk.
#[derive(Debug)]
#[repr(align(64))]
struct CellLine([AtomicU64; CELL_WORDS]);

#[derive(Debug)]
struct SlabChunk {
    words: Box<[AtomicU64]>,
    /// The index in `words` that cell 0 would have. It wraps.
    origin: u32,
}

/// All cells of a table.
#[derive(Debug)]
pub(crate) struct Slab<L: Layout> {
    first: Box<[CellLine]>,
    /// By [`chunk_of`]. The entries for the first chunk stay empty.
    chunks: ColdDrop<[OnceLock<SlabChunk>; MAX_CHUNKS]>,
    /// The next index that was never used. Index 0 is the null cell.
    fresh: AtomicU32,
    layout: std::marker::PhantomData<L>,
}

impl SlabChunk {
    /// The chunk of that many cells, which is also the index of its first one.
    fn new(cells: usize) -> Option<Self> {
        debug_assert!(cells.is_power_of_two() && cells >= FIRST, "chunks double");
        let words = zeroed_words((cells + 1) * CELL_WORDS)?;
        let misaligned = words.as_ptr().addr() % CACHE_LINE;
        let skew = (CACHE_LINE - misaligned) % CACHE_LINE / size_of::<u64>();
        let origin = skew.wrapping_sub(cells * CELL_WORDS) as u32;
        Some(Self { words, origin })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn cell(&self, index: u32) -> Option<Cell<'_>> {
        // In 32 bits, so that the end of the range can't overflow: one comparison checks the
        // bounds.
        let start = self.origin.wrapping_add(index * CELL_WORDS as u32) as usize;
        self.words
            .get(start..start + CELL_WORDS)?
            .first_chunk()
            .map(Cell)
    }
}

/// The index of a cell's chunk: one for each highest bit that an index may have.
///
/// Not by `ilog2`. On x86-64 that is a `bsr` that waits for the old value of its result's register.
/// If that came from the bucket, the next operation can't begin its cache miss during this one's,
/// and grants in a large table take twice as long. For `leading_zeros`, which accepts 0, the
/// compiler sets that register first.
#[cfg_attr(not(debug_assertions), inline(always))]
fn chunk_of(index: u32) -> usize {
    (index.leading_zeros() ^ (u32::BITS - 1)) as usize % MAX_CHUNKS
}

fn first_chunk(cells: usize) -> Option<Box<[CellLine]>> {
    let mut lines = vec![];
    lines.try_reserve_exact(cells).ok()?;
    lines.resize_with(cells, || CellLine(array::from_fn(|_| AtomicU64::new(0))));
    Some(lines.into_boxed_slice())
}

impl<L: Layout> Slab<L> {
    /// `None` if the allocation fails.
    pub(crate) fn new() -> Option<Self> {
        Some(Self {
            first: first_chunk(FIRST)?,
            chunks: ColdDrop::default(),
            fresh: AtomicU32::new(1),
            layout: std::marker::PhantomData,
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn cell(&self, index: u32) -> Cell<'_> {
        self.get(index)
            .expect("a cell's index is handed out after its chunk is in place")
    }

    /// `None` if no chunk has that index.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn get(&self, index: u32) -> Option<Cell<'_>> {
        if let Some(line) = self.first.get(index as usize) {
            return Some(Cell(&line.0));
        }
        // Programs with few leases never come here.
        unlikely();
        self.chunks[chunk_of(index)].get()?.cell(index)
    }

    /// Up to `count` cells that were never used, as a range. Empty if the table is full or memory
    /// can't be had.
    pub(crate) fn take_fresh(&self, count: u32) -> std::ops::Range<u32> {
        // An ordinary fetch_add would run past the end when many callers find the table full.
        let mut first = self.fresh.load(Ordering::Relaxed);
        loop {
            let end = first.saturating_add(count).min(L::CELLS);
            if end <= first || !self.ensure(end - 1) {
                return 0..0;
            }
            // Publishes: the range is this thread's. If another thread takes one first, this fails,
            // and the next round starts behind it. Relaxed, without a partner: the `OnceLock` of a
            // chunk publishes its memory.
            match self
                .fresh
                .compare_exchange_weak(first, end, Ordering::Relaxed, Ordering::Relaxed)
            {
                Ok(_) => return first..end,
                Err(now) => first = now,
            }
        }
    }

    /// Makes sure of the chunks up to the one of `index` (a batch spans at most two).
    pub(super) fn ensure(&self, index: u32) -> bool {
        let last = index.ilog2();
        for level in [last.saturating_sub(1), last] {
            let slot = &self.chunks[chunk_of(1 << level)];
            if 1 << level < self.first.len() || slot.get().is_some() {
                continue;
            }
            let Some(chunk) = SlabChunk::new(1 << level) else {
                return false;
            };
            // Publishes the chunk; the partner is `OnceLock::get`. If another thread has been
            // faster, its chunk stays, and this one, still untouched, is dropped.
            let _ = slot.set(chunk);
        }
        true
    }

    /// Cells that were ever used.
    pub(crate) fn used(&self) -> u32 {
        self.fresh.load(Ordering::Relaxed)
    }

    /// Calls `visit` on all cells that were ever used, with their indices, in memory order.
    #[inline]
    pub(super) fn for_each(&self, mut visit: impl FnMut(u32, Cell<'_>)) {
        let used = self.used() as usize;
        for (at, line) in (0..).zip(&*self.first).take(used).skip(1) {
            visit(at, Cell(&line.0));
        }
        for first in (self.first.len().ilog2()..L::CELL_BITS).map(|level| 1_u32 << level) {
            let Some(chunk) = self.chunks[chunk_of(first)].get() else {
                continue;
            };
            let start = chunk.origin.wrapping_add(first * CELL_WORDS as u32) as usize;
            let (cells, _) = chunk.words[start..].as_chunks();
            let count = used.saturating_sub(first as usize).min(first as usize);
            for (at, cell) in cells.iter().enumerate().take(count) {
                if let Some(ahead) = cells.get(at + AHEAD) {
                    Cell(ahead).prefetch();
                }
                visit(first + at as u32, Cell(cell));
            }
        }
    }
}
