//! Acquisitions that would wait for their own owner's lease.

use super::*;

/// The answer to an acquisition that is polled once.
fn answer(acquire: Acquire<'_>) -> Option<Result<(), AcquireError>> {
    Task::new(acquire).poll().map(|answer| answer.map(drop))
}

fn is_deadlock(answer: Option<&Result<(), AcquireError>>) -> bool {
    matches!(answer, Some(Err(AcquireError::Deadlock { .. })))
}

#[test]
fn a_reader_that_asks_for_its_own_key_is_told_of_the_deadlock() {
    for depth in [0, 8] {
        let (locks, _) = manual_with(LockManager::builder().deadlock_detection(depth));
        let mine = share(&locks, "a", 1, HOUR);
        let told = answer(locks.acquire("a", 1, HOUR).reentrant());
        assert!(is_deadlock(told.as_ref()), "depth {depth}: {told:?}");
        // Others that share it don't change that: they may leave, and its own lease stays.
        let other = share(&locks, "a", 2, HOUR);
        let told = answer(locks.acquire("a", 1, HOUR).reentrant());
        assert!(is_deadlock(told.as_ref()), "depth {depth}: {told:?}");
        let Some(Err(AcquireError::Deadlock { cycle })) = told else {
            unreachable!()
        };
        assert_eq!(cycle.waits, [(mine.owner(), mine.key())]);
        assert_eq!(locks.deadlocks().last(), Some(&*cycle));
        // Other threads of the owner may release it.
        if depth == 0 {
            let mut waits = Task::pending(locks.acquire("a", 1, HOUR));
            drop((mine, other));
            drop(waits.granted());
        }
    }
}

/// Whatever lease it is, if it can't be entered and shuts its own owner out.
#[test]
fn no_reentrant_acquisition_waits_for_its_owners_own_lease() {
    let (locks, _clock) = manual();
    let far = FencingToken::new(1 << 40).expect("in range");
    let session = locks.session(1, HOUR).expect("in range");
    let of = |key| locks.acquire(key, 1, HOUR).reentrant();
    let _permit = locks
        .acquire("permit", 1, HOUR)
        .permit(2)
        .try_now()
        .expect("free");
    let _plain = locks.try_acquire("plain", 1, HOUR).expect("free");
    let _within = session.try_acquire("within").expect("free");
    for (name, acquire) in [
        ("exclusive beside a permit", of("permit")),
        ("shared beside a permit", of("permit").shared()),
        ("one permit in all", of("permit").permit(1)),
        ("a token that is too low", of("plain").at_least(far)),
        ("from a session", session.acquire("plain").reentrant()),
        ("from outside of its session", of("within")),
    ] {
        let told = answer(acquire);
        assert!(is_deadlock(told.as_ref()), "{name}: {told:?}");
    }
    assert_eq!(locks.waiting(), 0);
    // It waits if others can resolve the conflict, and enters a lease that can be entered.
    let _other = locks
        .acquire("permit", 2, HOUR)
        .permit(2)
        .try_now()
        .expect("one of two");
    assert_eq!(answer(of("permit").permit(3).at_least(far)), None);
    assert_eq!(answer(of("permit").permit(2)), Some(Ok(())));
    assert_eq!(answer(of("plain").shared()), Some(Ok(())));
    assert!(matches!(
        of("plain").at_least(far).try_now(),
        Err(AcquireError::Held { owner, .. }) if owner.0 == 1
    ));
}
