//! Rules `handle-release`, `renew`, `kill`, `finish-kill` and `skipped-cells`: how a lease ends,
//! and how its end is reported.

use super::*;
use crate::table::cell::{KILLED_EXPIRED, KILLED_REVOKED};
use crate::types::Tick;

/// A renewal against a grant that expires the lease. By the clock of the renewal the lease is still
/// live; by that of the grant it is over. If the renewal succeeds, the grant is refused (I4, I5).
///
/// Fails if the grant unlinks without killing the state first, or if a renewal stores the state
/// instead of changing exactly the one that it read.
#[test]
fn a_renewal_and_a_grant_of_the_key_never_both_succeed() {
    model(5, [9, 10], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, |b| b.grant(1, Tick(20)));
        let renewed = a.renew(&held, Tick(30));
        let (stolen, mut b) = other.join().unwrap();
        assert_ne!(renewed.is_ok(), stolen.is_ok(), "{renewed:?} {stolen:?}");
        let stolen = u64::from(stolen.is_ok());
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, stolen, 0));
    });
}

/// A release by token against the lease's guard, which lives on. Once the key has been granted
/// again, the guard can't renew its lease (I1, I5).
///
/// Fails if a release by token unlinks the cell without killing the state first.
#[test]
fn a_guard_renews_nothing_once_its_lease_was_released_by_token_and_granted_again() {
    explore(5, "ByKey", || {
        let table = table(1);
        let mut a = Worker::new(&table, Path::ByKey, 0);
        let mut guard = Worker::new(&table, Path::Fast, 0);
        let held = guard.lease(1, Tick(10));
        let other = spawn(guard, move |guard| {
            let granted = guard.grant(1, Tick(20)).is_ok();
            assert!(
                !(granted && guard.renew(&held, Tick(30)).is_ok()),
                "two holders"
            );
            granted
        });
        assert_eq!(a.release(&held), Ok(()));
        let (granted, mut guard) = other.join().unwrap();
        let ended = settle(&mut [&mut a, &mut guard]);
        assert_eq!(ended, totals(granted.into(), 0, 0));
    });
}

/// A renewal into the next era against a grant of another key in the bucket, which may beat the
/// rebuild (rule `overflow`).
///
/// Fails if the renewal gives up after a rebuild that has not taken place.
#[test]
fn a_renewal_into_the_next_era_succeeds_beside_a_grant() {
    model(2, [0, 0], |[mut a, b]| {
        let era = 1 << Wide::ERA_SHIFT;
        let [own, neighbour] = keys_of(&a.table, 0);
        let held = a.lease(own, Tick(10));
        let held = a.renew(&held, Tick(2 * era - 1)).expect("within its era");
        let other = spawn(b, move |b| b.lease(neighbour, Tick(10)));
        let renewed = a
            .renew(&held, Tick(2 * era + 1))
            .map(|lease| lease.deadline);
        assert_eq!(renewed, Ok(Tick(2 * era + 1)));
        let (_, mut b) = other.join().unwrap();
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// Two renewals on clocks a tick apart: once one has found that the lease is over, no other
/// succeeds (I5).
///
/// Fails if "expired" is said without killing the lease.
#[test]
fn no_renewal_succeeds_after_another_found_the_lease_over() {
    model(5, [9, 10], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            b.renew(&held, Tick(20)).map(|lease| lease.deadline)
        });
        let early = a.renew(&held, Tick(30)).map(|lease| lease.deadline);
        let (late, mut b) = other.join().unwrap();
        assert_eq!(late.is_ok(), early.is_ok(), "{early:?} {late:?}");
        let over = u64::from(late.is_err());
        let left = 1 - i64::from(late.is_err());
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(left, over, 0));
    });
}

/// Release against expiry by the wheel: exactly one reports the end.
///
/// Fails if a killed cell that is first in its bucket is reported and not unlinked, or unlinked and
/// not reported, or if a release unlinks by a store.
#[test]
fn of_a_release_and_an_expiry_exactly_one_reports() {
    model(6, [9, 10], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            let visited = b.visit(&held);
            // Unlinked by the releaser, and not `DEAD` yet: the wheel comes back.
            let is_expected = matches!(visited, WheelVisit::Nothing | WheelVisit::At(Tick(11)));
            assert!(is_expected, "{visited:?}");
        });
        let released = a.release(&held);
        let ((), mut b) = other.join().unwrap();
        assert!(a.validate(&held).is_err());
        let ended = settle(&mut [&mut a, &mut b]);
        assert_eq!(ended.leases, 0);
        // The release may be the one that counts even if the wheel has killed the state.
        assert!(ended.expired <= 1);
        assert!(released.is_ok() || ended.expired == 1);
    });
}

