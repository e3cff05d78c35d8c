use super::*;
use crate::ManualClock;

fn timeline(tick: u64) -> (ManualClock, Timeline) {
    timeline_from(0, tick)
}

fn timeline_from(start: u64, tick: u64) -> (ManualClock, Timeline) {
    let clock = ManualClock::new();
    clock.set(Timestamp::from_nanos(start));
    let max = Duration::from_secs(1 << 30);
    let time = Timeline::new(Arc::new(clock.clone()), tick, Duration::from_nanos(1), max);
    (clock, time)
}

#[test]
fn a_tick_is_the_quotient_for_every_divisor_and_reading() {
    for tick in [1, 2, 3, 7, 999_999, 1_000_000, 1_000_003, u64::MAX / 2] {
        let (_, time) = timeline(tick);
        let near = |at: u64| at.saturating_sub(2)..=at.saturating_add(2);
        let readings = [0, tick, u64::MAX / tick * tick, u64::MAX - 2, 1 << 40].map(near);
        for nanos in readings.into_iter().flatten() {
            assert_eq!(time.tick_of(nanos), nanos / tick, "{nanos} / {tick}");
        }
    }
}

#[test]
fn a_deadline_rounds_up_and_never_down() {
    let (_, time) = timeline(1_000_000);
    let ms = |ms| Duration::from_millis(ms);
    assert_eq!(time.deadline(0, ms(1)), Ok(1));
    assert_eq!(time.deadline(1, ms(1)), Ok(2));
    assert_eq!(time.deadline(999_999, Duration::from_nanos(1)), Ok(1));
    assert_eq!(time.deadline(1_000_000, Duration::from_nanos(1)), Ok(2));
}

#[test]
fn the_shortest_and_the_longest_ttl_are_good_ones() {
    let (_, time) = timeline(1_000_000);
    let (min, max) = (Duration::from_nanos(1), Duration::from_secs(1 << 30));
    assert_eq!(time.deadline(0, min), Ok(1));
    assert_eq!(time.deadline(0, max), Ok(1_000 << 30));
    let too_short = time.deadline(0, Duration::ZERO);
    assert_eq!(too_short, Err(BadTtl::TooShort { min }));
    for ttl in [max + min, Duration::MAX] {
        assert_eq!(time.deadline(0, ttl), Err(BadTtl::TooLong { max }));
    }
}

#[test]
fn a_renewal_lengthens_a_live_lease_that_ends_before_and_no_other() {
    for tick in [1, 3, 1_000_000] {
        let (_, time) = timeline(tick);
        let renewal = time.renewal(5 * tick, Duration::from_nanos(10 * tick));
        let renewal = renewal.expect("a good TTL");
        assert_eq!(renewal.ticks(), (5, 15));
        for deadline in 0..30 {
            let case = format!("a deadline of {deadline}, ticks of {tick} ns");
            assert_eq!(renewal.is_met_by(deadline), deadline >= 15, "{case}");
            let wanted = (6..15).contains(&deadline).then_some(15);
            assert_eq!(renewal.later_than(deadline), wanted, "{case}");
        }
    }
}

#[test]
fn a_part_of_a_time_is_a_tick_after_now_at_least() {
    let (_, time) = timeline(1_000_000);
    let ms = Duration::from_millis;
    assert_eq!(time.part(10, ms(30), 3), 20);
    assert_eq!(time.part(10, ms(1), 3), 11);
    assert_eq!(time.part(10, Duration::MAX, 1), time.last_tick());
}

/// A clock with readings that may lag by 3 ms.
#[derive(Debug)]
struct Lagging;

impl Clock for Lagging {
    fn now(&self) -> Timestamp {
        Timestamp::ZERO
    }

    fn resolution(&self) -> Duration {
        Duration::from_millis(3)
    }

    fn is_real_time(&self) -> bool {
        false
    }
}

#[test]
fn a_lease_is_longer_by_what_a_reading_may_lag() {
    let ms = Duration::from_millis;
    let time = Timeline::new(Arc::new(Lagging), 1_000_000, ms(1), ms(1_000));
    assert_eq!(time.resolution(), ms(3));
    assert_eq!(time.deadline(0, ms(10)), Ok(13));
    let (_, exact) = timeline(1_000_000);
    assert_eq!(exact.resolution(), Duration::ZERO);
    assert_eq!(exact.deadline(0, ms(10)), Ok(10));
}

#[test]
fn readings_that_go_backwards_are_clamped() {
    let (clock, time) = timeline(1_000);
    clock.set(Timestamp::from_nanos(5_000));
    assert_eq!(time.now(), 5_000);
    clock.set(Timestamp::from_nanos(3_000));
    assert_eq!(time.now(), 5_000);
    assert_eq!(time.precise_now(), 5_000);
}

#[test]
fn a_deadline_past_the_end_of_time_is_refused() {
    // The end is equally far from the manager's start, whatever the clock said then.
    for (start, tick) in [(0, 1), (u64::MAX / 2, 1), (77, 1_000), (1 << 62, 100_000)] {
        let (_, time) = timeline_from(start, tick);
        assert_eq!(time.start(), start / tick);
        let end = start / tick + LAST_TICK;
        let ttl = Duration::from_nanos(10 * tick);
        assert_eq!(time.deadline((end - 10) * tick, ttl), Ok(end));
        let refused = time.deadline((end - 10) * tick, ttl + Duration::from_nanos(1));
        assert!(matches!(refused, Err(BadTtl::TooLong { max }) if max == ttl));
        assert!(time.renewal((end - 10) * tick + 1, ttl).is_err());
    }
    let (_, time) = timeline_from(u64::MAX - 5, 1);
    assert_eq!(
        time.deadline(u64::MAX - 5, Duration::from_nanos(4)),
        Ok(u64::MAX - 1)
    );
    assert!(time.deadline(u64::MAX - 1, Duration::from_secs(1)).is_err());
}
