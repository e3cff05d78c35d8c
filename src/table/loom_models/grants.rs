//! Rule `grant`: grants against each other, and refusals.

use super::*;
use crate::types::{OwnerId, Tick};

/// Grant against grant of one key: one succeeds, and the other gets the holder in its refusal (I1).
///
/// Fails if the publishing CAS is a store, or if a cell that was not published stays `HELD`.
#[test]
fn of_two_grants_of_one_key_one_is_refused() {
    model(6, [1, 1], |[mut a, b]| {
        let other = spawn(b, |b| b.grant(1, Tick(10)));
        let first = a.grant(1, Tick(10));
        let (second, mut b) = other.join().unwrap();
        let (won, lost) = match (first, second) {
            (Ok(won), Err(lost)) | (Err(lost), Ok(won)) => (won, lost),
            both => panic!("{both:?}"),
        };
        assert_eq!(lost, won.refusal());
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// Grant against grant of two keys in one bucket: both are granted and both are found (I1, I2).
///
/// Fails if a grant links to the chain that it saw at an earlier try, or if the publishing CAS is a
/// store.
#[test]
fn two_keys_of_one_bucket_are_both_granted() {
    model(6, [1, 1], |[mut a, b]| {
        let other = spawn(b, |b| b.lease(2, Tick(10)));
        let first = a.lease(1, Tick(10));
        let (second, mut b) = other.join().unwrap();
        assert_ne!(first.token, second.token);
        assert_eq!(a.validate(&first), Ok(Tick(10)));
        assert_eq!(a.validate(&second), Ok(Tick(10)));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// A refusal names one grant that existed: owner, token and deadline are of one life, although the
/// cell is given to another key meanwhile.
///
/// Fails if `Held` is returned without a reload of the bucket, by `grant` or by `grant_chain`.
#[test]
fn a_refusal_reports_one_grant() {
    model(3, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, |b| b.grant(1, Tick(30)));
        a.release(&held).expect("held");
        let next = a.lease(2, Tick(20));
        let (asked, mut b) = other.join().unwrap();
        // A release by key kills the cell first, so a grant that gets the key may be the one that
        // frees it.
        let is_reused = next.handle.cell() == held.handle.cell();
        assert!(is_reused || (a.path == Path::ByKey && asked.is_ok()));
        if let Err(refused) = asked {
            assert_eq!(refused, held.refusal());
        }
        let leases = 1 + i64::from(asked.is_ok());
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(leases, 0, 0));
    });
}

/// A look-up returns one grant that existed, or none, although the cell is given to another key
/// meanwhile.
///
/// Fails if a walk that finds the key does not reload its bucket.
#[test]
fn a_look_up_returns_one_grant() {
    model(3, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, |b| {
            let (key, hash) = b.hashed(1);
            let found = b.table.find(&mut b.local, key, hash).ok()?.contents;
            Some((found.key, found.owner, found.token, found.deadline))
        });
        a.release(&held).expect("held");
        let next = a.lease(2, Tick(20));
        next.assert_reuses_cell_of(&held);
        let (found, mut b) = other.join().unwrap();
        let stood = (Key::from_raw(1), OwnerId(1), held.token, Tick(10));
        assert!(found.is_none_or(|found| found == stood), "{found:?}");
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// Tokens of a key rise from each grant to the next, across threads that hand it over (I2).
///
/// Fails if the publishing CAS keeps the version.
#[test]
fn tokens_of_a_key_rise_from_holder_to_holder() {
    model(4, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, |b| b.grant(1, Tick(10)));
        let pushed = a.lease(2, Tick(10));
        a.release(&held).expect("held");
        let (next, mut b) = other.join().unwrap();
        assert!(pushed.token > held.token);
        if let Ok(next) = next {
            assert!(next.token > held.token);
            assert_ne!(next.token, pushed.token);
            assert_eq!(a.release(&next), Ok(()));
        }
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}
