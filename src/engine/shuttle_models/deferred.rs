//! Deferred leases (`table/deferred.rs`) and sets (`engine/session/deferred.rs`), against the
//! threads that need their queue or their session.

use super::*;
use crate::error::ReleaseError;

/// The guard and the queue that takes the lease over agree on which of them ends it.
///
/// Has found: a queue leaves the word of the grant in the bucket.
#[test]
fn shuttle_a_lease_with_options_ends_once() {
    check(|| {
        let world = World::new();
        let renewed = |key| {
            world
                .locks
                .acquire(key, 1, LONG)
                .auto_renew(LONG * 2)
                .wait()
        };
        if toss() {
            // A thread's first grant takes a slower path.
            drop(renewed(OTHER));
        }
        let waiter = world.spawn(|world| world.wait(2));
        let reader = toss().then(|| world.spawn(|world| world.locks.holder(KEY).unwrap()));
        let lease = renewed(KEY);
        world.visits.visit(lease.expect("it is granted or waits"));
        join(waiter);
        reader.map(join);
        world.settle();
    });
}

/// A set is released as a whole, or has lost a key. No key is left either way.
///
/// Has found: a release ignores the session.
#[test]
fn shuttle_a_set_is_released_or_has_lost_a_key() {
    check(|| {
        let world = World::new();
        let set = world.locks.acquire_all([KEY, OTHER], 1, LONG).wait();
        let set = set.expect("the keys are free");
        let key = either(KEY, OTHER);
        let reader = world.spawn(move |world| world.locks.holder(key).unwrap());
        let token = set.token(world.locks.key(key));
        let released = set.release();
        assert_eq!(released, Ok(()), "a query loses no key");
        assert!(join(reader).is_none_or(|holder| Some(holder.token) == token));

        let set = world.locks.acquire_all([KEY, OTHER], 1, LONG).wait();
        let set = set.expect("the keys are free");
        let token = world.locks.revoke(key).expect("it is held").token;
        let passer = world.spawn(|world| world.pass_by(2));
        assert_eq!(set.release(), Err(ReleaseError::Expired { token }));
        join(passer);
        world.settle();
    });
}

/// A set that finds one key in use takes the others back, while other threads find their cells.
///
/// Has found no fault: a cell that it leaves is ended by the next caller of that key.
#[test]
fn shuttle_a_set_that_is_taken_back_leaves_nothing() {
    check(|| {
        let world = World::new();
        let last = world.locks.try_acquire(OTHER, 3, LONG).expect("free");
        let set = world.spawn(|world| {
            let set = world.locks.acquire_all([KEY, OTHER], 1, LONG).wait();
            let set = set.expect("it is granted or waits");
            assert!(set.is_live(), "I3");
            assert_eq!(set.release(), Ok(()));
        });
        let waiter = world.spawn(|world| world.wait(2));
        drop(last);
        join(set);
        join(waiter);
        world.settle();
    });
}

/// A lease that is granted while the wheel visits its cell is renewed in time.
///
/// Has found: a visit forgets a lease that is not due yet.
#[test]
fn shuttle_a_deferred_lease_and_the_wheel_see_each_other() {
    const TTL: Duration = Duration::from_millis(9);
    check(|| {
        let world = World::new();
        let renewed = |key| world.locks.acquire(key, 1, TTL).auto_renew(LONG).wait();
        let first = renewed(OTHER).expect("free");
        let first = toss().then_some(first);
        world.clock.advance(TTL / 3);
        let turner = world.spawn(|world| world.locks.advance());
        let lease = renewed(KEY).expect("free");
        join(turner);
        for _ in 0..4 {
            world.clock.advance(TTL / 3);
            world.locks.advance();
        }
        world.visits.visit(lease);
        assert!(first.is_none_or(|first| first.release().is_ok()));
        world.settle();
    });
}

/// A set that is granted while the timer of its list fires expires in time.
#[test]
fn shuttle_a_new_record_and_the_timer_see_each_other() {
    check(|| {
        let world = World::new();
        let set = |key| world.locks.acquire_all([key], 1, 3 * TICK).wait();
        drop(set(OTHER).expect("free"));
        world.clock.advance(3 * TICK);
        let turner = world.spawn(|world| world.locks.advance());
        let left = set(KEY).expect("free");
        join(turner);
        world.clock.advance(3 * TICK);
        world.locks.advance();
        assert!(world.locks.is_empty(), "I8");
        drop(left);
        world.settle();
    });
}
