//! Cycles across managers: wait-die, wound-wait, and the edges for a detector of the embedder's.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use tenure::{Prevention, Transaction};
use tenure_test_support::timeout::give_way;

use super::*;

fn preventing(rule: Prevention) -> LockManager {
    manual_with(LockManager::builder().deadlock_prevention(rule)).0
}

/// The owner is the age.
fn aged(locks: &LockManager, age: u64) -> Transaction<'_> {
    locks.transaction(age, HOUR).with_age(age)
}

fn too_young(older: u64) -> Result<FencingToken, AcquireError> {
    let older = OwnerId(older);
    Err(AcquireError::TooYoung { older })
}

#[test]
fn under_wait_die_a_transaction_waits_only_for_younger_ones() {
    let locks = preventing(Prevention::WaitDie);
    let space = locks.space("rows");
    let [mut old, mut middle, mut young, mut youngest] = [1, 2, 3, 4].map(|age| aged(&locks, age));
    young.try_lock("key", Exclusive).unwrap();
    young.try_lock_range(&space, 0..10, Shared).unwrap();
    assert_eq!(
        Task::new(youngest.lock("key", Shared)).poll(),
        Some(too_young(3))
    );
    assert_eq!(
        Task::new(youngest.lock_at(&space, 5, Exclusive)).poll(),
        Some(too_young(3))
    );
    let mut waits = Task::pending(old.lock("key", Exclusive));
    // It is older than the holder, but would get the key after the oldest.
    assert_eq!(
        Task::new(middle.lock("key", Exclusive)).poll(),
        Some(too_young(1))
    );
    assert_eq!(young.commit(), Ok(()));
    waits.granted();
}

#[test]
fn under_wound_wait_an_older_transaction_takes_the_lock() {
    let locks = preventing(Prevention::WoundWait);
    let space = locks.space("rows");
    let [mut old, mut middle, mut young] = [1, 2, 3].map(|age| aged(&locks, age));
    let before = middle.try_lock_at(&space, 5, Exclusive).unwrap();
    middle.try_lock("other", Exclusive).unwrap();
    let mut waits = Task::pending(young.lock("other", Shared));
    assert!(Task::new(old.lock_range(&space, 0..10, Shared)).granted() > before);
    waits.granted();
    let wounded = middle.try_lock("next", Shared).unwrap_err();
    assert_eq!(
        wounded,
        AcquireError::Aborted {
            by: Some(OwnerId(1))
        }
    );
    assert!(wounded.needs_restart() && middle.prepare().is_err());
}

#[test]
fn a_prepared_transaction_is_not_wounded() {
    let locks = preventing(Prevention::WoundWait);
    let [mut old, mut young] = [1, 2].map(|age| aged(&locks, age));
    young.try_lock("key", Exclusive).unwrap();
    young.prepare().unwrap();
    let mut waits = Task::pending(old.lock("key", Exclusive));
    assert_eq!(young.commit(), Ok(()));
    waits.granted();
}

