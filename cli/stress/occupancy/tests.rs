use super::*;

/// A lease that is live when asked, with a token.
fn enter(key: &Occupancy, mode: Mode, token: u64) -> OpenInterval {
    key.enter(mode, FencingToken::new(token).expect("above zero"))
}

fn leave(key: &Occupancy, mut interval: OpenInterval) -> Overlap {
    key.confirm(&mut interval, || true);
    key.leave(interval)
}

#[test]
fn one_after_the_other_is_no_company() {
    let key = Occupancy::default();
    for token in 1..4 {
        let interval = enter(&key, Mode::Exclusive, token);
        assert_eq!(leave(&key, interval), Overlap::Alone);
    }
    assert!(
        key.log.lock().past.is_empty(),
        "no interval can overlap them"
    );
}

#[test]
fn two_that_were_live_at_once_are_seen_if_their_modes_forbid_it() {
    for (first, second, allowed) in [
        (Mode::Exclusive, Mode::Exclusive, false),
        (Mode::Shared, Mode::Exclusive, false),
        (Mode::Shared, Mode::Permit { of: 2 }, false),
        (Mode::Shared, Mode::Shared, true),
        (Mode::Permit { of: 2 }, Mode::Permit { of: 2 }, true),
        (Mode::IntentionExclusive, Mode::IntentionShared, true),
        (Mode::IntentionExclusive, Mode::Shared, false),
        (Mode::SharedIntentionExclusive, Mode::Shared, false),
        (Mode::IntentionShared, Mode::Exclusive, false),
    ] {
        let key = Occupancy::default();
        let a = enter(&key, first, 1);
        let b = enter(&key, second, 2);
        assert_eq!(leave(&key, a), Overlap::Alone);
        let overlap = leave(&key, b);
        assert_eq!(overlap == Overlap::Allowed, allowed, "{overlap:?}");
    }
}

#[test]
fn a_lease_that_lapsed_unseen_proves_no_violation() {
    let key = Occupancy::default();
    let mut lapsed = enter(&key, Mode::Exclusive, 1);
    let next = enter(&key, Mode::Exclusive, 2);
    assert!(!key.confirm(&mut lapsed, || false));
    assert_eq!(key.leave(lapsed), Overlap::Alone);
    assert_eq!(leave(&key, next), Overlap::Alone);
}

#[test]
fn one_permit_too_many_is_seen() {
    let key = Occupancy::default();
    let permit = Mode::Permit { of: 2 };
    let intervals: Vec<OpenInterval> = (1..4).map(|token| enter(&key, permit, token)).collect();
    let overlap: Vec<Overlap> = intervals
        .into_iter()
        .map(|interval| leave(&key, interval))
        .collect();
    assert_eq!(overlap[..2], [Overlap::Alone, Overlap::Allowed]);
    assert!(matches!(overlap[2], Overlap::Forbidden(_)), "{overlap:?}");
}
