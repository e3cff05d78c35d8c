//! Checkpoints of format 2 (a row for each entry of a lease) and format 3 (intention modes), as
//! e1a60a7 wrote them.

use std::time::Duration;

use tenure::{
    AcquireError, Checkpoint, FencingToken, Holder, Key, LockManager, ManualClock, Mode, OwnerId,
};

use crate::{bytes, json, token};

const SECOND: Duration = Duration::from_secs(1);
const MANAGERS: [&str; 2] = ["manager-2", "manager-3"];

/// A lease, with its remaining time.
type Row = (Key, OwnerId, FencingToken, Mode, Duration);

fn rows(leases: impl IntoIterator<Item = Holder>) -> Vec<Row> {
    let row = |lease: Holder| {
        (
            lease.key,
            lease.owner,
            lease.token,
            lease.mode,
            lease.remaining,
        )
    };
    leases.into_iter().map(row).collect()
}

/// The leases as the old version listed them.
fn old_rows(name: &str) -> Vec<Row> {
    serde_json::from_value(json(&format!("e1a60a7/{name}.leases.json"))).unwrap()
}

pub(crate) fn checkpoint(name: &str) -> Checkpoint {
    Checkpoint::from_bytes(&bytes(&format!("e1a60a7/{name}.checkpoint"))).unwrap()
}

fn restored(name: &str) -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    let builder = LockManager::builder().clock(clock.clone()).driver(false);
    (builder.restore(&checkpoint(name)).unwrap(), clock)
}

#[test]
fn both_forms_have_all_leases_and_can_be_stored_again() {
    for name in ["manager-2", "manager-3", "replica-2", "replica-3"] {
        let binary = checkpoint(name);
        let text: Checkpoint =
            serde_json::from_value(json(&format!("e1a60a7/{name}.json"))).unwrap();
        assert_eq!(binary, text, "{name}");
        let again = Checkpoint::from_bytes(&binary.to_bytes()).unwrap();
        for checkpoint in [binary, again] {
            assert_eq!(rows(checkpoint.leases()), old_rows(name), "{name}");
            assert_eq!(checkpoint.delayed().count(), 1, "{name}");
        }
    }
}

#[test]
fn a_restored_manager_has_all_leases_and_grants_higher_tokens() {
    for name in MANAGERS {
        let (locks, _) = restored(name);
        assert_eq!(rows(locks.checkpoint().leases()), old_rows(name), "{name}");
        let hashed = locks.holder("a name of more than fifteen bytes").unwrap();
        assert_eq!(hashed.unwrap().owner, OwnerId(1), "{name}");
        let lease = locks.try_acquire("released", 99, SECOND).unwrap();
        assert!(lease.token() > token(70_000), "{name}: I2");
    }
}

#[test]
fn a_lease_is_released_as_often_as_it_was_entered() {
    for name in MANAGERS {
        let (locks, _) = restored(name);
        for (key, entries) in [("entries", 3), ("modes", 2)] {
            let token = locks.holder(key).unwrap().unwrap().token;
            for _ in 0..entries {
                locks.release(key, token).unwrap();
            }
            assert!(locks.holder(key).unwrap().is_none(), "{name}: {key}");
        }
    }
}

#[test]
fn a_minimum_hold_and_the_lock_delay_of_an_inner_entry_still_apply() {
    for name in MANAGERS {
        // 3 seconds had passed: of 35, and of a TTL of 15 with a delay of 25.
        for (key, left) in [("kept free", 32), ("lock-delay", 37)] {
            let (locks, clock) = restored(name);
            for _ in 1..left {
                clock.advance(SECOND);
                locks.advance();
            }
            let refused = locks.try_acquire(key, 99, SECOND).unwrap_err();
            assert!(
                matches!(refused, AcquireError::Delayed { .. }),
                "{name}: {key}: {refused}"
            );
            clock.advance(2 * SECOND);
            locks.advance();
            locks.try_acquire(key, 99, SECOND).unwrap().detach();
        }
    }
}

#[test]
fn leases_in_intention_modes_admit_only_compatible_ones() {
    let (locks, _) = restored("manager-3");
    let modes = [
        Mode::IntentionShared,
        Mode::IntentionExclusive,
        Mode::Shared,
        Mode::Exclusive,
    ];
    for (key, admitted) in [
        ("IS", [true, true, true, false]),
        ("IX", [true, true, false, false]),
        ("SIX", [true, false, false, false]),
        ("row", [false; 4]),
    ] {
        let admits = |mode| locks.acquire(key, 99, SECOND).mode(mode).try_now().is_ok();
        assert_eq!(modes.map(admits), admitted, "{key}");
    }
}

/// Format 3 has a position and a range as leases of their keys, and not the bounds of the range.
#[test]
fn a_position_and_a_range_of_format_3_are_locks_of_their_space() {
    let (locks, _) = restored("manager-3");
    let space = locks.space("index");
    let admits = |at, mode| {
        locks
            .transaction(99, SECOND)
            .try_lock_at(&space, at, mode)
            .is_ok()
    };
    assert!(!admits(15, Mode::Exclusive));
    assert_eq!(rows(locks.checkpoint().leases()), old_rows("manager-3"));
    let (range, bounds) = locks.checkpoint().ranges().last().unwrap();
    assert_eq!((bounds.start, bounds.end), (vec![], None));
    locks.release(range.key, range.token).unwrap();
    assert!(!admits(5, Mode::Shared) && admits(15, Mode::Exclusive));
}
