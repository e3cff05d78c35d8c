//! Transactions, sessions and sets of keys whose TTL is longer than the term of the authority.

use std::time::Duration;

use tenure::{Mode, TransactionError};
use tenure_test_support::ledger::{Ledger, MARGIN, TERM};
use tenure_test_support::task::Task;

const TTL: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_millis(1);

#[test]
fn a_transaction_lives_by_three_keep_alives_in_a_ttl() {
    let (ledger, locks) = Ledger::with_manager();
    let mut work = locks.transaction(1, TTL);
    work.try_lock("plain", Mode::Exclusive).unwrap();
    work.try_lock("upgraded", Mode::Shared).unwrap();
    work.lock("upgraded", Mode::Exclusive).wait().unwrap();
    work.try_lock("queued", Mode::Permit { of: 100 }).unwrap();
    work.try_lock_range(&locks.space("rows"), 0..9, Mode::Shared)
        .unwrap();
    for _ in 0..6 {
        ledger.pass(TTL / 3, &[&locks]);
        let first = work.keep_alive().unwrap().unwrap();
        assert!(first < locks.now().saturating_add(TERM));
    }
    ledger.pass(TTL.saturating_sub(TICK), &[&locks]);
    assert_eq!(locks.len(), 4);
    ledger.pass(TICK, &[&locks]);
    assert!(locks.is_empty());
}

#[test]
fn a_session_and_a_set_of_keys_last_for_their_ttl() {
    let (ledger, locks) = Ledger::with_manager();
    let session = locks.session(1, TTL).unwrap();
    let _lease = session.try_acquire("a").unwrap();
    let all = locks.acquire_all(["b", "c"], 2, TTL).wait().unwrap();
    for _ in 0..6 {
        ledger.pass(TTL / 3, &[&locks]);
        assert!(session.keep_alive().unwrap() < locks.now().saturating_add(TERM));
        all.renew(TTL).unwrap();
    }
    ledger.pass(TTL.saturating_sub(TICK), &[&locks]);
    assert_eq!(locks.len(), 3);
    ledger.pass(TICK, &[&locks]);
    assert!(locks.is_empty());
}

#[test]
fn a_range_waits_for_longer_than_a_term() {
    let (ledger, locks) = Ledger::with_manager();
    let space = locks.space("rows");
    let [mut writer, mut reader] = [1, 2].map(|owner| locks.transaction(owner, TTL));
    writer.try_lock_at(&space, 5, Mode::Exclusive).unwrap();
    let mut waits = Task::pending(reader.lock_range(&space, .., Mode::Shared));
    ledger.pass(2 * TERM, &[&locks]);
    writer.commit().unwrap();
    waits.granted();
}

/// I1 across managers.
#[test]
fn a_long_ttl_ends_with_the_authority() {
    let (ledger, locks) = Ledger::with_manager();
    let session = locks.session(1, TTL).unwrap();
    let mut work = locks.transaction(2, TTL);
    let (key, token) = (locks.key("a"), work.try_lock("a", Mode::Shared).unwrap());
    ledger.pass(TERM / 2, &[&locks]);
    // The process is paused. Then it wins the authority again.
    ledger.clock.advance(TERM.saturating_sub(MARGIN));
    for error in [
        TransactionError::AuthorityLost,
        TransactionError::Lost { key, token },
    ] {
        assert!(!session.is_live());
        assert_eq!(work.keep_alive(), Err(error));
        ledger.pass(TERM / 2, &[&locks]);
    }
}

#[test]
fn a_plain_lease_lasts_for_its_ttl() {
    let (ledger, locks) = Ledger::with_manager();
    let lease = locks.try_acquire("a", 1, TTL).unwrap();
    ledger.pass(TTL.saturating_sub(TICK), &[&locks]);
    assert!(lease.is_live());
    ledger.pass(TICK, &[&locks]);
    assert!(locks.is_empty());
}

#[test]
fn a_ttl_that_is_set_is_not_cut_to_the_term() {
    let (ledger, locks) = Ledger::with_manager();
    let mut work = locks.transaction(1, TTL);
    let token = work.try_lock("a", Mode::Exclusive).unwrap();
    locks.set_ttl("a", token, 2 * TTL).unwrap();
    ledger.pass(TTL + TERM, &[&locks]);
    assert!(locks.validate("a", token).is_ok());
    ledger.pass(TTL, &[&locks]);
    assert!(locks.is_empty());
}

#[test]
fn an_upgrade_that_is_polled_after_a_term_has_its_ttl() {
    let (ledger, locks) = Ledger::with_manager();
    let [mut writer, mut reader] = [1, 2].map(|owner| locks.transaction(owner, TTL));
    writer.try_lock("a", Mode::Shared).unwrap();
    reader.try_lock("a", Mode::Shared).unwrap();
    let mut upgrade = Task::pending(writer.lock("a", Mode::Exclusive));
    drop(reader);
    ledger.pass(2 * TERM, &[&locks]);
    upgrade.granted();
}
