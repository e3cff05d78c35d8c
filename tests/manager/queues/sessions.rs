//! Sessions.

use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use tenure::{AcquireError, Clock, LockManager, Loss, ReleaseError, RenewError, SessionError};
use tenure_test_support::clock::ProbedClock;
use tenure_test_support::observed::{assert_says, drain};
use tenure_test_support::setup::{assert_idle, manual, ms, pass};
use tenure_test_support::task::Task;

#[test]
fn the_leases_of_a_session_live_and_die_with_it() {
    let (manager, clock) = manual();
    let session = manager.session(1, ms(10)).expect("in range");
    let a = session.try_acquire("a").expect("free");
    let b = session.try_acquire("b").expect("free");
    assert_eq!((session.len(), manager.len()), (2, 2));
    for _ in 0..5 {
        pass(&manager, &clock, 9);
        session.keep_alive().expect("alive");
    }
    assert!(a.is_live() && b.is_live());
    assert_eq!(a.deadline(), session.deadline());
    assert_eq!(
        a.renew(ms(5)),
        Err(RenewError::InSession { token: a.token() })
    );
    b.release().expect("live");
    assert_eq!(session.len(), 1);
    pass(&manager, &clock, 10);
    assert!(!a.is_live() && !session.is_live());
    assert_eq!(
        session.keep_alive(),
        Err(SessionError::Over),
        "never revived"
    );
    assert_eq!(
        session.try_acquire("c").map(drop),
        Err(AcquireError::SessionOver)
    );
    let token = a.token();
    assert_eq!(a.release(), Err(ReleaseError::Expired { token }));
    assert_eq!(session.close(), Err(SessionError::Over));
    assert!(manager.try_acquire("a", 2, ms(10)).expect("free").token() > token);
    assert_idle(&manager);
}

/// The wheel may be late. No caller is told that a session is over and then sees it come back.
#[test]
fn a_session_past_its_deadline_is_over_before_the_wheel_knows() {
    let (manager, clock) = manual();
    let session = manager.session(1, ms(10)).expect("in range");
    let a = session.try_acquire("a").expect("free");
    clock.advance(ms(10));
    assert!(!a.is_live());
    assert_eq!(session.keep_alive(), Err(SessionError::Over));
    let next = manager.try_acquire("a", 2, ms(10)).expect("free");
    assert!(next.token() > a.token());
    manager.advance();
    assert!(next.is_live(), "the session's end doesn't touch it");
    drop((a, next));
    assert_idle(&manager);
}

#[test]
fn closing_a_session_frees_its_keys_and_skips_its_waiters() {
    let (manager, _) = manual();
    let other = manager.try_acquire("held", 9, ms(50)).expect("free");
    let session = manager.session(1, ms(50)).expect("in range");
    let a = session.try_acquire("a").expect("free");
    let mut queued = Task::pending(session.acquire("held"));
    let mut behind = Task::pending(manager.acquire("held", 2, ms(50)));
    let mut next = Task::pending(manager.acquire("a", 3, ms(50)));
    let mut lost = Task::pending(a.lost());
    let mut over = Task::pending(session.lost());
    session.close().expect("live");
    assert_eq!(
        queued.poll().expect("told").map(drop),
        Err(AcquireError::SessionOver)
    );
    assert_eq!(lost.poll(), Some(Loss::SessionOver));
    assert_eq!(over.poll(), Some(Loss::SessionOver));
    assert!(next.poll().expect("granted").is_ok());
    assert!(behind.poll().is_none());
    other.release().expect("live");
    assert!(
        behind.poll().expect("granted").is_ok(),
        "the session's place is skipped"
    );
    drop((next, behind, a));
    assert_idle(&manager);
}

#[test]
fn a_lock_delay_follows_an_expired_session_and_not_a_closed_one() {
    let (manager, clock) = manual();
    let session = || {
        manager
            .session(1, ms(10))
            .expect("in range")
            .lock_delay(ms(5))
    };
    let first = session();
    let _a = first.try_acquire("a").expect("free");
    first.close().expect("live");
    let second = session();
    let _b = second.try_acquire("a").expect("no delay after a clean end");
    pass(&manager, &clock, 10);
    let delayed = manager.try_acquire("a", 2, ms(10)).map(drop);
    assert!(
        matches!(delayed, Err(AcquireError::Delayed { .. })),
        "{delayed:?}"
    );
    pass(&manager, &clock, 6);
    assert!(manager.try_acquire("a", 2, ms(10)).is_ok());
}

