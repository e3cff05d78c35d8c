//! Transactions: locks that are taken one by one and released together, in all modes.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::task::Poll;
use std::time::Duration;

use tenure::{AcquireError, LockManager, Mode, Transaction};
use tenure::{TransactionError, Victim};
use tenure_test_support::lock_modes::both;
use tenure_test_support::setup::{manual, manual_with};
use tenure_test_support::threads::on_threads;
use tenure_test_support::timeout::give_way;

use crate::transactions::poll;

const TTL: Duration = Duration::from_secs(600);

const MODES: [Mode; 5] = [
    Mode::IntentionShared,
    Mode::IntentionExclusive,
    Mode::Shared,
    Mode::SharedIntentionExclusive,
    Mode::Exclusive,
];

#[test]
fn a_key_that_is_locked_again_gets_the_mode_that_covers_both() {
    for first in MODES {
        for second in MODES {
            let (locks, _) = manual();
            let mut transaction = locks.transaction(1, TTL);
            let before = transaction.try_lock("k", first).expect("free");
            let after = transaction.try_lock("k", second).expect("its own");
            let held = locks.holder("k").unwrap().expect("it is held");
            assert_eq!(held.mode, both(first, second), "{first:?}, {second:?}");
            assert_eq!(held.token, after);
            // I2: a stronger mode is a new grant.
            assert_eq!(after > before, held.mode != first);
            assert_eq!((transaction.len(), locks.len()), (1, 1));
            assert_eq!(transaction.token("k"), Some(after));
            assert_eq!(transaction.commit(), Ok(()));
            assert!(locks.is_empty());
        }
    }
}

#[test]
fn a_commit_says_whether_a_lock_was_lost() {
    let (locks, clock) = manual();
    let mut transaction = locks.transaction(1, Duration::from_millis(10));
    transaction.try_lock("a", Mode::Shared).expect("free");
    let b = transaction.try_lock("b", Mode::Exclusive).expect("free");
    assert!(transaction.keep_alive().is_ok());
    locks.revoke("b").expect("it is held");
    let lost = TransactionError::Lost {
        key: locks.key("b"),
        token: b,
    };
    assert_eq!(transaction.keep_alive(), Err(lost));
    assert_eq!(transaction.commit(), Err(lost));
    assert!(locks.is_empty(), "the other lock is released too");

    let mut transaction = locks.transaction(1, Duration::from_millis(10));
    transaction.try_lock("a", Mode::Shared).expect("free");
    clock.advance(Duration::from_millis(6));
    let first = transaction.keep_alive().expect("in force");
    assert_eq!(transaction.deadline(), first);
    clock.advance(Duration::from_millis(6));
    assert!(transaction.try_lock("a", Mode::Shared).is_ok());
    clock.advance(Duration::from_millis(10));
    assert!(matches!(
        transaction.try_lock("a", Mode::Shared),
        Err(AcquireError::Lapsed { .. })
    ));
    assert!(transaction.commit().is_err());
}

#[test]
fn a_savepoint_gives_back_what_came_after_it() {
    let (locks, _) = manual();
    let mut transaction = locks.transaction(1, TTL);
    // More than are searched one by one.
    let held: Vec<_> = (0..40_u64)
        .map(|key| transaction.try_lock(key, Mode::Shared).expect("free"))
        .collect();
    let savepoint = transaction.savepoint();
    for round in 0..3 {
        for key in 30..60_u64 {
            transaction.try_lock(key, Mode::Exclusive).expect("free");
        }
        assert_eq!(transaction.len(), 60);
        let inner = transaction.savepoint();
        transaction.rollback_to(savepoint);
        transaction.rollback_to(inner);
        assert_eq!((transaction.len(), locks.len()), (40, 40), "{round}");
        for (key, token) in (0_u64..).zip(&held) {
            let holder = locks.holder(key).unwrap().expect("it is held");
            assert_eq!(holder.mode, Mode::Shared);
            assert!(holder.token >= *token);
        }
        assert_eq!(transaction.token(45_u64), None);
    }
    drop(transaction);
    assert!(locks.is_empty());
}

