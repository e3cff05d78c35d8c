//! What servers change about leases of remote clients: deadlines that come earlier, owners,
//! holders.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tenure::{
    AcquireError, EventKind, FencingToken, LockManager, Mode, OwnerId, RenewError, ToKey,
};
use tenure_test_support::observed::kinds;
use tenure_test_support::setup::{HOUR, assert_idle, hold, limited, manual, manual_with, ms, pass};
use tenure_test_support::task::Task;
use tenure_test_support::threads::on_threads;

/// Plain, shared with another, and one that the key's queue holds.
fn leases(manager: &LockManager) -> Vec<FencingToken> {
    let plain = manager.try_acquire("plain", 1, HOUR).expect("free");
    let shared = |owner: u64| manager.acquire("shared", owner, HOUR).shared().try_now();
    shared(2).expect("free").detach();
    let options = manager
        .acquire("queued", 1, HOUR)
        .lock_delay(ms(5))
        .try_now();
    let tokens = [
        plain,
        shared(1).expect("it is shared"),
        options.expect("free"),
    ];
    tokens.into_iter().map(tenure::Lease::detach).collect()
}

const KEYS: [&str; 3] = ["plain", "shared", "queued"];

#[test]
fn a_lease_lasts_exactly_for_a_ttl_that_is_set() {
    let (manager, clock) = manual();
    for (key, token) in KEYS.into_iter().zip(leases(&manager)) {
        for ttl in [20, 5, 300, 10] {
            let deadline = manager.set_ttl(key, token, ms(ttl)).expect("in force");
            assert_eq!(deadline, manager.now().saturating_add(ms(ttl)), "{key}");
            let holder = manager.validate(key, token).expect("in force");
            assert_eq!((holder.remaining, holder.owner), (ms(ttl), OwnerId(1)));
        }
        pass(&manager, &clock, 9);
        assert!(manager.validate(key, token).is_ok());
        pass(&manager, &clock, 1);
        assert!(manager.validate(key, token).is_err(), "{key}");
        let late = manager.set_ttl(key, token, ms(10));
        assert_eq!(late, Err(RenewError::Expired { token }));
    }
    let token = FencingToken::new(1 << 40).expect("in range");
    assert_eq!(
        manager.set_ttl("plain", token, ms(10)),
        Err(RenewError::NeverGranted { token })
    );
}

#[test]
fn a_lease_goes_to_another_owner_with_its_token() {
    let (manager, _) = manual();
    for (key, token) in KEYS.into_iter().zip(leases(&manager)) {
        let before = manager.validate(key, token).expect("in force");
        manager.transfer(key, token, 9).expect("in force");
        let after = manager.validate(key, token).expect("in force");
        assert_eq!(after.owner, OwnerId(9));
        assert_eq!((after.deadline, after.mode), (before.deadline, before.mode));
        // Its new owner enters it again, and the old one does not.
        let enter = |owner: u64| {
            manager
                .acquire(key, owner, HOUR)
                .mode(before.mode)
                .reentrant()
        };
        assert_eq!(enter(9).try_now().expect("its own").token(), token, "{key}");
        manager.release(key, token).expect("in force");
    }
    let session = manager.session(1, HOUR).expect("in range");
    let token = session.try_acquire("a").expect("free").detach();
    assert_eq!(
        manager.set_ttl("a", token, ms(10)),
        Err(RenewError::InSession { token })
    );
    manager.transfer("a", token, 2).expect("in force");
    assert_eq!(
        manager.holder("a").unwrap().map(|holder| holder.owner),
        Some(OwnerId(2))
    );
}

#[test]
fn a_holder_is_replaced_before_all_waiters() {
    let (manager, clock) = manual();
    let old = leases(&manager);
    for (key, old) in KEYS.into_iter().zip(old) {
        let mut waits = Task::new(manager.acquire(key, 3, HOUR));
        assert!(waits.poll().is_none());
        let new = manager.replace(key, 4, HOUR).expect("whoever has it");
        assert!(new.token() > old, "I2");
        assert!(manager.validate(key, old).is_err());
        assert_eq!(manager.holders(key).unwrap().len(), 1);
        pass(&manager, &clock, 100);
        assert!(waits.poll().is_none(), "{key}");
        let newer = manager.replace(key, 5, HOUR).expect("whoever has it");
        assert!(!new.is_live() && newer.token() > new.token());
        newer.release().expect("in force");
        assert!(waits.poll().is_some(), "{key}");
    }
    manager
        .replace("free", 1, HOUR)
        .expect("free")
        .release()
        .expect("in force");
    let bad = manager.replace("free", 1, ms(0)).map(drop);
    assert!(matches!(bad, Err(AcquireError::TtlTooShort { .. })));
}