#[test]
fn a_session_holds_many_leases_and_ends_them_all() {
    let (manager, clock) = manual();
    let session = manager.session(1, ms(10)).expect("in range");
    for key in 0..5_000_u64 {
        session.try_acquire(key).expect("free").detach();
    }
    pass(&manager, &clock, 5);
    session.keep_alive().expect("alive");
    pass(&manager, &clock, 5);
    assert_eq!(manager.len(), 5_000);
    pass(&manager, &clock, 5);
    assert_eq!(manager.stats().expired, 5_000);
    drop(session);
    assert_idle(&manager);
    for key in 0..5_000_u64 {
        manager
            .try_acquire(key, 2, ms(1))
            .expect("free")
            .release()
            .expect("live");
    }
}

/// Keep-alive against death: a keep-alive that said `Ok` is kept, and afterwards there is none.
#[test]
fn a_keep_alive_and_the_death_of_a_session_agree() {
    let (manager, clock) = manual();
    for round in 0..200_u64 {
        let session = manager.session(1, ms(10)).expect("in range");
        let lease = session.try_acquire(round).expect("free");
        clock.advance(ms(9));
        let kept = thread::scope(|scope| {
            let renewer = scope.spawn(|| session.keep_alive());
            clock.advance(ms(1));
            manager.advance();
            renewer.join().expect("no panic")
        });
        assert_eq!(lease.is_live(), kept.is_ok(), "round {round}");
        match kept {
            Ok(deadline) => assert_eq!(session.deadline(), deadline),
            Err(_) => assert_eq!(manager.holder(round).unwrap(), None),
        }
    }
}

/// A lock-delay is for unclean ends. While a session is being closed, a thread that looks at one of
/// its keys must not turn that key's clean end into an unclean one.
#[test]
fn a_lookup_while_a_session_is_closed_causes_no_lock_delay() {
    const KEYS: u64 = 8;
    for reading in 1..=2 * KEYS as usize {
        // The reading at which other threads look up the keys.
        let due = Arc::new(Mutex::new(None::<(usize, LockManager)>));
        let of_clock = Arc::clone(&due);
        let clock = ProbedClock::with_hook(move |clock| {
            let due = of_clock
                .lock()
                .unwrap()
                .take_if(|(at, _)| *at == clock.readings());
            let Some((_, manager)) = due else { return };
            let (done, first_done) = mpsc::channel();
            for key in 0..KEYS {
                let (manager, done) = (manager.clone(), done.clone());
                thread::spawn(move || done.send(manager.holder(key).unwrap()));
            }
            // Threads that need a locked queue can't get through before this returns.
            let _ = first_done.recv_timeout(Duration::from_secs(1));
        });
        let builder = LockManager::builder().clock(clock.clone()).driver(false);
        let manager = builder.build().expect("these options are in order");
        let session = manager.session(1, ms(50)).expect("in range");
        let session = session.lock_delay(ms(10));
        for key in 0..KEYS {
            session.try_acquire(key).expect("free").detach();
        }
        *due.lock().unwrap() = Some((clock.readings() + reading, manager.clone()));
        session.close().expect("alive");
        *due.lock().unwrap() = None;
        for key in 0..KEYS {
            let lease = manager.try_acquire(key, 2, ms(10)).map(drop);
            assert_eq!(lease, Ok(()), "key {key}, interrupted at reading {reading}");
        }
    }
}

#[test]
fn a_session_says_what_it_is_and_how_much_it_holds() {
    let (manager, _) = manual();
    let session = manager.session(7, ms(10)).expect("in range");
    assert_eq!((session.owner().0, session.ttl()), (7, ms(10)));
    assert!(session.is_empty());
    let printed = format!("{session:?}");
    assert_says(&printed, &["Session", "owner: 7", "ttl: 10ms", "deadline"]);
    let lease = session.try_acquire("k").expect("free");
    assert!(!session.is_empty());
    drop(lease);
    assert!(session.is_empty());
}