/// Three that wait for each other. The cycle is closed by the first of them, which has most locks.
#[test]
fn the_victim_of_a_deadlock_is_the_one_that_was_chosen() {
    for (victim, expected) in [
        (Victim::Requester, 1),
        (Victim::Youngest, 3),
        (Victim::FewestLocks, 2),
    ] {
        let (locks, clock) = manual_with(LockManager::builder().deadlock_victim(victim));
        let mut all: Vec<Transaction<'_>> = vec![];
        for owner in 1..4_u64 {
            clock.advance(Duration::from_millis(1));
            let mut transaction = locks.transaction(owner, TTL);
            transaction.try_lock(owner, Mode::Exclusive).expect("free");
            all.push(transaction);
        }
        for (at, more) in [(0, 10..13_u64), (2, 20..22)] {
            for key in more {
                all[at].try_lock(key, Mode::Shared).expect("free");
            }
        }
        let [one, two, three] = all.as_mut_slice() else {
            panic!("three");
        };
        let mut waits = [
            two.lock(3_u64, Mode::Shared),
            three.lock(1_u64, Mode::IntentionShared),
            one.lock(2_u64, Mode::Exclusive),
        ];
        let answers: Vec<Poll<bool>> = waits.iter_mut().map(poll).collect();
        let told: Vec<u64> = (0..3)
            .filter(|&at| {
                answers[at] == Poll::Ready(false) || poll(&mut waits[at]) == Poll::Ready(false)
            })
            .map(|at| [2, 3, 1][at])
            .collect();
        assert_eq!(told, [expected], "{victim:?}: {answers:?}");
        let cycle = &locks.deadlocks()[0];
        assert_eq!((cycle.waits.len(), cycle.waits[0].0), (3, expected.into()));
        assert_eq!(locks.waiting(), 2);
        drop(waits);
        drop(all);
        assert!(locks.is_empty() && locks.waiting() == 0);
    }
}

#[test]
fn a_savepoint_has_no_effect_after_a_return_to_an_earlier_one() {
    let (locks, _) = manual();
    let mut work = locks.transaction(1, TTL);
    let start = work.savepoint();
    work.try_lock(1, Mode::Shared).expect("free");
    work.try_lock(1, Mode::Exclusive).expect("alone");
    let later = work.savepoint();
    work.rollback_to(start);
    assert!(work.is_empty());
    for key in [2, 3] {
        work.try_lock(key, Mode::Shared).expect("free");
    }
    work.try_lock(3, Mode::Exclusive).expect("alone");
    work.rollback_to(later);
    assert_eq!(work.len(), 2);
    assert_eq!(
        locks.holder(3).unwrap().map(|holder| holder.mode),
        Some(Mode::Exclusive)
    );
    work.rollback_to(start);
    assert!(work.is_empty() && locks.is_empty());
}

/// Two share a key, and both want it for themselves.
#[test]
fn the_victim_is_chosen_among_upgrades_too() {
    let (locks, clock) = manual_with(LockManager::builder().deadlock_victim(Victim::Youngest));
    let mut old = locks.transaction(1, TTL);
    clock.advance(Duration::from_millis(1));
    let mut young = locks.transaction(2, TTL);
    for shares in [&mut old, &mut young] {
        shares.try_lock(7, Mode::Shared).expect("shared");
    }
    let mut waits = young.lock(7, Mode::Exclusive);
    assert!(poll(&mut waits).is_pending());
    let mut first = old.lock(7, Mode::Exclusive);
    assert!(poll(&mut first).is_pending());
    assert_eq!(poll(&mut waits), Poll::Ready(false));
    drop(waits);
    drop(young);
    assert!(poll(&mut first).is_ready());
}

/// A lock that does not wait is no part of a deadlock.
#[test]
fn an_attempt_makes_nobody_a_victim() {
    let builder = LockManager::builder().introspection(true);
    let locks = builder.deadlock_victim(Victim::Youngest).build();
    let locks = locks.expect("in order");
    let mut old = locks.transaction(1, TTL);
    let mut young = locks.transaction(2, TTL);
    old.try_lock("a", Mode::Exclusive).expect("free");
    young.try_lock("b", Mode::Exclusive).expect("free");
    let mut waits = young.lock("a", Mode::Exclusive);
    assert!(poll(&mut waits).is_pending());
    let refused = old.try_lock("b", Mode::Exclusive);
    assert!(
        matches!(refused, Err(AcquireError::Held { .. })),
        "{refused:?}"
    );
    assert!(poll(&mut waits).is_pending());
    assert_eq!(old.commit(), Ok(()));
    assert!(poll(&mut waits).is_ready());
}

