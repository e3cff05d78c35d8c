//! The answers of queries, snapshots and refusals about leases that come and go.

use super::*;

/// Asks in one of seven ways. Returns how long the key's leases last, according to the answer.
fn ask(world: &World, key: u64) -> Vec<Duration> {
    let locks = &world.locks;
    let reported: Vec<crate::Holder> = match thread_rng().gen_range(0..7) {
        0 => locks.holder(key).unwrap().into_iter().collect(),
        1 => locks.holders(key).unwrap(),
        2 => {
            let token = locks.holder(key).unwrap().map(|holder| holder.token);
            let found = token.and_then(|token| locks.validate(key, token).ok());
            found.into_iter().collect()
        }
        3 => locks.iter().collect(),
        4 => locks.checkpoint().leases().collect(),
        5 => {
            let keys = locks.snapshot();
            let holders = keys.iter().flat_map(|key| &key.holders);
            return holders.map(|holder| holder.remaining).collect();
        }
        _ => match locks.try_acquire(key, 9, LONG) {
            Err(AcquireError::Held { remaining, .. }) => return vec![remaining],
            Err(AcquireError::Delayed { .. }) => return vec![],
            Err(other) => panic!("{other:?}"),
            Ok(lease) => {
                lease.release().expect("no other thread knows of it");
                return vec![];
            }
        },
    };
    reported.iter().map(|holder| holder.remaining).collect()
}

/// Asks about the key from another thread. Each lease that it finds must last for `LONG`.
fn spawn_reader(world: &Arc<World>) -> JoinHandle<()> {
    world.spawn(|world| {
        for remaining in ask(world, KEY) {
            assert_eq!(remaining, LONG);
        }
    })
}

/// A lease that ends with its session is reported with its last deadline, or not at all.
///
/// Has found: the deadline is read from a session that is over by then.
#[test]
fn shuttle_a_lease_is_reported_as_it_was_while_its_session_closes() {
    check(|| {
        let world = World::new();
        let session = world.session(LONG);
        let lease = session.try_acquire(KEY).expect("free").into_owned();
        let readers = [(); 2].map(|()| spawn_reader(&world));
        assert_eq!(session.close(), Ok(()));
        assert!(!lease.is_live());
        readers.into_iter().for_each(join);
        drop(lease);
        world.settle();
    });
}

/// The time of an unfinished `acquire_all` begins with its last key. Its first keys are reported as
/// if that were granted now, and never as endless.
///
/// Has found: a checkpoint reads the session's deadline twice; the deadline that the session has
/// until then is reported.
#[test]
fn shuttle_an_unfinished_acquire_all_is_reported_as_if_it_ended_now() {
    check(|| {
        let world = World::new();
        let held = world.locks.try_acquire(OTHER, 2, LONG).expect("free");
        let held = held.into_owned();
        let all = world.spawn(|world| {
            let all = world.locks.acquire_all([KEY, OTHER], 1, LONG);
            let held = shuttle::future::block_on(all).expect("in the end");
            assert!(held.is_live());
            assert_eq!(held.release(), Ok(()));
        });
        let reader = spawn_reader(&world);
        assert_eq!(held.release(), Ok(()));
        join(reader);
        join(all);
        world.settle();
    });
}

/// A key under a lock-delay after the end of its session is reported as held or as delayed, and
/// never as free.
///
/// Has found: a checkpoint checks twice whether a session is over; a snapshot reads the lock-delay
/// alone.
#[test]
fn shuttle_a_key_under_a_lock_delay_is_reported_throughout() {
    check(|| {
        let world = World::new();
        let session = world.session(LONG);
        let lease = session.acquire(KEY).min_hold(LONG).try_now();
        let lease = lease.expect("free").into_owned();
        let reader = world.spawn(|world| {
            let locks = &world.locks;
            if toss() {
                let found = locks.checkpoint();
                assert_eq!(found.leases().count() + found.delayed().count(), 1);
            } else {
                let found = locks.snapshot();
                assert_eq!(found.len(), 1);
                assert_eq!(found[0].holders.is_empty(), found[0].delayed.is_some());
            }
        });
        assert_eq!(session.close(), Ok(()));
        join(reader);
        drop(lease);
        world.clock.advance(2 * LONG);
        world.locks.advance();
        world.settle();
    });
}

/// A plain lease that moves into a queue is reported before, after and during the move.
///
/// Has found: a snapshot reads the queues first.
#[test]
fn shuttle_a_lease_that_moves_to_its_queue_is_reported_throughout() {
    check(|| {
        let world = World::new();
        let lease = world.lease(KEY, LONG);
        let reader = world.spawn(|world| {
            // `iter` may miss a lease that moves, so it is left out here.
            let reported = match toss() {
                true => world.locks.snapshot().len(),
                false => ask_at_once(world),
            };
            assert_eq!(reported, 1);
        });
        // Entering the lease again moves it.
        let again = world.locks.acquire(KEY, 1, LONG).reentrant().try_now();
        assert!(again.is_ok());
        join(reader);
        drop(again);
        drop(lease);
        world.settle();
    });
}

fn ask_at_once(world: &World) -> usize {
    let locks = &world.locks;
    match thread_rng().gen_range(0..4) {
        0 => usize::from(locks.holder(KEY).unwrap().is_some()),
        1 => locks.holders(KEY).unwrap().len(),
        2 => locks.checkpoint().leases().count(),
        _ => match locks.try_acquire(KEY, 9, LONG) {
            Err(AcquireError::Held { .. }) => 1,
            other => panic!("{other:?}"),
        },
    }
}

/// An owner that waits for the key, or has been granted it meanwhile, is in the snapshot.
///
/// Has found: it reads the queues only after the table.
#[test]
fn shuttle_the_next_holder_is_reported_throughout() {
    check(|| {
        let world = World::new();
        let held = world.lease(KEY, LONG);
        let [mut waits] = world.queue(LONG);
        let owner = crate::OwnerId(10);
        let reader = world.spawn(move |world| {
            let found = world.locks.snapshot();
            let mut holders = found.iter().flat_map(|key| &key.holders);
            let mut waiters = found.iter().flat_map(|key| &key.waiters);
            let holds = holders.any(|holder| holder.owner == owner);
            let waits = waiters.any(|waiter| waiter.owner == owner);
            assert!(holds || waits, "{found:?}");
        });
        assert_eq!(held.release(), Ok(()));
        join(reader);
        let next = poll(&mut waits).expect("it is its turn").expect("granted");
        assert_eq!(next.owner(), owner);
        drop(next);
        world.settle();
    });
}

/// A thread that turns the wheel by hand gets the next deadline in time, although another thread is
/// turning the wheel too.
///
/// Has found: `next_wakeup` asks only the wheel.
#[test]
fn shuttle_the_next_wakeup_is_not_late_beside_another_turn() {
    check(|| {
        let world = World::new();
        let lease = world.lease(KEY, 100 * TICK);
        world.clock.advance(50 * TICK);
        // The renewed lease stays where it is in the wheel, which visits it at its old deadline.
        let until = lease.renew(100 * TICK).expect("it is live");
        world.clock.advance(51 * TICK);
        let turn = world.spawn(|world| _ = world.locks.advance());
        let reported = world.locks.next_wakeup();
        assert!(reported.is_some_and(|at| at <= until), "{reported:?}");
        join(turn);
        assert_eq!(lease.release(), Ok(()));
        world.settle();
    });
}
