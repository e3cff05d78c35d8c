//! Waiting for a slot within `max_keys`: the line is one for all keys, and a lease that passes on
//! keeps its slot (I7, I9).

use std::sync::atomic::AtomicI64;

use tenure_test_support::effort::sample;
use tenure_test_support::setup::limited;
use tenure_test_support::threads::while_repeating;
use tenure_test_support::timeout::TIMEOUT;

use super::*;

fn full(answer: Result<Lease<'_>, AcquireError>) -> bool {
    matches!(answer.err(), Some(AcquireError::CapacityExceeded { .. }))
}

/// Tasks that wait for a slot, each for a key of its own that is free.
fn line<'m, const N: usize>(locks: &'m LockManager, keys: [&str; N]) -> [Task<Acquire<'m>>; N] {
    keys.map(|key| Task::pending(locks.acquire(key, 7, HOUR)))
}

/// Two readers follow on a writer, and the writer leaves one slot. Others give a key back and take
/// a new one.
#[test]
fn a_waiter_that_needs_a_slot_is_not_overtaken() {
    const ROUNDS: u64 = 10_000;
    let (locks, clock) = limited(2);
    let writer = locks.try_acquire("a", 1, HOUR).expect("within capacity");
    let mut other = Some(locks.try_acquire(0, 9, HOUR).expect("within capacity"));
    let mut readers = [2, 3].map(|owner| Task::new(locks.acquire("a", owner, HOUR).shared()));
    assert!(readers.iter_mut().all(|task| task.poll().is_none()));
    drop(writer);
    let _first = readers[0].granted();
    assert!(readers[1].poll().is_none(), "it needs another one");
    let wakeup = locks
        .next_wakeup()
        .map(|at| at.saturating_duration_since(locks.now()));
    let mut overtaken = 0;
    for key in 1..=ROUNDS {
        drop(other.take());
        other = locks.try_acquire(key, 9, HOUR).ok();
        overtaken += u64::from(other.is_some());
        clock.advance(Duration::from_millis(1));
        locks.advance();
    }
    assert!(
        overtaken == 0 && wakeup > Some(SECOND),
        "I7: overtaken {overtaken} times of {ROUNDS}; the wheel turns again after {wakeup:?}"
    );
    drop(readers[1].granted());
}

#[test]
fn waiters_get_slots_in_the_order_of_arrival_across_keys() {
    let (locks, _clock) = limited(2);
    let mut held =
        ["x", "y"].map(|key| Some(locks.try_acquire(key, 1, HOUR).expect("within capacity")));
    let mut tasks = line(&locks, ["c", "a", "d", "b"]);
    assert_eq!(locks.waiting(), 4);
    for (next, out) in [(0, 0), (1, 1)] {
        drop(held[out].take());
        let woken: Vec<_> = tasks.iter().map(Task::wakes).collect();
        let expected: Vec<_> = (0..4).map(|at| usize::from(at <= next)).collect();
        assert_eq!(woken, expected, "I7: one end, one slot, one wake");
        held[out] = Some(tasks[next].granted());
        assert!(full(locks.try_acquire("z", 9, HOUR)));
    }
    drop(held);
    for task in &mut tasks[2..] {
        drop(task.granted());
    }
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
    assert!(locks.try_acquire("z", 9, HOUR).is_ok(), "the line is gone");
}

/// However a slot comes free, it is the first's, and no caller is faster.
#[test]
fn every_end_of_a_lease_hands_its_slot_to_the_first_in_line() {
    type End = fn(&LockManager, &ManualClock);
    let ends: [(&str, End); 6] = [
        ("release", |locks, _| {
            let held = locks.holder("x").unwrap().expect("held");
            locks.release("x", held.token).expect("live");
        }),
        ("revocation", |locks, _| {
            locks.revoke("x").expect("live");
        }),
        ("expiry", |locks, clock| {
            clock.advance(2 * SECOND);
            locks.advance();
        }),
        ("expiry, and another caller finds it", |locks, clock| {
            clock.advance(2 * SECOND);
            assert!(full(locks.try_acquire("x", 9, HOUR)), "it is not its turn");
        }),
        ("expiry, and another caller waits", |locks, clock| {
            clock.advance(2 * SECOND);
            let _late = Task::pending(locks.acquire("x", 9, HOUR));
        }),
        ("a waiter of the key gives up", |locks, _| {
            let next = Task::pending(locks.acquire("x", 3, HOUR));
            locks.revoke("x").expect("live");
            assert!(full(locks.try_acquire("z", 9, HOUR)), "the key keeps it");
            drop(next);
        }),
    ];
    for (name, end) in ends {
        let (locks, clock) = limited(1);
        hold(&locks, "x", 1, SECOND);
        let mut tasks = line(&locks, ["a", "b"]);
        end(&locks, &clock);
        let woken = [0, 1].map(|at: usize| tasks[at].wakes());
        assert_eq!(woken, [1, 0], "{name}");
        let first = tasks[0].granted();
        assert!(tasks[1].poll().is_none());
        drop(first);
        drop(tasks[1].granted());
        assert_eq!((locks.waiting(), locks.len()), (0, 0), "{name}");
    }
}

