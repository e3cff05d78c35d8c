//! What a resize must not leave behind. Real time: the driver thread is at work.

use tenure::LockManager;
use tenure_test_support::setup::{HOUR, hold};
use tenure_test_support::timeout::eventually;

#[test]
fn a_growth_that_has_started_is_finished_without_further_calls() {
    let locks = LockManager::new();
    let grows = (0..100_000_u64).any(|key| {
        hold(&locks, key, 1, HOUR);
        key > 20_000 && locks.stats().resizing
    });
    // If the driver was faster than the check, there is nothing to wait for.
    let _ = grows;
    eventually("the end of the growth", || !locks.stats().resizing);
    assert!(locks.stats().buckets > locks.len());
}

#[test]
fn a_table_shrinks_without_further_calls_when_its_leases_are_gone() {
    let locks = LockManager::new();
    let held: Vec<_> = (0..50_000_u64)
        .map(|key| locks.try_acquire(key, 1, HOUR).expect("free"))
        .collect();
    let grown = locks.stats().buckets;
    drop(held);
    eventually("a small table", || {
        let stats = locks.stats();
        !stats.resizing && stats.buckets * 8 < grown
    });
}

#[test]
fn a_thread_that_ends_lets_the_table_shrink() {
    let locks = LockManager::new();
    let small = locks.stats().buckets;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let held: Vec<_> = (0..2_000_u64)
                .map(|key| locks.try_acquire(key, 1, HOUR).expect("free"))
                .collect();
            assert!(locks.stats().buckets > small);
            drop(held);
        });
    });
    eventually("a small table", || locks.stats().buckets == small);
}

/// I9. Otherwise each batch would pay for all resizes.
#[test]
fn a_table_keeps_its_buckets_between_batches_for_a_while() {
    let clock = tenure::ManualClock::new();
    let locks = LockManager::builder().clock(clock.clone()).build().unwrap();
    let after_turns = |turns| {
        for _ in 0..turns {
            locks.advance();
        }
        locks.stats().buckets
    };
    let batch = |turns| {
        let grant = |key| locks.try_acquire(key, 1, HOUR).expect("free");
        drop((0..3_000_u64).map(grant).collect::<Vec<_>>());
        after_turns(turns)
    };
    let small = batch(100);
    let kept = batch(5);
    assert!(kept > 4 * small && batch(5) == kept, "{small}, {kept}");
    assert!(after_turns(100) <= small, "on a clock that stands still");
    assert_eq!(batch(0), kept);
    clock.advance(std::time::Duration::from_secs(2));
    assert!(after_turns(5) < kept);
}
