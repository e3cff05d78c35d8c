//! A waiter that leaves at any moment leaves nothing behind, and loses no grant (I7).

use super::*;
use std::sync::atomic::AtomicBool;
use tenure_test_support::effort::sample;

#[test]
fn a_grant_that_comes_as_its_waiter_leaves_passes_on() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut tasks = queue(&locks, "a", 3);
    held.release().expect("it is live");
    // Granted, and not polled since.
    drop(tasks.remove(0));
    assert_eq!(tasks[0].wakes(), 1);
    drop(tasks.remove(0));
    assert_eq!(tasks[0].wakes(), 1);
    let lease = tasks[0].granted();
    assert_eq!(locks.len(), 1, "no ghost holds the key");
    lease.release().expect("it is live");
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
}

#[test]
fn a_future_that_was_never_polled_is_not_in_the_queue() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut first = Task::new(locks.acquire("a", 2, HOUR));
    let mut second = Task::pending(locks.acquire("a", 3, HOUR));
    assert!(first.poll().is_none());
    drop(held);
    drop(second.granted());
    drop(first.granted());
    drop(Task::new(locks.acquire("a", 4, HOUR)));
    assert!(locks.is_empty());
}

/// Queues come and go: the memory that they take does not grow (I9).
#[test]
fn empty_queues_leave_nothing() {
    let (locks, _clock) = manual();
    let round = |from: u64| {
        for key in from..from + 1_000 {
            let key = format!("{key}");
            let held = locks
                .try_acquire(key.as_str(), 1, HOUR)
                .expect("it is free");
            let mut tasks = queue(&locks, &key, 2);
            drop(held);
            for task in &mut tasks {
                drop(task.granted());
            }
        }
        locks.advance();
        locks.stats().memory_bytes
    };
    let before = round(0);
    let after = (1..20).map(|at| round(at * 1_000)).max().expect("twenty");
    assert!(
        after <= before + 16 * 1024,
        "I9: {before} bytes, then {after}"
    );
}

/// Waits that are given up by turns, while the leases stay: what one leaves in a bucket lies under
/// the mark of the other, and no grant comes by to clear it away (I9).
#[test]
fn waits_that_are_given_up_leave_nothing() {
    let (locks, _clock) = manual();
    let keys = 0..200_u64;
    let held: Vec<_> = keys
        .clone()
        .map(|key| locks.try_acquire(key, 1, HOUR).expect("it is free"))
        .collect();
    let wait = |key: u64| Task::pending(locks.acquire(key, 2, HOUR));
    let mut tasks: Vec<_> = keys.clone().map(wait).collect();
    let before = locks.stats().memory_bytes;
    for _ in 0..if cfg!(debug_assertions) {
        sample(100)
    } else {
        1_000
    } {
        for key in keys.clone() {
            // Given up first, and begun anew.
            tasks[key as usize] = Task::new(locks.acquire(key, 3, HOUR));
            tasks[key as usize] = wait(key);
        }
    }
    let after = locks.stats().memory_bytes;
    assert!(after <= 2 * before, "I9: {before} bytes, then {after}");
    drop(tasks);
    drop(held);
}

/// An interrupted acquisition left an orphan that "owned" the lock later: whatever the moment, and
/// whatever it asks for, dropping it leaves nothing.
#[test]
fn a_cancelled_acquisition_leaves_no_ghost() {
    for what in 0..6 {
        for moment in 0..5 {
            let (manager, _) = manual();
            let session = manager.session(1, ms(100)).expect("in range");
            let acquire = || {
                let plain = manager.acquire("k", 1, ms(100));
                match what {
                    0 => plain,
                    1 => plain.shared(),
                    2 => plain.permit(1),
                    3 => plain.reentrant(),
                    4 => plain.lock_delay(ms(50)),
                    _ => session.acquire("k"),
                }
            };
            let held = manager.try_acquire("k", 9, ms(100)).expect("free");
            let mut task = Task::new(acquire());
            let before = Task::pending(manager.acquire("k", 2, ms(100)));
            let mut behind = Task::pending(manager.acquire("k", 3, ms(100)));
            if moment > 0 {
                assert!(task.poll().is_none());
            }
            drop(before);
            match moment {
                0 | 1 => {}
                2 => manager.release("k", held.token()).expect("live"),
                3 => _ = manager.revoke("k").expect("held"),
                _ => {
                    manager.release("k", held.token()).expect("live");
                    drop(behind.poll());
                }
            }
            drop(task);
            drop(held);
            let next = behind.poll();
            let next = next.unwrap_or_else(|| manager.try_acquire("k", 3, ms(1)));
            assert!(next.is_ok(), "what {what}, moment {moment}: {next:?}");
            drop((next, behind));
            assert_eq!((manager.len(), manager.waiting()), (0, 0));
            assert!(manager.snapshot().is_empty());
        }
    }
}

/// A dropped future left a flag that said that a writer waits, and readers blocked for ever.
#[test]
fn writers_that_give_up_leave_no_readers_blocked() {
    let manager = LockManager::new();
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        for owner in 0..2 {
            let (manager, done) = (&manager, &done);
            scope.spawn(move || {
                let mut round = 0_u32;
                while !done.load(Ordering::SeqCst) {
                    round += 1;
                    let writer = manager.acquire("k", owner, ms(60_000));
                    if round.is_multiple_of(3) {
                        drop(Task::new(writer));
                    } else {
                        let mut task = Task::new(writer);
                        drop(task.poll());
                        drop(task);
                    }
                }
            });
        }
        for owner in 2..4 {
            let (manager, done) = (&manager, &done);
            scope.spawn(move || {
                for _ in 0..3_000 {
                    let reader = manager.acquire("k", owner, ms(60_000)).shared();
                    let read = reader.wait_timeout(ms(60_000));
                    drop(read.expect("not blocked for ever"));
                }
                done.store(true, Ordering::SeqCst);
            });
        }
    });
    assert_eq!((manager.len(), manager.waiting()), (0, 0));
    assert!(manager.acquire("k", 9, ms(10)).shared().try_now().is_ok());
}
