//! Waiting under a limit on the number of leases: a lease that passes on keeps its place.

use super::*;
use std::sync::atomic::AtomicI64;

use tenure_test_support::patience::PATIENCE;
use tenure_test_support::setup::limited;
use tenure_test_support::threads::while_repeating;

#[test]
fn leases_that_are_over_make_room_for_those_who_would_wait() {
    for key in ["a", "b"] {
        let (locks, clock) = limited(1);
        let over = locks.try_acquire("a", 1, SECOND).expect("there is room");
        over.detach();
        clock.advance(2 * SECOND);
        let lease = locks.acquire(key, 2, HOUR).wait_timeout(Duration::ZERO);
        assert!(lease.is_ok(), "{lease:?}");
    }
}

/// Others take every place that is free, or hold one for a moment while they are refused.
#[test]
fn a_lease_passes_on_whoever_else_wants_its_place() {
    for (max, theirs) in [(1, "b"), (2, "c")] {
        let locks = LockManager::builder().max_keys(max).build();
        let locks = locks.expect("these options are in order");
        let _held = (max == 2).then(|| locks.try_acquire("c", 1, HOUR).expect("there is room"));
        let meddle = || {
            drop(locks.try_acquire(theirs, 1, HOUR));
        };
        while_repeating(meddle, || {
            for _ in 0..if cfg!(debug_assertions) {
                2_000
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
        0..=1_000 => start.elapsed() < PATIENCE,
        _ => start.elapsed() < SECOND,
    };
    on_threads(1..=6, |thread| {
        let mut key = thread;
        while goes_on() {
            key = key
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(thread);
            let lease = if thread.is_multiple_of(2) {
                let patience = Duration::from_millis(20);
                locks
                    .acquire(key >> 33 & 1, thread, HOUR)
                    .wait_timeout(patience)
            } else {
                locks.try_acquire(key >> 33 & 3, thread, HOUR)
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

/// If a key's queue has a holder or keeps the key free, a refusal says so, even if the manager is full.
#[test]
fn a_full_manager_says_who_holds_a_key_or_for_how_long_it_is_kept_free() {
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
    assert_eq!(asked("other"), full, "what is kept free takes a place");
}
