//! Transactions and sessions in a journal.

use tenure::{HolderId, SessionError};
use tenure_test_support::setup::promised;

use super::*;

/// An operator's `end` spares only a prepared transaction.
fn is_prepared(group: &Group, leader: usize, id: HolderId) -> bool {
    group.run(group[leader].inspect().end(id)).is_spared
}

#[test]
fn a_prepared_transaction_commits_on_the_next_leader_with_its_old_tokens() {
    for group in Group::of_each_routing() {
        let mut transaction = group.begin(1);
        let locks =
            ["a", LONG_NAME].map(|key| (key, transaction.try_lock(key, Mode::Exclusive).unwrap()));
        let index = group.client.space("index");
        let range = transaction.try_lock_range(&index, 5..9, Mode::Shared);
        let mut prepared = Task::pending(transaction.prepare_async());
        group.commit(0);
        assert_eq!(prepared.poll(), Some(Ok(())));
        drop(prepared);

        group.take_over(1);
        let index = group[1].space("index");
        let rival = (group[1].transaction(2, TTL)).try_lock_range(&index, 8..20, Mode::Exclusive);
        assert!(matches!(rival, Err(AcquireError::Held { .. })));
        group[1].validate(index.key(5..9), range.unwrap()).unwrap();
        for (key, token) in locks {
            group[1].validate(key, token).unwrap();
        }
        assert!(is_prepared(&group, 1, transaction.id()));
        group.route(Route::OneWay);
        let mut commit = Task::pending(transaction.commit_async());
        group.commit(1);

        group.take_over(2);
        assert_eq!(group.counts(), [0; 3]);
        group.route(Route::Leader);
        assert_eq!(group.finish(&mut commit), Ok(()), "it may be retried");
    }
}

#[test]
fn a_transaction_is_told_of_a_lock_that_has_not_survived() {
    let group = Group::new(HASHED, ALL);
    let mut transaction = group.begin(1);
    transaction.try_lock("a", Mode::Exclusive).unwrap();
    group.commit(0);
    let token = transaction.try_lock("b", Mode::Exclusive).unwrap();
    let mut interrupted = Task::pending(transaction.prepare_async());
    group.take_over(1);
    let key = group.client.key("b");
    assert_eq!(
        group.finish(&mut interrupted),
        Err(TransactionError::Lost { key, token })
    );
}

#[test]
fn a_guard_goes_on_with_one_log_of_a_node_that_was_deposed_in_another() {
    let group = with_two_logs();
    let mut guard = group[0].transaction(1, TTL);
    let [_, token] = ["a", "z"].map(|key| guard.try_lock(key, Mode::Exclusive).unwrap());
    group.logs[1].replicas[0].deposed();
    let key = group[0].key("z");
    for _ in 0..3 {
        group.pass(20, || ());
        assert_eq!(
            guard.keep_alive(),
            Err(TransactionError::Moved { key, token })
        );
    }
    assert_eq!(guard.take_moved(), [(key, token)]);
    assert_eq!(group.run(guard.prepare_async()), Ok(()));
    assert_eq!(guard.commit(), Ok(()));
}

#[test]
fn a_lock_that_was_lost_before_the_takeover_stays_lost() {
    let group = Group::new(HASHED, ALL);
    let mut transaction = group.begin(1);
    transaction.try_lock("a", Mode::Shared).unwrap();
    group.commit(0);
    group[0].revoke("a").unwrap();
    group.commit(0);
    group.take_over(1);
    let upgraded = group.run(transaction.lock("a", Mode::Exclusive));
    assert!(matches!(upgraded, Err(AcquireError::Lapsed { .. })), "I1");
}

