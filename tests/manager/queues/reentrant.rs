//! A lease that its owner enters again is what the holds that are still in make of it.

use std::mem::forget;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tenure::{AcquireError, Lease, LockManager, Loss, Mode};
use tenure_test_support::observed::delay_of;
use tenure_test_support::setup::{assert_idle, manual, manual_with, ms, pass, share};
use tenure_test_support::task::Task;

/// Enters the key for the first owner.
fn enter(manager: &LockManager, ttl: u64) -> tenure::Acquire<'_> {
    manager.acquire("k", 1, ms(ttl)).reentrant()
}

fn is_held(refused: &Result<Lease<'_>, AcquireError>) -> bool {
    matches!(refused, Err(AcquireError::Held { .. }))
}

#[test]
fn an_inner_ttl_does_not_shorten_the_renewals_of_the_outer_hold() {
    let (manager, clock) = manual();
    let outer = manager.acquire("k", 1, ms(100)).auto_renew(ms(10_000));
    let outer = outer.try_now().expect("free");
    drop(
        enter(&manager, 1)
            .auto_renew(ms(10_000))
            .try_now()
            .expect("its own"),
    );
    pass(&manager, &clock, 200);
    let left = outer.remaining();
    assert!(left > ms(60) && left <= ms(101), "{left:?} are left");
    clock.advance(ms(5));
    assert!(outer.is_live(), "the driver was held up for 5 ms");
}

#[test]
fn a_lease_is_exclusive_while_one_of_its_holds_is() {
    let (manager, clock) = manual();
    let share = || manager.acquire("k", 2, ms(10)).shared().try_now();
    let outer = manager.try_acquire("k", 1, ms(100)).expect("free");
    let mut inner = enter(&manager, 200).try_now().expect("its own");
    inner.downgrade().expect("live");
    assert!(is_held(&share()), "beside an exclusive entry (I1)");
    assert_eq!(
        (inner.mode(), outer.mode()),
        (Mode::Exclusive, Mode::Exclusive)
    );
    let mut lost = Task::pending(outer.lost());
    pass(&manager, &clock, 99);
    assert!(is_held(&share()));
    // The outer hold is over, and has no claim to what others share.
    pass(&manager, &clock, 1);
    drop(share().expect("only shares are left"));
    assert_eq!(lost.poll(), Some(Loss::Expired));
    assert!(!outer.is_live() && outer.renew(ms(100)).is_err() && outer.release().is_err());
    assert!(inner.is_live());
    inner.upgrade(ms(100)).wait().expect("alone");
    inner.release().expect("live");
    assert_idle(&manager);
}

/// To say that it is exclusive already is a promise to that guard.
#[test]
fn an_upgrade_within_an_exclusive_lease_outlasts_the_outer_hold() {
    let (manager, _) = manual();
    let outer = manager.try_acquire("k", 1, ms(100)).expect("free");
    let mut inner = enter(&manager, 100).shared().try_now().expect("covered");
    inner.upgrade(ms(100)).wait().expect("it is exclusive");
    outer.release().expect("live");
    assert!(
        is_held(&manager.acquire("k", 2, ms(10)).shared().try_now()),
        "I1"
    );
    assert_eq!(inner.mode(), Mode::Exclusive);
}

#[test]
fn a_hold_that_is_left_takes_all_with_it_but_its_minimum_hold() {
    let delayed = |min_hold: u64| {
        let (manager, clock) = manual();
        let outer = manager.try_acquire("k", 1, ms(50)).expect("free");
        let inner = enter(&manager, 1_000).lock_delay(ms(5_000));
        let inner = inner.min_hold(ms(min_hold)).try_now().expect("its own");
        assert_eq!(outer.remaining(), ms(1_000));
        inner.release().expect("live");
        assert_eq!(outer.remaining(), ms(50));
        pass(&manager, &clock, 50);
        assert!(!outer.is_live());
        delay_of(&manager, "k")
    };
    assert_eq!(delayed(0), Duration::ZERO);
    // With the tick of the grant.
    assert_eq!(delayed(100), ms(51));
}

#[test]
fn a_hold_that_is_given_up_while_it_waits_leaves_no_trace() {
    let (manager, clock) = manual();
    let other = manager.try_acquire("k", 2, ms(100)).expect("free");
    let outer = Task::pending(manager.acquire("k", 1, ms(50)));
    let inner = enter(&manager, 1_000)
        .lock_delay(ms(5_000))
        .min_hold(ms(5_000));
    let inner = Task::pending(inner);
    other.release().expect("live");
    let mut outer = outer;
    let outer = outer.granted();
    assert_eq!(outer.remaining(), ms(1_000), "both have been granted");
    drop(inner);
    assert_eq!(outer.remaining(), ms(50));
    pass(&manager, &clock, 50);
    assert!(manager.try_acquire("k", 2, ms(10)).is_ok());
}

