//! Threads that wait, hold, let expire, give up: real threads, and real time for the deadlines.

use std::collections::HashSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tenure::LockManager;
use tenure_test_support::setup::{HOUR, SECOND, ms};
use tenure_test_support::task::Task;
use tenure_test_support::threads::{on_threads, spin};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::threads::occupancy::Occupancy;

const KEYS: usize = 4;
const THREADS: u64 = 6;

/// Every acquisition ends, with a lease or in time; no key is ever held twice, and nothing is left.
#[test]
fn waiters_and_passers_by_never_share_a_key_and_all_get_through() {
    let locks = LockManager::new();
    let keys: [Occupancy; KEYS] = Default::default();
    let enough = SECOND * if cfg!(debug_assertions) { 1 } else { 3 };
    let began = Instant::now();
    on_threads(1..=THREADS, |owner| {
        let mut random = fastrand::Rng::with_seed(owner);
        while began.elapsed() < enough || keys.iter().any(|key| key.writes() <= 100) {
            assert!(began.elapsed() < enough + TIMEOUT, "too few holders");
            let key = random.usize(..KEYS);
            let acquire = || locks.acquire(key, owner, HOUR);
            let lease = match random.u64(..8) {
                0 => locks.try_acquire(key, owner, HOUR).ok(),
                1 => {
                    let timeout = Duration::from_micros(random.u64(..300));
                    acquire().wait_timeout(timeout).ok()
                }
                2 => {
                    // Given up after one poll.
                    drop(Task::new(acquire()).poll());
                    None
                }
                _ => Some(acquire().wait().expect("granted")),
            };
            let Some(lease) = lease else { continue };
            keys[key].write(lease.token(), || spin(random.u64(..64)));
            if random.bool() {
                lease.release().expect("I3");
            }
        }
    });
    assert_eq!((locks.waiting(), locks.len()), (0, 0), "nothing is left");
}

/// Holders that vanish: their leases pass on by expiry alone.
#[test]
fn the_queue_moves_on_over_holders_that_vanish() {
    const EACH: usize = 20;
    let locks = LockManager::new();
    let different = Mutex::new(HashSet::new());
    on_threads(1..=THREADS, |owner| {
        let acquire = || locks.acquire("a", owner, ms(2)).wait().expect("granted");
        let tokens: Vec<_> = (0..EACH).map(|_| acquire().detach()).collect();
        assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "I2");
        different.lock().unwrap().extend(tokens);
    });
    let different = different.into_inner().unwrap();
    assert_eq!(different.len(), THREADS as usize * EACH, "I1, I2");
    assert_eq!(locks.waiting(), 0);
}

/// Threads that are known to wait before others come are granted the key before them.
#[test]
fn arrival_is_the_order_also_among_threads() {
    let locks = LockManager::new();
    for _ in 0..20 {
        let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
        let granted = AtomicU64::new(0);
        thread::scope(|scope| {
            for number in 0..8 {
                let (locks, granted) = (&locks, &granted);
                scope.spawn(move || {
                    let lease = locks.acquire("a", number, HOUR).wait().expect("granted");
                    let turn = granted.fetch_add(1, Ordering::SeqCst);
                    assert_eq!(turn, number, "I7");
                    drop(lease);
                });
                eventually("the waiters", || locks.waiting() > number as usize);
            }
            held.release().expect("it is live");
        });
    }
}