/// The same, with a live lease behind the one that ends.
///
/// Fails if a release unlinks more than its own cell and the dead ones behind it: in the full
/// rules, or in `release_fast` without the check of `next`.
#[test]
fn the_lease_behind_a_release_and_an_expiry_stays() {
    model(4, [9, 10], |[mut a, b]| {
        let behind = a.lease(2, Tick(20));
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| b.visit(&held));
        let _ = a.release(&held);
        let (_, mut b) = other.join().unwrap();
        assert_eq!(b.validate(&behind), Ok(Tick(20)));
        assert_eq!(settle(&mut [&mut a, &mut b]).leases, 1);
    });
}

/// Release against a revocation: a holder that has seen that the lease is gone can't
/// release it (I4).
///
/// Fails if `release_fast` does not look at the state.
#[test]
fn no_release_succeeds_after_the_lease_was_seen_to_be_gone() {
    model(4, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            let gone = b.validate(&held).is_err();
            (gone, b.release(&held))
        });
        let revoked = a.revoke(1).is_ok();
        let ((gone, released), mut b) = other.join().unwrap();
        assert!(!gone || released == Err(LeaseMiss::Expired), "{released:?}");
        assert!(released.is_ok() || revoked);
        let totals = settle(&mut [&mut a, &mut b]);
        assert_eq!(totals.leases, 0);
        assert!(totals.revoked <= 1);
    });
}

/// Release of a first cell against a push on top of it: the released one is gone, the pushed one
/// stays (I6).
///
/// Fails if a release unlinks by a store, or frees a cell that it has only killed.
#[test]
fn a_release_races_a_push_on_top() {
    model(6, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, |b| b.lease(2, Tick(10)));
        assert_eq!(a.release(&held), Ok(()));
        let (pushed, mut b) = other.join().unwrap();
        assert_eq!(a.validate(&pushed), Ok(Tick(10)));
        assert_eq!(a.validate(&held), Err(LeaseMiss::Expired));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// Two releases of one grant, the guard's and an operator's by token: the lease ends,
/// and is reported once.
///
/// Fails if a release unlinks by a store, or if a killer unlinks without reporting.
#[test]
fn two_releases_end_a_lease_once() {
    model(6, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            let name = b.name(&held);
            b.table.release_by_key(&mut b.local, &name)
        });
        let first = a.release(&held);
        let (second, mut b) = other.join().unwrap();
        // Both may succeed: rule `handle-release` unlinks a first cell even if it was killed
        // meanwhile.
        assert!(first.is_ok() || second.is_ok());
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(0, 0, 0));
    });
}

/// Two killers of a deeper cell, and a release that skips it: one report.
///
/// Fails if a killed cell is skipped and freed without turning it `DEAD`, or if `finish_kill`
/// reports without its CAS.
#[test]
fn a_skipped_kill_is_reported_once() {
    model(5, [10, 10], |[mut a, b]| {
        let deep = a.lease(1, Tick(11));
        let top = a.lease(2, Tick(20));
        let hash = a.name(&deep).hash;
        let found = a.table.find(&mut a.local, Key::from_raw(1), hash).unwrap();
        let other = spawn(b, move |b| {
            let Worker { table, local, .. } = b;
            table.kill(local, hash, found.cell, found.state, KILLED_EXPIRED)
        });
        let Worker { table, local, .. } = &mut a;
        let revoked = table.kill(local, hash, found.cell, found.state, KILLED_REVOKED);
        a.release(&top).expect("held");
        let (expired, mut b) = other.join().unwrap();
        assert_ne!(expired, revoked);
        let ended = totals(0, u64::from(expired), u64::from(revoked));
        assert_eq!(settle(&mut [&mut a, &mut b]), ended);
    });
}

