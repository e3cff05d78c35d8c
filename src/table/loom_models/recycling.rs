//! Cells that live again: paused threads with old handles, stale walks, and the wheel's
//! registrations, which outlast a life.

use super::*;
use crate::types::Tick;

/// A deadline one era later than those of the other grants.
const NEXT_ERA: Tick = Tick((1 << Wide::ERA_SHIFT) + 20);

/// Recycling against a paused thread with an old handle: the cell is released and granted again to
/// the same key while another thread renews by the old handle and token (I6).
///
/// Fails if neither life nor token are compared, or if the renewal stores the state.
#[test]
fn a_renewal_by_an_old_handle_does_not_touch_the_next_life() {
    model(3, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            b.renew(&held, Tick(30)).map(|lease| lease.deadline)
        });
        a.release(&held).expect("held");
        let again = a.lease(1, Tick(20));
        again.assert_reuses_cell_of(&held);
        let (renewed, mut b) = other.join().unwrap();
        let over = Err(RenewalFailure::Ended(LeaseMiss::Expired));
        assert!(renewed == Ok(Tick(30)) || renewed == over, "{renewed:?}");
        assert_eq!(
            a.validate(&again),
            Ok(Tick(20)),
            "it reached the next lease"
        );
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// The same with a release by the old handle.
///
/// Fails if neither life nor token are compared, if a release compares only the first cell and not
/// the version, or if `finish_kill` does not reload the state after loading the bucket.
#[test]
fn a_release_by_an_old_handle_does_not_touch_the_next_life() {
    model(3, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| b.release(&held));
        let _ = a.release(&held);
        let again = a.lease(1, Tick(20));
        let (_, mut b) = other.join().unwrap();
        assert_eq!(
            a.validate(&again),
            Ok(Tick(20)),
            "it reached the next lease"
        );
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// A renewal that need not change anything answers with a deadline that existed: not with the
/// offset of one life in the era of the next.
///
/// Fails if the state is not loaded again after the era, or if the words of a cell are stored or
/// loaded relaxed.
#[test]
fn a_renewal_does_not_mix_two_lives() {
    model(2, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            let validated = b.table.deadline_by_handle(held.handle, &b.name(&held));
            let renewed = b.renew(&held, Tick(30)).map(|lease| lease.deadline);
            (validated, renewed)
        });
        a.release(&held).expect("held");
        let again = a.lease(1, NEXT_ERA);
        again.assert_reuses_cell_of(&held);
        let ((validated, renewed), mut b) = other.join().unwrap();
        let deadline = validated.map(|(deadline, _)| deadline);
        assert!(matches!(deadline, Some(Tick(10)) | None), "{validated:?}");
        let over = Err(RenewalFailure::Ended(LeaseMiss::Expired));
        assert!(renewed == Ok(Tick(30)) || renewed == over, "{renewed:?}");
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// The same for a look-up by key: token, owner and deadline are those of one lease.
///
/// Fails if the fast look-up does not load its bucket again.
#[test]
fn a_look_up_by_key_does_not_mix_two_lives() {
    model(2, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            let name = b.name(&held);
            let key = (name.key, name.hash);
            b.table.live_fast(&b.local, key, grant::FEW, |_| true)
        });
        a.release(&held).expect("held");
        let again = a.lease(1, NEXT_ERA);
        let (found, mut b) = other.join().unwrap();
        let found = found.map(|found| (found.token, found.deadline));
        let either = [(held.token, Tick(10)), (again.token, NEXT_ERA)];
        assert!(
            found.is_none_or(|found| either.contains(&found)),
            "{found:?}"
        );
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// Recycling against a stale walk: a thread looks for a key at the end of a chain. The first cell
/// of it is released and granted to another key meanwhile; it must find the lease that is there
/// throughout.
///
/// Fails if a walk that ends without a match does not reload its bucket.
#[test]
fn a_stale_walk_still_finds_a_held_lease() {
    on_each_path(4, |path| {
        let [mut a, b] = workers(&table(2), path, [1, 1]);
        let [stays, goes] = keys_of(&a.table, 0);
        let [elsewhere] = keys_of(&a.table, 1);
        let stays = a.lease(stays, Tick(10));
        let goes = a.lease(goes, Tick(10));
        let other = spawn(b, move |b| {
            (b.validate(&stays), b.grant(stays.raw, Tick(20)).is_err())
        });
        a.release(&goes).expect("held");
        let next = a.lease(elsewhere, Tick(10));
        next.assert_reuses_cell_of(&goes);
        let ((found, refused), mut b) = other.join().unwrap();
        assert_eq!(found, Ok(Tick(10)));
        assert!(refused);
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// Release by a paused thread against the expiry of its lease by a grant, and two more grants, the
/// last of which puts its old cell first in the bucket again.
///
/// Fails if a release compares only the first cell and not the version.
#[test]
fn a_release_knows_its_bucket_by_the_version() {
    model(4, [9, 10], |[mut a, mut b]| {
        b.keep_one_cell(&mut a);
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            let stolen = b.grant(1, Tick(20)).ok()?;
            let next = b.lease(2, Tick(20));
            Some((stolen, next))
        });
        let _ = a.release(&held);
        let (granted, mut b) = other.join().unwrap();
        let mut leases = 0;
        if let Some((stolen, next)) = granted {
            assert_eq!(a.validate(&stolen), Ok(Tick(20)));
            assert_eq!(a.validate(&next), Ok(Tick(20)));
            leases = 2;
        }
        assert_eq!(settle(&mut [&mut a, &mut b]).leases, leases);
    });
}

/// The wheel's visit to a cell that is private: filled in for a grant, by a clock that is behind.
/// The grant succeeds, and its expiry is reported by a later visit.
///
/// Fails if the wheel kills a cell without finding it in its bucket.
#[test]
fn the_wheel_leaves_a_private_cell_alone() {
    model(6, [9, 10], |[mut a, b]| {
        let registered = a.lease(1, Tick(10));
        a.release(&registered).expect("held");
        let other = spawn(b, move |b| b.visit(&registered));
        let again = a.lease(1, Tick(10));
        again.assert_reuses_cell_of(&registered);
        let (_, mut b) = other.join().unwrap();
        assert_eq!(b.visit(&again), WheelVisit::Nothing);
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(0, 1, 0));
    });
}

/// The wheel's visit to a registration of an earlier life: it sees a deadline that existed, so that
/// it neither ends the lease that lives in the cell now nor comes back too late for it.
///
/// Fails if the state is not loaded again after the era, or if the state or the words of a cell are
/// stored or loaded relaxed.
#[test]
fn the_wheel_does_not_mix_two_lives() {
    model(3, [25, 25], |[mut a, b]| {
        let registered = a.lease(1, Tick(30));
        let other = spawn(b, move |b| b.visit(&registered));
        a.release(&registered).expect("held");
        let next = a.lease(2, NEXT_ERA);
        next.assert_reuses_cell_of(&registered);
        let (visited, mut b) = other.join().unwrap();
        let stood = [
            WheelVisit::Nothing,
            WheelVisit::At(Tick(30)),
            WheelVisit::At(NEXT_ERA),
        ];
        assert!(stood.contains(&visited), "{visited:?}");
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// A renewal by key, while the cell goes on into the next era (I6).
///
/// Fails, with overflow checks, if the era is read apart from the look-up.
#[test]
fn a_renewal_by_key_does_not_take_the_era_of_the_next_life() {
    explore(3, "Slow", || {
        let [mut a, b] = workers(&table(1), Path::Slow, [1, 1]);
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            b.renew(&held, Tick(30)).map(|lease| lease.deadline)
        });
        a.release(&held).expect("held");
        a.lease(2, NEXT_ERA);
        let (renewed, mut b) = other.join().unwrap();
        let over = Err(RenewalFailure::Ended(LeaseMiss::Expired));
        assert!(renewed == Ok(Tick(30)) || renewed == over, "{renewed:?}");
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}
