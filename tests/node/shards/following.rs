//! Guards that follow their locks to other nodes.

use tenure::{Remedy, TransactionError};
use tenure_test_support::setup::less_drift;

use super::*;

#[test]
fn a_lease_is_renewed_weakened_and_released_after_two_moves() {
    for (net, shard) in nets() {
        let mut lease = net[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
        let dropped = net[0].try_acquire("dropped", 1, TTL).unwrap();
        net.hand_over(&shard, 0, 1);
        drop(dropped);
        net.hand_over(&shard, 1, 2);
        net.pass(200, || _ = lease.renew(TTL).unwrap());
        assert_eq!(
            (lease.is_live(), lease.remaining(), net.lens()),
            (true, less_drift(TTL), [0, 0, 1])
        );
        lease.downgrade().unwrap();
        assert_eq!(
            net[2].holder(LONG_NAME).unwrap().unwrap().mode,
            Mode::Shared
        );
        assert_eq!((lease.release(), net.lens()), (Ok(()), [0; 3]));
    }
}

#[test]
fn a_retried_release_leaves_one_hold_also_after_the_next_move() {
    for (net, shard) in nets() {
        let [outer, inner] = [(); 2].map(|()| {
            net[0]
                .acquire(LONG_NAME, 1, TTL)
                .reentrant()
                .try_now()
                .unwrap()
        });
        net.hand_over(&shard, 0, 1);
        inner.release().unwrap();
        net.hand_over(&shard, 1, 2);
        net.replay();
        assert!(outer.is_live());
        assert_eq!((outer.release(), net.lens()), (Ok(()), [0; 3]));
    }
}

#[test]
fn a_call_that_is_lost_is_sent_again() {
    for (net, shard) in nets() {
        let [kept, dropped] =
            ["kept", LONG_NAME].map(|key| net[0].try_acquire(key, 1, TTL).unwrap());
        net.hand_over(&shard, 0, 1);
        net.cut(true);
        drop(dropped);
        assert_eq!(kept.renew(TTL).unwrap_err().remedy(), Remedy::Elsewhere);
        net.pass(3, || assert_eq!(net.lens(), [0, 2, 0]));
        net.cut(false);
        net.pass(2, || ());
        assert_eq!(net.lens(), [0, 1, 0]);
    }
}

#[test]
fn a_transaction_rolls_back_to_its_savepoint_and_commits_after_a_move() {
    for (net, shard) in nets() {
        let (mut transaction, index) = (net[0].transaction(1, TTL), net[0].space("index"));
        transaction.try_lock(LONG_NAME, Mode::Shared).unwrap();
        transaction
            .try_lock_range(&index, 1..9, Mode::Shared)
            .unwrap();
        let savepoint = transaction.savepoint();
        transaction.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        transaction.try_lock("later", Mode::Exclusive).unwrap();
        net.hand_over(&shard, 0, 1);
        transaction.rollback_to(savepoint);
        net.pass(100, || _ = transaction.keep_alive().unwrap());
        assert_eq!(net.lens(), [0, 2, 0]);
        assert_eq!(
            net[1].holder(LONG_NAME).unwrap().unwrap().mode,
            Mode::Shared
        );
        transaction.prepare().unwrap();
        assert_eq!((transaction.commit(), net.lens()), (Ok(()), [0; 3]));
    }
}

/// Takes real time: the commit blocks until the move has ended.
#[test]
fn a_commit_during_a_move_waits_for_the_next_node() {
    let (from, clock) = two_shards();
    let (to, (network, calls)) = (node(BY_CALLER, &clock), std::sync::mpsc::channel());
    from.forward_with(10 * TTL, move |call| network.send(call).unwrap());
    let mut transaction = from.shard(0).transaction(1, TTL);
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    from.freeze(0).unwrap();
    let export = from.export(0, 2).unwrap();
    let deliver = || {
        let call = calls.recv().unwrap();
        assert_eq!(call.span(), &Span::from(0));
        from.receive(&to.receive(call.bytes()).unwrap().unwrap())
            .unwrap();
    };
    std::thread::scope(|scope| {
        let commit = scope.spawn(|| transaction.commit());
        deliver();
        to.import(&export, 2).unwrap();
        assert!(!commit.is_finished());
        from.close(0).unwrap();
        deliver();
        assert_eq!(commit.join().unwrap(), Ok(()));
    });
    assert!(to.is_empty());
}

#[test]
fn a_message_that_is_damaged_or_of_another_cluster_is_refused() {
    let net = Net::new(BY_CALLER, 0);
    let lease = net[0].shard(0).try_acquire("a", 1, TTL).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    drop(lease);
    let bytes = net.sent().remove(0).into_bytes();
    let is_refused = |node: &Node, bytes: &[u8]| {
        matches!(node.receive(bytes), Err(ShardError::BadMessage { .. }))
    };
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(is_refused(&net[1], &damaged) && is_refused(&net[1], &bytes[..at]));
    }
    assert!(is_refused(&Node::new("other", BY_CALLER).unwrap(), &bytes));
    assert_eq!(net.lens(), [0, 1, 0]);
}

