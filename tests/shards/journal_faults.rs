//! Faults of journals that the simulation has found.

use tenure::node::Journal;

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
fn a_repeated_first_delta_does_not_bring_back_a_span_that_has_left() {
    let (_, [leader, follower]) = replicas();
    let first = commit(&leader);
    follower.apply(&first).unwrap();
    follower.forget(0);
    let restarted = Journal::new(&node(BY_CALLER, &ManualClock::new()));
    restarted.apply(&follower.snapshot()).unwrap();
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
    leader.forget(0);
    follower.forget(0);
    leader.lead(0, 2).unwrap();
    commit(&leader);
    let _lease = node.shard(0).try_acquire("a", 1, TTL).unwrap();
    let next = follower.apply(&commit(&leader));
    assert!(matches!(next, Err(ShardError::Gap { .. })));
    assert!(matches!(follower.lead(0, 3), Err(ShardError::Gap { .. })));
}
