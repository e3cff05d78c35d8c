//! What a manager shows of its leases, waiters, counts and times.

use std::time::Duration;

use tenure::{HashSeed, Key, LockManager, Mode, RowKey, ToKey};
use tenure_test_support::setup::{just_under, limited, manual, manual_with, ms, pass, share};
use tenure_test_support::task::Task;

#[test]
fn a_lease_at_its_deadline_is_on_no_list() {
    let (manager, clock) = manual();
    let _plain = manager.try_acquire("plain", 1, ms(10)).expect("free");
    let shared = |owner| manager.acquire("shared", owner, ms(10)).shared();
    let _shared = shared(1).try_now().expect("free");
    let _waited_for = manager.try_acquire("waited for", 1, ms(10)).expect("free");
    let _waits = Task::pending(manager.acquire("waited for", 2, ms(10)));
    // The next in the queue has a lease of its own as soon as an operation has found the first one
    // over.
    let first = |owner: tenure::OwnerId| owner.0 == 1;
    let listed = || manager.iter().filter(|holder| first(holder.owner)).count();
    let in_snapshot = || {
        let keys = manager.snapshot();
        let holders = keys.iter().flat_map(|key| &key.holders);
        holders.filter(|holder| first(holder.owner)).count()
    };
    clock.advance(just_under(ms(10)));
    assert_eq!((listed(), in_snapshot()), (3, 3));
    clock.advance(Duration::from_nanos(1));
    assert_eq!((listed(), in_snapshot()), (0, 0));
}

#[test]
fn a_snapshot_says_how_much_of_a_lock_delay_is_left() {
    let (manager, clock) = manual();
    let lease = manager
        .acquire("k", 1, ms(50))
        .min_hold(ms(10))
        .try_now()
        .expect("free");
    lease.release().expect("live");
    let delayed = || manager.snapshot().first().and_then(|key| key.delayed);
    let told = delayed().expect("delayed");
    assert!(told >= ms(10) && told <= ms(12), "{told:?}");
    clock.advance(just_under(told));
    assert_eq!(delayed(), Some(Duration::from_nanos(1)));
    clock.advance(Duration::from_nanos(1));
    assert_eq!(delayed(), None);
}

#[test]
fn a_snapshot_lists_holders_and_waiters_in_order_with_ages_and_names() {
    let (manager, clock) = manual_with(LockManager::builder().introspection(true));
    let long = "a name that is longer than a key can hold";
    let plain = manager.try_acquire(long, 1, ms(50)).expect("free");
    let reader = share(&manager, "shared", 2, ms(50));
    let session = manager.session(3, ms(100)).expect("in range");
    let owned = session.try_acquire("in a session").expect("free");
    clock.advance(ms(5));
    let writer = Task::pending(manager.acquire("shared", 4, ms(50)));
    let behind = Task::pending(manager.acquire("shared", 5, ms(50)).shared());
    clock.advance(ms(5));
    let keys = manager.snapshot();
    assert_eq!(keys.len(), 3);
    let find = |name: &str| {
        let found = keys.iter().find(|key| key.name.as_deref() == Some(name));
        found.unwrap_or_else(|| panic!("{name} is missing"))
    };
    let held = &find(long).holders[0];
    assert_eq!((held.owner.0, held.token), (1, plain.token()));
    assert_eq!((held.age, held.remaining), (Some(ms(10)), ms(40)));
    let shared = find("shared");
    assert_eq!(shared.holders[0].mode, Mode::Shared);
    let waits: Vec<_> = shared
        .waiters
        .iter()
        .map(|waiter| (waiter.owner.0, waiter.mode, waiter.age))
        .collect();
    assert_eq!(
        waits,
        [(4, Mode::Exclusive, ms(5)), (5, Mode::Shared, ms(5))]
    );
    assert!(find("in a session").holders[0].in_session);
    assert!(
        shared
            .to_string()
            .contains("shared wanted exclusively by 4, since 5ms"),
        "{shared}"
    );
    drop((plain, reader, owned, session, writer, behind));
    assert!(manager.snapshot().is_empty());
    // Names are kept only while a key is in use.
    assert!(manager.try_acquire("bad", 1, ms(0)).is_err());
    let _again = manager
        .try_acquire(manager.key(long), 1, ms(10))
        .expect("free");
    assert_eq!(manager.snapshot()[0].name, None);
}

#[cfg(feature = "histograms")]
#[test]
fn hold_and_wait_times_are_measured() {
    let (manager, clock) = manual_with(LockManager::builder().introspection(true));
    let lease = manager.try_acquire("k", 1, ms(50)).expect("free");
    let mut waiting = Task::pending(manager.acquire("k", 1, ms(50)));
    clock.advance(ms(20));
    lease.release().expect("live");
    assert!(waiting.poll().is_some());
    drop(waiting);
    let times = manager.histograms();
    assert_eq!((times.held.len(), times.waited.len()), (2, 1));
    let near = |nanos: u64| nanos.abs_diff(20_000_000) < 500_000;
    assert!(near(times.held.max()) && near(times.waited.max()));
}

