//! What a leader does to a transaction after it was deposed, and what is left of that when it leads
//! again.

use tenure::node::inspect::Query;

use super::*;

/// A key of each log of [`with_two_logs`].
const KEYS: [&str; 2] = [LONG_NAME, "zoe/balance/in/euros/and/cents"];

/// A transaction of the coordinator with committed locks on these keys.
fn holder<'g>(group: &'g Group, keys: &[&str], mode: Mode) -> Transaction<'g> {
    let mut transaction = group.begin(9);
    for key in keys {
        transaction.try_lock(key, mode).unwrap();
    }
    group.logs.iter().for_each(|log| _ = log.commit(0));
    transaction
}

fn wound(node: &Node, key: &str) {
    let mut older = node.transaction(2, TTL).with_age(1);
    older.lock(key, Mode::Exclusive).wait().unwrap();
}

fn is_held(node: &Node, key: &str) -> bool {
    let other = node.try_acquire(key, 3, TTL);
    matches!(other, Err(AcquireError::Held { .. }))
}

#[test]
fn a_prepared_transaction_commits_on_the_leader_that_was_deposed() {
    let uncommitted = [
        (None, true),
        (Some(LONG_NAME), false),
        (Some("further"), false),
        (Some(LONG_NAME), true),
    ];
    for (request, is_wounded) in uncommitted {
        let group = with_two_logs();
        let mut transaction = holder(&group, &[LONG_NAME], Mode::Shared);
        if let Some(key) = request {
            group.give_up(Route::OneWay, transaction.lock(key, Mode::Exclusive));
        }
        if is_wounded {
            wound(&group[0], LONG_NAME);
        }
        group.take_over(1);
        group.run(transaction.prepare_async()).unwrap();
        for leader in [0, 2, 0] {
            group.take_over(leader);
            group.pass(20, || ());
            group.run(transaction.keep_alive_async()).unwrap();
            assert!(is_held(&group[leader], LONG_NAME), "I1");
        }
        assert_eq!(group.run(transaction.commit_async()), Ok(()));
        assert_eq!(group.lens(), [0; 3]);
    }
}

#[test]
fn a_wound_by_a_deposed_leader_spares_a_prepared_transaction() {
    let group = with_two_logs();
    let mut transaction = holder(&group, &KEYS, Mode::Shared);
    group.take_over(1);
    group.logs[1].usurp(1);
    group.run(transaction.prepare_async()).unwrap();
    wound(&group[0], KEYS[1]);
    group.logs[1].commit(0);
    assert_eq!(group[1].len(), 2, "I1");
    group.logs.iter().for_each(|log| log.take_over(0));
    assert_eq!(group.lens(), [2, 0, 0], "I1");
    assert_eq!(group.run(transaction.commit_async()), Ok(()));
}

#[test]
fn a_lock_that_a_wound_has_taken_for_good_fails_the_prepare_wherever_the_shards_meet() {
    for (leader, log) in [(0, 0), (1, 1)] {
        let group = with_two_logs();
        let mut transaction = holder(&group, &KEYS, Mode::Shared);
        group.take_over(1);
        // Only the first log gets this `prepare`.
        group.give_up(Route::OneWayTo(1), transaction.prepare_async());
        group.commit(1);
        wound(&group[0], KEYS[1]);
        group.logs[1].commit(0);
        group.logs[log].take_over(leader);
        let prepared = group.run(transaction.prepare_async());
        assert_eq!(prepared.unwrap_err().remedy(), Remedy::Over);
        drop(transaction);
        group.pass(2, || _ = group.settle());
        assert_eq!(group.lens(), [0; 3]);
    }
}

#[test]
fn an_abort_frees_the_lock_whose_upgrade_has_not_survived() {
    let group = with_two_logs();
    let mut transaction = holder(&group, &[LONG_NAME], Mode::Shared);
    transaction.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
    group.take_over(0);
    assert_lost(&group.run(transaction.prepare_async()));
    assert_eq!(group.lens(), [1, 0, 0]);
    drop(transaction);
    assert_eq!(group.lens(), [0; 3]);
}

