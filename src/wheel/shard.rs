//! One shard: the slots, the early stack, and the words that say when an advance has to come for
//! them.
//!
//! - Any thread may push a cell whose link it owns, flag a slot, and lower `early_due`.
//! - Only the thread that advances stores the position, takes lists and flags, and resets
//!   `early_due`.
//! - A registrar may push on a slot that has just been passed. That race is tolerated: it loads the
//!   position again afterwards, and flags the slot.

use std::array;

use scopeguard::{ScopeGuard, guard};

use super::word::{EARLY_BITS, WheelWord};
use super::{BLOCK_BITS, Cells};
use crate::sync::failpoint::failpoint;
use crate::sync::{AtomicU32, AtomicU64, MODELLED, Ordering, fence, fence_after_rmw, zeroed_array};

/// A range of one level is `2^LEVEL_BITS` ranges of the level below. Models make do with few.
const LEVEL_BITS: u32 = if MODELLED { 1 } else { 7 };
pub(super) const LEVELS: usize = if MODELLED { 2 } else { 3 };
/// The ticks of the range of the last level.
const LAST_SHIFT: u32 = LEVEL_BITS * (LEVELS as u32 - 1);
/// The last level has `2^LAST_BITS` slots.
const LAST_BITS: u32 = if MODELLED { 2 } else { 7 };
/// Each level before has twice as many as the ranges of it that make one of the next level: so the
/// cells of the *next* range of that level have a slot here already.
const SLOTS: usize = 2 << LEVEL_BITS;
const ALL_SLOTS: usize = (LEVELS - 1) * SLOTS + (1 << LAST_BITS);
const FLAG_WORDS: usize = ALL_SLOTS.div_ceil(64);

/// The lists of a slot. The number of a cell selects its list. The cache misses of several lists
/// overlap.
pub(super) const LISTS_PER_SLOT: usize = if MODELLED { 1 } else { 8 };

/// The lists of a slot: of each 0, or the number of its first cell + 1.
pub(super) type Lists = [u32; LISTS_PER_SLOT];

/// The heads of those lists, on one cache line.
#[derive(Debug)]
#[repr(align(32))]
pub(super) struct Heads(pub(super) [AtomicU32; LISTS_PER_SLOT]);

/// Lists without a cell.
pub(super) const EMPTY: Lists = [0; LISTS_PER_SLOT];

/// The horizon is less than `2^HORIZON_BITS` ticks away, and no nearer than a range of the last
/// level less.
pub(super) const HORIZON_BITS: u32 = LAST_SHIFT + LAST_BITS;
const _: () = assert!(HORIZON_BITS <= EARLY_BITS);

/// The level of a slot.
pub(super) fn level(slot: usize) -> usize {
    (slot / SLOTS).min(LEVELS - 1)
}

/// Where a cell goes, and the tick at which the advance takes it out of there.
#[derive(Clone, Copy, Debug)]
pub(super) struct WheelDestination {
    pub(super) slot: usize,
    pub(super) visit: u64,
}

/// How many slots a level has.
pub(super) fn slots(level: usize) -> u64 {
    if level + 1 == LEVELS {
        1 << LAST_BITS
    } else {
        SLOTS as u64
    }
}

/// The range of a level that a tick is in.
pub(super) fn range(level: usize, tick: u64) -> u64 {
    tick >> (LEVEL_BITS * level as u32)
}

/// The first tick of a range.
pub(super) fn start(level: usize, range: u64) -> u64 {
    range << (LEVEL_BITS * level as u32)
}

/// The slot of a range.
pub(super) fn slot(level: usize, range: u64) -> usize {
    level * SLOTS + (range % slots(level)) as usize
}

/// How many ranges before its own the cells of a slot are taken out: those that have to go to a
/// lower level need time.
pub(super) fn ahead(level: usize) -> u64 {
    u64::from(level > 0)
}

/// The tick at which the cells of a range are taken out of their slot.
fn visit(level: usize, range: u64) -> u64 {
    start(level, range - ahead(level))
}

/// The last tick that has a slot as seen from `position`: beyond it, a range would share its slot
/// with the one that is being turned through.
pub(super) fn horizon(position: u64) -> u64 {
    let last = (position >> LAST_SHIFT) + (1 << LAST_BITS) - 1;
    last << LAST_SHIFT | ((1 << LAST_SHIFT) - 1)
}

/// `tick`, or a tick before it that has a slot.
///
/// Cells beyond the horizon are spread over the far half of it by their number: visited all
/// together, they would come back all together for ever, and delay what is due in that tick.
#[inline]
pub(super) fn clamp(tick: u64, position: u64, cell: u32) -> u64 {
    let horizon = horizon(position);
    if tick <= horizon {
        return tick;
    }
    // Fibonacci hashing: neighbours land far apart.
    let spread = cell.wrapping_mul(0x9E37_79B9) >> (u32::BITS - (HORIZON_BITS - 1));
    horizon - u64::from(spread)
}

