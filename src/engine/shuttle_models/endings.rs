//! Leases that end otherwise than by a release, and managers that close.

use super::*;
use crate::error::{ReleaseError, RenewError};
use crate::events::EventKind;

const SHORT: Duration = Duration::from_millis(4);

/// The clock reaches a deadline while the holder renews. Either the holder keeps the lease until
/// the new deadline, or its renewal fails. Then the waiter gets the key without further help (I4,
/// I5).
///
/// Has found: the wheel ends the lease although its state has changed; a renewal changes another
/// state than it saw, or a lease that is over; a kill does not look for the mark.
#[test]
fn shuttle_a_renewal_and_an_expiry_agree() {
    check_with_holder(SHORT, |world, held| {
        let [waiter] = world.queue(LONG);
        let waiter = world.spawn(|world| {
            let lease = shuttle::future::block_on(waiter).expect("the lease passes on");
            world.visits.work(&lease);
            (world.clock.now(), lease.token())
        });
        let sweeper = world.spawn(|world| {
            world.clock.advance(SHORT);
            world.locks.advance();
        });
        let renewed = if toss() {
            held.renew(2 * SHORT)
        } else {
            world.locks.renew(KEY, held.token(), 2 * SHORT)
        };
        let token = held.token();
        let _ = held.detach();
        join(sweeper);
        match renewed {
            Ok(deadline) => {
                assert_eq!(deadline, at(2 * SHORT));
                let holder = world.locks.holder(KEY).unwrap().expect("it was renewed");
                assert_eq!((holder.token, holder.deadline), (token, deadline), "I5");
                world.clock.set(deadline);
                let wakeup = world.locks.next_wakeup();
                assert!(wakeup <= Some(deadline), "it would be swept late");
                assert_eq!(world.locks.advance(), 1);
                let (granted, next) = join(waiter);
                assert!(granted >= deadline && next > token, "I5");
            }
            Err(RenewError::Expired { .. }) => assert!(join(waiter).1 > token),
            Err(other) => panic!("{other:?}"),
        }
        assert_eq!(world.locks.stats().expired, 1);
    });
}

/// An acquisition ends an expired lease, and its own lease is revoked before it returns.
///
/// Has found: the key's lock is freed before the events of an end are complete.
#[test]
fn shuttle_a_key_is_reclaimed_once_after_each_use() {
    check(|| {
        let world = World::new();
        let mut events = world.locks.events(16);
        let expired = world.locks.try_acquire(KEY, 1, SHORT).expect("free");
        let _ = expired.detach();
        world.clock.advance(SHORT);
        let revoker = world.spawn(|world| world.locks.revoke(KEY));
        drop(world.locks.try_acquire(KEY, 2, LONG).expect("it is over"));
        let _ = join(revoker);
        let (mut is_used, mut grants) = (false, 0);
        while let Some(event) = events.try_next() {
            let kind = event.expect("within capacity").kind;
            assert!(is_used || kind == EventKind::Granted, "{kind:?}");
            is_used = kind != EventKind::Reclaimed;
            grants += u32::from(kind == EventKind::Granted);
        }
        assert_eq!((is_used, grants), (false, 2));
    });
}

/// An expired lease passes on whether the driver, an acquisition or a query finds it. The next
/// waiter's lease expires too: the driver is woken for it if it sleeps.
///
/// Has found: the grant to the next waiter, or a copy, is not registered; a registration does not
/// wake the driver; the driver does not check the wheel again before it sleeps (in 60,000 runs).
#[test]
fn shuttle_an_expired_lease_passes_on() {
    check(|| {
        let world = World::driven();
        let (held, above) = world.hold(SHORT);
        let held = held.detach();
        let [first] = world.queue(SHORT);
        let first = world.spawn(|_| {
            let lease = shuttle::future::block_on(first);
            lease.expect("the lease passes on").detach()
        });
        let second = world.spawn(|world| world.wait(3));
        let reader = world.spawn(move |world| {
            if toss() {
                world.pass_by(4);
            } else {
                let _ = world.locks.holder(KEY);
            }
        });
        world.pass(SHORT);
        world.pass(SHORT);
        let first = join(first);
        // The waiter may have been granted the key only now.
        world.pass(SHORT);
        let second = join(second);
        assert!(held < first && held < second, "I2");
        join(reader);
        drop(above);
        // The driver may still have to count the ends of the leases.
        let Some(World { locks, engine, .. }) = Arc::into_inner(world) else {
            panic!("no thread has it");
        };
        drop(locks);
        let totals = engine.threads.totals();
        let ends = (totals.leases, totals.expired);
        if first < second {
            assert!(ends == (0, 2) || ends == (0, 3), "{ends:?}");
        } else {
            // The first waiter's lease expired before its task polled it, so it waited again,
            // behind the second. The driver may not have come to its last lease.
            assert!(ends == (1, 2) || ends == (0, 3), "{ends:?}");
        }
        assert_eq!(engine.queues().waiting(), 0, "a waiter is left");
    });
}

