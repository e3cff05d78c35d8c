//! `lock_delay`: a key is not granted for a time after a lease; `lift_delay`: an operator ends that
//! time.

use std::time::Duration;

use tenure::replica::{Command, Outcome, Refusal};
use tenure::{AcquireError, EventKind, Key, LiftError, LockManager, ManualClock};
use tenure_test_support::observed::kinds_and_owners;
use tenure_test_support::setup::{assert_idle, just_under, limited, manual, manual_with, ms, pass};
use tenure_test_support::task::Task;

const MINUTE: Duration = Duration::from_secs(60);

/// A holder of "a" that crashes: its lease of 10 ms is over, and swept or not.
fn crash(locks: &LockManager, clock: &ManualClock, swept: bool) {
    let lease = locks.acquire("a", 1, ms(10)).lock_delay(MINUTE);
    lease.try_now().expect("free").detach();
    clock.advance(ms(10));
    if swept {
        locks.advance();
    }
}

#[test]
fn the_first_waiter_is_granted_the_key_when_its_delay_is_lifted() {
    for swept in [true, false] {
        let (locks, clock) = manual();
        crash(&locks, &clock, swept);
        let mut first = Task::new(locks.acquire("a", 2, ms(10)));
        let mut second = Task::new(locks.acquire("a", 3, ms(10)));
        assert!(first.poll().is_none() && second.poll().is_none());
        clock.advance(ms(5));
        assert_eq!(locks.lift_delay("a"), Ok(ms(59_995)));
        let lease = first.granted();
        assert!(second.poll().is_none(), "I1");
        assert_eq!(lease.remaining(), ms(10));
        drop(lease);
        assert!(second.poll().is_some(), "a clean end has no delay");
    }
}

#[test]
fn a_delay_that_is_pending_because_nothing_swept_the_lease_is_lifted() {
    let (locks, clock) = manual();
    crash(&locks, &clock, false);
    assert_eq!(locks.lift_delay("a"), Ok(MINUTE));
    drop(locks.try_acquire("a", 2, ms(10)).expect("free"));

    // The same of a session.
    let session = locks.session(1, ms(10)).expect("in range");
    let session = session.lock_delay(MINUTE);
    session.try_acquire("b").expect("free").detach();
    clock.advance(ms(10));
    assert_eq!(locks.lift_delay("b"), Ok(MINUTE));
    drop(locks.try_acquire("b", 2, ms(10)).expect("free"));
}

#[test]
fn the_delay_of_a_live_lease_stays() {
    let (locks, clock) = manual();
    let lease = locks.acquire("a", 1, ms(10)).lock_delay(MINUTE);
    lease.min_hold(MINUTE).try_now().expect("free").detach();
    assert_eq!(locks.lift_delay("a"), Err(LiftError::NotDelayed));
    assert!(locks.holder("a").unwrap().is_some(), "I3");
    clock.advance(ms(10));
    let refused = locks.try_acquire("a", 2, ms(10)).map(drop);
    assert_eq!(refused, Err(AcquireError::Delayed { remaining: MINUTE }));

    // Of two owners that share a key, one has crashed.
    for (owner, ttl) in [(1, ms(10)), (2, MINUTE * 2)] {
        let lease = locks.acquire("b", owner, ttl).shared().lock_delay(MINUTE);
        lease.try_now().expect("shared").detach();
    }
    clock.advance(ms(10));
    let share = |owner| {
        let lease = locks.acquire("b", owner, ms(10)).shared().try_now();
        lease.map(|lease| _ = lease.detach())
    };
    assert!(share(3).is_err());
    assert_eq!(locks.lift_delay("b"), Ok(MINUTE));
    share(3).expect("nothing keeps the key free");
    locks.revoke("b").expect("held");
    assert!(matches!(share(4), Err(AcquireError::Delayed { .. })));
}

#[test]
fn a_key_without_a_lock_delay_has_nothing_to_lift() {
    let (locks, clock) = manual();
    assert_eq!(locks.lift_delay("never seen"), Err(LiftError::NotDelayed));
    let held = locks.try_acquire("held", 1, ms(10)).expect("free");
    assert_eq!(locks.lift_delay("held"), Err(LiftError::NotDelayed));
    assert!(held.is_live());
    crash(&locks, &clock, true);
    locks.lift_delay("a").expect("delayed");
    assert_eq!(locks.lift_delay("a"), Err(LiftError::NotDelayed), "twice");
    crash(&locks, &clock, true);
    clock.advance(MINUTE);
    assert_eq!(locks.lift_delay("a"), Err(LiftError::NotDelayed), "past");
    let error = LiftError::NotDelayed.to_string();
    assert!(error.contains("acquire") && error.contains("revoke"));
}

