//! Many keys at once.

use std::time::Duration;

use tenure::{
    AcquireError, EventKind, LockManager, Loss, ManualClock, MultiLease, OwnerId, ReleaseError,
    RenewError, Timestamp,
};
use tenure_test_support::observed::{assert_says, kinds};
use tenure_test_support::setup::{assert_idle, coordinates, manual, manual_with, ms, pass};
use tenure_test_support::task::Task;
use tenure_test_support::threads::on_threads;

#[test]
fn all_or_nothing_with_one_deadline() {
    let (manager, clock) = manual();
    let blocker = manager.try_acquire("b", 9, ms(50)).expect("free");
    let mut all = Task::pending(manager.acquire_all(["c", "b", "a", "b"], 1, ms(20)));
    pass(&manager, &clock, 40);
    assert!(all.poll().is_none());
    let refused = manager
        .try_acquire("a", 2, ms(5))
        .expect_err("held meanwhile");
    assert!(
        matches!(refused, AcquireError::Held { remaining, .. } if remaining == ms(20)),
        "its time starts with the last grant: {refused:?}"
    );
    let seen = manager.snapshot();
    let seen = seen.iter().find(|seen| seen.key == manager.key("a"));
    let holder = &seen.expect("it is held").holders[0];
    assert_eq!(holder.remaining, ms(20));
    let holder = manager.holder("a").unwrap().expect("it is held");
    assert_eq!(holder.remaining, ms(20));
    assert_eq!(holder.deadline, manager.now().saturating_add(ms(20)));
    let mut told = manager.holders("a").unwrap();
    told.extend(manager.validate("a", holder.token));
    told.extend(manager.iter().filter(|told| told.key == holder.key));
    assert_eq!(told, vec![holder; 3]);
    blocker.release().expect("live");
    let held = all.granted();
    assert_eq!(held.tokens().len(), 3, "each once");
    assert_eq!(held.token(manager.key("b")), Some(held.tokens()[1].1));
    assert_eq!(
        held.deadline(),
        manager.now().saturating_add(ms(20)),
        "counts from the last grant"
    );
    pass(&manager, &clock, 19);
    held.renew(ms(10)).expect("live");
    pass(&manager, &clock, 9);
    assert!(held.is_live());
    pass(&manager, &clock, 1);
    assert!(!held.is_live());
    for key in ["a", "b", "c"] {
        assert!(manager.try_acquire(key, 2, ms(5)).is_ok(), "{key} is free");
    }
    drop(held);
    assert_idle(&manager);
}

#[test]
fn leases_on_many_keys_tell_whose_they_are_and_can_be_printed() {
    let (manager, _) = manual();
    let asked = manager.acquire_all(["a", "b"], 7, ms(20));
    let printed = format!("{asked:?}");
    assert_says(&printed, &["AcquireAll", "OwnerId(7)", "20ms"]);
    let held = asked.wait().expect("both are free");
    assert_eq!(held.owner(), OwnerId(7));
    let printed = format!("{held:?}");
    let tokens = held.tokens().iter().map(|(_, token)| format!("{token:?}"));
    for part in ["MultiLease".to_owned(), format!("{:?}", held.deadline())]
        .into_iter()
        .chain(tokens)
    {
        assert!(printed.contains(&part), "{printed} does not say {part}");
    }
}

#[test]
fn dropped_or_timed_out_it_leaves_nothing() {
    let (manager, _) = manual();
    let blocker = manager.try_acquire("c", 9, ms(50)).expect("free");
    let all = Task::pending(manager.acquire_all(["a", "b", "c"], 1, ms(20)));
    assert_eq!(manager.len(), 3);
    drop(all);
    let late = manager
        .acquire_all(["a", "b", "c"], 1, ms(20))
        .wait_timeout(Duration::ZERO);
    assert_eq!(late.map(drop), Err(AcquireError::TimedOut));
    assert_eq!((manager.len(), manager.waiting()), (1, 0));
    blocker.release().expect("live");
    let none = manager
        .acquire_all([0_u64; 0], 1, ms(20))
        .wait()
        .expect("nothing to wait for");
    assert!(none.tokens().is_empty());
    drop(none);
    assert_idle(&manager);
}

