//! Forwarded calls and calls by id, against moves and against each other
//! (`node/adapters/forwarding`, `node/holder_records.rs`).

use super::*;
use crate::TransactionError::{Aborted, Moved};
use crate::node::adapters::forwarding::{Packet, Transport};
use crate::types::Epoch;

impl World {
    fn without_shards() -> Arc<Self> {
        Self::closed(Routes::new(Routing::Hashed { slots: 1 }, 20, None), false)
    }

    /// A node with the shard, and one without, to which it forwards its calls.
    fn forwarding() -> (Arc<Self>, Arc<Self>) {
        let (a, b) = (Self::node(), Self::without_shards());
        a.forward_to([&b, &b]);
        (a, b)
    }

    fn hand_over(&self, to: &Self, epoch: u64) {
        let (shards, span) = (self.shards(), [Span::from(0)]);
        assert_eq!(shards.freeze(&span), Ok(()));
        let export = shards.export(&span[0], Epoch(epoch)).expect("frozen");
        assert_eq!(to.shards().import(&export), Ok(()));
        assert_eq!(shards.close(&span), Ok(()));
    }

    /// Takes each call to all of these nodes at once.
    fn forward_to(self: &Arc<Self>, others: [&Arc<Self>; 2]) {
        let (sender, others) = (Arc::downgrade(self), others.map(Arc::clone));
        let send = Box::new(move |packet| {
            let Packet::Call(call) = packet else {
                return;
            };
            for (other, sender) in others.iter().zip(std::iter::from_fn(|| sender.upgrade())) {
                let verdict = other.engine.outbox().receive(&call);
                let forward = sender.engine.outbox();
                forward.answer(call.origin, call.number, verdict);
            }
        });
        let call_timeout = Duration::ZERO;
        let transport = Transport { call_timeout, send };
        self.engine.outbox().set_transport(Some(transport));
    }

    /// Sends the calls again that have had no verdict.
    fn repeat_calls(&self) {
        self.engine.outbox().retry_now(&Span::from(0));
    }
}

/// The release meets the first export on its own node, or the second one on the next.
#[test]
fn shuttle_a_dropped_guard_frees_its_hold_through_two_moves() {
    check(|| {
        let (a, [b, c]) = (World::node(), [(); 2].map(|()| World::without_shards()));
        a.forward_to([&b, &c]);
        let enter = || {
            let lease = a.locks.acquire(KEY, 1, LONG).reentrant().try_now();
            lease.expect("its own").into_owned()
        };
        let outer = toss().then(enter);
        let lease = match outer {
            Some(_) => enter(),
            None => a.hold(LONG).0,
        };
        let holder = thread::spawn(move || drop(lease));
        a.hand_over(&b, 2);
        b.hand_over(&c, 3);
        join(holder);
        a.repeat_calls();
        assert_eq!(c.locks.len(), usize::from(outer.is_some()));
        drop(outer);
        assert!(c.locks.is_empty());
    });
}

/// I5.
#[test]
fn shuttle_a_forwarded_renewal_is_refused_or_moves_on() {
    check(|| {
        let ((a, b), c) = (World::forwarding(), World::without_shards());
        let lease = a.hold(TICK).0;
        a.hand_over(&b, 2);
        let holder = thread::spawn(move || (lease.renew(LONG).is_ok(), lease.detach()));
        b.hand_over(&c, 3);
        let (is_renewed, token) = join(holder);
        let moved = c.locks.validate(KEY, token).expect("it has moved");
        assert!(!is_renewed || moved.remaining == LONG);
    });
}

