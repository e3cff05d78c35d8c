//! The bucket word: `[version : 32 | head : 32]`, with the [`ChainHead`]
//! `[fingerprint : 4 | flag : 3 | first cell : 25]`.
//!
//! A bucket without cells has 0 for the first one. A bucket of a cache line, with room for one
//! lease, would save a cache miss. But it takes more memory, and the protocol uses up most of that
//! gain.
//!
//! | flag | meaning | next flag |
//! |---|---|---|
//! | `UNINIT` (the word is 0) | its leases are still in the parent array | `NORMAL` |
//! | `NORMAL` | the chain holds the leases of this bucket | `REBUILD`, `FROZEN` |
//! | `REBUILD` | being copied in place, without dead cells (rule `rebuild`) | `NORMAL`, `FROZEN` |
//! | `FROZEN` | being copied to the child array (rules `freeze` and `copy`) | `DONE` |
//! | `DONE` | the children are published; the chain is being freed, or was | none |
//!
//! # Rule `hints`
//!
//! In a large table each cell is a cache miss. So `NORMAL` has two more forms, which describe the
//! chain. Without one of them, every operation walks the chain.
//!
//! - `CLEAR`: no cell behind the first is a mark of the first one's key. So the end of the first
//!   lease reads no other cell.
//! - `ALONE`: no cell is behind the first, whose key has this fingerprint. So, in addition, a grant
//!   of a key with another fingerprint reads no cell.
//!
//! The CAS that links a cell publishes its hint, so hints need no ordering of their own. They stay
//! true, because key and link of a linked cell never change, and new cells come in front. (A
//! session's lease may become a mark in place, but its key has no other lease.) The link of a new
//! cell saves the previous head, and its end puts that head back.
//!
//! Such an end would leave dead cells behind it linked, with no operation to free them. So a thread
//! that leaves a dead cell in a chain takes `CLEAR` off the word by a CAS, and links never keep
//! `CLEAR`. If that CAS comes first, the CAS of the end fails, and the end walks. If the end comes
//! first, the killing thread reloads the word, and may find its cell in front. Races with a kill
//! are tolerated: a thread that has seen the cell live may bring it to the front, or publish
//! `CLEAR` over it, after it is dead. That cell stays until a grant reads it in front, or the
//! bucket is copied. Such cells can't pile up: a grant passes only one cell unread.
//!
//! A word never repeats within its array (no ABA problem). The version rises at each grant, mark,
//! rebuild and copy. In between, the first cell only moves down one chain, or loses its hint.

use std::marker::PhantomData;

use super::layout::Layout;

const FLAG_SHIFT: u32 = 25;
const CELL: u32 = (1 << FLAG_SHIFT) - 1;
const FLAG: u32 = 7 << FLAG_SHIFT;
/// These bits of the key's hash, where the hash has them. They choose no bucket: no array is that
/// large.
const FINGERPRINT: u32 = !(FLAG | CELL);

pub(crate) const UNINIT: u32 = 0;
pub(crate) const REBUILD: u32 = 1 << FLAG_SHIFT;
pub(crate) const FROZEN: u32 = 2 << FLAG_SHIFT;
pub(crate) const DONE: u32 = 3 << FLAG_SHIFT;
/// This bit is set in all three forms.
pub(crate) const NORMAL: u32 = 4 << FLAG_SHIFT;
const CLEAR: u32 = 5 << FLAG_SHIFT;
const ALONE: u32 = 6 << FLAG_SHIFT;

/// The beginning of a chain: the lower half of a bucket's word, of a cell's link, and of a handle's
/// `location`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChainHead(pub(super) u32);

impl ChainHead {
    /// No cell. There is no other `NORMAL` head without one.
    pub(crate) const EMPTY: Self = Self::plain(0);

    /// Without a hint, which is always right.
    #[inline]
    pub(crate) const fn plain(cell: u32) -> Self {
        Self(NORMAL | cell)
    }