/// Whether that level has a slot for `tick`, as seen from `position`.
#[inline]
fn reaches(level: usize, tick: u64, position: u64) -> bool {
    range(level, tick).saturating_sub(range(level, position)) < slots(level)
}

/// The lowest level that reaches as far as `tick`.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn locate(tick: u64, position: u64) -> WheelDestination {
    debug_assert!(
        tick <= horizon(position),
        "{tick} has no slot at {position}"
    );
    let level = (0..LEVELS)
        .find(|&level| reaches(level, tick, position))
        .unwrap_or(LEVELS - 1);
    let range = range(level, tick);
    WheelDestination {
        slot: slot(level, range),
        visit: visit(level, range),
    }
}

/// The halves of a cell's link word: the next cell of its slot, and of the early stack.
#[derive(Clone, Copy)]
pub(super) enum WheelLink {
    Slot,
    Early,
}

impl WheelLink {
    fn shift(self) -> u32 {
        match self {
            Self::Slot => 0,
            Self::Early => u32::BITS,
        }
    }

    /// The head that `cell` points at with this link. Only for the thread that has taken the list.
    pub(super) fn next(self, cells: &impl Cells, cell: u32) -> u32 {
        self.next_in(cells.wheel_next(cell))
    }

    /// The head that a cell with these `links` points at with this link.
    pub(super) fn next_in(self, links: &AtomicU64) -> u32 {
        // Relaxed: the swap that took the list acquired what its pushes released.
        (links.load(Ordering::Relaxed) >> self.shift()) as u32
    }

    /// Pushes `cell`. Its link of this kind belongs to the caller.
    ///
    /// Lists are only pushed to, and taken whole. So a head that is seen twice is as good as one
    /// that has never changed: there is no ABA problem.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn push(self, head: &AtomicU32, cells: &impl Cells, cell: u32) {
        debug_assert!(cell < u32::MAX, "cell numbers end before u32::MAX");
        let next = cells.wheel_next(cell);
        let mask = !(u64::from(u32::MAX) << self.shift());
        let mut first = head.load(Ordering::Relaxed);
        loop {
            let link = u64::from(first) << self.shift();
            // Sets this half of the links. Races with a push that sets the other half: the loser
            // tries again, so both take effect. Relaxed: the CAS below publishes the link.
            next.try_update(Ordering::Relaxed, Ordering::Relaxed, |word| {
                Some(word & mask | link)
            })
            .expect("the update is unconditional");
            // Publishes: the cell is on the list. If another push or a take comes first, this
            // fails, and the cell is linked to the new head. Partners: the swaps in
            // `WheelShard::take` and `WheelTurn::take_early`, which then see the link and the
            // registration word.
            match head.compare_exchange_weak(first, cell + 1, Ordering::Release, Ordering::Relaxed)
            {
                Ok(_) => return,
                Err(now) => first = now,
            }
        }
    }
}

/// See the head of `wheel.rs`.
#[derive(Debug)]
pub(super) struct WheelShard {
    /// The tick that the wheel has been turned to; stored by the advance alone, only ever forward.
    pub(super) position: AtomicU64,
    /// The least tick for which the early stack or the advance's `Early` may hold an entry, or at
    /// which the advance wants to go on moving cells.
    pub(super) early_due: AtomicU64,
    /// Head of the stack of cells that are wanted before their linked tick.
    pub(super) early: AtomicU32,
    /// One bit for each slot that must be taken at the next advance, whatever its tick is.
    pub(super) overdue: [AtomicU64; FLAG_WORDS],
    /// Heads of the slots' lists, level by level.
    pub(super) slots: [Heads; ALL_SLOTS],
    /// The bits of a cell's number that don't select its list.
    list_shift: u32,
}

impl WheelShard {
    /// A shard that gets one of `2^shift` blocks of cells.
    pub(super) fn new(shift: u32) -> Self {
        Self {
            position: AtomicU64::new(0),
            early_due: AtomicU64::new(u64::MAX),
            early: AtomicU32::new(0),
            overdue: array::from_fn(|_| AtomicU64::new(0)),
            slots: array::from_fn(|_| Heads(zeroed_array())),
            // Two blocks that are neighbours here share a list: the processor fetches them ahead by
            // itself.
            list_shift: BLOCK_BITS + shift + 1,
        }
    }

