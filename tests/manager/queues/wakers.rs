//! Wakers are the user's code, and may do anything (I10).

use super::*;
use std::cell::RefCell;
use std::panic;
use std::sync::{Barrier, Mutex, mpsc};

use tenure_test_support::task::{Wakes, on_wake, poll_with, waiting};
use tenure_test_support::timeout::eventually;

/// The payload of a panic may panic in its turn.
#[test]
fn a_waker_that_panics_twice_keeps_no_other_from_being_woken() {
    struct Bomb;

    impl Drop for Bomb {
        fn drop(&mut self) {
            panic!("on purpose");
        }
    }

    let (locks, clock) = manual();
    let waiters = [0, 1, 2, 3].map(|key| {
        hold(&locks, key, 1, SECOND);
        let (count, counting) = Wakes::with_waker();
        let waker = on_wake(move || {
            counting.wake_by_ref();
            panic::panic_any(Bomb);
        });
        (count, waiting(locks.acquire(key, 2, HOUR), &waker))
    });
    clock.advance(2 * SECOND);
    assert_eq!(locks.advance(), 4);
    assert!(waiters.iter().all(|(wakes, _)| wakes.count() == 1));
    drop(waiters);
    assert!(locks.is_empty());
}

/// Real time: the driver calls a waker that owns the last handle of the driver's manager.
#[test]
fn the_driver_may_be_the_one_that_ends_its_manager() {
    let locks = LockManager::new();
    let token = hold(&locks, "a", 1, HOUR);
    let acquire = locks.acquire("a", 2, HOUR).into_owned();
    let (last, (ended, counting)) = (Arc::new(Mutex::new(Some(locks))), Wakes::with_waker());
    let of_waker = Arc::clone(&last);
    let waker = on_wake(move || {
        let last = of_waker.lock().expect("no panic").take();
        drop(last);
        counting.wake_by_ref();
    });
    let _acquire = waiting(acquire, &waker);
    if let Some(locks) = &*last.lock().expect("no panic") {
        locks.set_ttl("a", token, ms(50)).expect("it is live");
    }
    eventually("the driver, which waits for itself", || ended.count() > 0);
}

/// Acquisitions that wait, or were granted and not looked at, end with their thread's locals.
#[test]
fn acquisitions_may_end_while_their_thread_does() {
    type Kept = RefCell<Vec<Task<Acquire<'static>>>>;
    thread_local! {
        static KEPT: Kept = const { RefCell::new(vec![]) };
    }
    let (locks, _clock) = manual();
    for early in [false, true] {
        let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
        let (waiting, released) = (Barrier::new(2), Barrier::new(2));
        thread::scope(|scope| {
            scope.spawn(|| {
                if early {
                    KEPT.with(|kept| kept.borrow_mut().clear());
                }
                for owner in [2, 3] {
                    let acquire = Task::pending(locks.acquire("a", owner, HOUR).into_owned());
                    KEPT.with(|kept| kept.borrow_mut().push(acquire));
                }
                waiting.wait();
                released.wait();
            });
            waiting.wait();
            let mut last = Task::pending(locks.acquire("a", 4, HOUR));
            held.release().expect("it is live");
            released.wait();
            eventually("the grant", || last.wakes() > 0);
            drop(last.granted());
        });
        assert_eq!((locks.len(), locks.waiting()), (0, 0));
    }
}

/// Of many leases that end together, the first is handed on before the last has ended.
#[test]
fn no_waiter_waits_for_the_ends_of_all_other_leases() {
    const KEYS: u64 = 2_000;
    let (locks, clock) = manual();
    let (theirs, (tell, ended)) = (locks.clone(), mpsc::channel());
    let waker = on_wake(move || {
        // In the midst of an advance, and so with another of the thread's parts.
        drop(
            theirs
                .try_acquire("another", 9, SECOND)
                .expect("it is free"),
        );
        tell.send(theirs.stats().waited).expect("the test waits");
    });
    let wait = |key| {
        hold(&locks, key, 1, SECOND);
        waiting(locks.acquire(key, 2, HOUR), &waker)
    };
    let mut waiters: Vec<_> = (0..KEYS).map(wait).collect();
    clock.advance(2 * SECOND);
    assert_eq!(locks.advance() as u64, KEYS);
    let ended = ended.try_recv().expect("a wake-up");
    assert!(ended < KEYS / 4, "{ended} others came first");
    for acquire in &mut waiters {
        assert!(poll_with(acquire, &waker).is_ready());
    }
}