#[test]
fn each_guard_of_a_reentrant_lease_finds_its_own_hold() {
    for (net, shard) in nets() {
        let enter = |mode, ttl| {
            net[0]
                .acquire(LONG_NAME, 1, ttl)
                .mode(mode)
                .reentrant()
                .try_now()
                .unwrap()
        };
        let (reader, mut writer) = (enter(Mode::Shared, TTL), enter(Mode::Shared, SECOND));
        writer.upgrade(SECOND).wait().unwrap();
        let last = enter(Mode::Shared, 2 * SECOND);
        net.hand_over(&shard, 0, 1);
        net.hand_over(&shard, 1, 2);
        assert_eq!((writer.release(), last.release()), (Ok(()), Ok(())));
        let holder = net[2].holder(LONG_NAME).unwrap().unwrap();
        assert_eq!(
            (holder.mode, holder.remaining, reader.is_live()),
            (Mode::Shared, TTL, true)
        );
        assert_eq!((reader.release(), net.lens()), (Ok(()), [0; 3]));
    }
}

/// I1.
#[test]
fn a_commit_and_an_unlock_report_a_lock_that_was_lost_after_its_move() {
    for (net, shard) in nets() {
        let mut transaction = net[0].transaction(1, TTL).auto_renew(TTL);
        let (key, token) = (
            net[0].key(LONG_NAME),
            transaction.try_lock(LONG_NAME, Mode::Exclusive).unwrap(),
        );
        net.hand_over(&shard, 0, 1);
        net[1].revoke(LONG_NAME).unwrap();
        assert!(transaction.unlock(LONG_NAME).is_err());
        assert_eq!(
            transaction.commit(),
            Err(TransactionError::Lost { key, token })
        );
    }
}

/// Takes real time: the guards block for their answers.
#[test]
fn a_release_whose_answer_is_lost_is_confirmed_after_the_next_move() {
    for is_transaction in [false, true] {
        let (home, clock) = two_shards();
        let [second, third] = [(); 2].map(|()| node(BY_CALLER, &clock));
        let (network, calls) = std::sync::mpsc::channel();
        home.forward_with(10 * TTL, move |call| network.send(call).unwrap());
        let mut transaction = home.shard(0).transaction(1, TTL);
        let lease = home.shard(0).try_acquire("lease", 1, TTL).unwrap();
        transaction.try_lock("row", Mode::Exclusive).unwrap();
        move_shard(&home, &second, 0, 2);
        std::thread::scope(|scope| {
            let end = if is_transaction {
                scope.spawn(|| transaction.commit().is_ok())
            } else {
                scope.spawn(|| lease.release().is_ok())
            };
            let call = calls.recv().unwrap();
            second.receive(call.bytes()).unwrap();
            move_shard(&second, &third, 0, 3);
            home.receive(&third.receive(call.bytes()).unwrap().unwrap())
                .unwrap();
            assert!(end.join().unwrap());
        });
        assert_eq!(third.len(), 1);
    }
}

