//! Waiting for a lease (I7): the order of arrival, hand-over, and what waiters are told.

use tenure_test_support::task::{Wakes, on_wake, waiting};
use tenure_test_support::timeout::eventually;

use super::*;

#[test]
fn waiters_are_granted_in_the_order_of_arrival_with_one_wake_each() {
    let (locks, _clock) = manual();
    let mut held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut tasks = queue(&locks, "a", 20);
    let mut before = held.token();
    for next in 0..tasks.len() {
        assert_eq!(locks.waiting(), tasks.len() - next);
        held.release().expect("it is live");
        let woken: Vec<_> = tasks.iter().map(Task::wakes).collect();
        let expected: Vec<_> = (0..tasks.len()).map(|at| usize::from(at <= next)).collect();
        assert_eq!(woken, expected, "I7: one release, one wake");
        held = tasks[next].granted();
        assert_eq!(held.owner().0, 10 + next as u64);
        assert!(held.token() > before, "I2");
        before = held.token();
        let later = tasks.iter_mut().skip(next + 1);
        assert!(later.map(Task::poll).all(|answer| answer.is_none()));
    }
    held.release().expect("it is live");
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
    // Nothing is left of the queue: the short way is open again.
    locks
        .try_acquire("a", 1, HOUR)
        .expect("it is free")
        .release()
        .expect("it is live");
}

/// No acquisition overtakes a waiting head, on any path (I7).
#[test]
fn nobody_is_granted_a_key_that_others_wait_for() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, SECOND).expect("it is free");
    let mut tasks = queue(&locks, "a", 2);
    let refused = |by: u64| matches!(locks.try_acquire("a", 9, SECOND), Err(AcquireError::Held { owner, .. }) if owner.0 == by);
    assert!(refused(1));
    drop(held);
    assert!(refused(10), "the head has it, though it has not looked yet");
    let first = tasks[0].granted();
    // Its lease expires, and no thread turns the wheel. The next acquisition hands the key over.
    clock.advance(2 * HOUR);
    assert!(refused(11), "I7, I8");
    assert!(first.release().is_err());
    drop(tasks[1].granted());
}

#[test]
fn the_lease_of_a_holder_who_dies_passes_on_within_a_tick() {
    let (locks, clock) = manual();
    let token = hold(&locks, "a", 1, SECOND);
    let mut tasks = queue(&locks, "a", 3);
    clock.advance(Duration::from_nanos(999_999_999));
    locks.advance();
    assert!(tasks[0].poll().is_none(), "I3");
    clock.advance(Duration::from_millis(1));
    locks.advance();
    let woken: Vec<_> = tasks.iter().map(Task::wakes).collect();
    assert_eq!(woken, [1, 0, 0], "exactly one");
    let lease = tasks[0].granted();
    assert!(lease.token() > token);
    let remaining = lease.remaining();
    let counted = HOUR..=HOUR + locks.tick();
    assert!(
        counted.contains(&remaining),
        "the TTL counts from the grant: {remaining:?}"
    );
}

/// Other keys' leases come and go in the same buckets, and the table grows and shrinks under a
/// queue.
#[test]
fn a_queue_outlives_growing_and_shrinking() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut tasks = queue(&locks, "a", 3);
    let others = |count: u64| -> Vec<_> {
        let keys = 0..count;
        keys.map(|key| locks.try_acquire(key, 5, HOUR).expect("it is free"))
            .collect()
    };
    let many = others(20_000);
    held.release().expect("it is live");
    drop(many);
    let first = tasks[0].granted();
    let many = others(20_000);
    assert!(matches!(
        locks.try_acquire("a", 9, HOUR),
        Err(AcquireError::Held { .. })
    ));
    drop(many);
    for _ in 0..1_000 {
        locks.advance();
    }
    first.release().expect("it is live");
    let second = tasks[1].granted();
    second.release().expect("it is live");
    drop(tasks[2].granted());
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
}

#[test]
fn a_full_queue_says_so_and_loses_nobody() {
    let (locks, _) = manual_with(LockManager::builder().max_waiters_per_key(2).max_waiters(3));
    let held = ["a", "b"].map(|key| locks.try_acquire(key, 1, HOUR).expect("it is free"));
    let mut a = queue(&locks, "a", 2);
    let refusal = |key: &str| match Task::new(locks.acquire(key, 7, HOUR)).poll() {
        Some(Err(error)) => error,
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal("a"), AcquireError::QueueFull { limit: 2 });
    let mut b = queue(&locks, "b", 1);
    assert_eq!(refusal("b"), AcquireError::QueueFull { limit: 3 });
    drop(held);
    assert_eq!(a[0].granted().release(), Ok(()));
    assert_eq!(a[1].granted().release(), Ok(()));
    assert_eq!(b[0].granted().release(), Ok(()));
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
}

#[test]
fn bad_requests_are_refused_at_once() {
    let (locks, _clock) = manual();
    let _held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let answer = |ttl| Task::new(locks.acquire("a", 1, ttl)).poll();
    assert!(matches!(
        answer(Duration::ZERO),
        Some(Err(AcquireError::TtlTooShort { .. }))
    ));
    assert!(matches!(
        answer(Duration::MAX),
        Some(Err(AcquireError::TtlTooLong { .. }))
    ));
    assert_eq!(locks.waiting(), 0);
}

