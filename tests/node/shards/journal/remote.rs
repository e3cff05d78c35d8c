//! What the answers mean to a coordinator on another machine: an `Ok` holds, and a retry is
//! harmless.

use super::*;

fn lock(transaction: &mut Transaction<'_>) -> FencingToken {
    transaction.try_lock(LONG_NAME, Mode::Exclusive).unwrap()
}

fn mode(node: &Node) -> Option<Mode> {
    Some(node.local_holder(LONG_NAME).unwrap()?.mode)
}

/// Sends a call to a follower, and its retry to the leader.
#[track_caller]
fn by_way_of_a_follower<F: IntoFuture>(group: &Group, call: F) -> F::Output {
    let before = group.lens();
    group.route(Route::Node(1));
    let mut task = Task::pending(call.into_future());
    group.pass(1, || _ = group.settle());
    assert!(task.poll().is_none(), "the follower has answered");
    assert_eq!(group.lens(), before);
    group.route(Route::Leader);
    group.finish(&mut task)
}

#[test]
fn a_follower_sends_each_call_of_a_transaction_elsewhere() {
    for commits in [false, true] {
        for group in Group::of_each_routing() {
            let mut transaction = group.begin(1);
            by_way_of_a_follower(&group, transaction.lock("a", Mode::Shared)).unwrap();
            lock(&mut transaction);
            by_way_of_a_follower(&group, transaction.keep_alive_async()).unwrap();
            by_way_of_a_follower(&group, transaction.unlock_async("a")).unwrap();
            by_way_of_a_follower(&group, transaction.prepare_async()).unwrap();
            if commits {
                by_way_of_a_follower(&group, transaction.commit_async()).unwrap();
            } else {
                group.route(Route::Node(1));
                drop(transaction);
                group.route(Route::Leader);
                assert_eq!(group.lens(), [1, 0, 0]);
                group.pass(2, || ());
            }
            assert_eq!(group.lens(), [0; 3], "I4");
        }
    }
}

#[test]
fn a_follower_sends_each_call_of_a_session_elsewhere() {
    for group in Group::of_each_routing() {
        let session = group.client.session(1, TTL).unwrap();
        let _lease = by_way_of_a_follower(&group, session.acquire(LONG_NAME)).unwrap();
        by_way_of_a_follower(&group, session.keep_alive_async()).unwrap();
        by_way_of_a_follower(&group, session.close_async()).unwrap();
        assert_eq!(group.lens(), [0; 3]);
    }
}

#[test]
fn a_heartbeat_that_a_follower_has_refused_does_not_end_the_session_when_that_leads() {
    for group in Group::of_each_routing() {
        let session = group.client.session(1, TTL).unwrap();
        let lease = group.run(session.acquire(LONG_NAME)).unwrap();
        by_way_of_a_follower(&group, session.keep_alive_async()).unwrap();
        group.pass(100, || _ = group.run(session.keep_alive_async()).unwrap());
        group.take_over(1);
        group.run(session.keep_alive_async()).unwrap();
        group[1].validate(LONG_NAME, lease.token()).unwrap();
    }
}

#[test]
fn a_session_is_known_where_its_request_began_before_the_lead() {
    for group in Group::of_each_routing() {
        let session = group.client.session(1, TTL).unwrap();
        group.route(Route::Node(1));
        let mut request = Task::pending(session.acquire(LONG_NAME).into_future());
        group.take_over(1);
        let _lease = group.finish(&mut request).unwrap();
        group.run(session.keep_alive_async()).unwrap();
    }
}

/// I1.
#[test]
fn a_late_heartbeat_does_not_bring_back_the_lease_of_a_session_that_has_expired() {
    for seconds in [31, 100, 1000] {
        for group in Group::of_each_routing() {
            let session = group.client.session(1, TTL).unwrap();
            let _lease = group.run(session.acquire(LONG_NAME)).unwrap();
            group.take_sent();
            group.run(session.keep_alive_async()).unwrap();
            let late = group.take_sent();
            group.route(Route::Nowhere);
            group.pass(seconds, || drop(group.commit(0)));
            for leader in [0, 1] {
                group.deliver(&late);
                assert!(group[leader].is_empty());
                group.take_over(leader + 1);
            }
        }
    }
}

