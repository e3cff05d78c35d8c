//! The records of a coordinator's holders, in shards that split and merge.

use super::*;

#[test]
fn both_halves_of_a_split_remember_a_rollback() {
    for (half, key) in halves().into_iter().zip(["b", "z"]) {
        let group = with_empty_log();
        let mut transaction = group.begin(1);
        transaction.try_lock("a", Mode::Exclusive).unwrap();
        group.take_sent();
        group.give_up(Route::Nowhere, transaction.lock(key, Mode::Shared));
        let late = group.take_sent().remove(0);
        group.pass(2, || _ = group.settle());
        group.move_to(&half, 0, 1);
        group.logs[1].take_over(1);
        group.deliver(&[late]);
        assert_eq!(group[1].local_holder(key), Ok(None));
    }
}

#[test]
fn the_pieces_of_a_range_are_committed_one_by_one_as_they_arrive() {
    let pieces = [("", "h"), ("h", "p"), ("p", "")].map(|(start, end)| Span::keys(start, end));
    let group = with_empty_log();
    group.logs[1].take_over(1);
    let (mut transaction, space) = (group.begin(1), group.client.space("s"));
    transaction
        .try_lock_byte_range(&space, "a".."z", Mode::Exclusive)
        .unwrap();
    group.route(Route::Node(1));
    let mut commit = Task::pending(transaction.commit_async());
    for piece in &pieces {
        assert_eq!(commit.poll(), None);
        group.move_to(piece, 0, 1);
        group.pass(2, || _ = group.settle());
        assert!(group[1].is_empty());
    }
    assert_eq!(group.finish(&mut commit), Ok(()));
    assert_eq!(group.lens(), [0; 3]);
}

#[test]
fn a_session_has_a_record_in_each_shard_that_it_asks_after_a_merge_and_a_split() {
    let (narrow, wide) = (Span::keys("", "f"), Span::keys("f", ""));
    let shards = vec![narrow.clone(), wide.clone()];
    let group = Group::with(Routing::Ranges, [shards, vec![]], builder);
    let session = group.client.session(1, TTL).unwrap();
    let _first = group.run(session.acquire("a")).unwrap();
    let [left, right] = halves();
    group.run(group.leading().merge(narrow, wide)).unwrap();
    group.split(&left, &right);
    let _second = group.run(session.acquire("z")).unwrap();
    group.logs[1].take_over(1);
    group.move_to(&left, 0, 1);
    group.pass(40, || _ = group.run(session.keep_alive_async()).unwrap());
    assert_eq!(group.lens(), [1, 1, 0]);
}

#[test]
fn each_half_of_a_split_in_the_log_knows_a_session() {
    let (group, [_, right]) = (with_empty_log(), halves());
    let session = group.client.session(1, TTL).unwrap();
    let [_kept, released] = ["a", "z"].map(|key| group.run(session.acquire(key)).unwrap());
    group.run(released.release_async()).unwrap();
    group.move_to(&right, 0, 1);
    group.logs[1].take_over(1);
    group.pass(40, || _ = group.run(session.keep_alive_async()).unwrap());
    let _again = group.run(session.acquire("z")).unwrap();
}

#[test]
fn a_loss_goes_to_its_own_half_of_a_split() {
    for by_snapshot in [false, true] {
        let (group, [_, right]) = (with_empty_log(), halves());
        let mut transaction = group.begin(1);
        transaction.try_lock("z", Mode::Shared).unwrap();
        let savepoint = transaction.savepoint();
        let token = transaction.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        group.commit(0);
        group[0].revoke(LONG_NAME).unwrap();
        group.commit(0);
        if by_snapshot {
            group.replicas[1].install(0, &group.snapshot(0)).unwrap();
        }
        group.take_over(1);
        group.move_to(&right, 0, 1);
        let key = group.client.key(LONG_NAME);
        let lost = Err(TransactionError::Lost { key, token });
        assert_eq!(group.run(transaction.keep_alive_async()), lost);
        transaction.rollback_to(savepoint);
        assert_eq!(group.run(transaction.prepare_async()), Ok(()));
    }
}

#[test]
fn a_commit_that_fails_in_one_shard_frees_the_locks_in_the_other() {
    let group = with_two_logs();
    let mut transaction = group.begin(1);
    for key in ["a", "z"] {
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    group[0].revoke("a").unwrap();
    group.route(Route::OneWay);
    let mut commit = Task::pending(transaction.commit_async());
    group.settle();
    group.take_over(1);
    group.route(Route::Leader);
    assert_lost(&group.finish(&mut commit));
    assert_eq!(group.lens(), [0; 3]);
}

#[test]
fn a_delta_repeats_no_steps_and_no_rollbacks() {
    let group = Group::new(HASHED, ALL);
    let (mut transaction, mut sizes) = (group.begin(1), vec![]);
    for key in 0..300_u64 {
        transaction.try_lock(key, Mode::Exclusive).unwrap();
        let savepoint = transaction.savepoint();
        transaction.try_lock("undone", Mode::Exclusive).unwrap();
        transaction.rollback_to(savepoint);
        sizes.push(group.commit(0).concat().len());
    }
    assert!(sizes[299] < sizes[1] + 20, "{sizes:?}");

    group.take_over(1);
    for late in group.take_sent() {
        group.deliver(&[late]);
        assert_eq!(group[1].len(), 300);
    }
    assert_eq!(group.run(transaction.commit_async()), Ok(()));
}

#[test]
fn a_prepare_keeps_its_locks_if_the_shard_splits_during_its_wait() {
    let [left, right] = halves();
    for (is_local, is_revoked) in [(false, false), (true, false), (true, true)] {
        let group = Group::new(Routing::Ranges, all());
        let _split = group.leading().split(&left, &right);
        let split = group.cut(0).unwrap();
        let node = if is_local { &group[0] } else { &group.client };
        let (mut transaction, space) = (node.transaction(1, TTL), node.space("s"));
        transaction.try_lock("a", Mode::Exclusive).unwrap();
        transaction.try_lock("z", Mode::Exclusive).unwrap();
        for range in ["b".."c", "d".."x"] {
            transaction
                .try_lock_byte_range(&space, range, Mode::Shared)
                .unwrap();
        }
        let mut prepare = Task::pending(transaction.prepare_async());
        group.apply(&split);
        if is_revoked {
            group[0].revoke("z").unwrap();
        }
        let remedy = group.finish(&mut prepare).err().map(|error| error.remedy());
        assert_eq!(remedy, is_revoked.then_some(Remedy::Over));
        assert_eq!(group[0].shards().len(), 2);
    }
}

#[test]
fn a_merge_keeps_the_later_of_two_aborts() {
    let (group, [left, right]) = (with_two_logs(), halves());
    group.logs[1].take_over(1);
    let mut transaction = group.begin(1);
    transaction.try_lock("a", Mode::Shared).unwrap();
    group.take_sent();
    transaction.try_lock("z", Mode::Shared).unwrap();
    let late = group.take_sent();
    group.route(Route::Node(0));
    drop(transaction);
    group.pass(20, || _ = group.settle());
    assert_eq!(group.lens(), [0, 1, 0]);
    group.route(Route::Leader);
    group.pass(5, || _ = group.settle());
    assert_eq!(group.lens(), [0; 3]);

    group.move_to(&right, 1, 0);
    group.run(group.leading().merge(left, right)).unwrap();
    group.pass(20, || ());
    group.deliver(&late);
    assert_eq!(group.lens(), [0; 3]);
}
