//! How wide each field of the two words is, and why that is wide enough (rule `overflow`).
//!
//! - **Version, 32 bits.** It rises with each grant of a bucket: at 30 ns a grant, the busiest
//!   bucket overflows in two minutes. It never wraps. A grant that would pass
//!   [`Layout::VERSION_SOFT`] first *rebases* the table: it copies the array to one with a higher
//!   token base, where the version starts again near zero. The top 16th is headroom for the copies
//!   and rebuilds meanwhile, which raise a version by one each.
//! - **Cell, 25 bits.** 33,554,432 cells. Half of them may hold leases ([`Layout::MAX_LEASES`]).
//!   The rest is for the copies of a resize, dead cells not yet skipped, and per-thread free lists.
//! - **Life, 23 bits.** It rises with each reuse of a cell, and wraps after 8,388,608. A stale CAS
//!   on a state succeeds only if the whole word repeats. That takes a multiple of 2^23 reuses of
//!   this one cell (at least a quarter of a second of nothing else) while a thread sleeps between a
//!   load and a CAS, *and* the same deadline to the tick, although time moves on. (If the clock
//!   stands still, or a tick is minutes, only the count of reuses protects. Plain locks vary their
//!   deadlines instead: `locks/table.rs`.) A stale handle is also checked by key and token, and the
//!   tokens of one key never repeat; or, in a release by the word of the grant, by that word.
//! - **Deadline, 36 bits.** Ticks since the start of the cell's *era*. Eras are 2^35 ticks (397
//!   days of 1 ms). A grant takes the era of its own deadline, so any TTL fits, and so do renewals
//!   up to a whole era later. A renewal beyond that first rebuilds the bucket: the copies take
//!   later eras. A TTL is at most one era, so the next try fits.
//!
//! Tokens are `base + version` and end at `i64::MAX`: at one rebase every two minutes, after 8,000
//! years.
//!
//! The tests run the same code with narrow fields, to reach every wrap within seconds.

/// The widths of the fields of the bucket word and the cell's state word.
pub(crate) trait Layout: Copy + Send + Sync + std::fmt::Debug + 'static {
    /// Bits of a bucket's version.
    const VERSION_BITS: u32;
    /// Bits of a cell index.
    const CELL_BITS: u32;
    /// Bits of a cell's life.
    const LIFE_BITS: u32;
    /// Bits of a deadline's offset into its era.
    const DEADLINE_BITS: u32;

    /// The last version that a grant may make.
    const VERSION_SOFT: u64 = (1 << Self::VERSION_BITS) / 16 * 15;
    /// The number of cells, the null index 0 included.
    const CELLS: u32 = 1 << Self::CELL_BITS;
    /// The most leases that may be held at once.
    const MAX_LEASES: usize = Self::CELLS as usize / 2;
    /// Ticks in an era, as a power of two.
    const ERA_SHIFT: u32 = Self::DEADLINE_BITS - 1;
    /// The longest TTL in ticks.
    const MAX_TTL: u64 = (1 << Self::ERA_SHIFT) - 1;
}

/// The layout of every manager outside of tests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wide;

impl Layout for Wide {
    const VERSION_BITS: u32 = 32;
    const CELL_BITS: u32 = 25;
    const LIFE_BITS: u32 = 23;
    const DEADLINE_BITS: u32 = 36;
}

/// Wraps soon: versions after 240 grants, eras after 512 ticks.
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Narrow;

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
impl Layout for Narrow {
    const VERSION_BITS: u32 = 8;
    const CELL_BITS: u32 = 16;
    const LIFE_BITS: u32 = 12;
    const DEADLINE_BITS: u32 = 10;
}