/// Expiry of a deeper cell against a grant that skips it: one report.
///
/// Fails if a killed cell is skipped and freed without turning it `DEAD`.
#[test]
fn an_expiry_races_a_grant_that_skips_the_cell() {
    model(5, [10, 9], |[mut a, b]| {
        let deep = a.lease(1, Tick(10));
        let top = a.lease(2, Tick(20));
        a.release(&top).expect("held");
        let other = spawn(b, |b| b.lease(3, Tick(20)));
        assert_eq!(a.visit(&deep), WheelVisit::Nothing);
        let (pushed, mut b) = other.join().unwrap();
        assert_eq!(b.release(&pushed), Ok(()));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(0, 1, 0));
    });
}

/// Release of a cell that has just come first, because this thread or another released the one on
/// top, against its expiry as a deeper one: one report.
///
/// Fails if a release loads the state before the bucket, without the fence of `state_in_order`, or
/// without the fences between a kill's CAS on the state and its loads of the bucket. (For loom a
/// fence is no step of its own, so the executions that it explores depend on which thread starts
/// the other: with the releaser in the first thread, the missing fences go unnoticed.)
#[test]
fn an_expiry_of_a_deep_cell_races_the_release_that_finds_it_first() {
    model(3, [9, 10, 9], |[mut a, b, mut c]| {
        let deep = a.lease(1, Tick(10));
        let top = c.lease(2, Tick(20));
        let wheel = spawn(b, move |b| b.visit(&deep));
        let holder = spawn(a, move |a| a.release(&deep));
        assert_eq!(c.release(&top), Ok(()));
        let (_, mut b) = wheel.join().unwrap();
        let (released, mut a) = holder.join().unwrap();
        let ended = settle(&mut [&mut a, &mut b, &mut c]);
        assert_eq!(ended.leases, 0);
        assert!(released.is_ok() || ended.expired == 1);
    });
}

/// The same, by one thread that releases both.
///
/// Fails without the fences between a kill's CAS on the state and its loads of the bucket: that of
/// `Cell::change` and that of `load_in_order` stand in for each other.
#[test]
fn an_expiry_of_a_deep_cell_races_the_releases_of_both() {
    model(4, [9, 10], |[mut a, b]| {
        let deep = a.lease(1, Tick(10));
        let top = a.lease(2, Tick(20));
        let wheel = spawn(b, move |b| b.visit(&deep));
        assert_eq!(a.release(&top), Ok(()));
        let released = a.release(&deep);
        let (_, mut b) = wheel.join().unwrap();
        let ended = settle(&mut [&mut a, &mut b]);
        assert_eq!(ended.leases, 0);
        assert!(released.is_ok() || ended.expired == 1);
    });
}

/// Release of a first cell while the one behind it is revoked and its key granted again.
///
/// Fails if a release by the word of the grant unlinks what is behind its cell.
#[test]
fn a_release_races_the_end_of_the_lease_behind_it() {
    model(4, [1, 1], |[mut a, b]| {
        let behind = a.lease(1, Tick(10));
        let held = a.lease(2, Tick(10));
        let other = spawn(b, |b| (b.revoke(1).is_ok(), b.lease(1, Tick(20))));
        assert_eq!(a.release(&held), Ok(()));
        let ((revoked, again), mut b) = other.join().unwrap();
        assert!(revoked && again.token > behind.token);
        assert_eq!(a.validate(&again), Ok(Tick(20)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 1));
    });
}

/// Both leases of a bucket are released and granted again.
///
/// Fails if a release by the word of the grant unlinks what is behind its cell.
#[test]
fn two_releases_in_one_bucket_and_two_grants() {
    model(3, [1, 1], |[mut a, b]| {
        let behind = a.lease(1, Tick(10));
        let held = a.lease(2, Tick(10));
        let other = spawn(b, move |b| {
            assert_eq!(b.release(&behind), Ok(()));
            b.lease(1, Tick(20))
        });
        assert_eq!(a.release(&held), Ok(()));
        let again = a.lease(2, Tick(30));
        let (low, mut b) = other.join().unwrap();
        assert_eq!(a.validate(&low), Ok(Tick(20)));
        assert_eq!(b.validate(&again), Ok(Tick(30)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}
