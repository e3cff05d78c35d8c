//! Ranges in snapshots and checkpoints, and transactions that are resumed after a restore.

use tenure::{Checkpoint, Key, ManualClock, Space, Transaction};

use super::*;

/// One lock of each kind.
fn scan<'m>(locks: &'m LockManager, space: &Space) -> Transaction<'m> {
    let mut scan = locks.transaction(7, HOUR);
    scan.try_lock("table", IntentionExclusive).unwrap();
    scan.try_lock_range(space, 10..20, Shared).unwrap();
    scan.try_lock_at(space, 30, Exclusive).unwrap();
    scan.try_lock_byte_range(space, "a name of more than fifteen bytes".., Exclusive)
        .unwrap();
    scan
}

fn assert_scan_is_held(locks: &LockManager) {
    let space = locks.space("rows");
    let is_free = |at, mode| {
        locks
            .transaction(8, HOUR)
            .try_lock_at(&space, at, mode)
            .is_ok()
    };
    let asks = [
        (9, Exclusive),
        (10, Exclusive),
        (19, Shared),
        (20, Exclusive),
        (30, Shared),
    ];
    assert_eq!(
        asks.map(|(at, mode)| is_free(at, mode)),
        [true, false, true, true, false]
    );
    let is_free = |at| {
        locks
            .transaction(8, HOUR)
            .try_lock_bytes(&space, at, Shared)
            .is_ok()
    };
    assert_eq!(
        ["a name of more than fifteen", "b"].map(is_free),
        [true, false]
    );
}

fn restored(checkpoint: &Checkpoint) -> LockManager {
    on(&ManualClock::new()).restore(checkpoint).unwrap()
}

#[test]
fn a_snapshot_has_the_space_the_bounds_and_the_mode_of_a_range() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let (_scan, mut writer) = (scan(&locks, &space), locks.transaction(8, HOUR));
    let _waits = Task::pending(writer.lock_range(&space, 15..=16, Exclusive));
    let snapshot = locks.snapshot();
    let of = |key: Key| snapshot.iter().find(|entry| entry.key == key).unwrap();
    let (held, awaited) = (of(space.key(10..20)), of(space.key(15..17)));
    let range = held.range.as_ref().unwrap();
    assert_eq!(
        (range.space, &range.numbers),
        (locks.key("rows"), &Some(10..=19))
    );
    assert_eq!(
        (held.holders[0].mode, awaited.waiters[0].owner),
        (Shared, OwnerId(8))
    );
    let text: String = snapshot.iter().map(ToString::to_string).collect();
    for part in [
        "rows[10..=19]",
        "rows[30]",
        "rows[\"a name of more than fifteen bytes\"..]",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_restore_keeps_the_ranges_and_their_transaction_goes_on() {
    let (before, _) = manual();
    let old = scan(&before, &before.space("rows"));
    let (held, checkpoint): (Vec<_>, _) = (old.tokens().collect(), before.checkpoint());
    let text = serde_json::to_string(&checkpoint).unwrap();
    for read in [
        Checkpoint::from_bytes(&checkpoint.to_bytes()).unwrap(),
        serde_json::from_str(&text).unwrap(),
    ] {
        assert_eq!((&read, read.leases().count()), (&checkpoint, 4));
        let locks = restored(&read);
        assert_scan_is_held(&locks);
        let refused = locks.transaction(8, HOUR).resume(held.clone());
        assert!(
            matches!(refused, Err(TransactionError::Lost { .. })),
            "another owner"
        );
        let mut work = locks.transaction(7, HOUR);
        work.resume(held.clone()).unwrap();
        let token = work
            .try_lock_at(&locks.space("rows"), 15, Exclusive)
            .unwrap();
        assert!(held.iter().all(|&(_, old)| old < token), "I2");
        work.try_lock("table", Exclusive).unwrap();
        assert_eq!(work.commit(), Ok(()));
        assert_idle(&locks);
    }
}

#[test]
fn a_transaction_resumes_all_of_its_locks_or_none() {
    let (before, _) = manual();
    let old = scan(&before, &before.space("rows"));
    let (held, locks): (Vec<_>, _) = (old.tokens().collect(), restored(&before.checkpoint()));
    let (key, token) = held[1];
    locks.release(key, token).unwrap();
    let mut work = locks.transaction(7, HOUR);
    assert_eq!(
        work.resume(held),
        Err(TransactionError::Lost { key, token })
    );
    assert_eq!((work.len(), locks.len()), (0, 3));
}

#[test]
fn a_restored_range_expires() {
    let (before, _) = manual();
    let mut scan = before.transaction(7, SHORT);
    scan.try_lock_range(&before.space("rows"), .., Shared)
        .unwrap();
    let clock = ManualClock::new();
    let locks = on(&clock).restore(&before.checkpoint()).unwrap();
    pass(&locks, &clock, 29);
    assert_eq!(locks.len(), 1);
    pass(&locks, &clock, 3);
    assert_idle(&locks);
}

/// The files have the checkpoint of `scan`.
#[test]
fn checkpoints_of_format_4_are_read() {
    let bytes = include_bytes!("format-4.checkpoint");
    let checkpoint = Checkpoint::from_bytes(bytes).unwrap();
    assert_eq!((bytes[8], checkpoint.to_bytes()[8]), (4, 6));
    assert_eq!(
        checkpoint,
        serde_json::from_str(include_str!("format-4.json")).unwrap()
    );
    let locks = restored(&checkpoint);
    assert_scan_is_held(&locks);
    // The keys of its locks are the same.
    assert_eq!(
        locks
            .holders(locks.space("rows").key(10..20))
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn a_lock_that_another_transaction_is_known_to_have_is_not_resumed() {
    let (locks, _) = manual();
    let mut old = scan(&locks, &locks.space("rows"));
    let _handle = old.handle();
    for (key, token) in old.tokens() {
        let resumed = locks.transaction(7, HOUR).resume([(key, token)]);
        assert_eq!(resumed, Err(TransactionError::Lost { key, token }));
    }
    assert_eq!(old.commit(), Ok(()));
}

/// I1. The manager does not know that the former transaction lists the lock.
#[test]
fn a_resumed_lock_is_lost_in_whichever_way_its_former_transaction_releases_it() {
    let ways: [fn(&mut Option<Transaction<'_>>); 3] = [
        |former| assert_eq!(former.take().unwrap().commit(), Ok(())),
        |former| assert_eq!(former.as_mut().unwrap().unlock("row"), Ok(true)),
        |former| former.as_mut().unwrap().restart(),
    ];
    for (way, release) in ways.into_iter().enumerate() {
        let (locks, _) = manual();
        let [mut former, mut work] = [7, 7].map(|owner| locks.transaction(owner, HOUR));
        let (key, token) = (locks.key("row"), former.try_lock("row", Exclusive).unwrap());
        work.resume(former.tokens()).unwrap();
        let mut former = Some(former);
        release(&mut former);
        let _next = locks.try_acquire("row", 8, HOUR).unwrap();
        assert_eq!(
            work.prepare(),
            Err(TransactionError::Lost { key, token }),
            "{way}"
        );
    }
}
