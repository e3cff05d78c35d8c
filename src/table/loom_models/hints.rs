//! Rule `hints`: grants and ends that rely on a hint, and read no other cell.

use super::*;
use crate::types::Tick;

fn head(table: &Small) -> ChainHead {
    table.newest().at(0).load::<Wide>().head()
}

/// A key that a bucket with key 1 alone in it rules out.
fn stranger(table: &Small) -> u128 {
    let hash = |raw| table.hash(Key::from_raw(raw));
    let alone = ChainHead::over(ChainHead::EMPTY, 1, hash(1));
    (2..100)
        .find(|&raw| alone.rules_out(hash(raw)))
        .expect("15 of 16 keys")
}

/// A lease comes and goes in front of one that is being revoked: each end is reported once, and no
/// dead cell stays (I9).
///
/// Fails if the kill of a deeper cell leaves `CLEAR` in the word.
#[test]
fn a_cell_that_dies_behind_a_hint_is_freed() {
    model(4, [1, 1], |[mut a, b]| {
        a.lease(1, Tick(10));
        let other = spawn(b, |b| b.revoke(1).is_ok());
        let front = a.lease(stranger(&a.table), Tick(10));
        let (revoked, mut b) = other.join().unwrap();
        assert!(revoked);
        assert_eq!(a.release(&front), Ok(()));
        assert_eq!(head(&a.table), ChainHead::EMPTY);
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(0, 0, 1));
    });
}

/// Two grants of one key in front of a lease that neither of them reads (I1).
///
/// Fails if a fingerprint rules a key out although other cells are behind the first.
#[test]
fn grants_that_read_no_cell_exclude_each_other() {
    model(4, [1, 1], |[mut a, b]| {
        a.lease(1, Tick(10));
        let key = stranger(&a.table);
        let other = spawn(b, move |b| {
            (b.grant(key, Tick(10)).is_ok(), b.grant(1, Tick(10)).is_ok())
        });
        let mine = a.grant(key, Tick(10)).is_ok();
        let ((theirs, behind), mut b) = other.join().unwrap();
        assert!(mine != theirs && !behind);
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// A copy turns the chain round, so that the lease is in front of its mark. Its end still notifies
/// the queue (I7).
///
/// Fails if a copy in front of a mark is `CLEAR`.
#[test]
fn a_copy_in_front_of_its_mark_has_no_hint() {
    model(3, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        assert_eq!(a.mark(1), Marked::Yes);
        let other = spawn(b, move |b| b.release(&held));
        a.rebuild(1);
        let (released, mut b) = other.join().unwrap();
        assert!(released.is_ok() && b.noted());
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(0, 0, 0));
    });
}
