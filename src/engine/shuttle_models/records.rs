//! Calls by id against exports, splits, cuts and takeovers (`node/holder_records.rs`).

use std::slice::from_ref;

use super::journals::journaled;
use super::*;
use crate::TransactionError::{Moved, Moving};
use crate::types::{Epoch, FencingToken};

/// A node with these shards of two slots, and a key of each slot.
fn with_two_slots(spans: &[Span]) -> (Arc<World>, [u64; 2]) {
    let routing = Routing::Hashed { slots: 2 };
    let world = World::closed(Routes::new(routing, 20, None), false);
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
fn with_divided_range() -> ([Arc<World>; 2], [Span; 2], (Key, FencingToken)) {
    let middle = 50_u64.to_be_bytes();
    let spans = [Span::keys("", middle), Span::keys(middle, "")];
    let [a, b] = [(); 2].map(|()| World::closed(Routes::new(Routing::Ranges, 20, None), false));
    for span in &spans {
        assert_eq!(a.shards().open(span, Epoch(1)), Ok(()));
    }
    let space = a.locks.space("index");
    let token = a.by_id(1).try_lock_range(&space, 10..90, Mode::Exclusive);
    let lock = (space.key(10..90), token.expect("free"));
    ([a, b], spans, lock)
}

/// The export has the lock or its end. So the retry of the commit succeeds on the next node, and a
/// commit that has succeeded leaves no lock there.
///
/// Has found: the fast path ends a record that was exported since its check.
#[test]
fn shuttle_a_commit_is_in_an_export_or_says_that_the_lock_has_left() {
    check(|| {
        let spans = [Span::from(0), Span::from(1)];
        let (a, keys) = with_two_slots(&spans);
        let (b, _) = with_two_slots(&[]);
        let lock = |key| {
            (
                key,
                a.by_id(1).try_lock(key, Mode::Exclusive).expect("free"),
            )
        };
        let locks = keys.map(lock);
        let coordinator = a.spawn(move |a| a.by_id(1).commit(locks).now());

        let moved = either(0, 1);
        assert_eq!(a.shards().freeze(&spans[moved..=moved]), Ok(()));
        let export = a.shards().export(&spans[moved], Epoch(2)).expect("frozen");
        assert_eq!(b.shards().import(&export), Ok(()));
        assert_eq!(a.shards().close(&spans[moved..=moved]), Ok(()));

        match join(coordinator) {
            Some(Ok(())) => assert!(a.locks.is_empty() && b.locks.is_empty()),
            other => assert_matches!(other, Some(Err(Moved { .. } | Moving { .. }))),
        }
        for (at, span) in spans.iter().enumerate() {
            let node = if at == moved { &b } else { &a };
            let retry = node.by_id(1).within(span).commit([locks[at]]);
            assert_eq!(retry.now(), Some(Ok(())));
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
        let coordinator = a.spawn(move |a| a.by_id(1).commit([lock]).now());

        let moved = either(0, 1);
        assert_eq!(a.shards().freeze(&spans[moved..=moved]), Ok(()));
        let export = a.shards().export(&spans[moved], Epoch(2)).expect("frozen");
        assert_eq!(a.shards().close(&spans[moved..=moved]), Ok(()));
        assert_eq!(b.shards().import(&export), Ok(()));

        assert_matches!(
            join(coordinator),
            Some(Ok(()) | Err(Moved { .. } | Moving { .. }))
        );
        for (at, span) in spans.iter().enumerate() {
            let node = if at == moved { &b } else { &a };
            let retry = node.by_id(1).within(span).commit([lock]);
            assert_eq!(retry.now(), Some(Ok(())));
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
        let coordinator = a.spawn(move |a| drop(a.by_id(1).within(&first).commit([lock])));
        let returned = match &back {
            Some(back) => a.shards().import(back),
            None => a.shards().thaw(&right, Epoch(3)),
        };
        assert_eq!(returned, Ok(()));
        join(coordinator);

        let onwards = export(&a, 4);
        close(&a);
        assert_eq!(b.shards().import(&onwards), Ok(()));
        for (node, span) in [(&a, &left), (&b, &right)] {
            let retry = node.by_id(1).within(span).commit([lock]);
            assert_eq!(retry.now(), Some(Ok(())));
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
        let halves = [Span::from(0), Span::from(1)];
        let whole = Span::from(0..2);
        let (world, keys) = with_two_slots(&halves);
        let part = world.by_id(1).at_step(1);
        let locks = keys.map(|key| (key, part.try_lock(key, Mode::Exclusive).expect("free")));
        // After a rollback, no call takes a fast path.
        assert_eq!(part.rollback(2..3).now(), Some(Ok(())));
        let is_revoked = toss() && world.locks.revoke(keys[1]).is_ok();
        let first = world.spawn(move |world| {
            drop(world.by_id(1).within(&Span::from(0)).commit([locks[0]]));
        });
        let merged = world
            .shards()
            .reshape(halves.each_ref(), [&whole], &whole, Epoch(2));
        assert_eq!(merged, Ok(()));
        join(first);

        // Only its record knows of the revoked lock.
        let named = (!is_revoked).then_some(locks[1]);
        let second = world.by_id(1).within(&halves[1]).commit(named).now();
        assert_eq!(second.expect("here").is_err(), is_revoked, "I1");
        assert!(world.locks.is_empty());
    });
}

/// Has found: a call does not follow a book to those that have replaced it.
#[test]
fn shuttle_an_end_finds_its_locks_through_a_split_and_a_merge() {
    check(|| {
        let whole = Span::from(0..2);
        let (world, keys) = with_two_slots(std::slice::from_ref(&whole));
        let coordinator = world.spawn(move |world| {
            let part = world.by_id(1);
            let locks = keys.map(|key| (key, part.try_lock(key, Mode::Exclusive).expect("free")));
            assert_eq!(part.keep_alive().now(), Some(Ok(())));
            let end = if toss() {
                part.commit(locks)
            } else {
                part.abort()
            };
            assert_eq!(end.now(), Some(Ok(())));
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
        join(coordinator);
        assert!(world.locks.is_empty());
        assert!(world.by_id(1).try_lock(keys[0], Mode::Exclusive).is_err());
    });
}

/// The cut reads the key for the note of a rival, and finds the lock by id there.
///
/// Has found: a release takes back the note of its grant during a cut.
#[test]
fn shuttle_no_image_keeps_a_lock_by_id_without_its_record() {
    check(|| {
        let (world, log) = journaled();
        let rival = world.lease(KEY, LONG);
        world.commit(&log);
        drop(rival);
        let token = world.by_id(7).try_lock(KEY, Mode::Exclusive).expect("free");
        let coordinator = world.spawn(move |world| {
            let end = if toss() {
                world.by_id(7).commit([(KEY, token)])
            } else {
                world.by_id(7).abort()
            };
            assert_eq!(end.now(), Some(Ok(())));
        });
        world.cut_and_check_listings(&log, 7);
        join(coordinator);
        world.commit(&log);
        assert_eq!(world.shipped(&log), []);
    });
}

/// The node loses the lead and regains it, between a commit and its wait.
///
/// Has found: the wait does not check that its shard is still the same; the close fails the waits
/// before it has closed the records.
#[test]
fn shuttle_no_takeover_undoes_a_durable_commit() {
    check(|| {
        let (world, log) = journaled();
        let token = world.by_id(7).try_lock(KEY, Mode::Exclusive).expect("free");
        world.commit(&log);
        let coordinator = world.spawn(move |world| world.by_id(7).commit([(KEY, token)]).durable());
        assert_eq!(world.shards().journals().resign(&log), Ok(()));
        assert_eq!(world.shards().lead(&log, &Span::from(0), Epoch(2)), Ok(()));
        let commit = join(coordinator);
        world.commit(&log);
        if commit.now().expect("all is applied").is_ok() {
            assert_eq!((world.held(), world.shipped(&log)), (vec![], vec![]));
        }
    });
}

/// The book has a copy of its gate from before the freeze.
///
/// Has found: a grant trusts that copy without its generation.
#[test]
fn shuttle_a_lock_by_id_is_refused_by_a_freeze_or_exported() {
    check(|| {
        let spans = [Span::from(0..2)];
        let (a, keys) = with_two_slots(&spans);
        let (b, _) = with_two_slots(&[]);
        let coordinator =
            a.spawn(move |a| keys.map(|key| a.by_id(1).try_lock(key, Mode::Exclusive)));
        assert_eq!(a.shards().freeze(&spans), Ok(()));
        let export = a.shards().export(&spans[0], Epoch(2)).expect("frozen");
        assert_eq!(b.shards().import(&export), Ok(()));
        let granted = join(coordinator).iter().flatten().count();
        assert_eq!(b.locks.len(), granted, "I1");
    });
}
