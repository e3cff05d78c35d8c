use super::*;
use crate::ManualClock;
use crate::types::{Nanos, Tick, Timestamp};

fn timeline(tick: u64) -> (ManualClock, Timeline) {
    timeline_from(0, tick)
}

fn timeline_from(start: u64, tick: u64) -> (ManualClock, Timeline) {
    let clock = ManualClock::new();
    clock.set(Timestamp::from_nanos(start));
    let max = Duration::from_secs(1 << 30);
    let time = Timeline::new(
        Arc::new(clock.clone()),
        Nanos(tick),
        Duration::from_nanos(1),
        max,
    );
    (clock, time)
}

#[test]
fn a_tick_is_the_quotient_for_every_divisor_and_reading() {
    for tick in [1, 2, 3, 7, 999_999, 1_000_000, 1_000_003, u64::MAX / 2] {
        let (_, time) = timeline(tick);
        let near = |at: u64| at.saturating_sub(2)..=at.saturating_add(2);
        let readings = [0, tick, u64::MAX / tick * tick, u64::MAX - 2, 1 << 40].map(near);
        for nanos in readings.into_iter().flatten() {
            assert_eq!(
                time.tick_of(Timestamp::from_nanos(nanos)),
                Tick(nanos / tick),
                "{nanos} / {tick}"
            );
        }
    }
}

#[test]
fn a_deadline_rounds_up_and_never_down() {
    let (_, time) = timeline(1_000_000);
    let ms = |ms| Duration::from_millis(ms);
    assert_eq!(time.deadline(Timestamp::ZERO, ms(1)), Ok(Tick(1)));
    assert_eq!(time.deadline(Timestamp::from_nanos(1), ms(1)), Ok(Tick(2)));
    assert_eq!(
        time.deadline(Timestamp::from_nanos(999_999), Duration::from_nanos(1)),
        Ok(Tick(1))
    );
    assert_eq!(
        time.deadline(Timestamp::from_nanos(1_000_000), Duration::from_nanos(1)),
        Ok(Tick(2))
    );
}

#[test]
fn the_shortest_and_the_longest_ttl_are_good_ones() {
    let (_, time) = timeline(1_000_000);
    let (min, max) = (Duration::from_nanos(1), Duration::from_secs(1 << 30));
    assert_eq!(time.deadline(Timestamp::ZERO, min), Ok(Tick(1)));
    assert_eq!(time.deadline(Timestamp::ZERO, max), Ok(Tick(1_000 << 30)));
    let too_short = time.deadline(Timestamp::ZERO, Duration::ZERO);
    assert_eq!(too_short, Err(BadTtl::TooShort { min }));
    for ttl in [max + min, Duration::MAX] {
        assert_eq!(
            time.deadline(Timestamp::ZERO, ttl),
            Err(BadTtl::TooLong { max })
        );
    }
}

#[test]
fn a_renewal_lengthens_a_live_lease_that_ends_before_and_no_other() {
    for tick in [1, 3, 1_000_000] {
        let (_, time) = timeline(tick);
        let renewal = time.renewal(
            Timestamp::from_nanos(5 * tick),
            Duration::from_nanos(10 * tick),
        );
        let renewal = renewal.expect("a good TTL");
        assert_eq!(renewal.ticks(), (Tick(5), Tick(15)));
        for deadline in 0..30 {
            let case = format!("a deadline of {deadline}, ticks of {tick} ns");
            assert_eq!(renewal.is_met_by(Tick(deadline)), deadline >= 15, "{case}");
            let wanted = (6..15).contains(&deadline).then_some(Tick(15));
            assert_eq!(renewal.later_than(Tick(deadline)), wanted, "{case}");
        }
    }
}

#[test]
fn a_part_of_a_time_is_a_tick_after_now_at_least() {
    let (_, time) = timeline(1_000_000);
    let ms = Duration::from_millis;
    assert_eq!(time.part(Tick(10), ms(30), 3), Tick(20));
    assert_eq!(time.part(Tick(10), ms(1), 3), Tick(11));
    assert_eq!(time.part(Tick(10), Duration::MAX, 1), time.last_tick());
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
    let time = Timeline::new(Arc::new(Lagging), Nanos(1_000_000), ms(1), ms(1_000));
    assert_eq!(time.resolution(), ms(3));
    assert_eq!(time.deadline(Timestamp::ZERO, ms(10)), Ok(Tick(13)));
    let (_, exact) = timeline(1_000_000);
    assert_eq!(exact.resolution(), Duration::ZERO);
    assert_eq!(exact.deadline(Timestamp::ZERO, ms(10)), Ok(Tick(10)));
}

#[test]
fn readings_that_go_backwards_are_clamped() {
    let (clock, time) = timeline(1_000);
    clock.set(Timestamp::from_nanos(5_000));
    assert_eq!(time.now(), Timestamp::from_nanos(5_000));
    clock.set(Timestamp::from_nanos(3_000));
    assert_eq!(time.now(), Timestamp::from_nanos(5_000));
    assert_eq!(time.precise_now(), Timestamp::from_nanos(5_000));
}

#[test]
fn a_deadline_past_the_end_of_time_is_refused() {
    // The end is equally far from the manager's start, whatever the clock said then.
    for (start, tick) in [(0, 1), (u64::MAX / 2, 1), (77, 1_000), (1 << 62, 100_000)] {
        let (_, time) = timeline_from(start, tick);
        assert_eq!(time.start(), Tick(start / tick));
        let end = start / tick + LAST_TICK;
        let ttl = Duration::from_nanos(10 * tick);
        assert_eq!(
            time.deadline(Timestamp::from_nanos((end - 10) * tick), ttl),
            Ok(Tick(end))
        );
        let refused = time.deadline(
            Timestamp::from_nanos((end - 10) * tick),
            ttl + Duration::from_nanos(1),
        );
        assert!(matches!(refused, Err(BadTtl::TooLong { max }) if max == ttl));
        assert!(
            time.renewal(Timestamp::from_nanos((end - 10) * tick + 1), ttl)
                .is_err()
        );
    }
    let (_, time) = timeline_from(u64::MAX - 5, 1);
    assert_eq!(
        time.deadline(Timestamp::from_nanos(u64::MAX - 5), Duration::from_nanos(4)),
        Ok(Tick(u64::MAX - 1))
    );
    assert!(
        time.deadline(Timestamp::from_nanos(u64::MAX - 1), Duration::from_secs(1))
            .is_err()
    );
}