/// Without a rule, these threads would soon wait for ever.
#[test]
fn transactions_that_lock_in_any_order_on_two_managers_all_get_through() {
    for rule in [Prevention::WaitDie, Prevention::WoundWait] {
        let nodes = [(); 2].map(|()| {
            LockManager::builder()
                .deadlock_prevention(rule)
                .build()
                .unwrap()
        });
        let (clock, counters) = (AtomicU64::new(0), [(); 6].map(|()| AtomicU64::new(0)));
        let lock = |parts: &mut [Transaction<'_>; 2], rows: &[usize]| -> Result<(), AcquireError> {
            for (&row, mode) in rows
                .iter()
                .cycle()
                .zip([Shared, Exclusive, Exclusive, Exclusive])
            {
                let (part, timeout) = (&mut parts[row % 2], Duration::from_secs(30));
                match row / 2 {
                    0 => part
                        .lock_at(&nodes[row % 2].space(0), 5, mode)
                        .wait_timeout(timeout)?,
                    key => part.lock(key as u64, mode).wait_timeout(timeout)?,
                };
                give_way();
            }
            Ok(parts.iter_mut().try_for_each(Transaction::prepare)?)
        };
        let work = |seed| {
            let (mut random, mut rows) = (fastrand::Rng::with_seed(seed), [0, 1, 2, 3, 4, 5]);
            for _ in 0..200 {
                let age = clock.fetch_add(1, Relaxed);
                let mut parts = nodes.each_ref().map(|node| aged(node, age));
                random.shuffle(&mut rows);
                while let Err(error) = lock(&mut parts, &rows[..3]) {
                    let is_by_rule = matches!(
                        error,
                        AcquireError::TooYoung { .. } | AcquireError::Aborted { .. }
                    );
                    assert!(is_by_rule && error.needs_restart(), "{rule:?}: {error}");
                    parts.iter_mut().for_each(Transaction::restart);
                    give_way();
                }
                for &row in &rows[..3] {
                    let count = counters[row].load(Relaxed);
                    give_way();
                    counters[row].store(count + 1, Relaxed);
                }
                assert_eq!(parts.map(Transaction::commit), [Ok(()); 2]);
            }
        };
        thread::scope(|scope| {
            for seed in 0..4 {
                scope.spawn(move || work(seed));
            }
        });
        let total: u64 = counters.into_iter().map(AtomicU64::into_inner).sum();
        assert_eq!(total, 4 * 200 * 3, "I1");
        nodes.iter().for_each(assert_idle);
    }
}

#[test]
fn a_detector_of_the_embedder_finds_a_cycle_across_managers_and_fails_a_waiter() {
    let [(here, _), (there, _)] = [(); 2].map(|()| manual());
    let space = there.space("rows");
    let [mut one_local, mut two_local] = [1, 2].map(|owner| here.transaction(owner, HOUR));
    let [mut one_remote, mut two_remote] = [1, 2].map(|owner| there.transaction(owner, HOUR));
    one_local.try_lock("key", Exclusive).unwrap();
    two_remote.try_lock_range(&space, 0..10, Shared).unwrap();
    let mut first = Task::pending(one_remote.lock_at(&space, 5, Exclusive));
    let mut second = Task::pending(two_local.lock("key", Shared));
    let edges = [here.waits_for(), there.waits_for()].concat();
    let seen: Vec<_> = edges
        .iter()
        .map(|edge| (edge.waiter.0, edge.waits_for.0, edge.key, edge.mode))
        .collect();
    assert_eq!(
        seen,
        [
            (2, 1, here.key("key"), Shared),
            (1, 2, space.key(5..=5), Exclusive)
        ]
    );

    assert!(there.fail_waiter(edges[1].key, edges[1].number));
    assert!(first.wakes() == 1 && is_deadlock(&first.poll()));
    drop((first, one_local));
    second.granted();
    // An old edge does not fail the next wait.
    let _again = Task::pending(one_remote.lock_at(&space, 5, Exclusive));
    assert!(!there.fail_waiter(edges[1].key, edges[1].number));
    assert!(!here.fail_waiter(edges[0].key, edges[0].number));
}

#[test]
fn a_rule_also_holds_for_a_wait_behind_an_acquisition_without_an_age() {
    for (rule, ages) in [
        (Prevention::WaitDie, [1, 2]),
        (Prevention::WoundWait, [2, 1]),
    ] {
        let locks = preventing(rule);
        let [mut holder, mut reader] = ages.map(|age| aged(&locks, age));
        holder.try_lock("key", Shared).unwrap();
        let _writer = Task::pending(locks.acquire("key", 9, HOUR));
        let mut waits = Task::new(reader.lock("key", Shared));
        let has_died = waits.poll() == Some(too_young(1));
        assert_eq!(
            [has_died, holder.prepare().is_err()],
            ages.map(|age| age == 1),
            "{rule:?}"
        );
    }
}
