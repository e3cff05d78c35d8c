//! Keeps slow scripts from taking all of a server's time.
//!
//! The time limit bounds one script, but many clients may send the same endless one. Back to back,
//! they would hold up the renewals of other clients, and the commits that their replies wait for.
//! So after a slow script all clients pause for a moment, and its own client waits for a turn. The
//! turns leave at least half of the time to the others.
//!
//! A large request may be a script with many times the time limit. It pauses for longer, so that
//! small ones go first.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Scripts of lock libraries take microseconds.
const SLOW: Duration = Duration::from_millis(50);
/// Enough for a commit.
const PAUSE: Duration = Duration::from_millis(20);
/// Fewer bytes can't have the arguments that extend a script's time limit.
const LARGE: usize = 3000;
/// The most that one script adds to the time between turns, and that a client waits for its turn.
const MAX_GAP: Duration = Duration::from_millis(500);
const MAX_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Throttle {
    origin: Instant,
    /// In microseconds since the origin. It orders nothing: a stale value lets one more command in.
    pause_end: AtomicU64,
    /// The end of the last turn that was given out.
    turns_end: Mutex<Instant>,
}

impl Throttle {
    pub(super) fn new(origin: Instant) -> Self {
        Self {
            origin,
            pause_end: AtomicU64::new(0),
            turns_end: Mutex::new(origin),
        }
    }

    /// When the present pause ends, if there is one, for a client that has sent `size` bytes.
    pub(super) fn pause(&self, now: Instant, size: usize) -> Option<Instant> {
        let end = self.origin + Duration::from_micros(self.pause_end.load(Ordering::Relaxed));
        let end = if size < LARGE { end } else { end + PAUSE };
        (end > now).then_some(end)
    }

    /// Records that a client's scripts have run from `start` until `now`. If they were slow,
    /// returns when the client may go on.
    pub(super) fn charge(&self, start: Instant, now: Instant) -> Option<Instant> {
        let spent = Some(now - start).filter(|spent| *spent >= SLOW)?;
        let pause_end = (now + PAUSE - self.origin).as_micros() as u64;
        self.pause_end.store(pause_end, Ordering::Relaxed);
        let mut turns_end = self.turns_end.lock();
        // A stalled machine makes any script look slow.
        let (gap, last) = (spent.min(MAX_GAP), now.max(*turns_end));
        let turn = (last + gap).min(now + MAX_WAIT);
        *turns_end = turn + gap;
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_clients_take_turns_and_all_pause_after_each() {
        let origin = Instant::now();
        let (throttle, at) = (Throttle::new(origin), |millis| {
            origin + Duration::from_millis(millis)
        });
        assert_eq!(
            (throttle.charge(at(0), at(10)), throttle.pause(at(10), 30)),
            (None, None)
        );
        assert_eq!(throttle.charge(at(0), at(200)), Some(at(400)));
        assert_eq!(
            [210, 220].map(|millis| throttle.pause(at(millis), 30)),
            [Some(at(220)), None]
        );
        assert_eq!(
            [220, 240].map(|millis| throttle.pause(at(millis), 100_000)),
            [Some(at(240)), None]
        );
        assert_eq!(throttle.charge(at(220), at(420)), Some(at(800)));
    }
}
