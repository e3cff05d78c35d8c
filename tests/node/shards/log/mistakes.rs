//! Each duty of the embedder, left out on purpose: an error names it, or it is harmless.

use tenure::node::ShardError;

use super::*;

#[test]
fn no_replica_is_elected() {
    let logs = Logs::without_leaders();
    let error = logs.replica(0).check().unwrap_err();
    assert!(error.to_string().contains("`elected`"));
    assert_eq!(logs.replica(0).ready().now(), Some(Err(error)));
    let refusal = logs.node(0).try_acquire(KEY, 1, HOUR).unwrap_err();
    assert!(refusal.to_string().contains("`check`"));
}

#[test]
fn proposals_are_not_taken_or_not_applied() {
    for (takes, error) in [
        (false, LogError::NotProposed),
        (true, LogError::NotCommitted),
    ] {
        let mut logs = Logs::without_leaders();
        logs.replica(0).elected(0);
        let ready = logs.replica(0).ready();
        logs.pass_with(14 * SECOND, |logs| {
            drop(takes.then(|| logs.replica(0).next_proposal().now()));
        });
        assert_eq!(logs.replica(0).check(), Err(error.clone()));
        assert_eq!(ready.now(), Some(Err(error)));
    }
}

#[test]
fn the_last_entry_is_skipped_before_a_takeover() {
    let mut logs = Logs::new();
    logs.hosts[1].is_cut_off = true;
    let token = logs.hold_durably(0);
    logs.replica(1).elected(1);
    let claim = logs.proposal(1);
    logs.commit(claim.clone());
    let refused = logs
        .replica(1)
        .apply(logs.replica(0).applied(), claim.bytes());
    assert!(matches!(refused, Err(LogError::Gap { .. })));
    assert_eq!(logs.replica(1).check(), refused);
    assert!(logs.servers(KEY).is_empty());
    logs.hosts[1].is_cut_off = false;
    logs.deliver();
    logs.assert_kept(1, token);
}

#[test]
fn a_snapshot_is_not_installed_or_is_older_than_its_index() {
    let mut logs = Logs::new();
    let early = logs.replica(0).snapshot().unwrap();
    logs.hold_durably(0);
    let index = logs.replica(0).applied();
    logs.restart(1);
    let refused = logs.replica(1).apply(index + 1, &[]);
    assert!(matches!(refused, Err(LogError::Gap { expected: 1, .. })));
    assert!(matches!(
        logs.replica(1).install(index, &early),
        Err(LogError::Gap { .. })
    ));
    assert_eq!(
        logs.replica(1).install(index, &[]),
        Err(LogError::NotASnapshot)
    );
    assert_eq!(logs.replica(1).applied(), 0);
}

#[test]
fn a_snapshot_is_newer_than_its_index_and_entries_come_twice() {
    let mut logs = Logs::new();
    let token = logs.hold_durably(0);
    logs.restart(1);
    logs.replica(1)
        .install(1, &logs.replica(0).snapshot().unwrap())
        .unwrap();
    for (index, entry) in (1..).zip(&logs.entries[0]) {
        logs.replica(0).apply(index, entry).unwrap();
        logs.replica(1).apply(index, entry).unwrap();
    }
    logs.elect(1);
    logs.assert_kept(1, token);
}

#[test]
fn an_entry_is_applied_before_it_has_committed() {
    let mut logs = Logs::new();
    logs.hosts[0].is_cut_off = true;
    hold(&logs.node(0), KEY, 1, HOUR);
    let index = logs.replica(0).applied() + 1;
    logs.replica(0)
        .apply(index, logs.proposal(0).bytes())
        .unwrap();
    logs.elect(1);
    // Both the entry in its place and the next one show it.
    for index in [index + 1, index] {
        let refused = logs
            .replica(0)
            .apply(index, &logs.entries[0][index as usize - 1]);
        assert!(matches!(refused, Err(LogError::Diverged { .. })));
    }
    assert_eq!(logs.servers(KEY), [1]);
    assert!(logs.replica(0).snapshot().is_err());
    logs.replica(0)
        .install(index, &logs.replica(1).snapshot().unwrap())
        .unwrap();
    assert_eq!(logs.replica(0).check(), Ok(()));
}

#[test]
fn each_damaged_byte_is_refused() {
    let mut logs = Logs::new();
    let token = hold(&logs.node(0), KEY, 1, HOUR);
    let proposal = logs.proposal(0);
    let snapshot = logs.replica(0).snapshot().unwrap();
    let follower = logs.replica(1);
    let index = follower.applied();
    for whole in [proposal.bytes(), &snapshot] {
        for (at, bit) in (0..whole.len()).flat_map(|at| [(at, 1), (at, 64)]) {
            let mut bytes = whole.to_vec();
            bytes[at] ^= bit;
            assert!(follower.apply(index + 1, &bytes).is_err());
            assert!(follower.install(index, &bytes).is_err());
        }
    }
    assert_eq!(
        follower.apply(index + 1, b"put x 1"),
        Err(LogError::NotAnEntry)
    );
    assert_eq!(
        follower.apply(index + 1, &snapshot),
        Err(LogError::NotAnEntry)
    );
    logs.commit(proposal);
    logs.elect(1);
    logs.assert_kept(1, token);
}

