//! Transactions and sessions against other threads that take a lock away, or renew the authority.

use super::*;
use crate::Mode;

/// No lock is granted once another has been seen to be lost (`engine/lease/interventions.rs`).
#[test]
fn shuttle_a_lost_lock_is_noticed_by_the_next_one() {
    check(|| {
        let world = World::new();
        let mut work = world.locks.transaction(1, LONG);
        let token = work
            .try_lock(KEY, either(Mode::Shared, Mode::Exclusive))
            .expect("free");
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

/// A grant against a renewal of the authority (`engine/authority/extensions.rs`).
#[test]
fn shuttle_a_long_ttl_reaches_the_new_limit() {
    check(|| {
        let world = World::new();
        let limit = at(LONG / 2);
        world.engine.time.set_limit(at(LONG / 4).as_nanos());
        let keeper =
            world.spawn(move |world| world.engine.authority().extend_limit(limit.as_nanos()));
        let mut work = world.locks.transaction(1, LONG);
        if toss() {
            work.try_lock(KEY, Mode::Exclusive).expect("free");
            join(keeper);
            assert_eq!(work.deadline(), Some(limit));
        } else {
            let session = world.locks.session(1, LONG).expect("in range");
            join(keeper);
            assert_eq!(session.deadline(), limit);
        }
        drop(work);
        world.settle();
    });
}
