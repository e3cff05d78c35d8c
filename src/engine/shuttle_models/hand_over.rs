//! A release, against acquisitions that arrive, wait and leave.

use shuttle::sync::Barrier;

use super::*;

/// No waiter is left while the key is free. An acquisition that arrives during the release either
/// gets the key, or is seen by the release (I7).
///
/// The model has only these two threads and little else, because the window between their steps is
/// one or two steps long.
///
/// Has found: a kill does not look for the mark, or looks before its CAS; the thread that puts the
/// mark does not check the lease again, or serves no waiter when it finds the lease over, or
/// replaces another bucket word than the one under which it found the lease (in 120,000 runs); the
/// blocked thread is unparked before it has its answer.
#[test]
fn shuttle_an_arrival_and_a_release_see_each_other() {
    check_with_holder(LONG, |world, held| {
        let start = Arc::new(Barrier::new(2));
        let barrier = Arc::clone(&start);
        let waiter = world.spawn(move |world| {
            // The first operation of a thread takes more steps.
            drop(world.locks.try_acquire(OTHER, 2, LONG));
            barrier.wait();
            world.wait(2)
        });
        start.wait();
        let first = held.token();
        assert_eq!(held.release(), Ok(()));
        assert!(first < join(waiter));
    });
}

/// A caller that does not wait never gets the key between two waiters.
///
/// Has found: a grant ignores a mark; a new acquisition ignores the waiters; a release does not
/// look for the mark; the queue is served from its end.
#[test]
fn shuttle_a_passer_by_does_not_barge_in() {
    check_with_holder(LONG, |world, held| {
        let [first] = world.queue(LONG);
        let first = world.spawn(|world| world.go_on(first));
        let passer = world.spawn(|world| {
            let lease = world.locks.try_acquire(KEY, 3, LONG).ok()?;
            Some(world.visits.visit(lease))
        });
        let second = world.spawn(|world| world.wait(4));
        world.visits.visit(held);
        let (first, passer, second) = (join(first), join(passer), join(second));
        assert!(first < second, "first come, first served");
        assert!(passer.is_none_or(|passer| first < passer), "it barged in");
    });
}

/// A waiter leaves while it is granted the key. The key passes on to the next waiter, before any
/// that arrives meanwhile.
///
/// Has found: a waiter that leaves keeps the lease that it was granted, or checks for one before it
/// leaves the queue; it takes the mark away while others wait; a poll reads the answer and leaves
/// its waker in two steps; a hand-over drops the waker.
#[test]
fn shuttle_a_waiter_that_leaves_passes_the_lease_on() {
    check_with_holder(LONG, |world, held| {
        let [leaver, next] = world.queue(LONG);
        let leaver = thread::spawn(|| drop(leaver));
        let next = world.spawn(|world| world.go_on(next));
        let late = world.spawn(|world| world.wait(4));
        world.visits.visit(held);
        join(leaver);
        assert!(join(next) < join(late), "first come, first served");
    });
}

/// A queue is made and dropped repeatedly while the key changes hands. Its mark is there as long as
/// the queue, and no longer.
///
/// Has found: a waiter that leaves takes the mark away after it has unlocked the queue; a hand-over
/// takes it away while others wait.
#[test]
fn shuttle_a_queue_that_comes_and_goes_loses_no_waiter() {
    check_with_holder(LONG, |world, held| {
        let leaver = world.spawn(|world| {
            let mut acquire = Box::pin(world.locks.acquire(KEY, 2, LONG));
            if let Some(lease) = poll(&mut acquire) {
                world.visits.visit(lease.expect("it is granted or waits"));
            }
        });
        let waiter = world.spawn(|world| world.wait(3));
        let passer = world.spawn(|world| (0..2).for_each(|_| world.pass_by(4)));
        world.visits.visit(held);
        join(leaver);
        join(waiter);
        join(passer);
    });
}

/// With a limit of one lease, a key that passes on is never short of a slot, and there is never a
/// second lease.
///
/// Has found: the lease that has ended leaves no slot to the next waiter.
#[test]
fn shuttle_a_lease_that_passes_on_keeps_its_slot() {
    check(|| {
        let world = World::with(64, Some(1), false);
        let held = world.lease(KEY, LONG);
        let [first] = world.queue(LONG);
        let first = world.spawn(|world| world.go_on(first));
        // The limit counts all keys, so this lease may not exist beside the other key's.
        let other = world.spawn(|world| world.pass_beside(OTHER, 2));
        world.visits.visit(held);
        join(first);
        join(other);
        world.settle();
    });
}
