//! What a leader does to a transaction after it was deposed, and what is left of that when it leads
//! again.

use tenure::{Prevention, TransactionPart};

use super::*;

/// Slots 0 and 1 are shards of the first node.
fn group() -> Group {
    let net = Net::closed(BY_CALLER, |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    let group = Group::on(net, 0.into());
    group.journals[0].lead(1, 1).unwrap();
    group
}

fn part(node: &Node, slot: u32) -> TransactionPart<'_> {
    node.shard(slot)
        .transaction_by_id(HolderId::new(1, 1), TTL)
        .with_age(9)
}

fn lock(node: &Node, slot: u32, mode: Mode) -> [(&'static str, FencingToken); 1] {
    [(
        LONG_NAME,
        part(node, slot).try_lock(LONG_NAME, mode).unwrap(),
    )]
}

fn wound(node: &Node, slot: u32) {
    let mut older = node.shard(slot).transaction(2, TTL).with_age(1);
    older.lock(LONG_NAME, Mode::Exclusive).wait().unwrap();
}

fn is_held(node: &Node, slot: u32) -> bool {
    let other = node.shard(slot).try_acquire(LONG_NAME, 3, TTL);
    matches!(other, Err(AcquireError::Held { .. }))
}

/// The second node prepares its part.
fn prepare(group: &Group, slot: u32, locks: [(&str, FencingToken); 1]) {
    let prepared = part(&group[1], slot).prepare(locks);
    group.commit(1);
    assert_eq!(prepared.now(), Some(Ok(())));
}

#[test]
fn a_prepared_transaction_commits_on_the_leader_that_was_deposed() {
    let uncommitted: [fn(&Node); 4] = [
        |node| wound(node, 0),
        |node| _ = lock(node, 0, Mode::Exclusive),
        |node| _ = part(node, 0).try_lock("further", Mode::Shared).unwrap(),
        |node| {
            lock(node, 0, Mode::Exclusive);
            wound(node, 0);
        },
    ];
    for change in uncommitted {
        let group = group();
        let locks = lock(&group[0], 0, Mode::Shared);
        group.commit(0);
        change(&group[0]);
        group.take_over(1, 2);
        prepare(&group, 0, locks);
        for (leader, epoch) in [(0, 3), (2, 4), (0, 5)] {
            group.take_over(leader, epoch);
            group.net.pass(20, || ());
            assert_eq!(part(&group[leader], 0).keep_alive().now(), Some(Ok(())));
            assert!(
                group[leader]
                    .shard(0)
                    .try_acquire(LONG_NAME, 3, TTL)
                    .is_err(),
                "I1"
            );
            group.commit(leader);
        }
        assert_eq!(part(&group[0], 0).commit(locks).now(), Some(Ok(())));
        assert_eq!(group.net.lens(), [0; 3]);
    }
}

#[test]
fn a_forwarded_wound_of_a_deposed_leader_spares_a_prepared_transaction() {
    let group = group();
    let locks = [0, 1].map(|slot| lock(&group[0], slot, Mode::Shared));
    group.commit(0);
    group.take_over(1, 2);
    group.net.cut(true);
    wound(&group[0], 1);
    group.journals[1].lead(1, 2).unwrap();
    prepare(&group, 0, locks[0]);
    prepare(&group, 1, locks[1]);
    group.net.replay();
    assert_eq!(group.net.lens(), [0, 2, 0], "I1");
    assert_eq!(part(&group[1], 0).commit(locks[0]).now(), Some(Ok(())));
}

#[test]
fn a_lock_that_a_wound_has_taken_for_good_fails_the_prepare_wherever_the_shards_meet() {
    for (leader, slot) in [(0, 0), (1, 1)] {
        let group = group();
        let locks = [0, 1].map(|slot| lock(&group[0], slot, Mode::Shared));
        group.commit(0);
        group.take_over(1, 2);
        prepare(&group, 0, locks[0]);
        wound(&group[0], 1);
        group.commit(0);
        group.journals[leader].lead(slot, 3).unwrap();
        group.commit(leader);
        let part = part(&group[leader], 1);
        assert_eq!(
            part.prepare(locks[1]).wait().unwrap_err().remedy(),
            Remedy::Over
        );
        part.abort().wait().unwrap();
        assert_eq!(group.net.lens(), [0; 3]);
    }
}

#[test]
fn an_abort_frees_the_lock_whose_upgrade_has_not_survived() {
    let group = group();
    lock(&group[0], 0, Mode::Shared);
    group.commit(0);
    let upgrade = lock(&group[0], 0, Mode::Exclusive);
    group.journals[0].resign();
    group.take_over(0, 2);
    let prepared = part(&group[0], 0).prepare(upgrade).now();
    assert!(matches!(prepared, Some(Err(TransactionError::Lost { .. }))));
    part(&group[0], 0).abort().wait().unwrap();
    assert_eq!(group.net.lens(), [0; 3]);
}

#[test]
fn an_uncommitted_upgrade_does_not_hide_the_loss_of_the_earlier_lock() {
    let group = group();
    let [lost] = lock(&group[0], 0, Mode::Shared);
    lock(&group[0], 0, Mode::Exclusive);
    group.take_over(1, 2);
    let other = group[1].shard(0).try_acquire(LONG_NAME, 3, TTL).unwrap();
    group.commit(1);
    drop(other);
    let [anew] = lock(&group[1], 0, Mode::Exclusive);
    group.commit(1);
    group.take_over(0, 3);
    let prepared = part(&group[0], 0).prepare([lost, anew]);
    group.commit(0);
    assert!(
        matches!(prepared.now(), Some(Err(TransactionError::Lost { .. }))),
        "I1"
    );
}

#[test]
fn the_next_leader_accepts_both_tokens_of_an_upgrade_between_two_cuts() {
    for is_range in [false, true] {
        for group in Group::of_each_routing() {
            let part = |at: usize| group[at].transaction_by_id(HolderId::new(1, 1), TTL);
            let tokens = [Mode::Shared, Mode::Exclusive].map(|mode| {
                if is_range {
                    part(0).try_lock_byte_range(&group[0].space("index"), "p".."q", mode)
                } else {
                    part(0).try_lock(LONG_NAME, mode)
                }
            });
            let tokens = tokens.map(Result::unwrap);
            assert!(tokens[0] < tokens[1], "I2");
            let locks = |at: usize| {
                let key = if is_range {
                    group[at].space("index").byte_key("p".."q")
                } else {
                    group[at].key(LONG_NAME)
                };
                tokens.map(|token| (key, token))
            };
            for (leader, epoch) in [(0, 2), (1, 3)] {
                let prepared = part(leader).prepare(locks(leader));
                group.commit(leader);
                assert_eq!(prepared.now(), Some(Ok(())));
                group.take_over(leader + 1, epoch);
            }
            assert_eq!(part(2).commit(locks(2)).now(), Some(Ok(())));
            assert_eq!(group.net.lens(), [0; 3]);
        }
    }
}

#[test]
fn a_commit_that_a_deposed_leader_has_called_lost_can_be_retried() {
    let group = group();
    group.net.cut(true);
    let locks = lock(&group[0], 0, Mode::Exclusive);
    let prepared = part(&group[0], 0).prepare(locks);
    group.commit(0);
    assert_eq!(prepared.now(), Some(Ok(())));
    group.journals[1].lead(0, 2).unwrap();
    group.net.pass(20, || ());
    assert_eq!(part(&group[1], 0).keep_alive().now(), Some(Ok(())));
    let heartbeat = group.journals[1].cut().unwrap();
    group.net.pass(12, || ());
    let stale = part(&group[0], 0).commit(locks).now();
    assert!(matches!(stale, Some(Err(TransactionError::Lost { .. }))));
    group.apply(&heartbeat);
    group.take_over(0, 3);
    assert!(is_held(&group[0], 0), "I5");
    assert_eq!(part(&group[0], 0).commit(locks).now(), Some(Ok(())));
}

#[test]
fn a_wound_is_taken_back_although_the_guard_was_detached_after_it() {
    let group = group();
    let mut guard = group[0].shard(0).transaction(1, TTL).with_age(9);
    let token = guard.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
    let durable = group[0].shard(0).durable(LONG_NAME, token);
    group.commit(0);
    durable.now().unwrap().unwrap();
    wound(&group[0], 0);
    let id = guard.detach();
    let part = |at: usize| group[at].shard(0).transaction_by_id(id, TTL);
    group.take_over(1, 2);
    let prepared = part(1).prepare([(LONG_NAME, token)]);
    group.commit(1);
    assert_eq!(prepared.now(), Some(Ok(())));
    group.take_over(0, 3);
    assert!(is_held(&group[0], 0), "I1");
    assert_eq!(part(0).commit([(LONG_NAME, token)]).now(), Some(Ok(())));
}

#[test]
fn a_forwarded_wound_spares_a_transaction_whose_commit_has_begun() {
    let group = group();
    let locks = [0, 1].map(|slot| lock(&group[0], slot, Mode::Exclusive));
    group.commit(0);
    group.take_over(1, 2);
    group.net.cut(true);
    wound(&group[0], 1);
    group.journals[2].lead(1, 2).unwrap();
    prepare(&group, 0, locks[0]);
    let prepared = part(&group[2], 1).prepare(locks[1]);
    group.commit(2);
    assert_eq!(prepared.now(), Some(Ok(())));
    assert_eq!(part(&group[2], 1).commit(locks[1]).now(), Some(Ok(())));
    group.take_over(2, 3);
    group.net.replay();
    assert!(is_held(&group[2], 0), "I1");
    assert_eq!(part(&group[2], 0).commit(locks[0]).now(), Some(Ok(())));
}

#[test]
fn a_heartbeat_renews_a_lock_that_an_uncommitted_wound_has_released_in_two_epochs() {
    let group = group();
    let locks = lock(&group[0], 0, Mode::Exclusive);
    group.commit(0);
    wound(&group[0], 0);
    group.journals[0].resign();
    group.journals[0].lead(0, 2).unwrap();
    group.take_over(1, 3);
    prepare(&group, 0, locks);
    group.take_over(0, 4);
    group.net.pass(20, || ());
    assert_eq!(part(&group[0], 0).keep_alive().now(), Some(Ok(())));
    group.net.pass(12, || ());
    assert!(is_held(&group[0], 0), "I5");
}

#[test]
fn a_forwarded_prepare_fails_for_a_lock_that_a_wound_has_taken_for_good() {
    let group = group();
    group.net.cut(true);
    group.take_over(1, 2);
    let kept = lock(&group[1], 0, Mode::Exclusive);
    let taken = lock(&group[0], 1, Mode::Exclusive);
    group.commit(0);
    group.journals[2].lead(1, 2).unwrap();
    group.commit(2);
    wound(&group[2], 1);
    group.commit(2);
    group.journals[2].resign();
    group.journals[2].lead(1, 3).unwrap();
    let other = group[2].shard(1).try_acquire(LONG_NAME, 3, TTL);
    let other = other.unwrap().detach();
    group.commit(2);
    prepare(&group, 0, kept);
    group.journals[1].lead(1, 4).unwrap();
    group.commit(1);
    group.net.cut(false);
    let prepared = part(&group[0], 1).prepare(taken);
    group.net.pass(5, || _ = group.commit(1));
    group[1].shard(1).validate(LONG_NAME, other).unwrap();
    assert_eq!(
        prepared.now().unwrap().unwrap_err().remedy(),
        Remedy::Over,
        "I1"
    );
}

#[test]
fn a_hand_over_in_one_log_does_not_carry_an_uncommitted_upgrade_of_another() {
    let group = group();
    let other_log = [0, 1].map(|at| Journal::new(&group[at]));
    let commit_both = |leader: usize| {
        group.commit(leader);
        while let Some(delta) = other_log[leader].cut() {
            for journal in &other_log {
                journal.apply(&delta).unwrap();
            }
        }
    };
    other_log[0].lead(2, 1).unwrap();
    let locks = [0, 2].map(|slot| (slot, lock(&group[0], slot, Mode::Shared)));
    commit_both(0);
    lock(&group[0], 2, Mode::Exclusive);
    drop(group.journals[0].hand_over(0).unwrap());
    group.commit(0);
    group.take_over(1, 2);
    other_log[1].lead(2, 2).unwrap();
    for (slot, locks) in locks {
        let prepared = part(&group[1], slot).prepare(locks);
        commit_both(1);
        assert_eq!(prepared.now(), Some(Ok(())));
    }
    group.net.pass(20, || ());
    assert_eq!(part(&group[1], 2).keep_alive().now(), Some(Ok(())));
    group.net.pass(12, || ());
    assert!(is_held(&group[1], 2), "I5");
}

#[test]
fn a_commit_that_a_deposed_leader_has_refused_for_its_wound_can_be_retried() {
    let group = group();
    let locks = lock(&group[0], 0, Mode::Exclusive);
    group.commit(0);
    wound(&group[0], 0);
    group.take_over(1, 2);
    prepare(&group, 0, locks);
    group.net.cut(true);
    assert_ne!(part(&group[0], 0).commit(locks).now(), Some(Ok(())));
    group.take_over(0, 3);
    assert_eq!(part(&group[0], 0).commit(locks).now(), Some(Ok(())));
}

#[test]
fn an_uncommitted_wound_does_not_end_a_durable_lock_when_its_leader_returns() {
    for forwards in [false, true] {
        let group = group();
        let [(_, token)] = lock(&group[0], 0, Mode::Exclusive);
        group.commit(0);
        group.net.cut(!forwards);
        wound(&group[0], 0);
        for (leader, epoch) in [(1, 2), (0, 3), (2, 4)] {
            group.take_over(leader, epoch);
            group.net.pass(5, || ());
            group[leader].shard(0).validate(LONG_NAME, token).unwrap();
            assert_eq!(part(&group[leader], 0).keep_alive().now(), Some(Ok(())));
        }
    }
}

#[test]
fn an_uncommitted_wound_does_not_refuse_a_request_in_another_shard_after_its_lead() {
    let group = group();
    lock(&group[0], 0, Mode::Exclusive);
    group.commit(0);
    wound(&group[0], 0);
    group.take_over(1, 2);
    lock(&group[0], 1, Mode::Exclusive);
}

#[test]
fn a_wound_is_no_longer_forwarded_once_it_is_taken_back() {
    let group = group();
    let [[(_, token)], _] = [0, 1].map(|slot| lock(&group[0], slot, Mode::Exclusive));
    group.commit(0);
    group.take_over(1, 2);
    group.net.cut(true);
    wound(&group[0], 1);
    group.journals[0].resign();
    group.net.cut(false);
    group.net.pass(5, || ());
    group[1].shard(0).validate(LONG_NAME, token).unwrap();
}

#[test]
fn a_leader_that_returns_forgets_the_lock_that_it_never_committed() {
    let group = group();
    lock(&group[0], 0, Mode::Exclusive);
    group.take_over(1, 2);
    group.take_over(0, 3);
    let locks = lock(&group[0], 0, Mode::Exclusive);
    assert_eq!(part(&group[0], 0).commit(locks).now(), Some(Ok(())));
}

/// The journal of the first node may go on leading another shard, and so keep its other notes.
#[test]
fn an_uncut_heartbeat_does_not_end_the_session_when_its_leader_returns() {
    for leads_another in [false, true] {
        let group = group();
        group.net.cut(true);
        let session = |at: usize| {
            group[at]
                .shard(0)
                .session_by_id(HolderId::new(1, 1), TTL)
                .unwrap()
        };
        let first = session(0).try_acquire("first").unwrap().detach();
        group.commit(0);
        group.net.pass(1, || ());
        session(0).keep_alive().unwrap();
        if !leads_another {
            group.journals[0].resign();
        }
        group.take_over(1, 2);
        group[1].shard(0).release("first", first).unwrap();
        let token = session(1).try_acquire(LONG_NAME).unwrap().detach();
        let keep_alive = |leader: usize| {
            session(leader).keep_alive().unwrap();
            group.commit(leader);
        };
        group.net.pass(40, || keep_alive(1));
        group.take_over(0, 3);
        group.take_over(2, 4);
        group.net.pass(40, || keep_alive(2));
        group[2].shard(0).validate(LONG_NAME, token).unwrap();
    }
}

#[test]
fn a_session_without_a_lease_lives_on_although_it_has_expired_on_the_leader_that_returns() {
    let group = group();
    group.net.cut(true);
    let session = |at: usize| {
        group[at]
            .shard(0)
            .session_by_id(HolderId::new(1, 1), TTL)
            .unwrap()
    };
    let token = session(0).try_acquire(LONG_NAME).unwrap().detach();
    group.commit(0);
    group.take_over(1, 2);
    group[1].shard(0).release(LONG_NAME, token).unwrap();
    group.net.pass(40, || {
        session(1).keep_alive().unwrap();
        group.commit(1);
    });
    group.take_over(0, 3);
    session(0)
        .try_acquire(LONG_NAME)
        .unwrap()
        .release()
        .unwrap();
}

#[test]
fn a_commit_that_another_leader_has_carried_out_can_be_retried_where_it_was_called_lost() {
    let group = group();
    group.net.cut(true);
    let locks = lock(&group[0], 0, Mode::Exclusive);
    group.commit(0);
    group.journals[1].lead(0, 2).unwrap();
    group.net.pass(20, || ());
    assert_eq!(part(&group[1], 0).keep_alive().now(), Some(Ok(())));
    group.net.pass(12, || ());
    let stale = part(&group[0], 0).commit(locks).now();
    assert!(matches!(stale, Some(Err(TransactionError::Lost { .. }))));
    assert_eq!(part(&group[1], 0).commit(locks).now(), Some(Ok(())));
    group.commit(1);
    group.take_over(0, 3);
    assert_eq!(part(&group[0], 0).commit(locks).now(), Some(Ok(())));
}

#[test]
fn a_follower_and_a_former_leader_call_no_lock_lost() {
    for group in Group::of_each_routing() {
        group.net.cut(true);
        group.take_over(1, 2);
        let spaces = [0, 1, 2].map(|at| group[at].space("index"));
        let part = |at: usize| group[at].transaction_by_id(HolderId::new(1, 1), TTL);
        let range = part(1).try_lock_byte_range(&spaces[1], "a".."f", Mode::Shared);
        let (range, lease) = (range.unwrap(), take(&group[1], LONG_NAME));
        group.commit(1);
        for at in [0, 2] {
            let key = spaces[at].byte_key("a".."f");
            let remedies = [
                group[at].validate(key, range).unwrap_err().remedy(),
                group[at].release(key, range).unwrap_err().remedy(),
                group[at].durable(key, range).wait().unwrap_err().remedy(),
                part(at)
                    .prepare([(key, range)])
                    .wait()
                    .unwrap_err()
                    .remedy(),
                part(at).commit([(key, range)]).wait().unwrap_err().remedy(),
            ];
            assert_eq!(remedies, [Remedy::Elsewhere; 5]);
            let mut lost = Task::new(group[at].lost(LONG_NAME, lease));
            assert_eq!(lost.poll(), Some(tenure::Loss::Moved));
        }
    }
}

/// A rollback without a span leaves a record in each shard of the node, and a wound ends them all.
#[test]
fn a_wound_that_only_another_log_has_kept_is_told_once_both_logs_are_on_one_node() {
    let group = group();
    let whole = |at: usize| group[at].transaction_by_id(HolderId::new(1, 1), TTL);
    let others = [0, 1].map(|at| Journal::new(&group[at]));
    let commit_other = |leader: usize| {
        while let Some(delta) = others[leader].cut() {
            for journal in &others {
                journal.apply(&delta).unwrap();
            }
        }
    };
    group.net.cut(true);
    others[0].lead(2, 1).unwrap();
    _ = whole(0).rollback(5..6).now();
    lock(&group[0], 0, Mode::Exclusive);
    group.commit(0);
    wound(&group[0], 0);
    commit_other(0);
    group.take_over(1, 2);
    assert_eq!(whole(1).keep_alive().now(), Some(Ok(())));

    others[1].lead(2, 2).unwrap();
    commit_other(1);
    let by = Some(2.into());
    let told = whole(1).keep_alive().now();
    assert_eq!(told, Some(Err(TransactionError::Aborted { by })));
}

/// The log has only the grant of a cancelled copy. The token of the retry was never durable.
#[test]
fn a_failover_that_loses_the_grant_of_a_retry_is_told_as_a_loss() {
    let group = group();
    let holder = group[0].shard(0).try_acquire(LONG_NAME, 3, TTL).unwrap();
    let first = part(&group[0], 0);
    let cancelled = Task::pending(first.lock(LONG_NAME, Mode::Exclusive));
    drop(holder);
    let logged = group[0].shard(0).holders(LONG_NAME).unwrap()[0].token;
    group.commit(0);
    drop(cancelled);
    let [(_, retried)] = lock(&group[0], 0, Mode::Exclusive);
    assert!(retried > logged, "I2");

    group.take_over(1, 2);
    assert!(group[1].shard(0).validate(LONG_NAME, retried).is_err());
    group.net.pass(32, || ());
    let told = part(&group[1], 0).keep_alive().now();
    assert!(
        matches!(told, Some(Err(TransactionError::Lost { token, .. })) if token == logged),
        "{told:?}"
    );
}
