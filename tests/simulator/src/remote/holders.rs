//! The holders of a run, and what they lock.

use std::ops::Range;

/// A moment of the run. All clocks go at the same rate, and show different times.
pub(super) type Tick = u64;

/// The least parts of the key space. A shard is a range of them.
pub(super) const POSITIONS: usize = 4;

/// The subject of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    /// The key at that position.
    Row(usize),
    /// The range of an index from one position up to another. If these are equal, the caller has
    /// written the range backwards.
    Range(usize, usize),
}

impl Target {
    /// Its accounts in the bank. Each position has one for its row, and one in the index.
    pub(super) fn accounts(self) -> Range<usize> {
        match self {
            Self::Row(position) => position..position + 1,
            Self::Range(first, end) => POSITIONS + first..POSITIONS + end,
        }
    }

    pub(super) fn of_account(account: usize) -> Self {
        match account.checked_sub(POSITIONS) {
            Some(position) => Self::Range(position, position + 1),
            None => Self::Row(account),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Transaction,
    Session,
    Lease,
}

/// One attempt of a caller. No two have the same owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) kind: Kind,
    pub(super) owner: u64,
    pub(super) age: u64,
}
