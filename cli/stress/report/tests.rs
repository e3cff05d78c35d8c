use super::*;
use crate::stress::tally::Violation;

fn passes(tally: &Tally, mode: Option<Scenario>, unfenced: bool) -> bool {
    verdict(tally, mode, unfenced).0
}

fn one_lease() -> Tally {
    let mut tally = Tally::new();
    tally[Count::Grants] = 1;
    tally
}

#[test]
fn lost_writes_fail_a_fenced_run_and_are_what_an_unfenced_one_is_for() {
    let mut tally = one_lease();
    assert!(passes(&tally, None, false) && !passes(&tally, None, true));
    tally[Count::LostWrites] = 1;
    assert!(!passes(&tally, None, false) && passes(&tally, None, true));
}

#[test]
fn every_violation_of_any_worker_fails_the_run() {
    for &violation in Violation::ALL {
        let (mut all, mut worker) = (one_lease(), Tally::new());
        worker.violate(violation, "");
        all.merge(Ok(worker));
        assert_eq!((all[violation], all.details.len()), (1, 1));
        assert!(!passes(&all, None, false), "{violation:?}");
    }
    let mut all = one_lease();
    all.merge(Err(Box::new("a panic")));
    assert!(!passes(&all, None, false));
}

#[test]
fn a_run_without_a_grant_or_transactions_without_a_commit_show_nothing() {
    assert!(!passes(&Tally::new(), None, false));
    let (mut tally, mode) = (one_lease(), Some(Scenario::Transactions));
    assert!(!passes(&tally, mode, false));
    tally[Count::Commits] = 1;
    assert!(passes(&tally, mode, false));
}