#[test]
fn a_guard_renews_its_own_hold_and_a_token_all_of_them() {
    let (manager, clock) = manual();
    let outer = manager.try_acquire("k", 1, ms(50)).expect("free");
    let inner = enter(&manager, 50).try_now().expect("its own");
    let until = inner.renew(ms(200)).expect("live");
    assert_eq!(until, manager.now().saturating_add(ms(200)));
    drop(inner);
    assert_eq!(
        outer.remaining(),
        ms(50),
        "what the inner guard has renewed is its own"
    );
    let inner = enter(&manager, 50).try_now().expect("its own");
    manager.renew("k", outer.token(), ms(200)).expect("live");
    outer.release().expect("live");
    assert_eq!(inner.remaining(), ms(200), "I5");
    pass(&manager, &clock, 199);
    inner.release().expect("live");
    assert_idle(&manager);
}

/// I9: thousands of holds that are never left.
#[test]
fn lost_holds_take_neither_memory_nor_time_for_long() {
    let (manager, clock) = manual();
    let held = manager.acquire("k", 1, ms(1_000)).auto_renew(Duration::MAX);
    let held = held.try_now().expect("free");
    for _ in 0..1_000 {
        for _ in 0..10 {
            forget(enter(&manager, 5).try_now().expect("its own"));
        }
        pass(&manager, &clock, 1);
    }
    let holds = manager.snapshot()[0].holders[0].entries;
    assert!((1..=51).contains(&holds), "{holds} count still");
    pass(&manager, &clock, 5);
    assert_eq!(manager.snapshot()[0].holders[0].entries, 1);
    held.release().expect("live");
    assert_idle(&manager);
}

#[test]
fn a_guard_that_a_panic_drops_has_ended_uncleanly() {
    let (manager, clock) = manual();
    let delay = |panics: bool, entered: bool| {
        let held = || {
            let lease = enter(&manager, 100);
            lease.lock_delay(ms(40)).try_now().expect("free")
        };
        let outer = entered.then(|| manager.try_acquire("k", 1, ms(100)).expect("free"));
        let worker = catch_unwind(AssertUnwindSafe(|| {
            let _lease = held();
            assert!(!panics, "the job has failed");
        }));
        assert_eq!(worker.is_err(), panics);
        drop(outer);
        let delayed = delay_of(&manager, "k");
        pass(&manager, &clock, 50);
        delayed
    };
    for entered in [false, true] {
        assert_eq!(delay(false, entered), Duration::ZERO);
        // From the end of the tick.
        assert_eq!(delay(true, entered), ms(41), "as if it had expired");
    }
}

/// An orderly call by a destructor during a panic is no crash of its own.
#[test]
fn a_lease_that_is_taken_and_dropped_during_a_panic_ends_cleanly() {
    struct CleansUp<'m>(&'m LockManager);
    impl Drop for CleansUp<'_> {
        fn drop(&mut self) {
            let lease = self.0.acquire("k", 1, ms(100)).lock_delay(ms(40));
            drop(lease.try_now().expect("free"));
        }
    }
    let (manager, _) = manual();
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        let _cleans_up = CleansUp(&manager);
        panic!("it has failed");
    }));
    assert!(panicked.is_err());
    assert!(manager.try_acquire("k", 2, ms(10)).is_ok());
}

/// An upgrade is a grant of its own: its time begins with it.
#[test]
fn the_age_of_an_upgraded_lease_counts_from_the_upgrade() {
    let (manager, clock) = manual_with(LockManager::builder().introspection(true));
    let mut lease = share(&manager, "k", 1, ms(50_000));
    pass(&manager, &clock, 10_000);
    lease.upgrade(ms(50_000)).wait().expect("alone");
    pass(&manager, &clock, 10_000);
    assert_eq!(manager.snapshot()[0].holders[0].age, Some(ms(10_000)));
}

