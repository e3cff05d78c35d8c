//! The names of keys (rule `labels`), on a node that routes by ranges.

use super::*;
use crate::types::Epoch;

/// A node with one bucket.
fn ranged() -> Arc<World> {
    let world = World::of(|plain| EngineOptions {
        routes: NodeRoutes::new(Routing::Ranges, 20, None),
        time: plain.time.of_node(false),
        buckets: 1,
        ..plain
    });
    assert_eq!(world.shards().open(&Span::keys("", ""), Epoch(1)), Ok(()));
    world
}

/// A name that takes two lines of a label, or is too long for one.
fn name(letter: &str, is_long: bool) -> String {
    letter.repeat(if is_long { 300 } else { 56 })
}

/// Other names come and go, and make the table grow, while a key is granted and handed over.
///
/// Has found: a copy or a mark gets no label.
#[test]
fn shuttle_a_name_stays_while_its_key_is_held() {
    check(|| {
        let (world, is_long) = (ranged(), toss());
        let own = name("a", is_long);
        let other = world.spawn(move |world| {
            let acquire = |letter| world.locks.try_acquire(name(letter, is_long), 2, LONG);
            for lease in ["b", "c", "d", "e", "f", "g"].map(acquire) {
                assert_eq!(lease.expect("free").release(), Ok(()));
            }
        });
        let mut lease = world.locks.try_acquire(&own, 1, LONG).expect("free");
        if toss() {
            let mut next = Box::pin(world.locks.acquire(&own, 3, LONG));
            assert!(poll(&mut next).is_none());
            drop(lease);
            lease = poll(&mut next).expect("its turn").expect("granted");
        }
        let found = || world.shards().routes.name_of(lease.key());
        assert_eq!(found().as_deref(), Some(own.as_bytes()));
        join(other);
        assert_eq!(found().as_deref(), Some(own.as_bytes()));
    });
}

/// Has found: the reader does not load the bucket again.
#[test]
fn shuttle_a_name_is_read_whole_or_not_at_all() {
    check(|| {
        let (world, own) = (ranged(), name("a", false));
        let lease = world.locks.try_acquire(&own, 1, LONG).expect("free");
        let key = lease.key();
        let reader = world.spawn(move |world| world.shards().routes.name_of(key));
        drop(lease);
        let _next = world.locks.try_acquire(name("b", false), 1, LONG);
        assert!(join(reader).is_none_or(|read| *read == *own.as_bytes()));
    });
}
