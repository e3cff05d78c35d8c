//! Shards, journals and the replicas of logs, in simulated time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use tenure::ManualClock;
use tenure::node::{LogError, LogReplica, Node, Routing};
use tenure_test_support::setup::{HOUR, SECOND, hold, move_shard, on};
use tenure_test_support::timeout::TIMEOUT;

use super::observer::Observer;
use super::world::{NOTHING, TTL, World};

const LAG: &str = "tenure_node_commit_lag_seconds";

fn apply(replicas: &[&LogReplica], entry: &[u8]) {
    for replica in replicas {
        replica.apply(replica.applied() + 1, entry).unwrap();
    }
}

/// Commits all proposals of the replicas of one log.
fn commit(replicas: &[&LogReplica]) {
    while let Some(proposal) = replicas.iter().find_map(|own| own.next_proposal().now()) {
        apply(replicas, proposal.bytes());
    }
}

pub(super) fn leader_on(node: &Node) -> LogReplica {
    let replica = LogReplica::new(node, 7, 0..16).unwrap();
    replica.elected(0);
    commit(&[&replica]);
    replica
}

fn is_slow(replica: &LogReplica) -> bool {
    matches!(
        replica.check_within(SECOND),
        Err(LogError::SlowCommits { .. })
    )
}

#[test]
fn the_gauges_follow_the_shards_until_their_node_is_dropped() {
    let mut world = World::default();
    let ((a, of_a), (b, of_b)) = (world.node("shards-a"), world.node("shards-b"));
    a.open(0..16, 1).unwrap();
    a.split(0..8, 8..16, 2).unwrap();
    assert_eq!(of_a.nonzero(""), ["tenure_node_shards state=open 2"]);
    a.freeze(0..8).unwrap();
    let both = [
        "tenure_node_shards state=frozen 1",
        "tenure_node_shards state=open 1",
    ];
    assert_eq!(of_a.nonzero(""), both);
    a.thaw(0..8, 2).unwrap();
    a.merge(0..8, 8..16, 3).unwrap();
    assert_eq!(of_a.nonzero(""), ["tenure_node_shards state=open 1"]);
    assert_eq!(a.next_wakeup(), None, "a node at rest sets no alarm");
    move_shard(&a, &b, 0..16, 4);
    assert_eq!(of_a.nonzero(""), NOTHING);
    assert_eq!(of_b.nonzero(""), ["tenure_node_shards state=open 1"]);
    let [opened] = &of_b.events("")[..] else {
        panic!("{:?}", of_b.events(""))
    };
    assert!(opened.starts_with("shards changed") && opened.ends_with("open=1 frozen=0"));
    drop((world, b));
    assert_eq!(of_b.nonzero(""), NOTHING);
}

#[test]
fn a_node_that_is_dropped_late_leaves_the_gauges_of_its_successor() {
    let observer = Observer::new("restart");
    let start = || {
        let builder = Node::builder("bank", Routing::Hashed { slots: 16 });
        let builder = builder.locks(on(&ManualClock::new()));
        let node = observer.build(|label| builder.label(label).build().unwrap());
        (leader_on(&node), node)
    };
    let (old, new) = (start(), start());
    drop(old);
    let of_one = [
        "tenure_log_replicas role=leader 1",
        "tenure_node_shards state=open 1",
    ];
    assert_eq!(observer.nonzero_gauges(), of_one);
    drop(new);
    assert_eq!(observer.nonzero_gauges(), NOTHING);
}

#[test]
fn a_failover_of_a_log_shows_on_both_nodes() {
    let mut world = World::default();
    let ((a, of_a), (b, of_b)) = (world.node("failover-a"), world.node("failover-b"));
    let [old, new] = [&a, &b].map(|node| LogReplica::new(node, 7, 0..16).unwrap());
    old.elected(0);
    assert_eq!(of_a.nonzero(""), ["tenure_log_replicas role=candidate 1"]);
    commit(&[&old, &new]);
    let leading = [
        "tenure_log_leads_total 1",
        "tenure_log_replicas role=leader 1",
        "tenure_node_shards state=open 1",
    ];
    assert_eq!(of_a.nonzero(""), leading);
    assert_eq!(of_b.nonzero(""), ["tenure_log_replicas role=follower 1"]);

    new.elected(1);
    commit(&[&old, &new]);
    assert_eq!(of_b.nonzero(""), leading);
    assert_eq!(
        of_a.nonzero_gauges(),
        ["tenure_log_replicas role=standby 1"]
    );
    assert_eq!(of_a.get("tenure_log_leads_ended_total cause=displaced"), 1);
    assert_eq!(
        of_a.events("lead"),
        ["lead began log=7", "lead ended log=7 cause=displaced"]
    );

    new.deposed();
    assert_eq!(
        of_b.nonzero_gauges(),
        ["tenure_log_replicas role=follower 1"]
    );
    assert_eq!(of_b.get("tenure_log_leads_ended_total cause=deposed"), 1);
    drop(new);
    assert_eq!(of_b.nonzero_gauges(), NOTHING);
}

