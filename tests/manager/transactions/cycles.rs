//! Cycles of transactions on one manager.

use tenure::{Transaction, Victim};

use super::*;

#[test]
fn a_ring_of_any_length_has_one_victim() {
    for length in [65, 1_000] {
        let (locks, _) = manual();
        let space = locks.space("rows");
        // Keys and positions take turns.
        let lock = async |work: &mut Transaction<'_>, at: u64| match at % 2 {
            0 => work.lock(at, Exclusive).await,
            _ => work.lock_at(&space, at, Exclusive).await,
        };
        let mut ring: Vec<_> = (0..length)
            .map(|owner| locks.transaction(owner, HOUR))
            .collect();
        for (at, work) in (0..).zip(&mut ring) {
            Task::new(lock(work, at)).granted();
        }
        let mut last = ring.pop().unwrap();
        let waits = (1..)
            .zip(&mut ring)
            .map(|(at, work)| Task::pending(lock(work, at)));
        let mut waits: Vec<_> = waits.collect();
        let Some(Err(AcquireError::Deadlock { cycle })) = Task::new(lock(&mut last, 0)).poll()
        else {
            panic!("no victim among {length}");
        };
        assert_eq!(
            (cycle.waits.len() as u64, locks.deadlocks().len()),
            (length, 1)
        );
        last.restart();
        waits.last_mut().unwrap().granted();
    }
}

#[test]
fn two_transactions_of_one_owner_that_hold_nothing_both_wait() {
    for builder in [
        LockManager::builder(),
        LockManager::builder().deadlock_detection(8),
    ] {
        let (locks, _) = manual_with(builder);
        let held = locks.try_acquire("row", 9, HOUR).unwrap();
        let [mut one, mut two] = [1, 1].map(|owner| locks.transaction(owner, HOUR));
        let mut first = Task::pending(one.lock("row", Exclusive));
        let mut second = Task::pending(two.lock("row", Exclusive));
        drop(held);
        first.granted();
        drop(first);
        assert!(second.poll().is_none());
        drop(one);
        second.granted();
    }
}

/// At each step, a small transaction has the next key and waits for the last one. So the large one
/// closes every cycle.
#[test]
fn a_large_transaction_that_keeps_its_age_gets_through_among_small_ones() {
    for victim in [Victim::Requester, Victim::FewestLocks, Victim::Youngest] {
        let (locks, _) = manual_with(LockManager::builder().deadlock_victim(victim));
        let attempt = |large: &mut Transaction<'_>| {
            large.try_lock(0, Exclusive).unwrap();
            (1..100_u64).all(|key| {
                let mut small = locks.transaction(key, HOUR);
                small.try_lock(key, Exclusive).unwrap();
                let mut small = Task::pending(async move { small.lock(key - 1, Exclusive).await });
                let mut step = Task::new(large.lock(key, Exclusive));
                if is_deadlock(&step.poll()) {
                    return false;
                }
                assert!(is_deadlock(&small.poll()));
                step.granted();
                true
            })
        };
        let mut large = locks.transaction(1_000, HOUR);
        assert_eq!(
            attempt(&mut large),
            victim != Victim::Requester,
            "{victim:?}"
        );
        large.restart();
        assert!(attempt(&mut large), "{victim:?}");
    }
}

#[test]
fn a_cycle_through_permits_is_found_within_a_third_of_the_ttl() {
    let (locks, clock) = manual();
    let permit = Mode::Permit { of: 2 };
    let [mut one, mut two, mut three] = [1, 2, 3].map(|owner| locks.transaction(owner, SHORT));
    one.try_lock("pool", permit).unwrap();
    two.try_lock("pool", permit).unwrap();
    three.try_lock("row", Exclusive).unwrap();
    let _third = Task::pending(three.lock("pool", permit));
    let mut first = Task::pending(one.lock("row", Shared));
    // The second holder of a permit may still give it back.
    for _ in 0..5 {
        pass(&locks, &clock, 10);
        two.keep_alive().unwrap();
    }
    assert!(first.poll().is_none());
    let mut second = Task::new(two.lock("row", Shared));
    let at_once = second.poll();
    pass(&locks, &clock, 11);
    assert_ne!(
        is_deadlock(&first.poll()),
        is_deadlock(&at_once.or_else(|| second.poll()))
    );
}

#[test]
fn a_cycle_through_a_permit_fails_one_of_its_members_only() {
    let ((locks, clock), permit) = (manual(), Mode::Permit { of: 1 });
    let mut reader = locks.transaction(9, HOUR);
    let mut outside = locks.transaction(3, ms(9));
    let [mut old, mut young] = [1, 2].map(|age| locks.transaction(age, SHORT).with_age(age));
    outside.try_lock("other pool", permit).unwrap();
    old.try_lock("pool", permit).unwrap();
    for sharer in [&mut reader, &mut young] {
        sharer.try_lock("row", Shared).unwrap();
    }
    let asks = [
        (&mut old, "row", Exclusive),
        (&mut young, "pool", permit),
        (&mut outside, "row", Exclusive),
    ];
    let mut waits = asks.map(|(work, key, mode)| Task::pending(work.lock(key, mode)));
    pass(&locks, &clock, 11);
    assert_eq!(
        waits.each_mut().map(|wait| is_deadlock(&wait.poll())),
        [false, true, false]
    );
}

#[test]
fn a_timeout_of_zero_closes_no_cycle() {
    let (locks, _) = manual_with(LockManager::builder().deadlock_victim(Victim::Youngest));
    let [mut old, mut young] = [1, 2].map(|owner| locks.transaction(owner, HOUR));
    old.try_lock("a", Exclusive).unwrap();
    young.try_lock("b", Exclusive).unwrap();
    let mut waits = Task::pending(young.lock("a", Exclusive));
    assert_eq!(
        old.lock("b", Exclusive).wait_timeout(Duration::ZERO),
        Err(AcquireError::TimedOut)
    );
    assert!(waits.poll().is_none());
}

#[test]
fn of_two_upgrades_of_permits_the_younger_gives_way() {
    let (manager, _clock) = manual();
    let [mut old, mut young] = [1, 2].map(|age| {
        let mut transaction = manager.transaction(age, HOUR).with_age(age);
        transaction.try_lock("k", Mode::Permit { of: 2 }).unwrap();
        transaction
    });
    let mut younger = Task::pending(young.lock("k", Exclusive));
    let _older = Task::pending(old.lock("k", Exclusive));
    assert!(is_deadlock(&younger.poll()));
}
