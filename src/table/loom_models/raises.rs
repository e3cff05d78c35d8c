//! Rule `raise`: the token counter of a key is raised under its live lease.

use super::*;
use crate::types::{Tick, Token};

impl Worker {
    fn raise(&mut self, lease: &Lease, to: Token) {
        let hash = self.table.hash(Key::from_raw(lease.raw));
        let raised = self.table.raise(&mut self.local, hash, to, u64::MAX);
        assert_eq!(raised, Ok(()));
    }
}

/// Raise against a grant in the same bucket: both leases live, and later tokens are above the raise
/// (I2).
///
/// Fails if the raise takes the chain from another word than the one that it replaces.
#[test]
fn a_grant_survives_a_raise() {
    model(5, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let raiser = spawn(b, move |b| b.raise(&held, Token(9)));
        let granted = a.lease(2, Tick(20));
        let ((), mut b) = raiser.join().unwrap();
        assert_eq!(a.validate(&held), Ok(Tick(10)));
        assert_eq!(a.validate(&granted), Ok(Tick(20)));
        assert_eq!(b.release(&granted), Ok(()));
        assert!(b.lease(2, Tick(30)).token > Token(9));
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// Raise against the end of the lease, and the next grant of the key. If the lease is live after
/// the raise, the next one has a token above it.
///
/// Fails if the lease is checked before the raise, and not after it.
#[test]
fn a_lease_that_is_live_after_a_raise_is_below_all_later_leases() {
    model(5, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, move |b| {
            assert_eq!(b.release(&held), Ok(()));
            b.lease(1, Tick(20)).token
        });
        a.raise(&held, Token(9));
        let confirmed = a.validate(&held).is_ok();
        let (next, mut b) = other.join().unwrap();
        assert!(!confirmed || next > Token(9), "{next} after a raise to 9");
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}