#[test]
fn the_counts_add_up_whatever_the_leases_were() {
    let (manager, clock) = manual();
    let first = manager.try_acquire("k", 1, ms(10)).expect("free");
    let again = manager
        .acquire("k", 1, ms(10))
        .reentrant()
        .try_now()
        .expect("its own");
    drop((first, again));
    let mut shared = share(&manager, "k", 1, ms(10));
    shared.upgrade(ms(10)).wait().expect("alone");
    manager.revoke("k").expect("held");
    let _expires = manager.try_acquire("k", 1, ms(10)).expect("free");
    pass(&manager, &clock, 10);
    let _out = manager.try_acquire("k", 1, ms(10)).expect("free");
    let stats = manager.stats();
    // Entered again, it is one lease; upgraded, a second.
    assert_eq!((stats.granted, stats.leases), (5, 1));
    assert_eq!((stats.expired, stats.revoked), (1, 1));
}

#[test]
fn a_limit_is_one_still_after_somebody_has_looked_on() {
    let (manager, _) = limited(1);
    drop(manager.events(10));
    let _one = manager.try_acquire(1_u64, 1, ms(10)).expect("free");
    for key in 2..10_u64 {
        let full = manager.try_acquire(key, 1, ms(10)).map(drop);
        assert_eq!(
            full,
            Err(tenure::AcquireError::CapacityExceeded { capacity: 1 })
        );
    }
}

/// Of no key that was refused.
#[test]
fn names_are_kept_of_keys_that_are_in_use_only() {
    let (manager, _) = manual_with(LockManager::builder().introspection(true).max_keys(3));
    let names = || manager.stats().names;
    assert_eq!(names(), 0);
    let _c = manager.acquire("c", 1, ms(10)).shared().try_now();
    assert_eq!(names(), 1);
    let _a = manager.try_acquire("a", 1, ms(10)).expect("free");
    let b = manager.try_acquire("b", 1, ms(10)).expect("free");
    assert_eq!(names(), 3);
    assert!(manager.try_acquire("refused", 1, ms(10)).is_err());
    assert!(
        manager
            .acquire("refused too", 1, ms(10))
            .shared()
            .try_now()
            .is_err()
    );
    assert_eq!(names(), 3);
    drop(b);
    assert_eq!(names(), 2);
}

/// A plain lease that moves to a queue later. Its age is known if introspection is on, and is not
/// invented otherwise.
#[test]
fn the_age_of_a_lease_that_was_a_plain_one_is_known_under_introspection_only() {
    for introspection in [false, true] {
        let (manager, clock) = manual_with(LockManager::builder().introspection(introspection));
        clock.advance(ms(100));
        let _plain = manager.try_acquire("k", 1, ms(50)).expect("free");
        clock.advance(ms(5));
        let again = manager.acquire("k", 1, ms(50)).reentrant();
        let _again = again.try_now().expect("its own");
        let keys = manager.snapshot();
        assert_eq!((keys.len(), keys[0].holders.len()), (1, 1));
        let holder = &keys[0].holders[0];
        assert_eq!(holder.entries, 2);
        assert_eq!(holder.age, introspection.then_some(ms(5)));
    }
}

#[test]
fn tuples_and_byte_strings_are_listed_by_name() {
    struct Hashed;
    impl ToKey for Hashed {
        fn to_key(&self, seed: &HashSeed) -> Key {
            (1, 2).to_key(seed)
        }
    }
    fn listed(key: impl ToKey) -> String {
        let manager = LockManager::builder()
            .introspection(true)
            .build()
            .expect("valid");
        let _lease = manager.try_acquire(key, 1, ms(60_000)).expect("free");
        manager.snapshot()[0]
            .name
            .as_deref()
            .expect("named")
            .to_owned()
    }
    assert_eq!(listed(("orders", 42)), "orders/42");
    assert_eq!(listed((-1, ("a", 2), b"b".as_slice())), "-1/a/2/b");
    assert_eq!(listed((7, RowKey::new(3, 4))), "7/table 3, row 4");
    assert_eq!(
        listed(("user", u128::from_be_bytes([0xab; 16]))),
        format!("user/0x{}", "ab".repeat(16))
    );
    assert_eq!(listed(("user", Hashed)), "user/?");
    assert_eq!(
        listed(b"more than fifteen bytes".to_vec()),
        "more than fifteen bytes"
    );
    assert_eq!(listed(b"t\x00\xff".as_slice()), r"t\x00\xff");
}

#[test]
fn each_way_to_lock_lists_a_tuple_by_name() {
    let manager = LockManager::builder()
        .introspection(true)
        .build()
        .expect("valid");
    let ttl = ms(60_000);
    let session = manager.session(1, ttl).expect("valid");
    let mut transaction = manager.transaction(1, ttl);
    let _held = (
        manager.acquire(("k", 0), 1, ttl).shared().wait(),
        manager.acquire_all([("k", 1)], 1, ttl).wait(),
        manager.acquire_all([("k", 2)], 1, ttl).try_now(),
        manager.try_acquire_many([("k", 3)], 1, ttl),
        manager.replace(("k", 4), 1, ttl),
        session.try_acquire(("k", 5)),
        transaction.try_lock(("k", 6), Mode::Shared),
        transaction.lock_all([(("k", 7), Mode::Exclusive)]).wait(),
    );
    let mut names: Vec<_> = manager.snapshot().into_iter().map(|key| key.name).collect();
    names.sort();
    let expected: Vec<_> = (0..8).map(|at| Some(format!("k/{at}").into())).collect();
    assert_eq!(names, expected);
}
