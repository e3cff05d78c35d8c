//! The capacity queue: waiters for a slot within the limit on leases.

use super::*;

/// A manager with a limit of one lease, and the lease that has the slot.
fn full() -> (Arc<World>, Lease<'static>) {
    let world = World::with(64, Some(1), false);
    let held = world.lease(KEY, LONG);
    (world, held)
}

/// Waits for a slot as a blocked thread, and works there alone.
fn wait_for_slot(world: &World, key: u64) {
    let lease = world.locks.acquire(key, key, LONG).wait();
    world.visits.work_beside(lease.expect("it is given a slot"));
}

/// Holders of one key that share it take a slot each, beside that of another key.
///
/// Has found: an operation gives a waiter a slot that it does not have to spare.
#[test]
fn shuttle_sharers_take_a_slot_each() {
    check(|| {
        let world = World::with(64, Some(2), false);
        let writer = world.lease(KEY, LONG);
        let held = Arc::new(StdAtomicU64::new(1));
        let permits = toss();
        let work = |acquire: Acquire<'_>, held: &StdAtomicU64| {
            let lease = acquire.wait().expect("every waiter is given a slot");
            let others = held.fetch_add(1, StdOrdering::SeqCst);
            assert!(others < 2, "I9: {others} other leases are held");
            assert!(lease.is_live(), "I3");
            held.fetch_sub(1, StdOrdering::SeqCst);
            assert_eq!(lease.release(), Ok(()), "I3");
        };
        let sharers = [2, 3, 4].map(|owner| {
            let held = Arc::clone(&held);
            world.spawn(move |world| {
                let acquire = world.locks.acquire(KEY, owner, LONG);
                let shared = if permits {
                    acquire.permit(3)
                } else {
                    acquire.shared()
                };
                work(shared, &held);
            })
        });
        let other = world.spawn({
            let held = Arc::clone(&held);
            move |world| work(world.locks.acquire(OTHER, 5, LONG), &held)
        });
        held.fetch_sub(1, StdOrdering::SeqCst);
        assert_eq!(writer.release(), Ok(()));
        sharers.into_iter().for_each(join);
        join(other);
        world.settle();
    });
}

/// The owner of a lease enters it again, for which the lease moves from the table to its queue.
/// Another thread finds its dead cell in the bucket. The lease takes one slot all the time.
///
/// Has found: the dead cell of the lease counts as an end.
#[test]
fn shuttle_a_lease_keeps_its_slot_on_its_way_to_the_queue() {
    check(|| {
        let world = World::with(64, Some(2), false);
        let held = world.locks.try_acquire(KEY, 1, LONG);
        let [mut first, next] = world.queue(LONG);
        drop(held);
        let lease = poll(&mut first).expect("its turn").expect("granted");
        let enters = world.spawn(|world| {
            let again = world.locks.acquire(KEY, 10, LONG).reentrant();
            let again = again.try_now().expect("it needs no slot");
            assert_eq!(again.release(), Ok(()));
        });
        let [second, third] = [world.neighbour(), OTHER];
        let second = world.locks.try_acquire(second, 3, LONG);
        let third = world.locks.try_acquire(third, 3, LONG);
        assert!(
            second.is_ok() && third.is_err(),
            "I9: {second:?}, {third:?}"
        );
        join(enters);
        drop((second, next));
        assert_eq!(lease.release(), Ok(()));
        world.settle();
    });
}

/// A slot comes free while a waiter joins the empty capacity queue: one of the two threads sees the
/// other (I7).
///
/// Has found: a waiter that joins the capacity queue does not check whether a slot has come free
/// before.
#[test]
fn shuttle_a_free_slot_and_a_new_waiter_see_each_other() {
    check(|| {
        let (world, held) = full();
        let waiter = world.spawn(|world| wait_for_slot(world, OTHER));
        assert_eq!(held.release(), Ok(()));
        join(waiter);
        world.settle();
    });
}

