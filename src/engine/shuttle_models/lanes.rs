//! Leases in lanes (`queue/lanes.rs`), against the operations that close them.

use super::freezes::token_if_served;
use super::*;
use crate::error::ReleaseError;
use crate::types::Epoch;

impl World {
    fn intend(&self) -> Result<Lease<'static>, AcquireError> {
        let acquire = self.locks.acquire(KEY, 5, LONG).into_owned();
        acquire.mode(Mode::IntentionExclusive).wait()
    }

    /// Opens the key in the lane of this thread, and returns a lease there.
    fn in_lane(&self) -> Lease<'static> {
        let mut leases: Vec<_> = (0..4).map(|_| self.intend().expect("shared")).collect();
        let key = Key::from_raw(KEY.into());
        let is_open = |queue: &mut crate::queue::KeyQueue| queue.lanes.is_some();
        let mut stripes = self.engine.queues.stripes();
        assert!(stripes.any(|stripe| stripe.lock().get_open(key).is_some_and(is_open)));
        leases.pop().expect("four")
    }

    /// Like [`settle`](Self::settle), after the time for which lanes stay open.
    fn settle_lanes(&self) {
        self.clock.advance(LONG);
        self.locks.advance();
        self.settle();
    }
}

/// Has found: a queue does not close its lanes; the token is taken after the lane is unlocked.
#[test]
fn shuttle_a_writer_waits_for_the_leases_in_lanes() {
    check(|| {
        let world = World::new();
        let first = world.in_lane();
        let writer = world.spawn(|world| world.wait(1));
        let visit = |world: &World| {
            let lease = world.intend().expect("its turn");
            let written = world.visits.highest.load(StdOrdering::SeqCst);
            assert!(lease.token().get() > written, "I2");
            thread::yield_now();
            let later = world.visits.highest.load(StdOrdering::SeqCst);
            assert_eq!(later, written, "I1");
            assert_eq!(lease.release(), Ok(()));
        };
        let other = world.spawn(visit);
        assert_eq!(world.visits.highest.load(StdOrdering::SeqCst), 0, "I1");
        assert_eq!(first.release(), Ok(()));
        visit(&world);
        join(other);
        join(writer);
        world.settle_lanes();
    });
}

/// Has found: a closed lane keeps its leases.
#[test]
fn shuttle_a_lease_in_a_lane_ends_once() {
    check(|| {
        let world = World::new();
        let lease = world.in_lane();
        let token = lease.token();
        let releaser = world.spawn(move |world| world.locks.release(KEY, token).is_ok());
        let is_released = lease.release().is_ok();
        assert_ne!(is_released, join(releaser), "both or neither ended it");
        world.settle_lanes();
    });
}

/// Has found: a queue does not close its lanes.
#[test]
fn shuttle_a_grant_in_a_lane_is_refused_or_exported() {
    check(|| {
        let (world, span) = (World::node(), Span::from(0));
        let first = world.in_lane();
        let exporter = world.spawn(move |world| {
            assert_eq!(world.shards().freeze(&[span.clone()]), Ok(()));
            let export = world.shards().export(&span, Epoch(2)).expect("frozen");
            Vec::from_iter(export.content.leases.iter().map(|lease| lease.token))
        });
        let second = token_if_served(world.intend());
        let (token, released) = (first.token().to_token(), first.release());
        let mut exported = join(exporter);
        match released {
            Ok(()) => assert!(!exported.contains(&token), "a released lease lives on"),
            Err(ReleaseError::NotServed { .. }) => exported.retain(|&other| other != token),
            Err(other) => panic!("{other:?}"),
        }
        assert_eq!(exported, Vec::from_iter(second));
        world.close_shard();
    });
}
