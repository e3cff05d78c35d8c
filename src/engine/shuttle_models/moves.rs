//! Guards and records against the move of their shard (`node/holder_records.rs`).

use super::*;
use crate::TransactionError::{Aborted, Moved};
use crate::types::Epoch;

impl World {
    fn without_shards() -> Arc<Self> {
        Self::closed(Routes::new(Routing::Hashed { slots: 1 }, 20, None), false)
    }

    fn hand_over(&self, to: &Self, epoch: u64) {
        let (shards, span) = (self.shards(), [Span::from(0)]);
        assert_eq!(shards.freeze(&span), Ok(()));
        let export = shards.export(&span[0], Epoch(epoch)).expect("frozen");
        assert_eq!(to.shards().import(&export), Ok(()));
        assert_eq!(shards.close(&span), Ok(()));
    }
}

/// An export has an upgraded lock together with its transaction, under the old token or the new
/// one.
#[test]
fn shuttle_an_upgrade_by_id_moves_with_its_part() {
    check(|| {
        let (a, b) = (World::node(), World::without_shards());
        let lock = |a: &World, step, mode| a.by_id(1).at_step(step).try_lock(KEY, mode).is_ok();
        assert!(lock(&a, 1, Mode::Shared));
        let upgrade = a.spawn(move |a| lock(a, 2, Mode::Exclusive));
        a.hand_over(&b, 2);
        join(upgrade);
        assert_eq!(b.by_id(1).rollback(1..3).now(), Some(Ok(())));
        assert!(b.locks.is_empty());
    });
}

#[test]
fn shuttle_a_closed_session_gets_no_lease_during_its_import() {
    check(|| {
        let (a, b, id) = (World::node(), World::without_shards(), HolderId::new(1, 1));
        let ask = move |world: &World| {
            let session = world.locks.session_of(id, LONG).expect("a slot");
            session.try_acquire(KEY).map(drop)
        };
        assert_eq!(ask(&a), Ok(()));
        let closed = a.locks.session_of(id, LONG).map(crate::Session::close);
        assert_eq!(closed, Ok(Ok(())));
        let late = b.spawn(ask);
        a.hand_over(&b, 2);
        assert!(join(late).is_err());
    });
}

/// The shard comes back without the lock, and with the abort that has released it.
///
/// Has found: the import does not wait for the calls under way.
#[test]
fn shuttle_an_abort_that_is_imported_is_no_loss() {
    check(|| {
        let (a, b) = (World::node(), World::without_shards());
        a.by_id(1).try_lock(KEY, Mode::Exclusive).expect("free");
        a.hand_over(&b, 2);
        assert_eq!(b.by_id(1).abort().now(), Some(Ok(())));
        let heartbeat = a.spawn(|a| a.by_id(1).keep_alive().now());
        b.hand_over(&a, 3);
        assert_matches!(join(heartbeat), Some(Err(Moved { .. } | Aborted { .. })));
    });
}

/// The export has a grant with its record, whether its task has seen it or not.
#[test]
fn shuttle_a_grant_by_id_moves_with_its_part_or_not_at_all() {
    check(|| {
        let (a, b) = (World::node(), World::without_shards());
        let earlier = toss().then(|| a.hold(LONG).0);
        let mut lock = Box::pin(a.by_id(1).lock(KEY, Mode::Exclusive));
        if earlier.is_some() {
            assert!(poll(&mut lock).is_none());
        }
        drop(earlier);
        let next = Arc::clone(&b);
        let mover = a.spawn(move |a| a.hand_over(&next, 2));
        let first = poll(&mut lock);
        join(mover);
        let again = b.by_id(1).try_lock(KEY, Mode::Exclusive);
        let again = again.expect("it is free, or its own");
        assert!(!matches!(first, Some(Ok(token)) if token != again));
    });
}

/// I5: the renewal of a guard is refused, or the next node has it.
#[test]
fn shuttle_a_renewal_is_refused_or_moves_with_its_lease() {
    check(|| {
        let (a, b) = (World::node(), World::without_shards());
        let lease = a.hold(TICK).0;
        let holder = thread::spawn(move || (lease.renew(LONG).is_ok(), lease.detach()));
        a.hand_over(&b, 2);
        let (is_renewed, token) = join(holder);
        let moved = b.locks.validate(KEY, token).expect("it has moved");
        assert!(!is_renewed || moved.remaining == LONG);
    });
}