#[test]
fn a_late_request_is_refused_after_a_durable_end_and_a_crash() {
    type End = fn(Transaction<'_>);
    let ends: [End; 3] = [
        |transaction| drop(transaction),
        |transaction| _ = start(transaction.commit_async()),
        |mut transaction| {
            start(transaction.unlock_async(LONG_NAME));
            std::mem::forget(transaction);
        },
    ];
    for (end, is_durable) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        for group in Group::of_each_routing() {
            let mut transaction = group.begin(1);
            lock(&mut transaction);
            let late = group.take_sent();
            end(transaction);
            if is_durable {
                group.commit(0);
            }
            group.route(Route::Nowhere);
            group.take_over(1);
            group.pass(29, || ());
            group.deliver(&late);
            assert_eq!(group[1].is_empty(), is_durable);
        }
    }
}

#[test]
fn a_request_that_its_rollback_has_overtaken_is_refused_after_a_crash() {
    for group in Group::of_each_routing() {
        let mut transaction = group.begin(1);
        group.give_up(Route::Nowhere, transaction.lock(LONG_NAME, Mode::Exclusive));
        let late = group.take_sent().remove(0);
        group.pass(2, || drop(group.commit(0)));
        group.take_over(1);
        group.pass(25, || ());
        group.deliver(&[late]);
        assert!(group[1].is_empty());
    }
}

#[test]
fn a_late_request_is_refused_after_a_durable_close_and_a_crash() {
    for group in Group::of_each_routing() {
        let session = group.client.session(1, TTL).unwrap();
        let _lease = group.run(session.acquire(LONG_NAME)).unwrap();
        let late = group.take_sent();
        let mut closed = Task::pending(session.close_async());
        assert_eq!(group.finish(&mut closed), Ok(()));
        group.take_over(1);
        group.deliver(&late);
        assert!(group[1].is_empty());
    }
}

#[test]
fn a_commit_is_answered_when_no_failover_undoes_it() {
    for is_lost in [false, true] {
        for group in Group::of_each_routing() {
            let mut transaction = group.begin(1).auto_renew(100 * TTL);
            lock(&mut transaction);
            group.commit(0);
            let mut commit = Task::pending(transaction.commit_async());
            if is_lost {
                group.route(Route::Nowhere);
                group.take_over(1);
                assert_eq!((commit.poll(), group[1].len()), (None, 1));
                group.route(Route::Leader);
            }
            assert_eq!(group.finish(&mut commit), Ok(()));
            group.take_over(2);
            assert!(group[2].is_empty());
        }
    }
}

/// The former leader may lead again.
#[test]
fn a_request_that_is_retried_after_its_grant_was_lost_is_no_loss() {
    for (leaders, is_cut) in [&[0][..], &[1], &[1, 0]]
        .into_iter()
        .flat_map(|own| [(own, false), (own, true)])
    {
        for group in Group::of_each_routing() {
            let mut transaction = group.begin(1);
            group.route(Route::OneWay);
            let mut request = Task::pending(transaction.lock(LONG_NAME, Mode::Exclusive));
            let lost = group[0].local_holder(LONG_NAME).unwrap().unwrap().token;
            group.hurry(0);
            assert!(!is_cut || group.cut(0).is_some());
            for &leader in leaders {
                group.take_over(leader);
            }
            group.route(Route::Leader);
            assert!(group.finish(&mut request).unwrap() > lost, "I2");
            drop(request);
            group.run(transaction.keep_alive_async()).unwrap();
            assert_eq!(group.run(transaction.commit_async()), Ok(()));
            assert_eq!(group.lens(), [0; 3]);
        }
    }
}

