//! The value that a holder keeps with its lease.

use tenure::{Acquire, AcquireError, LockManager, RenewError, Value};
use tenure_test_support::setup::{HOUR, assert_idle, manual, manual_with, ms, pass};
use tenure_test_support::task::Task;

const LONG_KEY: &str = "tenants/0042/shards/0007/primary-replica";

/// The values of the key's leases, in the order of their tokens.
fn values(manager: &LockManager, key: &str) -> Vec<Option<Value>> {
    let holders = manager.holders(key).expect("answered");
    holders.into_iter().map(|holder| holder.value).collect()
}

fn only(text: &str) -> [Option<Value>; 1] {
    [Some(text.into())]
}

#[test]
fn a_value_comes_with_the_grant_whatever_the_options_and_the_way_to_wait() {
    let options: [fn(Acquire<'_>) -> Acquire<'_>; 8] = [
        |own| own,
        |own| own.shared(),
        |own| own.permit(1),
        |own| own.permits(2, 2),
        |own| own.reentrant(),
        |own| own.auto_renew(HOUR),
        |own| own.lock_delay(ms(5)),
        |own| own.min_hold(ms(1)),
    ];
    for (option, keeps_names) in options.iter().flat_map(|own| [(own, false), (own, true)]) {
        let (manager, clock) = manual_with(LockManager::builder().introspection(keeps_names));
        let session = manager.session(1, HOUR).expect("valid");
        for way in 0..8 {
            let text = format!("way {way}");
            let request = match way % 2 {
                0 => option(manager.acquire(LONG_KEY, 1, HOUR).value(&text)),
                _ => option(session.acquire(LONG_KEY)).value(&text),
            };
            let lease = match way / 2 {
                0 => request.try_now().expect("free"),
                1 => request.wait().expect("free"),
                2 => Task::new(request).granted(),
                _ => {
                    let before = manager.try_acquire(LONG_KEY, 2, HOUR).expect("free");
                    let mut task = Task::pending(request);
                    drop(before);
                    task.granted()
                }
            };
            assert_eq!(values(&manager, LONG_KEY), only(&text));
            drop(lease);
            pass(&manager, &clock, 5);
        }
    }
}

#[test]
fn each_query_and_the_refusal_have_the_value() {
    let (manager, _) = manual();
    let value = Some(Value::from("Zürich:7000"));
    let lease = manager.acquire("k", 1, HOUR).value("Zürich:7000").try_now();
    let token = lease.expect("free").detach();
    assert_eq!(manager.holder("k").unwrap().unwrap().value, value);
    assert_eq!(manager.validate("k", token).unwrap().value, value);
    let refused = manager.try_acquire("k", 2, HOUR).map(drop).unwrap_err();
    assert!(refused.to_string().contains("(Zürich:7000)"), "{refused}");
    assert!(matches!(refused, AcquireError::Held { value: own, .. } if own == value));
    let refused = manager
        .transaction(2, HOUR)
        .try_lock("k", tenure::Mode::Shared);
    assert!(matches!(refused, Err(AcquireError::Held { value: own, .. }) if own == value));
    assert_eq!(manager.revoke("k").unwrap().value, value);
    assert_idle(&manager);
}

#[test]
fn the_lists_of_a_manager_have_values_and_permits() {
    let (manager, clock) = manual_with(LockManager::builder().keep_expired(true));
    let ask = || manager.acquire("k", 1, ms(20)).permits(3, 4);
    ask().value("a\nb").try_now().expect("free").detach();
    let waiter = Task::pending(ask());
    manager.set_limit("k", 5).expect("held");
    let listed = manager.iter().next().expect("held");
    assert_eq!((listed.permits, &listed.value), (3, &Some("a\nb".into())));
    let text = manager.snapshot()[0].to_string();
    let lines: Vec<_> = text.lines().collect();
    assert!(lines[0].contains("held as 3 of 4") && lines[0].ends_with(r"the value a\nb"));
    assert!(lines[1].contains("wanted as 3 of 4"), "{text}");
    assert!(lines[2].ends_with("limited to 5 permits"), "{text}");
    drop(waiter);
    pass(&manager, &clock, 20);
    let expired = manager.take_expired().pop().expect("expired");
    assert_eq!((expired.permits, expired.value), (3, listed.value));
}

#[test]
fn the_holder_replaces_and_removes_its_value() {
    let (manager, _) = manual();
    let lease = manager.try_acquire(LONG_KEY, 1, HOUR).expect("free");
    let deadline = lease.deadline();
    assert_eq!(values(&manager, LONG_KEY), [None]);
    lease.set_value("one").expect("live");
    assert_eq!(values(&manager, LONG_KEY), only("one"));
    let replaced = manager.set_value(LONG_KEY, lease.token(), b"\xff\0");
    replaced.expect("live");
    assert_eq!(values(&manager, LONG_KEY), [Some(b"\xff\0".into())]);
    lease.set_value("").expect("live");
    assert_eq!(values(&manager, LONG_KEY), [None]);
    assert_eq!(lease.deadline(), deadline);
    lease.release().expect("live");
    assert_idle(&manager);
}

#[test]
fn a_former_holder_can_not_change_the_value_of_a_later_one() {
    let (manager, clock) = manual();
    let ask = |owner, value| manager.acquire("k", owner, ms(20)).value(value).try_now();
    let former = ask(1, "former").expect("free");
    pass(&manager, &clock, 20);
    let _later = ask(2, "later").expect("expired");
    let token = former.token();
    assert_eq!(former.set_value("x"), Err(RenewError::Expired { token }));
    assert_eq!(values(&manager, "k"), only("later"));
}

#[test]
fn the_next_holder_inherits_neither_value_nor_permits() {
    let (manager, _) = manual();
    let mut lease = manager.try_acquire("k", 0, HOUR).expect("free");
    let mut waiters = super::queue(&manager, "k", 3);
    for waiter in &mut waiters {
        lease.set_value("mine").expect("live");
        drop(lease);
        lease = waiter.granted();
        assert_eq!(values(&manager, "k"), [None]);
    }
    let permits = |count| Task::pending(manager.acquire("k", 1, HOUR).permits(count, 100));
    let [mut all, mut one] = [100, 1].map(permits);
    drop(lease);
    drop(all.granted());
    let _one = one.granted();
    assert_eq!(manager.holder("k").unwrap().unwrap().permits, 1);
}

#[test]
fn a_value_stays_through_a_renewal_a_change_of_mode_and_a_transfer() {
    let (manager, _) = manual();
    let request = manager.acquire("k", 1, HOUR).shared().value("mine");
    let mut lease = request.try_now().expect("free");
    lease.renew(2 * HOUR).expect("live");
    lease.upgrade(HOUR).wait().expect("alone");
    lease.downgrade().expect("live");
    let token = lease.detach();
    manager.set_ttl("k", token, HOUR).expect("live");
    manager.transfer("k", token, 2).expect("live");
    assert_eq!(values(&manager, "k"), only("mine"));
}

/// I1: the new owner counts on all permits.
#[test]
fn the_guard_of_a_transferred_lease_changes_neither_value_nor_permits() {
    let (manager, _) = manual();
    let request = manager.acquire("k", 1, HOUR).permits(3, 4).value("mine");
    let lease = request.try_now().expect("free");
    let token = lease.token();
    manager.transfer("k", token, 2).expect("live");
    assert_eq!(lease.set_value("x"), Err(RenewError::Expired { token }));
    assert_eq!(lease.keep_permits(1), Err(RenewError::Expired { token }));
    let holder = manager.validate("k", token).expect("live");
    assert_eq!((holder.permits, holder.value), (3, Some("mine".into())));
    manager.keep_permits("k", token, 1).expect("live");
}

#[test]
fn a_further_hold_sets_the_value_after_the_first_one_has_gone() {
    let (manager, _) = manual();
    let enter = || manager.acquire("k", 1, HOUR).reentrant().try_now();
    let (outer, inner) = (enter().expect("free"), enter().expect("entered"));
    outer.release().expect("live");
    inner.set_value("inner").expect("live");
    assert_eq!(values(&manager, "k"), only("inner"));
}

#[test]
fn a_further_hold_replaces_the_value_only_if_it_has_one() {
    let (manager, _) = manual();
    let ask = || manager.acquire("k", 1, HOUR).reentrant();
    let _outer = ask().value("outer").try_now().expect("free");
    drop(ask().try_now().expect("entered"));
    assert_eq!(values(&manager, "k"), only("outer"));
    drop(ask().value("inner").try_now().expect("entered"));
    assert_eq!(values(&manager, "k"), only("inner"));
}

#[test]
fn the_leases_of_sessions_sets_and_transactions_take_a_value() {
    let (manager, _) = manual();
    let session = manager.session(1, HOUR).expect("valid");
    let lease = session.acquire("a").try_now().expect("free");
    let set = manager
        .acquire_all(["b", "c"], 2, HOUR)
        .wait()
        .expect("free");
    let mut transaction = manager.transaction(3, HOUR);
    let locked = transaction.try_lock("d", tenure::Mode::Exclusive);
    let tokens = [
        ("a", lease.token()),
        ("b", set.token(manager.key("b")).expect("in the set")),
        ("d", locked.expect("free")),
    ];
    for (key, token) in tokens {
        manager.set_value(key, token, key).expect("live");
        assert_eq!(values(&manager, key), only(key));
    }
    set.release().expect("live");
    transaction.commit().expect("live");
    lease.detach();
    session.close().expect("live");
    assert_idle(&manager);
}

#[test]
fn a_value_that_is_too_long_is_refused_at_once() {
    let (manager, _) = manual();
    let ask = |length| manager.acquire("k", 1, HOUR).value(vec![b'v'; length]);
    let length = Value::MAX_LEN + 1;
    let error = Err(AcquireError::ValueTooLong { length });
    assert_eq!(ask(length).try_now().map(drop), error);
    let lease = ask(Value::MAX_LEN).try_now().expect("it fits");
    let polled = Task::new(ask(length)).poll();
    assert_eq!(polled.map(|own| own.map(drop)), Some(error));
    let replaced = lease.set_value(vec![0; length]);
    assert_eq!(replaced, Err(RenewError::ValueTooLong { length }));
    assert_eq!(values(&manager, "k"), only(&"v".repeat(Value::MAX_LEN)));
}

/// A coordinator gets them in several replies.
#[test]
fn all_sharers_are_listed_with_their_longest_values() {
    let (manager, _) = manual();
    let value = |number: u64| Value::from(format!("{number:>1024}"));
    for owner in 0..1_000 {
        let request = manager.acquire("k", owner, HOUR).shared();
        let lease = request.value(value(owner)).try_now();
        lease.expect("shared").detach();
    }
    let expected: Vec<_> = (0..1_000).map(|owner| Some(value(owner))).collect();
    assert_eq!(values(&manager, "k"), expected);
}
