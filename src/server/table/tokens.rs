//! Where tokens go on after a restore.
//!
//! A fixed step would not do, since one copy can be restored twice, or an older one after a newer.
//! Only the time tells those starts apart. So tokens go on at the microseconds since 2026: a server
//! grants fewer than a million a second, and so no earlier start has got that far. They stay exact
//! in the floating-point numbers of Lua and JavaScript.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// More tokens than the lost part of a log has had.
pub(crate) const TOKEN_MARGIN: u64 = 1_000_000_000_000;

/// From 1970 to 2026.
const CLOCK_ORIGIN: Duration = Duration::from_hours(20_454 * 24);

/// The microseconds since 2026.
pub(crate) fn token_of_time(now: SystemTime) -> u64 {
    let elapsed = now.duration_since(UNIX_EPOCH + CLOCK_ORIGIN);
    elapsed.unwrap_or_default().as_micros() as u64
}

/// A token above those of all servers that have gone on from a log which ends with `last`.
pub(crate) fn above_lost_tokens(last: u64, now: SystemTime) -> u64 {
    let clock = token_of_time(now);
    if last < clock {
        return clock;
    }
    // The tokens were raised by hand, or the clock is wrong.
    last.saturating_add(TOKEN_MARGIN).saturating_add(clock)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: u64) -> SystemTime {
        UNIX_EPOCH + CLOCK_ORIGIN + Duration::from_secs(number * 86_400)
    }

    #[test]
    fn each_restore_is_above_the_grants_since_the_one_before() {
        let busy_day = 86_400 * 999_999;
        for last in [0, 1 << 30, 1 << 52] {
            let first = above_lost_tokens(last, day(400));
            assert!(first > last + TOKEN_MARGIN);
            assert!(above_lost_tokens(last, day(401)) > first + busy_day);
        }
        let moved_twice = above_lost_tokens(above_lost_tokens(7, day(400)), day(401));
        assert!(above_lost_tokens(1, day(402)) > moved_twice + busy_day);
    }

    #[test]
    fn tokens_rise_with_a_clock_that_is_not_set() {
        assert_eq!(above_lost_tokens(7, UNIX_EPOCH), 7 + TOKEN_MARGIN);
    }
}
