//! Cycles of owners that wait for each other.

use std::thread;

use tenure::{AcquireError, LockManager, Mode, OwnerId, Victim};
use tenure_test_support::setup::{hold, manual_with, ms, share};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::give_way;

fn detecting(depth: usize) -> LockManager {
    manual_with(LockManager::builder().deadlock_detection(depth)).0
}

#[test]
fn the_waiter_that_closes_a_cycle_is_told_of_it() {
    let manager = detecting(8);
    let take = |key: u64| manager.try_acquire(key, key, ms(100)).expect("free");
    let _held: Vec<_> = (1..=3).map(take).collect();
    let wait = |owner: u64, key: u64| manager.acquire(key, owner, ms(100));
    let mut first = Task::pending(wait(1, 2));
    let mut second = Task::pending(wait(2, 3));
    let Some(Err(AcquireError::Deadlock { cycle })) = Task::new(wait(3, 1)).poll() else {
        panic!("nobody noticed");
    };
    let key = |key: u64| manager.key(key);
    let waits = vec![
        (OwnerId(3), key(1)),
        (OwnerId(1), key(2)),
        (OwnerId(2), key(3)),
    ];
    assert_eq!(cycle.waits, waits);
    assert_eq!(
        cycle.to_string(),
        "deadlock: owner 3 waits for 1 held by owner 1 waits for 2 held by owner 2 waits for 3 held by \
         owner 3"
    );
    assert_eq!(manager.deadlocks(), [*cycle]);
    assert_eq!(manager.waiting(), 2, "the others wait on");
    manager.revoke(3_u64).expect("held");
    assert!(second.poll().expect("granted").is_ok());
    assert!(first.poll().is_none());
}

#[test]
fn an_owner_in_its_own_way_is_told_too() {
    let manager = detecting(1);
    let _held = manager.try_acquire("a", 1, ms(100)).expect("free");
    let told = Task::new(manager.acquire("a", 1, ms(100))).poll();
    assert!(matches!(told, Some(Err(AcquireError::Deadlock { cycle })) if cycle.waits.len() == 1));
}

#[test]
fn waiting_in_line_or_beyond_the_bound_is_no_deadlock() {
    let manager = detecting(2);
    let _held: Vec<_> = (1..=3_u64)
        .map(|key| manager.try_acquire(key, key, ms(100)).expect("free"))
        .collect();
    let _a = Task::pending(manager.acquire(2_u64, 1, ms(100)));
    let _b = Task::pending(manager.acquire(2_u64, 4, ms(100)));
    let _c = Task::pending(manager.acquire(3_u64, 2, ms(100)));
    // Three owners in a cycle are more than two.
    let _d = Task::pending(manager.acquire(1_u64, 3, ms(100)));
    assert!(manager.deadlocks().is_empty());
}

/// A reader would share the key again behind a writer that waits for the reader's first lease.
#[test]
fn a_cycle_through_the_queue_is_seen() {
    let manager = detecting(8);
    let share = |owner| manager.acquire("a", owner, ms(100)).shared();
    let _reader = share(1).try_now().expect("free");
    let other = share(3).try_now().expect("shared");
    let _writer = Task::pending(manager.acquire("a", 2, ms(100)));
    let told = Task::new(share(1)).poll();
    assert!(
        matches!(told, Some(Err(AcquireError::Deadlock { .. }))),
        "{told:?}"
    );
    let again = share(1).reentrant().try_now().expect("its own lease");
    drop((again, other));
}

/// A task that has been granted the key, and has not been polled since, waits for nothing any more.
#[test]
fn a_waiter_that_has_been_granted_the_key_waits_no_more() {
    let manager = detecting(8);
    let before = manager.try_acquire("a", 9, ms(100)).expect("free");
    let mut granted = Task::pending(manager.acquire("a", 2, ms(100)));
    before.release().expect("live");
    assert_eq!(granted.wakes(), 1);
    // And has lost it again, without being polled.
    manager.revoke("a").expect("held");
    let _first = manager.try_acquire("a", 1, ms(100)).expect("free");
    let second = manager.try_acquire("b", 2, ms(100)).expect("free");
    let mut waits = Task::pending(manager.acquire("b", 1, ms(100)));
    assert!(manager.deadlocks().is_empty());
    second.release().expect("live");
    assert!(waits.poll().expect("granted").is_ok());
    // It asks again, and waits for owner 1, which waits for nothing.
    assert!(granted.poll().is_none());
    assert!(manager.deadlocks().is_empty());
}

