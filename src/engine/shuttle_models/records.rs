//! A coordinator's calls against exports, splits and cuts (`node/holder_records.rs`).

use std::slice::from_ref;

use super::journals::journaled;
use super::*;
use crate::TransactionError::{Aborted, Moved};
use crate::node::holder_records::remote::RemoteLock;
use crate::types::Epoch;

impl World {
    /// An exclusive lock of transaction 1, on a free key.
    fn remote_lock(&self, key: u64) -> RemoteLock {
        self.remote(1).try_lock(key, Mode::Exclusive).expect("free")
    }
}

/// The spans of two slots.
fn slots() -> [Span; 2] {
    [Span::from(0), Span::from(1)]
}

/// A node with these shards of two slots, and a key of each slot.
fn with_two_slots(spans: &[Span]) -> (Arc<World>, [u64; 2]) {
    let routing = Routing::Hashed { slots: 2 };
    let world = World::closed(NodeRoutes::new(routing, 20, None), false);
    for span in spans {
        assert_eq!(world.shards().open(span, Epoch(1)), Ok(()));
    }
    let key_in = |slot| {
        let is_there = |key: &u64| routing.slot(Key::from_raw((*key).into())) == slot;
        (0..).find(is_there).expect("one of many")
    };
    (world, [key_in(0), key_in(1)])
}

/// Two nodes. The first has two shards, and transaction 1 has a range that lies in both.
fn with_divided_range() -> ([Arc<World>; 2], [Span; 2], RemoteLock) {
    let middle = 50_u64.to_be_bytes();
    let spans = [Span::keys("", middle), Span::keys(middle, "")];
    let [a, b] = [(); 2].map(|()| World::closed(NodeRoutes::new(Routing::Ranges, 20, None), false));
    for span in &spans {
        assert_eq!(a.shards().open(span, Epoch(1)), Ok(()));
    }
    let lock = a.remote(1).try_lock_range(10..90, Mode::Exclusive);
    ([a, b], spans, lock.expect("free"))
}

/// The export has the lock or its end. So the retry of the commit succeeds on the next node, and a
/// commit that has succeeded leaves no lock there.
#[test]
fn shuttle_a_commit_is_in_an_export_or_says_that_the_lock_has_left() {
    check(|| {
        let spans = slots();
        let (a, keys) = with_two_slots(&spans);
        let (b, _) = with_two_slots(&[]);
        let locks = keys.map(|key| a.remote_lock(key));
        let coordinator = a.spawn(move |a| {
            let [left, right] = slots();
            a.remote(1).commit(&[(&left, locks[0]), (&right, locks[1])])
        });
        let moved = either(0, 1);
        a.move_shard(&spans[moved], &b, 2);

        match join(coordinator) {
            Ok(()) => assert!(a.locks.is_empty() && b.locks.is_empty()),
            other => assert_matches!(other, Err(Moved { .. })),
        }
        for (at, span) in spans.iter().enumerate() {
            let node = if at == moved { &b } else { &a };
            assert_eq!(node.remote(1).commit(&[(span, locks[at])]), Ok(()));
        }
        assert!(a.locks.is_empty() && b.locks.is_empty());
    });
}

/// The range lies in two shards, of which one moves. No piece is lost, so each shard has to confirm
/// the retry of the commit.
///
/// Fails if the export does not keep out the calls with ranges, or if the commit releases a range
/// that it could not check.
#[test]
fn shuttle_the_commit_of_a_divided_range_finds_no_loss_in_a_move() {
    check(|| {
        let ([a, b], spans, lock) = with_divided_range();
        let [left, right] = spans.clone();
        let coordinator = a.spawn(move |a| a.remote(1).commit(&[(&left, lock), (&right, lock)]));

        let moved = either(0, 1);
        assert_eq!(a.shards().freeze(&spans[moved..=moved]), Ok(()));
        let export = a.shards().export(&spans[moved], Epoch(2)).expect("frozen");
        assert_eq!(a.shards().close(&spans[moved..=moved]), Ok(()));
        assert_eq!(b.shards().import(&export), Ok(()));

        assert_matches!(join(coordinator), Ok(()) | Err(Moved { .. }));
        for (at, span) in spans.iter().enumerate() {
            let node = if at == moved { &b } else { &a };
            assert_eq!(node.remote(1).commit(&[(span, lock)]), Ok(()));
        }
        assert!(a.locks.is_empty() && b.locks.is_empty());
    });
}