/// AB against BA, with cancellation: all or nothing, and always progress.
#[test]
fn callers_that_want_the_same_keys_in_any_order_all_get_them() {
    let manager = LockManager::new();
    let keys = [0_u64, 1, 2, 3];
    on_threads(0..4, |owner| {
        let mut order = keys;
        let (mut got, mut gave_up) = (0, 0);
        for round in 0..300 {
            order.rotate_left(1 + owner as usize % 3);
            let all = manager.acquire_all(&order[..2 + round % 3], owner, ms(60_000));
            let timeout = if round % 4 == 0 {
                Duration::ZERO
            } else {
                ms(30_000)
            };
            match all.wait_timeout(timeout) {
                Ok(held) => {
                    got += 1;
                    held.release().expect("live");
                }
                Err(AcquireError::TimedOut) => gave_up += 1,
                Err(error) => panic!("{error}"),
            }
        }
        assert!(got >= 225, "{got} granted, {gave_up} given up");
    });
    assert_idle(&manager);
}

#[test]
fn a_clean_close_is_told_as_a_release() {
    let (manager, _) = manual();
    let mut events = manager.events(100);
    let all = manager.acquire_all(["a"], 1, ms(10)).wait().expect("free");
    all.release().expect("live");
    assert_eq!(
        kinds(&mut events),
        [
            EventKind::Granted,
            EventKind::Released,
            EventKind::Reclaimed
        ]
    );
}

/// "While some are missing, those already granted are held without a deadline."
#[test]
fn acquire_all_waits_for_longer_than_the_longest_ttl() {
    let (manager, clock) = manual_with(LockManager::builder().max_ttl(ms(10)));
    let held = manager.try_acquire("b", 9, ms(10)).expect("free");
    let mut all = Task::pending(manager.acquire_all(["a", "b"], 1, ms(10)));
    for _ in 0..4 {
        pass(&manager, &clock, 5);
        held.renew(ms(10)).expect("live");
    }
    assert!(all.poll().is_none(), "given up while it waits");
    drop(held);
    assert_eq!(all.poll().expect("granted").map(drop), Ok(()));
}

#[test]
fn acquire_all_works_as_long_as_acquire_does() {
    let clock = ManualClock::new();
    let day = Duration::from_hours(24);
    clock.set(Timestamp::from_nanos(u64::MAX - day.as_nanos() as u64));
    let builder = LockManager::builder().clock(clock.clone()).driver(false);
    let manager = builder.build().expect("in order");
    assert!(manager.try_acquire("a", 1, ms(10)).is_ok());
    let all = manager.acquire_all(["a"], 1, ms(10)).wait().map(drop);
    assert_eq!(all, Ok(()));
}

#[test]
fn keys_that_are_acquired_together_keep_their_names() {
    let (manager, _) = manual_with(LockManager::builder().introspection(true));
    let _all = manager
        .acquire_all(["a key with a long name"], 1, ms(10))
        .wait()
        .expect("free");
    let keys = manager.snapshot();
    assert_eq!(keys[0].name.as_deref(), Some("a key with a long name"));
}

/// Acquires "a" and "b", after a wait for one of them or without any.
fn acquired_after<'m>(manager: &'m LockManager, busy: Option<&str>) -> MultiLease<'m> {
    let blocker = busy.map(|key| manager.try_acquire(key, 9, ms(50)).expect("free"));
    let all = manager.acquire_all(["a", "b"], 1, ms(20));
    if blocker.is_none() {
        return all.wait().expect("free");
    }
    let mut all = Task::pending(all);
    drop(blocker);
    all.granted()
}

/// I7, I8
#[test]
fn a_key_that_was_waited_for_is_kept_during_the_next_wait() {
    let (manager, clock) = manual();
    let [first, second] = [1, 2].map(|key| manager.try_acquire(key, 9, ms(500)).expect("free"));
    let mut all = Task::pending(manager.acquire_all([1, 2], 1, ms(20)));
    let mut later = Task::pending(manager.acquire(1, 2, ms(20)));
    drop(first);
    let token = manager.holder(1).unwrap().expect("handed over").token;
    for _ in 0..20 {
        assert!(all.poll().is_none() && later.poll().is_none());
        pass(&manager, &clock, 5);
        let holder = manager.holder(1).unwrap().unwrap();
        assert_eq!(holder.token, token);
        // A coordinator renews at other moments.
        assert!(holder.remaining == ms(20) || coordinates());
    }
    drop(second);
    let all = all.granted();
    assert_eq!(all.token(manager.key(1)), Some(token));
    assert_eq!(all.release(), Ok(()));
    drop(later.granted());
    assert_idle(&manager);
}

/// I3
#[test]
fn the_first_key_lasts_as_long_as_those_that_are_granted_later() {
    let (manager, clock) = manual();
    let blocker = manager.try_acquire(1, 9, ms(50)).expect("free");
    let mut all = Task::pending(manager.acquire_all([1, 2], 1, ms(20)));
    drop(blocker);
    pass(&manager, &clock, 15);
    let all = all.granted();
    assert_eq!(all.deadline(), manager.now().saturating_add(ms(20)));
    pass(&manager, &clock, 19);
    assert!(all.is_live());
    pass(&manager, &clock, 1);
    assert_idle(&manager);
}

