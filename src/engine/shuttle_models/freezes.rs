//! The export of a shard against the operations on its leases: each change that has succeeded is in
//! the export.

use super::*;
use crate::checkpoint::Saved;
use crate::error::{ReleaseError, RenewError, SessionError};
use crate::node::handler::NodeHandler;
use crate::queue::PlainRequest;
use crate::types::{Epoch, Nanos, OwnerId, Token};

impl World {
    /// A node with one shard, which is open. Its clock stands at zero.
    pub(super) fn node() -> Arc<Self> {
        Self::routed(Routing::Hashed { slots: 1 }, &Span::from(0), None)
    }

    /// The same with that span, and that limit on its leases.
    pub(super) fn routed(routing: Routing, span: &Span, limit: Option<usize>) -> Arc<Self> {
        let world = Self::closed(NodeRoutes::new(routing, 20, limit), false);
        assert_eq!(world.shards().open(span, Epoch(1)), Ok(()));
        world
    }

    /// A node without shards.
    pub(super) fn closed(mut routes: Option<NodeRoutes>, has_shard_terms: bool) -> Arc<Self> {
        if toss() {
            routes = routes.and_then(NodeRoutes::indexing_shards);
        }
        Self::of(|plain| EngineOptions {
            routes,
            time: plain.time.of_node(has_shard_terms),
            ..plain
        })
    }

    pub(super) fn shards(&self) -> NodeHandler<'_> {
        self.engine.node()
    }

    /// Freezes the shard, and returns the exported lease of the key.
    pub(super) fn export(&self) -> Option<Saved> {
        assert_eq!(self.shards().freeze(&[Span::from(0)]), Ok(()));
        let export = self
            .shards()
            .export(&Span::from(0), Epoch(2))
            .expect("frozen");
        let mut leases = export.content.leases.into_iter();
        leases.find(|lease| lease.key == Key::from_raw(KEY.into()))
    }

    pub(super) fn close_shard(&self) {
        assert_eq!(self.shards().close(&[Span::from(0)]), Ok(()));
        self.assert_no_ghost();
    }
}

/// The token of a lease, which stays held. `None` if the shard is not served.
pub(super) fn token_if_served(answer: Result<Lease<'_>, AcquireError>) -> Option<Token> {
    match answer {
        Ok(lease) => Some(lease.detach().to_token()),
        Err(AcquireError::NotServed { .. }) => None,
        Err(other) => panic!("{other:?}"),
    }
}

/// Has found: the sweep only reads the buckets.
#[test]
fn shuttle_a_grant_is_refused_or_exported() {
    check(|| {
        let world = World::node();
        let granter = world.spawn(|world| {
            // The thread's first call takes the slow path, and later ones the fast one.
            if toss() {
                drop(world.locks.try_acquire(OTHER, 1, LONG));
            }
            token_if_served(match toss() {
                true => world.locks.try_acquire(KEY, 1, LONG),
                false => world.locks.acquire(KEY, 1, LONG).lock_delay(TICK).try_now(),
            })
        });
        let exported = world.export().map(|lease| lease.token);
        assert_eq!(join(granter), exported);
        world.close_shard();
    });
}

/// Has found: a queue changes a lease without reading the gate.
#[test]
fn shuttle_a_renewal_is_refused_or_exported() {
    check(|| {
        let world = World::node();
        let (lease, _above) = world.hold(TICK);
        let renewer = world.spawn(move |world| {
            let renewed = match toss() {
                true => lease.renew(LONG),
                false => world.locks.renew(KEY, lease.token(), LONG),
            };
            lease.detach();
            match renewed {
                Ok(_) => LONG,
                Err(RenewError::NotServed { .. }) => TICK,
                Err(other) => panic!("{other:?}"),
            }
        });
        let exported = world.export().map(|lease| lease.remaining);
        let exported = exported.map(Nanos::to_duration);
        assert!(Some(join(renewer)) <= exported, "I5");
        world.close_shard();
    });
}

/// Has found: a release does not read the gate.
#[test]
fn shuttle_a_release_is_refused_or_leaves_nothing_to_export() {
    check(|| {
        let world = World::node();
        let ((lease, _above), by_guard) = (world.hold(LONG), toss());
        let releaser = world.spawn(move |world| match by_guard {
            true => lease.release(),
            false => world.locks.release(KEY, lease.detach()),
        });
        let is_exported = world.export().is_some();
        match join(releaser) {
            Ok(()) => assert!(!is_exported, "a released lease lives on"),
            Err(ReleaseError::NotServed { .. }) => assert!(by_guard || is_exported, "I3"),
            Err(other) => panic!("{other:?}"),
        }
        world.close_shard();
    });
}