#[test]
fn waiters_hear_that_the_manager_is_gone() {
    let (locks, _clock) = manual();
    let lease = locks
        .try_acquire("a", 1, HOUR)
        .expect("it is free")
        .into_owned();
    let mut task = Task::new(locks.acquire("a", 2, HOUR).into_owned());
    let mut late = Task::new(locks.acquire("b", 2, HOUR).into_owned());
    assert!(task.poll().is_none());
    drop(locks);
    assert_eq!(task.wakes(), 1);
    assert!(matches!(task.poll(), Some(Err(AcquireError::Closed))));
    assert!(matches!(late.poll(), Some(Err(AcquireError::Closed))));
    drop(lease);
}

/// An error says more than its name (I11).
#[test]
fn the_errors_of_waiting_say_what_to_do_next() {
    let full = AcquireError::QueueFull { limit: 7 }.to_string();
    assert!(full.contains('7') && full.contains("max_waiters"), "{full}");
    let late = AcquireError::TimedOut.to_string();
    assert!(late.contains("wait longer"), "{late}");
    let closed = AcquireError::Closed.to_string();
    assert!(closed.contains("keep a handle"), "{closed}");
}

#[test]
fn an_acquisition_can_go_to_any_task() {
    fn anywhere<T: Send + Sync + Unpin>(_: &T) {}
    let (locks, _clock) = manual();
    let acquire = locks.acquire("a", 1, SECOND);
    anywhere(&acquire);
    let shown = format!("{acquire:?}");
    assert!(
        shown.contains("waiting: false") && shown.contains("\"a\""),
        "{shown}"
    );
    let mut owned = Task::new(acquire.into_owned());
    let lease: Lease<'static> = owned.granted();
    lease.release().expect("it is live");
    assert!(owned.poll().is_none(), "nothing comes after the end");
}

/// No timer purges a waiter that has no timeout.
#[test]
fn a_waiter_waits_for_a_day() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, 48 * HOUR).expect("it is free");
    let mut tasks = queue(&locks, "a", 3);
    for _ in 0..24 {
        clock.advance(HOUR);
        locks.advance();
    }
    held.release().expect("it is live");
    for task in &mut tasks {
        let lease = task.granted();
        lease.release().expect("it is live");
    }
}

/// Wakers are the user's code: one that panics keeps nothing from happening, one that uses the
/// manager finds it at its service (I10).
#[test]
fn a_waker_may_panic_or_use_the_manager() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let (theirs, token) = (locks.clone(), held.token());
    let (finished, counting) = Wakes::with_waker();
    let waker = on_wake(move || {
        let lease = theirs.try_acquire("other", 3, HOUR).expect("it is free");
        let refused = theirs.try_acquire("a", 3, HOUR);
        assert!(matches!(refused, Err(AcquireError::Held { .. })));
        assert!(theirs.validate("a", token).is_err());
        lease.release().expect("it is live");
        counting.wake_by_ref();
        panic!("on purpose");
    });
    let mut acquire = waiting(locks.acquire("a", 2, HOUR), &waker);
    held.release()
        .expect("a panic elsewhere is no reason to fail");
    assert_eq!(finished.count(), 1, "the waker has passed its checks");
    drop(Task::new(&mut acquire).granted());
    for key in 0..100 {
        drop(locks.try_acquire(key, 1, HOUR).expect("it is free"));
    }
}

/// Real time.
#[test]
fn a_blocked_thread_gets_the_lease_or_gives_up_in_time() {
    let locks = LockManager::new();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let start = Instant::now();
    let late = locks
        .acquire("a", 2, HOUR)
        .wait_timeout(Duration::from_millis(30));
    assert_eq!(late.err(), Some(AcquireError::TimedOut));
    assert!(start.elapsed() >= Duration::from_millis(30));
    let late = locks.acquire("a", 2, HOUR).wait_until(Instant::now());
    assert_eq!(late.err(), Some(AcquireError::TimedOut));
    assert_eq!(locks.waiting(), 0);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            locks
                .acquire("a", 2, HOUR)
                .wait()
                .map(|lease| lease.owner())
        });
        eventually("the waiters", || locks.waiting() > 0);
        held.release().expect("it is live");
        let owner = waiting.join().expect("no panic").expect("granted");
        assert_eq!(owner.0, 2);
    });
}

/// Real time: the driver hands over.
#[test]
fn the_driver_passes_an_expired_lease_on() {
    let locks = LockManager::new();
    let ttl = Duration::from_millis(40);
    let before = locks.try_acquire("a", 1, ttl).expect("it is free");
    let deadline = before.deadline();
    let _token = before.detach();
    let lease = locks.acquire("a", 2, HOUR).wait().expect("granted");
    // On the manager's clock, which may have lagged at the grant on a busy machine.
    assert!(locks.now() >= deadline, "I3");
    assert!(lease.is_live());
}

/// The same with threads that wait for the driver to act on the expiry.
#[test]
fn threads_that_wait_for_an_expiry_come_in_one_by_one() {
    let manager = LockManager::new();
    let inside = AtomicUsize::new(0);
    let _dead = hold(&manager, "k", 0, ms(5));
    on_threads(1..=8, |owner| {
        let lease = manager
            .acquire("k", owner, ms(60_000))
            .wait()
            .expect("granted");
        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "I1");
        thread::yield_now();
        inside.fetch_sub(1, Ordering::SeqCst);
        lease.release().expect("live");
    });
    assert_eq!((manager.iter().count(), manager.waiting()), (0, 0));
    // The driver may have ended the first lease, and not have counted that yet.
    eventually("the count", || manager.is_empty());
}
