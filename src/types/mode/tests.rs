use super::*;

const ALL: [Mode; KINDS] = [
    Mode::Exclusive,
    Mode::Shared,
    Mode::Permit { of: MAX_PERMITS },
    Mode::IntentionShared,
    Mode::IntentionExclusive,
    Mode::SharedIntentionExclusive,
];

#[test]
fn modes_and_their_codes_are_one_to_one() {
    for (kind, mode) in (0..).zip(ALL) {
        assert_eq!(mode.kind(), kind);
        assert_eq!(Mode::from_code(mode.code()), mode);
        assert_eq!(ModeBits::from(mode).get(), mode);
        assert!(u32::try_from(mode.code()).is_ok());
    }
}

/// A lease that conflicts with a mode conflicts with every stronger one.
#[test]
fn the_join_covers_both_and_nothing_weaker_does() {
    for (one, other) in ALL
        .into_iter()
        .flat_map(|one| ALL.map(|other| (one, other)))
    {
        assert_eq!(one.is_compatible(other), other.is_compatible(one));
        let join = one.join(other);
        assert_eq!(join, other.join(one));
        for mode in ALL {
            assert_eq!(
                mode.covers(join),
                mode.covers(one) && mode.covers(other),
                "{one:?} and {other:?} by {mode:?}"
            );
            if one.covers(other) {
                assert!(!mode.is_compatible(one) || mode.is_compatible(other));
            }
        }
    }
}