/// Has found: a waiter that reads its answer after the shard has closed takes its lease for over.
#[test]
fn shuttle_a_waiter_is_refused_or_its_lease_exported() {
    check(|| {
        let world = World::node();
        let (lease, _above) = world.hold(LONG);
        let waiter = world.spawn(|world| token_if_served(world.locks.acquire(KEY, 2, LONG).wait()));
        let releaser = world.spawn(move |_| drop(lease));
        let exported = world.export().filter(|lease| lease.owner == OwnerId(2));
        join(releaser);
        world.close_shard();
        assert_eq!(join(waiter), exported.map(|lease| lease.token));
    });
}

#[test]
fn shuttle_a_close_leaves_no_waiter_behind() {
    check(|| {
        let world = World::node();
        let (_lease, _above) = world.hold(LONG);
        let waiter = world.spawn(|world| world.locks.acquire(KEY, 2, LONG).wait().map(drop));
        assert!(world.export().is_some());
        // Nothing but the close can wake it.
        world.close_shard();
        assert_matches!(join(waiter), Err(AcquireError::NotServed { .. }));
    });
}

/// The next node may have released the lease, so its copy must refuse no caller.
///
/// Has found: the fast or the slow path refuses without reading the gate.
#[test]
fn shuttle_an_exported_lease_is_never_named_while_its_shard_closes() {
    check(|| {
        let world = World::node();
        let (_lease, _above) = world.hold(LONG);
        // From now on this thread knows that the node was settled (`routing/settled.rs`).
        assert_matches!(
            world.locks.try_acquire(KEY, 2, LONG).map(drop),
            Err(AcquireError::Held { .. })
        );
        assert!(world.export().is_some());
        let closer = world.spawn(|world| world.shards().close(&[Span::from(0)]));
        // With short calls in a row, one is likely to straddle the end of the close.
        for _ in 0..8 {
            let answer = world.locks.try_acquire(KEY, 2, LONG).map(drop);
            assert_matches!(answer, Err(AcquireError::NotServed { .. }));
        }
        assert_eq!(join(closer), Ok(()));
    });
}

/// The copy is in the table while the node is not settled (`routing/settled.rs`).
#[test]
fn shuttle_an_imported_lease_is_never_renewed_before_its_shard_opens() {
    check(|| {
        let source = World::node();
        let token = source.lease(KEY, LONG).detach();
        let span = Span::from(0);
        assert_eq!(source.shards().freeze(&[Span::from(0)]), Ok(()));
        let export = source.shards().export(&span, Epoch(2)).expect("frozen");
        let world = World::node();
        assert_eq!(world.shards().close(&[span]), Ok(()));
        let importer = world.spawn(move |world| world.shards().import(&export));
        for _ in 0..8 {
            if world.locks.renew(KEY, token, LONG).is_ok() {
                let key = Key::from_raw(KEY.into());
                assert_eq!(world.engine.shards().check(key), Ok(()));
            }
        }
        assert_eq!(join(importer), Ok(()));
    });
}

/// The lease is there before its shard opens. Until then, another node may serve it.
///
/// Has found: the fast or the slow path refuses without reading the gate.
#[test]
fn shuttle_an_imported_lease_is_never_named_before_its_shard_opens() {
    check(|| {
        let source = World::node();
        let _held = source.lease(KEY, LONG);
        assert_eq!(source.shards().freeze(&[Span::from(0)]), Ok(()));
        let export = source
            .shards()
            .export(&Span::from(0), Epoch(2))
            .expect("frozen");
        let world = World::closed(
            NodeRoutes::new(Routing::Hashed { slots: 1 }, 20, None),
            false,
        );
        // A change that fails settles the node, too.
        assert!(world.shards().freeze(&[Span::from(0)]).is_err());
        let importer = world.spawn(move |world| world.shards().import(&export));
        for _ in 0..8 {
            let answer = world.locks.try_acquire(KEY, 2, LONG).map(drop);
            if !matches!(answer, Err(AcquireError::NotServed { .. })) {
                assert_matches!(answer, Err(AcquireError::Held { .. }));
                assert_eq!(
                    world.engine.shards().check(Key::from_raw(KEY.into())),
                    Ok(())
                );
            }
        }
        assert_eq!(join(importer), Ok(()));
    });
}