#[test]
fn an_uncommitted_upgrade_does_not_hide_the_loss_of_the_earlier_lock() {
    let group = with_two_logs();
    let mut transaction = group.begin(9);
    for mode in [Mode::Shared, Mode::Exclusive] {
        transaction.try_lock(LONG_NAME, mode).unwrap();
    }
    group.take_over(1);
    let other = group[1].try_acquire(LONG_NAME, 3, TTL).unwrap();
    group.commit(1);
    drop(other);
    group.replay(Route::OneWay);
    group.commit(1);
    group.take_over(0);
    assert!(is_held(&group[0], LONG_NAME), "a late copy has got it anew");
    assert_lost(&group.run(transaction.prepare_async()));
}

#[test]
fn the_next_leader_accepts_both_tokens_of_an_upgrade_between_two_cuts() {
    each_case(|subject, group| {
        let mut transaction = group.begin(1);
        let tokens = [Mode::Shared, Mode::Exclusive]
            .map(|mode| subject.grant(group, &mut transaction, mode));
        assert!(tokens[0] < tokens[1], "I2");
        for leader in [1, 2] {
            group.run(transaction.prepare_async()).unwrap();
            group.take_over(leader);
            let node = &group[leader];
            for token in tokens {
                group.run(node.durable(subject.key(node), token)).unwrap();
            }
        }
        assert_eq!(group.run(transaction.commit_async()), Ok(()));
        assert_eq!(group.lens(), [0; 3]);
    });
}

/// The lock has expired on the deposed leader, or that one has wounded its transaction.
#[test]
fn a_commit_that_a_deposed_leader_would_refuse_succeeds_on_a_true_one() {
    for (is_wounded, is_carried_out) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let group = with_two_logs();
        let mut transaction = holder(&group, &[LONG_NAME], Mode::Exclusive);
        group.usurp(1);
        if is_wounded {
            wound(&group[0], LONG_NAME);
        }
        group.pass(20, || ());
        group.run(transaction.prepare_async()).unwrap();
        group.pass(12, || ());
        group.route(Route::Node(0));
        group.take_sent();
        let mut commit = Task::pending(transaction.commit_async());
        if is_carried_out {
            group.deliver(&group.take_sent());
            group.commit(1);
        }
        group.route(Route::Nowhere);
        group.take_over(0);
        assert_eq!(is_held(&group[0], LONG_NAME), !is_carried_out, "I5");
        group.route(Route::Leader);
        assert_eq!(group.finish(&mut commit), Ok(()));
        assert_eq!(group.lens(), [0; 3]);
    }
}

#[test]
fn a_wound_is_taken_back_although_the_guard_was_detached_after_it() {
    let group = with_two_logs();
    let mut guard = group[0].transaction(1, TTL).with_age(9);
    let token = guard.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
    group.run(group[0].durable(LONG_NAME, token)).unwrap();
    wound(&group[0], LONG_NAME);
    let _ = guard.detach();
    group.take_over(1);
    group.take_over(0);
    assert!(is_held(&group[0], LONG_NAME), "I1");
    let mut next = group[0].transaction(1, TTL);
    next.resume([(LONG_NAME, token)]).unwrap();
    assert_eq!(next.commit(), Ok(()));
}

#[test]
fn a_heartbeat_renews_a_lock_that_an_uncommitted_wound_has_released_in_two_epochs() {
    let group = with_two_logs();
    let mut transaction = holder(&group, &[LONG_NAME], Mode::Exclusive);
    wound(&group[0], LONG_NAME);
    group.usurp(0);
    group.take_over(1);
    group.run(transaction.prepare_async()).unwrap();
    group.take_over(0);
    group.pass(20, || ());
    group.run(transaction.keep_alive_async()).unwrap();
    group.pass(12, || ());
    assert!(is_held(&group[0], LONG_NAME), "I5");
}

#[test]
fn a_hand_over_in_one_log_does_not_carry_an_uncommitted_upgrade_of_another() {
    let group = with_two_logs();
    let mut transaction = holder(&group, &KEYS, Mode::Shared);
    group.give_up(Route::OneWay, transaction.lock(KEYS[1], Mode::Exclusive));
    let handed_over = group.leading().hand_over();
    group.commit(0);
    assert_eq!(handed_over.now(), Some(Ok(())));
    group.logs.iter().for_each(|log| log.take_over(1));
    group.run(transaction.prepare_async()).unwrap();
    group.pass(20, || ());
    group.run(transaction.keep_alive_async()).unwrap();
    group.pass(12, || ());
    assert!(is_held(&group[1], KEYS[1]), "I5");
}

