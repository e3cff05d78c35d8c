//! Transactions and sessions against other threads that take a lock away, abort them, wait for
//! them, or renew the authority.

use super::*;
use crate::engine::DeadlockPolicy;
use crate::{Prevention, Transaction, TransactionError};

/// A manager that prevents deadlocks by that rule.
fn preventing(rule: Prevention) -> Arc<World> {
    let deadlocks = DeadlockPolicy {
        prevention: Some(rule),
        ..DeadlockPolicy::default()
    };
    World::of(|plain| EngineOptions { deadlocks, ..plain })
}

/// A transaction with its age as its owner's number.
fn aged(world: &World, age: u64) -> Transaction<'static> {
    let work = world.locks.transaction(age, LONG);
    work.with_age(age).into_owned()
}

/// Locks a key, or the position of that number, exclusively.
fn lock(
    world: &World,
    work: &mut Transaction<'_>,
    (at, in_space): (u64, bool),
) -> Result<FencingToken, AcquireError> {
    match in_space {
        true => work
            .lock_at(&world.locks.space(KEY), at, Mode::Exclusive)
            .wait(),
        false => work.lock(at, Mode::Exclusive).wait(),
    }
}

/// An abort against a grant, a wait and a commit (`queue/transaction.rs`). The second lock is never
/// free, or comes free.
///
/// Has found: a lock is published, or a wait begins, although the transaction is aborted.
#[test]
fn shuttle_an_abort_leaves_no_lock_and_no_waiter() {
    check(|| {
        let (world, second) = (World::new(), (KEY, toss()));
        let mut holder = world.locks.transaction(2, LONG).into_owned();
        lock(&world, &mut holder, second).expect("free");
        let mut work = world.locks.transaction(1, LONG).into_owned();
        let (handle, stays) = (work.handle(), toss());
        let worker = world.spawn(move |world| {
            let locked =
                [(OTHER, false), second].map(|wanted| lock(world, &mut work, wanted).is_ok());
            match locked == [true; 2] && toss() {
                true => Err(work.commit()),
                false => Ok(work),
            }
        });
        let releaser = world.spawn(move |_| stays.then_some(holder));
        let was_aborted = handle.abort();
        let (worked, holder) = (join(worker), join(releaser));
        match &worked {
            Err(committed) => assert_eq!(committed.is_err(), was_aborted, "{committed:?}"),
            Ok(work) => assert_eq!(
                work.keep_alive(),
                Err(TransactionError::Aborted { by: None })
            ),
        }
        drop(holder);
        // The transaction may still exist.
        world.settle();
    });
}

/// An abort against the last step of a transaction: its commit, or the upgrade of a lock that the
/// abort releases.
///
/// Has found: a commit ignores the phase; an upgrade takes the released lock for lapsed.
#[test]
fn shuttle_an_abort_is_reported_as_such() {
    check(|| {
        let (world, in_space, commits) = (World::new(), toss(), toss());
        let (mut work, space) = (world.locks.transaction(1, LONG), world.locks.space(KEY));
        let handle = work.handle();
        let mut lock = |mode| match in_space {
            true => work.lock_at(&space, KEY, mode).wait(),
            false => work.lock(KEY, mode).wait(),
        };
        lock(Mode::Shared).expect("free");
        let aborter = world.spawn(move |_| handle.abort());
        if !commits && let Err(error) = lock(Mode::Exclusive) {
            assert_eq!(error, AcquireError::Aborted { by: None });
        }
        let error = work.commit().err();
        let aborted = TransactionError::Aborted { by: None };
        assert_eq!(error, join(aborter).then_some(aborted));
        world.settle();
    });
}

/// Two transactions close a cycle at the same time (`engine/deadlock`).
///
/// Has found: a waiter searches before it is published; a cycle is confirmed without the lock.
#[test]
fn shuttle_a_cycle_has_exactly_one_victim() {
    check(|| {
        let (world, both) = (World::new(), [(KEY, toss()), (OTHER, toss())]);
        let ready = [0, 1].map(|at| {
            let mut work = world.locks.transaction(1, LONG).into_owned();
            lock(&world, &mut work, both[at]).expect("free");
            (work, both[1 - at])
        });
        let threads = ready
            .map(|(mut work, next)| world.spawn(move |world| lock(world, &mut work, next).is_ok()));
        let [one, other] = threads.map(join);
        assert!(one != other, "{one} and {other}");
        world.settle();
    });
}

/// A scan and two transactions in ascending order begin to wait at the same time. Only the order of
/// arrival can close a cycle.
///
/// Has found: the search lets no waiter pass.
#[test]
fn shuttle_a_cycle_of_the_order_has_no_victim() {
    check(|| {
        let world = World::new();
        let space = world.locks.space(KEY);
        let [first, second] = [(1, Mode::Exclusive), (2, Mode::Shared)].map(|(at, mode)| {
            let mut work = world.locks.transaction(at, LONG).into_owned();
            work.try_lock_at(&space, at, mode).expect("free");
            (work, at + 1)
        });
        let scan = world.spawn(move |world| {
            let mut scan = world.locks.transaction(3, LONG);
            scan.lock_range(&space, 1..=3, Mode::Shared).wait()
        });
        let others = [second, first]
            .map(|(mut work, next)| world.spawn(move |world| lock(world, &mut work, (next, true))));
        for answer in others.map(join).into_iter().chain([join(scan)]) {
            answer.expect("no deadlock");
        }
        world.settle();
    });
}