/// Transfers between accounts, and readers of all of them: no reader sees money on its way.
#[test]
fn transfers_and_sums_exclude_each_other() {
    const ACCOUNTS: usize = 8;
    const ALL_MONEY: i64 = 800;
    let locks = LockManager::builder()
        .deadlock_victim(Victim::Youngest)
        .build()
        .expect("in order");
    let accounts: [AtomicI64; ACCOUNTS] = std::array::from_fn(|_| AtomicI64::new(100));
    let transfer = |me: u64, random: &mut fastrand::Rng| -> Result<(), AcquireError> {
        let mut work = locks.transaction(me, TTL);
        work.lock("all", Mode::IntentionExclusive).wait()?;
        let [from, to] = [(); 2].map(|()| random.usize(0..ACCOUNTS));
        for account in [from, to] {
            work.lock(account as u64, Mode::Shared).wait()?;
        }
        for account in [from, to] {
            work.lock(account as u64, Mode::Exclusive).wait()?;
        }
        // Not at once, as a lost update would have it.
        let (one, other) = (accounts[from].load(SeqCst), accounts[to].load(SeqCst));
        give_way();
        if from != to {
            accounts[from].store(one - 1, SeqCst);
            give_way();
            accounts[to].store(other + 1, SeqCst);
        }
        work.commit().expect("in force");
        Ok(())
    };
    let sum = |me: u64| -> Result<(), AcquireError> {
        let mut work = locks.transaction(me, TTL);
        work.lock("all", Mode::Shared).wait()?;
        let sum: i64 = accounts.iter().map(|account| account.load(SeqCst)).sum();
        assert_eq!(sum, ALL_MONEY, "money on its way");
        work.commit().expect("in force");
        Ok(())
    };
    let (done, broken) = (AtomicI64::new(0), AtomicI64::new(0));
    on_threads(0..4, |me| {
        let mut random = fastrand::Rng::with_seed(me);
        for _ in 0..500 {
            let ended = if random.u8(0..4) == 0 {
                sum(me)
            } else {
                transfer(me, &mut random)
            };
            match ended {
                Ok(()) => done.fetch_add(1, SeqCst),
                Err(AcquireError::Deadlock { .. }) => broken.fetch_add(1, SeqCst),
                Err(error) => panic!("{error}"),
            };
        }
    });
    assert_eq!(done.load(SeqCst) + broken.load(SeqCst), 2_000);
    assert!(done.load(SeqCst) > 1_000, "{broken:?} deadlocks");
    assert!(locks.is_empty() && locks.waiting() == 0);
}

#[test]
fn of_two_transactions_of_one_tick_the_younger_is_the_victim() {
    for victim in [Victim::Youngest, Victim::FewestLocks] {
        for order in [[0, 1], [1, 0]] {
            let (locks, _) = manual_with(LockManager::builder().deadlock_victim(victim));
            let [mut old, mut young] = [2, 1].map(|owner| locks.transaction(owner, TTL));
            young.try_lock("b", Mode::Exclusive).expect("free");
            old.try_lock("a", Mode::Exclusive).expect("free");
            let mut waits = [old.lock("b", Mode::Shared), young.lock("a", Mode::Shared)];
            let polls = order.into_iter().chain(order);
            let failed: Vec<usize> = polls
                .filter(|&at| poll(&mut waits[at]) == Poll::Ready(false))
                .collect();
            assert_eq!(failed, [1], "{victim:?} {order:?}");
        }
    }
}

#[test]
fn a_savepoint_of_another_transaction_has_no_effect() {
    let [(locks, _), (elsewhere, _)] = [(); 2].map(|()| manual());
    let foreign = [&locks, &elsewhere].map(|locks| locks.transaction(1, TTL).savepoint());
    let mut work = locks.transaction(1, TTL);
    let own = work.savepoint();
    work.try_lock("a", Mode::Exclusive).expect("free");
    for savepoint in foreign {
        work.rollback_to(savepoint);
        assert!(locks.holder("a").unwrap().is_some());
    }
    work.rollback_to(own);
    assert!(locks.is_empty());
}
