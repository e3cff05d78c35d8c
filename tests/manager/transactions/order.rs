//! Positions and ranges have one order of arrival (I7) and one order of tokens (I2).

use std::ops::Bound::{Excluded, Included, Unbounded};

use super::*;

#[test]
fn the_only_holder_writes_in_its_range_while_a_writer_and_a_reader_wait() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let [mut holder, mut writer, mut reader] =
        [1, 2, 3].map(|owner| locks.transaction(owner, HOUR));
    holder.try_lock_range(&space, 0..10, Shared).unwrap();
    let mut inserts = Task::pending(writer.lock_at(&space, 5, Exclusive));
    let mut reads = Task::pending(reader.lock_range(&space, 0..10, Shared));
    // The writer is in the way of the first. Only the reader is in that of the second, and it waits
    // behind the writer.
    for position in [5, 6] {
        Task::new(holder.lock_at(&space, position, Exclusive)).granted();
    }
    assert!(locks.deadlocks().is_empty());
    assert_eq!(holder.commit(), Ok(()));
    inserts.granted();
    drop(inserts);
    assert!(reads.poll().is_none());
    assert_eq!(writer.commit(), Ok(()));
    reads.granted();
}

#[test]
fn a_range_has_a_higher_token_than_all_earlier_positions_in_it() {
    let (locks, _) = manual();
    let (space, mut last) = (locks.space("rows"), FencingToken::MIN);
    for _ in 0..51 {
        last = locks
            .transaction(1, HOUR)
            .try_lock_at(&space, 5, Exclusive)
            .unwrap();
    }
    // The manager keeps nothing of the space.
    drop(space);
    locks.trim();
    let space = locks.space("rows");
    let mut work = locks.transaction(2, HOUR);
    let own = work.try_lock_at(&space, 5, Exclusive).unwrap();
    let range = work.try_lock_range(&space, 0..10, Exclusive).unwrap();
    assert!(last < own && own < range);
    // A resource that has seen the range's token would reject the old one.
    assert!(work.try_lock_at(&space, 5, Exclusive).unwrap() > range);
}

#[test]
fn byte_ranges_have_open_and_closed_bounds() {
    let long = "a prefix of more than fifteen bytes/";
    for prefix in ["", long] {
        let (locks, _) = manual();
        let space = locks.space("names");
        let [a, b, c] = ["b", "b\0", "d"].map(|name| format!("{prefix}{name}"));
        let probes = [
            format!("{prefix}a"),
            a.clone(),
            b,
            c.clone(),
            format!("{c}\0"),
        ];
        for (range, held) in [
            ((Included(&a), Excluded(&c)), [0, 1, 1, 0, 0]),
            ((Excluded(&a), Included(&c)), [0, 0, 1, 1, 0]),
            ((Unbounded, Included(&a)), [1, 1, 0, 0, 0]),
            ((Excluded(&c), Unbounded), [0, 0, 0, 0, 1]),
            ((Included(&a), Excluded(&a)), [0; 5]),
        ] {
            let mut scan = locks.transaction(1, HOUR);
            scan.try_lock_byte_range(&space, range, Shared).unwrap();
            let is_held = |at| {
                locks
                    .transaction(2, HOUR)
                    .try_lock_bytes(&space, at, Exclusive)
                    .is_err()
            };
            assert_eq!(
                probes.each_ref().map(is_held).map(u8::from),
                held,
                "{range:?}"
            );
        }
    }
}

#[test]
fn a_number_is_its_big_endian_bytes() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let mut scan = locks.transaction(1, HOUR);
    scan.try_lock_range(&space, 256..512, Shared).unwrap();
    let is_held = |at: u64| {
        let mut other = locks.transaction(2, HOUR);
        other
            .try_lock_bytes(&space, at.to_be_bytes(), Exclusive)
            .is_err()
    };
    assert_eq!(
        [255, 256, 511, 512].map(is_held),
        [false, true, true, false]
    );
}

#[test]
fn a_range_that_is_written_backwards_is_refused() {
    let (locks, _) = manual();
    let space = locks.space("index");
    let mut scan = locks.transaction(1, HOUR);
    let answers = [
        scan.try_lock_byte_range(&space, "m".."", Exclusive),
        scan.try_lock_byte_range(&space, "".."", Exclusive),
        scan.try_lock_byte_range(&space, .."", Exclusive),
        scan.lock_byte_range(&space, "m"..="a", Exclusive).wait(),
        scan.lock_range(&space, (Included(9), Excluded(3)), Exclusive)
            .wait(),
    ];
    for answer in answers {
        let error = answer.unwrap_err();
        assert_eq!(error, tenure::AcquireError::BackwardsRange);
        assert_eq!(error.remedy(), tenure::Remedy::Fix);
    }
    assert!(locks.is_empty());
    scan.try_lock_byte_range(&space, "m".., Exclusive).unwrap();
}