    /// A cell for a key with that hash, in front of the chain `behind`. That chain has no mark of
    /// the key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn over(behind: Self, cell: u32, hash: u64) -> Self {
        debug_assert!(cell != 0 && cell <= CELL);
        let hint = std::hint::select_unpredictable(behind == Self::EMPTY, ALONE, CLEAR);
        Self((hash as u32 & FINGERPRINT) + hint + cell)
    }

    #[inline]
    pub(crate) fn cell(self) -> u32 {
        self.0 & CELL
    }

    #[inline]
    pub(crate) fn is_alone(self) -> bool {
        self.0 & FLAG == ALONE
    }

    #[inline]
    pub(crate) fn is_clear(self) -> bool {
        self.0 & FLAG == CLEAR
    }

    /// Whether it is `CLEAR` or `ALONE`.
    #[inline]
    pub(crate) fn has_hint(self) -> bool {
        self.0 & FLAG > NORMAL
    }

    /// This `NORMAL` head without the hint `CLEAR`.
    #[inline]
    pub(crate) fn without_clear(self) -> Self {
        Self(self.0 & !(CLEAR ^ NORMAL))
    }

    /// Whether it is `NORMAL`, and the first cell is likely to be of the key with that hash.
    #[inline]
    pub(crate) fn suggests(self, hash: u64) -> bool {
        (self.0 ^ (hash as u32 | NORMAL)) & (FINGERPRINT | NORMAL) == 0
    }

    /// Whether the chain is one cell, and certainly not of the key with that hash.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn rules_out(self, hash: u64) -> bool {
        // With the flag on top, and the fingerprint at the bottom: the flags are equal, and the
        // fingerprints differ.
        let differences = (self.0 ^ (hash as u32 & FINGERPRINT | ALONE)) & (FINGERPRINT | FLAG);
        let bits = FINGERPRINT.count_ones();
        differences.rotate_left(bits).wrapping_sub(1) < (1 << bits) - 1
    }

    /// Whether the chain is empty, or [rules out](Self::rules_out) the key with that hash.
    /// Branch-free.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn lacks(self, hash: u64) -> bool {
        // An empty chain counts as one cell with the opposite fingerprint. If the compiler saw the
        // answer for it, it would make a branch.
        let opposite = Self(!(hash as u32) & FINGERPRINT | ALONE);
        std::hint::select_unpredictable(self == Self::EMPTY, opposite, self).rules_out(hash)
    }
}

/// One value of a bucket's word.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BucketWord<L: Layout>(pub(crate) u64, PhantomData<L>);

impl<L: Layout> PartialEq for BucketWord<L> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<L: Layout> BucketWord<L> {
    pub(crate) const UNINIT: Self = Self(0, PhantomData);

    #[inline]
    pub(crate) fn new(version: u64, head: ChainHead) -> Self {
        const { assert!(L::VERSION_BITS <= u32::BITS && L::CELL_BITS <= FLAG_SHIFT) };
        debug_assert!(version < 1 << L::VERSION_BITS, "a version wrapped");
        Self::from_raw(version << u32::BITS | u64::from(head.0))
    }

    #[inline]
    pub(crate) fn from_raw(raw: u64) -> Self {
        Self(raw, PhantomData)
    }

    #[inline]
    pub(crate) fn version(self) -> u64 {
        self.0 >> u32::BITS
    }

    #[inline]
    pub(crate) fn head(self) -> ChainHead {
        ChainHead(self.0 as u32)
    }

    #[inline]
    pub(crate) fn cell(self) -> u32 {
        self.head().cell()
    }

    /// `NORMAL` for all of its forms.
    #[inline]
    pub(crate) fn flag(self) -> u32 {
        (self.head().0 & FLAG).min(NORMAL)
    }

    #[inline]
    pub(crate) fn is_normal(self) -> bool {
        self.head().0 & NORMAL != 0
    }

    /// `NORMAL`, and without a cell: a grant needs no walk.
    #[inline]
    pub(crate) fn is_empty(self) -> bool {
        self.head() == ChainHead::EMPTY
    }

    #[inline]
    pub(crate) fn with_flag(self, flag: u32) -> Self {
        Self::from_raw(self.0 & !u64::from(FLAG) | u64::from(flag))
    }

    #[inline]
    pub(crate) fn with_head(self, head: ChainHead) -> Self {
        Self::new(self.version(), head)
    }
}