/// I4, I8
#[test]
fn any_number_of_keys_is_renewed_and_expires_together() {
    for count in [1_u64, 16, 17, 64, 200] {
        let (manager, clock) = manual();
        let all = manager
            .acquire_all(0..count, 1, ms(10))
            .wait()
            .expect("free");
        for &(key, token) in all.tokens() {
            assert!(manager.validate(key, token).is_ok());
        }
        pass(&manager, &clock, 9);
        assert_eq!(all.renew(ms(10)), Ok(manager.now().saturating_add(ms(10))));
        let lost = all.lost();
        pass(&manager, &clock, 9);
        assert_eq!((manager.len(), lost.now()), (count as usize, None));
        pass(&manager, &clock, 1);
        assert_eq!((manager.len(), lost.now()), (0, Some(Loss::Expired)));
        let token = all.tokens()[0].1;
        assert_eq!(all.release(), Err(ReleaseError::Expired { token }));
    }
}

#[test]
fn the_loss_of_one_key_is_the_loss_of_the_set() {
    let ways = ["revoke", "replace", "release", "transfer"];
    let cases = ways.map(|way| [None, Some("a"), Some("b")].map(|busy| (way, busy)));
    for &(way, busy) in cases.as_flattened() {
        let (manager, _) = manual();
        let all = acquired_after(&manager, busy);
        let token = all.token(manager.key("b")).expect("one of them");
        let mut lost = Task::pending(all.lost());
        match way {
            "revoke" => _ = manager.revoke("b").expect("held"),
            "replace" => drop(manager.replace("b", 2, ms(20)).expect("in range")),
            "release" => manager.release("b", token).expect("live"),
            _ => manager.transfer("b", token, 2).expect("live"),
        }
        let how = Some(if way == "release" {
            Loss::Released
        } else {
            Loss::Revoked
        });
        assert!(!all.is_live(), "{way}");
        assert_eq!((lost.wakes(), lost.poll(), all.lost().now()), (1, how, how));
        // A coordinator names the first lease.
        let token = if coordinates() {
            all.tokens()[0].1
        } else {
            token
        };
        assert_eq!(all.renew(ms(50)), Err(RenewError::Expired { token }));
        assert_eq!(
            manager.holder("a").unwrap().map(|holder| holder.remaining),
            Some(ms(20)),
            "I3"
        );
        assert_eq!(all.release(), Err(ReleaseError::Expired { token }));
        assert_eq!(manager.len(), usize::from(way == "transfer"));
    }
}

#[test]
fn with_detection_a_key_that_the_owner_holds_is_a_deadlock() {
    let (manager, _) = manual_with(LockManager::builder().deadlock_detection(8));
    let share = |owner: u64, ttl| manager.acquire(3, owner, ms(ttl)).shared().try_now();
    let _shared = (share(1, 20).expect("free"), share(9, 50).expect("shared"));
    let mut all = Task::new(manager.acquire_all([1, 2, 3], 1, ms(20)));
    let Some(Err(AcquireError::Deadlock { cycle })) = all.poll() else {
        panic!("it waits for itself");
    };
    assert_eq!(cycle.waits, [(OwnerId(1), manager.key(3))]);
    assert_eq!((manager.holder(1).unwrap(), manager.waiting()), (None, 0));
}

#[test]
fn with_detection_a_key_that_the_owner_gets_during_the_wait_is_a_deadlock() {
    let (manager, _) = manual_with(LockManager::builder().deadlock_detection(8));
    let other = manager.try_acquire(1, 9, ms(50)).expect("free");
    let mut all = Task::pending(manager.acquire_all([1, 2], 1, ms(20)));
    let _own = manager.try_acquire(2, 1, ms(50)).expect("free");
    drop(other);
    assert!(matches!(
        all.poll(),
        Some(Err(AcquireError::Deadlock { .. }))
    ));
    assert_eq!(manager.len(), 1);
}

#[test]
fn threads_and_tasks_of_one_owner_take_turns() {
    let (manager, _) = manual();
    let all = || manager.acquire_all([1, 2], 7, ms(20));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..200).for_each(|_| drop(all().wait().expect("its turn"))));
        }
    });
    let held = all().wait().expect("free");
    assert_eq!(
        all().wait_timeout(ms(1)).map(drop),
        Err(AcquireError::TimedOut)
    );
    // Two futures of one task.
    let turn = || async { all().await.map(drop) };
    let mut task = Task::pending(async { tokio::join!(biased; turn(), turn()) });
    drop(held);
    assert_eq!(task.poll(), Some((Ok(()), Ok(()))));
}
