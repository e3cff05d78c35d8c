use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use crate::clock::{Clock, SystemClock};
use crate::sync::Mutex;
use crate::{LockManager, Timestamp};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// While it is armed, each exact reading registers a shorter lease, and uses up the wake-up that
/// follows.
#[derive(Clone, Debug)]
struct Parks {
    time: Arc<SystemClock>,
    armed: Arc<AtomicU32>,
    locks: Arc<Mutex<Option<LockManager>>>,
}

impl Clock for Parks {
    fn now(&self) -> Timestamp {
        self.time.now()
    }

    fn precise_now(&self) -> Timestamp {
        let left = self.armed.load(Ordering::Acquire);
        if left > 0 {
            self.armed.store(left - 1, Ordering::Release);
            let locks = self.locks.lock().clone().expect("it is built");
            let ttl = [SECOND / 50, 60 * SECOND][left as usize - 1];
            locks.try_acquire(left, 1, ttl).expect("free").detach();
            std::thread::park_timeout(SECOND / 100);
        }
        self.now()
    }

    fn is_real_time(&self) -> bool {
        true
    }
}

/// I8: a clock is user code, and may park the driver's thread.
#[test]
fn a_clock_that_parks_does_not_make_the_driver_sleep_too_long() {
    let clock = Parks {
        time: Arc::new(SystemClock::new()),
        armed: Arc::default(),
        locks: Arc::default(),
    };
    let locks = LockManager::builder().clock(clock.clone()).build();
    let locks = locks.expect("in order");
    *clock.locks.lock() = Some(locks.clone());
    // The driver goes to sleep, and is woken by the first lease.
    std::thread::sleep(SECOND / 20);
    clock.armed.store(2, Ordering::Release);
    locks.try_acquire(0, 1, 90 * SECOND).expect("free").detach();
    let began = Instant::now();
    while locks.stats().expired == 0 {
        assert!(began.elapsed() < 10 * SECOND, "a lease of 20 ms is left");
        std::thread::sleep(SECOND / 100);
    }
    clock.locks.lock().take();
}