#[test]
fn shuttle_a_thaw_leaves_no_waiter_behind() {
    check(|| {
        let world = World::node();
        let (lease, _above) = world.hold(LONG);
        let waiter = world.spawn(|world| world.locks.acquire(KEY, 2, LONG).wait().map(drop));
        let releaser = world.spawn(move |_| drop(lease));
        assert!(world.export().is_none_or(|lease| lease.owner <= OwnerId(2)));
        assert_eq!(world.shards().thaw(&Span::from(0), Epoch(3)), Ok(()));
        join(releaser);
        assert_matches!(join(waiter), Ok(()) | Err(AcquireError::NotServed { .. }));
    });
}

/// Has found: a freeze is no intervention, or is one before it closes the gate; the transaction
/// does not read the gate, or reads it before the counter.
#[test]
fn shuttle_a_transaction_stops_once_a_lock_is_exported() {
    check(|| {
        let world = World::node();
        let mut work = world.locks.transaction(1, LONG);
        work.try_lock(KEY, Mode::Exclusive).expect("free");
        // With two locks it validates by a watch.
        if toss() {
            work.try_lock(OTHER, Mode::Exclusive).expect("free");
        }
        // Another intervention of its owner, so that its next call validates while the shard
        // freezes.
        let beside = world.locks.try_acquire(OTHER + 1, 1, LONG).expect("free");
        assert_eq!(world.locks.release(OTHER + 1, beside.detach()), Ok(()));
        let exporter = world.spawn(World::export);
        let during = work.try_lock(KEY, Mode::Exclusive);
        assert!(join(exporter).is_some());
        let after = work.try_lock(KEY, Mode::Exclusive);
        assert_matches!(during, Ok(_) | Err(AcquireError::Moved { .. }));
        // Otherwise it would go on with a copy of its lock.
        assert_matches!(after, Err(AcquireError::Moved { .. }));
        world.close_shard();
    });
}

/// Has found: the freeze leaves no note in the session's book.
#[test]
fn shuttle_a_keep_alive_is_refused_or_exported() {
    check(|| {
        let world = World::node();
        let session = world.session(LONG);
        session.try_acquire(KEY).expect("free").detach();
        world.clock.advance(LONG / 2);
        let keeper = thread::spawn(move || (session.keep_alive(), session));
        let exported = world.export().expect("it is held");
        match join(keeper) {
            (Ok(_), _) => assert_eq!(exported.remaining.to_duration(), LONG, "I5"),
            (Err(SessionError::NotServed { .. }), _) => {}
            (Err(other), _) => panic!("{other:?}"),
        }
        world.close_shard();
    });
}

/// Has found: the call is not retried although the gate has opened meanwhile.
#[test]
fn shuttle_a_lease_is_never_reported_as_over_while_its_shard_thaws() {
    check(|| {
        let world = World::node();
        let (lease, _above) = world.hold(TICK);
        let token = lease.detach();
        let renewer = world.spawn(move |world| world.locks.renew(KEY, token, LONG));
        assert!(world.export().is_some());
        assert_eq!(world.shards().thaw(&Span::from(0), Epoch(3)), Ok(()));
        // I3.
        assert_matches!(join(renewer), Ok(_) | Err(RenewError::NotServed { .. }));
    });
}

/// Has found: the freeze is no intervention for its transaction.
#[test]
fn shuttle_a_range_is_refused_or_exported() {
    check(|| {
        let world = World::node();
        let scanner = world.spawn(|world| {
            let mut scan = world.locks.transaction(1, LONG).into_owned();
            let locked = scan.try_lock_range(&world.locks.space(KEY), 0..9, Mode::Shared);
            (locked.ok(), scan)
        });
        assert_eq!(world.shards().freeze(&[Span::from(0)]), Ok(()));
        let export = world
            .shards()
            .export(&Span::from(0), Epoch(2))
            .expect("frozen");
        let exported = export.content.ranges.first().map(|range| range.token);
        let (granted, mut scan) = join(scanner);
        let is_exported = granted.is_none_or(|token| Some(token.to_token()) == exported);
        assert!(is_exported, "I1: {granted:?} is left behind");
        assert!(granted.is_none() || scan.prepare().is_err());
        drop(scan);
        world.close_shard();
    });
}