/// A cycle of two with ages: the rule breaks the cycle, whichever thread finds it.
///
/// Has found: the search does not apply the rule, or fails a victim that is being aborted (in
/// 250,000 runs).
#[test]
fn shuttle_no_deadlock_is_reported_among_ages() {
    check(|| {
        let world = preventing(either(Prevention::WaitDie, Prevention::WoundWait));
        let both = [(KEY, toss()), (OTHER, toss())];
        let ready = [(0, 1), (1, 2)].map(|(at, age)| {
            let mut work = aged(&world, age);
            lock(&world, &mut work, both[at]).expect("free");
            (work, both[1 - at])
        });
        let threads =
            ready.map(|(mut work, next)| world.spawn(move |world| lock(world, &mut work, next)));
        let [older, younger] = threads.map(join);
        older.expect("the older one gets through");
        assert_matches!(
            younger,
            Err(AcquireError::TooYoung { .. } | AcquireError::Aborted { .. })
        );
        world.settle();
    });
}

/// A waiter against the transaction that is granted the lock at that moment
/// (`engine/deadlock/prevention.rs`). That one never ends by itself, so a wait that the rule has
/// missed lasts for ever.
///
/// Has found: a new holder does not look for waiters.
#[test]
fn shuttle_no_wait_escapes_wait_die_or_wound_wait() {
    check(|| {
        let (rule, ages) = either(
            (Prevention::WaitDie, [1, 2]),
            (Prevention::WoundWait, [2, 1]),
        );
        let (world, wanted) = (preventing(rule), (KEY, toss()));
        let [keeps, asks] = ages.map(|age| {
            world.spawn(move |world| {
                let mut work = aged(world, age);
                let locked = lock(world, &mut work, wanted);
                assert!(age == 2 || locked.is_ok(), "the older one gives way");
                (age == ages[0]).then_some(work)
            })
        });
        join(asks);
        drop(join(keeps));
        world.settle();
    });
}

/// No lock is granted once another has been seen to be lost (`engine/lease/interventions.rs`).
///
/// Has found: a validation is trusted, or a watch covers a lock, although an intervention was under
/// way.
#[test]
fn shuttle_a_lost_lock_is_noticed_by_the_next_one() {
    check(|| {
        let world = World::new();
        let mut work = world.locks.transaction(1, LONG);
        let mode = either(Mode::Shared, Mode::Exclusive);
        let token = work.try_lock(KEY, mode).expect("free");
        work.try_lock(OTHER, Mode::Exclusive).expect("free");
        // The hand-over keeps the intervention under way after the lock has ended.
        let [waiter] = world.queue(LONG);
        let taker = world.spawn(move |world| match toss() {
            true => _ = world.locks.revoke(KEY),
            false => _ = world.locks.release(KEY, token),
        });
        for _ in 0..10 {
            let was_lost = world.locks.waiting() == 0;
            let granted = work.try_lock(OTHER, Mode::Exclusive).is_ok();
            assert!(!(was_lost && granted), "it goes on without its lock");
        }
        join(taker);
        drop((waiter, work));
        world.settle();
    });
}

/// A transfer against the end of the lease's transaction or session.
///
/// Has found: the session ends a lease that has left it.
#[test]
fn shuttle_a_transferred_lease_lives() {
    check(|| {
        let world = World::new();
        let mut work = world.locks.transaction(1, LONG);
        let session = world.locks.session(1, LONG).expect("in range");
        let token = match toss() {
            true => work.try_lock(KEY, Mode::Exclusive).expect("free"),
            false => session.try_acquire(KEY).expect("free").detach(),
        };
        let transfer = world.spawn(move |world| world.locks.transfer(KEY, token, 2).is_ok());
        drop((session, work));
        assert_eq!(join(transfer), world.locks.release(KEY, token).is_ok());
        world.settle();
    });
}

/// Two sets and the manager's first transaction may close a cycle together
/// (`engine/deadlock/sets.rs`).
///
/// Has found: a set that waits without a session does not search; its session lacks its waiter.
#[test]
fn shuttle_a_cycle_of_sets_and_a_transaction_is_broken() {
    check(|| {
        let world = World::new();
        let mut work = world.locks.transaction(9, LONG).into_owned();
        work.try_lock(3_u64, Mode::Exclusive).expect("free");
        let sets = [1_u64, 2].map(|first| {
            world.spawn(move |world| {
                let all = world.locks.acquire_all([first, first + 1], first, LONG);
                assert_eq!(all.wait().expect("no set is a victim").release(), Ok(()));
            })
        });
        let worker = world.spawn(move |_| {
            let locked = work.lock(1_u64, Mode::Exclusive).wait();
            assert_matches!(locked, Ok(_) | Err(AcquireError::Deadlock { .. }));
        });
        sets.into_iter().for_each(join);
        join(worker);
        world.settle();
    });
}
