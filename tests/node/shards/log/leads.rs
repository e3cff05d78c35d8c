//! Whatever the embedder says about the lead, a durable lock keeps its holder.

use tenure::node::ShardError;
use tenure::{DurableError, RenewError};

use super::*;

#[test]
fn a_leader_that_has_applied_nothing_opens_with_all_locks() {
    let mut logs = Logs::new();
    let token = logs.hold_durably(0);
    logs.restart(1);
    logs.replica(1).elected(1);
    assert_eq!(logs.servers(KEY), [0]);
    let ready = logs.replica(1).ready();
    logs.settle();
    assert_eq!(ready.now(), Some(Ok(())));
    assert_eq!(logs.replica(0).leader(), Some(1));
    assert_eq!(logs.node(0).leader_of(right()), Some(1));
    logs.assert_kept(1, token);
}

#[test]
fn a_restarted_leader_does_not_take_its_old_claim_for_its_own() {
    let mut logs = Logs::new();
    let lost = hold(&logs.node(0), KEY, 1, HOUR);
    logs.restart(0);
    logs.replica(0).elected(0);
    logs.deliver();
    assert!(logs.servers(KEY).is_empty());
    logs.settle();
    assert!(logs.hold_durably(0) > lost, "I2");
}

#[test]
fn a_leader_that_has_missed_its_deposition_makes_nothing_durable() {
    let mut logs = Logs::new();
    logs.hosts[0].is_cut_off = true;
    let stale = logs.node(0).durable(KEY, hold(&logs.node(0), KEY, 7, HOUR));
    let late = logs.proposal(0);
    logs.replica(1).elected(1);
    // Between the claim and the first delta of the next leader.
    logs.step();
    logs.commit(late);
    let token = logs.hold_durably(1);
    logs.hosts[0].is_cut_off = false;
    logs.settle();
    assert!(matches!(
        stale.now(),
        Some(Err(DurableError::NotServed { .. }))
    ));
    logs.assert_kept(1, token);
}

#[test]
fn a_flush_with_nothing_to_write_proves_the_lead() {
    let mut logs = Logs::new();
    logs.hosts[0].is_cut_off = true;
    logs.elect(1);
    let [stale, sound] = [0, 1].map(|at| logs.node(at).flush(all()));
    logs.commit(logs.proposal(0));
    logs.settle();
    assert_eq!([stale.now(), sound.now()], [None, Some(Ok(()))]);
}

#[test]
fn two_elected_replicas_do_not_take_turns_and_one_replaces_the_other() {
    let mut logs = Logs::new();
    logs.elect(1);
    let token = logs.hold_durably(1);
    logs.pass_with(60 * SECOND, |logs| {
        logs.elect(0);
        assert_eq!(logs.servers(KEY), [1]);
    });
    logs.restart(1);
    logs.pass(3 * SECOND);
    logs.assert_kept(0, token);
}

#[test]
fn the_leads_of_a_log_without_shards_do_not_slow_its_standby() {
    let mut logs = Logs::new();
    for at in [3, 2, 3, 2, 3] {
        logs.restart(at);
        logs.elect(at);
    }
    assert!(logs.replica(3).is_leader());
    logs.restart(3);
    logs.pass(5 * SECOND);
    assert!(logs.replica(2).is_leader());
}

#[test]
fn replicas_whose_takeovers_outlast_the_timeout_come_to_rest() {
    let mut logs = Logs::new();
    let mut leader = 0;
    let mut led_for = Duration::ZERO;
    logs.replica(1).elected(1);
    logs.pass_with(120 * SECOND, |logs| {
        logs.step();
        led_for += SECOND / 10;
        if logs.replica(1 - leader).is_leader() {
            logs.hosts[leader].is_cut_off = false;
            logs.deliver();
            leader = 1 - leader;
            led_for = Duration::ZERO;
        }
        logs.hosts[leader].is_cut_off = led_for < 7 * SECOND;
    });
    assert!(led_for > 60 * SECOND);
}

#[test]
fn a_log_with_one_elected_replica_is_silent_at_rest() {
    let mut logs = Logs::new();
    let before = logs.entries.clone();
    logs.pass(60 * SECOND);
    assert_eq!(logs.entries, before);
    assert!((0..4).all(|at| logs.replica(at).check().is_ok()));
}

#[test]
fn a_dropped_proposal_comes_again() {
    let mut logs = Logs::new();
    let durable = logs.node(0).durable(KEY, hold(&logs.node(0), KEY, 1, HOUR));
    logs.proposal(0);
    logs.settle();
    assert_eq!(durable.now(), None);
    logs.pass(SECOND / 2);
    assert!(matches!(durable.now(), Some(Ok(_))));
}

