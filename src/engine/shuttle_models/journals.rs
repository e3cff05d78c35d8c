//! Notes against cuts (`node/journal`): once all is cut and applied, the image has what the node
//! has.

use super::*;
use crate::node::journal::{JournalCore, SectionChanges};
use crate::types::{Epoch, Nanos, OwnerId, Timestamp, Token};

/// A node whose only shard has a journal.
pub(super) fn journaled() -> (Arc<World>, Arc<JournalCore>) {
    let world = World::closed(
        NodeRoutes::new(Routing::Hashed { slots: 1 }, 20, None),
        false,
    );
    let log = JournalCore::new(LONG);
    assert_eq!(world.shards().lead(&log, &Span::from(0), Epoch(1)), Ok(()));
    world.commit(&log);
    (world, log)
}

impl World {
    /// Cuts and applies until nothing is left.
    pub(super) fn commit(&self, log: &Arc<JournalCore>) {
        let journals = self.shards().journals();
        while let Some(delta) = journals.cut(log) {
            assert_eq!(journals.apply(log, delta, Nanos::ZERO), Ok(()));
        }
    }

    fn image(&self, log: &JournalCore) -> SectionChanges {
        let mut snapshot = self.shards().journals().snapshot(log).expect("no gap");
        *snapshot.sections.remove(0).changes.unwrap_or_default()
    }

    /// The tokens and deadlines that the image has for the key.
    pub(super) fn shipped(&self, log: &JournalCore) -> Vec<(Token, Timestamp)> {
        let rows = self.image(log).rows.into_iter();
        let own = rows.filter(|(key, _)| *key == Key::from_raw(KEY.into()));
        let leases = own.flat_map(|(key, row)| row.to_full(key).leases);
        leases
            .map(|lease| (lease.token, lease.remaining.after_origin()))
            .collect()
    }

    pub(super) fn held(&self) -> Vec<(Token, Timestamp)> {
        let holders = self.locks.all_holders(self.locks.key(KEY)).into_iter();
        holders
            .map(|holder| (holder.token.to_token(), holder.deadline))
            .collect()
    }
}

/// Has found: a cut does not raise the bucket's version, or does not check again afterwards (in
/// 20,000 runs); it drops the last note of a ring.
#[test]
fn shuttle_a_change_is_in_a_cut_or_noted_for_the_next() {
    check(|| {
        let (world, log) = journaled();
        let holder = world.spawn(|world| {
            // The thread's first call takes the slow path, and later ones the fast one.
            drop(world.locks.try_acquire(OTHER, 1, LONG));
            if toss() {
                drop(world.locks.try_acquire(KEY, 1, LONG));
            }
            let lease = world.locks.try_acquire(KEY, 1, 5 * TICK).expect("free");
            if toss() {
                lease.renew(LONG).expect("live");
            }
            if toss() {
                let _ = lease.detach();
            }
        });
        world.commit(&log);
        world.commit(&log);
        join(holder);
        world.commit(&log);
        assert_eq!(world.shipped(&log), world.held());
    });
}

/// Has found: the key is noted before its queue is locked.
#[test]
fn shuttle_a_hand_over_is_in_a_cut_or_noted_for_the_next() {
    check(|| {
        let (world, log) = journaled();
        let lease = world.lease(KEY, LONG);
        let waiter = world.spawn(|world| {
            let lease = world.locks.acquire(KEY, 2, LONG).wait().expect("its turn");
            if toss() {
                let _ = lease.detach();
            }
        });
        let releaser = thread::spawn(move || drop(lease));
        world.commit(&log);
        join(releaser);
        world.commit(&log);
        join(waiter);
        world.commit(&log);
        assert_eq!(world.shipped(&log), world.held());
    });
}

/// Has found: a cut reads the deadline before the session's book.
#[test]
fn shuttle_a_heartbeat_is_in_a_cut_or_noted_for_the_next() {
    check(|| {
        let (world, log) = journaled();
        let session = world.session(9 * TICK);
        let _ = session.try_acquire(KEY).expect("free").detach();
        world.clock.advance(TICK);
        let keeper = thread::spawn(move || session.keep_alive().map(|_| session));
        world.commit(&log);
        let _session = join(keeper).expect("live");
        world.commit(&log);
        assert_eq!(world.shipped(&log), world.held());
    });
}

/// A wait that succeeds has its lock in the image, also if the shard closes during a cut. No wait
/// is left behind.
///
/// Has found: the journal learns of the close after the leases have ended (in 20,000 runs).
#[test]
fn shuttle_a_durable_lock_outlives_the_close_of_its_shard() {
    check(|| {
        let (world, log) = journaled();
        let cutter = {
            let log = Arc::clone(&log);
            world.spawn(move |world| (0..2).for_each(|_| world.commit(&log)))
        };
        let holder = world.spawn(|world| {
            let lease = world.locks.try_acquire(KEY, 1, LONG).ok()?;
            let durable = lease.durable();
            Some((durable, lease.detach()))
        });
        assert_eq!(world.shards().close(&[Span::from(0)]), Ok(()));
        join(cutter);
        if let Some((durable, token)) = join(holder)
            && let Ok(until) = durable.now().expect("the close has answered it")
        {
            assert_eq!(world.shipped(&log), [(token.to_token(), until)]);
        }
    });
}