/// A lease that was granted to a waiter which never took notice of it has protected nothing: it has
/// no lock-delay, and is not renewed.
#[test]
fn a_lease_that_no_caller_has_had_leaves_no_trace() {
    for polls in [false, true] {
        let (manager, clock) = manual();
        let held = manager.try_acquire("k", 1, ms(10)).expect("free");
        let asks = manager.acquire("k", 2, ms(10)).lock_delay(ms(1_000));
        let mut waiting = Task::pending(asks.auto_renew(ms(60_000)));
        held.release().expect("live");
        pass(&manager, &clock, 9);
        assert!(is_held(&manager.try_acquire("k", 3, ms(10))));
        pass(&manager, &clock, 1);
        if polls {
            let lease = waiting.granted();
            assert_eq!(lease.remaining(), ms(10));
        } else {
            drop(manager.try_acquire("k", 3, ms(10)).expect("it has expired"));
        }
        drop(waiting);
        assert!(manager.try_acquire("k", 3, ms(10)).is_ok());
    }
}

#[test]
fn a_snapshot_tells_the_mode_of_the_holds_that_are_left() {
    let (manager, clock) = manual();
    let _outer = manager.try_acquire("k", 1, ms(10)).expect("free");
    let _inner = enter(&manager, 20).shared().try_now().expect("covered");
    clock.advance(ms(10));
    assert_eq!(manager.snapshot()[0].holders[0].mode, Mode::Shared);
    assert_eq!(
        manager.iter().next().map(|holder| holder.mode),
        Some(Mode::Shared)
    );
}

#[test]
fn a_session_that_a_panic_drops_has_ended_uncleanly() {
    for panics in [false, true] {
        let (manager, _) = manual();
        let worker = catch_unwind(AssertUnwindSafe(|| {
            let session = manager.session(1, ms(100)).expect("in range");
            let lease = session.acquire("k").lock_delay(ms(40)).try_now();
            lease.expect("free").detach();
            assert!(!panics, "the job has failed");
        }));
        assert_eq!(worker.is_err(), panics);
        let delayed = delay_of(&manager, "k");
        assert_eq!(delayed, ms(if panics { 41 } else { 0 }));
    }
}

/// Two acquisitions of one owner are granted together, and the second takes notice late.
fn granted_together<'m>(
    manager: &'m LockManager,
    second: tenure::Acquire<'m>,
) -> (Lease<'m>, Task<tenure::Acquire<'m>>) {
    let held = manager.try_acquire("k", 9, ms(10)).expect("free");
    let mut first = Task::pending(manager.acquire("k", 1, ms(60_000)));
    let second = Task::pending(second);
    held.release().expect("live");
    (first.granted(), second)
}

#[test]
fn a_hold_that_has_lapsed_unseen_is_entered_anew() {
    for renewed in [false, true] {
        let (manager, clock) = manual();
        let asks = enter(&manager, 1_000);
        let asks = if renewed {
            asks.auto_renew(ms(60_000))
        } else {
            asks
        };
        let (outer, mut inner) = granted_together(&manager, asks);
        pass(&manager, &clock, 2_000);
        let inner = inner.granted();
        drop(outer);
        assert_eq!(inner.remaining(), ms(1_000), "its own time, from now on");
    }
}

/// I1: the hold of a waiter that came too late does not come back beside others.
#[test]
fn a_hold_that_its_waiter_has_lost_is_gone() {
    let (manager, clock) = manual();
    let asks = enter(&manager, 10).auto_renew(ms(60_000));
    let (mut outer, mut inner) = granted_together(&manager, asks);
    outer.downgrade().expect("live");
    pass(&manager, &clock, 50);
    let reader = manager.acquire("k", 3, ms(60_000)).shared().try_now();
    let reader = reader.expect("the exclusive entry has lapsed");
    let told = inner.poll().expect("its own lease is in the way");
    assert!(
        matches!(told, Err(AcquireError::Deadlock { .. })),
        "{told:?}"
    );
    pass(&manager, &clock, 5);
    let modes = manager
        .holders("k")
        .unwrap()
        .into_iter()
        .map(|holder| holder.mode);
    assert_eq!(modes.collect::<Vec<_>>(), [Mode::Shared, Mode::Shared]);
    drop((outer, reader));
    assert_idle(&manager);
}

/// I8: the wheel has nothing to do for a hold that no caller takes notice of.
#[test]
fn a_hold_that_has_lapsed_unseen_does_not_turn_the_wheel() {
    let (manager, clock) = manual();
    let asks = enter(&manager, 10).auto_renew(ms(60_000));
    let (_outer, _inner) = granted_together(&manager, asks);
    pass(&manager, &clock, 1_000);
    let mut turns = 0;
    let end = manager.now().saturating_add(ms(1_000));
    while let Some(next) = manager.next_wakeup().filter(|&next| next < end) {
        clock.set(next.max(manager.now().saturating_add(ms(1))));
        manager.advance();
        turns += 1;
    }
    assert!(turns < 10, "{turns} turns in a second");
}