#[test]
fn an_upgrade_in_a_cycle_with_another_key_is_told() {
    let manager = detecting(8);
    let mut a = share(&manager, "a", 1, ms(100));
    let _b = share(&manager, "a", 2, ms(100));
    let _held = manager.try_acquire("b", 1, ms(100)).expect("free");
    let _waits = Task::pending(manager.acquire("b", 2, ms(100)));
    let told = a.upgrade(ms(100)).wait();
    assert!(
        matches!(told, Err(AcquireError::Deadlock { .. })),
        "{told:?}"
    );
    assert!(a.is_live() && manager.waiting() == 1);
}

/// Two threads that take two keys in opposite orders, for ever: with detection, each round ends.
#[test]
fn threads_that_cross_always_go_on() {
    let manager = LockManager::builder()
        .deadlock_detection(4)
        .build()
        .expect("these options are in order");
    let told: usize = thread::scope(|scope| {
        let threads = [["a", "b"], ["b", "a"]].map(|keys| {
            let manager = &manager;
            scope.spawn(move || {
                let owner = u64::from(keys[0] == "a");
                let mut told = 0;
                for _ in 0..500 {
                    let first = manager
                        .acquire(keys[0], owner, ms(60_000))
                        .wait()
                        .expect("granted");
                    give_way();
                    match manager.acquire(keys[1], owner, ms(60_000)).wait() {
                        Ok(second) => drop(second),
                        Err(AcquireError::Deadlock { .. }) => told += 1,
                        Err(error) => panic!("{error}"),
                    }
                    drop(first);
                }
                told
            })
        });
        threads
            .map(|thread| thread.join().expect("no panic"))
            .iter()
            .sum()
    });
    assert_eq!(manager.stats().deadlocks, told as u64, "found, and told");
    assert_eq!(manager.deadlocks().len(), told.min(16));
    assert_eq!((manager.len(), manager.waiting()), (0, 0));
}

/// An owner is let go of by none of its waits while it has others.
#[test]
fn each_wait_of_an_owner_counts() {
    let manager = detecting(8);
    let _held: Vec<_> = (1..=3_u64)
        .map(|key| manager.try_acquire(key, key, ms(100)).expect("free"))
        .collect();
    let _first = Task::pending(manager.acquire(2_u64, 1, ms(100)));
    let _second = Task::pending(manager.acquire(3_u64, 1, ms(100)));
    for (owner, key) in [(2, 1_u64), (3, 1)] {
        let told = Task::new(manager.acquire(key, owner, ms(100))).poll();
        assert!(
            matches!(told, Some(Err(AcquireError::Deadlock { .. }))),
            "{owner}: {told:?}"
        );
    }
}

/// The search comes to the queue twice: to the place of one waiter, and then to a waiter further
/// behind, which waits for one in between.
#[test]
fn a_cycle_through_a_place_further_behind_in_a_queue_is_seen() {
    let manager = detecting(8);
    let share = |owner| manager.acquire("shared", owner, ms(100)).shared();
    let _shared = [
        share(1).try_now().expect("free"),
        share(2).try_now().expect("shared"),
    ];
    let _held = manager.try_acquire("queue", 9, ms(100)).expect("free");
    let _queue: Vec<_> = [1, 3, 2]
        .map(|owner| Task::pending(manager.acquire("queue", owner, ms(100))))
        .into();
    let Some(Err(AcquireError::Deadlock { cycle })) =
        Task::new(manager.acquire("shared", 3, ms(100))).poll()
    else {
        panic!("nobody noticed");
    };
    let waits = [
        (OwnerId(3), manager.key("shared")),
        (OwnerId(2), manager.key("queue")),
    ];
    assert_eq!(cycle.waits, waits);
}

#[test]
fn an_upgrade_is_not_in_its_own_way() {
    let manager = detecting(8);
    let share = |owner| manager.acquire("a", owner, ms(100)).shared();
    let mut mine = share(1).try_now().expect("free");
    let other = share(2).try_now().expect("shared");
    let mut upgrade = Task::pending(mine.upgrade(ms(100)));
    other.release().expect("live");
    assert_eq!(upgrade.poll(), Some(Ok(())));
    assert!(manager.deadlocks().is_empty());
}

