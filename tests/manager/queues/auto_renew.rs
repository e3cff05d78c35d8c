//! `auto_renew`: the manager renews a lease, up to a limit.

use tenure::{EventKind, Lease, LockManager, Loss};
use tenure_test_support::observed::kinds;
use tenure_test_support::setup::{assert_idle, manual, ms, pass};
use tenure_test_support::task::Task;
use tenure_test_support::threads::on_threads;
use tenure_test_support::timeout::eventually;

/// A lease on "k" that the manager renews. The lengths are in ticks.
fn renewed(manager: &LockManager, ttl: u64, max_hold: u64) -> Lease<'_> {
    let acquire = manager.acquire("k", 1, ms(ttl)).auto_renew(ms(max_hold));
    acquire.try_now().expect("free")
}

/// Once a lease was renewed past its cap, further renewals would be none and are not told of.
#[test]
fn auto_renew_tells_of_no_renewal_that_changes_nothing() {
    let (manager, clock) = manual();
    let mut events = manager.events(10_000);
    let lease = renewed(&manager, 10, 35);
    let _ = lease.renew(ms(1000));
    pass(&manager, &clock, 900);
    let told = kinds(&mut events).into_iter();
    let renewals = told.filter(|&kind| kind == EventKind::Renewed).count();
    assert!(
        renewals < 20,
        "{renewals} renewals, of which one moved the deadline"
    );
}

/// A lease that is shorter than three ticks is kept for three, and not for longer.
#[test]
fn a_short_lease_is_renewed_for_a_few_ticks_each_time() {
    let (manager, clock) = manual();
    clock.advance(ms(1000));
    let _lease = renewed(&manager, 1, 500);
    for _ in 0..50 {
        pass(&manager, &clock, 1);
        let left = manager.holder("k").unwrap().expect("kept").remaining;
        assert!(left <= ms(3), "{left:?} left");
    }
}

#[test]
fn auto_renew_tells_only_of_renewals_that_move_the_deadline() {
    let (manager, clock) = manual();
    let mut events = manager.events(1000);
    let lease = renewed(&manager, 9, 10_000);
    lease.renew(ms(1000)).expect("live");
    pass(&manager, &clock, 900);
    assert_eq!(kinds(&mut events), [EventKind::Granted, EventKind::Renewed]);
    assert!(lease.is_live());
}

#[test]
fn automatic_renewal_stops_at_its_cap_even_if_the_holder_renews() {
    for renews in [false, true] {
        let (manager, clock) = manual();
        let lease = renewed(&manager, 10, 35);
        let mut lost = Task::pending(lease.lost());
        if renews {
            lease.renew(ms(1000)).expect("live");
        }
        pass(&manager, &clock, 35);
        assert!(lease.is_live());
        pass(&manager, &clock, 1);
        assert!(!lease.is_live());
        assert_eq!(lost.poll(), Some(Loss::MaxHold));
        assert!(manager.try_acquire("k", 2, ms(10)).is_ok());
    }
}

/// A turn of the wheel that comes too late: the lease has expired like any other (I4).
#[test]
fn a_renewal_that_is_held_up_revives_nothing() {
    let (manager, clock) = manual();
    let lease = renewed(&manager, 10, 1000);
    clock.advance(ms(10));
    manager.advance();
    assert!(!lease.is_live());
    assert_eq!(manager.stats().expired, 1);
    assert_idle(&manager);
}

/// No renewal outlives the lease. (Whether a lease is kept in time is for the manual clock to tell:
/// here any thread may be held up.)
#[test]
fn a_storm_of_renewed_leases_leaves_nothing() {
    let manager = LockManager::new();
    on_threads(0..4, |owner| {
        for round in 0..3_000 {
            let acquire = manager.acquire(round % 7, owner, ms(3)).auto_renew(ms(500));
            if let Ok(lease) = acquire.try_now() {
                if round % 50 == 0 {
                    std::thread::sleep(ms(5));
                }
                let _ = lease.release();
            }
        }
    });
    assert_eq!(manager.iter().count(), 0, "leases are seen");
    for key in 0..7_u64 {
        assert!(manager.try_acquire(key, 9, ms(10)).is_ok());
    }
    std::thread::sleep(ms(20));
    // The driver may have ended a lease, and not have counted that yet.
    eventually("the count", || manager.is_empty());
    assert_idle(&manager);
}

#[test]
fn a_lease_that_is_entered_with_auto_renew_is_renewed_from_then_on() {
    let (manager, clock) = manual();
    let plain = manager.try_acquire("k", 1, ms(2)).expect("free");
    pass(&manager, &clock, 1);
    let enters = manager.acquire("k", 1, ms(1)).reentrant();
    let kept = enters.auto_renew(ms(20)).try_now().expect("entered");
    let mut lost = Task::pending(plain.lost());
    for passed in 0..20 {
        assert!(plain.is_live() && kept.is_live(), "{passed} ticks later");
        pass(&manager, &clock, 1);
    }
    pass(&manager, &clock, 1);
    assert_eq!(lost.poll(), Some(Loss::MaxHold));
    drop((plain, kept));
    assert_idle(&manager);
}

/// In a session, only the end at the limit counts: that of the last hold that has one.
#[test]
fn in_a_session_the_limit_of_a_hold_is_that_of_the_lease() {
    let (manager, clock) = manual();
    let session = manager.session(1, ms(50)).expect("in range");
    let first = session.acquire("k").auto_renew(ms(60));
    let first = first.try_now().expect("free");
    pass(&manager, &clock, 40);
    session.keep_alive().expect("live");
    let again = session.acquire("k").reentrant().auto_renew(ms(60));
    let again = again.try_now().expect("entered");
    let mut lost = Task::pending(first.lost());
    for _ in 0..60 {
        session.keep_alive().expect("live");
        assert!(first.is_live() && again.is_live());
        pass(&manager, &clock, 1);
    }
    pass(&manager, &clock, 1);
    assert_eq!(lost.poll(), Some(Loss::MaxHold));
    drop((first, again));
    session.close().expect("live");
    assert_idle(&manager);
}

#[test]
fn a_lease_of_one_tick_is_renewed_though_its_waiter_takes_it_in_its_last_tick() {
    let (manager, clock) = manual();
    let first = manager.try_acquire("k", 1, ms(10)).expect("free");
    let mut waits = Task::pending(manager.acquire("k", 2, ms(1)).auto_renew(ms(100)));
    drop(first);
    pass(&manager, &clock, 2);
    let lease = waits.granted();
    pass(&manager, &clock, 10);
    assert!(lease.is_live());
}
