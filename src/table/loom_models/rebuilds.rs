//! Rule `rebuild`: a bucket rebuilt in place.

use super::*;
use crate::types::Tick;

/// Rebuild in place against a revocation: exactly one end, and nothing is brought back (I4).
///
/// Fails if a killed cell is copied as a live one, if states are not frozen before they are copied,
/// or if the old chain is freed without reporting its killed cells.
#[test]
fn a_revocation_survives_a_rebuild() {
    model(5, [1, 1], |[mut a, b]| {
        let gone = a.lease(1, Tick(10));
        let stays = a.lease(2, Tick(10));
        let other = spawn(b, |b| b.rebuild(1));
        assert!(a.revoke(1).is_ok());
        let ((), mut b) = other.join().unwrap();
        assert_eq!(a.validate(&gone), Err(LeaseMiss::Expired));
        assert_eq!(b.validate(&stays), Ok(Tick(10)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 1));
    });
}

/// Rebuild against a grant, which helps with it: two rebuilders of one bucket lose neither the old
/// lease nor the new one (I1, I2).
///
/// Fails if a rebuild publishes over whatever word it finds, or if the loser frees the old chain.
#[test]
fn a_grant_survives_a_rebuild() {
    model(5, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, |b| b.rebuild(1));
        let granted = a.lease(2, Tick(20));
        let ((), mut b) = other.join().unwrap();
        assert!(granted.token > held.token);
        assert_eq!(b.validate(&held), Ok(Tick(10)));
        assert_eq!(b.validate(&granted), Ok(Tick(20)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// Rebuild against growth: the growth takes over, and the lease is moved once.
///
/// Fails if a growth leaves a bucket under rebuild as it is.
#[test]
fn a_growth_takes_over_a_rebuild() {
    model(4, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        start_resize(&a.table, 2);
        let other = spawn(b, |b| b.rebuild(1));
        a.help();
        let renewed = a.renew(&held, Tick(30)).expect("held").deadline;
        let ((), mut b) = other.join().unwrap();
        assert_eq!(renewed, Tick(30));
        assert_eq!(a.validate(&held), Ok(Tick(30)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// Release by the word of the grant against a rebuild, of a lease alone in its bucket: the
/// rebuild's word is another one. No broken step was seen to fail it: a cell of another life first
/// in the bucket again takes more steps than it has (`recycling.rs`).
#[test]
fn a_release_survives_a_rebuild() {
    model(5, [1, 1], |[mut a, b]| {
        let held = a.lease(2, Tick(10));
        let other = spawn(b, |b| {
            b.rebuild(2);
            b.grant(2, Tick(20)).is_ok()
        });
        assert_eq!(a.release(&held), Ok(()));
        let (again, mut b) = other.join().unwrap();
        let leases = i64::from(again);
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(leases, 0, 0));
    });
}

/// The same with another lease behind it, which stays.
///
/// Fails if a release by the word of the grant unlinks what is behind its cell.
#[test]
fn the_lease_behind_a_release_survives_a_rebuild() {
    model(4, [1, 1], |[mut a, b]| {
        let behind = a.lease(1, Tick(10));
        let held = a.lease(2, Tick(10));
        let other = spawn(b, |b| b.rebuild(1));
        assert_eq!(a.release(&held), Ok(()));
        let ((), mut b) = other.join().unwrap();
        assert_eq!(b.validate(&behind), Ok(Tick(10)));
        assert_eq!(b.validate(&held), Err(LeaseMiss::Expired));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}