#[test]
fn an_upgrade_at_the_limit_of_its_hold_is_refused() {
    let (manager, clock) = manual();
    let outer = manager.acquire("k", 1, ms(60_000)).shared().try_now();
    let outer = outer.expect("free");
    let inner = enter(&manager, 50).shared().auto_renew(ms(100)).try_now();
    let mut inner = inner.expect("its own");
    pass(&manager, &clock, 200);
    let upgraded = inner.upgrade(ms(60_000)).wait();
    assert!(
        matches!(upgraded, Err(AcquireError::Lapsed { .. })),
        "{upgraded:?}"
    );
    assert!(outer.is_live(), "as it was");
}

#[test]
fn a_guard_whose_hold_is_forgotten_is_told() {
    let (manager, clock) = manual();
    let outer = manager.try_acquire("k", 1, ms(10)).expect("free");
    let first = enter(&manager, 60_000).try_now().expect("its own");
    let mut lost = Task::pending(outer.lost());
    pass(&manager, &clock, 50);
    assert!(outer.is_live(), "the inner entry holds all that it had");
    let more: Vec<_> = (0..20)
        .map(|_| enter(&manager, 60_000).try_now().expect("its own"))
        .collect();
    assert_eq!(outer.is_live(), lost.poll().is_none());
    drop((first, more, outer));
    assert_idle(&manager);
}

/// An owner is granted the key while a second reentrant acquisition of the same owner waits. The
/// second one enters at once.
#[test]
fn a_reentrant_acquisition_that_waits_enters_when_its_owner_is_granted() {
    let (manager, _) = manual();
    let held = manager.try_acquire("k", 1, ms(1000)).expect("free");
    let mut first = Task::pending(manager.acquire("k", 2, ms(1000)).reentrant());
    let mut second = Task::pending(manager.acquire("k", 2, ms(1000)).reentrant());
    drop(held);
    let _outer = first.granted();
    let now = manager.acquire("k", 2, ms(1000)).reentrant().try_now();
    assert!(now.is_ok(), "one that comes now enters at once");
    assert!(
        second.poll().is_some(),
        "one that has waited for longer does not"
    );
}

#[test]
fn the_outer_hold_outlives_upgrades_of_inner_ones() {
    let (manager, _) = manual();
    let read = || enter(&manager, 100).shared().try_now().expect("its own");
    let outer = read();
    let (lost, mut newest) = (outer.lost(), outer.token());
    for _ in 0..3 {
        let mut inner = read();
        inner.upgrade(ms(100)).wait().expect("alone");
        assert!(inner.token() > newest, "I2");
        newest = inner.token();
        assert!(outer.is_live());
        inner.release().expect("live");
        assert_eq!((outer.mode(), lost.now()), (Mode::Shared, None));
        assert!(is_held(&manager.try_acquire("k", 2, ms(10))), "I1");
        drop(share(&manager, "k", 2, ms(10)));
        outer.renew(ms(200)).expect("live");
    }
    outer.release().expect("live");
    assert_eq!(lost.now(), Some(Loss::Released));
    assert_idle(&manager);
}

/// I6: each token releases a hold that has it.
#[test]
fn a_hold_keeps_its_token_through_the_upgrade_of_another() {
    for upgraded in [0, 1] {
        for first in [0, 1] {
            let (manager, _) = manual();
            let mut holds =
                [(); 2].map(|()| enter(&manager, 100).shared().try_now().expect("its own"));
            holds[upgraded].upgrade(ms(100)).wait().expect("alone");
            let tokens = holds.map(Lease::detach);
            manager.release("k", tokens[first]).expect("live");
            let left = manager.validate("k", tokens[1 - first]).expect("live");
            assert_eq!(left.mode == Mode::Shared, first == upgraded);
            manager.release("k", tokens[1 - first]).expect("live");
            assert_idle(&manager);
        }
    }
}

/// A write under the old token would be rejected.
#[test]
fn the_second_hold_that_upgrades_gets_the_token_of_the_first() {
    let (manager, _) = manual();
    let session = manager.session(1, ms(100)).expect("in range");
    let share = |()| {
        session
            .acquire("k")
            .shared()
            .reentrant()
            .try_now()
            .expect("its own")
    };
    let [last, mut outer, mut inner] = [(); 3].map(share);
    inner.upgrade(ms(100)).wait().expect("alone");
    outer.upgrade(ms(100)).wait().expect("exclusive already");
    assert_eq!(outer.token(), inner.token());
    drop(inner);
    assert_eq!(outer.mode(), Mode::Exclusive);
    drop((outer, last));
    assert!(session.is_empty() && manager.is_empty());
}

