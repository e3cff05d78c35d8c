use super::*;

/// Judges periods of a second. Each has the greatest delay of a timer and of an expiry, in
/// milliseconds.
fn judged(periods: &[(u64, u64)]) -> Option<Late> {
    let mut judge = Lateness::new().judge.into_inner();
    let begin = judge.since;
    let (mut most, mut number) = (Duration::ZERO, 0);
    for &(timers, expiries) in periods.iter().chain([&(0, 0); 2]) {
        number += 1;
        most = most.max(Duration::from_millis(expiries));
        judge.end_period(begin + PERIOD * number, timers * 1_000_000, most);
    }
    judge.end().1
}

#[test]
fn expiry_may_be_as_late_as_the_timers_of_the_system_make_it() {
    assert_eq!(judged(&[]), None);
    assert_eq!(judged(&[(0, 5)]), None);
    assert!(judged(&[(0, 6)]).is_some());
    assert_eq!(judged(&[(1, 7)]), None);
    assert!(judged(&[(1, 8)]).is_some());
    assert_eq!(judged(&[(1, 7), (0, 7), (0, 7)]), None);
    assert!(judged(&[(1, 7), (0, 8), (0, 0)]).is_some());
}

#[test]
fn a_timer_excuses_an_expiry_at_about_that_time_and_no_other() {
    let ms = Duration::from_millis;
    // The other thread reports its delay in the next period.
    assert_eq!(judged(&[(0, 100), (100, 0)]), None);
    assert_eq!(judged(&[(100, 0), (0, 100)]), None);
    let late = Late {
        expiry: ms(100),
        timers: ms(1),
    };
    let far = [(1, 0), (1, 100), (1, 0), (1, 0), (100, 0)];
    assert_eq!(judged(&far), Some(late));
    let far = [(100, 0), (1, 0), (1, 0), (1, 0), (1, 100), (1, 0)];
    assert_eq!(judged(&far), Some(late));
    // An expiry is seconds late, after the machine was paused for as long.
    let long = [(3000, 0), (1, 0), (1, 0), (1, 3000), (1, 0)];
    assert_eq!(judged(&long), None);
}