/// A late request against the end of its transaction or of its step, with a move beside both.
#[test]
fn shuttle_a_lock_by_id_does_not_outlive_an_abort_or_a_rollback() {
    check(|| {
        let ((a, b), aborts) = (World::forwarding(), toss());
        let late = a.spawn(|a| a.by_id(1).at_step(1).try_lock(KEY, Mode::Exclusive));
        let coordinator = a.spawn(move |a| match aborts {
            true => drop(a.by_id(1).abort()),
            false => drop(a.by_id(1).rollback(1..2)),
        });
        if toss() {
            a.hand_over(&b, 2);
        }
        let _answer = join(late);
        join(coordinator);
        a.repeat_calls();
        assert!(a.locks.is_empty() && b.locks.is_empty());
    });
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

/// The first node still asks for a lock that was rolled back on the second, while the third imports
/// the shard.
///
/// Fails if the shard is served before the node knows the rollbacks of its records.
#[test]
fn shuttle_a_rollback_that_is_imported_is_no_loss() {
    check(|| {
        let (a, [b, c]) = (World::node(), [(); 2].map(|()| World::without_shards()));
        a.forward_to([&b, &c]);
        for (step, key) in [(1, KEY), (2, OTHER)] {
            let part = a.by_id(1).at_step(step);
            part.try_lock(key, Mode::Exclusive).expect("free");
        }
        a.hand_over(&b, 2);
        assert_eq!(b.by_id(1).rollback(1..2).now(), Some(Ok(())));
        let heartbeat = a.spawn(|a| a.by_id(1).keep_alive());
        b.hand_over(&c, 3);
        let heartbeat = join(heartbeat);
        a.repeat_calls();
        assert_eq!(heartbeat.now(), Some(Ok(())));
    });
}

/// Fails if the second node confirms a rollback that its export has missed.
#[test]
fn shuttle_a_forwarded_rollback_follows_its_lock_through_a_second_move() {
    check(|| {
        let (a, [b, c]) = (World::node(), [(); 2].map(|()| World::without_shards()));
        a.forward_to([&b, &c]);
        let part = a.by_id(1).at_step(1);
        part.try_lock(KEY, Mode::Exclusive).expect("free");
        a.hand_over(&b, 2);
        let rollback = a.spawn(|a| a.by_id(1).rollback(1..2));
        b.hand_over(&c, 3);
        let rollback = join(rollback);
        a.repeat_calls();
        assert_eq!(rollback.now(), Some(Ok(())));
        assert!(c.locks.is_empty());
    });
}

/// I1: a check during a revocation gives no stamp that hides it from later ones
/// (`transaction/checks.rs`).
#[test]
fn shuttle_a_stamp_hides_no_loss() {
    check(|| {
        let (a, b) = World::forwarding();
        let mut work = a.locks.transaction(1, LONG);
        for key in [KEY, OTHER] {
            work.try_lock(key, Mode::Exclusive).expect("free");
        }
        a.hand_over(&b, 2);
        // A later check asks for the first lock only.
        let lost = KEY.max(OTHER);
        let operator = b.spawn(move |b| b.locks.revoke(lost).is_ok());
        for _ in 0..3 {
            let is_gone = b.locks.holder(lost).unwrap().is_none();
            let further = work.try_lock(KEY, Mode::Exclusive);
            assert!(!is_gone || further.is_err());
        }
        assert!(join(operator));
        let after = work.try_lock(KEY, Mode::Exclusive);
        assert_matches!(after, Err(AcquireError::Lapsed { .. }));
    });
}

/// I3: the export has the lock with its transaction, or the guard's node forwards the renewals.
#[test]
fn shuttle_a_lock_that_is_granted_during_its_export_is_renewed() {
    check(|| {
        let (a, b) = World::forwarding();
        let earlier = a.hold(LONG).0;
        let mut work = a.locks.transaction(2, 3 * TICK).auto_renew(LONG);
        let mut lock = Box::pin(work.lock(KEY, Mode::Exclusive));
        assert!(poll(&mut lock).is_none());
        drop(earlier);
        let next = Arc::clone(&b);
        let mover = a.spawn(move |a| a.hand_over(&next, 2));
        let early = poll(&mut lock);
        join(mover);
        a.repeat_calls();
        let answer = early.or_else(|| poll(&mut lock));
        assert_matches!(answer, Some(Ok(_)));
        drop(lock);
        for world in [&b, &a].repeat(6) {
            world.clock.advance(TICK);
            world.locks.advance();
        }
        assert!(b.locks.holder(KEY).unwrap().is_some());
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
