//! Upgrades and downgrades between shared and exclusive leases.

use tenure::{AcquireError, EventKind, LockManager, Loss, Mode};
use tenure_test_support::observed::{drain, kinds};
use tenure_test_support::setup::{assert_idle, manual, manual_with, ms, pass, share};
use tenure_test_support::task::Task;

/// `downgrade` finds that the lease is over, and ends it. Subscribers are told of the expiry.
#[test]
fn an_expiry_that_a_downgrade_comes_upon_is_told() {
    let (manager, clock) = manual();
    let mut events = manager.events(100);
    let mut lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    clock.advance(ms(10));
    lease.downgrade().expect_err("it is over");
    pass(&manager, &clock, 20);
    assert_eq!(
        kinds(&mut events),
        [EventKind::Granted, EventKind::Expired, EventKind::Reclaimed]
    );
}

#[test]
fn a_lease_keeps_its_age_when_it_is_downgraded() {
    let (manager, clock) = manual_with(LockManager::builder().introspection(true));
    let mut lease = manager.try_acquire("k", 1, ms(1000)).expect("free");
    pass(&manager, &clock, 100);
    assert_eq!(manager.snapshot()[0].holders[0].age, Some(ms(100)));
    lease.downgrade().expect("live");
    assert_eq!(manager.snapshot()[0].holders[0].age, Some(ms(100)));
}

/// The event of an upgrade is documented as `Renewed`, and is `Granted` with another token.
#[test]
fn an_upgrade_tells_what_becomes_of_the_old_token() {
    let (manager, _) = manual();
    let mut events = manager.events(100);
    let mut lease = share(&manager, "k", 1, ms(1000));
    lease.upgrade(ms(1000)).wait().expect("alone");
    lease.release().expect("live");
    let mut open = std::collections::BTreeSet::new();
    for event in drain(&mut events) {
        match event.kind {
            EventKind::Granted => _ = open.insert(event.token),
            EventKind::Released | EventKind::Expired | EventKind::Revoked => {
                open.remove(&event.token);
            }
            _ => {}
        }
    }
    assert!(open.is_empty(), "granted and never ended: {open:?}");
}

/// The lease goes on, with another token. Its watchers are told of its end, and not of the upgrade.
#[test]
fn an_upgrade_is_no_loss() {
    let (manager, _) = manual();
    let mut lease = share(&manager, "k", 1, ms(10));
    let mut lost = Task::pending(lease.lost());
    lease.upgrade(ms(10)).wait().expect("alone");
    assert!(lost.poll().is_none());
    lease.release().expect("live");
    assert_eq!(lost.poll(), Some(Loss::Released));
}

/// A sole holder is not in its own way.
#[test]
fn a_sole_shared_holder_upgrades() {
    let (manager, _) = manual();
    let mut lease = share(&manager, "k", 1, ms(20));
    let shared = lease.token();
    let mut waiting = Task::pending(manager.acquire("k", 2, ms(20)));
    lease.upgrade(ms(30)).wait().expect("nobody else shares");
    assert_eq!(lease.mode(), Mode::Exclusive);
    assert!(lease.token() > shared, "a grant has a token of its own");
    assert_eq!(lease.remaining(), ms(30));
    assert!(waiting.poll().is_none(), "it comes before all who wait");
    assert!(manager.validate("k", shared).is_err());
    lease.release().expect("live");
    assert!(waiting.poll().expect("granted").is_ok());
    drop(waiting);
    assert_idle(&manager);
}

/// Of two upgraders, exactly one is told `Deadlock`.
#[test]
fn the_second_of_two_upgraders_is_told() {
    let (manager, _) = manual();
    let read = |owner| share(&manager, "k", owner, ms(50));
    let (mut a, mut b) = (read(1), read(2));
    {
        let mut first = Task::pending(a.upgrade(ms(50)));
        let second = b.upgrade(ms(50)).wait();
        let Err(AcquireError::Deadlock { cycle }) = second else {
            panic!("{second:?}");
        };
        assert_eq!(cycle.waits.len(), 2);
        assert!(
            manager.acquire("k", 3, ms(50)).shared().try_now().is_err(),
            "upgrade first"
        );
        assert!(b.is_live(), "as it was");
        b.release().expect("live");
        first.granted();
        assert_eq!(first.wakes(), 1);
    }
    assert_eq!(a.mode(), Mode::Exclusive);
    drop(a);
    assert_idle(&manager);
}

