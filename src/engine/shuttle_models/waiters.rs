//! Plain waiters (`queue/waiter.rs`): of leases, and of sets (`session/deferred/sets.rs`).

use shuttle::future::block_on;

use super::*;

/// On a hot key, a hand-over races with a waiter that leaves, one that arrives, and a query.
///
/// Has found: a waiter that leaves keeps its grant; a poll keeps the old waker.
#[test]
fn shuttle_a_waiter_keeps_its_turn() {
    check_with_holder(LONG, |world, held| {
        let [mut first, second, leaver, next] = world.queue(LONG);
        drop(held);
        let lease = poll(&mut first).expect("its turn").expect("granted");
        if toss() {
            _ = world.locks.holder(KEY);
        }
        let [last] = world.queue(LONG);
        let leaver = thread::spawn(|| drop(leaver));
        let next = world.spawn(|world| world.go_on(next));
        let late = world.spawn(|world| {
            // The first operation of a thread takes no fast path.
            drop(world.locks.try_acquire(OTHER, 2, LONG));
            if toss() {
                _ = world.locks.holder(KEY);
            }
            world.wait(4)
        });
        world.visits.visit(lease);
        world.go_on(second);
        join(leaver);
        let last = world.go_on(last);
        assert!(
            join(next) < last && last < join(late),
            "first come, first served"
        );
    });
}

/// A set passes its keys to another set, while a query gives either of them a session.
///
/// Has found: a thread that finds no record leaves the lease; the record does not note that a queue
/// has its lease.
#[test]
fn shuttle_a_waiter_of_a_set_gets_all_keys() {
    check(|| {
        let world = World::new();
        let visit = |world: &World, keys: [u64; 2]| {
            drop(world.locks.try_acquire(100 + keys[1], 2, LONG));
            let all = block_on(world.locks.acquire_all(keys, 1, LONG)).expect("its turn");
            let other = world.visits.inside.swap(1, StdOrdering::SeqCst);
            assert!(other == 0 && all.is_live(), "I1, I3");
            world.visits.inside.store(0, StdOrdering::SeqCst);
            assert_eq!(all.release(), Ok(()));
        };
        let second = world.spawn(move |world| visit(world, [KEY, 0]));
        let query = world.spawn(|world| {
            for _ in 0..either(1, 4) {
                drop(world.locks.try_acquire(99, 2, LONG));
            }
            _ = world.locks.holder(either(KEY, 0));
        });
        visit(&world, [KEY, OTHER]);
        visit(&world, [KEY, OTHER]);
        join(second);
        join(query);
        world.settle();
    });
}