/// A waiter leaves the capacity queue while it may be given the slot. Another one joins it, and a
/// third caller does not wait.
///
/// Has found: a thread that frees a slot serves only the first waiter.
#[test]
fn shuttle_a_waiter_that_leaves_the_capacity_queue_passes_its_slot_on() {
    check(|| {
        let (world, held) = full();
        let leaver = world.waiter(OTHER, 2, LONG);
        let leaver = thread::spawn(|| drop(leaver));
        let waiter = world.spawn(|world| wait_for_slot(world, OTHER + 1));
        let passer = world.spawn(|world| world.pass_beside(OTHER + 2, 4));
        assert_eq!(held.release(), Ok(()));
        join(leaver);
        join(waiter);
        join(passer);
        world.settle();
    });
}

/// The waiters in the capacity queue are given the slot in their order, whichever thread frees it.
/// A caller that does not wait never passes them.
///
/// Has found: a new acquisition takes a free slot although the capacity queue has waiters.
#[test]
fn shuttle_the_capacity_queue_is_served_in_order() {
    check(|| {
        let (world, held) = full();
        let served = Arc::new(StdAtomicU64::new(0));
        let waiters: [_; 2] = std::array::from_fn(|index| {
            let key = OTHER + index as u64;
            let acquire = world.waiter(key, key, LONG);
            let served = Arc::clone(&served);
            world.spawn(move |world| {
                let lease = shuttle::future::block_on(acquire).expect("its turn");
                let before = served.fetch_add(1, StdOrdering::SeqCst);
                assert_eq!(before, index as u64, "I7: first come, first served");
                world.visits.work_beside(lease);
            })
        });
        let passer = world.spawn({
            let served = Arc::clone(&served);
            move |world| {
                let Ok(lease) = world.locks.try_acquire(OTHER + 2, 4, LONG) else {
                    return;
                };
                let before = served.load(StdOrdering::SeqCst);
                assert_eq!(before, 2, "I7: a caller has passed the line");
                world.visits.work_beside(lease);
            }
        });
        assert_eq!(held.release(), Ok(()));
        waiters.into_iter().for_each(join);
        join(passer);
        world.settle();
    });
}

/// Two threads have one lease at a time, under a limit of two. So neither is refused, whichever has
/// borrowed the slots. With one key, a grant that has its slot may lose its bucket.
///
/// Has found: no recall before a refusal; an ordinary store on a loan; a failed grant keeps its
/// slot.
#[test]
fn shuttle_a_loan_neither_hides_a_slot_nor_adds_one() {
    check(|| {
        let world = World::with(64, Some(2), false);
        let pairs = |world: &World, key: u64| {
            for _ in 0..3 {
                match world.locks.try_acquire(key, 1, LONG) {
                    Ok(_) | Err(AcquireError::Held { .. }) => {}
                    Err(other) => panic!("there is a slot: {other:?}"),
                }
            }
        };
        // This thread stays, and keeps whatever it has.
        let other = world.spawn(move |world| pairs(world, either(KEY, OTHER)));
        pairs(&world, KEY);
        join(other);
        let granted = world.spawn(|world| {
            let leases = [5, 6, 7].map(|key| world.locks.try_acquire(key, 1, LONG));
            leases.iter().flatten().count()
        });
        assert_eq!(join(granted), 2);
        world.settle();
    });
}

/// A slot goes back to its loan while a waiter joins the empty capacity queue, and the thread then
/// does nothing more.
///
/// Has found: no recall before it joins.
#[test]
fn shuttle_a_lent_slot_and_a_new_waiter_see_each_other() {
    check(|| {
        let world = World::with(64, Some(1), false);
        world.pass_by(1);
        let held = world.locks.try_acquire(KEY, 1, LONG).expect("a slot");
        let waiter = world.spawn(|world| wait_for_slot(world, OTHER));
        world.visits.work_beside(held);
        join(waiter);
        world.settle();
    });
}
