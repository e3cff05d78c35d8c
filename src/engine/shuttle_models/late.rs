//! Threads and tasks that read their answers late, and blocked threads that turn the wheel because
//! there is no driver.

use super::*;
use crate::types::Timestamp;

/// A clock that claims to run in real time, so that the manager lets a thread sleep by it.
#[derive(Debug)]
struct Running(ManualClock);

impl Clock for Running {
    fn now(&self) -> Timestamp {
        self.0.now()
    }

    fn is_real_time(&self) -> bool {
        true
    }
}

/// One thread waits for a lease that is released, and another for one that expires. Either may be
/// the first in the list of blocked threads, and be gone when the wheel has to be turned (I8).
///
/// Has found: a thread that leaves the list does not wake the new first.
#[test]
fn shuttle_one_of_the_blocked_threads_turns_the_wheel() {
    check(|| {
        let clock = ManualClock::new();
        let world = World::by(Arc::new(Running(clock.clone())), clock, 64, None, false);
        let released = world.lease(OTHER, LONG);
        let expires = world.locks.try_acquire(KEY, 1, 2 * TICK).expect("free");
        expires.detach();
        let other = world.spawn(|world| {
            let lease = world.locks.acquire(OTHER, 2, LONG).wait();
            assert_eq!(lease.expect("its turn comes").release(), Ok(()));
        });
        let waiter = world.spawn(|world| world.wait(3));
        let time = world.spawn(|world| world.pass(2 * TICK));
        assert_eq!(released.release(), Ok(()));
        join(time);
        join(other);
        join(waiter);
        world.settle();
    });
}

/// A task is granted a lease, which expires before the task reads its answer. Once another owner
/// has the key, the task must not get that lease (I1, I4). It is the next to get the key.
///
/// Has found: a lease is returned although it is over.
#[test]
fn shuttle_a_late_answer_is_no_lease_of_the_past() {
    check(|| {
        let world = World::new();
        let (held, above) = world.hold(LONG);
        let [mut late] = world.queue(2 * TICK);
        let taken = Arc::new(StdAtomicU64::new(0));
        let next = {
            let taken = Arc::clone(&taken);
            world.spawn(move |world| {
                world.clock.advance(2 * TICK);
                let lease = world.locks.try_acquire(KEY, 5, LONG).ok()?.into_owned();
                taken.store(1, StdOrdering::SeqCst);
                Some(lease)
            })
        };
        assert_eq!(held.release(), Ok(()));
        let was_taken = taken.load(StdOrdering::SeqCst) == 1;
        let reported = poll(&mut late).map(|answer| answer.expect("it is granted or waits"));
        assert!(reported.is_none() || !was_taken, "I1: owner 5 holds it");
        drop(join(next));
        if reported.is_none() {
            let lease = poll(&mut late).expect("it is its turn").expect("granted");
            assert!(lease.is_live());
        }
        drop((reported, above));
        world.settle();
    });
}

/// An `acquire_all` holds its first key, and its time runs out. Another owner asks for that key
/// while the future is polled. The future keeps all its keys, or has lost them all (I1).
///
/// Has found: a thread finds a session over without changing its word, and the keys are not counted
/// at the end.
#[test]
fn shuttle_a_poll_keeps_all_keys_or_none() {
    check(|| {
        let world = World::new();
        let blocker = world.locks.try_acquire(OTHER, 9, LONG).expect("free");
        let blocker = blocker.into_owned();
        let all = world.locks.acquire_all([KEY, OTHER], 1, 3 * TICK);
        let mut all = Box::pin(all.into_owned());
        assert!(poll(&mut all).is_none());
        // A poll at this time would keep the keys for longer. A poll at the time of the other owner
        // comes too late.
        world.clock.advance(TICK);
        let next = world.spawn(|world| {
            world.clock.advance(2 * TICK);
            let lease = world.locks.try_acquire(KEY, 2, LONG);
            lease.ok().map(Lease::into_owned)
        });
        assert_eq!(blocker.release(), Ok(()));
        let held = poll(&mut all).map(|held| held.expect("granted"));
        let next = join(next);
        let both = held.as_ref().is_some_and(|set| set.is_live())
            && next.as_ref().is_some_and(Lease::is_live);
        assert!(!both, "I1");
        assert!(held.is_some() || next.is_some(), "neither has the key");
        drop((held, next, all));
        world.settle();
    });
}

/// An acquisition in a session races with the session's deadline. If another owner has had the key
/// after that deadline, the session gets no later token (I4). If a query has shown the session's
/// lease, the acquisition has it.
///
/// Has found: the session is not checked again after the grant, in the table or in the queue; a
/// query does not wait for the session's book.
#[test]
fn shuttle_a_session_that_is_over_is_granted_nothing() {
    check(|| {
        let world = World::new();
        let session = world.locks.session(1, 2 * TICK).expect("in range");
        // The table holds the one, and a queue the other.
        let mode = either(Mode::Exclusive, Mode::Permit { of: 1 });
        let other = world.spawn(|world| {
            let seen = if toss() {
                world.locks.iter().next()
            } else {
                world.locks.holder(KEY).unwrap()
            };
            world.clock.advance(2 * TICK);
            let lease = world.locks.try_acquire(KEY, 2, LONG);
            let later = world.visits.visit(lease.expect("the session is over"));
            (seen.map(|holder| holder.token), later)
        });
        let answer = session.acquire(KEY).mode(mode).try_now();
        let (seen, later) = join(other);
        match answer {
            Ok(lease) => assert!(lease.token() < later, "I4: granted after the deadline"),
            Err(AcquireError::SessionOver | AcquireError::Held { .. }) => {
                assert_eq!(seen, None, "it was never granted");
            }
            Err(other) => panic!("{other:?}"),
        }
        drop(session);
        world.settle();
    });
}