#[test]
fn the_events_of_a_sessions_lease_have_the_sessions_deadline() {
    for closes in [false, true] {
        let (manager, clock) = manual();
        let mut events = manager.events(10);
        let session = manager.session(1, ms(10)).expect("in range");
        let (deadline, lease) = (session.deadline(), session.try_acquire("k").expect("free"));
        if closes {
            session.close().expect("live");
        } else {
            pass(&manager, &clock, 12);
        }
        assert!(!lease.is_live());
        let told: Vec<_> = drain(&mut events)
            .iter()
            .map(|event| event.deadline)
            .collect();
        assert_eq!(told, [deadline; 3], "granted, ended and reclaimed");
    }
}

/// Each TTL that a caller may think of, whatever the deadline was before.
#[test]
fn several_keys_are_renewed_for_as_long_as_was_asked() {
    let (manager, clock) = manual();
    for factor in 1..=64 {
        let all = manager.acquire_all(["a", "b"], 1, ms(10)).wait();
        let all = all.expect("free");
        let before = clock.now();
        let renewed = all.renew(ms(10) * factor).expect("live");
        assert_eq!(renewed, all.deadline());
        assert_eq!(Some(renewed), before.checked_add(ms(10) * factor));
    }
}

/// More than are looked through one by one, and the wheel is late.
#[test]
fn many_sessions_that_share_a_key_are_over_in_time() {
    let (manager, clock) = manual();
    let sessions: Vec<_> = (0..40)
        .map(|owner| manager.session(owner, ms(10)).expect("in range"))
        .collect();
    let leases: Vec<_> = sessions
        .iter()
        .map(|session| session.acquire("k").shared().try_now().expect("shared"))
        .collect();
    clock.advance(ms(10));
    let next = manager.try_acquire("k", 100, ms(10)).expect("all are over");
    assert!(next.is_live());
    drop((leases, sessions, next));
    assert_idle(&manager);
}

#[test]
fn of_several_sessions_that_share_a_key_the_longest_is_told() {
    let (manager, _) = manual();
    let [long, short] = [ms(100), ms(10)].map(|ttl| manager.session(1, ttl).expect("in range"));
    let share = |session: &tenure::Session<'_>| {
        let lease = session.acquire("k").shared().try_now().expect("shared");
        lease.detach()
    };
    let (token, _) = (share(&long), share(&short));
    let holder = manager.holder("k").unwrap().expect("held");
    assert_eq!((holder.token, holder.remaining), (token, ms(100)));
}

/// The thread that first finds the session over answers its waiters. Each of them counts as one
/// that has waited.
#[test]
fn the_waiters_of_a_closed_session_are_counted() {
    let (manager, _) = manual();
    let _held = manager.try_acquire("k", 9, ms(50)).expect("free");
    let session = manager.session(1, ms(10)).expect("in range").into_owned();
    let mut waits = Task::pending(session.acquire("k"));
    assert_eq!(manager.stats().waited, 0);
    session.close().expect("live");
    assert_eq!(
        waits.poll().expect("told").unwrap_err(),
        AcquireError::SessionOver
    );
    assert_eq!(manager.stats().waited, 1);
}

/// `close` is a clean end. A thread that sweeps the key before `close` has got to it would take it
/// for an unclean one. Here `close` itself sweeps the key, when it refuses the session's waiter.
#[test]
fn a_closed_session_leaves_no_lock_delay() {
    let (manager, _) = manual();
    let session = manager
        .session(1, ms(1000))
        .expect("opens")
        .lock_delay(ms(500));
    let _held = session.try_acquire("k").expect("free");
    let mut waiting = Task::pending(session.acquire("k"));
    session.close().expect("live");
    assert_eq!(
        waiting.poll().expect("told").map(drop),
        Err(AcquireError::SessionOver)
    );
    let next = manager.try_acquire("k", 2, ms(10)).map(drop);
    assert_eq!(manager.stats().expired, 0, "nothing has expired");
    assert_eq!(next, Ok(()), "after a clean close");
}