/// The guard has noted a later deadline than the one that was set. (I5)
#[test]
fn a_guard_renews_a_lease_that_was_shortened() {
    let (manager, clock) = manual();
    let mut lease = manager.try_acquire("a", 1, ms(100)).expect("free");
    let set = manager.set_ttl("a", lease.token(), ms(10));
    set.expect("in force");
    lease.downgrade().expect("in force");
    let deadline = lease.renew(ms(50)).expect("in force");
    assert_eq!(deadline, manager.now().saturating_add(ms(50)));
    pass(&manager, &clock, 49);
    assert!(lease.is_live());
}

#[test]
fn automatic_renewal_ends_with_a_ttl_that_is_set() {
    let (manager, clock) = manual();
    let lease = manager.acquire("a", 1, ms(30)).auto_renew(HOUR).try_now();
    let lease = lease.expect("free");
    let set = manager.set_ttl("a", lease.token(), ms(20));
    set.expect("in force");
    pass(&manager, &clock, 19);
    assert!(lease.is_live());
    pass(&manager, &clock, 1);
    assert!(!lease.is_live());
}

/// A full manager has capacity for it, since the old lease ends. Another key's waiter stands in
/// line for a slot.
#[test]
fn a_holder_is_replaced_in_a_full_manager() {
    let (manager, _clock) = limited(2);
    let old = manager.try_acquire("a", 1, HOUR).expect("free");
    let other = manager.try_acquire("b", 1, HOUR).expect("free");
    let mut waits = Task::pending(manager.acquire("c", 1, HOUR));
    let new = manager.replace("a", 2, HOUR).expect("it has a slot");
    assert!(!old.is_live() && new.is_live());
    assert!(waits.poll().is_none(), "there is no slot");
    drop(other);
    assert!(waits.poll().is_some());
}

/// The new owner has waited for the key, to enter a lease that it has by now.
#[test]
fn an_owner_enters_a_lease_that_was_given_to_it() {
    let (manager, _clock) = manual();
    for (key, token) in KEYS.into_iter().zip(leases(&manager)) {
        let enters = manager.acquire(key, 9, HOUR).reentrant();
        let mut enters = Task::pending(enters);
        manager.transfer(key, token, 9).expect("in force");
        if key == "shared" {
            // The other owner is still there.
            continue;
        }
        let lease = enters.granted();
        assert_eq!(lease.token(), token, "{key}");
    }
}

/// I1 and I2, while threads replace each other.
#[test]
fn of_threads_that_replace_each_other_the_last_one_holds_the_key() {
    let manager = LockManager::new();
    let last = AtomicU64::new(0);
    on_threads(1..=4, |owner| {
        for turn in 0..2_000 {
            let lease = if turn % 4 == 0 {
                manager.replace("a", owner, HOUR)
            } else {
                manager.try_acquire("a", owner, HOUR)
            };
            let Ok(lease) = lease else {
                continue;
            };
            let token = lease.token().get();
            let before = last.fetch_max(token, Ordering::SeqCst);
            assert_ne!(before, token, "I2");
            if turn % 8 == 1 {
                // It may have been replaced.
                let _ = manager.set_ttl("a", lease.token(), HOUR / 2);
            }
            assert!(manager.holders("a").unwrap().len() <= 1, "I1");
        }
    });
    assert_idle(&manager);
}

#[test]
fn several_keys_are_granted_or_none() {
    let (manager, _) = manual();
    let held = manager.try_acquire(7, 1, HOUR).expect("free");
    let try_all = |keys: &[i32]| manager.acquire_all(keys.iter().copied(), 2, HOUR).try_now();
    let refused = try_all(&[0, 3, 7, 8, 9]).map(drop);
    assert!(matches!(refused, Err(AcquireError::Held { token, .. }) if token == held.token()));
    assert_eq!(manager.len(), 1);
    let all = try_all(&[9, 8, 0, 3]).expect("free");
    assert!(
        [9, 8, 0, 3]
            .into_iter()
            .all(|key| all.token(manager.key(key)).is_some())
    );
    let _twice = try_all(&[1, 1]).expect("a key counts once");
    let _none = try_all(&[]).expect("nothing is in the way");
    assert_eq!(manager.len(), 6);
}

