//! Several permits and set limits, which only a queue knows, against the single permits that the
//! table grants without a lock.

use super::*;
use crate::LimitError;

/// The permits under which holders are at work.
#[derive(Clone, Default)]
struct InUse(Arc<StdAtomicU64>);

impl InUse {
    /// Works under so many permits, and releases them. No more than `limit` may be in use (I1).
    fn visit(&self, lease: Lease<'_>, permits: u64, limit: u64) {
        let all = self.0.fetch_add(permits, StdOrdering::SeqCst) + permits;
        assert!(all <= limit, "I1: {all} of {limit} permits are in use");
        assert!(lease.is_live(), "I3: the lease is over");
        self.0.fetch_sub(permits, StdOrdering::SeqCst);
        assert_eq!(lease.release(), Ok(()), "I3: the lease ended early");
    }
}

/// A single permit of so many, if one is free.
fn try_one(world: &World, of: u32) -> Option<Lease<'static>> {
    let lease = world.locks.acquire(KEY, 1, LONG).permit(of).try_now();
    lease.ok().map(Lease::into_owned)
}

/// Callers want 1, 1, 2 and 3 of three permits. The last one gives two back, and keeps the third
/// until another caller has finished. All are granted (I1, I7).
///
/// Has found: the table counts a request for several permits as one; permits that are given back
/// wake no waiter.
#[test]
fn shuttle_several_permits_against_single_ones() {
    check(|| {
        let world = World::new();
        let in_use = InUse::default();
        let take = |count: u32| {
            let in_use = in_use.clone();
            world.spawn(move |world| {
                let lease = world.locks.acquire(KEY, 1, LONG).permits(count, 3).wait();
                in_use.visit(lease.expect("its turn"), count.into(), 3);
            })
        };
        let others = [take(1), take(1)];
        let all = world.locks.acquire(KEY, 2, LONG).permits(3, 3).wait();
        let all = all.expect("its turn");
        assert_eq!(in_use.0.fetch_add(1, StdOrdering::SeqCst), 0, "I1");
        let needs_two = take(2);
        all.keep_permits(1).expect("live");
        join(needs_two);
        in_use.0.fetch_sub(1, StdOrdering::SeqCst);
        drop(all);
        others.into_iter().for_each(join);
        world.settle();
    });
}

/// The limit falls from 4 to 2 while the table grants and releases permits. After that call, a
/// request is granted only within the new limit (I1).
///
/// Has found: the permits that the table has granted do not count against a set limit.
#[test]
fn shuttle_a_lower_limit_against_grants_of_the_table() {
    check(|| {
        let world = World::new();
        let first = try_one(&world, 4).expect("free");
        let rivals = [(); 2].map(|()| world.spawn(|world| try_one(world, 4).filter(|_| toss())));
        world.locks.set_limit(KEY, 2).expect("valid");
        let later = try_one(&world, 4);
        let held: Vec<_> = rivals.into_iter().filter_map(join).collect();
        assert!(later.is_none() || held.is_empty(), "I1: 3 of 2 permits");
        drop((first, later, held));
        world.locks.clear_limit(KEY).expect("free");
        world.settle();
    });
}

/// The limit rises from 2 to 3 while the table grants permits. After that call, exactly three are
/// to be had (I1), and they are too many for the limit that their requests name.
///
/// Has found: the queue does not take over the permits that the table has granted.
#[test]
fn shuttle_a_higher_limit_against_grants_of_the_table() {
    check(|| {
        let world = World::new();
        let first = try_one(&world, 2).expect("free");
        let rivals = [(); 2].map(|()| world.spawn(|world| try_one(world, 2)));
        world.locks.set_limit(KEY, 3).expect("valid");
        let mut held = vec![first];
        held.extend(rivals.into_iter().filter_map(join));
        held.extend((0..3).filter_map(|_| try_one(&world, 2)));
        assert_eq!(held.len(), 3, "I1: the permits in use");
        assert_eq!(world.locks.clear_limit(KEY), Err(LimitError::InUse));
        drop(held);
        world.locks.clear_limit(KEY).expect("free");
        world.settle();
    });
}
