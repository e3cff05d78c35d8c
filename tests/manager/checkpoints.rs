//! Checkpoints: what a manager was, a later one is.

#![cfg(feature = "serde")]

mod bytes;
mod live;

use std::time::Duration;

use tenure::{
    AcquireError, Checkpoint, FencingToken, HashSeed, LockManager, ManualClock, Mode, OwnerId,
    RenewError, RestoreError, Timestamp, ValidateError,
};
use tenure_test_support::observed::assert_says;
use tenure_test_support::setup::{hold, ms, pass, share};

pub(crate) fn manual() -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    clock.set(Timestamp::from_nanos(5_000_000_000));
    let locks = LockManager::builder().clock(clock.clone()).build().unwrap();
    (locks, clock)
}

/// Through both forms, which say the same.
pub(crate) fn stored(checkpoint: &Checkpoint) -> Checkpoint {
    let bytes = Checkpoint::from_bytes(&checkpoint.to_bytes()).unwrap();
    let text = serde_json::to_string(checkpoint).unwrap();
    let text: Checkpoint = serde_json::from_str(&text).unwrap();
    assert_eq!((&bytes, &text), (checkpoint, checkpoint));
    bytes
}

/// A manager with a clock of its own that begins elsewhere.
pub(crate) fn restored(checkpoint: &Checkpoint) -> (LockManager, ManualClock) {
    restored_at(checkpoint, Timestamp::from_nanos(77_000_000))
}

pub(crate) fn restored_at(checkpoint: &Checkpoint, now: Timestamp) -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    clock.set(now);
    let builder = LockManager::builder().clock(clock.clone());
    (builder.restore(&stored(checkpoint)).unwrap(), clock)
}

#[test]
fn a_plain_lease_goes_on_with_owner_token_and_time() {
    let (locks, clock) = manual();
    let token = hold(&locks, "a", 7, ms(100));
    clock.advance(ms(30));
    let (after, clock) = restored(&locks.checkpoint());
    let holder = after.validate("a", token).unwrap();
    assert_eq!((holder.owner, holder.mode), (OwnerId(7), Mode::Exclusive));
    assert_eq!(holder.remaining, ms(70), "from the restoration on (I3)");
    let held = after.try_acquire("a", 8, ms(10)).unwrap_err();
    assert!(matches!(held, AcquireError::Held { token: named, .. } if named == token));
    // By token, as ever: renewed, not early, over at its deadline, and not again (I4).
    after.renew("a", token, ms(80)).unwrap();
    clock.advance(ms(79));
    assert!(after.validate("a", token).is_ok());
    clock.advance(ms(1));
    assert_eq!(
        after.renew("a", token, ms(9)),
        Err(RenewError::Expired { token })
    );
    assert_eq!(
        after.validate("a", token),
        Err(ValidateError::Expired { token })
    );
    let next = after.try_acquire("a", 8, ms(10)).unwrap();
    assert!(next.token() > token, "I2");
}

#[test]
fn expired_and_released_leases_stay_over() {
    let (locks, clock) = manual();
    let expired = hold(&locks, "a", 1, ms(10));
    let released = locks.try_acquire("b", 1, ms(50)).unwrap();
    let released = (released.token(), released.release().unwrap()).0;
    let shared = share(&locks, "c", 1, ms(10));
    clock.advance(ms(10));
    // No turn of the wheel has removed them.
    let checkpoint = locks.checkpoint();
    assert!(checkpoint.is_empty());
    let (after, _) = restored(&checkpoint);
    for (key, token) in [("a", expired), ("b", released), ("c", shared.token())] {
        assert_eq!(
            after.validate(key, token),
            Err(ValidateError::Expired { token }),
            "I4"
        );
        assert!(
            after.try_acquire(key, 2, ms(5)).unwrap().token() > token,
            "I2"
        );
    }
}