/// By whom the end is noticed makes no difference.
#[test]
fn expired_leases_are_handed_over_once() {
    let (manager, clock) = manual_with(LockManager::builder().keep_expired(true));
    let mut expected = BTreeMap::new();
    let session = manager.session(5, ms(10)).expect("in range");
    for key in 0..40_u64 {
        let lease = match key % 4 {
            0 => manager.try_acquire(key, key, ms(10)),
            1 => manager.acquire(key, key, ms(10)).shared().try_now(),
            2 => manager
                .acquire(key, key, ms(10))
                .lock_delay(ms(1))
                .try_now(),
            _ => session.try_acquire(key),
        };
        let (owner, token) = (
            if key % 4 == 3 { 5 } else { key },
            lease.expect("free").detach(),
        );
        expected.insert(manager.key(key), (OwnerId(owner), token));
    }
    let released = manager.try_acquire("released", 1, ms(10)).expect("free");
    released.release().expect("in force");
    let _revoked = manager.try_acquire("revoked", 1, ms(10)).expect("free");
    manager.revoke("revoked").expect("held");
    assert!(manager.take_expired().is_empty());
    clock.advance(ms(10));
    for key in 0..10_u64 {
        // Finds it expired, before the wheel does.
        assert_eq!(manager.holder(key).unwrap(), None);
    }
    pass(&manager, &clock, 5);
    let expired = manager.take_expired();
    let told = expired
        .iter()
        .map(|lease| (lease.key, (lease.owner, lease.token)));
    assert_eq!(told.clone().count(), expected.len());
    assert_eq!(told.collect::<BTreeMap<_, _>>(), expected);
    assert!(manager.take_expired().is_empty());
}

#[test]
fn a_changed_lease_is_told_to_subscribers() {
    let (manager, _) = manual();
    let token = hold(&manager, "a", 1, ms(50));
    let mut events = manager.events(10);
    manager.set_ttl("a", token, ms(5)).expect("in force");
    let deadline = manager.now().saturating_add(ms(5));
    let renewed = events.try_next().expect("told").expect("within capacity");
    assert_eq!(
        (renewed.kind, renewed.deadline),
        (EventKind::Renewed, deadline)
    );
    let replaced = manager.replace("a", 2, ms(50)).expect("held");
    assert_eq!(kinds(&mut events), [EventKind::Revoked, EventKind::Granted]);
    drop(replaced);
}

/// Different parts, in whatever positions, are different keys.
#[test]
fn keys_of_several_parts_are_equal_only_if_all_parts_are() {
    let (manager, _) = manual();
    let keys = [
        manager.key(("a", "b")),
        manager.key(("b", "a")),
        manager.key(("ab", "")),
        manager.key(("", "ab")),
        manager.key((0, "a")),
        manager.key((0, 0)),
        manager.key((0, 0, 0)),
        manager.key(("a", "b", 0)),
        manager.key((("a", "b"), 0)),
        manager.key(0),
        manager.key("ab"),
    ];
    let different: std::collections::BTreeSet<_> = keys.iter().collect();
    assert_eq!(different.len(), keys.len());
    assert_eq!(
        manager.key((7_u8, "x".to_owned())),
        manager.key((7_i64, b"x".as_slice()))
    );
    assert_eq!(("orders", "17").name().as_deref(), Some("orders/17"));
    let lease = manager
        .acquire(("a", 1), 1, HOUR)
        .mode(Mode::Shared)
        .try_now();
    assert!(lease.is_ok());
}

#[test]
fn a_transferred_lease_outlives_its_session() {
    let (manager, clock) = manual();
    let session = manager.session(1, ms(20)).expect("in range");
    let [a, b, own] = ["a", "b", "own"].map(|key| session.try_acquire(key).expect("free").detach());
    for (key, token, owner) in [("a", a, 2), ("b", b, 2), ("own", own, 1)] {
        manager.transfer(key, token, owner).expect("in force");
    }
    session.close().expect("live");
    assert_eq!(manager.holder("own").unwrap(), None);
    let holder = manager.validate("a", a).expect("in force");
    assert_eq!((holder.owner, holder.remaining), (OwnerId(2), ms(20)));
    manager.renew("b", b, ms(30)).expect("in no session");
    pass(&manager, &clock, 20);
    assert_eq!(manager.len(), 1, "I8");
    pass(&manager, &clock, 10);
    assert_idle(&manager);
}

#[test]
fn a_transferred_lock_outlives_its_transaction() {
    // The table holds the first kind of lock, the key's queue the second.
    for mode in [Mode::Shared, Mode::Permit { of: 100 }] {
        for end in ["drop", "commit", "roll back", "weaken", "keep alive"] {
            let (manager, clock) = manual();
            let mut work = manager.transaction(1, HOUR);
            let empty = work.savepoint();
            work.try_lock("a", mode).expect("free");
            let weaker = work.savepoint();
            let token = work.try_lock("a", Mode::Exclusive).expect("alone");
            manager.transfer("a", token, 2).expect("in force");
            clock.advance(ms(5));
            let before = manager.validate("a", token).expect("in force");
            match end {
                "drop" => drop(work),
                "commit" => assert!(work.commit().is_err()),
                "roll back" => work.rollback_to(empty),
                "weaken" => work.rollback_to(weaker),
                _ => assert!(work.keep_alive().is_err()),
            }
            assert_eq!(manager.validate("a", token), Ok(before), "{end}");
        }
    }
}

