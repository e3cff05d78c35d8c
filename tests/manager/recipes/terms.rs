//! Recipes on a manager whose authority has a term that is shorter than their TTL.

use tenure::ValidateError;
use tenure::recipes::{Election, Once, ShardPool};
use tenure_test_support::ledger::{Ledger, TERM, TTL};
use tenure_test_support::setup::SECOND;
use tenure_test_support::task::Task;

use crate::recipes::work;

#[test]
fn an_operation_has_its_whole_ttl_and_no_more() {
    let (ledger, locks) = Ledger::with_manager();
    let once = Once::new(&locks, "pay", TTL);
    let mut first = Task::pending(once.run_async("order", async |lease| {
        work(&locks, TTL / 2).await;
        assert!(lease.is_live());
        std::future::pending::<Result<u32, ()>>().await
    }));
    let mut second = Task::pending(once.run_async("order", async |_| Ok::<_, ()>(2)));
    for _ in 1..TTL.as_secs() {
        ledger.pass(SECOND, &[&locks]);
        assert_eq!((first.poll(), second.poll()), (None, None));
    }
    ledger.pass(2 * SECOND, &[&locks]);
    assert_eq!(second.poll(), Some(Ok(2)));
}

#[test]
fn an_operation_can_renew_its_lease_beyond_its_ttl() {
    let (ledger, locks) = Ledger::with_manager();
    let done = Once::new(&locks, "pay", TTL).run("order", |lease| {
        ledger.pass(TTL / 2, &[&locks]);
        let end = locks.now().saturating_add(TTL);
        while locks.now() < end {
            lease.renew(TTL)?;
            ledger.pass(lease.remaining() / 3, &[&locks]);
        }
        lease.renew(TTL).map(drop)
    });
    assert_eq!(done, Ok(()));
    assert!(locks.is_empty());
}

#[test]
fn a_leader_stays_with_three_keep_alives_in_a_ttl() {
    let (ledger, locks) = Ledger::with_manager();
    let election = Election::new(&locks, "leader");
    let leader = election
        .campaign(1, TTL)
        .lock_delay(TERM)
        .try_now()
        .unwrap();
    let lost = leader.lost();
    for _ in 0..6 {
        ledger.pass(TTL / 3, &[&locks]);
        leader.keep_alive().unwrap();
    }
    leader.renew(SECOND).unwrap();
    ledger.pass(TTL / 2, &[&locks]);
    assert!(leader.is_leader(), "a renewal never shortens");
    ledger.pass(TTL / 2 + SECOND, &[&locks]);
    assert_eq!(lost.now(), Some(tenure::Loss::Expired));
    assert!(
        election.campaign(2, TTL).try_now().is_err(),
        "its lock-delay"
    );

    ledger.pass(TERM, &[&locks]);
    for owner in 2..4 {
        let next = election
            .campaign(owner, TTL)
            .lock_delay(TERM)
            .try_now()
            .unwrap();
        ledger.pass(TTL / 3, &[&locks]);
        next.resign().unwrap();
    }
}

#[test]
fn a_member_stays_with_three_keep_alives_in_a_ttl() {
    let (ledger, locks) = Ledger::with_manager();
    let pool = ShardPool::new(&locks, "orders", 1);
    let mut member = pool.join(1, TTL).unwrap();
    member.rebalance().unwrap();
    for _ in 0..6 {
        ledger.pass(TTL / 3, &[&locks]);
        member.keep_alive().unwrap();
        assert!(pool.owner(0).unwrap().is_some());
    }
    ledger.pass(TTL + SECOND, &[&locks]);
    assert!(pool.owner(0).unwrap().is_none());
}

#[test]
fn a_leader_is_extended_again_after_its_term_was_shortened() {
    let (ledger, locks) = Ledger::with_manager();
    let election = Election::new(&locks, "leader");
    let leader = election.campaign(1, TTL).try_now().unwrap();
    leader.renew(60 * TTL).unwrap();
    locks
        .set_ttl(election.key(), leader.token(), SECOND)
        .unwrap();
    leader.keep_alive().unwrap();
    // A shorter renewal shortens nothing.
    leader.renew(2 * TERM).unwrap();
    ledger.pass(TTL.saturating_sub(SECOND), &[&locks]);
    assert!(leader.is_leader());
    ledger.pass(2 * SECOND, &[&locks]);
    assert!(!leader.is_leader());
}

#[test]
fn a_candidate_does_not_lead_by_a_lease_that_was_transferred_before_its_poll() {
    let (_ledger, locks) = Ledger::with_manager();
    let election = Election::new(&locks, "leader");
    let first = election.campaign(1, TTL).try_now().unwrap();
    let mut second = Task::pending(election.campaign(2, TTL));
    drop(first);
    let token = election.leader().unwrap().unwrap().token;
    locks.transfer(election.key(), token, 9).unwrap();
    assert!(second.poll().is_none());
    assert_eq!(election.leader().unwrap().unwrap().owner, 9.into());
}

#[test]
fn a_manager_without_its_authority_does_not_say_that_there_is_no_leader() {
    let (ledger, locks) = Ledger::with_manager();
    let election = Election::new(&locks, "leader");
    assert_eq!(election.leader(), Ok(None));
    ledger.clock.advance(TERM);
    assert_eq!(election.leader(), Err(ValidateError::AuthorityLost));
}