/// Each intermediate image has exactly one lock of the range: the shared one, or the one that has
/// replaced it.
///
/// Has found: its notes are taken before the space is locked.
#[test]
fn shuttle_no_cut_falls_between_a_range_and_its_upgrade() {
    check(|| {
        let (world, log) = journaled();
        let lock = |world: &World, step, mode| {
            let remote = world.remote(1).at_step(step);
            remote.try_lock_range(1..9, mode).expect("free");
        };
        lock(&world, 1, Mode::Shared);
        world.commit(&log);
        let upgrader = world.spawn(move |world| {
            lock(world, 2, Mode::Shared);
            lock(world, 3, Mode::Exclusive);
        });
        let journals = world.shards().journals();
        for _ in 0..3 {
            if let Some(delta) = journals.cut(&log) {
                assert_eq!(journals.apply(&log, delta, Nanos::ZERO), Ok(()));
            }
            assert_eq!(world.image(&log).ranges.len(), 1);
        }
        join(upgrader);
    });
}

/// A leader may crash after any delta. An abort on the next one finds only the locks that the image
/// lists for the transaction.
///
/// Has found: the cut does not let a record take a hand-over.
#[test]
fn shuttle_no_delta_has_a_recorded_lock_without_its_transaction() {
    check(|| {
        let (world, log) = journaled();
        let rival = toss().then(|| world.lease(KEY, LONG));
        let asker = world.spawn(|world| {
            let lock = world.remote(7).lock(KEY, Mode::Exclusive);
            shuttle::future::block_on(lock).expect("its turn");
        });
        let releaser = thread::spawn(move || drop(rival));
        world.cut_and_check_listings(&log, 7);
        join(releaser);
        join(asker);
    });
}

impl World {
    /// Applies a few deltas. After each, the image lists all leases of that owner, and no others.
    pub(super) fn cut_and_check_listings(&self, log: &Arc<JournalCore>, owner: u64) {
        let journals = self.shards().journals();
        for delta in (0..4).filter_map(|_| journals.cut(log)) {
            assert_eq!(journals.apply(log, delta, Nanos::ZERO), Ok(()));
            let image = self.image(log);
            let rows = image.rows.iter();
            let leases = rows.flat_map(|(key, row)| row.to_full(*key).leases);
            let listed = image.holders.iter().flat_map(|holder| &holder.listed);
            assert_eq!(
                leases.filter(|lease| lease.owner == OwnerId(owner)).count(),
                listed.count()
            );
        }
    }

    /// Gives the key to the record of a transaction.
    fn recorded_lock(&self) -> FencingToken {
        self.remote(7).try_lock(KEY, Mode::Shared).expect("free").1
    }
}

/// On the next leader, an abort of either transaction would release the lock.
#[test]
fn shuttle_no_delta_lists_a_resumed_lock_twice() {
    check(|| {
        let (world, log) = journaled();
        let token = world.recorded_lock();
        let resumer = world.spawn(move |world| {
            let mut guard = world.locks.transaction(7, LONG).into_owned();
            guard.resume([(KEY, token)]).expect("live");
            guard
        });
        let listings = || -> usize {
            let holders = world.image(&log).holders;
            holders.iter().map(|holder| holder.listed.len()).sum()
        };
        let journals = world.shards().journals();
        while let Some(delta) = journals.cut(&log) {
            assert_eq!(journals.apply(&log, delta, Nanos::ZERO), Ok(()));
            assert!(listings() <= 1, "I1");
        }
        let _guard = join(resumer);
        world.commit(&log);
        assert_eq!(listings(), 1);
    });
}

/// The resumption has not committed, so the takeover gives the lock back to its record.
///
/// Has found: the import does not wait for the calls under way; the guard's end is no call; an
/// `unlock` that fails hides the lock from the import.
#[test]
fn shuttle_a_guard_changes_no_lock_that_a_takeover_gives_back() {
    check(|| {
        let (world, log) = journaled();
        let token = world.recorded_lock();
        world.commit(&log);
        let mut guard = world.locks.transaction(7, LONG).into_owned();
        guard.resume([(KEY, token)]).expect("live");
        assert_eq!(world.shards().journals().resign(&log), Ok(()));
        let user = thread::spawn(move || match (toss(), toss()) {
            (false, false) => drop(guard),
            (false, true) => assert!(guard.handle().abort()),
            (true, false) => assert!(guard.unlock(KEY).is_err()),
            (true, true) => assert!(guard.try_lock(KEY, Mode::Exclusive).is_err()),
        });
        assert_eq!(world.shards().lead(&log, &Span::from(0), Epoch(2)), Ok(()));
        join(user);
        let tokens: Vec<_> = world.held().iter().map(|(token, _)| *token).collect();
        assert_eq!(tokens, [token.to_token()], "I1");
    });
}