#[test]
fn a_waiting_upgrade_does_not_take_a_transferred_lease_back() {
    let (manager, _) = manual();
    let other = manager.acquire("a", 3, HOUR).shared().try_now();
    let mut work = manager.transaction(1, HOUR);
    let token = work.try_lock("a", Mode::Shared).expect("shared");
    let mut waits = Task::pending(work.lock("a", Mode::Exclusive));
    manager.transfer("a", token, 2).expect("in force");
    drop(other);
    assert_eq!(waits.poll(), Some(Err(AcquireError::Lapsed { token })));
    assert!(manager.validate("a", token).is_ok());
}

#[test]
fn the_lease_of_a_range_is_not_transferred() {
    let (manager, _) = manual();
    let mut work = manager.transaction(1, HOUR);
    let range = work.try_lock_range(&manager.space("rows"), 0..10, Mode::Exclusive);
    range.expect("free");
    let lease = manager.iter().next().expect("that of the range");
    let refused = manager
        .transfer(lease.key, lease.token, 2)
        .expect_err("a range");
    crate::leases::advises(&refused, &[&lease.token.to_string()]);
    assert_eq!(work.commit(), Ok(()));
}

#[test]
fn an_owner_enters_a_lease_that_it_has_got_by_a_replacement() {
    let (manager, _) = manual();
    let _old = manager.try_acquire("a", 1, HOUR).expect("free");
    let _first = Task::pending(manager.acquire("a", 2, HOUR));
    let mut enters = Task::pending(manager.acquire("a", 3, HOUR).reentrant());
    let new = manager.replace("a", 3, HOUR).expect("in range");
    let entry = enters.granted();
    assert_eq!(entry.token(), new.token());
}

/// The other owner may have written under the same token, whether the transaction has looked
/// meanwhile or not.
#[test]
fn a_lock_that_is_transferred_and_given_back_stays_lost() {
    for looks in [false, true] {
        let (manager, _) = manual();
        let mut work = manager.transaction(1, HOUR);
        let token = work.try_lock("a", Mode::Exclusive).expect("free");
        let lapsed = Err(AcquireError::Lapsed { token });
        manager.transfer("a", token, 1).expect("in force");
        work.try_lock("b", Mode::Shared).expect("nothing is lost");
        manager.transfer("a", token, 2).expect("in force");
        assert!(!looks || work.try_lock("c", Mode::Exclusive) == lapsed);
        manager.transfer("a", token, 1).expect("in force");
        assert_eq!(work.try_lock("c", Mode::Exclusive), lapsed);
        assert!(work.keep_alive().is_err());
        assert!(work.commit().is_err());
        assert!(manager.validate("a", token).is_ok());
    }
}

#[test]
fn a_waiter_that_enters_a_transferred_lease_gets_its_whole_ttl() {
    let (manager, clock) = manual();
    clock.advance(HOUR);
    let token = hold(&manager, "a", 1, ms(10));
    let mut waits = Task::pending(manager.acquire("a", 2, ms(100)).reentrant());
    manager.transfer("a", token, 2).expect("in force");
    let holder = manager.validate("a", token).expect("in force");
    assert_eq!(holder.remaining, ms(100), "I3");
    let lease = waits.poll().expect("answered").expect("entered");
    assert_eq!(lease.token(), token);
}

#[test]
fn the_guards_of_a_former_owner_no_longer_end_or_renew_a_transferred_lease() {
    let (manager, _) = manual();
    let enter = |owner: u64| {
        let request = manager.acquire("a", owner, HOUR).reentrant();
        request.try_now().expect("free, or its own")
    };
    let guard = manager.try_acquire("a", 1, HOUR).expect("free");
    let token = guard.token();
    manager.transfer("a", token, 2).expect("in force");
    drop(guard);
    assert!(manager.validate("a", token).is_ok(), "I3");

    let guard = enter(2);
    manager.release("a", token).expect("the first hold");
    let mut lost = Task::pending(guard.lost());
    manager.transfer("a", token, 3).expect("in force");
    assert!(!guard.is_live());
    assert_eq!(lost.poll(), Some(tenure::Loss::Revoked));
    assert_eq!(guard.renew(HOUR), Err(RenewError::Expired { token }));
    assert!(guard.release().is_err());
    enter(3).release().expect("a guard of the new owner");
    manager.release("a", token).expect("its last hold");
    assert!(manager.try_acquire("a", 4, HOUR).is_ok());
}

#[test]
fn a_transfer_ends_the_automatic_renewal() {
    let (manager, clock) = manual();
    let request = manager.acquire("a", 1, ms(30)).auto_renew(HOUR);
    let guard = request.try_now().expect("free");
    manager.transfer("a", guard.token(), 2).expect("in force");
    for _ in 0..30 {
        pass(&manager, &clock, 1);
    }
    assert!(manager.validate("a", guard.token()).is_err());
}