/// I3.
#[test]
fn a_prepare_says_until_when_its_locks_outlast_a_failover() {
    for group in Group::of_each_routing() {
        let mut transaction = group.begin(1);
        lock(&mut transaction);
        group.commit(0);
        group.pass(26, || ());
        group.take_over(1);
        group.run(transaction.prepare_async()).unwrap();
        let until = transaction.deadline().unwrap();
        assert!(until.saturating_duration_since(group.client.now()) > 29 * SECOND);
        group.take_over(2);
        group.advance(until.saturating_duration_since(group.client.now()));
        assert_eq!(mode(&group[2]), Some(Mode::Exclusive));
    }
}

/// I1.
#[test]
fn an_upgrade_fails_if_a_failover_has_lost_the_lock() {
    for group in Group::of_each_routing() {
        let mut transaction = group.begin(1);
        let token = transaction.try_lock("a", Mode::Shared).unwrap();
        group.take_over(1);
        drop(group[1].try_acquire("a", 2, TTL).unwrap());
        let upgraded = group.run(transaction.lock("a", Mode::Exclusive));
        assert_eq!(upgraded, Err(AcquireError::Lapsed { token }));
    }
}

#[test]
fn the_next_leader_knows_for_a_ttl_that_a_lock_has_expired() {
    for seconds in [31, 35, 58] {
        for group in Group::of_each_routing() {
            let mut transaction = group.begin(1);
            lock(&mut transaction);
            let late = group.take_sent();
            group.pass(seconds, || _ = group.commit(0));
            group.take_over(1);
            group.deliver(&late);
            assert!(group[1].is_empty());
        }
    }
}

#[test]
fn the_end_of_a_coordinators_lock_by_token_is_durable_however_many_others_are_lost() {
    let group = Group::new(Routing::Ranges, all());
    let mut transaction = group.begin(1);
    let token = lock(&mut transaction);
    group.commit(0);
    group[0].release(LONG_NAME, token).unwrap();
    lose_many(&group[0]);
    group.commit(0);
    assert_eq!(group.counts(), [0; 3]);
}

fn lose_many(node: &Node) {
    for name in (0..20_000).map(|row| format!("{LONG_NAME}/{row}")) {
        take(node, &name);
        node.revoke(&name).unwrap();
    }
}

#[test]
fn an_abort_moves_with_its_shard_however_many_other_leases_are_lost() {
    let group = with_empty_log();
    group.logs[1].take_over(1);
    let mut transaction = group.begin(1);
    lock(&mut transaction);
    let late = group.take_sent();
    drop(transaction);
    lose_many(&group[0]);
    group.move_to(&all(), 0, 1);
    group.deliver(&late);
    assert!(group[1].is_empty());
}

/// I9.
#[test]
fn a_holder_does_not_grow_with_the_locks_that_it_has_rolled_back() {
    for group in Group::of_each_routing() {
        let (mut transaction, mut sizes) = (group.begin(1), vec![]);
        for _ in 0..99 {
            let savepoint = transaction.savepoint();
            lock(&mut transaction);
            group.commit(0);
            transaction.rollback_to(savepoint);
            group.commit(0);
            sizes.push(group.snapshot(1).len());
        }
        assert!(sizes[98] < sizes[0] + 12, "{sizes:?}");
    }
}

/// I1. The transaction has locked the key again since the rollback.
#[test]
fn a_late_rollback_leaves_a_prepared_lock_on_each_later_leader() {
    for is_upgrade in [false, true] {
        for group in Group::of_each_routing() {
            let mut transaction = group.begin(1);
            if is_upgrade {
                transaction.try_lock(LONG_NAME, Mode::Shared).unwrap();
            }
            let savepoint = transaction.savepoint();
            lock(&mut transaction);
            group.commit(0);
            group.route(Route::Nowhere);
            transaction.rollback_to(savepoint);
            group.take_over(1);
            group.route(Route::Leader);
            group
                .run(transaction.lock(LONG_NAME, Mode::Exclusive))
                .unwrap();
            group.run(transaction.prepare_async()).unwrap();
            for leader in [1, 2, 0] {
                group.take_over(leader);
                group.replay(Route::OneWay);
                group.commit(leader);
                assert_eq!(mode(&group[leader]), Some(Mode::Exclusive));
            }
            assert_eq!(group.run(transaction.commit_async()), Ok(()));
            assert_eq!(group.lens(), [0; 3]);
        }
    }
}

