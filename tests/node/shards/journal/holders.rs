//! Transactions and sessions in a journal.

use tenure::{SessionError, TransactionPart};
use tenure_test_support::setup::promised;

use super::*;

fn part(node: &Node) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(1, 1), TTL)
}

#[test]
fn a_prepared_transaction_commits_on_the_next_leader_with_its_old_tokens() {
    for group in Group::of_each_routing() {
        let locks = ["a", LONG_NAME]
            .map(|key| (key, part(&group[0]).try_lock(key, Mode::Exclusive).unwrap()));
        let range = part(&group[0]).try_lock_range(&group[0].space("index"), 5..9, Mode::Shared);
        let prepared = part(&group[0]).prepare(locks);
        assert_eq!(prepared.now(), None);
        group.commit(0);
        assert_eq!(prepared.now(), Some(Ok(())));

        group.take_over(1, 2);
        let index = group[1].space("index");
        assert!(
            group[1]
                .transaction(2, TTL)
                .try_lock_range(&index, 8..20, Mode::Exclusive)
                .is_err()
        );
        assert_eq!(
            part(&group[1]).try_lock_range(&index, 5..9, Mode::Shared),
            range
        );
        assert_eq!(
            part(&group[1]).try_lock("b", Mode::Shared),
            Err(AcquireError::Prepared)
        );
        part(&group[1]).commit(locks).wait().unwrap();
        group.commit(1);

        group.take_over(2, 3);
        assert_eq!(group.counts(), [0; 3]);
        assert_eq!(
            part(&group[2]).commit(locks).wait(),
            Ok(()),
            "it may be retried"
        );
    }
}

#[test]
fn a_transaction_is_told_of_a_lock_that_has_not_survived() {
    let group = Group::new(HASHED, ALL);
    let lock = |key| (key, part(&group[0]).try_lock(key, Mode::Exclusive).unwrap());
    let first = lock("a");
    group.commit(0);
    let second = lock("b");
    let interrupted = part(&group[0]).prepare([first, second]);
    group.take_over(1, 2);
    assert_eq!(interrupted.wait().unwrap_err().remedy(), Remedy::Elsewhere);
    let prepared = part(&group[1]).prepare([first, second]).wait();
    assert!(matches!(prepared, Err(TransactionError::Lost { token, .. }) if token == second.1));
}

#[test]
fn a_transaction_goes_on_with_one_log_of_a_node_that_has_resigned_from_another() {
    let clock = ManualClock::new();
    let node = node(BY_CALLER, &clock);
    let journals = [0, 1].map(|_| Journal::new(&node));
    let locks = [0, 1].map(|slot| {
        journals[slot as usize].lead(slot, 1).unwrap();
        let key = node.shard(slot).key("a");
        (key, part(&node).try_lock(key, Mode::Exclusive).unwrap())
    });
    journals[1].resign();
    for _ in 0..3 {
        clock.advance(20 * SECOND);
        let kept = part(&node).keep_alive().wait();
        assert!(matches!(kept, Err(TransactionError::Moved { token, .. }) if token == locks[1].1));
    }
    let prepared = part(&node).prepare([locks[0]]);
    while let Some(delta) = journals[0].cut() {
        journals[0].apply(&delta).unwrap();
    }
    assert_eq!(
        (prepared.wait(), part(&node).commit([locks[0]]).wait()),
        (Ok(()), Ok(()))
    );
}

#[test]
fn a_lock_that_was_lost_before_the_takeover_stays_lost() {
    let group = Group::new(HASHED, ALL);
    part(&group[0]).try_lock("a", Mode::Shared).unwrap();
    group.commit(0);
    group[0].revoke("a").unwrap();
    group.commit(0);
    group.take_over(1, 2);
    let upgraded = part(&group[1]).at_step(1).try_lock("a", Mode::Exclusive);
    assert!(matches!(upgraded, Err(AcquireError::Lapsed { .. })), "I1");
}

#[test]
fn the_prepare_of_a_guard_waits_once_for_all_its_shards() {
    let group = Group::new(BY_CALLER, 0);
    group.journals[0].lead(1, 1).unwrap();
    group[0].open(2, 1).unwrap();
    group.commit(0);
    let mut transaction = group[0].transaction(1, TTL);
    for slot in 0..3 {
        transaction
            .try_lock(group[0].shard(slot).key("a"), Mode::Exclusive)
            .unwrap();
    }
    let mut prepare = Task::pending(transaction.prepare_async());
    assert_eq!(group.commit(0).len(), 1);
    assert_eq!((prepare.wakes(), prepare.poll()), (1, Some(Ok(()))));
    drop(prepare);
    group.take_over(1, 2);
    assert_eq!(transaction.commit(), Ok(()));
    assert_eq!(group.net.lens(), [0; 3]);
}

#[test]
fn the_prepare_of_a_guard_asks_the_next_leader() {
    for has_committed in [false, true] {
        let group = Group::new(HASHED, ALL);
        let mut transaction = group[0].transaction(1, TTL);
        transaction.try_lock("a", Mode::Exclusive).unwrap();
        if has_committed {
            group.commit(0);
        }
        let mut prepare = Task::pending(transaction.prepare_async());
        group.take_over(1, 2);
        let remedy = prepare.poll().unwrap().map_err(|error| error.remedy());
        // This transport has no timeout.
        assert_eq!(
            remedy,
            Err(if has_committed {
                Remedy::Retry
            } else {
                Remedy::Over
            })
        );
        drop(prepare);
        group.commit(1);
        assert_eq!(transaction.prepare().is_ok(), has_committed);
        if has_committed {
            group.take_over(2, 3);
            let part = group[2].transaction_by_id(transaction.detach(), TTL);
            assert_eq!(
                part.try_lock("b", Mode::Shared),
                Err(AcquireError::Prepared)
            );
        }
    }
}

