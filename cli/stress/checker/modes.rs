//! The rules of the modes in which a key may be locked, written out by hand. The manager has its
//! own tables.

use tenure::Mode;
use tenure::Mode::{
    Exclusive as X, IntentionExclusive as IX, IntentionShared as IS, Shared as S,
    SharedIntentionExclusive as SIX,
};

/// The order of rows and columns below.
pub(in crate::stress) const ALL: [Mode; 5] = [IS, IX, S, SIX, X];

/// Whether different owners may hold a key in the mode of the row and in that of the column.
const BESIDE: [[bool; 5]; 5] = [
    [true, true, true, true, false],
    [true, true, false, false, false],
    [true, false, true, false, false],
    [true, false, false, false, false],
    [false, false, false, false, false],
];

/// The mode of a lock that was asked for in the mode of the row and in that of the column.
const BOTH: [[Mode; 5]; 5] = [
    [IS, IX, S, SIX, X],
    [IX, IX, SIX, SIX, X],
    [S, SIX, S, SIX, X],
    [SIX, SIX, SIX, SIX, X],
    [X, X, X, X, X],
];

fn index(mode: Mode) -> Option<usize> {
    ALL.iter().position(|&listed| listed == mode)
}

/// Whether different owners may hold a key in these modes at the same time. The number of permits
/// is not looked at.
pub(in crate::stress) fn may_be_beside(mode: Mode, other: Mode) -> bool {
    match (mode, other) {
        (Mode::Permit { of }, Mode::Permit { of: same }) => of == same,
        _ => match (index(mode), index(other)) {
            (Some(row), Some(column)) => BESIDE[row][column],
            _ => false,
        },
    }
}

/// The mode that a transaction has after it has locked a key in both modes. Permits are not known
/// here.
pub(in crate::stress) fn both(mode: Mode, other: Mode) -> Mode {
    match (index(mode), index(other)) {
        (Some(row), Some(column)) => BOTH[row][column],
        _ => Mode::Exclusive,
    }
}

#[cfg(test)]
mod tests;
