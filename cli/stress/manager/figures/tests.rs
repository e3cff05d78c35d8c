use super::*;

/// The violations of a run with one grant and one release, but for a `change`.
fn violations(change: impl FnOnce(&mut Figures, &mut Tally)) -> u64 {
    let (mut figures, mut tally) = (Figures::default(), Tally::new());
    (
        figures.granted,
        tally[Count::Grants],
        tally[Count::Releases],
    ) = (1, 1, 1);
    change(&mut figures, &mut tally);
    figures.judge(&mut tally);
    tally.violations()
}

#[test]
fn a_lease_that_began_or_ended_unseen_fails_the_run_unless_a_worker_may_have_missed_it() {
    assert_eq!(violations(|_, _| ()), 0);
    assert_eq!(violations(|_, tally| tally[Count::Releases] = 0), 1);
    for unseen in [0, 1] {
        let second_grant = |figures: &mut Figures, tally: &mut Tally| {
            (figures.granted, figures.expiries, tally[Count::Unseen]) = (2, 1, unseen);
        };
        assert_eq!(violations(second_grant), 1 - unseen);
    }
}

#[test]
fn a_late_expiry_fails_the_run() {
    let (expiry, timers) = (Duration::from_millis(6), Duration::ZERO);
    assert_eq!(
        violations(|figures, _| figures.late = Some(Late { expiry, timers })),
        1
    );
}