#[test]
fn shared_leases_and_permits_go_on_together() {
    let (locks, _) = manual();
    let read = |owner, ttl| share(&locks, "s", owner, ttl).detach();
    let shared: Vec<_> = (1..=20).map(|owner| read(owner, ms(10 * owner))).collect();
    let permit = |owner| {
        locks
            .acquire("p", owner, ms(50))
            .permit(3)
            .try_now()
            .unwrap()
            .detach()
    };
    let permits = [permit(1), permit(2)];
    let (after, clock) = restored(&locks.checkpoint());
    let tokens = |key| {
        after
            .holders(key)
            .unwrap()
            .iter()
            .map(|holder| holder.token)
            .collect::<Vec<_>>()
    };
    assert_eq!(tokens("s"), shared);
    assert_eq!(tokens("p"), permits);
    assert!(after.try_acquire("s", 9, ms(5)).is_err(), "I1");
    let another = share(&after, "s", 30, ms(5));
    assert!(another.token() > shared[19]);
    let third = after.acquire("p", 3, ms(5)).permit(3).try_now().unwrap();
    assert!(after.acquire("p", 4, ms(5)).permit(3).try_now().is_err());
    drop((another, third));
    // Each lease ends at its own deadline, and no queue stays behind.
    for owner in 1..=20 {
        clock.advance(ms(10));
        after.advance();
        assert_eq!(tokens("s").len(), 20 - owner);
    }
    assert!(after.is_empty() && after.next_wakeup().is_none_or(|_| after.advance() == 0));
    assert!(after.try_acquire("s", 9, ms(5)).is_ok() && after.try_acquire("p", 9, ms(5)).is_ok());
}

#[test]
fn a_lease_that_was_entered_twice_is_left_twice() {
    for mode in [Mode::Exclusive, Mode::Permit { of: 2 }] {
        let enter = |locks: &LockManager| {
            let entry = locks.acquire("a", 1, ms(50)).mode(mode).reentrant();
            entry.try_now().unwrap().detach()
        };
        let (locks, _) = manual();
        let token = (enter(&locks), enter(&locks)).1;
        let (after, _) = restored(&locks.checkpoint());
        assert_eq!(enter(&after), token);
        for _ in 0..3 {
            assert!(after.try_acquire("a", 2, ms(5)).is_err());
            after.release("a", token).unwrap();
        }
        assert!(after.try_acquire("a", 2, ms(5)).is_ok());
    }
}

#[test]
fn lease_options_hold_after_a_restart() {
    let (locks, clock) = manual();
    let delayed = locks.acquire("delay", 1, ms(10)).lock_delay(ms(20));
    delayed.try_now().unwrap().detach();
    let held = locks.acquire("hold", 1, ms(50)).min_hold(ms(30));
    let held = held.try_now().unwrap().detach();
    clock.advance(ms(1));
    let (after, clock) = restored(&locks.checkpoint());
    let delay = |key| match after.try_acquire(key, 2, ms(5)) {
        Err(AcquireError::Delayed { remaining }) => Some(remaining),
        _ => None,
    };
    after.release("hold", held).unwrap();
    // 30 ms and a tick from the grant on, which was a millisecond before.
    assert_eq!(delay("hold"), Some(ms(30)));
    pass(&after, &clock, 9);
    assert_eq!(delay("delay"), Some(ms(20)), "it has expired now");
    clock.advance(ms(49));
    after.advance();
    assert_eq!((delay("delay"), delay("hold")), (None, None));
}

/// The guard for which the manager has renewed a lease is gone with its process. So the lease ends
/// after its TTL, unless its holder renews it by token; and then at the limit that it was given.
#[test]
fn after_a_restart_the_holder_has_to_renew_a_lease_with_auto_renew() {
    for renews in [false, true] {
        let (locks, clock) = manual();
        let kept = locks.acquire("keep", 1, ms(9)).auto_renew(ms(60));
        let kept = kept.try_now().unwrap();
        pass(&locks, &clock, 30);
        let (after, clock) = restored(&locks.checkpoint());
        let mut lasted = 0;
        while after.validate("keep", kept.token()).is_ok() {
            if renews {
                after.renew("keep", kept.token(), ms(9)).unwrap();
            }
            clock.advance(ms(1));
            after.advance();
            lasted += 1;
        }
        // It was renewed within the last third, and the limit is counted from the tick after the
        // grant.
        assert!(
            if renews {
                lasted == 31
            } else {
                (6..=9).contains(&lasted)
            },
            "{lasted} ms"
        );
    }
}

