//! Leases that share a key, upgrades, holds and sessions.

use super::together::Sharers;
use super::*;
use crate::{Loss, ReleaseError};

/// Readers and a writer. The key has a queue only while one of them waits.
///
/// Has found: a token is issued beside the table's lease; a grant ignores a mark; the mark stays
/// after its queue.
#[test]
fn shuttle_sharers_and_writers_never_meet() {
    check(|| {
        let world = World::new();
        let inside = Sharers::default();
        let readers = [2, 3].map(|owner| {
            let inside = inside.clone();
            world.spawn(move |world| {
                let reader = world.locks.acquire(KEY, owner, LONG).shared();
                let lease = match toss() {
                    true => reader.wait(),
                    false => reader.try_now(),
                };
                if let Ok(lease) = lease {
                    inside.visit(world, lease);
                }
            })
        });
        let writer = world.spawn(move |world| {
            for _ in 0..2 {
                let lease = match toss() {
                    true => world.locks.acquire(KEY, 4, LONG).wait().ok(),
                    false => world.locks.try_acquire(KEY, 4, LONG).ok(),
                };
                if let Some(lease) = lease {
                    inside.assert_none();
                    world.visits.visit(lease);
                }
            }
        });
        readers.into_iter().for_each(join);
        join(writer);
        world.settle();
    });
}

/// Two holders of shared leases want to upgrade. One is refused and releases its lease, and the
/// other one is upgraded.
///
/// Has found: an upgrade ignores the other holders; the second upgrade is not refused.
#[test]
fn shuttle_of_two_upgraders_one_goes_on() {
    check(|| {
        let world = World::new();
        let share = |owner| {
            let lease = world.locks.acquire(KEY, owner, LONG).shared().try_now();
            lease.expect("shared").into_owned()
        };
        let (a, b) = (share(1), share(2));
        let threads = [a, b].map(|mut lease| {
            world.spawn(move |world| {
                let shared = lease.token();
                match lease.upgrade(LONG).wait() {
                    Ok(()) => {
                        assert!(lease.token() > shared, "I2");
                        assert_eq!(lease.mode(), Mode::Exclusive);
                        world.visits.work(&lease);
                        assert_eq!(lease.release(), Ok(()));
                        true
                    }
                    Err(AcquireError::Deadlock { .. }) => {
                        assert_eq!((lease.mode(), lease.token()), (Mode::Shared, shared));
                        assert_eq!(lease.release(), Ok(()));
                        false
                    }
                    Err(other) => panic!("{other:?}"),
                }
            })
        });
        let passer = world.spawn(|world| world.pass_by(3));
        // Both are upgraded if the first has released its lease before the second asks.
        let upgraded = threads.map(join).iter().filter(|went| **went).count();
        assert!(upgraded >= 1);
        join(passer);
        world.settle();
    });
}

/// The owner of a plain lease enters it again, while other threads renew it and release it by its
/// token.
///
/// Has found: a hold that is left is not counted; the table's lease is taken over although its
/// state has changed.
#[test]
fn shuttle_a_lease_that_is_entered_again_ends_once() {
    check_with_holder(LONG, |world, held| {
        let token = held.token();
        let enterer = world.spawn(move |world| {
            match world.locks.acquire(KEY, 1, LONG).reentrant().try_now() {
                // The lease is the first one, or a new one if the first was over already.
                Ok(lease) => lease.release().is_ok() && world.locks.validate(KEY, token).is_ok(),
                Err(AcquireError::Held { .. }) => false,
                Err(other) => panic!("{other:?}"),
            }
        });
        let other = world.spawn(move |world| match (toss(), toss()) {
            (true, true) => world.locks.renew(KEY, token, LONG).is_ok(),
            (true, false) => world.locks.release(KEY, token).is_ok(),
            (false, true) => world.locks.holder(KEY).unwrap().is_some(),
            (false, false) => world.locks.validate(KEY, token).is_ok(),
        });
        let waiter = world.spawn(|world| world.wait(5));
        drop(held);
        join(enterer);
        join(other);
        assert!(join(waiter) > token);
    });
}

