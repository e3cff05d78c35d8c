use std::collections::BTreeSet;
use std::time::Duration;

use super::{RetryBudget, RoundTrip, backoff, jitter};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn the_timeout_follows_the_samples_and_keeps_a_margin() {
    let mut trip = RoundTrip::default();
    trip.note(SECOND);
    assert_eq!(trip.timeout(), 3 * SECOND);
    for sample in [10 * SECOND, SECOND / 10] {
        for _ in 0..100 {
            trip.note(sample);
        }
        assert!((sample * 7 / 5..sample * 8 / 5).contains(&trip.timeout()));
    }
}

#[test]
fn pauses_double_up_to_their_limit() {
    let pauses = [0, 1, 2, 3, u32::MAX].map(|count| backoff(SECOND, count, 5 * SECOND).as_secs());
    assert_eq!(pauses, [1, 2, 4, 5, 5]);
}

#[test]
fn jitter_spreads_senders_over_the_last_quarter_of_a_pause() {
    let pauses: BTreeSet<_> = (0..100).map(|seed| jitter(SECOND, seed, 1)).collect();
    assert!(pauses.len() > 50);
    assert_eq!(pauses.range(SECOND * 3 / 4..=SECOND).count(), pauses.len());
}

#[test]
fn successes_refill_a_budget_up_to_its_burst() {
    let mut budget = RetryBudget::<3, 10>::default();
    for (successes, retries) in [(0, 3), (9, 0), (1, 1), (1000, 3)] {
        for _ in 0..successes {
            budget.note_success();
        }
        assert_eq!((0..10).filter(|_| budget.try_spend()).count(), retries);
    }
}