/// Each hold takes with it what it has asked for, after a restart too.
#[test]
fn holds_are_kept_apart() {
    let (locks, _) = manual();
    let enter = |ttl| locks.acquire("a", 1, ms(ttl)).reentrant();
    let token = enter(20).try_now().unwrap().detach();
    enter(500).lock_delay(ms(1_000)).try_now().unwrap().detach();
    let (after, clock) = restored(&locks.checkpoint());
    assert_eq!(after.holder("a").unwrap().unwrap().remaining, ms(500));
    after.release("a", token).unwrap();
    assert_eq!(after.holder("a").unwrap().unwrap().remaining, ms(20));
    clock.advance(ms(20));
    assert!(after.try_acquire("a", 2, ms(5)).is_ok(), "no delay");
}

#[test]
fn lock_delays_outlast_a_restart() {
    let (locks, clock) = manual();
    // A lease that is revoked, one that expires and is swept, one that is not swept, and one beside
    // another sharer.
    let acquire = |key: &'static str, ttl| locks.acquire(key, 1, ttl).lock_delay(ms(40));
    acquire("revoked", ms(10)).try_now().unwrap().detach();
    locks.revoke("revoked").unwrap();
    acquire("swept", ms(5)).try_now().unwrap().detach();
    clock.advance(ms(5));
    locks.advance();
    acquire("unswept", ms(5))
        .shared()
        .try_now()
        .unwrap()
        .detach();
    acquire("shared", ms(5))
        .shared()
        .try_now()
        .unwrap()
        .detach();
    let stays = locks.acquire("shared", 2, ms(60)).shared();
    let stays = stays.try_now().unwrap().detach();
    clock.advance(ms(5));
    let checkpoint = locks.checkpoint();
    assert_eq!(checkpoint.delayed().count(), 4);
    let before = ["revoked", "swept", "unswept", "shared"].map(|key| {
        let delay = locks.acquire(key, 3, ms(5)).shared().try_now().unwrap_err();
        (key, delay)
    });
    let (after, clock) = restored(&checkpoint);
    assert_eq!(after.len(), 1);
    for (key, delay) in before {
        let again = after.acquire(key, 3, ms(5)).shared().try_now().unwrap_err();
        assert_eq!(again, delay, "{key}");
    }
    clock.advance(ms(40));
    after.advance();
    assert_eq!(after.holders("shared").unwrap().len(), 1);
    assert!(after.acquire("shared", 3, ms(5)).shared().try_now().is_ok());
    after.release("shared", stays).unwrap();
    for key in ["revoked", "swept", "unswept", "shared"] {
        assert!(after.try_acquire(key, 3, ms(5)).is_ok(), "{key}");
    }
}

#[test]
fn a_sessions_leases_are_on_their_own() {
    let (locks, clock) = manual();
    let session = locks.session(5, ms(30)).unwrap();
    let plain = session.try_acquire("a").unwrap().detach();
    let shared = session.acquire("b").shared().try_now().unwrap().detach();
    let closed = locks.session(6, ms(30)).unwrap();
    closed.try_acquire("c").unwrap().detach();
    closed.close().unwrap();
    clock.advance(ms(10));
    let (after, clock) = restored(&locks.checkpoint());
    assert_eq!(after.len(), 2);
    for (key, token) in [("a", plain), ("b", shared)] {
        assert_eq!(after.holder(key).unwrap().unwrap().remaining, ms(20));
        after.renew(key, token, ms(50)).unwrap();
    }
    clock.advance(ms(49));
    assert!(after.validate("a", plain).is_ok());
    after.release("b", shared).unwrap();
    clock.advance(ms(1));
    assert!(after.validate("a", plain).is_err());
}

#[test]
fn waiters_are_not_part_of_it() {
    let (locks, _) = manual();
    let token = hold(&locks, "a", 1, ms(50));
    let mut waits = Box::pin(locks.acquire("a", 2, ms(50)));
    let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
    assert!(waits.as_mut().poll(context).is_pending());
    let (after, _) = restored(&locks.checkpoint());
    after.release("a", token).unwrap();
    assert!(
        after.try_acquire("a", 3, ms(5)).is_ok(),
        "nobody comes before"
    );
}

