//! Transactions, sessions and `acquire_all` that span the shards of a node.

use tenure::{Prevention, SessionError, TransactionError};
use tenure_test_support::setup::on;

use super::*;

#[test]
fn a_deadlock_across_two_shards_is_found() {
    let (node, _) = two_shards();
    let [a, b] = [0, 1].map(|slot| node.shard(slot).key("row"));
    let (mut one, mut two) = (node.shard(0).transaction(1, TTL), node.transaction(2, TTL));
    one.try_lock("row", Mode::Exclusive).unwrap();
    assert!(one.token(a).is_some());
    two.try_lock(b, Mode::Exclusive).unwrap();
    let mut waiting = Task::pending(one.lock(b, Mode::Exclusive));
    let error = two.lock(a, Mode::Exclusive).wait().unwrap_err();
    assert!(
        error
            .to_string()
            .contains("owner 2 waits for row in slot 0"),
        "{error}"
    );
    drop(two);
    assert!(matches!(waiting.poll(), Some(Ok(_))));
}

#[test]
fn a_transaction_is_told_which_lock_has_moved_and_goes_on_by_token() {
    let (from, clock) = two_shards();
    let to = node(BY_CALLER, &clock);
    let [key, stays] = [0, 1].map(|slot| from.shard(slot).key("row"));
    let mut transaction = from.transaction(1, TTL);
    let token = transaction.try_lock(key, Mode::Exclusive).unwrap();
    let other = transaction.try_lock(stays, Mode::Shared).unwrap();
    move_shard(&from, &to, 0, 2);
    let moved = TransactionError::Moved { key, token };
    assert_eq!(transaction.keep_alive(), Err(moved));
    assert_eq!(
        transaction.try_lock(stays, Mode::Exclusive),
        Err(AcquireError::Moved { token })
    );
    assert_eq!(
        transaction.tokens().collect::<Vec<_>>(),
        [(key, token), (stays, other)]
    );
    assert_eq!(transaction.commit(), Err(moved));
    assert!(from.is_empty());
    assert_eq!(to.release(key, token), Ok(()));
}

/// The old node can't know what is done to the lock on the new one. Above 128 locks, a transaction
/// validates by key.
#[test]
fn a_transaction_gets_no_further_lock_while_one_is_exported() {
    for others in [0, 200] {
        let (here, clock) = two_shards();
        let (there, key) = (node(BY_CALLER, &clock), here.shard(0).key("row"));
        let mut transaction = here.transaction(1, TTL);
        let token = transaction.try_lock(key, Mode::Exclusive).unwrap();
        let mut lock = |row: u64| transaction.try_lock(here.shard(1).key(row), Mode::Exclusive);
        for row in 0..others {
            lock(row).unwrap();
        }
        here.freeze(0).unwrap();
        lock(others + 2).unwrap();
        here.export(0, 2).unwrap();
        assert_eq!(lock(others), Err(AcquireError::Moved { token }));
        here.thaw(0, 3).unwrap();
        lock(others).unwrap();

        here.freeze(0).unwrap();
        there.import(&here.export(0, 4).unwrap(), 4).unwrap();
        let _successor = there.replace(key, 2, TTL).unwrap();
        assert_eq!(lock(others + 1), Err(AcquireError::Moved { token }));
    }
}

/// I5: the copy that stayed behind has expired, so closing the shard ends no lease.
#[test]
fn a_transaction_does_not_renew_a_transferred_lock_that_comes_back_late() {
    let (here, clock) = two_shards();
    let (there, key) = (node(BY_CALLER, &clock), here.shard(0).key("row"));
    let mut transaction = here.transaction(1, TTL);
    let token = transaction.try_lock(key, Mode::Exclusive).unwrap();
    here.freeze(0).unwrap();
    there.import(&here.export(0, 2).unwrap(), 2).unwrap();
    there.renew(key, token, 3 * TTL).unwrap();
    there.transfer(key, token, 2).unwrap();
    clock.advance(2 * TTL);
    here.close(0).unwrap();
    move_shard(&there, &here, 0, 3);
    let lost = TransactionError::Lost { key, token };
    let before = here.validate(key, token).unwrap();
    clock.advance(SECOND);
    assert_eq!(transaction.keep_alive(), Err(lost));
    assert_eq!(here.validate(key, token).unwrap().deadline, before.deadline);
}

#[test]
fn a_lock_that_a_rollback_could_not_release_is_still_reported() {
    let (from, clock) = two_shards();
    let to = node(BY_CALLER, &clock);
    let [key, stays] = [0, 1].map(|slot| from.shard(slot).key("row"));
    let mut transaction = from.transaction(1, TTL);
    let start = transaction.savepoint();
    let token = transaction.try_lock(key, Mode::Exclusive).unwrap();
    move_shard(&from, &to, 0, 2);
    transaction.rollback_to(start);
    let other = transaction.try_lock(stays, Mode::Exclusive).unwrap();
    let tokens: Vec<_> = transaction.tokens().collect();
    assert_eq!(tokens, [(stays, other), (key, token)]);
    let moved = TransactionError::Moved { key, token };
    assert_eq!(transaction.commit(), Err(moved));
    assert_eq!(to.release(key, token), Ok(()));
}

#[test]
fn a_commit_reports_a_lost_lock_before_one_that_has_moved() {
    let (from, clock) = two_shards();
    let [moves, key] = [0, 1].map(|slot| from.shard(slot).key("row"));
    let mut transaction = from.transaction(1, TTL);
    transaction.try_lock(moves, Mode::Exclusive).unwrap();
    let token = transaction.try_lock(key, Mode::Exclusive).unwrap();
    move_shard(&from, &node(BY_CALLER, &clock), 0, 2);
    from.revoke(key).unwrap();
    let lost = TransactionError::Lost { key, token };
    assert_eq!(transaction.commit(), Err(lost));
}