/// A session reaches its deadline while it is kept alive. All its leases go on, or none.
///
/// Has found: a thread finds a session over without changing its word; a keep-alive does not check
/// whether it is over; its end serves no waiter.
#[test]
fn shuttle_a_session_lives_or_dies_for_all() {
    check(|| {
        let world = World::driven();
        let session = world.session(10 * TICK);
        let lease = |key| session.try_acquire(key).expect("free").into_owned();
        let (key, other) = (lease(KEY), lease(OTHER));
        let waiter = world.spawn(|world| world.wait(5));
        world.pass(9 * TICK);
        let time = world.spawn(|world| world.pass(TICK));
        let keeper = world.spawn(move |_| (session.keep_alive().is_ok(), session));
        let (kept, session) = join(keeper);
        join(time);
        if kept {
            // The session lasts until the new deadline, so no other owner has been granted the key.
            let lives = key.is_live();
            assert_eq!(other.is_live(), lives);
            assert!(lives, "a keep-alive that was granted is kept");
            assert_eq!(session.close(), Ok(()));
        } else {
            assert!(!key.is_live() && !other.is_live());
            assert!(session.keep_alive().is_err(), "never revived");
            drop(session);
        }
        join(waiter);
        drop((key, other));
        world.settle();
    });
}

/// A session's lease is released while the session ends, and another caller waits for the key or
/// queries it.
///
/// Has found: the queue takes over a lease that has ended; the session's end does not look for
/// leases in the table.
#[test]
fn shuttle_a_lease_of_a_session_ends_once() {
    check(|| {
        let world = World::new();
        let session = world.session(LONG);
        let lease = session.try_acquire(KEY).expect("free").into_owned();
        let token = lease.token();
        let waits = toss();
        let other = world.spawn(move |world| {
            if waits {
                assert!(world.wait(5) > token, "I2");
            } else {
                // It sees the session's lease, or none.
                let holder = world.locks.holder(KEY).unwrap();
                assert!(holder.is_none_or(|holder| holder.token == token));
            }
        });
        let closer = world.spawn(move |_| session.close());
        let (released, kept) = if toss() {
            (lease.release(), None)
        } else {
            (Ok(()), Some(lease))
        };
        assert_eq!(join(closer), Ok(()), "no other thread has ended it");
        join(other);
        assert!(world.locks.is_empty(), "whether its guard is still there");
        drop(kept);

        // The end of the session may come first.
        assert!(released.is_ok() || released == Err(ReleaseError::Expired { token }));
        world.settle();
    });
}

/// A thread that watches a lease is notified of its end, in whatever way it ends, and of nothing
/// else.
///
/// Has found: a thread that adds a signal does not check the lease again after the mark; a thread
/// that ends a lease does not set the signals.
#[test]
fn shuttle_a_loss_is_signalled_once_and_always() {
    check_with_holder(LONG, |world, held| {
        let token = held.token();
        let ender = world.spawn(move |world| match toss() {
            true => world.locks.release(KEY, token).is_ok(),
            false => world.locks.revoke(KEY).is_ok(),
        });
        let watcher = world.spawn(move |_| {
            let loss = shuttle::future::block_on(held.lost());
            assert_matches!(loss, Loss::Released | Loss::Revoked);
            assert!(!held.is_live());
        });
        assert!(join(ender));
        join(watcher);
    });
}

/// Two acquisitions of the same two keys, in different orders, and a third that is given up
/// halfway.
///
/// Has found: the keys are acquired in the order given; dropping the future does not close its
/// session.
#[test]
fn shuttle_acquisitions_of_the_same_keys_all_get_them() {
    check(|| {
        let world = World::new();
        let threads = [[KEY, OTHER], [OTHER, KEY]].map(|keys| {
            world.spawn(move |world| {
                let all = world.locks.acquire_all(keys, keys[0], LONG);
                let held = shuttle::future::block_on(all).expect("in the end");
                let token = held.token(world.locks.key(KEY)).expect("one of them");
                let highest = &world.visits.highest;
                let before = highest.swap(token.get(), StdOrdering::SeqCst);
                assert!(before < token.get(), "I2");
                assert!(held.is_live());
                assert_eq!(held.release(), Ok(()));
            })
        });
        let leaver = world.spawn(|world| {
            let mut all = Box::pin(world.locks.acquire_all([KEY, OTHER], 3, LONG));
            let _ = poll(&mut all);
        });
        threads.into_iter().for_each(join);
        join(leaver);
        world.settle();
    });
}