    /// Pushes a cell that the caller has just registered at `tick` on its slot. Returns the tick at
    /// which an advance has to come for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn link(&self, cells: &impl Cells, cell: u32, tick: u64) -> u64 {
        let destination = locate(tick, self.position.load(Ordering::Acquire));
        // The cell's word says that it is linked, so no other thread will link it. If a panic comes
        // now, the guard does.
        let unlinked = guard(self, |shard| {
            shard.push(destination.slot, cells, cell);
            shard.flag(destination.slot);
        });
        failpoint!("wheel/registering");
        ScopeGuard::into_inner(unlinked);
        self.push(destination.slot, cells, cell);
        // Partner: the fence between the position and the slots in `WheelTurn::run`. If ours comes
        // first, that advance finds the cell in its slot. If the advance's does, we read its
        // position. Then the slot may have been taken before the cell was in it, so we flag it.
        fence_after_rmw();
        let position = self.position.load(Ordering::Relaxed);
        if destination.visit <= position {
            self.flag(destination.slot);
            // The fence before the registrar's load of `sleep_until` came too early for this.
            fence(Ordering::SeqCst);
            return 0;
        }
        destination.visit
    }

    /// Makes the next advance take `slot`, and the cells from it that are still to be moved.
    pub(super) fn flag(&self, slot: usize) {
        // Publishes: the slot has a cell that may have missed its turn. Races with the swap in
        // `WheelTurn::take_overdue`, its partner. If this comes first, that turn finds the cells
        // that were pushed before. If not, the flag stays for the next.
        self.overdue[slot / 64].fetch_or(1 << (slot % 64), Ordering::Release);
    }

    /// Records that a linked cell is wanted before the tick of its slot, as its word says by now.
    /// `push` if the caller has set the flag `queued`: then the cell goes on the early stack.
    /// Returns the tick of the visit.
    pub(super) fn register_early(
        &self,
        cells: &impl Cells,
        cell: u32,
        mut tick: u64,
        push: bool,
    ) -> u64 {
        if push {
            WheelLink::Early.push(&self.early, cells, cell);
            // Between setting `queued` and our push, another registrar may have wanted the cell
            // even earlier. It relied on our push, and only lowered `early_due`, which an advance
            // may have reset since. But that advance took the stack after the reset, and our push
            // has read the head that it left. So with this fence we see the word with the earlier
            // tick.
            fence(Ordering::Acquire);
            let word = WheelWord(cells.wheel(cell).load(Ordering::Acquire));
            tick = tick.min(word.first_visit());
        }
        // Publishes the tick; of several registrars the earliest counts. Races with the reset in
        // `WheelTurn::take_early`, its partner. If this comes first, that turn takes the stack with
        // our push in it. If not, the tick stays.
        self.early_due.fetch_min(tick, Ordering::AcqRel);
        // Partner: the fence in `Wheel::prepare_sleep`.
        fence(Ordering::SeqCst);
        tick
    }

    /// Makes the next advance take all slots: a panic has stopped one that had stored the position,
    /// but had not taken all slots up to it.
    #[cold]
    pub(super) fn flag_all(&self) {
        for slot in 0..ALL_SLOTS {
            self.flag(slot);
        }
    }

    /// Pushes a cell on its list of a slot. The cell's link belongs to the caller.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn push(&self, slot: usize, cells: &impl Cells, cell: u32) {
        let head = &self.slots[slot].0[self.list_index(cell)];
        WheelLink::Slot.push(head, cells, cell);
    }

    /// Which list of its slot a cell is on.
    pub(super) fn list_index(&self, cell: u32) -> usize {
        (cell >> self.list_shift) as usize % LISTS_PER_SLOT
    }

    /// Takes the lists of a slot.
    pub(super) fn take(&self, slot: usize) -> Lists {
        self.slots[slot].0.each_ref().map(|head| {
            if head.load(Ordering::Relaxed) == 0 {
                return 0;
            }
            // Takes the whole list. A push that comes first is in it. A later one starts a new
            // list, and `link` flags the slot if it has been passed. Partner: the CAS in
            // `WheelLink::push`; all pushes form one release sequence.
            head.swap(0, Ordering::Acquire)
        })
    }

    fn is_occupied(&self, slot: usize) -> bool {
        let mut heads = self.slots[slot].0.iter();
        heads.any(|head| head.load(Ordering::Relaxed) != 0)
    }

    /// Whether an advance that stands still would find work.
    pub(super) fn has_overdue(&self) -> bool {
        self.overdue
            .iter()
            .any(|flags| flags.load(Ordering::Relaxed) != 0)
    }

    /// The first tick at which an advance has something to do here, `u64::MAX` if there is none.
    pub(super) fn next_due(&self) -> u64 {
        let position = self.position.load(Ordering::Acquire);
        if self.has_overdue() {
            return position;
        }
        let mut due = self.early_due.load(Ordering::Relaxed);
        for level in 0..LEVELS {
            let first = range(level, position) + 1 + ahead(level);
            for range in first..first + slots(level) {
                if visit(level, range) >= due {
                    break;
                }
                if self.is_occupied(slot(level, range)) {
                    due = visit(level, range);
                    break;
                }
            }
        }
        due
    }
}