#[test]
fn an_uncommitted_wound_does_not_end_a_durable_lock_when_its_leader_returns() {
    let group = with_two_logs();
    let transaction = holder(&group, &[LONG_NAME], Mode::Exclusive);
    let token = transaction.token(LONG_NAME).unwrap();
    wound(&group[0], LONG_NAME);
    for leader in [1, 0, 2] {
        group.take_over(leader);
        group.pass(5, || ());
        group[leader].validate(LONG_NAME, token).unwrap();
        group.run(transaction.keep_alive_async()).unwrap();
    }
}

#[test]
fn an_uncommitted_wound_does_not_refuse_a_request_in_another_shard_after_its_lead() {
    let group = with_two_logs();
    let mut transaction = holder(&group, &[LONG_NAME], Mode::Exclusive);
    wound(&group[0], LONG_NAME);
    group.take_over(1);
    group
        .run(transaction.lock(KEYS[1], Mode::Exclusive))
        .unwrap();
    group.run(transaction.prepare_async()).unwrap();
}

/// The first node may go on leading another log.
#[test]
fn an_uncut_heartbeat_does_not_end_the_session_when_its_leader_returns() {
    for leads_another in [false, true] {
        let group = with_two_logs();
        let session = group.client.session(1, TTL).unwrap();
        let first = group.run(session.acquire("first")).unwrap();
        group.pass(1, || ());
        group.give_up(Route::OneWay, session.keep_alive_async());
        if !leads_another {
            group.logs[1].take_over(1);
        }
        group.take_over(1);
        let lease = group.run(session.acquire(LONG_NAME)).unwrap();
        group.run(first.release_async()).unwrap();
        let keep_alive = || _ = group.run(session.keep_alive_async()).unwrap();
        group.pass(40, keep_alive);
        group.take_over(0);
        group.take_over(2);
        // The next heartbeat would mend a loss of the session.
        let of_session = group[2].inspect().locks(Query::new().holder(session.id()));
        assert_eq!(group.run(of_session).items.len(), 1, "I5");
        group.pass(40, keep_alive);
        group[2].validate(LONG_NAME, lease.token()).unwrap();
    }
}

#[test]
fn a_session_without_a_lease_lives_on_although_it_has_expired_on_the_leader_that_returns() {
    let group = with_two_logs();
    let session = group.client.session(1, TTL).unwrap();
    let lease = group.run(session.acquire(LONG_NAME)).unwrap();
    group.take_over(1);
    group.run(lease.release_async()).unwrap();
    group.pass(40, || _ = group.run(session.keep_alive_async()).unwrap());
    group.take_over(0);
    let lease = group.run(session.acquire(LONG_NAME)).unwrap();
    group.run(lease.release_async()).unwrap();
}

#[test]
fn a_follower_and_a_former_leader_call_no_lock_lost() {
    for group in Group::of_each_routing() {
        group.take_over(1);
        let spaces = [0, 1, 2].map(|at| group[at].space("index"));
        let mut transaction = group.begin(1);
        let range = Subject::Range.grant(&group, &mut transaction, Mode::Shared);
        let lease = take(&group[1], LONG_NAME);
        group.commit(1);
        for at in [0, 2] {
            let key = spaces[at].byte_key("p".."q");
            let remedies = [
                group[at].validate(key, range).unwrap_err().remedy(),
                group[at].release(key, range).unwrap_err().remedy(),
                group[at].durable(key, range).wait().unwrap_err().remedy(),
            ];
            assert_eq!(remedies, [Remedy::Elsewhere; 3]);
            assert_eq!(
                start(group[at].lost(LONG_NAME, lease)),
                Some(tenure::Loss::Moved)
            );
        }
    }
}

/// A wound ends the records in all shards of its node.
#[test]
fn a_wound_that_only_another_log_has_kept_is_told_once_both_logs_are_on_one_node() {
    let group = with_two_logs();
    let mut transaction = holder(&group, &[LONG_NAME], Mode::Exclusive);
    // It leaves a record without a lock in the second log.
    transaction.try_lock(KEYS[1], Mode::Shared).unwrap();
    group.run(transaction.unlock_async(KEYS[1])).unwrap();
    wound(&group[0], LONG_NAME);
    group.logs[1].commit(0);
    group.take_over(1);
    group.run(transaction.keep_alive_async()).unwrap();

    group.logs[1].take_over(1);
    let by = Some(2.into());
    let told = group.run(transaction.keep_alive_async());
    assert_eq!(told, Err(TransactionError::Aborted { by }));
}