#[test]
fn grace_is_added_to_every_lease_and_to_nothing_else() {
    let (locks, _) = manual();
    hold(&locks, "a", 1, ms(50));
    share(&locks, "b", 1, ms(50)).detach();
    let kept = locks.acquire("c", 1, ms(50)).min_hold(ms(10)).try_now();
    kept.unwrap().release().unwrap();
    let checkpoint = locks.checkpoint();
    let builder = || LockManager::builder().clock(ManualClock::new());
    let after = builder().restore_with_grace(&checkpoint, ms(25)).unwrap();
    for key in ["a", "b"] {
        assert_eq!(after.holder(key).unwrap().unwrap().remaining, ms(75));
    }
    let delayed = after.try_acquire("c", 2, ms(5)).unwrap_err();
    assert!(matches!(delayed, AcquireError::Delayed { remaining } if remaining == ms(11)));
    let endless = builder().restore_with_grace(&checkpoint, Duration::MAX);
    assert!(matches!(endless, Err(RestoreError::TooLong { .. })));
}

/// An endless option stays endless under a clock, a tick and a grace for which that is less.
#[test]
fn lease_options_without_an_end_are_restored_as_such() {
    let (locks, _) = manual();
    let renewed = locks.acquire("a", 1, ms(50)).auto_renew(Duration::MAX);
    let renewed = renewed.try_now().unwrap().detach();
    let held = locks.acquire("b", 1, ms(50)).min_hold(Duration::MAX);
    held.try_now().unwrap().detach();
    let checkpoint = locks.checkpoint();
    for (tick, grace) in [(ms(1), ms(25)), (ms(1) / 2, Duration::ZERO)] {
        let clock = ManualClock::new();
        clock.advance(ms(1_000));
        let builder = LockManager::builder().clock(clock.clone()).tick(tick);
        let after = builder.restore_with_grace(&checkpoint, grace).unwrap();
        for _ in 0..100 {
            after.renew("a", renewed, ms(50)).unwrap();
            clock.advance(ms(10));
            after.advance();
        }
        assert_eq!(after.holder("b").unwrap(), None);
        let kept = after.try_acquire("b", 2, ms(5)).unwrap_err();
        assert!(matches!(kept, AcquireError::Delayed { .. }), "{kept:?}");
    }
}

#[test]
fn another_tick_rounds_up_and_never_down() {
    let (locks, clock) = manual();
    hold(&locks, "a", 1, ms(50));
    share(&locks, "b", 1, ms(50)).detach();
    clock.advance(Duration::from_nanos(300_001));
    let left = Duration::from_nanos(50_000_000 - 300_001);
    for tick in [Duration::from_micros(100), ms(7), ms(1000)] {
        let (clock, builder) = (ManualClock::new(), LockManager::builder().tick(tick));
        clock.set(Timestamp::from_nanos(123_456_789));
        let after = builder.clock(clock).restore(&locks.checkpoint()).unwrap();
        for key in ["a", "b"] {
            let remaining = after.holder(key).unwrap().unwrap().remaining;
            assert!(
                (left..left + tick).contains(&remaining),
                "{remaining:?} (I3)"
            );
        }
    }
}

#[test]
fn long_names_are_found_again_under_the_seed_of_the_checkpoint() {
    let name = "a name of more than fifteen bytes";
    let locks = LockManager::new();
    let token = hold(&locks, name, 1, ms(60_000));
    let checkpoint = locks.checkpoint();
    let after = LockManager::builder().restore(&checkpoint).unwrap();
    assert_eq!(
        after.holder(name).unwrap().map(|holder| holder.token),
        Some(token)
    );
    let same = LockManager::builder().hash_seed(checkpoint.hash_seed());
    assert!(same.restore(&checkpoint).is_ok());
    let other = LockManager::builder().hash_seed(HashSeed::new(1));
    assert_eq!(
        other.restore(&checkpoint).unwrap_err(),
        RestoreError::HashSeed
    );
    assert!(!format!("{checkpoint:?}").contains(&checkpoint.hash_seed().get().to_string()));
}

#[test]
fn a_checkpoint_says_what_is_in_it_and_prints_no_leases() {
    let (locks, _) = manual();
    hold(&locks, "a", 123_456, ms(50));
    let token = hold(&locks, "b", 123_456, ms(50));
    let checkpoint = locks.checkpoint();
    assert_eq!((checkpoint.len(), checkpoint.is_empty()), (2, false));
    assert!(checkpoint.floor() >= Some(token));
    assert_eq!(checkpoint.last_applied(), None, "it is no replica's");
    let printed = format!("{checkpoint:?}");
    let floor = format!("floor: {:?}", checkpoint.floor());
    assert_says(&printed, &["Checkpoint", "leases: 2", "tick: 1ms", &floor]);
    assert!(!printed.contains("123456"), "{printed}");
}

