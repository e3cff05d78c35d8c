//! Rules `freeze`, `copy` and `one-resize`: freeze, copy and publish, in growth and in shrinking.

use super::*;
use crate::types::Tick;

/// Grows the table. Two helpers move it while a third thread, the client, does its work.
fn during_a_move<R>(
    [mut a, b, c]: [Worker; 3],
    client: impl FnOnce(&mut Worker) -> R,
) -> (R, [Worker; 3]) {
    start_resize(&a.table, 2);
    let [first, second] = [b, c].map(|helper| spawn(helper, Worker::help));
    let result = client(&mut a);
    let ((), b) = first.join().unwrap();
    let ((), c) = second.join().unwrap();
    (result, [a, b, c])
}

/// Takes a lease in each half of the hashes, and starts a move to an array of `buckets`.
fn move_a_lease_in_each_half(worker: &mut Worker, buckets: usize) -> [Lease; 2] {
    let keys = [0, 1].map(|index| keys_of(&worker.table, index));
    let leases = keys.map(|[key]| worker.lease(key, Tick(10)));
    start_resize(&worker.table, buckets);
    leases
}

/// Two threads move a table of `buckets` to two buckets, each by using a key in the new array.
fn moved_by_use(preemptions: usize, buckets: usize) {
    on_each_path(preemptions, move |path| {
        let [mut a, mut b] = workers(&table(buckets), path, [1, 1]);
        let [left, right] = move_a_lease_in_each_half(&mut a, 2);
        a.local.see(a.table.newest());
        b.local.see(b.table.newest());
        let other = spawn(b, move |b| b.validate(&left));
        assert_eq!(a.validate(&right), Ok(Tick(10)));
        let (found, mut b) = other.join().unwrap();
        assert_eq!(found, Ok(Tick(10)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// Freeze, copy and publish by two helpers against a renewal by the old handle: the lease is found
/// once, with the renewed deadline (I5).
///
/// Fails if states are not frozen before they are copied, or if the loser of a publication frees
/// the old chain.
#[test]
fn a_renewal_survives_a_move_by_two_helpers() {
    model(2, [1; 3], |[mut a, b, c]| {
        let held = a.lease(1, Tick(10));
        let (renewed, [mut a, mut b, mut c]) =
            during_a_move([a, b, c], |a| a.renew(&held, Tick(30)).expect("held"));
        assert_eq!(renewed.deadline, Tick(30));
        assert_eq!(a.validate(&held), Ok(Tick(30)));
        assert_eq!(a.release(&renewed), Ok(()));
        assert_eq!(settle(&mut [&mut a, &mut b, &mut c]), totals(0, 0, 0));
    });
}

/// The same against a release by the old handle.
///
/// Fails if a release takes a frozen state for an ended lease, or if a `DONE` bucket is taken for
/// an empty one.
#[test]
fn a_release_survives_a_move_by_two_helpers() {
    model(2, [1; 3], |[mut a, b, c]| {
        let held = a.lease(1, Tick(10));
        let (released, [mut a, mut b, mut c]) = during_a_move([a, b, c], |a| a.release(&held));
        assert_eq!(released, Ok(()));
        assert_eq!(a.validate(&held), Err(LeaseMiss::Expired));
        assert_eq!(settle(&mut [&mut a, &mut b, &mut c]), totals(0, 0, 0));
    });
}

/// The same against a grant of the held key and of a free one (I1, I2).
///
/// Fails if the bucket's word is not frozen before its chain is copied, or if the loser of a
/// publication frees the old chain.
#[test]
fn a_grant_survives_a_move_by_two_helpers() {
    model(2, [1; 3], |[mut a, b, c]| {
        let [held, free] = keys_of(&a.table, 0);
        let held = a.lease(held, Tick(10));
        let (granted, [mut a, mut b, mut c]) = during_a_move([a, b, c], |a| {
            let refused = a.grant(held.raw, Tick(20));
            assert!(matches!(refused, Err(GrantRefusal::Held(found)) if found.token == held.token));
            a.lease(free, Tick(20))
        });
        assert!(granted.token > held.token);
        assert_eq!(b.validate(&held), Ok(Tick(10)));
        assert_eq!(b.validate(&granted), Ok(Tick(20)));
        assert_eq!(settle(&mut [&mut a, &mut b, &mut c]), totals(2, 0, 0));
    });
}

/// Growth with a lease for each child, moved by the two threads that use them.
///
/// Fails if a parent is `DONE` before all its children are published.
#[test]
fn both_children_of_a_bucket_get_their_leases() {
    model(4, [1, 1], |[mut a, b]| {
        let [left, right] = move_a_lease_in_each_half(&mut a, 2);
        let other = spawn(b, move |b| b.renew(&left, Tick(20)).expect("held").deadline);
        assert_eq!(a.renew(&right, Tick(20)).expect("held").deadline, Tick(20));
        let (renewed, mut b) = other.join().unwrap();
        assert_eq!(renewed, Tick(20));
        // Through the new array, which moves what has not moved.
        a.local.see(a.table.newest());
        b.local.see(a.table.newest());
        assert_eq!(a.validate(&left), Ok(Tick(20)));
        assert_eq!(b.validate(&right), Ok(Tick(20)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// Two threads move one bucket by using its keys in the new array.
///
/// Fails if a parent is `DONE` before all its children are published, or if several threads free
/// its chain.
#[test]
fn two_movers_of_one_group_agree() {
    moved_by_use(4, 1);
}

/// A helper that stalls in a chain which has moved: the cell's next life is not frozen by it.
///
/// Fails if a state is frozen without a reload of the bucket between load and CAS.
#[test]
fn a_stale_helper_does_not_freeze_the_next_life() {
    model(2, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        start_resize(&a.table, 2);
        let other = spawn(b, Worker::help);
        a.help();
        let next = a.lease(2, Tick(20));
        let ((), mut b) = other.join().unwrap();
        assert_eq!(a.validate(&held), Ok(Tick(10)));
        assert_eq!(a.validate(&next), Ok(Tick(20)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// Shrinking, against a grant of the held key and of another one (I1, I2): tokens rise past those
/// of both parents.
///
/// Fails if the child's version comes from one parent only, or if only one parent is frozen.
#[test]
fn a_grant_survives_a_shrinking_move() {
    for order in [[0, 1], [1, 0]] {
        on_each_path(3, move |path| {
            let [mut a, b] = workers(&table(2), path, [1, 1]);
            let [[busy, free], [quiet, _]] = order.map(|index| keys_of(&a.table, index));
            let quiet = a.lease(quiet, Tick(10));
            for _ in 0..3 {
                let lease = a.lease(busy, Tick(10));
                a.release(&lease).expect("held");
            }
            let busy = a.lease(busy, Tick(10));
            start_resize(&a.table, 1);
            let other = spawn(b, Worker::help);
            let refused = a.grant(busy.raw, Tick(20));
            assert!(matches!(refused, Err(GrantRefusal::Held(found)) if found.token == busy.token));
            let granted = a.lease(free, Tick(20));
            let ((), mut b) = other.join().unwrap();
            assert!(granted.token > busy.token);
            assert_eq!(b.validate(&busy), Ok(Tick(10)));
            assert_eq!(b.validate(&quiet), Ok(Tick(10)));
            assert_eq!(b.validate(&granted), Ok(Tick(20)));
            assert_eq!(b.release(&busy), Ok(()));
            assert!(b.lease(busy.raw, Tick(20)).token > granted.token);
            assert_eq!(settle(&mut [&mut a, &mut b]), totals(3, 0, 0));
        });
    }
}

/// Shrinking against a release in one parent and one in the other.
///
/// Fails if states are not frozen before they are copied, or if only one parent is frozen.
#[test]
fn releases_survive_a_shrinking_move() {
    on_each_path(3, |path| {
        let [mut a, b] = workers(&table(2), path, [1, 1]);
        let [left, right] = move_a_lease_in_each_half(&mut a, 1);
        let other = spawn(b, Worker::help);
        assert_eq!(a.release(&left), Ok(()));
        assert_eq!(a.release(&right), Ok(()));
        let ((), mut b) = other.join().unwrap();
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(0, 0, 0));
    });
}

/// Two movers, one of which turns the wheel: a lease that is over when it is moved is reported
/// once, wherever it is found, and every copy is announced to the wheel.
///
/// Fails if killed cells are copied, if an old chain is freed without reporting its killed cells,
/// or if states are not frozen.
#[test]
fn an_expiry_survives_a_move() {
    model(2, [10, 9], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let stays = a.lease(2, Tick(20));
        start_resize(&a.table, 2);
        let other = spawn(b, Worker::help);
        a.visit(&held);
        a.help();
        let ((), mut b) = other.join().unwrap();
        // The copies that were registered meanwhile.
        let moved = [&mut a, &mut b].map(|worker| std::mem::take(&mut worker.local.moved));
        for copy in moved.into_iter().flatten() {
            a.table.visit(&mut a.local, copy.cell);
        }
        assert_eq!(a.validate(&stays), Ok(Tick(20)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 1, 0));
    });
}

/// Two groups moved by two threads, one each, to an array of the same size: the parent is forgotten
/// once both have moved, and not before.
///
/// Fails if a group's move clears the parent before the last one has moved.
#[test]
fn the_parent_is_kept_until_every_group_has_moved() {
    moved_by_use(3, 2);
}

/// Release of a first cell against growth, with another lease behind it, which stays.
///
/// Fails if a release by the word of the grant unlinks what is behind its cell.
#[test]
fn the_lease_behind_a_release_survives_a_move() {
    model(3, [1, 1], |[mut a, b]| {
        let behind = a.lease(1, Tick(10));
        let held = a.lease(2, Tick(10));
        start_resize(&a.table, 2);
        let other = spawn(b, move |b| {
            b.help();
            b.validate(&behind)
        });
        assert_eq!(a.release(&held), Ok(()));
        let (found, mut b) = other.join().unwrap();
        assert_eq!(found, Ok(Tick(10)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}
