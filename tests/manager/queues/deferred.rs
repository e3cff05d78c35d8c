//! Leases whose queue or session is made only when something needs it, and leases that a queue
//! holds in a few words. They behave like all others.

use tenure::{AcquireError, Lease, Loss, Mode};
use tenure_test_support::setup::{HOUR, assert_idle, manual, ms, pass};
use tenure_test_support::task::Task;

use crate::queues::queue;

/// I5, I8. The table grows meanwhile, and so moves most of them.
#[test]
fn leases_that_nothing_touches_are_renewed_up_to_their_limit() {
    let (locks, clock) = manual();
    let renewed = |key: u64| locks.acquire(key, 1, ms(12 + key % 30)).auto_renew(ms(100));
    let leases: Result<Vec<Lease<'_>>, _> = (0..1_500).map(|key| renewed(key).try_now()).collect();
    let leases = leases.expect("free");
    pass(&locks, &clock, 100);
    assert_eq!(locks.len(), leases.len());
    pass(&locks, &clock, 1);
    assert_idle(&locks);
}

/// I5, I8. They have had their cell, and the memory beside it, one after the other.
#[test]
fn a_lease_has_nothing_of_the_options_of_earlier_ones() {
    let (locks, clock) = manual();
    for _ in 0..3 {
        let earlier = locks.acquire("k", 7, HOUR).lock_delay(HOUR);
        drop(earlier.auto_renew(2 * HOUR).wait().expect("free"));
    }
    let lease = locks.acquire("k", 1, ms(12)).auto_renew(ms(30)).wait();
    pass(&locks, &clock, 30);
    assert_eq!(
        locks.holder("k").unwrap().map(|held| held.owner),
        Some(1.into())
    );
    pass(&locks, &clock, 1);
    assert!(lease.expect("free").release().is_err());
    assert_idle(&locks);
}

/// I8. Only the queue knows the limit, so no renewal may take the path of a plain lease.
#[test]
fn a_renewal_by_the_guard_of_an_untouched_lease_keeps_to_its_limit() {
    let (locks, clock) = manual();
    let renewed = || locks.acquire("k", 1, ms(12)).auto_renew(ms(30)).wait();
    // A thread's first grant takes a slower path.
    drop(renewed());
    let lease = renewed().expect("free");
    let deadline = lease.renew(HOUR).expect("live");
    assert_eq!(deadline.as_nanos(), 31_000_000);
    pass(&locks, &clock, 31);
    assert_idle(&locks);
}

/// I9. Buckets are shared, so the leases are at any depth of their chains.
#[test]
fn untouched_leases_are_released_on_another_thread() {
    let (locks, clock) = manual();
    let renewed = |key: u64| locks.acquire(key, 1, ms(12)).auto_renew(HOUR).wait();
    let leases: Result<Vec<Lease<'_>>, _> = (0..300).map(renewed).collect();
    let release = || (leases.expect("free").into_iter()).all(|lease| lease.release().is_ok());
    assert!(std::thread::scope(|scope| scope.spawn(release).join()).expect("no panic"));
    assert_idle(&locks);
    pass(&locks, &clock, 12);
    assert_idle(&locks);
}

/// I8
#[test]
fn an_untouched_lease_expires_on_time_and_begins_its_lock_delay() {
    let (locks, clock) = manual();
    let _lease = locks.acquire("k", 1, ms(10)).lock_delay(ms(20)).wait();
    pass(&locks, &clock, 9);
    assert_eq!(locks.len(), 1);
    pass(&locks, &clock, 1);
    assert_eq!(locks.len(), 0);
    pass(&locks, &clock, 19);
    let refused = locks.try_acquire("k", 2, HOUR).map(drop);
    assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
    pass(&locks, &clock, 1);
    assert!(locks.try_acquire("k", 2, HOUR).is_ok());
}