/// The commit for the first shard of a range meets the return of the second, which then moves on.
///
/// Fails if a thaw or an import opens its gate to a call with ranges before its book serves, or
/// if an import adds a piece during such a call.
#[test]
fn shuttle_the_commit_of_a_divided_range_finds_no_loss_in_a_shard_that_returns() {
    check(|| {
        let ([a, b], [left, right], lock) = with_divided_range();
        let export = |node: &World, epoch| {
            assert_eq!(node.shards().freeze(from_ref(&right)), Ok(()));
            node.shards().export(&right, Epoch(epoch)).expect("frozen")
        };
        let close = |node: &World| assert_eq!(node.shards().close(from_ref(&right)), Ok(()));
        let there = export(&a, 2);
        let back = toss().then(|| {
            close(&a);
            assert_eq!(b.shards().import(&there), Ok(()));
            let back = export(&b, 3);
            close(&b);
            back
        });
        let first = left.clone();
        let coordinator = a.spawn(move |a| a.remote(1).commit(&[(&first, lock)]));
        let returned = match &back {
            Some(back) => a.shards().import(back),
            None => a.shards().thaw(&right, Epoch(3)),
        };
        assert_eq!(returned, Ok(()));
        assert_matches!(join(coordinator), Ok(()) | Err(Moved { .. }));

        let onwards = export(&a, 4);
        close(&a);
        assert_eq!(b.shards().import(&onwards), Ok(()));
        for (node, span) in [(&a, &left), (&b, &right)] {
            assert_eq!(node.remote(1).commit(&[(span, lock)]), Ok(()));
        }
        assert!(a.locks.is_empty() && b.locks.is_empty());
    });
}

/// The commit for one shard meets the merge with the other. That one's lock may be revoked, and its
/// own commit has to say whether it was.
///
/// Fails if a commit ends the locks that a merge has brought since its check.
#[test]
fn shuttle_a_merge_during_a_commit_neither_hides_nor_makes_a_loss() {
    check(|| {
        let halves = slots();
        let whole = Span::from(0..2);
        let (world, keys) = with_two_slots(&halves);
        let locks = keys.map(|key| world.remote_lock(key));
        let is_revoked = toss() && world.locks.revoke(keys[1]).is_ok();
        let first = world.spawn(move |world| world.remote(1).commit(&[(&Span::from(0), locks[0])]));
        let merged = world
            .shards()
            .reshape(halves.each_ref(), [&whole], &whole, Epoch(2));
        assert_eq!(merged, Ok(()));
        let _answer = join(first);

        let second = world.remote(1).commit(&[(&halves[1], locks[1])]);
        assert_eq!(second.is_err(), is_revoked, "I1");
        assert!(world.locks.is_empty());
    });
}

/// Has found: a call does not follow a book to those that have replaced it.
#[test]
fn shuttle_an_end_finds_its_locks_through_a_split_and_a_merge() {
    check(|| {
        let whole = Span::from(0..2);
        let (world, keys) = with_two_slots(from_ref(&whole));
        let commits = toss();
        let end = move |world: &World, locks: [RemoteLock; 2]| {
            let [left, right] = slots();
            let locks = [(&left, locks[0]), (&right, locks[1])];
            if commits {
                world.remote(1).commit(&locks)
            } else {
                world.remote(1).abort(&locks)
            }
        };
        let coordinator = world.spawn(move |world| {
            let locks = keys.map(|key| world.remote_lock(key));
            (locks, end(world, locks))
        });
        let halves = [&Span::from(0), &Span::from(1)];
        assert_eq!(
            world.shards().reshape([&whole], halves, &whole, Epoch(2)),
            Ok(())
        );
        assert_eq!(
            world.shards().reshape(halves, [&whole], &whole, Epoch(3)),
            Ok(())
        );
        let (locks, answer) = join(coordinator);
        if answer.is_err() {
            assert_matches!(answer, Err(Moved { .. }));
            assert_eq!(end(&world, locks), Ok(()));
        }
        assert!(world.locks.is_empty());
        assert!(world.remote(1).try_lock(keys[0], Mode::Exclusive).is_err());
    });
}

/// The cut reads the key for the note of a rival, and finds the recorded lock there.
///
/// Has found: a release takes back the note of its grant during a cut.
#[test]
fn shuttle_no_image_keeps_a_lock_without_its_record() {
    check(|| {
        let (world, log) = journaled();
        let rival = world.lease(KEY, LONG);
        world.commit(&log);
        drop(rival);
        let lock = world.remote(7).try_lock(KEY, Mode::Exclusive);
        let lock = lock.expect("free");
        let coordinator = world.spawn(move |world| {
            let locks = [(&Span::from(0), lock)];
            let end = if toss() {
                world.remote(7).commit(&locks)
            } else {
                world.remote(7).abort(&locks)
            };
            assert_eq!(end, Ok(()));
        });
        world.cut_and_check_listings(&log, 7);
        join(coordinator);
        world.commit(&log);
        assert_eq!(world.shipped(&log), []);
    });
}