/// I4: others may have shared the key since the exclusive hold lapsed.
#[test]
fn an_upgrade_revives_no_lapsed_hold() {
    let (manager, clock) = manual();
    let outer = enter(&manager, 10).try_now().expect("free");
    let mut inner = enter(&manager, 100).shared().try_now().expect("covered");
    pass(&manager, &clock, 10);
    inner.upgrade(ms(100)).wait().expect("alone");
    assert!(!outer.is_live() && outer.renew(ms(10)).is_err());
}

/// Sessions are no way around each other: a lease is entered from where it was acquired.
#[test]
fn a_lease_is_entered_in_its_own_session_only() {
    let (manager, _) = manual();
    let plain = manager.try_acquire("k", 1, ms(10)).expect("free");
    let session = manager.session(1, ms(1000)).expect("opens");
    assert!(session.acquire("k").reentrant().try_now().is_err());
    drop(plain);
    let outer = session.try_acquire("k").expect("free");
    let plain = enter(&manager, 1000);
    assert!(plain.try_now().is_err());
    let inner = session.acquire("k").reentrant().try_now().expect("its own");
    assert_eq!(inner.token(), outer.token());
    drop(inner);
    assert!(outer.is_live());
}

#[test]
fn a_lease_that_is_entered_again_is_free_after_its_last_release() {
    for counted_from_the_start in [false, true] {
        let (manager, clock) = manual();
        let again = |ttl| enter(&manager, ttl);
        let outer = if counted_from_the_start {
            again(20).try_now()
        } else {
            manager.try_acquire("k", 1, ms(20))
        };
        let outer = outer.expect("free");
        let inner = again(5).try_now().expect("its own");
        assert_eq!(inner.token(), outer.token(), "same token");
        assert_eq!(inner.deadline(), outer.deadline(), "never moved back");
        assert!(matches!(
            manager.acquire("k", 2, ms(5)).reentrant().try_now(),
            Err(AcquireError::Held { .. })
        ));
        assert!(manager.try_acquire("k", 1, ms(5)).is_err(), "not asked for");
        let mut waiting = Task::pending(manager.acquire("k", 2, ms(20)));
        let third = again(30).try_now().expect("its own, before all who wait");
        assert_eq!(outer.deadline(), third.deadline());
        outer.release().expect("live");
        assert!(waiting.poll().is_none());
        drop(inner);
        pass(&manager, &clock, 29);
        assert!(third.is_live(), "as long as the last entry asked for");
        assert!(waiting.poll().is_none());
        let token = third.token();
        third.release().expect("live");
        let next = waiting.granted();
        assert!(next.token() > token);
        drop(next);
        assert_idle(&manager);
    }
}

/// It is a grant like any other: what the owner has waiting for the key enters it.
#[test]
fn an_upgrade_lets_in_the_owners_acquisitions_that_would_enter() {
    let (manager, _) = manual();
    for gives_up in [true, false] {
        let shared = || manager.acquire("k", 1, ms(50)).shared().try_now();
        let mut lease = shared().expect("free");
        let other = manager.acquire("k", 2, ms(50)).shared();
        let other = other.try_now().expect("shared");
        let before = lease.token();
        let mut upgrade = Task::pending(lease.upgrade(ms(50)));
        // A shared lease does not cover it, and an exclusive one does.
        let mut inner = Task::pending(enter(&manager, 50));
        let mut stranger = Task::pending(manager.acquire("k", 3, ms(50)));
        if gives_up {
            // Its own shared lease would keep it out for ever.
            drop(upgrade);
            let told = inner.poll().expect("told").map(drop);
            assert!(matches!(told, Err(AcquireError::Deadlock { .. })));
            drop((lease, other));
            drop(stranger.granted());
            continue;
        }
        other.release().expect("live");
        assert_eq!(upgrade.poll(), Some(Ok(())));
        drop(upgrade);
        assert!(lease.token() > before);
        let inner = inner.granted();
        assert_eq!(inner.token(), lease.token());
        lease.release().expect("entered twice");
        assert!(stranger.poll().is_none(), "left once");
        inner.release().expect("live");
        drop(stranger.granted());
    }
    assert_idle(&manager);
}