/// The granter has an index of the ranges from before the freeze.
///
/// Has found: a stale index of the ranges is used.
#[test]
fn shuttle_a_grant_in_a_range_is_refused_or_exported() {
    check(|| {
        let all = Span::keys("", "");
        let world = World::routed(Routing::Ranges, &all, None);
        let exporter = world.spawn({
            let all = all.clone();
            move |world| {
                assert_eq!(world.shards().freeze(std::slice::from_ref(&all)), Ok(()));
                let export = world.shards().export(&all, Epoch(2)).expect("frozen");
                let tokens = export.content.leases.iter().map(|lease| lease.token);
                tokens.collect::<Vec<_>>()
            }
        });
        let grant = |key| {
            let (key, owner, ttl, at_least) = (Key::from_raw(key), 1, LONG, 0);
            let plain = PlainRequest {
                key,
                owner: OwnerId(owner),
                ttl,
                at_least: Token(at_least),
            };
            match world
                .engine
                .grant_in_mode(plain, Mode::Exclusive, |engine, plain, mode| {
                    engine.grants().grant(plain, mode)
                }) {
                Ok((acquired, _)) => Some(acquired.token),
                Err(AcquireError::NotServed { .. }) => None,
                Err(other) => panic!("{other:?}"),
            }
        };
        let granted: Vec<_> = (1..4).filter_map(grant).collect();
        assert_eq!(join(exporter), granted);
        assert_eq!(grant(4), None);
    });
}

/// Two slots share a limit of two leases. Grants and ends in both race with the recall of their
/// allowances, and with a split and a merge.
///
/// Has found: no recall in a full shard, or at a split; an ordinary store on an allowance; a failed
/// grant keeps its count.
#[test]
fn shuttle_a_shard_grants_exactly_up_to_its_limit() {
    check(|| {
        let (whole, reshapes) = (Span::from(0..2), toss());
        let world = World::routed(Routing::Caller { slots: 2 }, &whole, Some(2));
        fn ask(world: &World, slot: u32, key: u128) -> Result<Lease<'static>, AcquireError> {
            let key = Key::from_raw(key).in_slot(slot, &world.engine.seed);
            world.locks.try_acquire(key, 1, LONG).map(Lease::into_owned)
        }
        // Each has one lease at a time. With one key, a grant that is counted may lose its bucket.
        let users = [0, either(0, 1)].map(|slot| {
            world.spawn(move |world| {
                for _ in 0..3 {
                    match ask(world, slot, 1) {
                        Ok(_) | Err(AcquireError::Held { .. }) => {}
                        Err(other) => panic!("there is a slot: {other:?}"),
                    }
                }
            })
        });
        if reshapes {
            let (shards, parts) = (world.shards(), [&Span::from(0), &Span::from(1)]);
            assert_eq!(shards.reshape([&whole], parts, &whole, Epoch(2)), Ok(()));
            assert_eq!(shards.reshape(parts, [&whole], &whole, Epoch(3)), Ok(()));
        }
        users.into_iter().for_each(join);
        let leases = [0, 1, 2, 3].map(|key| ask(&world, either(0, 1), key));
        assert_eq!(leases.iter().flatten().count(), 2);
    });
}

/// A limit is set or cleared while its shard is frozen and exported. The call is refused, or the
/// export has its effect.
///
/// Fails if `set_limit` does not read the gate again after its mark.
#[test]
fn shuttle_a_limit_is_refused_or_exported() {
    check(|| {
        let world = World::node();
        let (had, clears) = (toss(), toss());
        if had {
            world.locks.set_limit(KEY, 2).expect("served");
        }
        let setter = world.spawn(move |world| match clears {
            true => world.locks.clear_limit(KEY),
            false => world.locks.set_limit(KEY, 3),
        });
        assert_eq!(world.shards().freeze(&[Span::from(0)]), Ok(()));
        let export = world.shards().export(&Span::from(0), Epoch(2));
        let exported = export
            .expect("frozen")
            .content
            .limits
            .first()
            .map(|limit| limit.1);
        match join(setter) {
            Ok(()) => assert_eq!(exported, (!clears).then_some(3)),
            Err(crate::LimitError::NotServed { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
        world.close_shard();
    });
}