/// The book has a copy of its gate from before the freeze.
///
/// Has found: a grant trusts that copy without its generation.
#[test]
fn shuttle_a_recorded_lock_is_refused_by_a_freeze_or_exported() {
    check(|| {
        let spans = [Span::from(0..2)];
        let (a, keys) = with_two_slots(&spans);
        let (b, _) = with_two_slots(&[]);
        let coordinator =
            a.spawn(move |a| keys.map(|key| a.remote(1).try_lock(key, Mode::Exclusive)));
        assert_eq!(a.shards().freeze(&spans), Ok(()));
        let export = a.shards().export(&spans[0], Epoch(2)).expect("frozen");
        assert_eq!(b.shards().import(&export), Ok(()));
        let granted = join(coordinator).iter().flatten().count();
        assert_eq!(b.locks.len(), granted, "I1");
    });
}

/// A late request against the end of its transaction or of its step, with a move beside both.
#[test]
fn shuttle_a_late_request_does_not_outlive_an_abort_or_a_rollback() {
    check(|| {
        let (a, b, aborts) = (World::node(), World::without_shards(), toss());
        let give_up = move |world: &World| {
            // The coordinator has got no token, and these calls need none.
            let locks = [(&Span::from(0), (world.locks.key(KEY), FencingToken::MIN))];
            if aborts {
                world.remote(1).abort(&locks)
            } else {
                world.remote(1).roll_back(1..2, &locks)
            }
        };
        let late = a.spawn(|a| a.remote(1).try_lock(KEY, Mode::Exclusive));
        let coordinator = a.spawn(give_up);
        if toss() {
            a.move_shard(&Span::from(0), &b, 2);
        }
        let _answer = join(late);
        if join(coordinator).is_err() {
            assert_eq!(give_up(&b), Ok(()));
        }
        assert!(a.locks.is_empty() && b.locks.is_empty());
    });
}

/// An export has an upgraded lock together with its transaction, under the old token or the new
/// one.
#[test]
fn shuttle_an_upgrade_moves_with_its_record() {
    check(|| {
        let (a, b, span) = (World::node(), World::without_shards(), Span::from(0));
        let shared = a.remote(1).try_lock(KEY, Mode::Shared).expect("free");
        let upgrade = a.spawn(|a| a.remote(1).at_step(2).try_lock(KEY, Mode::Exclusive));
        a.move_shard(&span, &b, 2);
        let _answer = join(upgrade);
        assert_eq!(b.remote(1).roll_back(1..3, &[(&span, shared)]), Ok(()));
        assert!(b.locks.is_empty());
    });
}

/// The shard comes back without the lock, and with the abort that has released it.
///
/// Has found: the import does not wait for the calls under way.
#[test]
fn shuttle_an_abort_that_is_imported_is_no_loss() {
    check(|| {
        let (a, b, span) = (World::node(), World::without_shards(), Span::from(0));
        let lock = a.remote_lock(KEY);
        a.move_shard(&span, &b, 2);
        assert_eq!(b.remote(1).abort(&[(&span, lock)]), Ok(()));
        let heartbeat = a.spawn(move |a| a.remote(1).keep_alive(&[(&Span::from(0), lock)]));
        b.move_shard(&span, &a, 3);
        assert_matches!(join(heartbeat), Err(Moved { .. } | Aborted { .. }));
    });
}

/// The export has a grant with its record, whether its task has seen it or not.
#[test]
fn shuttle_a_grant_moves_with_its_record_or_not_at_all() {
    check(|| {
        let (a, b) = (World::node(), World::without_shards());
        let earlier = toss().then(|| a.hold(LONG).0);
        let mut lock = Box::pin(a.remote(1).lock(KEY, Mode::Exclusive));
        if earlier.is_some() {
            assert!(poll(&mut lock).is_none());
        }
        drop(earlier);
        let next = Arc::clone(&b);
        let mover = a.spawn(move |a| a.move_shard(&Span::from(0), &next, 2));
        let first = poll(&mut lock);
        join(mover);
        let again = b.remote(1).try_lock(KEY, Mode::Exclusive);
        let again = again.expect("it is free, or its own");
        assert!(!matches!(first, Some(Ok(held)) if held != again));
    });
}

/// Fails if the gate opens before the part of the session is closed.
#[test]
fn shuttle_a_closed_session_is_not_opened_anew_during_its_import() {
    check(|| {
        let (a, b, id) = (World::node(), World::without_shards(), HolderId::new(1, 1));
        let part = move |world: &World| {
            let deadline = world.engine.time.current_tick() + 100;
            let part = world.engine.sessions().part_of(id, LONG, deadline);
            part.expect("a slot")
        };
        let core = part(&a);
        a.engine.sessions().record_in(&core, &Span::from(0));
        assert!(a.engine.sessions().close(&core));
        let late = b.spawn(move |b| {
            let is_served = b.locks.try_acquire(OTHER, 2, LONG).is_ok();
            assert!(part(b).is_closed_for_good() || !is_served);
        });
        a.move_shard(&Span::from(0), &b, 2);
        join(late);
    });
}