#[test]
fn the_slots_of_lock_delays_and_of_sessions_are_handed_on() {
    let (locks, clock) = limited(1);
    let delayed = locks.acquire("x", 1, SECOND).lock_delay(SECOND).try_now();
    delayed.expect("within capacity").detach();
    let mut tasks = line(&locks, ["a", "b"]);
    clock.advance(SECOND + Duration::from_millis(1));
    locks.advance();
    assert!(tasks[0].poll().is_none(), "the key is delayed for a second");
    clock.advance(SECOND + Duration::from_millis(1));
    locks.advance();
    drop(tasks[0].granted());
    drop(tasks[1].granted());

    let session = locks.session(5, HOUR).expect("in range");
    let _held = session.try_acquire("x").expect("within capacity");
    let waits = locks.session(6, HOUR).expect("in range");
    let mut over = Task::pending(waits.acquire("c"));
    let mut next = line(&locks, ["d"]);
    waits.close().expect("live");
    assert!(matches!(over.poll(), Some(Err(AcquireError::SessionOver))));
    assert!(next[0].poll().is_none());
    session.close().expect("live");
    drop(next[0].granted());
}

/// A reader in line for a slot does not hold the line up when its key is upgraded meanwhile.
#[test]
fn a_waiter_is_passed_over_while_it_needs_no_slot() {
    let (locks, _clock) = limited(2);
    let mut reader = share(&locks, "a", 1, HOUR);
    let other = locks.try_acquire("x", 1, HOUR).expect("within capacity");
    let mut second = Task::pending(locks.acquire("a", 2, HOUR).shared());
    let mut last = line(&locks, ["b"]);
    // Needs no slot.
    reader
        .upgrade(HOUR)
        .wait_timeout(Duration::ZERO)
        .expect("alone");
    drop(other);
    assert!(second.poll().is_none(), "the key is held");
    let last = last[0].granted();
    let mut late = line(&locks, ["c"]);
    drop(reader);
    drop(second.granted());
    drop(late[0].granted());
    drop(last);
}

#[test]
fn a_call_that_does_not_wait_is_told_at_once_that_there_is_no_slot() {
    let (locks, _) = manual_with(
        LockManager::builder()
            .max_keys(1)
            .max_waiters(2)
            .max_waiters_per_key(1),
    );
    let held = locks.try_acquire("x", 1, HOUR).expect("within capacity");
    assert!(full(locks.try_acquire("a", 1, HOUR)));
    assert!(full(locks.acquire("a", 1, HOUR).try_now()));
    assert!(full(locks.acquire("a", 1, HOUR).shared().try_now()));
    let late = locks.acquire("a", 1, HOUR).wait_timeout(Duration::ZERO);
    assert!(full(late), "zero asks once");
    assert_eq!(locks.waiting(), 0);
    let tasks = line(&locks, ["a", "b"]);
    // Of a key that others wait for, too.
    assert!(full(locks.try_acquire("a", 1, HOUR)));
    for (key, limit) in [("a", 1), ("c", 2)] {
        let refused = Task::new(locks.acquire(key, 1, HOUR)).poll();
        let expected = AcquireError::QueueFull { limit };
        assert!(matches!(refused, Some(Err(error)) if error == expected));
    }
    // An owner that enters its own lease needs no slot.
    let again = locks.acquire("x", 1, HOUR).reentrant().try_now();
    again.expect("its own").release().expect("live");
    drop(held);
    drop(tasks);
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
}