#[test]
fn the_prepare_of_a_guard_waits_once_for_all_its_shards() {
    let group = Group::with(BY_CALLER, [(0..3).map(Span::from).collect()], builder);
    let mut transaction = group[0].transaction(1, TTL);
    for slot in 0..3 {
        let key = group[0].shard(slot).key("a");
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    let mut prepare = Task::pending(transaction.prepare_async());
    assert_eq!(group.commit(0).len(), 1);
    assert_eq!((prepare.wakes(), prepare.poll()), (1, Some(Ok(()))));
    drop(prepare);
    group.take_over(1);
    assert_eq!(group.lens(), [0, 3, 0]);
    assert!(is_prepared(&group, 1, transaction.id()));
}

#[test]
fn a_guard_whose_prepare_a_takeover_interrupts_is_resumed_if_its_lock_has_committed() {
    for has_committed in [false, true] {
        let group = Group::new(HASHED, ALL);
        let mut transaction = group[0].transaction(1, TTL);
        transaction.try_lock("a", Mode::Exclusive).unwrap();
        if has_committed {
            group.commit(0);
        }
        let mut prepare = Task::pending(transaction.prepare_async());
        group.take_over(1);
        let interrupted = prepare.poll().unwrap();
        assert_eq!(interrupted.unwrap_err().remedy(), Remedy::Elsewhere);
        drop(prepare);
        let mut next = group[1].transaction(1, TTL);
        let resumed = next.resume(transaction.take_moved());
        if has_committed {
            assert_eq!((resumed, group.run(next.prepare_async())), (Ok(()), Ok(())));
            group.take_over(2);
            assert!(is_prepared(&group, 2, next.id()));
        } else {
            assert_lost(&resumed);
        }
    }
}

#[test]
fn a_heartbeat_is_one_row_for_its_holder_on_each_leader() {
    for is_session in [false, true] {
        let group = Group::new(HASHED, ALL);
        let (session, mut transaction) = (group.client.session(1, TTL).unwrap(), group.begin(1));
        let mut leases = vec![];
        for key in 0..500_u64 {
            if is_session {
                leases.push(group.run(session.acquire(key)).unwrap());
            } else {
                transaction.try_lock(key, Mode::Exclusive).unwrap();
            }
        }
        group.commit(0);
        for next in [1, 2, 0] {
            group.pass(20, || ());
            let sizes = group.sizes_of(|| {
                if is_session {
                    group.run(session.keep_alive_async()).unwrap();
                } else {
                    group.run(transaction.keep_alive_async()).unwrap();
                }
            });
            // A session checks its leases by name on a new leader, which proves its lead once more.
            let is_checked = is_session && next != 1;
            let (heartbeat, proof) = sizes.split_at(sizes.len() - usize::from(is_checked));
            assert!(heartbeat.iter().sum::<usize>() < 250, "{sizes:?}");
            assert!(proof.iter().sum::<usize>() < 150, "{sizes:?}");
            group.take_over(next);
        }
        group.route(Route::Nowhere);
        group.pass(29, || ());
        assert_eq!(group[0].len(), 500);
        group.pass(2, || ());
        assert_eq!(group[0].len(), 0);
    }
}

#[test]
fn each_further_lock_of_a_large_transaction_takes_a_short_delta_with_its_step() {
    let group = Group::new(HASHED, ALL);
    let (mut transaction, mut savepoints) = (group.begin(1), vec![]);
    for key in 0..300_u64 {
        savepoints.push((key, transaction.savepoint()));
        transaction.try_lock(key, Mode::Exclusive).unwrap();
        assert!(group.commit(0).concat().len() < 350);
    }
    group.take_over(1);
    for (key, savepoint) in savepoints.into_iter().rev() {
        assert!(group[1].local_holder(key).unwrap().is_some());
        transaction.rollback_to(savepoint);
        assert_eq!(group[1].local_holder(key), Ok(None));
        group.commit(1);
    }
}

#[test]
fn the_session_of_a_guard_lasts_as_long_as_it_was_told() {
    let group = Group::new(HASHED, ALL);
    let session = group[0].session(1, TTL).unwrap();
    let token = session.try_acquire("a").unwrap().detach();
    group.commit(0);
    group.pass(20, || ());
    session.keep_alive().unwrap();
    assert_eq!(group.run(session.durable()), Ok(promised(&group[0], TTL)));

    group.take_over(1);
    let remedies = [
        session.keep_alive().unwrap_err().remedy(),
        session.durable().wait().unwrap_err().remedy(),
    ];
    assert_eq!(remedies, [Remedy::Elsewhere; 2]);
    group.pass(29, || ());
    group[1].validate("a", token).unwrap();
    group.pass(2, || ());
    assert!(group[1].is_empty());
}

#[test]
fn a_session_that_an_operator_has_ended_stays_over_on_the_next_leader() {
    for group in Group::of_each_routing() {
        let session = group.client.session(1, TTL).unwrap();
        let _lease = group.run(session.acquire("a")).unwrap();
        group.take_over(1);
        group.run(group[1].inspect().end(session.id()));
        group.take_over(2);
        let heartbeat = group.run(session.keep_alive_async());
        assert_eq!((heartbeat, group[2].len()), (Err(SessionError::Over), 0));
    }
}

#[test]
fn a_renewal_is_answered_when_it_is_durable_on_the_next_leader() {
    let group = Group::with(BY_CALLER, [vec![0.into(), 1.into()]], builder);
    let client = &group.client;
    let session = client.session(1, TTL).unwrap();
    let _in_both = [0, 1].map(|slot| {
        group
            .run(session.acquire(client.shard(slot).key("a")))
            .unwrap()
    });
    let lease = group.run(client.shard(0).acquire("b", 1, TTL)).unwrap();
    group.take_over(1);
    group.pass(20, || ());
    let mut heartbeat = Task::pending(session.keep_alive_async());
    let mut renewal = Task::pending(lease.renew_async(TTL));
    group.finish(&mut heartbeat).unwrap();
    group.finish(&mut renewal).unwrap();
    group.take_over(2);
    group.pass(29, || ());
    assert_eq!(group.lens(), [0, 0, 3]);
}

#[test]
fn a_set_is_in_the_journal_once_it_has_all_its_keys() {
    let group = Group::new(HASHED, ALL);
    let in_the_way = ["a", "b"].map(|key| group[0].try_acquire(key, 2, TTL).unwrap());
    let mut set = Task::pending(group[0].acquire_all(["a", "b"], 1, TTL));
    drop(in_the_way);
    group.commit(0);
    let set = set.granted();
    group.commit(0);
    assert_eq!(group.counts(), [2; 3]);
    let durable = set.durable();
    group.commit(0);
    assert_eq!(durable.wait(), Ok(promised(&group[0], TTL)));
}

#[test]
fn ended_holders_are_forgotten_without_a_delta() {
    let group = Group::new(HASHED, ALL);
    // From now on, a time takes the same number of bytes. That of two hashes may vary by a few.
    group.pass(40, || ());
    let empty = group.snapshot(1).len() + 4;
    let mut transaction = group.begin(1);
    transaction.try_lock("a", Mode::Exclusive).unwrap();
    group.commit(0);
    group.run(transaction.commit_async()).unwrap();
    assert!(group.snapshot(1).len() > empty + 8);
    group.pass(70, || assert_eq!(group.cut(0), None));
    assert!((0..3).all(|at| group.snapshot(at).len() <= empty));
}

#[test]
fn a_session_without_a_lease_lives_through_failovers_by_its_heartbeats() {
    for group in Group::of_each_routing() {
        let session = group.client.session(1, TTL).unwrap();
        let lease = group.run(session.acquire("a")).unwrap();
        group.run(lease.release_async()).unwrap();
        group.take_over(1);
        group.pass(40, || _ = group.run(session.keep_alive_async()).unwrap());
        group.take_over(2);
        group.pass(25, || ());
        let _lease = group.run(session.acquire("a")).unwrap();
        group.run(session.keep_alive_async()).unwrap();
    }
}

#[test]
fn the_intention_locks_of_a_busy_table_and_their_ends_reach_the_next_leader() {
    for group in Group::of_each_routing() {
        let lock = |owner: u64| {
            let mut transaction = group[0].transaction(owner, TTL);
            transaction
                .try_lock(LONG_NAME, Mode::IntentionExclusive)
                .unwrap();
            transaction
        };
        let mut crowd = vec![];
        for round in 1..=3 {
            crowd.extend((0..30).map(lock));
            crowd.truncate(25 * round);
            group.commit(0);
            assert_eq!(group.counts(), [crowd.len(); 3]);
        }
        let before = group[0].local_holders(LONG_NAME).unwrap();
        group.take_over(1);
        assert_eq!(group[1].local_holders(LONG_NAME).unwrap(), before);
    }
}