#[test]
fn a_stall_shows_while_it_lasts_also_after_the_lead_has_timed_out() {
    let mut world = World::default();
    let (node, observer) = world.node("stall");
    let replica = leader_on(&node);
    hold(&node, "alice", 1, TTL);
    let lose_proposals = || while replica.next_proposal().now().is_some() {};
    world.pass_with(5_500, lose_proposals);
    assert!(
        (4..=5).contains(&observer.get(LAG)),
        "{:?}",
        observer.values(LAG)
    );
    assert!(observer.get("tenure_log_repeats_total") > 0);
    assert!(replica.check().is_ok() && is_slow(&replica));

    world.pass_with(25_000, lose_proposals);
    assert!(
        (29..=30).contains(&observer.get(LAG)),
        "{:?}",
        observer.values(LAG)
    );
    assert_eq!(
        observer.get("tenure_log_leads_ended_total cause=timed_out"),
        1
    );
    assert_eq!(observer.get("tenure_log_replicas role=candidate"), 1);
    assert_eq!(observer.get("tenure_node_shards state=open"), 0);
    assert_eq!(observer.events("commits").len(), 1);
    assert_eq!(replica.check_within(SECOND), Err(LogError::NotCommitted));

    world.pass_with(6_000, || commit(&[&replica]));
    assert_eq!(observer.values(LAG), [0.0]);
    assert_eq!(
        observer.events("commits")[1..],
        ["commits no longer stalled"]
    );
    let leads = [
        "lead began log=7",
        "lead timed out log=7",
        "lead began log=7",
    ];
    assert_eq!(observer.events("lead"), leads);
    assert_eq!(replica.check_within(SECOND), Ok(()));
}

#[test]
fn commits_of_eight_seconds_fail_the_check_at_each_moment_and_not_for_good() {
    let mut world = World::default();
    let (node, observer) = world.node("slow");
    let replica = leader_on(&node);
    world.pass(1_100);
    let before = observer.values("tenure_node_commit_seconds").len();
    for (round, key) in ["alice", "bob", "carol"].into_iter().enumerate() {
        hold(&node, key, 1, TTL);
        let proposal = replica.next_proposal().now().unwrap();
        world.pass_with(8_000, || {
            let _repeat = replica.next_proposal().now();
            assert_eq!(replica.check(), Ok(()));
            assert!(round == 0 || is_slow(&replica));
        });
        apply(&[&replica], proposal.bytes());
    }
    assert!(is_slow(&replica));
    assert_eq!(replica.check_within(9 * SECOND), Ok(()));
    world.pass(8_100);
    assert_eq!(
        observer.values("tenure_node_commit_seconds")[before..],
        [8.0; 3]
    );
    assert!(!is_slow(&replica), "the log is idle");
}

#[test]
fn a_wait_for_a_proposal_that_is_never_taken_fails_the_check() {
    let mut world = World::default();
    let (node, _observer) = world.node("untaken");
    let replica = leader_on(&node);
    let _durable = node.durable("alice", hold(&node, "alice", 1, TTL));
    assert!(!is_slow(&replica));
    world.pass(2_000);
    assert!(is_slow(&replica));
    replica.deposed();
    assert_eq!(replica.check_within(SECOND), Ok(()));
}

