//! The members of a cluster, in real time. A busy machine may let any term lapse, and so cause
//! further takeovers. Only a test with a long term compares counters exactly.

use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Cluster, ClusterError, HookKind, Hooks, Memory, Store};
use tenure::node::{Node, Routing};
use tenure_test_support::setup::{SECOND, hold, ms};
use tenure_test_support::stores::switch::Switch;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use super::observer::Observer;
use super::world::{NOTHING, TTL};

const OPEN: &str = "tenure_node_shards state=open";
const LAG: &str = "tenure_node_commit_lag_seconds";

/// A member of a cluster with four shards and a journal. Its address is its label.
fn join(label: &str, store: impl Store, term: Duration) -> (Cluster, Observer) {
    join_with(label, store, term, None)
}

fn join_with(
    label: &str,
    store: impl Store,
    term: Duration,
    hooks: Option<&Hooks>,
) -> (Cluster, Observer) {
    let observer = Observer::new(label);
    let joining = observer.build(|label| {
        let node = Node::builder("bank", Routing::Hashed { slots: 16 })
            .label(label)
            .grant_before_durable();
        let builder = Cluster::builder(node, store, label).shards(4).term(term);
        match hooks {
            Some(hooks) => builder.hooks(hooks).join(),
            None => builder.join(),
        }
    });
    (joining.wait().unwrap(), observer)
}

#[track_caller]
fn await_gauges(observer: &Observer, members: u32, shards: u32) {
    let expected = [
        format!("tenure_member_cluster_size {members}"),
        "tenure_member_status status=joined 1".to_owned(),
        format!("{OPEN} {shards}"),
    ];
    eventually(&format!("{expected:?}"), || {
        observer.nonzero_gauges() == expected
    });
}

#[test]
fn a_join_and_a_leave_count_their_moves_and_leave_no_gauge() {
    let store = Memory::new();
    let (a, of_a) = join("leave-a", store.connect(), TIMEOUT);
    await_gauges(&of_a, 1, 4);
    let (b, of_b) = join("leave-b", store.connect(), TIMEOUT);
    await_gauges(&of_a, 2, 2);
    await_gauges(&of_b, 2, 2);
    // A shard opens before the store's map says so, and the check follows the map.
    eventually("a good check", || b.check_within(TIMEOUT).is_ok());

    a.leave().wait().unwrap();
    await_gauges(&of_b, 1, 4);
    eventually("no gauge", || of_a.nonzero_gauges().is_empty());
    assert_eq!(of_a.nonzero(""), ["tenure_node_moves_total kind=sent 4"]);
    assert_eq!(
        of_b.nonzero("tenure_node_moves"),
        ["tenure_node_moves_total kind=received 4"]
    );
    assert!(matches!(
        a.check_within(TIMEOUT),
        Err(ClusterError::Stopped)
    ));
    assert_eq!(
        of_a.events("member"),
        ["member joined", "member stopped cause=left"]
    );
    assert_eq!(
        of_b.events("peer"),
        ["peer joined address=leave-a", "peer left address=leave-a"]
    );
    assert_eq!(of_b.events("shard moved").len(), 4);
    assert_eq!(of_b.get("tenure_member_lapses_total"), 0);
    eventually("a commit", || {
        !of_b.values("tenure_node_commit_seconds").is_empty()
    });
}

#[test]
fn a_crash_shows_as_a_lost_peer_and_as_unserved_shards_until_the_takeover() {
    let store = Memory::new();
    let (a, of_a) = join("crash-a", store.connect(), SECOND);
    await_gauges(&of_a, 1, 4);
    drop(a);
    eventually("no gauge", || of_a.nonzero_gauges().is_empty());
    assert_eq!(
        of_a.events("member"),
        ["member joined", "member stopped cause=dropped"]
    );

    let hooks = Hooks::new();
    let (_b, of_b) = join_with("crash-b", store.connect(), SECOND, Some(&hooks));
    eventually("unserved shards", || {
        of_b.get("tenure_member_unserved_shards") == 4
    });
    eventually("takeovers", || {
        of_b.get("tenure_node_moves_total kind=taken_over") >= 4
    });
    assert_eq!(of_b.get(OPEN), 0);
    thread::spawn(move || {
        while let Ok(hook) = hooks.next().wait() {
            hook.complete();
        }
    });
    await_gauges(&of_b, 1, 4);
    assert_eq!(of_b.events("peer lost"), ["peer lost address=crash-a"]);
    assert!(of_b.events("shard failed over")[0].ends_with("kind=taken_over"));
    assert_eq!(of_b.get("tenure_node_moves_total kind=received"), 0);
}

