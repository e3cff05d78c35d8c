use std::thread;

use super::*;

#[test]
fn advances_of_several_threads_add_up() {
    let clock = ManualClock::new();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..1_000).for_each(|_| clock.advance(Duration::from_nanos(3))));
        }
    });
    assert_eq!(clock.now(), Timestamp::from_nanos(12_000));
}

#[test]
fn it_stands_still_and_can_be_set_back() {
    let clock = ManualClock::new();
    clock.set(Timestamp::from_nanos(9));
    assert_eq!(clock.now(), clock.precise_now());
    clock.set(Timestamp::from_nanos(4));
    assert_eq!(clock.clone().now(), Timestamp::from_nanos(4));
    assert!(!clock.is_real_time());
}

#[test]
fn the_end_of_time_is_not_passed() {
    let clock = ManualClock::new();
    clock.set(Timestamp::from_nanos(u64::MAX - 1));
    clock.advance(Duration::from_nanos(5));
    assert_eq!(clock.now(), Timestamp::MAX);
}