#[test]
fn a_leader_without_commits_closes_its_shards_and_returns_with_the_log() {
    let mut logs = Logs::new();
    let token = logs.hold_durably(0);
    hold(&logs.node(0), "alice", 1, HOUR);
    logs.pass_with(12 * SECOND, |logs| {
        drop(logs.replica(0).next_proposal().now());
    });
    assert!(logs.servers(KEY).is_empty());
    assert_eq!(logs.replica(0).check(), Err(LogError::NotCommitted));
    logs.pass(2 * SECOND);
    logs.assert_kept(0, token);
}

/// The lease is not reclaimed, so no delta has its end. The time update goes to the other shard.
#[test]
fn an_expired_lock_does_not_return_on_a_replica_that_replays_the_log() {
    for has_snapshot in [false, true] {
        let mut logs = Logs::new();
        let _split = logs.replica(0).split(left(), right());
        logs.settle();
        hold(&logs.node(0), "alice", 1, 2 * HOUR);
        let token = logs.hold_durably(0);
        logs.clock.advance(HOUR + SECOND);
        let flush = logs.node(0).flush(all());
        logs.settle();
        assert_eq!(flush.now(), Some(Ok(())));
        logs.restart(1);
        if has_snapshot {
            logs.deliver();
            logs.restart_from_snapshot(1);
        }
        logs.elect(1);
        let renewal = logs.node(1).renew(KEY, token, HOUR);
        assert!(
            matches!(renewal, Err(RenewError::Expired { .. })),
            "{renewal:?}"
        );
    }
}

#[test]
fn the_clock_of_a_leader_takes_no_time_off_the_locks_of_an_earlier_one() {
    let mut logs = Logs::new();
    let token = logs.hold_durably(0);
    let ahead = ManualClock::new();
    ahead.advance(100 * HOUR);
    logs.hosts[2] = Host::new(&ahead, 2);
    logs.elect(2);
    // Its step shows the clock of the target's leader.
    let _yielded = logs.replica(2).hand_over();
    logs.settle();
    let _moved = logs.replica(0).move_to(right(), 1);
    while logs.replica(3).shards().is_empty() {
        assert!(logs.step());
    }
    logs.restart(2);
    logs.elect(3);
    logs.assert_kept(3, token);
}

#[test]
fn shards_open_above_an_epoch_that_the_node_has_known() {
    let mut logs = Logs::without_leaders();
    let node = node(&logs.clock);
    node.open(all(), 40).unwrap();
    let before = hold(&node, KEY, 1, HOUR);
    node.close(all()).unwrap();
    logs.hosts[0].replica = LogReplica::new(&node, 0, all()).unwrap();
    logs.hosts[0].node = node;
    logs.elect(0);
    assert!(logs.hold_durably(0) > before, "I2");
}

#[test]
fn shards_open_once_the_node_has_its_term() {
    let mut logs = Logs::new();
    let token = logs.hold_durably(0);
    let node = Node::builder("test", Routing::Ranges)
        .grant_before_durable()
        .locks(on(&logs.clock))
        .with_term()
        .build()
        .unwrap();
    logs.hosts[1].replica = LogReplica::new(&node, 0, all()).unwrap();
    logs.hosts[1].node = node.clone();
    logs.elect(1);
    assert_eq!(logs.replica(1).check(), Err(ShardError::NoAuthority.into()));
    node.extend_term(node.now().saturating_add(HOUR));
    logs.pass(SECOND);
    logs.assert_kept(1, token);
}

/// The file has two deltas of a journal without a `LogReplica`, each behind its length. They open
/// all keys at epoch 3, and lock [`KEY`]. The third has not committed, and raises the epoch to 9.
#[test]
fn a_log_of_a_bare_journal_needs_its_last_epoch_and_shuts_that_journal_out() {
    let epoch_of = |token: FencingToken| token.get() >> 43;
    let mut rest = &include_bytes!("bare-journal.log")[..];
    let mut logs = Logs::without_leaders();
    while let Some((length, after)) = rest.split_first_chunk() {
        let delta;
        (delta, rest) = after.split_at(u16::from_le_bytes(*length).into());
        logs.entries[0].push(delta.to_vec());
    }
    let uncommitted = logs.entries[0].pop().unwrap();
    logs.elect(0);
    assert_eq!(logs.replica(0).check(), Err(LogError::UnknownEpoch));
    assert!(logs.servers(KEY).is_empty());

    let node = node(&logs.clock);
    logs.hosts[1].replica = LogReplica::builder(&node, 0)
        .above_epoch(9)
        .build()
        .unwrap();
    logs.hosts[1].node = node.clone();
    logs.replica(0).deposed();
    logs.elect(1);
    logs.entries[0].push(uncommitted);
    logs.settle();
    assert!(epoch_of(hold(&node, "alice", 2, HOUR)) > 9, "I2");
    let token = node.local_holder(KEY).unwrap().unwrap().token;
    assert_eq!(epoch_of(token), 3);
    logs.assert_kept(1, token);
}