#[test]
fn a_move_that_a_hook_refuses_counts_as_cancelled() {
    let (store, hooks) = (Memory::new(), Hooks::new());
    let own = hooks.clone();
    thread::spawn(move || {
        while let Ok(hook) = own.next().wait() {
            match hook.kind() {
                HookKind::HandOver { .. } => hook.fail(),
                _ => hook.complete(),
            }
        }
    });
    let (_a, of_a) = join_with("cancel-a", store.connect(), TIMEOUT, Some(&hooks));
    await_gauges(&of_a, 1, 4);
    let (_b, of_b) = join("cancel-b", store.connect(), TIMEOUT);
    eventually("a cancelled move", || {
        of_a.get("tenure_node_moves_total kind=cancelled") > 0
    });
    await_gauges(&of_a, 2, 4);
    assert_eq!(of_a.get("tenure_node_moves_total kind=sent"), 0);
    assert_eq!(of_b.nonzero("tenure_node"), NOTHING);
}

#[test]
fn a_stalled_journal_shows_in_the_lag_and_in_the_check_while_the_term_runs() {
    let switch = Switch::default();
    let (member, observer) = join("stalled", switch.wire(Memory::new()), 10 * TIMEOUT);
    await_gauges(&observer, 1, 4);
    eventually("a good check", || member.check_within(TIMEOUT).is_ok());
    switch.cut_off();
    hold(member.node(), "alice", 1, TTL);
    eventually("a lag", || observer.get(LAG) >= 1);
    let checked = member.check_within(ms(500));
    assert!(
        matches!(checked, Err(ClusterError::SlowCommits { .. })),
        "{checked:?}"
    );
    assert!(member.check_within(10 * TIMEOUT).is_ok());
    assert!(observer.get("tenure_member_store_errors_total kind=unavailable") > 0);
    assert!(observer.events("store call failed")[0].contains("the test has cut it off"));

    switch.reconnect();
    await_gauges(&observer, 1, 4);
    let times = || observer.values("tenure_node_commit_seconds");
    eventually("the slow commit", || {
        times().iter().any(|&time| time >= 0.5)
    });
    eventually("a good check", || member.check_within(ms(500)).is_ok());
}

#[test]
fn a_member_that_is_cut_off_reports_its_lapse_and_the_shards_that_it_has_lost() {
    let (store, switch) = (Memory::new(), Switch::default());
    let (a, of_a) = join("lapse-a", switch.wire(store.connect()), SECOND);
    await_gauges(&of_a, 1, 4);
    switch.cut_off();
    let (_b, of_b) = join("lapse-b", store.connect(), SECOND);
    await_gauges(&of_b, 1, 4);
    eventually("the lapse", || {
        of_a.get("tenure_member_status status=rejoining") == 1
    });
    assert!(matches!(a.check_within(TIMEOUT), Err(ClusterError::NoTerm)));
    eventually("its event", || {
        of_a.events("term")
            .last()
            .is_some_and(|last| last == "term lapsed")
    });
    assert!(of_a.get("tenure_member_lapses_total") >= 1);

    switch.reconnect();
    await_gauges(&of_a, 2, 2);
    assert!(of_a.get("tenure_node_moves_total kind=lost") >= 4);
    assert_eq!(of_a.events("term")[..2], ["term lapsed", "term resumed"]);
}

#[test]
fn a_member_that_stops_with_an_error_is_failed_until_it_is_dropped() {
    let store = Memory::new();
    let (member, observer) = join("failed", store.connect(), TIMEOUT);
    await_gauges(&observer, 1, 4);
    let foreign = store.connect();
    eventually("a foreign entry", || {
        let last = foreign.read(0).unwrap().last;
        foreign.append(last + 1, b"of another program", 0).is_ok()
    });
    let failed = ["tenure_member_status status=failed 1"];
    eventually("the failure", || observer.nonzero_gauges() == failed);
    let error = member.check_within(TIMEOUT).unwrap_err();
    eventually("its event", || observer.events("member").len() == 2);
    assert_eq!(
        observer.events("member")[1],
        format!("member failed error={error}")
    );
    drop(member);
    eventually("no gauge", || observer.nonzero_gauges().is_empty());
}
