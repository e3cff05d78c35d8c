//! A manager's checkpoint, with every kind of lease.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tenure::{
    AcquireError, Checkpoint, FencingToken, Holder, LockManager, ManualClock, Mode, OwnerId,
};

use crate::{bytes, json};

const SECOND: Duration = Duration::from_secs(1);

/// The leases as the old version listed them.
#[derive(Debug, Deserialize)]
struct Listed {
    floor: FencingToken,
    holders: Vec<ListedHolder>,
}

#[derive(Debug, Deserialize)]
struct ListedHolder {
    key: Value,
    owner: OwnerId,
    token: FencingToken,
    mode: Mode,
    remaining_ms: u64,
}

fn listed() -> Listed {
    serde_json::from_value(json("format-1/manager.holders.json")).unwrap()
}

/// The token of the only lease of that key.
fn token_of(key: &str) -> FencingToken {
    let listed = listed();
    let found = listed.holders.iter().find(|holder| holder.key == key);
    found.unwrap_or_else(|| panic!("no lease of {key}")).token
}

fn both_forms() -> [Checkpoint; 2] {
    [
        Checkpoint::from_bytes(&bytes("format-1/manager.checkpoint")).unwrap(),
        serde_json::from_value(json("format-1/manager.json")).unwrap(),
    ]
}

fn restored() -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    let builder = LockManager::builder().clock(clock.clone()).driver(false);
    (builder.restore(&both_forms()[0]).unwrap(), clock)
}

fn holders(locks: &LockManager, key: &Value) -> Vec<Holder> {
    match key.as_u64() {
        Some(number) => locks.holders(number).unwrap(),
        None => locks
            .holders(key.as_str().expect("a key is a number or a name"))
            .unwrap(),
    }
}

#[test]
fn both_forms_say_the_same_and_can_be_stored_again() {
    let [binary, text] = both_forms();
    assert_eq!(binary, text);
    assert_eq!(binary.floor(), Some(listed().floor));
    // Perhaps in a later format.
    let again = Checkpoint::from_bytes(&binary.to_bytes()).unwrap();
    assert!(again.leases().eq(binary.leases()));
    assert!(again.delayed().eq(binary.delayed()));
    let again: Checkpoint = serde_json::from_value(serde_json::to_value(&binary).unwrap()).unwrap();
    assert!(again.leases().eq(binary.leases()));
    assert_eq!(again.floor(), binary.floor());
}

#[test]
fn each_lease_has_its_owner_token_mode_and_time() {
    let (locks, _) = restored();
    let listed = listed();
    assert_eq!(locks.len(), listed.holders.len());
    for old in &listed.holders {
        let now = holders(&locks, &old.key);
        let lease = now.iter().find(|lease| lease.token == old.token);
        let lease = lease.unwrap_or_else(|| panic!("{old:?} is not in {now:?}"));
        assert_eq!((lease.owner, lease.mode), (old.owner, old.mode), "{old:?}");
        assert_eq!(
            lease.remaining,
            Duration::from_millis(old.remaining_ms),
            "{old:?}"
        );
    }
}

#[test]
fn tokens_go_on_above_all_old_ones_and_stale_ones_are_refused() {
    let (locks, _) = restored();
    let old = token_of("plain");
    let staler = FencingToken::new(old.get() - 1).unwrap();
    assert!(locks.renew("plain", staler, SECOND).is_err());
    assert!(locks.release("plain", staler).is_err());
    locks.renew("plain", old, 20 * SECOND).unwrap();
    locks.release("plain", old).unwrap();
    for key in ["plain", "a key of later"] {
        let lease = locks.try_acquire(key, 1, SECOND).unwrap();
        assert!(lease.token() > listed().floor, "{key}");
    }
}

#[test]
fn leases_keep_their_modes_and_options() {
    let (locks, clock) = restored();
    let refused = |key| locks.try_acquire(key, 99, SECOND).unwrap_err();
    // One more reader, and no writer.
    locks
        .acquire("shared", 99, SECOND)
        .shared()
        .try_now()
        .unwrap()
        .detach();
    assert!(matches!(refused("shared"), AcquireError::Held { .. }));
    // Two of three permits are out.
    let _third = locks
        .acquire("permits", 99, SECOND)
        .permit(3)
        .try_now()
        .unwrap();
    assert!(
        locks
            .acquire("permits", 99, SECOND)
            .permit(3)
            .try_now()
            .is_err()
    );
    // Entered three times, so it takes three releases.
    let entered = token_of("reentrant");
    for _ in 0..3 {
        assert!(matches!(refused("reentrant"), AcquireError::Held { .. }));
        locks.release("reentrant", entered).unwrap();
    }
    locks.try_acquire("reentrant", 99, SECOND).unwrap().detach();

    // It had 12 seconds left; a lock-delay of 25 seconds follows.
    clock.advance(13 * SECOND);
    locks.advance();
    assert!(matches!(
        refused("lock-delay"),
        AcquireError::Delayed { .. }
    ));
    clock.advance(25 * SECOND);
    locks.advance();
    locks
        .try_acquire("lock-delay", 99, SECOND)
        .unwrap()
        .detach();
}

/// The manager does not renew it any more, since its guard has gone: its holder may, by token, up
/// to its limit.
#[test]
fn a_lease_that_the_manager_has_renewed_lasts_to_its_limit_if_its_holder_renews_it() {
    let (locks, clock) = restored();
    let renewed = token_of("auto-renew");
    // Of 90 seconds, 3 had passed. Deadlines round up to a tick.
    for second in (1..=90).filter(|second| *second != 87) {
        let _ = locks.renew("auto-renew", renewed, 5 * SECOND);
        clock.set(tenure::Timestamp::ZERO.saturating_add(second * SECOND));
        locks.advance();
        let live = locks.validate("auto-renew", renewed).is_ok();
        assert_eq!(live, second < 87, "after {second} s");
    }
}

#[test]
fn a_lock_delay_lasts_for_the_rest_of_its_time() {
    let (locks, clock) = restored();
    // One delay of 30 s began at 2 s, and one of 35 s at 0 s. The checkpoint was taken at 3 s.
    for (key, seconds) in [("after an end", 29), ("after a release", 32)] {
        let until = tenure::Timestamp::ZERO.saturating_add(seconds * SECOND);
        let refused = locks.try_acquire(key, 99, SECOND).unwrap_err();
        assert!(
            matches!(refused, AcquireError::Delayed { .. }),
            "{key}: {refused}"
        );
        clock.set(until.saturating_add(SECOND));
        locks.advance();
        locks.try_acquire(key, 99, SECOND).unwrap().detach();
    }
}