/// I9: a key in a lock-delay has a slot under `max_keys`.
#[test]
fn the_slot_of_a_key_comes_back_when_its_delay_is_lifted() {
    for waits in [false, true] {
        let (locks, clock) = limited(1);
        crash(&locks, &clock, true);
        let mut waiter = Task::new(locks.acquire("a", 2, ms(10)));
        assert!(!waits || waiter.poll().is_none());
        let other = || locks.try_acquire("b", 3, ms(10)).map(drop);
        let full = Err(AcquireError::CapacityExceeded { capacity: 1 });
        assert_eq!(other(), full);
        locks.lift_delay("a").expect("delayed");
        assert_eq!(locks.len(), usize::from(waits), "the waiter has it");
        assert_eq!(other(), if waits { full } else { Ok(()) });
        drop(locks.try_acquire("c", 3, ms(10)));
        assert_eq!(locks.len(), usize::from(waits));
    }
}

#[test]
fn events_and_snapshots_tell_of_a_lifted_delay_as_of_one_that_is_past() {
    for waits in [false, true] {
        let told = [false, true].map(|lifts| {
            let (locks, clock) = manual_with(LockManager::builder().introspection(true));
            let mut events = locks.events(100);
            crash(&locks, &clock, true);
            let mut waiter = Task::new(locks.acquire("a", 2, ms(10)));
            assert!(!waits || waiter.poll().is_none());
            assert_eq!(locks.snapshot()[0].delayed, Some(MINUTE));
            if lifts {
                locks.lift_delay("a").expect("delayed");
            } else {
                clock.advance(MINUTE);
                locks.advance();
            }
            let keys = locks.snapshot();
            assert_eq!(keys.len(), usize::from(waits));
            assert!(keys.iter().all(|key| key.delayed.is_none()));
            kinds_and_owners(&mut events)
        });
        assert_eq!(told[0], told[1]);
        let last = if waits {
            (EventKind::Granted, 2)
        } else {
            (EventKind::Reclaimed, 1)
        };
        assert_eq!(told[1].last(), Some(&last), "{:?}", told[1]);
    }
}

/// Logs and answers that were stored hold commands and outcomes by their discriminants.
#[test]
fn stored_commands_and_outcomes_keep_their_discriminants() {
    let key = Key::from_raw(7);
    let discriminant = |command: &Command| postcard::to_vec(command).expect("memory")[0];
    assert_eq!(discriminant(&Command::Revoke { key }), 3);
    assert_eq!(discriminant(&Command::Advance), 6);
    assert_eq!(discriminant(&Command::LiftDelay { key }), 7);
    let discriminant = |outcome: &Outcome| postcard::to_vec(outcome).expect("memory")[0];
    let refused = Outcome::Refused(Refusal::Permits { of: 0 });
    assert_eq!(
        (discriminant(&Outcome::NotHeld), discriminant(&refused)),
        (7, 8)
    );
    let remaining = MINUTE;
    let lifted = Outcome::DelayLifted { remaining };
    let bytes = postcard::to_vec(&lifted).expect("memory");
    assert_eq!(bytes[0], 9);
    assert_eq!(postcard::from_bytes(&bytes), Ok(lifted));
}

/// A lease that is revoked in the midst of a tick is followed by the whole of its lock-delay.
#[test]
fn a_lock_delay_after_a_revocation_is_no_shorter_than_it_says() {
    let (manager, clock) = manual();
    let _lease = manager
        .acquire("k", 1, ms(50))
        .lock_delay(ms(5))
        .try_now()
        .expect("free");
    clock.advance(Duration::from_micros(500));
    manager.revoke("k").expect("held");
    clock.advance(just_under(ms(5)));
    let early = manager.try_acquire("k", 2, ms(10)).map(drop);
    assert!(
        matches!(early, Err(AcquireError::Delayed { .. })),
        "{early:?}"
    );
    pass(&manager, &clock, 2);
    assert!(manager.try_acquire("k", 2, ms(10)).is_ok());
}

#[test]
fn a_lock_delay_follows_an_unclean_end_only() {
    let (manager, clock) = manual();
    let delayed = || manager.acquire("k", 1, ms(10)).lock_delay(ms(20));
    delayed().try_now().expect("free").release().expect("live");
    let lease = delayed().try_now().expect("no delay after a clean release");
    pass(&manager, &clock, 10);
    assert!(!lease.is_live());
    let refused = manager.try_acquire("k", 2, ms(10)).map(drop);
    assert!(
        matches!(refused, Err(AcquireError::Delayed { .. })),
        "{refused:?}"
    );
    let mut next = Task::pending(manager.acquire("k", 2, ms(10)));
    pass(&manager, &clock, 19);
    assert!(next.poll().is_none());
    assert!(manager.holder("k").unwrap().is_none());
    pass(&manager, &clock, 2);
    assert!(next.poll().expect("granted").is_ok());
    drop(next);

    let _lease = delayed().try_now().expect("free");
    manager.revoke("k").expect("held");
    assert!(matches!(
        manager.try_acquire("k", 2, ms(10)),
        Err(AcquireError::Delayed { .. })
    ));
    pass(&manager, &clock, 21);
    assert!(manager.try_acquire("k", 2, ms(10)).is_ok());
    assert_idle(&manager);
}
