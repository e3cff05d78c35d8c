//! The manager as seen by one thread, while another one is turning the wheel or moving leases.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use fail::FailScenario;
use tenure::reservation::Memory;
use tenure::{LockManager, Timestamp};
use tenure_test_support::setup::manual_with;

use crate::{MS, clear_failpoints};

fn at(millis: u64) -> Timestamp {
    Timestamp::from_nanos(millis * 1_000_000)
}

/// Runs `f` in another thread at the `nth` pass of that point, and stores its result.
fn at_point<R: Send + 'static>(
    point: &str,
    nth: usize,
    f: impl Fn() -> R + Clone + Send + Sync + 'static,
) -> Arc<Mutex<Option<R>>> {
    let seen = Arc::new(Mutex::new(None));
    let (result, passed) = (Arc::clone(&seen), Mutex::new(0));
    let call = move || {
        let now = {
            let mut passed = passed.lock().unwrap();
            *passed += 1;
            *passed
        };
        if now == nth {
            let found = thread::spawn(f.clone()).join().unwrap();
            *result.lock().unwrap() = Some(found);
        }
    };
    fail::cfg_callback(point, call).unwrap();
    seen
}

/// The leases that a turn of the wheel has taken out are in no slot. Meanwhile `next_wakeup` must
/// return the present time, since its caller is not notified when they are put back.
#[test]
fn the_next_wakeup_is_not_late_while_another_thread_turns_the_wheel() {
    let _scenario = FailScenario::setup();
    let (locks, clock) = manual_with(LockManager::builder().max_keys(1));
    let lease = locks.try_acquire("a", 1, 100 * MS).unwrap();
    clock.set(at(50));
    lease.renew(100 * MS).unwrap();
    lease.detach();
    assert_eq!(locks.next_wakeup(), Some(at(100)));
    clock.set(at(100));
    let theirs = locks.clone();
    let result = at_point("wheel/looked", 1, move || {
        assert_eq!(theirs.advance(), 0, "another is at it");
        theirs.next_wakeup()
    });
    // An acquisition that finds the table full turns the wheel.
    assert!(locks.try_acquire("b", 2, 100 * MS).is_err());
    assert_eq!(result.lock().unwrap().unwrap(), Some(at(100)), "now");
    clear_failpoints();
    assert_eq!(locks.next_wakeup(), Some(at(150)));
}

/// A lease that was moved ends at its deadline, although the thread that moves leases has many more
/// to move.
#[test]
fn leases_end_in_time_while_the_table_is_being_shut() {
    const LEASES: u64 = 20_000;
    let _scenario = FailScenario::setup();
    let (locks, clock) = manual_with(LockManager::builder().reservation(Memory::new()));
    for key in 0..LEASES {
        // A cell that held a short lease before would be visited in time anyway.
        let ttl = if key % 10 == 0 { 100 } else { 1_000_000 };
        locks.try_acquire(key, 1, ttl * MS).unwrap().detach();
    }
    let (theirs, time) = (locks.clone(), clock.clone());
    let ended = at_point("resize/published", 30_000, move || {
        time.set(at(200));
        for _ in 0..100 {
            theirs.advance();
        }
        theirs.stats().expired
    });
    locks.resign();
    let ended = ended.lock().unwrap().expect("so many buckets are moved");
    clear_failpoints();
    // All but the leases of one step, which the moving thread has not registered yet.
    assert!(ended > LEASES / 10 * 8 / 10, "{ended}");
    clock.advance(Duration::from_secs(1));
    locks.advance();
    assert_eq!(locks.stats().expired, LEASES / 10);
}

#[test]
fn a_panic_while_moved_leases_are_registered_keeps_none_from_expiring() {
    let _scenario = FailScenario::setup();
    let (locks, clock) = manual_with(LockManager::builder().reservation(Memory::new()));
    for key in 0..200_u64 {
        locks.try_acquire(key, 1, 100 * MS).unwrap().detach();
    }
    fail::cfg("wheel/registering", "1*panic(on purpose)").unwrap();
    let theirs = locks.clone();
    let died = thread::spawn(move || theirs.resign()).join();
    clear_failpoints();
    assert!(died.is_err());
    clock.set(at(1_000));
    for _ in 0..1_000 {
        locks.advance();
    }
    assert_eq!(locks.len(), 0);
}