#[test]
fn plain_leases_take_no_more_memory_than_before() {
    let (locks, _) = manual();
    for key in 0..1_000 {
        hold(&locks, key, 1, ms(50));
    }
    let (after, _) = restored(&locks.checkpoint());
    let (before, after) = (locks.stats(), after.stats());
    assert_eq!((after.leases, after.granted), (1_000, 1_000));
    assert!(after.cells <= before.cells, "{after:?} after {before:?}");
}

#[test]
fn more_leases_than_may_be_held_keep_their_slots() {
    // As a checkpoint has that was taken while a slot passed from one key to another.
    let (locks, _) = manual();
    for key in 0..3 {
        hold(&locks, key, 1, ms(50));
    }
    let kept = locks.acquire(3, 1, ms(50)).min_hold(ms(10)).try_now();
    kept.unwrap().release().unwrap();
    let checkpoint = locks.checkpoint();
    let builder = |keys| {
        LockManager::builder()
            .clock(ManualClock::new())
            .max_keys(keys)
    };
    for (max_keys, too_many) in [(4, 0), (3, 1), (2, 2)] {
        let after = builder(max_keys).restore(&checkpoint).unwrap();
        for key in 0..=too_many {
            let full = after.try_acquire(4, 1, ms(5)).unwrap_err();
            assert!(matches!(full, AcquireError::CapacityExceeded { .. }));
            after.revoke(key).unwrap();
        }
        assert!(after.try_acquire(4, 1, ms(5)).is_ok(), "{max_keys}");
    }
}

#[test]
fn a_restore_refuses_the_options_that_the_builder_refuses() {
    let checkpoint = LockManager::new().checkpoint();
    let refused = LockManager::builder()
        .tick(Duration::ZERO)
        .restore(&checkpoint);
    assert!(matches!(refused, Err(RestoreError::Build(_))));
}

#[test]
fn a_raised_floor_is_below_all_tokens_to_come() {
    let (locks, _) = manual();
    let token = hold(&locks, "a", 1, ms(50));
    let mut checkpoint = locks.checkpoint();
    let seen = FencingToken::new(1 << 40).unwrap();
    checkpoint.raise_floor(seen).unwrap();
    checkpoint.raise_floor(FencingToken::MIN).unwrap();
    assert_eq!(checkpoint.floor(), Some(seen));
    let (after, _) = restored(&checkpoint);
    assert!(after.validate("a", token).is_ok());
    assert!(after.try_acquire("b", 1, ms(50)).unwrap().token() > seen);
    let refused = checkpoint.raise_floor(FencingToken::MAX);
    assert!(matches!(refused, Err(RestoreError::Floor { .. })));
}

#[test]
fn tokens_at_the_end_of_their_range_are_restored_and_go_on() {
    let (locks, _) = manual();
    let most = FencingToken::new((1 << 63) - 1 - (1 << 56)).unwrap();
    let lease = locks
        .acquire("a", 1, ms(50))
        .at_least(most)
        .try_now()
        .unwrap();
    let token = lease.detach();
    let (after, _) = restored(&locks.checkpoint());
    assert!(after.validate("a", token).is_ok());
    // Through resizes too.
    for key in 0..2000 {
        let next = hold(&after, key, 1, ms(50));
        assert!(next > token);
    }
}

#[test]
fn a_million_tokens_later_a_restored_lease_is_still_itself() {
    let (locks, _) = manual();
    let token = hold(&locks, "a", 1, ms(50));
    let mut checkpoint = locks.checkpoint();
    for _ in 0..5 {
        let (after, _) = restored(&checkpoint);
        // Its bucket, and all others, are used, moved and moved back.
        let mut leases = vec![];
        for key in 0..3000 {
            leases.push(after.try_acquire(key, 2, ms(50)).unwrap());
        }
        assert!(leases.iter().all(|lease| lease.token() > token));
        drop(leases);
        while after.advance() > 0 {}
        assert_eq!(
            after.holder("a").unwrap().map(|holder| holder.token),
            Some(token)
        );
        checkpoint = after.checkpoint();
        assert_eq!(checkpoint.len(), 1);
    }
    let (after, _) = restored(&checkpoint);
    after.release("a", token).unwrap();
}