/// Each has one of two slots and would wait for the other's for ever.
#[test]
fn acquisitions_of_many_keys_do_not_wait_for_each_others_slots() {
    let (locks, _clock) = limited(2);
    let block = locks.try_acquire("x", 9, HOUR).expect("within capacity");
    let all = |keys: [&'static str; 2]| locks.acquire_all(keys, 1, HOUR).into_owned();
    let mut tasks = [["a", "b"], ["c", "d"]].map(|keys| Task::new(all(keys)));
    let answers = tasks.each_mut().map(Task::poll);
    assert!(matches!(
        answers[0],
        Some(Err(AcquireError::CapacityExceeded { .. }))
    ));
    drop(block);
    let mut granted = 0;
    for task in tasks.iter_mut().skip(usize::from(answers[1].is_some())) {
        granted += usize::from(matches!(task.poll(), Some(Ok(_))));
    }
    assert!(granted <= 1);
    drop(tasks);
    assert_eq!((locks.waiting(), locks.len()), (0, 0), "nothing is held");
}

/// Real threads come, wait, give up and go. No slot is lost, and no thread waits while there is
/// one.
#[test]
fn no_slot_is_lost_among_threads() {
    const MAX: usize = 3;
    let locks = LockManager::builder().max_keys(MAX).build();
    let locks = locks.expect("these options are in order");
    let rounds = if cfg!(debug_assertions) {
        sample(3_000)
    } else {
        30_000
    };
    on_threads(1..=6, |thread| {
        let mut random = fastrand::Rng::with_seed(thread);
        for round in 0..rounds {
            let acquire = locks.acquire(random.u64(0..8), thread, HOUR);
            let acquire = if random.bool() {
                acquire.shared()
            } else {
                acquire
            };
            let lease = match round % 4 {
                0 => acquire.wait_timeout(Duration::from_micros(random.u64(0..50))),
                1 => acquire.try_now(),
                _ => acquire.wait(),
            };
            match lease {
                Ok(lease) => lease.release().expect("live"),
                Err(error) => assert!(round % 4 < 2, "{error}"),
            }
        }
    });
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
    let all: Vec<_> = (0..MAX as u64)
        .map(|key| locks.try_acquire(key, 1, HOUR))
        .collect();
    assert!(all.iter().all(Result::is_ok), "{all:?}");
}

/// How many more leases the manager grants to a new thread.
fn free_slots(locks: &LockManager) -> usize {
    let count = || {
        let asks = (1_000_000..1_001_000).map(|key| locks.try_acquire(key, 1, HOUR));
        asks.flatten().collect::<Vec<_>>().len()
    };
    thread::scope(|scope| scope.spawn(count).join().expect("no panic"))
}

/// Enough for the thread to have slots of its own.
fn warm_up(locks: &LockManager) {
    for key in 0..10 {
        drop(locks.try_acquire(key, 1, HOUR).expect("within capacity"));
    }
}

#[test]
fn threads_that_are_idle_or_have_ended_keep_no_slot() {
    for max in [1, 2, 7, 300] {
        let (locks, _clock) = limited(max);
        thread::scope(|scope| scope.spawn(|| warm_up(&locks)).join().expect("no panic"));
        warm_up(&locks);
        assert_eq!(free_slots(&locks), max);
        warm_up(&locks);
        let _held = locks.try_acquire("a", 1, HOUR).expect("within capacity");
        assert_eq!(free_slots(&locks), max - 1);
    }
}

#[test]
fn every_short_path_gives_its_slot_back() {
    let (locks, _clock) = limited(600);
    let take = |key: u64| locks.try_acquire(key, 1, HOUR).expect("within capacity");
    let session = locks.session(1, HOUR).expect("within capacity");
    let shared = || locks.acquire("a", 1, HOUR).shared().try_now();
    let uses: [&dyn Fn(); 5] = [
        // Many of these share a bucket.
        &|| drop((0..500).map(take).collect::<Vec<_>>()),
        &|| assert_eq!(locks.release(1, take(1).detach()), Ok(())),
        &|| drop(session.try_acquire(1).expect("within capacity")),
        &|| drop([shared(), shared()]),
        &|| drop((take(1), locks.try_acquire(1, 2, HOUR))),
    ];
    for use_slots in uses {
        warm_up(&locks);
        use_slots();
        assert_eq!(free_slots(&locks), 600);
    }
}

#[test]
fn leases_that_another_thread_releases_free_their_slots() {
    let (locks, _clock) = limited(500);
    for _ in 0..3 {
        let take = |key: u64| locks.try_acquire(key, 1, HOUR).expect("within capacity");
        let take_all = || (0..500).map(take).collect::<Vec<_>>();
        let leases = thread::scope(|scope| scope.spawn(take_all).join().expect("no panic"));
        assert_eq!(free_slots(&locks), 0);
        drop(leases);
    }
}

/// I7.
#[test]
fn a_thread_that_had_slots_of_its_own_does_not_pass_the_line() {
    let (locks, _clock) = limited(8);
    warm_up(&locks);
    let take = |key: u64| locks.try_acquire(key, 1, HOUR).expect("within capacity");
    let mut held: Vec<_> = (0..8).map(take).collect();
    let mut tasks = line(&locks, ["a", "b"]);
    let mut granted = vec![];
    for task in &mut tasks {
        drop(held.pop());
        assert!(full(locks.try_acquire("late", 1, HOUR)));
        granted.push(task.granted());
    }
}

#[test]
fn leases_that_are_over_leave_their_slots_to_waiters() {
    for key in ["a", "b"] {
        let (locks, clock) = limited(1);
        let over = locks.try_acquire("a", 1, SECOND).expect("within capacity");
        over.detach();
        clock.advance(2 * SECOND);
        let lease = locks.acquire(key, 2, HOUR).wait_timeout(Duration::ZERO);
        assert!(lease.is_ok(), "{lease:?}");
    }
}

/// Others take every slot that is free, or hold one for a moment while they are refused.
#[test]
fn a_lease_passes_on_while_others_want_its_slot() {
    for (max, theirs) in [(1, "b"), (2, "c")] {
        let locks = LockManager::builder().max_keys(max).build();
        let locks = locks.expect("these options are in order");
        let _held = (max == 2).then(|| locks.try_acquire("c", 1, HOUR).expect("within capacity"));
        let meddle = || {
            drop(locks.try_acquire(theirs, 1, HOUR));
        };
        while_repeating(meddle, || {
            for _ in 0..if cfg!(debug_assertions) {
                sample(2_000)
            } else {
                20_000
            } {
                let Ok(held) = locks.try_acquire("a", 1, HOUR) else {
                    continue;
                };
                let mut tasks = queue(&locks, "a", 5);
                held.release().expect("it is live");
                for task in &mut tasks {
                    drop(task.granted());
                }
            }
        });
    }
}

#[test]
fn there_are_never_more_leases_than_may_be() {
    const MAX: i64 = 2;
    let locks = LockManager::builder().max_keys(2).build();
    let locks = locks.expect("these options are in order");
    let (out, worst, granted) = (AtomicI64::new(0), AtomicI64::new(0), AtomicUsize::new(0));
    let start = Instant::now();
    let goes_on = || match granted.load(Ordering::Relaxed) {
        0..=1_000 => start.elapsed() < TIMEOUT,
        _ => start.elapsed() < SECOND,
    };
    on_threads(1..=6, |thread| {
        let mut rng = fastrand::Rng::with_seed(thread);
        while goes_on() {
            let lease = if thread.is_multiple_of(2) {
                let timeout = Duration::from_millis(20);
                locks
                    .acquire(rng.u64(..2), thread, HOUR)
                    .wait_timeout(timeout)
            } else {
                locks.try_acquire(rng.u64(..4), thread, HOUR)
            };
            let Ok(lease) = lease else { continue };
            granted.fetch_add(1, Ordering::Relaxed);
            worst.fetch_max(out.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            out.fetch_sub(1, Ordering::SeqCst);
            drop(lease);
        }
    });
    assert!(granted.load(Ordering::Relaxed) > 1_000);
    assert!(worst.load(Ordering::SeqCst) <= MAX, "{worst:?} at once");
    assert_eq!((locks.len(), locks.waiting()), (0, 0));
}

/// If a key's queue has a holder or keeps the key free, a refusal says so, even if the manager is
/// full.
#[test]
fn a_full_manager_names_a_keys_holder_or_its_lock_delay() {
    let (manager, _) = limited(1);
    let shared = manager.acquire("k", 1, ms(10)).shared().min_hold(ms(5));
    let shared = shared.try_now().expect("free");
    let asked = |key| manager.try_acquire(key, 2, ms(10)).map(drop);
    let held = asked("k");
    assert!(
        matches!(held, Err(AcquireError::Held { owner, .. }) if owner.0 == 1),
        "{held:?}"
    );
    let full = Err(AcquireError::CapacityExceeded { capacity: 1 });
    assert_eq!(asked("other"), full);
    shared.release().expect("live");
    let delayed = asked("k");
    assert!(
        matches!(delayed, Err(AcquireError::Delayed { .. })),
        "{delayed:?}"
    );
    assert_eq!(asked("other"), full, "a lock-delay takes a slot");
}
