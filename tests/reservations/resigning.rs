//! Giving a shard up.

use std::time::Duration;

use tenure::reservation::Authority;
use tenure::{AcquireError, Loss, SessionError};
use tenure_test_support::ledger::{Ledger, TERM, TTL};
use tenure_test_support::setup::share;

#[test]
fn a_manager_without_leases_gives_its_authority_up_at_once() {
    let (ledger, first) = Ledger::with_manager();
    let token = first.try_acquire("a", 1, TTL).unwrap().token();
    first.resign();
    assert_eq!(
        first.try_acquire("a", 1, TTL).unwrap_err(),
        AcquireError::AuthorityLost
    );
    assert_eq!(first.tend_reservation(Duration::ZERO), None);
    assert_eq!(first.standing().unwrap().authority, Authority::Resigned);
    let second = ledger.manager(Some(TERM), 1_000);
    assert!(second.try_acquire("a", 1, TTL).unwrap().token() > token);
    // For good.
    drop(second);
    ledger.pass(TERM, &[&first]);
    assert_eq!(
        first.try_acquire("a", 1, TTL).unwrap_err(),
        AcquireError::AuthorityLost
    );
    assert!(!first.wait_for_authority(Duration::from_secs(3600)));
}

#[test]
fn a_manager_with_leases_held_keeps_its_authority_until_they_are_gone() {
    let (ledger, first) = Ledger::with_manager();
    let second = ledger.manager(Some(TERM), 1_000);
    let lease = first.try_acquire("a", 1, TTL).unwrap();
    let shared = share(&first, "b", 1, TTL);
    first.resign();
    let pass = |time| ledger.pass(Duration::from_millis(time), &[&first, &second]);
    pass(2_000);
    assert!(lease.is_live() && shared.is_live());
    assert!(second.try_acquire("a", 2, TTL).is_err());
    lease.release().unwrap();
    pass(1_000);
    assert!(second.try_acquire("a", 2, TTL).is_err());
    shared.release().unwrap();
    pass(200);
    assert!(second.try_acquire("a", 2, TTL).is_ok());
}

#[test]
fn a_lease_that_nobody_releases_ends_before_the_successor_begins() {
    let (ledger, first) = Ledger::with_manager();
    let second = ledger.manager(Some(TERM), 1_000);
    let short = Duration::from_secs(3);
    let lease = first.try_acquire("a", 1, short).unwrap();
    first.resign();
    ledger.pass(Duration::from_millis(2_900), &[&first, &second]);
    assert!(lease.is_live());
    assert!(second.try_acquire("a", 2, TTL).is_err());
    ledger.pass(Duration::from_millis(300), &[&first, &second]);
    assert!(!lease.is_live());
    assert!(second.try_acquire("a", 2, TTL).is_ok());
}

#[test]
fn a_manager_that_is_dropped_leaves_the_authority_to_run_out_if_a_holder_may_believe_in_its_lease()
{
    for held in [false, true] {
        let (ledger, first) = Ledger::with_manager();
        let lease = first.try_acquire("a", 1, TTL).unwrap();
        if held {
            lease.detach();
        } else {
            lease.release().unwrap();
        }
        drop(first);
        let second = ledger.manager(Some(TERM), 1_000);
        assert_eq!(second.try_acquire("a", 2, TTL).is_err(), held);
        ledger.pass(TERM, &[&second]);
        assert!(second.try_acquire("a", 2, TTL).is_ok());
    }
}

/// It goes on until its end, which nothing puts off.
#[test]
fn a_session_of_a_manager_that_resigns_is_kept_alive_no_more() {
    let (_ledger, locks) = Ledger::with_manager();
    let session = locks.session(1, TTL).unwrap();
    let lease = session.try_acquire("a").unwrap();
    let deadline = session.keep_alive().unwrap();
    locks.resign();
    assert_eq!(session.keep_alive(), Err(SessionError::AuthorityLost));
    assert!(session.is_live() && lease.is_live());
    assert_eq!(session.deadline(), deadline);
    session.close().unwrap();
}

#[test]
fn a_manager_renews_leases_sessions_and_sets_through_its_terms_until_it_resigns() {
    let (ledger, locks) = Ledger::with_manager();
    let session = locks.session(1, TTL).unwrap().auto_renew(Duration::MAX);
    let lease = session.try_acquire("a").unwrap();
    let set = locks
        .acquire_all(["b", "c"], 1, TTL)
        .auto_renew(Duration::MAX);
    let set = set.try_now().unwrap();
    let single = locks.acquire("d", 1, TTL).auto_renew(Duration::MAX);
    let single = single.try_now().unwrap();
    ledger.pass(3 * TERM.max(TTL), &[&locks]);
    assert!(lease.is_live() && set.is_live() && single.is_live());
    locks.resign();
    ledger.pass(TTL, &[&locks]);
    assert!(!lease.is_live() && !set.is_live());
    assert_eq!(single.lost().now(), Some(Loss::Expired));
}

#[test]
fn a_set_without_keys_needs_the_authority_too() {
    let (_ledger, locks) = Ledger::with_manager();
    locks.resign();
    let request = || locks.acquire_all([""; 0], 1, TTL);
    assert_eq!(
        request().try_now().unwrap_err(),
        AcquireError::AuthorityLost
    );
    assert_eq!(request().wait().unwrap_err(), AcquireError::AuthorityLost);
}