/// Takes real time: the heartbeat blocks for its answer.
#[test]
fn a_late_heartbeat_does_not_miss_a_lock_that_was_rolled_back() {
    let (home, clock) = two_shards();
    let (next, (network, calls)) = (node(BY_CALLER, &clock), std::sync::mpsc::channel());
    home.forward_with(10 * TTL, move |call| network.send(call).unwrap());
    let mut transaction = home.shard(0).transaction(1, TTL);
    let (handle, savepoint) = (transaction.handle(), transaction.savepoint());
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    move_shard(&home, &next, 0, 2);
    let heartbeat = std::thread::spawn(move || handle.keep_alive());
    let _lost = calls.recv().unwrap();
    transaction.rollback_to(savepoint);
    next.receive(calls.recv().unwrap().bytes()).unwrap();
    move_shard(&next, &home, 0, 3);
    assert_eq!(heartbeat.join().unwrap(), Ok(None));
}

#[test]
fn a_transaction_keeps_its_locks_while_a_further_one_waits_for_another_node() {
    let net = Net::new(BY_CALLER, 0);
    net[0].open(1, 1).unwrap();
    let (left, here) = (net[0].shard(0).key("row"), net[0].shard(1).key("row"));
    let mut transaction = net[0].transaction(1, TTL);
    transaction.try_lock(left, Mode::Exclusive).unwrap();
    net[0].freeze(0).unwrap();
    net[0].export(0, 2).unwrap();
    let mut further = Task::pending(transaction.lock(here, Mode::Exclusive));
    net.pass(100, || ());
    net[0].thaw(0, 3).unwrap();
    assert!(matches!(further.poll(), Some(Ok(_))));
    drop(further);
    assert_eq!(transaction.commit(), Ok(()));
}

/// I1.
#[test]
fn a_further_lock_asks_for_one_of_many_that_have_left_and_finds_the_loss_of_any() {
    for (lost, moves_on) in [(0, false), (57, false), (99, false), (57, true)] {
        let net = Net::new(BY_CALLER, 0..2);
        net[0].open(2, 1).unwrap();
        let key = |slot: u32, row: u64| net[0].shard(slot).key(row);
        let left = |row| key(u32::from(row == lost), row);
        let mut transaction = net[0].transaction(1, TTL);
        for row in 0..100 {
            transaction.try_lock(left(row), Mode::Exclusive).unwrap();
        }
        net.hand_over(0..2, 0, 1);
        for row in 0..100 {
            transaction.try_lock(key(2, row), Mode::Exclusive).unwrap();
        }
        assert_eq!(net.sent().len(), 100 + 99);
        if moves_on {
            net[1].split(0, 1, 20).unwrap();
            move_shard(&net[1], &net[2], 1, 21);
        }
        net[1 + usize::from(moves_on)].revoke(left(lost)).unwrap();
        let token = transaction.token(left(lost)).unwrap();
        let refused = transaction.try_lock(key(2, 100), Mode::Exclusive);
        assert_eq!(refused, Err(AcquireError::Lapsed { token }));
    }
}

/// Takes real time: the heartbeat blocks for its answer.
#[test]
fn a_heartbeat_that_an_abort_has_overtaken_says_so() {
    let (home, clock) = two_shards();
    let (next, (network, calls)) = (node(BY_CALLER, &clock), std::sync::mpsc::channel());
    home.forward_with(10 * TTL, move |call| network.send(call).unwrap());
    let mut transaction = home.shard(0).transaction(1, TTL);
    let handle = transaction.handle();
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    move_shard(&home, &next, 0, 2);
    next.shard(0).revoke("row").unwrap();
    std::thread::scope(|scope| {
        let heartbeat = scope.spawn(|| handle.keep_alive());
        let answer = next.receive(calls.recv().unwrap().bytes()).unwrap();
        assert!(handle.abort());
        home.receive(&answer.unwrap()).unwrap();
        let aborted = Err(TransactionError::Aborted { by: None });
        assert_eq!(heartbeat.join().unwrap(), aborted);
    });
}