#[test]
fn a_shared_lock_is_prepared_after_the_rollback_of_an_upgrade_between_two_failovers() {
    for group in Group::of_each_routing() {
        let mut transaction = group.begin(1);
        let token = transaction.try_lock(LONG_NAME, Mode::Shared).unwrap();
        group.commit(0);
        group.take_over(1);
        let savepoint = transaction.savepoint();
        let upgraded = group.run(transaction.lock(LONG_NAME, Mode::Exclusive));
        assert!(upgraded.unwrap() > token);
        group.commit(1);
        group.take_over(2);
        transaction.rollback_to(savepoint);
        assert_eq!(group.run(transaction.prepare_async()), Ok(()));
        assert_eq!(mode(&group[2]), Some(Mode::Shared));
    }
}

/// The first leader loses the release, and the adoption of the new token. Then it leads again.
#[test]
fn the_release_of_an_upgraded_lease_succeeds_on_the_leader_that_has_lost_it() {
    for leaders in [&[0][..], &[1, 0]] {
        for group in Group::of_each_routing() {
            let request = group.client.acquire(LONG_NAME, 1, TTL).shared();
            let mut lease = group.run(request).unwrap();
            group.run(lease.upgrade(TTL)).unwrap();
            let mut release = Task::pending(lease.release_async());
            group.route(Route::Nowhere);
            for &leader in leaders {
                group.take_over(leader);
            }
            assert_eq!(mode(&group[0]), Some(Mode::Exclusive));
            group.route(Route::Leader);
            assert_eq!(group.finish(&mut release), Ok(()));
            assert_eq!(group.lens(), [0; 3]);
        }
    }
}

/// From a few records and grants in a shard, which are kept in lists, to more than a delta takes.
#[test]
fn any_number_of_transactions_in_a_shard_keep_their_own_locks_through_a_failover() {
    for count in [1, 8, 9, 64, 65, 3_000] {
        for group in Group::of_each_routing() {
            let name = |row: u64| format!("{LONG_NAME}/{row}");
            let take = |owner, row| {
                let mut transaction = group.begin(owner);
                let token = group.run(transaction.lock(name(row), Mode::Exclusive));
                (row, token.unwrap(), Some(transaction))
            };
            let mut held: Vec<_> = (0..count).map(|row| take(row, row)).collect();
            group.commit(0);
            // A third commits. In the same delta, the keys of another third pass on.
            let mut commits = vec![];
            for holder in held.iter_mut().filter(|holder| holder.0 % 3 > 0) {
                commits.push(Task::pending(holder.2.take().unwrap().commit_async()));
                if holder.0 % 3 == 2 {
                    *holder = take(count + holder.0, holder.0);
                }
            }
            group.commit(0);
            assert_eq!(group.counts(), [group[0].len(); 3]);

            group.take_over(1);
            for (row, token, transaction) in held {
                assert_eq!(group[1].validate(name(row), token).is_ok(), row % 3 != 1);
                commits.extend(transaction.map(|own| Task::pending(own.commit_async())));
            }
            for commit in &mut commits {
                assert_eq!(group.finish(commit), Ok(()));
            }
            assert_eq!(group.counts(), [0; 3]);
        }
    }
}

#[test]
fn a_lock_that_a_guard_gives_up_just_before_its_detach_is_free_on_the_next_leader() {
    for group in Group::of_each_routing() {
        let mut guard = group[0].transaction(1, TTL).with_age(1);
        guard.try_lock("given up", Mode::Exclusive).unwrap();
        let token = lock(&mut guard);
        group.commit(0);
        assert_eq!(guard.unlock("given up"), Ok(true));
        let _ = guard.detach();
        group.commit(0);
        group.take_over(1);
        let mut next = group[1].transaction(1, TTL);
        next.resume([(LONG_NAME, token)]).unwrap();
        assert_eq!((next.commit(), group[1].len()), (Ok(()), 0));
    }
}