/// A revocation against a release, with two waiters. Each lease that ends passes on to the next
/// waiter, and ends once.
///
/// Has found: a kill or a release does not look for the mark; the thread that puts the mark does
/// not check the lease again.
#[test]
fn shuttle_a_revoked_lease_passes_on() {
    check_with_holder(LONG, |world, held| {
        let [waiter] = world.queue(LONG);
        let revoking = world.spawn(|world| world.locks.revoke(KEY).map(|holder| holder.token));
        // Not with `visit`: a holder is not notified of the revocation.
        let end = |lease: Lease<'_>| {
            let token = lease.token();
            let released = lease.release();
            let over = Err(ReleaseError::Expired { token });
            assert!(released == Ok(()) || released == over, "{released:?}");
            (token, released.is_ok())
        };
        let first = thread::spawn(move || {
            end(shuttle::future::block_on(waiter).expect("the lease passes on"))
        });
        let second = world.spawn(move |world| {
            let lease = world.locks.acquire(KEY, 3, LONG).wait();
            end(lease.expect("the lease passes on"))
        });
        let held = end(held);
        let ends = [held, join(first), join(second)];
        let revoked = join(revoking).ok();
        // A waiter's lease may be revoked before its thread polls it. Then it waits again, behind
        // the other one.
        let unseen = revoked.is_some_and(|token| ends.iter().all(|end| end.0 != token));
        let in_order = ends.is_sorted_by(|a, b| a.0 < b.0);
        assert!(unseen || in_order, "first come, first served: {ends:?}");
        for (token, released) in ends {
            assert!(released || revoked == Some(token), "no thread has ended it");
        }
        assert_eq!(world.locks.stats().expired, 0);
        assert!(world.locks.stats().revoked <= u64::from(revoked.is_some()));
    });
}

/// The last handle of the manager is dropped while two acquisitions wait, a third arrives, and the
/// lease is released. Each gets an answer: either a lease that was released, or that the manager is
/// closed.
///
/// Has found: closing leaves the queues open to new acquisitions, or wakes no waiter.
#[test]
fn shuttle_a_closed_manager_answers_all_waiters() {
    check(|| {
        let world = World::new();
        let (held, above) = world.hold(LONG);
        let [first, second] = world.queue(LONG);
        let late = Box::pin(world.locks.acquire(KEY, 4, LONG).into_owned());
        let Some(World { locks, engine, .. }) = Arc::into_inner(world) else {
            panic!("no thread has it");
        };
        let waiters = [first, second, late].map(|acquire| {
            thread::spawn(move || match shuttle::future::block_on(acquire) {
                // The drop passes the lease on, if the manager is still there.
                Ok(lease) => Some(lease.token()),
                Err(AcquireError::Closed) => None,
                Err(other) => panic!("{other:?}"),
            })
        });
        let releasing = thread::spawn(move || match held.release() {
            Ok(()) => true,
            Err(ReleaseError::Closed) => false,
            Err(other) => panic!("{other:?}"),
        });
        drop(locks);
        let tokens = waiters.map(join);
        let released = join(releasing);
        assert!(released || tokens == [None; 3], "it was not released");
        let granted: Vec<_> = tokens.into_iter().map_while(|token| token).collect();
        let all = tokens.into_iter().flatten().count();
        assert_eq!(granted.len(), all, "first come, first served: {tokens:?}");
        assert!(granted.is_sorted_by(|a, b| a < b), "I2: {tokens:?}");
        assert_eq!(engine.queues().waiting(), 0, "a waiter is left");
        drop(above);
    });
}