/// No owner waits for a lease that is over, whether the wheel has come to it or not.
#[test]
fn a_cycle_through_a_lease_that_is_over_is_none() {
    for shared in [false, true] {
        let (manager, clock) = manual_with(LockManager::builder().deadlock_detection(8));
        let request = manager.acquire("over", 1, ms(10));
        let request = if shared { request.shared() } else { request };
        let _over = request.try_now().expect("free");
        let _live = manager.try_acquire("live", 2, ms(100)).expect("free");
        let mut granted = Task::pending(manager.acquire("over", 2, ms(100)));
        clock.advance(ms(10));
        let _waits = Task::pending(manager.acquire("live", 1, ms(100)));
        assert!(manager.deadlocks().is_empty());
        manager.advance();
        assert!(granted.poll().expect("granted").is_ok());
    }
}

/// A shared acquisition waits for the exclusive holder, also if that lease has options of its own
/// and is not in the table.
#[test]
fn a_shared_acquisition_waits_for_the_exclusive_holder() {
    let manager = detecting(8);
    let _alone = manager
        .acquire("a", 1, ms(100))
        .lock_delay(ms(5))
        .try_now()
        .expect("free");
    let _held = manager.try_acquire("b", 2, ms(100)).expect("free");
    let _waits = Task::pending(manager.acquire("a", 2, ms(100)).shared());
    let told = Task::new(manager.acquire("b", 1, ms(100))).poll();
    assert!(
        matches!(told, Some(Err(AcquireError::Deadlock { .. }))),
        "{told:?}"
    );
}

/// I11: however long a chain of owners is, it takes no stack.
#[test]
fn a_long_chain_of_owners_overflows_no_stack() {
    const LENGTH: u64 = 60_000;
    let (manager, _) = manual_with(LockManager::builder().deadlock_detection(usize::MAX));
    for key in 0..LENGTH {
        hold(&manager, key, key, ms(3_600_000));
    }
    let mut waiting: Vec<_> = (0..LENGTH - 1)
        .map(|owner| Task::pending(manager.acquire(owner + 1, owner, ms(3_600_000))))
        .collect();
    let mut closes = Task::new(manager.acquire(0_u64, LENGTH - 1, ms(3_600_000)));
    let told = closes.poll().expect("a cycle").map(drop);
    assert!(matches!(told, Err(AcquireError::Deadlock { .. })));
    waiting.clear();
}

/// The search comes to the queue of `a` by a waiter that the holder does not keep out, and goes on
/// with one ahead of it that the holder does keep out.
#[test]
fn a_cycle_through_a_waiter_in_another_mode_is_seen() {
    let manager = detecting(8);
    let [mut one, mut two, mut three] =
        [1_u64, 2, 3].map(|owner| manager.transaction(owner, ms(100)));
    one.try_lock("a", Mode::Shared).expect("free");
    one.try_lock("b", Mode::IntentionShared).expect("free");
    two.try_lock("b", Mode::Shared).expect("shared");
    let mut ahead = Task::pending(three.lock("a", Mode::IntentionExclusive));
    let mut behind = Task::pending(two.lock("a", Mode::IntentionShared));
    let told = Task::new(one.lock("b", Mode::IntentionExclusive)).poll();
    let Some(Err(AcquireError::Deadlock { cycle })) = told else {
        panic!("{told:?}");
    };
    let owners: Vec<_> = cycle.waits.iter().map(|(owner, _)| owner.0).collect();
    assert_eq!(owners, [1, 2, 3]);
    drop(one);
    assert!(ahead.poll().expect("its turn").is_ok());
    assert!(behind.poll().expect("its turn").is_ok());
}

/// An upgrade that waits keeps no other upgrade out.
#[test]
fn an_upgrade_may_pass_one_that_waits_for_its_owner() {
    let manager = detecting(8);
    let [mut one, mut two, mut three] =
        [1_u64, 2, 3].map(|owner| manager.transaction(owner, ms(100)));
    one.try_lock("a", Mode::IntentionShared).expect("free");
    two.try_lock("a", Mode::IntentionShared).expect("shared");
    three.try_lock("a", Mode::Shared).expect("shared");
    let mut first = Task::pending(one.lock("a", Mode::Exclusive));
    let mut second = Task::pending(two.lock("a", Mode::IntentionExclusive));
    drop(three);
    assert!(second.poll().expect("nobody is in its way").is_ok());
    drop(second);
    assert!(first.poll().is_none());
    drop(two);
    assert!(first.poll().expect("alone").is_ok());
}

fn is_deadlock<T>(answer: Option<Result<T, AcquireError>>) -> bool {
    matches!(
        answer.and_then(Result::err),
        Some(AcquireError::Deadlock { .. })
    )
}

