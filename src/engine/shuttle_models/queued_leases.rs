//! The release of a lease that a queue holds (`queued/release.rs`), against other operations on it.

use super::*;

/// A lease that was handed over ends by its guard or by its token, and the next waiter follows
/// either way.
///
/// Has found: a release does not serve the queue.
#[test]
fn shuttle_a_lease_of_a_queue_ends_once() {
    check_with_holder(LONG, |world, held| {
        let plain = world.locks.acquire(KEY, 2, LONG).into_owned();
        let mut first = Box::pin(if either(true, false) {
            plain.lock_delay(LONG)
        } else {
            plain
        });
        assert!(poll(&mut first).is_none(), "I1");
        drop(held);
        let lease = poll(&mut first).expect("its turn").expect("granted");
        let token = lease.token();
        let [next] = world.queue(LONG);
        let next = world.spawn(|_| shuttle::future::block_on(next));
        let releaser = world.spawn(move |world| world.locks.release(KEY, token).is_ok());
        let late = world.spawn(|world| world.wait(4));
        let is_released = lease.release().is_ok();
        assert_ne!(is_released, join(releaser), "both or neither ended it");
        let next = world.visits.visit(join(next).expect("its turn"));
        assert!(token < next && next < join(late), "not in their order");
    });
}

/// A sharer is released while the queue takes over the crowd. A writer follows when all have gone.
///
/// Has found: it keeps a lease that has ended in the table.
#[test]
fn shuttle_a_crowd_moves_to_its_queue() {
    check(|| {
        let world = World::new();
        let share = |world: &World, owner: u64| {
            let lease = world.locks.acquire(KEY, owner, LONG).shared().wait();
            lease.expect("sharers are compatible").into_owned()
        };
        let mut crowd: Vec<_> = (0..16).map(|owner| share(&world, owner)).collect();
        let leaver = crowd.swap_remove(either(0, 15));
        let leaver = thread::spawn(|| assert_eq!(leaver.release(), Ok(())));
        let other = world.spawn(move |world| share(world, 21));
        crowd.push(share(&world, 20));
        crowd.push(join(other));
        join(leaver);
        assert_eq!(world.locks.len(), crowd.len());
        let [mut writer] = world.queue(LONG);
        for lease in crowd {
            assert!(poll(&mut writer).is_none(), "I1");
            assert_eq!(lease.release(), Ok(()));
        }
        world.go_on(writer);
        world.settle();
    });
}
