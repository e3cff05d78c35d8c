//! The freeze of a shard against the operations on its leases: what has succeeded is in the export.

use super::*;
use crate::Mode;
use crate::checkpoint::Saved;
use crate::engine::NodeHandler;
use crate::error::{ReleaseError, RenewError, SessionError};
use crate::routing::{Routes, Routing, Span};
use crate::table::Wide;

impl World {
    /// A node with one shard, which is open. Its clock stands at zero.
    fn node() -> Arc<Self> {
        let routes = Routes::new(Routing::Hashed { slots: 1 }, 20, None);
        let world = Self::of(|plain| Options { routes, ..plain });
        assert_eq!(world.shards().open(&Span::from(0), 1), Ok(()));
        world
    }

    fn shards(&self) -> NodeHandler<'_, Wide> {
        self.engine.shards().node().expect("a node")
    }

    /// Freezes the shard, and returns the exported lease of the key.
    fn export(&self) -> Option<Saved> {
        assert_eq!(self.shards().freeze(&[Span::from(0)]), Ok(()));
        let export = self.shards().export(&Span::from(0), 2).expect("frozen");
        let mut leases = export.content.leases.into_iter();
        leases.find(|it| it.key == Key::from_raw(KEY.into()))
    }

    fn close_shard(&self) {
        assert_eq!(self.shards().close(&[Span::from(0)]), Ok(()));
        self.assert_no_ghost();
    }
}

#[test]
fn shuttle_a_grant_is_refused_or_exported() {
    check(|| {
        let world = World::node();
        let granter = world.spawn(|world| {
            // The thread's first call takes the slow path, and later ones the fast one.
            if toss() {
                drop(world.locks.try_acquire(OTHER, 1, LONG));
            }
            let granted = match toss() {
                true => world.locks.try_acquire(KEY, 1, LONG),
                false => world.locks.acquire(KEY, 1, LONG).lock_delay(TICK).try_now(),
            };
            match granted {
                Ok(lease) => Some(lease.detach().get()),
                Err(AcquireError::NotServed { .. }) => None,
                Err(other) => panic!("{other:?}"),
            }
        });
        let exported = world.export().map(|it| it.token);
        assert_eq!(join(granter), exported);
        world.close_shard();
    });
}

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
        let exported = world.export().map(|it| Duration::from_nanos(it.remaining));
        assert_eq!(Some(join(renewer)), exported, "I5");
        world.close_shard();
    });
}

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

#[test]
fn shuttle_a_waiter_is_refused_or_its_lease_exported() {
    check(|| {
        let world = World::node();
        let (lease, _above) = world.hold(LONG);
        let waiter = world.spawn(|world| match world.locks.acquire(KEY, 2, LONG).wait() {
            Ok(lease) => Some(lease.detach().get()),
            Err(AcquireError::NotServed { .. }) => None,
            Err(other) => panic!("{other:?}"),
        });
        let releaser = world.spawn(move |_| drop(lease));
        let exported = world.export().filter(|it| it.owner == 2);
        join(releaser);
        world.close_shard();
        assert_eq!(join(waiter), exported.map(|it| it.token));
    });
}

#[test]
fn shuttle_a_freeze_leaves_no_waiter_behind() {
    check(|| {
        let world = World::node();
        let (_lease, _above) = world.hold(LONG);
        let waiter = world.spawn(|world| world.locks.acquire(KEY, 2, LONG).wait().map(drop));
        assert!(world.export().is_some());
        // Nothing but the freeze can wake it.
        let answer = join(waiter);
        assert!(
            matches!(answer, Err(AcquireError::NotServed { .. })),
            "{answer:?}"
        );
        world.close_shard();
    });
}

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
        // Another intervention of its owner, so that its next call validates while the shard freezes.
        let beside = world.locks.try_acquire(OTHER + 1, 1, LONG).expect("free");
        assert_eq!(world.locks.release(OTHER + 1, beside.detach()), Ok(()));
        let exporter = world.spawn(World::export);
        let during = work.try_lock(KEY, Mode::Exclusive);
        assert!(join(exporter).is_some());
        let after = work.try_lock(KEY, Mode::Exclusive);
        assert!(
            matches!(during, Ok(_) | Err(AcquireError::Moved { .. })),
            "{during:?}"
        );
        assert!(
            matches!(after, Err(AcquireError::Moved { .. })),
            "it goes on with a copy of its lock: {after:?}"
        );
        world.close_shard();
    });
}

#[test]
fn shuttle_a_keep_alive_is_refused_or_exported() {
    check(|| {
        let world = World::node();
        let session = world.locks.session(1, LONG).expect("room").into_owned();
        session.try_acquire(KEY).expect("free").detach();
        world.clock.advance(LONG / 2);
        let keeper = thread::spawn(move || (session.keep_alive(), session));
        let exported = world.export().expect("it is held");
        match join(keeper) {
            (Ok(_), _) => assert_eq!(Duration::from_nanos(exported.remaining), LONG, "I5"),
            (Err(SessionError::NotServed { .. }), _) => {}
            (Err(other), _) => panic!("{other:?}"),
        }
        world.close_shard();
    });
}

#[test]
fn shuttle_a_lease_is_never_told_to_be_over_while_its_shard_thaws() {
    check(|| {
        let world = World::node();
        let (lease, _above) = world.hold(TICK);
        let token = lease.detach();
        let renewer = world.spawn(move |world| world.locks.renew(KEY, token, LONG));
        assert!(world.export().is_some());
        assert_eq!(world.shards().thaw(&Span::from(0), 3), Ok(()));
        let renewed = join(renewer);
        assert!(
            matches!(renewed, Ok(_) | Err(RenewError::NotServed { .. })),
            "I3: {renewed:?}"
        );
    });
}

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
        let export = world.shards().export(&Span::from(0), 2).expect("frozen");
        let exported = export.content.ranges.first().map(|it| it.token);
        let (granted, mut scan) = join(scanner);
        assert!(
            granted.is_none_or(|it| Some(it.get()) == exported),
            "I1: {granted:?} is left behind"
        );
        assert!(granted.is_none() || scan.prepare().is_err());
        drop(scan);
        world.close_shard();
    });
}
