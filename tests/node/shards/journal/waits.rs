//! Callers that wait for a commit, and tasks that wait for a delta.

use tenure_test_support::setup::{hold, promised};

use super::*;

#[test]
fn a_wait_ends_when_its_own_delta_is_applied_and_no_earlier() {
    let group = Group::new(HASHED, ALL);
    let lease = group[0].try_acquire("a", 1, TTL).unwrap();
    let first = group.cut(0).unwrap();
    lease.renew(2 * TTL).unwrap();
    let deadline = promised(&group[0], 2 * TTL);
    let mut wait = Task::pending(lease.durable());
    group.apply(&first);
    let second = group.cut(0).unwrap();
    assert_eq!((wait.wakes(), wait.poll()), (0, None));
    group.apply(&second);
    assert_eq!((wait.wakes(), wait.poll()), (1, Some(Ok(deadline))));
}

#[test]
fn a_wait_for_a_lock_that_is_durable_takes_no_entry() {
    let group = Group::new(HASHED, ALL);
    let token = take(&group[0], "a");
    group.commit(0);
    let wait = group[0].durable("a", token);
    assert_eq!(group.cut(0), None);
    assert!(wait.now().unwrap().is_ok());
}

#[test]
fn a_stalled_log_fails_waits_until_it_commits_again() {
    let group = Group::new(HASHED, ALL);
    let token = take(&group[0], "a");
    let (wait, stuck) = (group[0].durable("a", token), group.cut(0).unwrap());
    group.pass(9, || assert_eq!(wait.now(), None));
    group.pass(2, || ());
    assert_eq!(wait.now(), Some(Err(DurableError::Stalled)));
    let mut transaction = group[0].transaction(2, TTL);
    transaction.try_lock("b", Mode::Shared).unwrap();
    assert_eq!(transaction.prepare(), Err(TransactionError::Stalled));

    group.apply(&stuck);
    let again = group[0].durable("a", token);
    group.commit(0);
    assert!(again.wait().is_ok());
}

#[test]
fn a_slow_log_that_commits_has_not_stalled() {
    let group = Group::new(HASHED, ALL);
    let take = |key: u64| hold(&group[0], key, 1, 100 * TTL);
    let tokens: Vec<_> = (0..10_000).map(take).collect();
    let (wait, mut deltas) = (group[0].durable(0_u64, tokens[0]), 0);
    while let Some(delta) = group.cut(0) {
        group.pass(6, || ());
        group.apply(&delta);
        deltas += 1;
    }
    assert!(deltas > 2, "they take longer than the timeout");
    assert!(wait.now().unwrap().is_ok());
}

#[test]
fn a_leader_that_is_behind_does_not_take_the_lock_of_its_successor_for_lost() {
    let group = Group::new(HASHED, ALL);
    group.usurp(1);
    let asked = group[0].durable("a", take(&group[1], "a"));
    assert_eq!(asked.wait().unwrap_err().remedy(), Remedy::Elsewhere);
}

#[test]
fn a_wait_says_what_is_missing() {
    let group = Group::new(BY_CALLER, 0);
    let remedy = |span: Span| group[0].flush(span).wait().unwrap_err().remedy();
    assert_eq!(
        two_shards().0.flush(0..2).wait(),
        Err(DurableError::NoJournal)
    );
    assert_eq!(
        [remedy(2.into()), remedy(all())],
        [Remedy::Elsewhere, Remedy::Fix]
    );
    let plain = LockManager::new();
    let lease = plain.try_acquire("a", 1, TTL).unwrap();
    assert_eq!(lease.durable().wait(), Err(DurableError::NoJournal));
}

#[test]
fn the_next_delta_comes_for_each_kind_of_change() {
    let group = Group::new(HASHED, ALL);
    let (session, mut transaction) = (
        group[0].session(1, TTL).unwrap(),
        group[0].transaction(1, TTL),
    );
    let _lease = session.try_acquire("in session").unwrap();
    group.commit(0);
    let changes: [&mut dyn FnMut(); 4] = [
        &mut || _ = take(&group[0], "a"),
        &mut || _ = group[0].revoke("a").unwrap(),
        &mut || _ = session.keep_alive().unwrap(),
        &mut || {
            _ = transaction
                .try_lock_range(&group[0].space("index"), .., Mode::Shared)
                .unwrap();
        },
    ];
    // Too short for a time update.
    let pass = || {
        group.clock.advance(SECOND / 100);
        group[0].advance();
    };
    for change in changes {
        pass();
        pass();
        let mut next = Task::pending(group.leading().next_proposal());
        change();
        pass();
        assert!(next.wakes() > 0);
        group.apply(next.poll().unwrap().bytes());
    }
}
