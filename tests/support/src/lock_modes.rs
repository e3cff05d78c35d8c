//! The rules of modes, as the specifications have them.

use tenure::Mode;

/// Whether different owners may hold a key in these modes, as long as there are permits.
pub fn may_be_beside(mode: Mode, other: Mode) -> bool {
    match (mode, other) {
        (Mode::Permit { .. }, Mode::Permit { .. })
        | (Mode::Shared, Mode::Shared)
        | (Mode::IntentionExclusive, Mode::IntentionExclusive) => true,
        (Mode::Exclusive | Mode::Permit { .. }, _) | (_, Mode::Exclusive | Mode::Permit { .. }) => {
            false
        }
        (one, other) => one == Mode::IntentionShared || other == Mode::IntentionShared,
    }
}

/// Whether a lease in this mode allows its holder all that one in the other mode does.
pub fn covers(mode: Mode, other: Mode) -> bool {
    let weaker: &[Mode] = match mode {
        Mode::Exclusive => return true,
        Mode::SharedIntentionExclusive => &[
            Mode::Shared,
            Mode::IntentionExclusive,
            Mode::IntentionShared,
        ],
        Mode::Shared | Mode::IntentionExclusive => &[Mode::IntentionShared],
        _ => &[],
    };
    mode == other || weaker.contains(&other)
}

/// The weakest mode that covers both.
pub fn both(mode: Mode, other: Mode) -> Mode {
    let mut stronger = [mode, other, Mode::SharedIntentionExclusive].into_iter();
    let weakest = stronger.find(|&candidate| covers(candidate, mode) && covers(candidate, other));
    weakest.unwrap_or(Mode::Exclusive)
}