/// In the very tick in which a key is free again, and beside options that a lease has not.
#[test]
fn a_restore_adds_no_lock_delay() {
    let (locks, clock) = manual();
    let least = locks.acquire("was free", 1, ms(50)).min_hold(ms(10));
    least.try_now().unwrap().release().unwrap();
    let Err(AcquireError::Delayed { remaining }) = locks.try_acquire("was free", 2, ms(5)) else {
        panic!("it is delayed");
    };
    let delayed = locks.acquire("delayed", 1, ms(50)).lock_delay(ms(10));
    let delayed = delayed.try_now().unwrap().detach();
    clock.advance(remaining);
    let checkpoint = locks.checkpoint();
    assert_eq!(checkpoint.delayed().count(), 0);
    // In the midst of a tick, so that whatever is rounded shows.
    let (after, _) = restored_at(&checkpoint, Timestamp::from_nanos(77_500_000));
    assert!(after.try_acquire("was free", 2, ms(5)).is_ok());
    after.release("delayed", delayed).unwrap();
    assert!(after.try_acquire("delayed", 2, ms(5)).is_ok());
}

/// Among many leases too.
#[test]
fn the_holds_of_a_lease_stay_in_their_order() {
    let (locks, _) = manual();
    for key in 0..100 {
        hold(&locks, key, 5, ms(4));
    }
    let ttls: Vec<u64> = (1..=30).map(|ttl| ttl * 7 % 31).collect();
    for &ttl in &ttls {
        let entry = locks.acquire("a", 1, ms(ttl)).reentrant();
        entry.try_now().unwrap().detach();
    }
    let checkpoint = serde_json::to_value(locks.checkpoint()).unwrap();
    let owns = |lease: &&serde_json::Value| lease["owner"] == 1;
    let leases = checkpoint["leases"].as_array().unwrap().iter().filter(owns);
    let saved: Vec<u64> = leases
        .map(|lease| lease["remaining"].as_u64().unwrap() / 1_000_000)
        .collect();
    assert_eq!(saved, ttls);
}

#[test]
fn permits_values_and_a_set_limit_are_restored() {
    let (locks, _) = manual();
    let ask = |locks: &LockManager, count| {
        let request = locks.acquire("k", 1, ms(50)).permits(count, 3);
        request.try_now().map(tenure::Lease::detach)
    };
    ask(&locks, 1).unwrap();
    locks.set_limit("k", 7).unwrap();
    locks.set_limit("free", 1).unwrap();
    let token = ask(&locks, 3).unwrap();
    ask(&locks, 2).unwrap();
    locks.set_value("k", token, b"\xff").unwrap();
    let text = locks.acquire("other", 2, ms(50)).value("Zürich \"7\"");
    text.try_now().unwrap().detach();
    let checkpoint = stored(&locks.checkpoint());
    let json = serde_json::to_string(&checkpoint).unwrap();
    assert!(
        json.contains(r#""Zürich \"7\"""#),
        "text stays text: {json}"
    );
    assert_eq!(
        serde_json::from_str::<Checkpoint>(&json).unwrap(),
        checkpoint
    );

    let builder = LockManager::builder().clock(ManualClock::new());
    let restored = builder.restore(&checkpoint).unwrap();
    let attributes = |holder: tenure::Holder| (holder.token, holder.permits, holder.value);
    let mut listed = checkpoint.leases().map(attributes);
    assert!(listed.any(|own| own == (token, 3, Some(b"\xff".into()))));
    for key in ["k", "other"] {
        let of = |locks: &LockManager| locks.holders(key).unwrap().into_iter().map(attributes);
        assert!(of(&restored).eq(of(&locks)));
    }
    assert!(ask(&restored, 2).is_err());
    assert!(ask(&restored, 1).is_ok(), "the seventh");
    let two = restored.acquire("free", 1, ms(50)).permits(2, 3).try_now();
    let error = tenure::AcquireError::PermitCount { count: 2, of: 1 };
    assert_eq!(two.map(drop), Err(error));
}
