//! Spans that have left a log, and snapshots that replace it.

use super::*;

#[test]
fn no_duplicate_brings_back_a_span_that_has_left() {
    let group = with_empty_log();
    group.logs[1].take_over(1);
    let token = take(&group[0], "a");
    group.commit(0);
    group.move_to(&all(), 0, 1);
    group.replicas[2].install(0, &group.snapshot(2)).unwrap();
    let entries = group.entries.borrow().clone();
    for entry in &entries {
        group.apply(entry);
    }
    for leader in [0, 2] {
        group.take_over(leader);
        assert_eq!(group[leader].shards(), []);
    }

    group[1].release("a", token).unwrap();
    group.move_to(&all(), 1, 0);
    assert!(take(&group[2], "a") > token, "I2");
}

#[test]
fn a_replica_goes_back_to_an_earlier_snapshot_and_replays_its_log() {
    let (group, [left, right]) = (Group::new(Routing::Ranges, all()), halves());
    let leader = &group.replicas[0];
    let (index, snapshot) = (leader.applied(), group.snapshot(0));
    group.split(&left, &right);
    let token = take(&group[0], "z");
    let later = group.commit(0);
    assert_eq!(
        leader.install(index, &later[0]),
        Err(tenure::node::LogError::NotASnapshot)
    );
    leader.install(index, &snapshot).unwrap();
    assert_eq!((group[0].shards().len(), leader.shards().len()), (0, 1));
    group.take_over(0);
    group[0].validate("z", token).unwrap();
}

#[test]
fn a_half_stays_open_if_the_other_leaves_before_the_first_delta_of_the_whole_has_committed() {
    let (group, [left, right]) = (with_empty_log(), halves());
    let token = take(&group[0], "a");
    group.commit(0);
    group.usurp(1);
    let first = group.cut(1).unwrap();
    let moved = group.leading().move_to(&right, 1);
    group.settle();
    group.apply(&first);
    group.run(moved).unwrap();
    group.apply(&first);
    group[1].validate("a", token).unwrap();
    assert_eq!(
        (group.replicas[2].shards(), group.counts()[2]),
        (vec![left], 1)
    );
}

#[test]
fn a_span_that_does_not_fit_the_routing_is_refused() {
    let group = Group::new(BY_CALLER, 0);
    for span in [Span::from(0..u32::MAX), all()] {
        let refused = group.run(group.leading().move_to(span, 1));
        assert!(matches!(
            refused,
            Err(tenure::node::LogError::Shard(ShardError::BadSpan { .. }))
        ));
    }
}

#[test]
fn a_lock_that_has_ended_before_a_node_began_does_not_come_back_there() {
    let group = Group::new(BY_CALLER, 0..2);
    let lease = group[0]
        .shard(0)
        .acquire("a", 1, TTL)
        .lock_delay(TTL)
        .wait();
    let _ = lease.unwrap().detach();
    group.commit(0);
    group.pass(100, || ());
    let (new, replica) = group.new_replica(&ManualClock::new());
    replica.install(0, &group.snapshot(1)).unwrap();
    lead_alone(&replica);
    assert!(new.shard(0).try_acquire("a", 2, TTL).is_ok());
}
