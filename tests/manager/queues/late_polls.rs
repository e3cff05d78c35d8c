//! Answers that are looked at late: a future may be polled long after its lease was granted.

use std::time::{Duration, Instant};

use tenure::recipes::Election;
use tenure::{AcquireError, Builder, LockManager, Mode};
use tenure_test_support::setup::{HOUR, SECOND, assert_idle, manual, ms, share};
use tenure_test_support::task::Task;
use tenure_test_support::threads::on_threads;

#[test]
fn a_lease_that_has_ended_before_the_poll_is_waited_for_again() {
    for mode in [Mode::Exclusive, Mode::Shared, Mode::Permit { of: 2 }] {
        for end in ["expiry", "revocation", "release"] {
            let (locks, clock) = manual();
            let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
            let mut late = Task::pending(locks.acquire("a", 2, SECOND).mode(mode));
            held.release().expect("it is live");
            assert_eq!(late.wakes(), 1);
            let token = || locks.holder("a").unwrap().expect("owner 2").token;
            match end {
                "expiry" => clock.advance(2 * SECOND),
                "revocation" => _ = locks.revoke("a").expect("it is live"),
                _ => locks.release("a", token()).expect("it is live"),
            }
            let other = locks.try_acquire("a", 3, HOUR).expect("it is free again");

            assert!(late.poll().is_none(), "I1, I4: {mode:?}, {end}");
            assert_eq!((locks.waiting(), other.is_live()), (1, true));
            let before = other.token();
            other.release().expect("nothing has touched it");
            assert_eq!(late.wakes(), 2);
            let lease = late.granted();
            assert!(lease.is_live() && lease.token() > before, "I2");
            assert_eq!((lease.mode(), lease.remaining()), (mode, SECOND));
            lease.release().expect("it is live");
            assert_idle(&locks);
        }
    }
}

#[test]
fn a_late_poll_of_a_free_key_is_granted_anew_at_once() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let before = held.token();
    let mut late = Task::pending(locks.acquire("a", 2, SECOND));
    drop(held);
    clock.advance(HOUR);
    locks.advance();
    let lease = late.granted();
    assert_eq!(lease.remaining(), SECOND, "I3: it counts from this grant");
    assert!(lease.token() > before, "I2");
    drop(lease);
    assert_eq!((locks.len(), locks.waiting()), (0, 0));
}

/// I5: the deadline that it was granted with has passed, and it goes on.
#[test]
fn a_lease_that_was_renewed_before_the_poll_is_handed_out() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut late = Task::pending(locks.acquire("a", 2, SECOND));
    drop(held);
    let token = locks.holder("a").unwrap().expect("owner 2").token;
    locks.renew("a", token, HOUR).expect("it is live");
    clock.advance(60 * SECOND);
    locks.advance();
    let lease = late.granted();
    assert_eq!((lease.token(), lease.is_live()), (token, true));
}

#[test]
fn a_lease_whose_session_is_over_before_the_poll_says_so() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let session = locks.session(2, SECOND).expect("opens");
    let mut late = Task::pending(session.acquire("a"));
    drop(held);
    clock.advance(2 * SECOND);
    let other = locks.try_acquire("a", 3, HOUR).expect("it is free again");
    let answer = late
        .poll()
        .map(|answer| answer.map(|lease| lease.is_live()));
    assert_eq!(answer, Some(Err(AcquireError::SessionOver)));
    drop(other);
    assert_eq!((locks.len(), locks.waiting()), (0, 0));
}

#[test]
fn a_lease_of_a_session_that_goes_on_is_handed_out_however_late() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let session = locks.session(2, SECOND).expect("opens");
    let mut late = Task::pending(session.acquire("a"));
    drop(held);
    for _ in 0..10 {
        clock.advance(SECOND / 2);
        session.keep_alive().expect("it is live");
        locks.advance();
    }
    let lease = late.granted();
    assert!(lease.is_live());
    // Revoked, it is asked for again in the same session.
    drop(lease);
    let held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let mut late = Task::pending(session.acquire("a"));
    drop(held);
    locks.revoke("a").expect("it is live");
    let lease = late.granted();
    assert!(lease.is_live());
}

/// Neither the shared lease nor the exclusive one is there any more, and another owner has the key.
#[test]
fn an_upgrade_that_expired_before_the_poll_says_that_the_lease_is_over() {
    let (locks, clock) = manual();
    let read = |owner| locks.acquire("a", owner, HOUR).shared().try_now();
    let other = read(1).expect("it is free");
    let mut lease = share(&locks, "a", 2, SECOND);
    let shared = lease.token();
    let mut late = Task::pending(lease.upgrade(SECOND));
    drop(other);
    assert_eq!(late.wakes(), 1);
    clock.advance(2 * SECOND);
    let next = locks.try_acquire("a", 3, HOUR).expect("it is free again");
    let answer = late.poll();
    drop(late);
    let lapsed = AcquireError::Lapsed { token: shared };
    assert_eq!(answer, Some(Err(lapsed)), "I4");
    assert!(!lease.is_live() && lease.token() > shared);
    assert!(lease.release().is_err(), "it has nothing to give back");
    assert!(next.is_live(), "I6");
}

#[test]
fn a_candidate_that_won_and_lost_unawares_does_not_lead() {
    let (locks, clock) = manual();
    let election = Election::new(&locks, "indexer");
    let first = election.campaign(1, HOUR).try_now().expect("none leads");
    let mut late = Task::pending(election.campaign(2, SECOND));
    first.resign().expect("it leads");
    clock.advance(2 * SECOND);
    let third = election.campaign(3, HOUR).try_now().expect("none leads");
    let answer = late.poll().map(|won| won.map(|leader| leader.is_leader()));
    assert_eq!(answer, None, "I1: owner 3 leads");
    third.resign().expect("it leads");
    let second = late.granted();
    assert!(second.is_leader());
}

/// Real time, with leases that are shorter than it may take a thread to wake up: each call ends in
/// time, with a lease or without.
#[test]
fn leases_too_short_to_be_noticed_hold_up_no_thread() {
    let builder: Builder = LockManager::builder().tick(Duration::from_micros(100));
    let locks = builder.build().expect("these options are in order");
    let timeout = ms(100);
    on_threads(0..4, |owner| {
        for _ in 0..5 {
            let start = Instant::now();
            let wait = locks.acquire("a", owner, Duration::from_nanos(1));
            match wait.wait_timeout(timeout) {
                Ok(lease) => drop(lease),
                Err(error) => assert_eq!(error, AcquireError::TimedOut),
            }
            assert!(start.elapsed() < 50 * timeout, "{:?}", start.elapsed());
        }
    });
    assert_eq!(locks.waiting(), 0);
}
