//! Splits, merges and planned moves of shards with a journal.

use super::*;

#[test]
fn a_range_survives_a_split_in_both_halves_and_is_one_lock_after_their_merge() {
    let (group, [left, right]) = (with_empty_log(), halves());
    let is_refused = |at: usize, range: std::ops::Range<&str>| {
        let (mut rival, index) = (group[at].transaction(2, TTL), group[at].space("index"));
        let answer = rival.try_lock_byte_range(&index, range, Mode::Exclusive);
        matches!(answer, Err(AcquireError::Held { .. }))
    };
    let (mut transaction, index) = (group.begin(1), group.client.space("index"));
    let token = transaction.try_lock_byte_range(&index, "c".."t", Mode::Exclusive);
    group.hurry(0);
    let in_flight = group.cut(0).unwrap();
    let split = group.leading().split(&left, &right);
    group.apply(&in_flight);
    group.run(split).unwrap();

    group.move_to(&right, 0, 1);
    group.take_over(1);
    group.logs[1].take_over(2);
    assert!(is_refused(1, "k".."l") && is_refused(2, "s".."u"));
    group.move_to(&right, 1, 0);
    group.run(group.leading().merge(&left, &right)).unwrap();
    group.take_over(0);
    assert_eq!(group.counts(), [1; 3]);
    let key = group[0].space("index").byte_key("c".."t");
    group[0].validate(key, token.unwrap()).unwrap();
    drop(transaction);
    group.commit(0);
    assert_eq!(group.counts(), [0; 3]);
}

#[test]
fn a_half_moves_into_another_log_while_a_delta_of_the_whole_is_in_flight() {
    let (group, [_, right]) = (with_empty_log(), halves());
    group.logs[1].take_over(1);
    let durable = ["a", "z"].map(|key| take(&group[0], key));
    group.commit(0);
    let waits = ["b", "y"].map(|key| group[0].durable(key, take(&group[0], key)));
    let in_flight = group.cut(0).unwrap();
    let moved = group.leading().move_to(&right, 1);
    group.settle();
    assert_eq!(moved.now(), None);

    group.apply(&in_flight);
    group.run(moved).unwrap();
    group.apply(&in_flight);
    assert_eq!(waits.map(|wait| wait.wait().is_ok()), [true; 2]);
    assert_eq!((group.counts(), group.lens()), ([2; 3], [2, 2, 0]));
    group[1].validate("z", durable[1]).unwrap();
    assert!(take(&group[1], "x") > take(&group[0], "c"));
}

#[test]
fn a_planned_move_keeps_the_locks_that_no_caller_has_waited_for() {
    for group in Group::of_each_routing() {
        let lease = group[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
        let last = group.leading().hand_over();
        assert_eq!(last.now(), None);
        group.run(last).unwrap();
        group.take_over(1);
        assert_eq!(group[1].release(LONG_NAME, lease.detach()), Ok(()));
        assert_eq!(group.lens(), [0; 3]);
    }
}

#[test]
fn a_planned_move_keeps_the_end_of_a_transaction_that_no_delta_has_had() {
    let group = Group::new(HASHED, ALL);
    // So the hand-over comes before the next cut.
    take(&group[0], "b");
    group.commit(0);
    let mut transaction = group.begin(1);
    transaction.try_lock("a", Mode::Exclusive).unwrap();
    let late = group.take_sent();
    group.route(Route::OneWay);
    let mut commit = Task::pending(transaction.commit_async());
    group.run(group.leading().hand_over()).unwrap();
    group.take_over(1);
    group.deliver(&late);
    assert_eq!(group[1].local_holder("a"), Ok(None));
    group.route(Route::Leader);
    assert_eq!(group.finish(&mut commit), Ok(()));
}

#[test]
fn a_move_that_is_called_off_leaves_the_shard_its_journal() {
    let group = Group::new(HASHED, ALL);
    group.run(group.leading().hand_over()).unwrap();
    group.pass(4, || _ = group.commit(0));
    let token = take(&group[0], "a");
    group.commit(0);
    assert_eq!((group.counts(), group[0].shards()[0].epoch), ([1; 3], 3));
    group.take_over(2);
    assert!(take(&group[2], "b") > token, "I2");
}

#[test]
fn shards_of_two_logs_do_not_merge() {
    let (group, [left, right]) = (with_two_logs(), halves());
    for log in &group.logs {
        group.run(log.leading().merge(&left, &right)).unwrap_err();
    }
    assert_eq!(group[0].shards().len(), 2);
}

#[test]
fn an_epoch_that_skips_one_during_a_lapse_ends_no_durable_lock() {
    let with_terms = |routing, clock: &_| builder(routing, clock).with_shard_terms();
    let group = Group::with(HASHED, [vec![ALL.into()]], with_terms);
    let node = &group[0];
    let extend = || node.extend_shard_term(ALL, node.now().saturating_add(SECOND));
    extend().unwrap();
    let lease = node.try_acquire("a", 1, TTL).unwrap();
    let durable = group.run(lease.durable()).unwrap();
    assert!(durable > lease.deadline(), "it outlasts the term");
    group.advance(2 * SECOND);
    group.usurp(1);
    group.take_over(0);
    extend().unwrap();
    assert!(lease.is_live());
}

#[test]
fn a_range_that_has_expired_without_a_leader_leaves_both_halves() {
    let (group, [left, right]) = (Group::new(Routing::Ranges, all()), halves());
    let mut transaction = group.begin(1);
    let index = group.client.space("index");
    transaction
        .try_lock_byte_range(&index, "a".."z", Mode::Shared)
        .unwrap();
    group.split(&left, &right);
    group.commit(0);
    let size = group.snapshot(2).len();
    group.pass(100, || ());
    group.take_over(1);
    assert_eq!(group.lens(), [0; 3]);
    assert!(group.snapshot(2).len() + 64 < size, "the log has its end");
}
