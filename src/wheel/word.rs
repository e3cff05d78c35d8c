//! The registration word of a cell: `[linked tick + 1 : 42 | queued : 1 | early delta : 21]`.
//!
//! A *linked* cell is on the list of a slot. Ticks count from the wheel's start.
//!
//! | tick + 1 | queued | delta | meaning |
//! |---|---|---|---|
//! | 0 | 0 | 0 | not registered |
//! | 0 | 1 | 0 | not registered; still on the early stack, where the advance will skip it |
//! | t + 1 | 0 | 0 | linked: visited when the wheel reaches `t` |
//! | t + 1 | 1 | 0 | the same; on the early stack from an earlier registration |
//! | t + 1 | 1 | d | linked at `t`, wanted at `t - d` already, and on the early stack |
//! | t + 1 | 0 | d | the same, and the advancing thread has it in `Early` |
//!
//! There is never a delta without a tick. The registrar that pushes the cell on the early stack
//! sets `queued`, and the advance that takes it off clears it. All other changes of the word keep
//! it.
//!
//! A registrar may link an unlinked cell, and make the delta of a linked one larger. Only the
//! thread that advances changes anything else. So for all other threads the tick of a linked cell
//! is stable.

/// A cell is linked within the horizon, so a delta of as many bits can express any tick before
/// that.
pub(super) const EARLY_BITS: u32 = 21;
const EARLY: u64 = (1 << EARLY_BITS) - 1;
const QUEUED: u64 = 1 << EARLY_BITS;
const TICK_SHIFT: u32 = EARLY_BITS + 1;

/// The last tick that fits: 139 years of milliseconds.
pub(super) const LAST_TICK: u64 = (1 << (u64::BITS - TICK_SHIFT)) - 2;

/// One value of a cell's registration word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WheelWord(pub(super) u64);

impl WheelWord {
    pub(super) const UNLINKED: Self = Self(0);

    pub(super) fn linked_at(tick: u64) -> Self {
        debug_assert!(tick <= LAST_TICK, "tick {tick} does not fit the word");
        Self((tick + 1) << TICK_SHIFT)
    }

    pub(super) fn is_linked(self) -> bool {
        self.0 >> TICK_SHIFT != 0
    }

    /// That tick, in the form that [`is_linked_by`](Self::is_linked_by) takes.
    #[inline]
    pub(super) fn bound(tick: u64) -> u64 {
        Self::linked_at(tick.min(LAST_TICK)).0
    }

    /// Whether the cell is linked at the tick of that bound or before it.
    #[inline]
    pub(super) fn is_linked_by(self, bound: u64) -> bool {
        // An unlinked word wraps, and is below no bound.
        self.0.wrapping_sub(1 << TICK_SHIFT) < bound
    }

    pub(super) fn is_queued(self) -> bool {
        self.0 & QUEUED != 0
    }

    /// The tick at which a linked cell is visited in any case.
    pub(super) fn tick(self) -> u64 {
        debug_assert!(self.is_linked(), "an unlinked cell has no tick");
        (self.0 >> TICK_SHIFT) - 1
    }

    /// The tick of the next visit, `u64::MAX` if there will be none.
    #[inline]
    pub(super) fn first_visit(self) -> u64 {
        // An unlinked word has no delta either: it wraps to the maximum, without a branch.
        ((self.0 >> TICK_SHIFT) - (self.0 & EARLY)).wrapping_sub(1)
    }

    /// The tick of the visit before the linked one, if there is one.
    pub(super) fn early(self) -> Option<u64> {
        (self.0 & EARLY != 0).then(|| self.first_visit())
    }

    /// This registration, with a visit no later than `tick`.
    pub(super) fn with_early(self, tick: u64) -> Self {
        let delta = self.tick().saturating_sub(tick);
        debug_assert!(delta <= EARLY, "{delta} ticks early do not fit the word");
        Self(self.0 & !EARLY | delta)
    }

    pub(super) fn with_queued(self) -> Self {
        Self(self.0 | QUEUED)
    }

    /// This registration as a replacement of `old`. The flag `queued` stays as it was.
    pub(super) fn in_place_of(self, old: Self) -> Self {
        Self(self.0 & !QUEUED | old.0 & QUEUED)
    }

    /// The mask that clears the flag `queued`.
    pub(super) const NOT_QUEUED: u64 = !QUEUED;
}
