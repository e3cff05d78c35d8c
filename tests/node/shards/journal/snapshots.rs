//! Spans that have left a log, and snapshots that replace it.

use super::*;

/// A leader and a follower of slot 0 at epoch 1.
fn replicas() -> (Node, [Journal; 2]) {
    let nodes = [0; 2].map(|_| node(BY_CALLER, &ManualClock::new()));
    let journals = nodes.each_ref().map(Journal::new);
    journals[0].lead(0, 1).unwrap();
    let [leader, _] = nodes;
    (leader, journals)
}

fn commit(leader: &Journal) -> Vec<u8> {
    let delta = leader.cut().expect("something has changed");
    leader.apply(&delta).unwrap();
    delta
}

#[test]
fn a_duplicate_first_delta_does_not_bring_back_a_span_that_has_left() {
    let (_, [leader, follower]) = replicas();
    let first = commit(&leader);
    follower.apply(&first).unwrap();
    follower.forget(0).unwrap();
    let restarted = Journal::new(&node(BY_CALLER, &ManualClock::new()));
    restarted.install(&follower.snapshot().unwrap()).unwrap();
    for journal in [follower, restarted] {
        journal.apply(&first).unwrap();
        assert_eq!(journal.shards(), []);
        let again = journal.lead(0, 1);
        assert!(matches!(again, Err(ShardError::StaleEpoch { .. })), "I2");
    }
}

#[test]
fn a_follower_that_misses_the_return_of_a_span_reports_a_gap() {
    let (node, [leader, follower]) = replicas();
    follower.apply(&commit(&leader)).unwrap();
    leader.forget(0).unwrap();
    follower.forget(0).unwrap();
    leader.lead(0, 2).unwrap();
    commit(&leader);
    let _lease = node.shard(0).try_acquire("a", 1, TTL).unwrap();
    let next = follower.apply(&commit(&leader));
    assert!(matches!(next, Err(ShardError::Gap { .. })));
    assert!(matches!(follower.lead(0, 3), Err(ShardError::Gap { .. })));
}

#[test]
fn a_follower_that_has_installed_a_snapshot_still_reports_a_gap_in_a_new_shard() {
    for forgets in [false, true] {
        let (node, [leader, follower]) = replicas();
        commit(&leader);
        if forgets {
            follower.forget(0..64).unwrap();
        }
        follower.install(&leader.snapshot().unwrap()).unwrap();
        follower.forget(1).unwrap();
        leader.lead(1, 1).unwrap();
        commit(&leader);
        let _lease = node.shard(1).try_acquire("a", 1, TTL).unwrap();
        assert!(matches!(
            follower.apply(&commit(&leader)),
            Err(ShardError::Gap { .. })
        ));
    }
}

#[test]
fn a_journal_goes_back_to_an_earlier_snapshot_and_replays_its_log() {
    let (node, [leader, _]) = replicas();
    commit(&leader);
    let snapshot = leader.snapshot().unwrap();
    leader.lead(1, 1).unwrap();
    let token = node.shard(1).try_acquire("a", 1, TTL).unwrap().detach();
    let later = [commit(&leader), commit(&leader)];
    assert_eq!(leader.install(&later[0]), Err(ShardError::NotADelta));
    leader.install(&snapshot).unwrap();
    assert_eq!((node.shards().len(), leader.shards().len()), (0, 1));
    for delta in &later {
        leader.apply(delta).unwrap();
    }
    leader.lead(1, 2).unwrap();
    node.shard(1).validate("a", token).unwrap();
}

#[test]
fn a_half_stays_open_if_the_other_leaves_while_the_first_delta_of_the_whole_is_in_flight() {
    let group = Group::new(BY_CALLER, 0..2);
    let token = group[0].shard(0).try_acquire("a", 1, TTL).unwrap().detach();
    group.commit(0);
    group.journals[1].lead(0..2, 2).unwrap();
    let first = group.journals[1].cut().unwrap();
    group[1].split(0, 1, 3).unwrap();
    for journal in &group.journals {
        journal.forget(1).unwrap();
    }
    group.apply(&first);
    group.commit(1);
    group.apply(&first);
    group[1].shard(0).validate("a", token).unwrap();
    let shards = group.journals[2].shards();
    assert_eq!((shards.len(), shards[0].epoch, shards[0].locks), (1, 3, 1));
}

#[test]
fn a_span_that_does_not_fit_the_routing_is_refused() {
    let (_, [leader, _]) = replicas();
    for span in [Span::from(0..u32::MAX), Span::keys("", "")] {
        assert!(matches!(
            leader.forget(&span),
            Err(ShardError::BadSpan { .. })
        ));
        assert!(matches!(
            leader.snapshot_of(&span),
            Err(ShardError::BadSpan { .. })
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
    group.net.pass(100, || ());
    let new = node(BY_CALLER, &ManualClock::new());
    let journal = Journal::new(&new);
    journal
        .install(&group.journals[1].snapshot().unwrap())
        .unwrap();
    journal.lead(0, 2).unwrap();
    assert!(new.shard(0).try_acquire("a", 2, TTL).is_ok());
}
