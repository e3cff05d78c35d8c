use super::*;
use crate::SystemClock;

#[test]
fn readings_agree_with_the_other_clocks_until_the_machine_is_suspended() {
    let boot = BootClock::new().unwrap();
    for _ in 0..1_000 {
        let before = SystemClock::new().now();
        let now = boot.now();
        let after = SystemClock::new().now();
        // `CLOCK_BOOTTIME` of a container is as exact as the other one, and each is read by itself.
        let slack = Duration::from_millis(1);
        assert!(now.saturating_add(slack) >= before, "{now} after {before}");
        assert!(now <= after, "{now} before {after}");
    }
    let day = Duration::from_hours(24);
    boot.suspend(day);
    let ahead = boot
        .now()
        .saturating_duration_since(SystemClock::new().now());
    assert!(ahead > day / 2);
}
