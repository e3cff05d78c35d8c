//! Terms that lapse and are renewed (`engine/authority/lapse.rs`, `node/terms/horizon.rs`).

use super::*;
use crate::types::{Epoch, Timestamp};

impl World {
    /// A node with the shards 0 and 1, which have no terms yet.
    fn with_shard_terms() -> Arc<Self> {
        let world = Self::closed(
            NodeRoutes::new(Routing::Caller { slots: 2 }, 20, None),
            true,
        );
        for slot in 0..2 {
            assert_eq!(world.shards().open(&Span::from(slot), Epoch(1)), Ok(()));
        }
        world
    }

    fn extend(&self, slot: u32, until: Duration) {
        let (span, until) = (Span::from(slot), at(until).as_nanos());
        assert_eq!(
            self.shards()
                .extend_term(&span, Timestamp::from_nanos(until)),
            Ok(())
        );
    }

    fn key_in(&self, slot: u32, key: u64) -> Key {
        Key::from_raw(key.into()).in_slot(slot, &self.engine.seed)
    }
}

/// The key becomes free during a lapse, while the term is renewed.
#[test]
fn shuttle_a_late_term_leaves_no_waiter_behind() {
    check(|| {
        let world = World::with_shard_terms();
        let key = world.key_in(0, KEY);
        world.extend(0, TICK);
        let lease = world.locks.try_acquire(key, 1, LONG);
        let lease = lease.expect("free").into_owned();
        let mut waiter = Box::pin(world.locks.acquire(key, 2, LONG));
        assert!(poll(&mut waiter).is_none());
        world.clock.advance(TICK);
        let releaser = world.spawn(move |_| drop(lease));
        let alarm = world.spawn(|world| world.locks.advance());
        world.extend(0, LONG);
        join(releaser);
        join(alarm);
        assert_matches!(poll(&mut waiter), Some(Ok(_)));
    });
}

/// I1: a shard with a short term opens its gate while a transaction, which trusts a later horizon,
/// takes a lock in it.
#[test]
fn shuttle_a_transaction_stops_with_the_first_term_of_its_locks() {
    check(|| {
        let world = World::with_shard_terms();
        world.extend(0, LONG);
        let mut work = world.locks.transaction(1, LONG);
        work.try_lock(world.key_in(0, KEY), Mode::Exclusive)
            .expect("free");
        let leader = world.spawn(|world| world.extend(1, TICK));
        let has_lock = work.try_lock(world.key_in(1, KEY), Mode::Exclusive).is_ok();
        join(leader);
        world.clock.advance(TICK);
        world.locks.advance();
        let further = work.try_lock(world.key_in(0, OTHER), Mode::Exclusive);
        assert_eq!(further.is_err(), has_lock, "{further:?}");
    });
}

/// The alarm for the end of a term against its renewal.
#[test]
fn shuttle_a_renewed_shard_grants_until_its_new_term_ends() {
    check(|| {
        let world = World::with_shard_terms();
        world.extend(0, TICK);
        world.clock.advance(TICK);
        let leader = world.spawn(|world| world.extend(0, 3 * TICK));
        world.locks.advance();
        join(leader);
        let key = world.key_in(0, KEY);
        let ask = || world.locks.try_acquire(key, 1, LONG).map(drop);
        assert_eq!(ask(), Ok(()));
        world.clock.advance(2 * TICK);
        assert_eq!(ask(), Err(AcquireError::AuthorityLost), "I1");
    });
}