#[test]
fn a_renewal_that_is_lost_is_sent_again_within_a_short_ttl() {
    let (net, ttl) = (Net::new(BY_CALLER, 0), Duration::from_millis(200));
    let lease = net[0].shard(0).try_acquire("row", 1, ttl).unwrap();
    let pass = |time| {
        net.clock.advance(time);
        net[0].advance();
    };
    net.hand_over(0, 0, 1);
    pass(ttl / 2);
    net.cut(true);
    assert!(lease.renew(ttl).is_err());
    net.cut(false);
    pass(ttl / 4);
    pass(ttl / 2);
    assert!(lease.is_live());
}

/// I3.
#[test]
fn heartbeats_keep_locks_through_a_second_move_that_is_called_off() {
    for (net, shard) in nets() {
        let lease = net[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
        let (session, mut transaction) =
            (net[0].session(2, TTL).unwrap(), net[0].transaction(3, TTL));
        let by_id = |at: usize| {
            net[at]
                .session_by_id(tenure::HolderId::new(4, 1), TTL)
                .unwrap()
        };
        session.try_acquire("a").unwrap().detach();
        by_id(0).try_acquire("b").unwrap().detach();
        transaction.try_lock("c", Mode::Exclusive).unwrap();
        transaction
            .try_lock_range(&net[0].space("index"), 1..9, Mode::Shared)
            .unwrap();
        net.hand_over(&shard, 0, 1);
        net[1].freeze(&shard).unwrap();
        net[1].export(&shard, 20).unwrap();
        let confirmed = || {
            [
                lease.renew(TTL).is_ok(),
                session.keep_alive().is_ok(),
                by_id(1).keep_alive().is_ok(),
                transaction.keep_alive().is_ok(),
            ]
        };
        for _ in 0..10 {
            net.pass(10, || ());
            assert_eq!(confirmed(), [false; 4]);
        }
        net[1].thaw(&shard, 21).unwrap();
        assert_eq!((confirmed(), net.lens()), ([true; 4], [0, 5, 0]));
    }
}

#[test]
fn a_restart_during_an_export_frees_a_range_at_the_thaw() {
    for (net, shard) in nets() {
        let mut transaction = net[0].transaction(1, TTL);
        transaction
            .try_lock_range(&net[0].space("index"), 1..9, Mode::Shared)
            .unwrap();
        net[0].freeze(&shard).unwrap();
        net[0].export(&shard, 2).unwrap();
        transaction.restart();
        net[0].thaw(&shard, 3).unwrap();
        assert_eq!(net.lens(), [0; 3]);
    }
}

#[test]
fn a_transaction_is_told_to_try_again_while_its_move_may_be_called_off() {
    let net = Net::new(BY_CALLER, 0);
    net[0].open(1, 1).unwrap();
    let mut transaction = net[0].shard(0).transaction(1, TTL);
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    net[0].freeze(0).unwrap();
    net[0].export(0, 2).unwrap();
    let remedies = [
        transaction.keep_alive().unwrap_err().remedy(),
        transaction
            .try_lock(net[0].shard(1).key("row"), Mode::Shared)
            .unwrap_err()
            .remedy(),
        transaction.prepare().unwrap_err().remedy(),
    ];
    assert_eq!(remedies, [Remedy::Retry; 3]);
}

/// I1.
#[test]
fn a_set_that_has_lost_a_moved_lease_promises_no_more_time() {
    for (net, shard) in nets() {
        let all = net[0].acquire_all([LONG_NAME, "b"], 1, TTL).wait().unwrap();
        net.hand_over(&shard, 0, 1);
        assert!(all.deadline() > net[0].now());
        net[1].revoke(LONG_NAME).unwrap();
        assert!(all.deadline() <= net[0].now());
    }
}

/// I3. The last one publishes its lock between two exports.
#[test]
fn many_transactions_of_one_owner_move_with_shards_that_freeze_together() {
    let (home, clock) = two_shards();
    let next = node(BY_CALLER, &clock);
    home.open(2, 1).unwrap();
    let begin = |row: u32| {
        let mut transaction = home.shard(row % 3).transaction(1, TTL);
        transaction.try_lock(row, Mode::Exclusive).unwrap();
        transaction
    };
    let mut renewed: Vec<_> = (0..50).map(|row| begin(row).auto_renew(10 * TTL)).collect();
    let (mut last, spans) = (Some(begin(50)), [0, 1, 2].map(Span::from));
    home.freeze_all(&spans).unwrap();
    for span in &spans {
        next.import(&home.export(span, 2).unwrap(), 2).unwrap();
        renewed.extend(last.take().map(|last| last.auto_renew(10 * TTL)));
    }
    for _ in 0..100 {
        clock.advance(SECOND);
        next.advance();
    }
    assert_eq!(next.len(), renewed.len());
}

#[test]
fn a_range_that_has_lost_one_piece_frees_the_other() {
    let (all, middle) = (Span::keys("", ""), 50_u64.to_be_bytes());
    let (net, (low, high)) = (
        Net::new(Routing::Ranges, &all),
        all.split_at_key(middle).unwrap(),
    );
    let mut transaction = net[0].transaction(1, TTL);
    transaction
        .try_lock_range(&net[0].space("index"), 10..90, Mode::Exclusive)
        .unwrap();
    net[0].split(&low, &high, 2).unwrap();
    net.hand_over(&low, 0, 1);
    net.hand_over(&high, 0, 2);
    net[1].close(&low).unwrap();
    net[0].open(&low, 20).unwrap();
    assert_eq!(transaction.commit().unwrap_err().remedy(), Remedy::Over);
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn the_intention_locks_of_a_busy_table_move_and_are_released_on_the_next_node() {
    for (net, shard) in nets() {
        let lock = |owner: u64| {
            let mut transaction = net[0].transaction(owner, TTL);
            transaction.try_lock(LONG_NAME, Mode::IntentionExclusive)?;
            Ok(transaction)
        };
        let crowd: Vec<_> = (0..30).map(lock).collect::<Result<_, _>>().unwrap();
        net.hand_over(&shard, 0, 1);
        assert!(matches!(lock(99), Err(AcquireError::NotServed { .. })));
        assert_eq!(net.lens(), [0, 30, 0]);
        assert!(crowd.into_iter().all(|work| work.commit().is_ok()));
        assert_eq!(net.lens(), [0; 3]);
    }
}

/// Each owner has a guard with a lock on the first node, and one that waits on the second.
#[test]
fn a_deadlock_of_owners_with_guards_on_two_nodes_ends_once_it_is_on_one() {
    for (net, shard) in nets() {
        let guard = |at: usize, owner| net[at].transaction(owner, TTL).auto_renew(120 * TTL);
        let mut holders = [guard(0, 1), guard(0, 2)];
        holders[0].try_lock("a", Mode::Exclusive).unwrap();
        holders[1].try_lock("b", Mode::Exclusive).unwrap();
        net.hand_over(&shard, 0, 1);
        let [mut one, mut other] = [1, 2].map(|owner| net[1].transaction(owner, TTL));
        let mut waits = [
            Task::pending(one.lock("b", Mode::Exclusive)),
            Task::pending(other.lock("a", Mode::Exclusive)),
        ];
        net.pass(9, || ());
        assert!(waits.iter_mut().all(|wait| wait.poll().is_none()));
        net.pass(12, || ());
        let answers: Vec<_> = waits.iter_mut().filter_map(Task::poll).collect();
        assert!(matches!(answers[..], [Err(AcquireError::Deadlock { .. })]));
    }
}

#[test]
fn a_release_by_a_second_transport_is_not_taken_for_a_retry() {
    let (from, clock) = two_shards();
    let to = node(BY_CALLER, &clock);
    let shard = from.shard(0);
    let leases = ["first", "second"].map(|key| shard.try_acquire(key, 1, TTL).unwrap());
    from.freeze(0).unwrap();
    to.import(&from.export(0, 2).unwrap(), 2).unwrap();
    from.close(0).unwrap();
    for (lease, left) in leases.into_iter().zip([1, 0]) {
        let (network, calls) = std::sync::mpsc::channel();
        from.forward_with(TTL, move |call| network.send(call).unwrap());
        drop(lease);
        to.receive(calls.try_recv().unwrap().bytes()).unwrap();
        assert_eq!(to.len(), left);
        from.stop_forwarding();
    }
}