#[test]
fn a_guard_works_again_when_its_shard_comes_back() {
    let (here, clock) = two_shards();
    let there = node(BY_CALLER, &clock);
    let lease = here.shard(0).try_acquire("row", 1, TTL).unwrap();
    move_shard(&here, &there, 0, 2);
    assert!(!lease.is_live());
    move_shard(&there, &here, 0, 3);
    assert!(lease.renew(TTL).is_ok());
    assert_eq!(lease.release(), Ok(()));
    assert!(here.is_empty());
}

/// I3 for the new owner.
#[test]
fn a_lock_that_was_transferred_stays_lost_when_its_shard_comes_back() {
    let (here, clock) = two_shards();
    let (there, key) = (node(BY_CALLER, &clock), here.shard(0).key("row"));
    let mut transaction = here.transaction(1, TTL);
    let token = transaction.try_lock(key, Mode::Exclusive).unwrap();
    move_shard(&here, &there, 0, 2);
    there.transfer(key, token, 2).unwrap();
    move_shard(&there, &here, 0, 3);
    assert_eq!(
        transaction.commit(),
        Err(TransactionError::Lost { key, token })
    );
    assert_eq!(here.validate(key, token).unwrap().owner, 2.into());
}

#[test]
fn a_session_reports_a_lease_that_has_moved_until_it_is_taken() {
    let (from, clock) = two_shards();
    let (to, session) = (node(BY_CALLER, &clock), from.session(1, TTL).unwrap());
    let [key, stays] = [0, 1].map(|slot| from.shard(slot).key("row"));
    let token = session.try_acquire(key).unwrap().detach();
    let other = session.try_acquire(stays).unwrap();
    clock.advance(20 * SECOND);
    move_shard(&from, &to, 0, 2);
    assert_eq!(to.validate(key, token).unwrap().remaining, 10 * SECOND);
    let (state, epoch) = (ShardState::Closed, 1);
    assert_eq!(
        session.keep_alive(),
        Err(SessionError::NotServed { state, epoch })
    );
    assert_eq!(other.remaining(), TTL);
    assert_eq!(session.take_moved(), [(key, token)]);
    assert!(session.keep_alive().is_ok() && to.renew(key, token, TTL).is_ok());
}

#[test]
fn an_acquire_all_is_not_renewed_once_a_shard_of_it_is_exported() {
    let (node, _) = two_shards();
    let keys = [0, 1].map(|slot| node.shard(slot).key("row"));
    let all = node.acquire_all(keys, 1, TTL).wait().unwrap();
    node.freeze(1).unwrap();
    all.renew(TTL).unwrap();
    assert_eq!(node.export(1, 2).unwrap().len(), 1);
    assert!(matches!(all.renew(TTL), Err(RenewError::NotServed { .. })));
    node.close(1).unwrap();
    assert!(!all.is_live());
}

#[test]
fn an_unfinished_acquire_all_exports_nothing_and_fails_when_the_shard_closes() {
    let (node, _) = two_shards();
    let keys = [0, 1].map(|slot| node.shard(slot).key("row"));
    let _held = node.try_acquire(keys[1], 2, TTL).unwrap();
    let mut all = Task::pending(node.acquire_all(keys, 1, TTL));
    node.freeze(0).unwrap();
    assert!(node.export(0, 2).unwrap().is_empty());
    node.close(0).unwrap();
    assert_eq!((all.wakes(), node.waiting()), (1, 0));
    assert!(matches!(
        all.poll(),
        Some(Err(AcquireError::NotServed { .. }))
    ));
}

#[test]
fn a_rollback_keeps_a_resumed_lock_and_a_second_resumption_is_refused() {
    let (from, clock) = two_shards();
    let (to, key) = (node(BY_CALLER, &clock), from.shard(0).key("row"));
    let mut before = from.transaction(1, TTL);
    let token = before.try_lock(key, Mode::Exclusive).unwrap();
    move_shard(&from, &to, 0, 2);
    let (moved, mut after) = (before.take_moved(), to.transaction(1, TTL));
    let savepoint = after.savepoint();
    after.resume(moved.clone()).unwrap();
    after.rollback_to(savepoint);
    assert!(to.try_acquire(key, 2, TTL).is_err());
    assert_eq!(
        to.transaction(1, TTL).resume(moved),
        Err(TransactionError::Lost { key, token })
    );
    assert_eq!(after.commit(), Ok(()));
}

#[test]
fn a_prepared_transaction_is_not_wounded_before_or_after_its_resumption() {
    let [from, to] = [(); 2].map(|()| {
        let locks = on(&ManualClock::new()).deadlock_prevention(Prevention::WoundWait);
        Node::builder("test", BY_CALLER)
            .locks(locks)
            .build()
            .unwrap()
    });
    from.open(0, 1).unwrap();
    let key = from.shard(0).key("row");
    let mut young = from.transaction(1, TTL).with_age(9);
    young.try_lock(key, Mode::Exclusive).unwrap();
    young.prepare().unwrap();
    move_shard(&from, &to, 0, 2);
    let mut old = to.transaction(2, TTL).with_age(1);
    let mut waiting = Task::pending(old.lock(key, Mode::Exclusive));
    let mut after = to.transaction(1, TTL);
    after.resume(young.take_moved()).unwrap();
    assert!(waiting.poll().is_none());
    assert_eq!(after.commit(), Ok(()));
    assert!(matches!(waiting.poll(), Some(Ok(_))));
}