/// An owner whose lease is over holds up no other owner, so its upgrade is no deadlock.
#[test]
fn an_upgrade_of_a_lease_that_is_over_is_no_deadlock() {
    let (manager, clock) = manual();
    let share = |owner, ttl| manager.acquire("k", owner, ms(ttl)).shared().try_now();
    let mut gone = share(1, 10).expect("shared");
    let mut first = share(2, 50).expect("shared");
    let _other = share(3, 50).expect("shared");
    let token = gone.token();
    pass(&manager, &clock, 10);
    let _waits = Task::pending(first.upgrade(ms(50)));
    let lapsed = Err(AcquireError::Lapsed { token });
    assert_eq!(gone.upgrade(ms(50)).wait(), lapsed);
    assert_eq!(manager.stats().deadlocks, 0);
}

#[test]
fn an_upgrade_may_be_dropped_at_any_time() {
    let (manager, _) = manual();
    let read = |owner| share(&manager, "k", owner, ms(50));
    let (mut a, b) = (read(1), read(2));
    drop(Task::pending(a.upgrade(ms(50))));
    assert_eq!((a.mode(), manager.waiting()), (Mode::Shared, 0));
    {
        let upgrade = Task::pending(a.upgrade(ms(50)));
        b.release().expect("live");
        drop(upgrade);
    }
    assert_eq!(a.mode(), Mode::Exclusive, "granted as it was dropped");
    assert!(a.is_live());
    a.release().expect("live");
    assert_idle(&manager);
}

/// There is no gap: no other owner is granted the key exclusively in between, and it is the same
/// lease.
#[test]
fn a_downgraded_lease_lets_sharers_in_and_nobody_else() {
    for plain in [true, false] {
        let (manager, _) = manual();
        let acquire = manager.acquire("k", 1, ms(50));
        let mut lease = if plain {
            acquire.try_now().expect("free")
        } else {
            acquire.lock_delay(ms(5)).try_now().expect("free")
        };
        let (token, deadline) = (lease.token(), lease.deadline());
        let mut reader = Task::pending(manager.acquire("k", 2, ms(50)).shared());
        let mut writer = Task::pending(manager.acquire("k", 3, ms(50)));
        lease.downgrade().expect("live");
        assert_eq!(
            (lease.token(), lease.deadline(), lease.mode()),
            (token, deadline, Mode::Shared)
        );
        let reading = reader.granted();
        assert!(reading.token() > token);
        assert!(writer.poll().is_none());
        drop((lease, reading));
        assert!(writer.poll().expect("granted").is_ok());
        drop(writer);
        assert_idle(&manager);
    }
}

/// I8. Another hold keeps the lease, so no lease ends at that tick.
#[test]
fn an_upgrade_lapses_at_the_max_hold_of_its_hold() {
    let (manager, clock) = manual();
    let read = |owner| manager.acquire("k", owner, ms(1_000)).shared().reentrant();
    let _readers = [1, 2].map(|owner| read(owner).try_now().unwrap());
    let mut hold = read(1).auto_renew(ms(10)).try_now().unwrap();
    let mut upgrade = Task::pending(hold.upgrade(ms(1_000)));
    let mut behind = Task::pending(read(3));
    pass(&manager, &clock, 11);
    assert_eq!((upgrade.wakes(), behind.wakes()), (1, 1));
    assert!(matches!(
        upgrade.poll(),
        Some(Err(AcquireError::Lapsed { .. }))
    ));
    assert!(matches!(behind.poll(), Some(Ok(_))));
}

/// The old token still names the lease after the upgrade, since another hold has it.
#[test]
fn a_reentrant_waiter_that_an_upgrade_does_not_cover_is_told_of_the_deadlock() {
    let (manager, _clock) = manual();
    let ask = |owner| manager.acquire("k", owner, ms(1_000)).reentrant();
    let [mut first, _second, other] = [1, 1, 2].map(|owner| ask(owner).shared().try_now().unwrap());
    let mut upgrade = Task::pending(first.upgrade_to(Mode::SharedIntentionExclusive, ms(1_000)));
    let _before = Task::pending(ask(3));
    let mut writer = Task::pending(ask(1));
    drop(other);
    assert!(matches!(upgrade.poll(), Some(Ok(()))));
    assert!(matches!(
        writer.poll(),
        Some(Err(AcquireError::Deadlock { .. }))
    ));
}