#[test]
fn logs_or_clusters_are_mixed_up() {
    let logs = Logs::new();
    let refused = logs
        .replica(3)
        .apply(logs.replica(3).applied() + 1, &logs.entries[0][0]);
    assert!(matches!(refused, Err(LogError::WrongLog { log: 0, .. })));
    assert_eq!(
        logs.replica(3)
            .install(0, &logs.replica(0).snapshot().unwrap()),
        refused
    );
    let foreign = Node::new("other", Routing::Ranges).unwrap();
    let refused = LogReplica::new(&foreign, 0, all())
        .unwrap()
        .apply(1, &logs.entries[0][0]);
    assert_eq!(refused, Err(ShardError::ForeignExport.into()));
}

#[test]
fn the_proposal_of_a_move_goes_to_the_own_log() {
    let mut logs = Logs::new();
    let moved = logs.replica(0).move_to(right(), 1);
    let offer = logs.proposal(0);
    logs.entries[0].push(offer.into_bytes());
    logs.deliver();
    assert!(matches!(
        logs.replica(0).check(),
        Err(LogError::Misrouted { log: 1, .. })
    ));
    logs.pass(SECOND);
    assert_eq!(moved.now(), Some(Ok(())));
    assert_eq!(logs.replica(0).check(), Ok(()));
}

#[test]
fn a_move_reaches_only_one_of_two_logs_with_one_id() {
    let mut logs = Logs::new();
    let twin = Host::new(&logs.clock, 2).replica;
    twin.elected(9);
    twin.apply(1, twin.next_proposal().wait().bytes()).unwrap();
    let _moved = logs.replica(0).move_to(right(), 1);
    while logs.replica(2).shards().is_empty() {
        assert!(logs.step());
    }
    twin.apply(2, logs.entries[1].last().unwrap()).unwrap();
    assert!(twin.is_empty());
}

#[test]
fn two_logs_are_given_one_id_or_one_key() {
    let mut logs = Logs::new();
    let refused = LogReplica::builder(&logs.node(0), 0).build();
    assert!(matches!(refused, Err(LogError::Duplicate { log: 0, .. })));
    let refused = LogReplica::new(&logs.node(0), 5, right());
    assert!(matches!(refused, Err(LogError::OtherLog { log: 0, .. })));

    let _moved = logs.replica(0).move_to(right(), 1);
    logs.settle();
    let rival = LogReplica::new(&logs.node(3), 5, right()).unwrap();
    rival.elected(3);
    rival
        .apply(1, rival.next_proposal().wait().bytes())
        .unwrap();
    assert!(matches!(
        rival.check(),
        Err(LogError::OtherLog { log: 1, .. })
    ));
    assert_eq!(logs.servers(KEY), [2]);
}

#[test]
fn shards_are_changed_behind_the_back_of_the_log() {
    let logs = Logs::new();
    let leader = logs.node(0);
    for refused in [
        leader.raise_epoch(all(), 50),
        leader.split(left(), right(), 50),
        leader.freeze(all()),
        leader.close(all()),
        logs.node(1).open(all(), 50),
        logs.node(2).open(all(), 50),
    ] {
        assert_eq!(refused, Err(ShardError::ManagedByLog));
    }
    let node = node(&logs.clock);
    node.open(left(), 1).unwrap();
    assert!(matches!(
        LogReplica::new(&node, 0, right()),
        Err(LogError::Unjournaled { .. })
    ));
}

#[test]
fn the_replica_is_dropped_during_a_change() {
    let mut logs = Logs::new();
    let node = logs.node(0);
    let split = logs.replica(0).split(left(), right());
    logs.restart(0);
    assert!(matches!(split.now(), Some(Err(LogError::NotLeader { .. }))));
    assert!(node.shards().is_empty());
    assert!(LogReplica::new(&node, 0, all()).is_ok());
}

#[test]
fn the_log_counts_from_zero_or_is_older_than_its_locks() {
    let logs = Logs::new();
    let replica = LogReplica::builder(&node(&logs.clock), 0)
        .after_index(40)
        .build()
        .unwrap();
    for index in [0, 40] {
        assert_eq!(replica.apply(index, &[]), Ok(()));
        let refused = replica.apply(index, &logs.entries[0][0]);
        assert!(matches!(refused, Err(LogError::Gap { expected: 41, .. })));
    }
    replica.apply(41, &logs.entries[0][0]).unwrap();
    assert_eq!(replica.leader(), Some(0));
}