#[test]
fn a_heartbeat_is_one_row_for_its_holder_on_each_leader() {
    for is_session in [false, true] {
        let group = Group::new(HASHED, ALL);
        let session = |at: usize| group[at].session_by_id(HolderId::new(1, 1), TTL).unwrap();
        for key in 0..500_u64 {
            if is_session {
                let _ = session(0).try_acquire(key).unwrap().detach();
            } else {
                part(&group[0]).try_lock(key, Mode::Exclusive).unwrap();
            }
        }
        group.commit(0);
        for (leader, next) in [(0, 1), (1, 2), (2, 0)] {
            group.net.pass(20, || ());
            if is_session {
                session(leader).keep_alive().unwrap();
            } else {
                part(&group[leader]).keep_alive().wait().unwrap();
            }
            assert!(group.commit(leader).concat().len() < 250);
            group.take_over(next, 2 + leader as u64);
        }
        group.net.pass(29, || ());
        assert_eq!(group[0].len(), 500);
        group.net.pass(2, || ());
        assert_eq!(group[0].len(), 0);
    }
}

#[test]
fn each_further_lock_of_a_large_transaction_takes_a_short_delta() {
    let group = Group::new(HASHED, ALL);
    for key in 0..300_u64 {
        part(&group[0])
            .at_step(key)
            .try_lock(key, Mode::Exclusive)
            .unwrap();
        assert!(group.commit(0).concat().len() < 350);
    }
}

#[test]
fn a_session_lasts_as_long_as_it_was_told_and_stays_closed() {
    let group = Group::new(HASHED, ALL);
    let session = group[0].session(1, TTL).unwrap();
    let token = session.try_acquire("a").unwrap().detach();
    group.commit(0);
    group.net.pass(20, || ());
    let id = session.id();
    session.keep_alive().unwrap();
    let durable = session.durable();
    group.commit(0);
    assert_eq!(durable.wait(), Ok(promised(&group[0], TTL)));

    group.take_over(1, 2);
    group.net.pass(29, || ());
    group[1].validate("a", token).unwrap();
    group[1].session_by_id(id, TTL).unwrap().close().unwrap();
    group.commit(1);
    group.take_over(2, 3);
    let late = group[2].session_by_id(id, TTL).unwrap();
    assert_eq!(
        (late.keep_alive(), group[2].len()),
        (Err(SessionError::Over), 0)
    );
    assert_eq!(late.durable().wait(), Err(DurableError::SessionOver));
}

#[test]
fn a_guard_learns_from_the_next_leader_whether_its_renewal_is_durable() {
    let group = Group::new(BY_CALLER, 0);
    group.journals[0].lead(1, 1).unwrap();
    let session = group[0].session(1, TTL).unwrap();
    let _in_both = [0, 1].map(|slot| session.try_acquire(group[0].shard(slot).key("a")).unwrap());
    let lease = group[0].shard(0).try_acquire("b", 1, TTL).unwrap();
    group.commit(0);
    group.take_over(1, 2);
    group.net.pass(20, || ());
    let deadlines = [session.keep_alive().unwrap(), lease.renew(TTL).unwrap()];
    let ask = || {
        let waits = [session.durable(), lease.durable()];
        group.commit(0);
        waits.map(|wait| wait.wait().map_err(|error| error.remedy()))
    };
    // This transport has no timeout.
    assert_eq!(ask(), [Err(Remedy::Retry); 2]);
    group.commit(1);
    assert_eq!(ask(), deadlines.map(Ok));
    group[0].stop_forwarding();
    assert_eq!(ask(), [Err(Remedy::Elsewhere); 2]);
}

#[test]
fn a_lease_that_has_moved_to_a_shard_without_a_journal_is_not_durable() {
    let group = Group::new(HASHED, ALL);
    let lease = group[0].try_acquire("a", 1, TTL).unwrap();
    group.net.hand_over(ALL, 0, 1);
    assert_eq!(lease.durable().wait(), Err(DurableError::NoJournal));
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
    // From now on, a time takes the same number of bytes.
    group.net.pass(40, || ());
    let empty = group.journals[1].snapshot().unwrap().len();
    let token = part(&group[0]).try_lock("a", Mode::Exclusive).unwrap();
    group.commit(0);
    part(&group[0]).commit([("a", token)]).wait().unwrap();
    group.commit(0);
    assert!(group.journals[1].snapshot().unwrap().len() > empty);
    group
        .net
        .pass(70, || assert_eq!(group.journals[0].cut(), None));
    assert_eq!(
        group
            .journals
            .each_ref()
            .map(|journal| journal.snapshot().unwrap().len()),
        [empty; 3]
    );
}

#[test]
fn the_heartbeats_of_a_session_without_a_lease_reach_the_journal_that_knows_it() {
    let group = Group::new(HASHED, ALL);
    let session = |at: usize| group[at].session_by_id(HolderId::new(1, 1), TTL).unwrap();
    let token = session(0).try_acquire("a").unwrap().detach();
    group.commit(0);
    group[0].release("a", token).unwrap();
    group.commit(0);
    group.take_over(1, 2);
    group.net.pass(40, || _ = session(1).keep_alive().unwrap());
    group.commit(1);
    group.take_over(2, 3);
    session(2).keep_alive().unwrap();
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
        let before = group[0].holders(LONG_NAME).unwrap();
        group.take_over(1, 2);
        assert_eq!(group[1].holders(LONG_NAME).unwrap(), before);
    }
}
