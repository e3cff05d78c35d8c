//! Splits, merges and planned moves of shards with a journal.

use tenure::node::RaftEpochs;

use super::*;

fn halves() -> [Span; 2] {
    [Span::keys("", "m"), Span::keys("m", "")]
}

#[test]
fn a_range_survives_a_split_in_both_halves_and_is_one_lock_after_their_merge() {
    let (group, [left, right]) = (Group::new(Routing::Ranges, Span::keys("", "")), halves());
    let part = |at: usize, owner: u64| group[at].transaction_by_id(HolderId::new(owner, 1), TTL);
    let lock = |at: usize, owner, range: std::ops::Range<&str>| {
        part(at, owner).try_lock_byte_range(&group[at].space("index"), range, Mode::Exclusive)
    };
    let token = lock(0, 1, "c".."t").unwrap();
    let in_flight = group.journals[0].cut().unwrap();
    group[0].split(&left, &right, 2).unwrap();
    group.apply(&in_flight);
    group.commit(0);
    assert_eq!(group.counts(), [2; 3]);

    for (at, half) in [(1, &left), (2, &right)] {
        group.journals[at].lead(half, 3).unwrap();
        group.commit(at);
    }
    assert!(lock(1, 2, "k".."l").is_err() && lock(2, 2, "s".."u").is_err());
    group.take_over(0, 4);
    assert_eq!((group.counts(), lock(0, 1, "c".."t")), ([1; 3], Ok(token)));
    part(0, 1).abort().wait().unwrap();
    group.commit(0);
    assert_eq!(group.counts(), [0; 3]);
}

#[test]
fn a_half_moves_into_another_log_while_a_delta_of_the_whole_is_in_flight() {
    let (group, [left, right]) = (Group::new(Routing::Ranges, Span::keys("", "")), halves());
    let durable = ["a", "z"].map(|key| take(&group[0], key));
    group.commit(0);
    let waits = ["b", "y"].map(|key| group[0].durable(key, take(&group[0], key)));
    let in_flight = group.journals[0].cut().unwrap();

    let epochs = RaftEpochs::default().reshaped();
    group[0].split(&left, &right, epochs.at(1)).unwrap();
    let others = [0, 1, 2].map(|at| Journal::new(&group[at]));
    for (old, new) in group.journals.iter().zip(&others) {
        new.apply(&old.snapshot_of(&right).unwrap()).unwrap();
        old.forget(&right).unwrap();
    }
    group.apply(&in_flight);
    group.commit(0);
    assert_eq!(waits.map(|wait| wait.wait().is_ok()), [true, false]);
    assert_eq!(group.counts(), [2; 3]);

    others[1]
        .lead(&right, RaftEpochs::default().above(epochs.at(1)).at(1))
        .unwrap();
    group[1].validate("z", durable[1]).unwrap();
    let first = others[1].cut().unwrap();
    for journal in &others {
        journal.apply(&first).unwrap();
    }
    assert!(take(&group[1], "y") > take(&group[0], "c"));
}

#[test]
fn a_planned_move_keeps_the_locks_that_no_caller_has_waited_for() {
    for group in Group::of_each_routing() {
        let lease = group[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
        let last = group.journals[0].hand_over(&group.span).unwrap();
        assert_eq!(last.now(), None);
        group.commit(0);
        last.wait().unwrap();
        group[0].close(&group.span).unwrap();
        group.take_over(1, 2);
        assert_eq!(lease.release(), Ok(()));
        assert_eq!(group.net.lens(), [0; 3]);
    }
}

#[test]
fn a_planned_move_keeps_the_end_of_a_transaction_that_no_delta_has_had() {
    let group = Group::new(HASHED, ALL);
    let part = |at: usize| group[at].transaction_by_id(HolderId::new(1, 1), TTL);
    let lock = ("a", part(0).try_lock("a", Mode::Exclusive).unwrap());
    part(0).commit([lock]).wait().unwrap();
    drop(group.journals[0].hand_over(ALL).unwrap());
    group.commit(0);
    group.take_over(1, 2);
    assert_eq!(
        part(1).try_lock("a", Mode::Exclusive),
        Err(AcquireError::Aborted { by: None })
    );
    assert_eq!(part(1).commit([lock]).wait(), Ok(()));
}

#[test]
fn a_move_that_is_called_off_leaves_the_shard_its_journal() {
    let group = Group::new(HASHED, ALL);
    drop(group.journals[0].hand_over(ALL).unwrap());
    group[0].thaw(ALL, 3).unwrap();
    take(&group[0], "a");
    group.commit(0);
    assert_eq!(
        (group.counts(), group.journals[2].shards()[0].epoch),
        ([1; 3], 3)
    );
}

#[test]
fn shards_of_two_logs_do_not_merge() {
    let group = Group::new(BY_CALLER, 1);
    let other = Journal::new(&group[0]);
    other.lead(0, 1).unwrap();
    group[0].open(2, 1).unwrap();
    let is_refused = |result| matches!(result, Err(ShardError::OtherJournal { .. }));
    assert!(is_refused(group[0].merge(0, 1, 2)) && is_refused(group[0].merge(1, 2, 2)));
    assert!(is_refused(other.hand_over(1).map(drop)));
}

#[test]
fn an_epoch_that_skips_one_during_a_lapse_ends_no_durable_lock() {
    let clock = ManualClock::new();
    let node = builder(HASHED, &clock).with_shard_terms().build().unwrap();
    let journal = Journal::new(&node);
    journal.lead(ALL, 1).unwrap();
    node.extend_shard_term(ALL, node.now().saturating_add(SECOND))
        .unwrap();
    let lease = node.try_acquire("a", 1, TTL).unwrap();
    let durable = lease.durable();
    while let Some(delta) = journal.cut() {
        journal.apply(&delta).unwrap();
    }
    assert!(
        durable.wait().unwrap() > lease.deadline(),
        "it outlasts the term"
    );
    clock.advance(2 * SECOND);
    assert_eq!(node.raise_epoch(ALL, 5), Err(ShardError::NoAuthority));
    journal.resign();
    journal.lead(ALL, 5).unwrap();
    node.extend_shard_term(ALL, node.now().saturating_add(SECOND))
        .unwrap();
    assert!(lease.is_live());
}

#[test]
fn a_range_that_has_expired_without_a_leader_leaves_both_halves() {
    let (group, [left, right]) = (Group::new(Routing::Ranges, Span::keys("", "")), halves());
    let part = group[0].transaction_by_id(HolderId::new(1, 1), TTL);
    part.try_lock_byte_range(&group[0].space("index"), "a".."z", Mode::Shared)
        .unwrap();
    group.commit(0);
    group.net.pass(40, || ());
    group.journals[1].lead(left, 2).unwrap();
    group.journals[1].lead(right, 2).unwrap();
    group.commit(1);
    assert_eq!(group.counts(), [0; 3]);
}