#[test]
fn a_journal_has_a_lag_while_a_change_is_uncut_or_in_flight() {
    let mut world = World::default();
    let (node, observer) = world.node("journal");
    let replica = LogReplica::builder(&node, 7).shards(Some(0..16));
    let replica = replica.patience(HOUR).build().unwrap();
    replica.elected(0);
    commit(&[&replica]);
    world.pass(2_000);
    let soon = node.now().saturating_add(TTL);
    assert!(
        node.next_wakeup().is_none_or(|due| due > soon),
        "a journal at rest is not sampled"
    );

    hold(&node, "alice", 1, TTL);
    world.pass(20_500);
    assert_eq!(observer.get(LAG), 19, "it counts from the first sample");
    let proposal = replica.next_proposal().now().unwrap();
    world.pass(3_000);
    assert_eq!(observer.get(LAG), 22, "its cut does not make it younger");
    apply(&[&replica], proposal.bytes());
    world.pass(1_100);
    assert_eq!(observer.values(LAG), [0.0]);
    assert_eq!(observer.values("tenure_node_commit_seconds"), [0.0, 3.0]);

    hold(&node, "bob", 1, TTL);
    let _lost = replica.next_proposal().now().unwrap();
    world.pass(3_000);
    assert!(observer.get(LAG) > 0);
    drop((world, replica, node));
    assert_eq!(observer.nonzero_gauges(), NOTHING);
}

#[test]
fn each_commit_is_recorded_without_a_further_registration() {
    let mut world = World::default();
    let (node, observer) = world.node("many");
    let registrations = observer.registrations();
    let replica = leader_on(&node);
    observer.build(|_| {
        for key in 0..1_100_u64 {
            hold(&node, key, 1, TTL);
            commit(&[&replica]);
        }
    });
    let recorded = || observer.values("tenure_node_commit_seconds").len();
    assert_eq!(recorded(), 1024, "no more than these wait for a sample");
    drop((world, replica, node));
    assert_eq!(
        (recorded(), observer.registrations()),
        (1 + 1_100, registrations)
    );
}

#[test]
fn a_move_between_logs_counts_on_their_leaders_only() {
    let mut world = World::default();
    let [(a, of_a), (b, of_b)] = ["move-a", "move-b"].map(|label| world.node(label));
    let source = [&a, &b].map(|node| LogReplica::new(node, 1, 0..16).unwrap());
    let target = [&b, &a].map(|node| LogReplica::builder(node, 2).build().unwrap());
    source[0].elected(0);
    target[0].elected(1);
    let _moved = source[0].move_to(8..16, 2);
    world.pass_with(1_000, || {
        for leader in [&source[0], &target[0]] {
            while let Some(proposal) = leader.next_proposal().now() {
                let log = if proposal.log() == 1 {
                    &source
                } else {
                    &target
                };
                apply(&log.each_ref(), proposal.bytes());
            }
        }
    });
    let open = "tenure_node_shards state=open 1";
    assert_eq!(
        of_a.nonzero("tenure_node"),
        ["tenure_node_moves_total kind=sent 1", open]
    );
    assert_eq!(
        of_b.nonzero("tenure_node"),
        ["tenure_node_moves_total kind=received 1", open]
    );
    assert_eq!(of_b.events("shard moved").len(), 1);
}

/// I10. Under a lock of the replica, the journal or the shards, these calls would never return.
#[test]
fn a_recorder_and_a_subscriber_may_use_the_node_and_may_panic() {
    let (done, is_done) = mpsc::channel();
    thread::spawn(move || {
        let mut world = World::default();
        let (node, observer) = world.node("reentrant");
        let replica = LogReplica::new(&node, 7, 0..16).unwrap();
        let reports = Arc::new(AtomicUsize::new(0));
        let (own_node, own, count) = (node.clone(), replica.clone(), Arc::clone(&reports));
        observer.on_report(move || {
            let _ = (own.snapshot(), own_node.shards());
            count.fetch_add(1, Ordering::SeqCst);
            std::panic::resume_unwind(Box::new("in a report"));
        });
        replica.elected(0);
        commit(&[&replica]);
        hold(&node, "alice", 1, TTL);
        world.pass_with(2_000, || commit(&[&replica]));
        replica.deposed();
        assert_eq!(
            observer.nonzero_gauges(),
            ["tenure_log_replicas role=follower 1"]
        );
        done.send(reports.load(Ordering::SeqCst)).unwrap();
    });
    assert!(is_done.recv_timeout(TIMEOUT).unwrap() > 10);
}
