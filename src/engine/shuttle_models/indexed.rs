//! The close of a shard against waiters that it has to find by an index: that of keys, or that of
//! spaces.

use super::*;
use crate::types::Epoch;

/// A node with an index and one open shard.
fn indexed(routing: Routing, span: &Span, max_leases: Option<usize>) -> Arc<World> {
    let routes = NodeRoutes::new(routing, 20, None).and_then(NodeRoutes::indexing_shards);
    let world = World::of(|plain| EngineOptions {
        max_leases,
        routes,
        ..plain
    });
    assert_eq!(world.shards().open(span, Epoch(1)), Ok(()));
    world
}

/// The only slot is taken in another shard. So the waiter's key has a mark and no lease, and only
/// the close can wake it.
///
/// Has found: the index is read without a wait for the locks of queues; a lone mark does not note
/// its key.
#[test]
fn shuttle_a_close_finds_a_waiter_for_a_free_key_in_the_index() {
    check(|| {
        let world = indexed(Routing::Caller { slots: 2 }, &Span::from(0), Some(1));
        assert_eq!(world.shards().open(&Span::from(1), Epoch(1)), Ok(()));
        let [key, other] = [0, 1].map(|slot| Key::from_raw(1).in_slot(slot, &world.engine.seed));
        let _only_slot = world.locks.try_acquire(other, 1, LONG).expect("free");
        let waiter = world.spawn(move |world| world.locks.acquire(key, 2, LONG).wait().map(drop));
        assert_eq!(world.shards().close(&[Span::from(0)]), Ok(()));
        assert!(matches!(join(waiter), Err(AcquireError::NotServed { .. })));
    });
}

/// Has found: the region is added after the gate is read.
#[test]
fn shuttle_a_close_finds_the_first_lock_of_a_space() {
    check(|| {
        let all = Span::keys("", "");
        let world = indexed(Routing::Ranges, &all, None);
        let mut transaction = world.locks.transaction(1, LONG).into_owned();
        let locker = world.spawn(move |world| {
            let space = world.locks.space(KEY);
            drop(transaction.try_lock_at(&space, 7, Mode::Exclusive));
            transaction
        });
        assert_eq!(world.shards().close(&[all]), Ok(()));
        let _transaction = join(locker);
        assert!(world.locks.is_empty(), "a closed shard has a lock");
    });
}