/// With the default options, since transactions always look for deadlocks.
#[test]
fn a_cycle_that_a_transfer_or_a_replacement_closes_is_found() {
    for replaces in [false, true] {
        let manager = detecting(8);
        let token = hold(&manager, "b", 3, ms(100));
        let [mut one, mut two] = [1, 2].map(|owner| manager.transaction(owner, ms(100)));
        one.try_lock("a", Mode::Exclusive).expect("free");
        let mut first = Task::pending(one.lock("b", Mode::Exclusive));
        let mut second = Task::pending(two.lock("a", Mode::Exclusive));
        if replaces {
            manager.replace("b", 2, ms(100)).expect("in range").detach();
        } else {
            manager.transfer("b", token, 2).expect("in force");
        }
        assert_eq!(second.wakes(), 1);
        assert!(is_deadlock(second.poll()) && first.poll().is_none());
        assert_eq!(manager.deadlocks().len(), 1);
    }
}

#[test]
fn a_cycle_that_an_upgrade_closes_without_waiting_is_found() {
    let manager = detecting(8);
    let ask = |key, owner: u64, mode| manager.acquire(key, owner, ms(100)).mode(mode);
    let _a = ask("a", 1, Mode::Exclusive).try_now().expect("free");
    let _b = ask("b", 3, Mode::IntentionExclusive)
        .try_now()
        .expect("free");
    let mut weak = ask("b", 2, Mode::IntentionShared)
        .try_now()
        .expect("compatible");
    let _first = Task::pending(ask("b", 1, Mode::Shared));
    let mut second = Task::pending(ask("a", 2, Mode::Exclusive));
    weak.upgrade_to(Mode::IntentionExclusive, ms(100))
        .wait()
        .expect("compatible");
    assert!(is_deadlock(second.poll()));
}

#[test]
fn the_upgrade_of_a_transferred_lease_is_a_wait_of_its_new_owner() {
    let manager = detecting(8);
    let share = |owner: u64| manager.acquire("a", owner, ms(100)).shared().try_now();
    let (token, _other) = (share(1).expect("free").detach(), share(3).expect("shared"));
    manager.transfer("a", token, 2).expect("in force");
    let entry = manager.acquire("a", 2, ms(100)).shared().reentrant();
    let mut lease = entry.try_now().expect("its own");
    let _b = manager.try_acquire("b", 2, ms(100)).expect("free");
    let _waits = Task::pending(manager.acquire("b", 3, ms(100)));
    assert!(is_deadlock(Task::new(lease.upgrade(ms(100))).poll()));
}

#[test]
fn of_two_waiters_of_one_tick_the_later_is_the_youngest() {
    let builder = LockManager::builder().deadlock_detection(8);
    let (manager, _) = manual_with(builder.deadlock_victim(Victim::Youngest));
    let share = |owner: u64| manager.acquire("a", owner, ms(100)).shared().try_now();
    let (_other, mut lease) = (share(1).expect("free"), share(2).expect("shared"));
    let _b = manager.try_acquire("b", 2, ms(100)).expect("free");
    let mut first = Task::pending(manager.acquire("b", 1, ms(100)));
    assert!(is_deadlock(Task::new(lease.upgrade(ms(100))).poll()));
    assert!(first.poll().is_none());
}

#[test]
fn of_a_transaction_and_a_lease_that_upgrade_the_younger_gives_way() {
    let builder = LockManager::builder().deadlock_detection(8);
    let (manager, _) = manual_with(builder.deadlock_victim(Victim::Youngest));
    let mut old = manager.transaction(1, ms(100));
    old.try_lock("a", tenure::Mode::Shared).expect("free");
    let young = manager.acquire("a", 2, ms(100)).shared().try_now();
    let mut young = young.expect("shared");
    let mut upgrade = Task::pending(young.upgrade(ms(100)));
    let _waits = Task::pending(old.lock("a", tenure::Mode::Exclusive));
    assert!(is_deadlock(upgrade.poll()));
}

#[test]
fn two_transactions_that_upgrade_from_or_to_permits_are_a_deadlock() {
    use tenure::Mode::{Exclusive, Permit, Shared};

    for (held, wanted) in [(Permit { of: 2 }, Exclusive), (Shared, Permit { of: 2 })] {
        let manager = detecting(0);
        let [mut one, mut two] = [1, 2].map(|owner| manager.transaction(owner, ms(100)));
        for work in [&mut one, &mut two] {
            work.try_lock("a", held).expect("within capacity");
        }
        let _waits = Task::pending(one.lock("a", wanted));
        assert!(is_deadlock(Task::new(two.lock("a", wanted)).poll()));
    }
}