/// I4, I8
#[test]
fn an_untouched_set_expires_on_time_unless_it_is_renewed() {
    let (locks, clock) = manual();
    let set = |keys| locks.acquire_all(keys, 1, ms(10)).wait().expect("free");
    let (left, renewed, late) = (set([1, 2]), set([3, 4]), set([5, 6]));
    renewed.renew(ms(20)).expect("live");
    pass(&locks, &clock, 9);
    assert!(left.is_live());
    clock.advance(ms(1));
    assert!(late.release().is_err(), "it is over, swept or not");
    locks.advance();
    assert_eq!(locks.len(), 2);
    assert!(!left.is_live() && renewed.is_live());
    pass(&locks, &clock, 10);
    assert_idle(&locks);
}

#[test]
fn leases_are_released_after_the_table_has_moved_them() {
    let (locks, _clock) = manual();
    let set = locks.acquire_all(["a", "b"], 1, HOUR).wait().expect("free");
    let lease = locks.acquire("c", 1, HOUR).auto_renew(2 * HOUR).wait();
    let others = locks.try_acquire_many(0..20_000_u64, 2, HOUR);
    assert_eq!(set.release(), Ok(()));
    assert_eq!(lease.expect("free").release(), Ok(()));
    drop(others);
    assert_idle(&locks);
}

/// I5, I7, I8
#[test]
fn a_lease_that_was_handed_over_is_renewed_and_expires() {
    let (locks, clock) = manual();
    let first = locks.try_acquire("k", 1, HOUR).expect("free");
    let mut second = Task::pending(locks.acquire("k", 2, HOUR));
    let mut third = Task::pending(locks.acquire("k", 3, ms(10)));
    let mut fourth = Task::pending(locks.acquire("k", 4, ms(10)));
    drop(first);
    drop(second.poll().expect("its turn"));
    let untouched = third.granted();
    pass(&locks, &clock, 9);
    assert_eq!(fourth.wakes(), 0);
    pass(&locks, &clock, 1);
    let renewed = fourth.granted();
    assert!(untouched.release().is_err());
    renewed.renew(ms(20)).expect("live");
    let mut lost = Task::pending(renewed.lost());
    pass(&locks, &clock, 19);
    assert_eq!(lost.poll(), None);
    pass(&locks, &clock, 1);
    assert_eq!(lost.poll(), Some(Loss::Expired));
    assert_idle(&locks);
}

/// I1, I2. There are more sharers than a queue holds in a few words.
#[test]
fn a_crowd_of_sharers_keeps_a_writer_out_until_the_last_has_gone() {
    let (locks, _clock) = manual();
    let share = |owner: u64| {
        let acquire = locks.acquire("k", owner, HOUR);
        acquire.mode(Mode::IntentionExclusive).wait()
    };
    let crowd: Result<Vec<Lease<'_>>, _> = (100..1_600).map(share).collect();
    let mut crowd = crowd.expect("intentions are compatible");
    assert!(crowd.is_sorted_by(|one, next| one.token() < next.token()));
    for step in 0..300 {
        assert_eq!(crowd.swap_remove(step * 7 % crowd.len()).release(), Ok(()));
    }
    assert_eq!(locks.len(), crowd.len());
    let mut writer = queue(&locks, "k", 1).remove(0);
    for lease in crowd {
        assert!(writer.poll().is_none());
        assert_eq!(lease.release(), Ok(()));
    }
    drop(writer.granted());
    assert_idle(&locks);
}

#[test]
fn a_sharer_that_has_expired_in_a_crowd_begins_its_lock_delay() {
    let (locks, clock) = manual();
    let share = |owner: u64, ttl| locks.acquire("k", owner, ttl).shared();
    let _delayed = share(1, ms(10)).lock_delay(HOUR).wait().expect("free");
    let _crowd: Vec<_> = (2..30).map(|owner| share(owner, HOUR).wait()).collect();
    // The wheel is not turned.
    clock.advance(ms(10));
    Task::pending(share(99, HOUR));
}
